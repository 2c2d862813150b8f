//! An operator's changes of the cluster last beyond the next restart, with unchanged options.

use crate::support::ctl::ctl;
use crate::support::resp::REDIS;
use crate::support::{Folder, Node, until};

/// Starts a node with a data directory in `folder`.
fn start(folder: &Folder, name: &str, options: &[&str]) -> Node {
    Node::start(name, &[&[REDIS, "--data-dir", &folder.at(name)], options].concat())
}

fn await_value(node: &Node, value: &str) {
    until("the node serves", || node.is_ready() && node.resp().ask("get plan") == value);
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
    let variables = [("RUMORMILL_SECRET", crate::support::SECRET), ("RUMORMILL_EXPECT_MEMBERS", "")];
    let alone = Node::start_with_variables("n1", &options, &variables);

    alone.await_log("it waits for a member to connect");
    await_value(&alone, "gold");
}
