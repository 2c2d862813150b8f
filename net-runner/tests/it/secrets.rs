//! Rotating the cluster's secret and the HTTPS certificate while nodes run, and keeping secrets out of errors.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rumormill_cluster::runner::identity::new_secret;

use crate::support::{Folder, Node, Signal, binary, certificate, output, until};

/// The index of each member's secret in this node's list.
fn secrets(node: &Node, members: &[&str]) -> Vec<u64> {
    let answer = node.json("/members");
    members.iter().map(|name| answer["members"][name]["secret"].as_u64().unwrap_or(0)).collect()
}

#[test]
fn the_secret_can_be_rotated_in_a_running_cluster() {
    let folder = Folder::new("secrets");
    let old = new_secret();
    let new = new_secret();
    let file = |name: &str| folder.at(name);
    let names = ["n1", "n2", "n3"];
    let write = |name: &str, text: &str| {
        fs::write(file(name), text).unwrap();
        fs::set_permissions(file(name), fs::Permissions::from_mode(0o600)).unwrap();
    };
    for name in names {
        write(name, &old);
    }

    let start = |name: &str, joins: &[String]| {
        let path = file(name);
        let mut options: Vec<&str> = vec!["--secret-file", &path];
        options.extend(joins.iter().map(String::as_str));
        Node::start_without_secret(name, &options)
    };
    let one = start("n1", &[]);
    let joins = [one.join("n1")];
    let nodes = [start("n2", &joins), start("n3", &joins), one];

    let assert_replicates = |value: &str| {
        nodes[0].answers(&[("PUT", "/keys/a", value, 200, "")]);
        let stores_value = |node: &Node| node.ask("GET", "/keys/a", "") == (200, value.to_owned());
        until("all nodes have it", || nodes.iter().all(stores_value));
    };
    until("all are members", || nodes.iter().all(|node| secrets(node, &names) == [1, 1, 1]));
    assert_replicates("before");

    // Each step has the file for all nodes. Afterwards, all of them use its first line.
    for (step, text) in [
        ("the new one is accepted", format!("{old}\n{new}\n")),
        ("the new one is used", format!("{new}\n{old}\n")),
        ("the old one is gone", format!("{new}\n")),
    ] {
        for (name, node) in ["n2", "n3", "n1"].iter().zip(&nodes) {
            write(name, &text);
            node.signal(Signal::HUP);
            assert_replicates(&format!("{step} {name}"));
        }
        until(step, || nodes.iter().all(|node| secrets(node, &names) == [1, 1, 1]));
    }

    // An invalid file changes nothing.
    write("n1", "short");
    nodes[2].signal(Signal::HUP);
    assert_replicates("after");

    let late = Node::start_with_secret("n4", &old, &joins.iter().map(String::as_str).collect::<Vec<_>>());
    until("the old secret opens nothing", || late.body("GET", "/ready", "").contains("secret"));
}

#[test]
fn https_reloads_its_certificate() {
    let folder = Folder::new("https");
    let (chain, key) = certificate(&folder, "first");
    let node = Node::start("n1", &["--tls-cert-file", &chain, "--tls-key-file", &key]);
    let ask = |trusted: &str| {
        let address = format!("https://{}", node.http);
        let output = binary(&["ctl", "--node", &address, "counter"]).env("SSL_CERT_FILE", trusted).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    assert_eq!(ask(&chain), "0\n");
    let (status, answer) = node.ask("GET", "/counter", "");
    assert!(status == 400 && answer.contains("requires https"), "{answer}");

    let (second, second_key) = certificate(&folder, "second");
    assert!(ask(&second).contains("SSL_CERT_FILE"), "a different certificate should not be trusted");
    fs::copy(&second, &chain).unwrap();
    fs::copy(&second_key, &key).unwrap();
    until("the second certificate is in force", || ask(&second) == "0\n");

    // A node does not start with unusable files.
    let [repeated, old, explicit] =
        ["repeated-extension", "version-1", "explicit-curve"].map(|it| certificate(&folder, it));
    for (chain, key, why) in [
        (&*second, &*folder.at("first.pem"), "no private key"),
        (&second_key, &second_key, "no certificate"),
        ("/no/such/file", &second_key, "No such file"),
        (&repeated.0, &repeated.1, "An extension is repeated"),
        (&old.0, &old.1, "must be X.509 version 3"),
        (&explicit.0, &explicit.1, "named curve"),
    ] {
        let options = ["--name", "n2", "--http", "127.0.0.1:0", "--listen", "127.0.0.1:0"];
        let mut command = binary(&options);
        let tls = ["--tls-cert-file", chain, "--tls-key-file", key];
        let output = command.args(tls).env("RUMORMILL_SECRET", new_secret()).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(why), "{error}");
    }
}

#[test]
fn certificates_and_keys_may_have_a_byte_order_mark_and_trailing_blanks() {
    let folder = Folder::new("edited");
    let node_key = folder.at("node.key");
    for (mark, line_end) in [("\u{feff}", "\r\n"), ("", " \n"), ("", "\t\n"), ("\u{feff}", " \t\r")] {
        let (chain, key) = certificate(&folder, "first");
        fs::write(&node_key, new_secret() + "\n").unwrap();
        let public_key = output(&["public-key", &node_key]).stdout;

        for path in [&chain, &key, &node_key] {
            fs::write(path, mark.to_owned() + &fs::read_to_string(path).unwrap().replace('\n', line_end)).unwrap();
        }
        assert_eq!(output(&["public-key", &node_key]).stdout, public_key);

        let options = ["--tls-cert-file", &chain, "--tls-key-file", &key, "--key-file", &node_key];
        let node = Node::start_without_secret("n1", &options);
        let address = format!("https://{}", node.http);
        let answer = binary(&["ctl", "--node", &address, "counter"]).env("SSL_CERT_FILE", &chain).output().unwrap();
        assert!(answer.status.success(), "{mark:?} {line_end:?}: {answer:?}");
    }
}

#[test]
fn exit_codes_distinguish_not_found_from_failure() {
    let node = Node::start("n1", &[]);
    let there = node.http.to_string();
    let nowhere = "127.0.0.1:1";

    for (address, command, code) in [
        (&*there, "put a 1", 0),
        (&there, "get a", 0),
        (&there, "get b", 1),
        (&there, "ready", 0),
        (&there, "get", 2),
        (&there, "rm a", 2),
        (nowhere, "get a", 3),
        (nowhere, "ready", 3),
        (nowhere, "export", 3),
        (nowhere, "put a 1", 3),
        (nowhere, "health", 3),
    ] {
        let args: Vec<_> = ["ctl", "--node", address].into_iter().chain(command.split(' ')).collect();
        assert_eq!(output(&args).status.code(), Some(code), "{address} {command}");
    }
}

#[test]
fn the_options_show_a_budget_that_a_capacity_has_raised() {
    let node = Node::start("n1", &["--max-store-text-bytes", "2000000000"]);

    let options = node.json("/options");
    let budget = options["options"].as_array().unwrap().iter().find(|option| option["name"] == "max-memory").unwrap();

    let gibibytes = budget["value"].as_str().unwrap().strip_suffix(" GiB").unwrap();
    assert!(gibibytes.parse::<f64>().unwrap() > 2.0, "{budget}");
}

#[test]
fn effective_options_are_shown_with_their_origin() {
    let folder = Folder::new("options");
    let file = folder.at("options.toml");
    fs::write(&file, "max_keys = 1000\nfanout = 3").unwrap();
    let node = Node::start("n1", &["--config", &file, "--fanout", "4"]);
    let option = |name: &str| {
        let all = node.json("/options")["options"].as_array().unwrap().clone();
        let found = all.into_iter().find(|option| option["name"] == name).unwrap();
        (found["value"].as_str().unwrap_or("none").to_owned(), found["from"].as_str().unwrap().to_owned())
    };
    let is = |value: &str, from: &str| (value.to_owned(), from.to_owned());

    assert_eq!(option("max-keys"), is("1000", "--config"));
    assert_eq!(option("fanout"), is("4", "--fanout"));
    assert_eq!(option("max-values"), is("1048576", "default"));
    assert_eq!(option("strategy"), is("relay", "default"));
    assert_eq!(option("gossip-interval-ms"), is("adaptive", "default"));
    assert_eq!(option("max-memory"), is("1 GiB", "default"));
    for unset in ["forget-after", "tokens-file", "workload", "socket"] {
        assert_eq!(option(unset), is("none", "default"), "{unset}");
    }

    let line = r#"{"src":"c1","dest":"n1","body":{"type":"configure","msg_id":1,"fanout":7}}"#;
    node.answers(&[("POST", "/lines", line, 200, "configure_ok")]);
    assert_eq!(option("fanout"), is("7", "a configure request"));
}

#[test]
fn no_error_quotes_a_secret() {
    let folder = Folder::new("quoted-secrets");
    let secret = new_secret();
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{secret}\nAA==\n-----END PRIVATE KEY-----\n");
    let url = format!("http://user:{secret}@127.0.0.1:0");
    for (name, text) in [
        ("cert", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".to_owned()),
        ("blanks", pem.replace('\n', " ")),
        ("escapes", pem.replace('\n', "\\n")),
        ("key", secret.clone()),
        ("unquoted.toml", format!("name = 'n1'\nsecret = x{secret}")),
        ("twice.toml", format!("secret-file = '{secret}'\nsecret_file = '{secret}'")),
        ("url.toml", format!("join = '{url}'")),
    ] {
        fs::write(folder.at(name), text).unwrap();
    }
    let expand = |word: &str| word.replace("$SECRET", &secret).replace("$PEM", &pem).replace("$URL", &url);
    let decimal = format!("{:?}", secret.as_bytes());

    let mut failures = Vec::new();
    for (line, expected) in [
        ("--tls-cert-file cert --tls-key-file blanks", "line breaks"),
        ("--tls-cert-file cert --tls-key-file escapes", "line breaks"),
        ("--tls-cert-file blanks --tls-key-file blanks", "line breaks"),
        ("--tls-cert-file cert --tls-key-file $PEM", "***"),
        ("RUMORMILL_TLS_KEY_FILE=$PEM --tls-cert-file cert", "pass the path"),
        ("--secret-file $SECRET", "pass the path"),
        ("--key-file $SECRET", "pass the path"),
        ("--tokens-file $SECRET", "pass the path"),
        ("public-key $SECRET", "pass the path"),
        ("--secret-file my-$SECRET", "pass the path"),
        ("--secret-file ~my/$SECRET", "~USER"),
        ("--tokens-file my-$SECRET", "pass the path"),
        ("RUMORMILL_SECRET_FILE=my-$SECRET --help", "RUMORMILL_SECRET_FILE"),
        ("--tokens-file key", "line 1"),
        ("--key-file key --peer $SECRET", "name=KEY"),
        ("$SECRET", "unexpected argument"),
        ("--config key", "line 1"),
        ("--config unquoted.toml", "line 2, column 10"),
        ("--config twice.toml", "twice"),
        ("--config url.toml", "not a URL"),
        ("--join $URL", "not a URL"),
        ("RUMORMILL_REDIS=$URL", "***@"),
        ("RUMORMILL_CTL=$URL ctl --help", "***@"),
        ("RUMORMILL_CTL=http://user:$SECRET@127.0.0.1:x ctl health", "***@"),
        ("ctl --node user:$SECRET@127.0.0.1:x health", "***@"),
        ("ctl --node 127.0.0.1:x import --from redis://127.0.0.1:0?password=a&$SECRET", "%26"),
    ] {
        let mut command = binary(&[]);
        for word in line.split(' ') {
            match word.split_once('=') {
                Some((name, value)) if name.starts_with("RUMORMILL_") => command.env(name, expand(value)),
                _ => command.arg(expand(word)),
            };
        }

        let done = command.env("RUMORMILL_NAME", "n1").current_dir(folder.path()).output().unwrap();
        let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
        let is_quoted = text.contains(&secret) || text.contains(decimal.trim_matches(['[', ']']));
        if is_quoted || !text.contains(expected) {
            failures.push(format!("{line} => {text}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
