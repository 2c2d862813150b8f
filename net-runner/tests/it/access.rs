//! Clients with the right token, with a wrong one and with none.

use std::fs;

use crate::support::{Folder, Node, Signal, until};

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

    // An invalid or missing file leaves the previous tokens in force.
    fs::write(&file, "reed x").unwrap();
    node.signal(Signal::HUP);
    until("the mistake was seen", || ask(admin, "GET", "/set", "") == 200);
    fs::remove_file(&file).unwrap();
    assert_eq!(ask("read-read-read-2", "GET", "/set", ""), 200);
}
