//! Options and files as people write them.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use rumormill_cluster::runner::identity::new_secret;

use crate::support::{Folder, Node, binary, exists, secret, until};

/// Starts a node in the folder with this configuration file. Returns its exit code if it exits before it listens, and
/// its log up to that point.
pub(crate) fn start(folder: &Folder, config: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    fs::write(folder.at("node.toml"), config).unwrap();
    let mut command = binary(&["--name=n1", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--config=node.toml"]);
    command.current_dir(folder.path()).env("RUMORMILL_SECRET", secret()).env("XDG_STATE_HOME", folder.path());
    command.envs(variables.iter().copied());
    let mut process = command.stderr(Stdio::piped()).spawn().unwrap();

    let mut log = String::new();
    for line in BufReader::new(process.stderr.take().unwrap()).lines().map(Result::unwrap) {
        if line.contains("://127.0.0.1:") {
            process.kill().unwrap();
        }
        log += &(line + "\n");
    }
    (process.wait().unwrap().code(), log)
}

#[test]
fn a_wrong_option_exits_with_2() {
    let folder = Folder::new("wrong-options");
    for (config, part) in [
        ("tls-cert-file = 'both.pem'", "requires --tls-key-file"),
        ("tls-key-file = 'both.pem'", "requires --tls-cert-file"),
        ("label = 'zone'", "--label"),
        ("feature-level = 2\ndata-dir = 'refused'", "feature-level"),
        ("data-dir = 'a'\ndata_dir = 'b'", "sets data-dir twice"),
        ("tokens-file = 'missing'", "No such file"),
        ("max-text-bytes = 99999999", "max-text-bytes"),
        ("data-dir = '~/data'", "HOME is not set"),
        ("data-dir = '~ann/data'", "~USER is not supported"),
        ("forget-after = '59s'", "the minimum is 60s"),
        ("drain-seconds = '2h'", "the maximum is 3600s"),
        ("gossip-interval-ms = '2m'", "1 to 60000 ms"),
    ] {
        let (code, log) = start(&folder, config, &[]);
        assert!(code == Some(2) && log.contains(part), "{config}: {code:?} {log}");
    }

    assert!(!exists(&folder.at("refused")), "a refused node should not touch its directory");

    // The certificate and the key may come from different sources, so this gets as far as reading them.
    let (code, log) = start(&folder, "tls-cert-file = 'a.pem'", &[("RUMORMILL_TLS_KEY_FILE", "a.key")]);
    assert!(code == Some(2) && log.contains("a.pem: No such file"), "{log}");
}

#[test]
fn a_tilde_is_the_home_directory_unless_the_literal_path_exists() {
    let folder = Folder::new("tilde");
    let home = folder.at("home");

    start(&folder, "data-dir = '~/new'", &[("HOME", &home)]);
    assert!(exists(&folder.at("home/new/n1")) && !exists(&folder.at("~")));

    fs::create_dir_all(folder.at("~/old")).unwrap();
    let (_, log) = start(&folder, "data-dir = '~/old'", &[("HOME", &home)]);
    assert!(exists(&folder.at("~/old/n1")) && !exists(&folder.at("home/old")));
    assert!(log.contains("not a home directory"), "{log}");
}

#[test]
fn cr_ends_a_line() {
    let folder = Folder::new("line-ends");
    let (code, log) = start(&folder, "# mine\rdata_dir = 'b'\r", &[]);
    assert!(code.is_none() && exists(&folder.at("b/n1")), "{log}");
}

#[test]
fn the_file_overrides_an_empty_systemd_state_directory() {
    let folder = Folder::new("unit");
    let unit = [("RUMORMILL_DATA_DIR", "state"), ("STATE_DIRECTORY", "state")];
    fs::create_dir(folder.at("state")).unwrap();

    start(&folder, "data-dir = 'mine'", &unit);
    assert!(exists(&folder.at("mine/n1")) && !exists(&folder.at("state/n1")));

    // Any other value of the variable overrides the file.
    start(&folder, "data-dir = 'unused'", &unit[..1]);

    // That start has filled the state directory, so the unit keeps it.
    let (_, log) = start(&folder, "data-dir = 'unused'", &unit);
    assert!(log.contains("already has data") && !exists(&folder.at("unused")), "{log}");
}

#[test]
fn durations_in_options_may_have_units() {
    let node = Node::start("n1", &["--gossip-interval-ms=0.5s", "--max-clock-ahead-ms=2m", "--forget-after=1h"]);

    let options = node.json("/options");
    let interval = options["options"].as_array().unwrap().iter().find(|option| option["name"] == "gossip-interval-ms");
    assert_eq!(
        interval,
        Some(&serde_json::json!({"name": "gossip-interval-ms", "value": "500", "from": "--gossip-interval-ms"}))
    );
}

#[test]
fn a_comment_is_not_part_of_the_secret() {
    let secret = new_secret();
    let one = Node::start_with_secret("n1", &secret, &[]);
    let two = Node::start_with_secret("n2", &format!("# since May\n{secret}\n"), &[&one.join("n1")]);

    until("the node joins", || two.json("/health")["status"] == "ok");
}

#[test]
fn a_failed_handshake_does_not_change_the_key_of_a_node_with_a_comment_in_its_secret() {
    let secret = new_secret();
    let one = Node::start_with_secret("n1", &format!("# production\n{secret}\n"), &[]);

    let stranger = Node::start_with_secret("n9", &new_secret(), &[&one.join("n1")]);
    until("a handshake fails", || one.metric("rumormill_links_refused_total{kind=\"handshake\"}") > 0);
    stranger.crash();

    let two = Node::start_with_secret("n2", &secret, &[&one.join("n1")]);
    until("the node joins", || two.is_ready());
    assert_eq!(two.metric("rumormill_links_refused_total{kind=\"handshake\"}"), 0);
    assert!(!two.log.lock().unwrap().try_iter().any(|line| line.contains("different secrets")));
}

#[test]
fn a_variable_that_nearly_names_an_option_is_refused() {
    let folder = Folder::new("misspelt");
    for (written, intended) in [
        ("RUMORMILL_TOKEN_FILE", "RUMORMILL_TOKENS_FILE"),
        ("RUMORMILL_TOKENS", "RUMORMILL_TOKENS_FILE"),
        ("RUMOURMILL_TOKENS_FILE", "RUMORMILL_TOKENS_FILE"),
        ("rumormill_tls_cert", "RUMORMILL_TLS_CERT_FILE"),
        ("RUMORMILL_DATADIR", "RUMORMILL_DATA_DIR"),
        ("RUMORMILL_JION", "RUMORMILL_JOIN"),
        ("RUMORMILL_SECERT", "RUMORMILL_SECRET"),
    ] {
        let (code, log) = start(&folder, "", &[(written, "hunter2")]);

        assert_eq!(code, Some(2), "{written}: {log}");
        assert!(log.contains(&format!("{written} names no option. Rename it to {intended},")), "{log}");
        assert!(!log.contains("hunter2"), "{log}");
    }
}

#[test]
fn the_variables_of_kubernetes_and_of_clients_do_not_stop_a_node() {
    let folder = Folder::new("foreign-variables");
    let services = ["", "_PEERS", "_REDIS", "_HTTP", "_LOG", "_REDIS_PRIMARY"];
    let suffixes = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_7118_TCP", "PORT_7118_TCP_ADDR"];
    let of_services = services.iter().flat_map(|service| suffixes.map(|suffix| format!("RUMORMILL{service}_{suffix}")));
    let of_clients = ["TOKEN", "CTL", "URL", "HOST", "USER", "REDIS_URL"].map(|name| format!("RUMORMILL_{name}"));
    let names: Vec<_> = of_services.chain(of_clients).collect();
    let mut variables: Vec<_> = names.iter().map(|name| (name.as_str(), "tcp://10.0.0.1:7118")).collect();
    variables.push(("RUMORMILL_TOKEN_FILE", ""));

    let (code, log) = start(&folder, "", &variables);

    assert_eq!(code, None, "{log}");
}

#[test]
fn a_file_may_have_a_byte_order_mark() {
    let folder = Folder::new("marked-config");
    let (code, log) = start(&folder, "\u{feff}data-dir = 'b'", &[]);
    assert!(code.is_none() && exists(&folder.at("b/n1")), "{log}");
}
