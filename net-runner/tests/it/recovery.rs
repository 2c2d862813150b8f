//! An operator's changes of the cluster last beyond the next restart, with unchanged options.

use std::fs;
use std::path::Path;
use std::thread;

use crate::support::ctl::{ctl, ctl_with};
use crate::support::resp::REDIS;
use crate::support::{Folder, Node, binary, output, secret, until};

/// Starts a node with a data directory in `folder`.
fn start(folder: &Folder, name: &str, options: &[&str]) -> Node {
    Node::start(name, &[&[REDIS, "--data-dir", &folder.at(name)], options].concat())
}

fn await_value(node: &Node, value: &str) {
    until("the node serves", || node.is_ready() && node.resp().ask("get plan") == value);
}

/// Starts three nodes that store the key `plan`. Returns the primary first.
fn three_voters(folder: &Folder) -> [Node; 3] {
    let first = start(folder, "n1", &[]);
    let seed = first.join("n1");
    let mut nodes = [first, start(folder, "n2", &[&seed]), start(folder, "n3", &[&seed])];
    until("each node could stop", || nodes.iter().all(|node| node.json("/health")["can_stop"] == true));
    assert_eq!(nodes[0].resp().ask("set plan gold"), "+OK");

    let at = nodes.iter().position(|node| name_of(node) == primary(node)).unwrap();
    nodes.swap(0, at);
    nodes
}

fn name_of(node: &Node) -> String {
    node.json("/health")["name"].as_str().unwrap().into()
}

fn primary(node: &Node) -> String {
    node.json("/members")["redis_primary"].as_str().unwrap_or_default().into()
}

/// Copies the data directory of the node `name`, as a backup does.
fn copy_directory(folder: &Folder, name: &str, to: &Folder) {
    let (from, to) = (folder.path().join(name).join(name), to.path().join(name).join(name));
    fs::create_dir_all(&to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        // A temporary file can be gone by now.
        let _ = fs::copy(file.path(), to.join(file.file_name()));
    }
}

#[test]
fn the_last_member_serves_after_a_restart_and_admits_others() {
    for has_left in [true, false] {
        let folder = Folder::new("last-member");
        let first = start(&folder, "n1", &[]);
        let seed = first.join("n1");
        let last = start(&folder, "n2", &[&seed]);
        await_value(&last, "$-1");
        assert_eq!(last.resp().ask("set plan gold"), "+OK");

        if has_left {
            assert!(ctl(&first, &["leave", "--wait", "60s"]).starts_with("ok"));
        }
        first.crash();
        if !has_left {
            assert!(last.ctl_output(&["remove", "n1"]).status.success());
        }
        until("n2 is the primary", || last.json("/members")["redis_primary"] == "n2");
        assert!(last.stop().success());

        let last = start(&folder, "n2", &[&seed]);
        await_value(&last, "gold");
        let replacement = start(&folder, "n3", &[&last.join("n2")]);
        await_value(&replacement, "gold");
    }
}

#[test]
fn a_member_that_has_left_does_not_take_itself_for_the_last_one() {
    let folder = Folder::new("former-member");
    let first = start(&folder, "n1", &[]);
    let seed = first.join("n1");
    let former = start(&folder, "n2", &[&seed]);
    await_value(&former, "$-1");
    assert!(ctl(&former, &["leave", "--wait", "60s"]).starts_with("ok"));
    assert!(former.stop().success());
    first.crash();

    let former = start(&folder, "n2", &[&seed]);

    former.answers(&[("GET", "/keys/plan", "", 503, "")]);
    assert!(!former.is_ready());
}

#[test]
fn a_directory_that_has_never_had_peers_waits_for_them_at_its_start() {
    let folder = Folder::new("early-copy");
    let alone = start(&folder, "n1", &[]);
    await_value(&alone, "$-1");
    assert_eq!(alone.resp().ask("set plan gold"), "+OK");
    assert!(alone.stop().success());

    // Unlike `start`, this does not declare that the node may be the whole cluster.
    let options = [REDIS, "--data-dir", &folder.at("n1")];
    let variables = [("RUMORMILL_SECRET", secret()), ("RUMORMILL_EXPECT_MEMBERS", "")];
    let alone = Node::start_with_variables("n1", &options, &variables);

    alone.await_log("it waits for a member to connect");
    await_value(&alone, "gold");
}

#[test]
fn a_copy_of_a_directory_replaces_its_member_only_once_that_has_stopped() {
    let (folder, backup) = (Folder::new("original"), Folder::new("copy"));
    let [first, original, _third] = three_voters(&folder);
    let (name, seed) = (name_of(&original), first.join(&name_of(&first)));
    let state = folder.path().join(&name).join(&name).join("cluster.json");
    until("the node has saved its cluster", || state.exists());
    copy_directory(&folder, &name, &backup);

    // A restart must not make the copy pass for the original.
    for _ in 0..2 {
        let copy = start(&backup, &name, &[&seed]);
        copy.await_log("runs on a copy of the data directory");
        assert!(copy.resp().ask("flushall").starts_with('-'));
        assert!(!copy.is_ready());
        assert!(original.is_ready());
        copy.crash();
    }

    assert!(original.stop().success());
    await_value(&start(&backup, &name, &[&seed]), "gold");
}

#[test]
fn a_node_whose_directory_was_deleted_rejects_writes_and_can_be_exported() {
    let folder = Folder::new("deleted");
    let node = start(&folder, "n1", &[]);
    await_value(&node, "$-1");
    assert_eq!(node.resp().ask("set plan gold"), "+OK");

    fs::remove_dir_all(folder.at("n1")).unwrap();

    assert!(node.resp().ask("set plan lead").starts_with('-'));
    until("the node says why", || node.ask("GET", "/health", "").1.contains("the data directory has been deleted"));
    assert!(ctl(&node, &["export"]).contains("gold"));
}

#[test]
fn an_empty_node_does_not_answer_for_its_cluster_in_any_mode() {
    let variables = [("RUMORMILL_SECRET", secret()), ("RUMORMILL_EXPECT_MEMBERS", "")];
    let modes: [&[&str]; 3] = [&[], &[REDIS], &[REDIS, "--redis-primary=any"]];

    for seed in modes.map(|options| Node::start_with_variables("n1", options, &variables)) {
        seed.await_log("--expect-members 1");

        seed.answers(&[("GET", "/keys/plan", "", 503, "")]);
    }
}

#[test]
fn ctl_moves_the_primary_and_health_says_whether_a_node_can_stop() {
    let folder = Folder::new("failover");
    let [former, second, third] = three_voters(&folder);
    let former_name = name_of(&former);

    let report = ctl(&second, &["failover"]);

    assert_eq!(report, format!("ok: the Redis primary is {}\n", primary(&second)));
    assert_ne!(primary(&second), former_name);
    await_value(&third, "gold");

    former.crash();
    let detail = format!("; unreachable: {former_name}; writes stop if it stops\n");
    until("health names the dead member", || ctl(&second, &["health"]).ends_with(&detail));
}

#[test]
fn a_single_node_refuses_a_failover() {
    let node = Node::with_redis("n1", &[]);
    await_value(&node, "$-1");

    assert!(ctl(&node, &["failover"]).contains("no other member is ready"));
}

#[test]
fn an_import_continues_through_the_crash_of_the_primary() {
    const KEYS: usize = 20_000;
    let source = Node::with_redis("source", &[]);
    source.resp().pipeline((0..KEYS).map(|key| format!("set k{key} v")));
    let backup = ctl(&source, &["export"]);
    let folder = Folder::new("import-failover");
    let [primary, second, _third] = three_voters(&folder);

    let report = thread::scope(|scope| {
        let import = scope.spawn(|| ctl_with(&second, &["import"], &backup));
        until("the import has started", || primary.resp().ask("dbsize") != ":1");
        primary.crash();
        import.join().unwrap()
    });

    until("all keys are there", || second.resp().ask("dbsize").starts_with(':'));
    assert_eq!(second.resp().ask("dbsize"), format!(":{}", KEYS + 1), "{report}");
}

/// Returns whether the export of a directory succeeds, and its stdout and stderr.
fn export_directory(folder: &str) -> (bool, String, String) {
    let done = output(&["ctl", "export", "--data-dir", folder]);
    (done.status.success(), String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap())
}

/// Stores three keys of different types, each in a record of its own. Returns the node's directory.
fn fill(folder: &Folder) -> (Node, String) {
    let node = start(folder, "n1", &[]);
    await_value(&node, "$-1");
    for command in ["set plan gold", "set middle damaged-here", "hset user name ada"] {
        assert!(!node.resp().ask(command).starts_with('-'));
    }
    (node, folder.at("n1"))
}

/// Imports a backup into a new node.
fn restored(backup: &str) -> Node {
    let node = Node::with_redis("restored", &[]);
    ctl_with(&node, &["import"], backup);
    node
}

#[test]
fn a_directory_is_exported_without_a_node_and_stays_unchanged() {
    let folder = Folder::new("offline");
    let (node, directory) = fill(&folder);
    assert!(export_directory(&directory).2.contains("another process"));
    node.crash();
    let log = Path::new(&directory).join("n1/records");
    let before = fs::read(&log).unwrap();

    let (is_complete, backup, _) = export_directory(&directory);

    assert!(is_complete);
    assert!(fs::read(&log).unwrap() == before);
    restored(&backup).resp().expect(&[("dbsize", ":3"), ("get plan", "gold"), ("hget user name", "ada")]);
}

#[test]
fn the_export_of_a_damaged_directory_has_the_rest_and_fails() {
    let folder = Folder::new("damaged");
    let (node, directory) = fill(&folder);
    assert!(node.stop().success());
    let log = Path::new(&directory).join("n1/records");
    let mut bytes = fs::read(&log).unwrap();
    let place = bytes.windows(12).position(|text| text == b"damaged-here").unwrap();
    bytes[place] ^= 1;
    fs::write(&log, bytes).unwrap();

    let mut start = binary(&["--name", "n1", "--data-dir", &directory, "--http", "127.0.0.1:0"]);
    let refusal = String::from_utf8(start.output().unwrap().stderr).unwrap();
    assert!(refusal.contains("ctl export --data-dir"), "{refusal}");
    let (is_complete, backup, error) = export_directory(&directory);

    assert!(!is_complete);
    assert!(error.contains("the export is incomplete") && error.contains(": 1 of its"), "{error}");
    restored(&backup).resp().expect(&[("dbsize", ":2"), ("get plan", "gold"), ("hget user name", "ada")]);
}
