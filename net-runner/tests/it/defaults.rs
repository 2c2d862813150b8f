//! What a node promises without options: its data survives, its Redis clients see one server, and it does not answer
//! for a cluster whose data it is missing.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::time::Instant;

use crate::operations::{Logged, connect, node_in};
use crate::support::resp::REDIS;
use crate::support::{Folder, Node, Signal, TIMEOUT, binary, exists, kill, secret, until};

const SINGLE: [&str; 2] = ["--redis=0", "--http=off"];

/// Runs a single node for one command, and kills it.
fn ask_once(folder: &Folder, command: &mut Command, request: &str) -> String {
    let node = Logged::start(folder, command);
    connect(node.redis()[0]).ask(request)
}

/// Runs a node that has to refuse its start. Returns its exit code and its error.
fn refusal(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// Starts a member without the `--expect-members 1` that [`Node::start`] adds.
fn start_member(folder: &Folder, name: &str, more: &[&str]) -> Node {
    let state = folder.at("");
    let variables = [("RUMORMILL_SECRET", secret()), ("RUMORMILL_EXPECT_MEMBERS", ""), ("XDG_STATE_HOME", &state)];
    Node::start_with_variables(name, more, &variables)
}

/// Starts three nodes as the manual's first page does: each when the previous one is ready.
fn start_three(folder: &Folder) -> [Node; 3] {
    let start = |name, more: &[&str]| {
        let node = start_member(folder, name, more);
        until("the node is ready", || node.is_ready());
        node
    };
    let one = start("n1", &[REDIS]);
    let [two, three] = ["n2", "n3"].map(|name| start(name, &[REDIS, &one.join("n1")]));
    [one, two, three]
}

/// Repeats a command until a primary answers it.
fn ask_primary(node: &Node, command: &str) -> String {
    let mut reply = String::new();
    until("a primary answers", || {
        reply = node.resp().ask(command);
        reply != "closed" && !reply.starts_with("-LOADING")
    });
    reply
}

#[test]
fn a_node_keeps_its_data_in_the_state_directory() {
    let folder = Folder::new("default-directory");
    let home = folder.at("home");
    for (state_home, directory) in [
        (folder.at("state"), "state/rumormill"),
        (String::new(), "home/.local/state/rumormill"),
        ("relative".into(), "home/.local/state/rumormill"),
    ] {
        let mut command = binary(&SINGLE);
        command.current_dir(folder.path()).env("HOME", &home).env("XDG_STATE_HOME", state_home);

        assert_eq!(ask_once(&folder, &mut command, "SET plan gold"), "+OK");
        assert_eq!(ask_once(&folder, &mut command, "GET plan"), "gold");
        fs::remove_dir_all(folder.at(directory)).unwrap();
    }
}

#[test]
fn off_keeps_the_data_in_memory() {
    let folder = Folder::new("no-directory");
    let mut command = node_in(&folder, &SINGLE);
    command.current_dir(folder.path()).args(["--data-dir", "off"]);

    assert_eq!(ask_once(&folder, &mut command, "SET plan gold"), "+OK");

    assert_eq!(ask_once(&folder, &mut command, "GET plan"), "$-1");
    assert!(!exists(&folder.at("off")) && !exists(&folder.at("rumormill")));
}

#[test]
fn a_node_without_a_usable_place_names_both_choices() {
    let without_home = refusal(binary(&SINGLE).env_remove("XDG_STATE_HOME"));
    let unwritable = refusal(&mut binary(&SINGLE));

    for ((code, error), expected_code) in [(without_home, 2), (unwritable, 1)] {
        assert_eq!(code, Some(expected_code), "{error}");
        assert!(error.contains("--data-dir DIR") && error.contains("--data-dir off"), "{error}");
    }
}

#[test]
fn a_second_node_with_the_same_name_is_told_to_take_another() {
    let folder = Folder::new("two-shards");
    let first = Logged::start(&folder, &mut node_in(&folder, &SINGLE));
    first.redis();

    let (_, error) = refusal(&mut node_in(&folder, &SINGLE));

    assert!(error.contains("another process uses") && error.contains("their own --name"), "{error}");
}

#[test]
fn a_new_host_name_never_starts_an_empty_node_beside_its_data() {
    let folder = Folder::new("host-name");
    let named = |name| {
        let mut command = node_in(&folder, &SINGLE);
        command.args(["--name", name]);
        command
    };
    ask_once(&folder, &mut named("previous.host"), "SET plan gold");

    // A single node keeps its previous name.
    assert_eq!(ask_once(&folder, &mut node_in(&folder, &SINGLE), "GET plan"), "gold");

    // A member must not take a name that may be in use.
    let (code, error) = refusal(node_in(&folder, &SINGLE).env("RUMORMILL_SECRET", secret()));
    assert!(code == Some(2) && error.contains("has the data of previous.host, but none of"), "{error}");

    // A chosen name starts a new node, after which the previous name is ambiguous.
    assert_eq!(ask_once(&folder, &mut named("other"), "GET plan"), "$-1");
    let (code, error) = refusal(&mut node_in(&folder, &SINGLE));
    assert!(code == Some(2) && error.contains("has the data of other, previous.host,"), "{error}");
}

#[test]
#[cfg(feature = "redis-scripts")]
fn a_single_node_runs_locks_and_scripts() {
    let folder = Folder::new("single-locks");
    let node = Logged::start(&folder, &mut node_in(&folder, &SINGLE));

    connect(node.redis()[0]).expect(&[
        ("SET lock ada NX", "+OK"),
        ("SET lock bob NX", "$-1"),
        ("GETDEL lock", "ada"),
        ("EVAL \"return 7\" 0", ":7"),
    ]);
}

#[test]
fn a_file_can_turn_scripts_off() {
    let folder = Folder::new("no-scripts");
    fs::write(folder.at("node.toml"), "redis-scripts = false").unwrap();

    let node = Node::with_redis("n1", &["--config", &folder.at("node.toml")]);

    node.resp().expect(&[("EVAL \"return 7\" 0", "-ERR scripts are disabled...")]);
}

#[test]
fn three_nodes_act_as_one_server_and_survive_the_crash_of_its_primary() {
    let folder = Folder::new("default-cluster");
    let mut nodes = Vec::from(start_three(&folder));
    let (mut at_two, mut at_three) = (nodes[1].resp(), nodes[2].resp());
    for visits in 1..=50 {
        assert_eq!(at_two.ask("INCR visits"), format!(":{visits}"));
        assert_eq!(at_three.ask("GET visits"), visits.to_string());
    }
    let primary = nodes[2].json("/members")["redis_primary"].clone();
    let primary = ["n1", "n2", "n3"].iter().position(|name| primary == *name).unwrap();

    nodes.remove(primary).crash();

    assert_eq!(ask_primary(&nodes[0], "GET visits"), "50");
}

#[test]
fn a_pair_is_told_that_it_stops_when_one_node_is_down() {
    let one = Node::with_redis("n1", &[]);
    let two = Node::with_redis("n2", &[&one.join("n1")]);

    for node in [&one, &two] {
        until("health warns", || node.body("GET", "/health", "").contains("while one node is down"));
    }

    let three = Node::with_redis("n3", &[&one.join("n1")]);
    assert!(!three.body("GET", "/health", "").contains("while one node is down"));
}

#[test]
fn the_first_node_answers_nothing_after_losing_its_disk_until_it_has_the_data_again() {
    let folder = Folder::new("new-disk");
    let [one, two, three] = start_three(&folder);
    assert_eq!(two.resp().ask("SET lock ada"), "+OK");
    let listen = format!("--listen={}", one.gossip);
    one.crash();
    fs::remove_dir_all(folder.at("rumormill/n1")).unwrap();
    for node in [&two, &three] {
        node.signal(Signal::STOP);
    }

    // The node has stopped waiting for a member when it is ready. A restart must not make it sure of being alone.
    let mut one = start_member(&folder, "n1", &[REDIS, &listen]);
    until("the node is ready", || one.is_ready());
    assert_eq!(one.status("PUT", "/keys/lock", "bob"), 503);
    kill(&one.process, Signal::TERM);
    one.process.wait().unwrap();
    let one = start_member(&folder, "n1", &[REDIS, &listen]);
    until("the node is ready", || one.is_ready());

    one.answers(&[("GET", "/keys/lock", "", 503, "--expect-members 1"), ("GET", "/keys", "", 503, "empty and alone")]);
    assert!(one.resp().ask("SET lock bob NX").starts_with("-LOADING"));

    for node in [&two, &three] {
        node.signal(Signal::CONT);
    }
    // Without a pause, because the members can arrive only milliseconds before their data.
    let started = Instant::now();
    let statuses = std::iter::repeat_with(|| one.status("GET", "/keys/lock", ""));
    let first_answer = statuses.take_while(|_| started.elapsed() < TIMEOUT).find(|status| *status != 503);
    assert_eq!(first_answer, Some(200));
    assert_eq!(ask_primary(&one, "SET lock bob NX"), "$-1");
}

#[test]
fn a_single_node_with_data_serves_alone_after_it_gets_a_secret() {
    let folder = Folder::new("grown");
    ask_once(&folder, node_in(&folder, &SINGLE).arg("--name=n1"), "SET plan gold");

    let node = start_member(&folder, "n1", &[REDIS]);

    assert_eq!(ask_primary(&node, "GET plan"), "gold");
}

#[test]
fn a_node_that_gets_a_name_is_told_how_to_grow_with_its_data() {
    let folder = Folder::new("new-name");
    ask_once(&folder, &mut node_in(&folder, &SINGLE), "SET plan gold");

    let named = Logged::start(&folder, node_in(&folder, &SINGLE).arg("--name=n1"));
    assert!(named.after("n1 starts empty, although ").starts_with(&folder.at("rumormill")));
    let name = named.after("To keep that data, pass --name ");
    drop(named);

    let first = start_member(&folder, &name, &[REDIS]);
    let others = ["n2", "n3"].map(|other| start_member(&folder, other, &[REDIS, &first.join(&name)]));
    for node in &others {
        until("the node is ready", || node.is_ready());
        assert_eq!(ask_primary(node, "GET plan"), "gold");
    }
}

#[test]
fn a_first_seed_with_another_secret_starts_no_cluster() {
    let folder = Folder::new("refused-seed");
    let two = Node::start_with_secret("n2", "another secret of that length", &[]);
    let seeds = format!("--join=n1@127.0.0.1,n2@{}", two.gossip);
    let one = start_member(&folder, "n1", &[&seeds]);

    // With their backoffs, five dials take longer than the 3 s after which the first seed would start a cluster.
    until("a fifth handshake fails", || two.metric("rumormill_links_refused_total{kind=\"handshake\"}") >= 5);

    one.answers(&[("GET", "/keys/a", "", 503, "different secrets")]);
}

#[test]
fn a_new_cluster_names_a_silent_seed_as_the_reason_for_its_missing_primary() {
    const CAUSE: &str = "an address of --join does not answer";
    let folder = Folder::new("silent-seed");
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent_seed = format!("n3@{}", silent.local_addr().unwrap());
    let one = start_member(&folder, "n1", &[REDIS, &format!("--join=n1@127.0.0.1,{silent_seed}")]);
    let two = start_member(&folder, "n2", &[REDIS, &format!("{},{silent_seed}", one.join("n1"))]);

    until("the node is ready, and names the cause", || {
        let (status, body) = two.ask("GET", "/ready", "");
        status == 200 && body.contains(CAUSE)
    });

    two.answers(&[("PUT", "/keys/a", "1", 503, CAUSE)]);
}
