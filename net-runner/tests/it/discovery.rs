//! Joining by address and leaving on SIGTERM, over QUIC.

use crate::support::{Node, until};

#[test]
fn an_ephemeral_node_joins_by_address_and_leaves_on_sigterm() {
    let one = Node::start("n1", &[]);
    let join = format!("--join={}", one.gossip);
    let two = Node::start("n2", &[&join, "--forget-after=1h", "--data-dir=off"]);
    let three = Node::start("n3", &[&join]);
    until("the nodes join", || two.is_ready() && three.is_ready());
    assert_eq!(two.status("PUT", "/keys/k", "1"), 200);

    assert!(two.stop().success() && three.stop().success());

    // Only the node with `--forget-after` has left.
    let members = one.json("/members");
    assert_eq!(members["members"].as_object().unwrap().keys().collect::<Vec<_>>(), ["n1", "n3"]);
    assert_eq!(one.status("GET", "/keys/k", ""), 200);
}

#[test]
fn a_node_reports_why_an_address_is_not_a_seed() {
    let one = Node::start("n1", &[]);
    let join = format!("--join={}", one.gossip);

    let stranger = Node::start_with_secret("n2", "another secret of that length", &[&join]);
    until("it reports the secret", || stranger.body("GET", "/ready", "").contains("different secrets"));

    let namesake = Node::start("n1", &[&join]);
    until("it reports the name", || namesake.body("GET", "/ready", "").contains("has this node's name"));

    assert_eq!((one.metric("rumormill_members"), one.metric("rumormill_links")), (1, 0));
}

#[test]
fn a_join_command_does_not_add_a_node_with_another_cluster_name() {
    let one = Node::start("n1", &["--cluster-name=live"]);
    let two = Node::start("n2", &["--cluster-name=test"]);

    let done = one.ctl_output(&["join", &format!("n2@{}", two.gossip)]);
    let error = String::from_utf8(done.stderr).unwrap();
    assert!(!done.status.success() && error.contains("--cluster-name differs"), "{error}");
    assert_eq!(one.metric("rumormill_members"), 1);

    let three = Node::start("n3", &["--cluster-name=live"]);
    assert_eq!(one.status("POST", "/members/n3", &three.gossip.to_string()), 200);
    until("a node with the same cluster name joins", || three.metric("rumormill_members") == 2);
}
