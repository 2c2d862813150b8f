//! What the log explains to someone who types into the node.

use crate::support::Node;

/// Lines that get no reply, each with a part of its explanation.
const MISTAKES: [(&[u8], &str); 11] = [
    (b" \r", "is blank"),
    (b"{", "on one line"),
    (br#"{"src":"c1","body":{"type":"read"}"#, "is incomplete"),
    (b"{'src':'c1'}", "double quotes"),
    ("{\u{201c}src\u{201d}:1}".as_bytes(), "double quotes"),
    (b"\xff\xfe{\0}\0", "as UTF-8"),
    (b"hello\x1b[2J", "not valid JSON"),
    (br#"{"body":{}} {"body":{}}"#, "its own line"),
    (br#"{"type":"broadcast","message":1,"msg_id":1}"#, "no envelope"),
    (br#"{"src":"c1","dest":"n1","body":{"type":"read"}}"#, r#"integer "msg_id""#),
    (&[b' '; 5_000], "--max-line-bytes"),
];
const MISTAKES_AFTER_INIT: [(&[u8], &str); 3] = [
    (b"\xef\xbb\xbf{}", "byte order mark"),
    (br#"{"src":"c1","dest":"n2","body":{"type":"read","msg_id":1}}"#, r#"set "dest""#),
    (br#"{"src":"n9","dest":"n1","body":{"type":"gossip","value":1}}"#, r#"set "src""#),
];
const OPTIONS: [&str; 4] =
    ["--log=trace", "--capacity-profile=tiny", "--max-line-bytes=1024", "--max-message-bytes=1024"];

fn assert_explained(mut node: Node, line: &[u8], explanation: &str) {
    node.send_bytes(&[line, b"\n"].concat());

    let log = node.finish().stderr;
    assert_eq!(log.matches(explanation).count(), 1, "{explanation}: {log}");
    for unwanted in ["\x1b", "why=", "Malformed", "Stats {"] {
        assert!(!log.contains(unwanted), "{log}");
    }
}

#[test]
fn every_skipped_line_is_explained() {
    for (line, explanation) in MISTAKES {
        assert_explained(Node::spawn(&OPTIONS), line, explanation);
    }
    for (line, explanation) in MISTAKES.into_iter().chain(MISTAKES_AFTER_INIT) {
        assert_explained(Node::start(3, &OPTIONS), line, explanation);
    }
}

#[test]
fn the_example_after_a_wrong_first_line_is_valid() {
    let mut node = Node::spawn(&[]);
    node.send_bytes(b"hello\n");
    let log = node.finish().stderr;

    let mut node = Node::spawn(&[]);
    node.send(log.split_once("Example: ").unwrap().1.trim());
    assert_eq!(node.reply().kind(), "init_ok");
}

#[test]
fn the_debug_log_has_the_peer_and_the_cause_of_each_gossip_message() {
    let mut node = Node::start(10, &["--log", "debug", "--gossip-interval-ms", "10"]);
    node.ask(r#""type":"broadcast","message":42"#);
    node.wait_for_peer_lines(3);
    let mut sent = std::mem::take(&mut node.peer_lines);
    let finished = node.finish();
    sent.extend(finished.rest);

    let logged = finished.stderr.lines().filter_map(|line| line.split_once("n1 -> ")?.1.split_once(' '));
    let (peers, causes): (Vec<_>, Vec<_>) = logged.unzip();
    assert_eq!(peers, Vec::from_iter(sent.iter().map(|line| &line.dest)));
    assert_eq!(causes[..3], ["push", "push", "exchange"]);
}

#[test]
fn the_debug_log_escapes_the_id_of_a_peer() {
    let mut node = Node::spawn(&["--log", "debug"]);
    node.ask(r#""type":"init","node_id":"n1","node_ids":["n1","a\nb"]"#);
    node.ask(r#""type":"broadcast","message":42"#);

    let log = node.finish().stderr;
    assert!(log.contains(r"n1 -> a\nb push"), "{log}");
}
