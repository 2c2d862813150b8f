//! Joining by address and leaving on SIGTERM, over QUIC.

use crate::support::{Node, output, until};

fn is_ready(node: &Node) -> bool {
    node.ask("GET", "/ready", "").0 == 200
}

#[test]
fn an_ephemeral_node_joins_by_address_and_leaves_on_sigterm() {
    let one = Node::start("n1", &[]);
    let join = format!("--join={}", one.gossip);
    let (two, three) = (Node::start("n2", &[&join, "--forget-after=1h"]), Node::start("n3", &[&join]));
    until("the nodes join", || is_ready(&two) && is_ready(&three));
    assert_eq!(two.ask("PUT", "/keys/k", "1").0, 200);
    assert!(two.stop().success() && three.stop().success());
    let members = one.json("/members");
    assert_eq!(members["members"].as_object().unwrap().keys().collect::<Vec<_>>(), ["n1", "n3"]);
    assert_eq!(one.ask("GET", "/keys/k", "").0, 200);
}

#[test]
fn a_node_reports_why_an_address_is_not_a_seed() {
    let one = Node::start("n1", &[]);
    let join = format!("--join={}", one.gossip);
    let stranger = Node::start_with_secret("n2", "another secret of that length", &[&join]);
    until("it reports the secret", || stranger.ask("GET", "/ready", "").1.contains("different secrets"));
    let namesake = Node::start("n1", &[&join]);
    until("it reports the name", || namesake.ask("GET", "/ready", "").1.contains("has this node's name"));
    assert_eq!((one.metric("rumormill_members"), one.metric("rumormill_links")), (1, 0));
}

#[test]
fn a_join_command_does_not_add_a_node_with_another_cluster_name() {
    let (one, two) = (Node::start("n1", &["--cluster-name=live"]), Node::start("n2", &["--cluster-name=test"]));
    let done = output(&["ctl", "--node", &one.http.to_string(), "join", &format!("n2@{}", two.gossip)]);
    let error = String::from_utf8(done.stderr).unwrap();
    assert!(!done.status.success() && error.contains("--cluster-name differs"), "{error}");
    assert_eq!(one.metric("rumormill_members"), 1);
    let three = Node::start("n3", &["--cluster-name=live"]);
    assert_eq!(one.ask("POST", "/members/n3", &three.gossip.to_string()).0, 200);
    until("a node with the same cluster name joins", || three.metric("rumormill_members") == 2);
}
