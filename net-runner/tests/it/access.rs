//! Clients with the right token, with a wrong one and with none.

use std::process::Command;
use std::{fs, thread};

use crate::support::{Folder, Node, binary, until};

const REVOKED: &str = "a-token-that-is-revoked";
const KEPT: &str = "a-token-that-is-kept";

#[test]
fn a_token_grants_its_role_until_the_file_changes() {
    let folder = Folder::new("tokens");
    let file = folder.at("tokens");
    let tokens = |read: &str| {
        format!("read {read}\nmetrics metrics-metrics-1\nwrite write-write-write\nadmin admin-admin-admin")
    };
    fs::write(&file, tokens("read-read-read-1")).unwrap();
    let node = Node::start("n1", &["--tokens-file", &file]);
    let ask = |token: &str, method: &str, path: &str, body: &str| {
        let header = if token.is_empty() { String::new() } else { format!("authorization: Bearer {token}\r\n") };
        node.ask_with(method, path, &header, body).0
    };
    let none = "";
    let metrics = "metrics-metrics-1";
    let read = "read-read-read-1";
    let write = "write-write-write";
    let admin = "admin-admin-admin";

    for (method, path, body, allowed) in [
        ("GET", "/ready", "", [none, metrics, read, write, admin].as_slice()),
        ("GET", "/metrics", "", &[metrics, read, write, admin]),
        ("GET", "/", "", &[metrics, read, write, admin]),
        ("GET", "/set", "", &[read, write, admin]),
        ("PUT", "/keys/a", "1", &[write, admin]),
        ("POST", "/keys/n", "1", &[write, admin]),
        ("PUT", "/keys/h?field=a", "1", &[write, admin]),
        ("GET", "/keys/h?field=a", "", &[read, write, admin]),
        ("DELETE", "/keys/h?field=a", "", &[write, admin]),
        ("GET", "//keys/a", "", &[]),
        ("POST", "/lines", "", &[write, admin]),
        ("POST", "/lines", r#"{"src":"c1","dest":"n1","body":{"type":"stats","msg_id":1}}"#, &[admin]),
    ] {
        for token in [none, "an-unknown-token-1", metrics, read, write, admin] {
            let expected = match token {
                _ if allowed.contains(&token) || allowed.contains(&none) => 200,
                "" | "an-unknown-token-1" => 401,
                _ => 403,
            };
            let status = ask(token, method, path, body);
            let is_absent = path.starts_with("//") && status == 404;
            assert!(status == expected || is_absent, "{method} {path} with {token:?}: {status}");
        }
    }

    // As a browser sends it: base64 of `me:read-read-read-1`.
    assert_eq!(node.ask_with("GET", "/set", "authorization: Basic bWU6cmVhZC1yZWFkLXJlYWQtMQ==\r\n", "").0, 200);

    let ctl = |token: &str| {
        let mut command = node.ctl_command(&["set"]);
        String::from_utf8(command.env("RUMORMILL_TOKEN", token).output().unwrap().stderr).unwrap()
    };
    assert_eq!(ctl(read), "");
    assert!(ctl("").contains("RUMORMILL_TOKEN") && ctl(metrics).contains("this needs a token for read"));

    // A refusal names the missing role, whatever the command.
    fs::write(folder.at("binary"), b"\x80\x04").unwrap();
    fs::write(folder.at("backup"), "{\"name\":\"h\",\"type\":\"set\",\"entries\":[{\"value\":\"a\"}]}\n").unwrap();
    for args in [&["put", "k", "--file", &folder.at("binary")][..], &["import", "--no-verify"]] {
        let mut command = node.ctl_command(args);
        command.env("RUMORMILL_TOKEN", read).stdin(fs::File::open(folder.at("backup")).unwrap());
        let error = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(error.contains("this needs a token for write") && !error.contains("version"), "{args:?}: {error}");
    }

    // A valid change takes effect without a signal.
    fs::write(&file, tokens("read-read-read-2")).unwrap();
    until("the old token is refused", || ask(read, "GET", "/set", "") == 401);
    assert_eq!(ask("read-read-read-2", "GET", "/set", ""), 200);
}

#[test]
fn the_tokens_of_a_pipe_stay_valid_after_it_has_been_read() {
    let folder = Folder::new("pipe");
    let pipe = folder.at("tokens");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let node = thread::scope(|scope| {
        scope.spawn(|| fs::write(&pipe, format!("admin {KEPT}")).unwrap());
        Node::start("n1", &["--tokens-file", &pipe])
    });

    // While a writer opens the pipe, it reads as empty, like that of `<(command)` after the first time.
    until("the node has read the pipe again", || {
        fs::write(&pipe, "").unwrap();
        node.log.lock().unwrap().try_iter().any(|line| line.contains("previous contents"))
    });

    assert_eq!(node.ask_with("GET", "/keys", &format!("authorization: Bearer {KEPT}\r\n"), "").0, 200);
}

#[test]
fn a_token_that_the_file_no_longer_lists_is_refused_whatever_else_is_wrong() {
    let folder = Folder::new("revoked");
    let file = folder.at("tokens");
    let both = format!("admin {REVOKED}\nadmin {KEPT}");
    fs::write(&file, &both).unwrap();
    let node = Node::start("n1", &["--tokens-file", &file]);
    let status = |token: &str| node.ask_with("GET", "/keys", &format!("authorization: Bearer {token}\r\n"), "").0;

    for (contents, status_of_kept) in [
        (Some(format!("admn a-new-token-with-a-typo\nadmin {KEPT}").into_bytes()), 200),
        (Some(Vec::new()), 401),
        (Some(b"not text \xff".to_vec()), 401),
        (None, 401),
    ] {
        fs::write(&file, &both).unwrap();
        until("the token works", || status(REVOKED) == 200);

        match contents {
            Some(contents) => fs::write(&file, contents).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }

        until("the token is refused", || status(REVOKED) == 401);
        assert_eq!(status(KEPT), status_of_kept);
        assert_eq!(node.status("GET", "/keys", ""), 401);
    }
}

#[test]
fn a_follower_whose_file_is_empty_forwards_no_token_that_the_primary_still_has() {
    let folder = Folder::new("revoked-at-follower");
    let files = ["one", "two"].map(|name| folder.at(name));
    for file in &files {
        fs::write(file, format!("admin {REVOKED}")).unwrap();
    }
    let primary = Node::with_redis("n1", &["--tokens-file", &files[0]]);
    let follower = Node::with_redis("n2", &["--tokens-file", &files[1], &primary.join("n1")]);
    let log_in = format!("AUTH {REVOKED}");
    assert_eq!(follower.resp().ask(&log_in), "+OK");

    fs::write(&files[1], "").unwrap();
    follower.await_log("the file has no tokens");

    follower.resp().expect(&[(&log_in, "-WRONGPASS ..."), ("GET a", "-NOAUTH ...")]);
    assert_eq!(primary.resp().ask(&log_in), "+OK");
}

#[test]
fn http_for_other_machines_needs_tokens_or_an_explicit_choice() {
    let refused = binary(&["--name=n1", "--http=0.0.0.0:0"]).output().unwrap();
    let error = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(2));
    assert!(error.contains("requires --tokens-file") && error.contains("--tokens-file off"), "{error}");

    let open = Node::start("n1", &["--http=0.0.0.0:0", "--tokens-file=off"]);
    assert_eq!(open.status("PUT", "/keys/a", "b"), 200);
}
