//! Other inputs and outputs of a node: other implementations, requests, events.

use super::*;

// Other implementations of the same exercise.

#[test]
fn a_foreign_peer_gets_pushes_while_it_is_heard() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    for value in 0..30 {
        one.update(Change::Broadcast(Value::Int(value)));
        one.run_for_ms(200);
        one.line(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","value":1000}}"#);
    }

    let pushed = one.sent.iter().filter(|sent| sent.body.get("data").is_some()).count();
    assert!(pushed >= 29, "{pushed}");
}

#[test]
fn a_foreign_value_reaches_all_nodes() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.line(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","value":4711}}"#);
    one.run_for_ms(1);
    let receivers: Vec<&str> = one.sent.iter().map(|sent| &*sent.to).collect();
    assert_eq!(receivers, ["n3"]);
}

#[test]
fn a_foreign_peer_with_an_equal_counter_agrees() {
    for (before, p, n, agree) in [
        ("", r#"{"n1@1":5}"#, r#"{"n1@1":0}"#, 1),
        ("", r#"{"n1@1":4}"#, r#"{"n1@1":0}"#, 0),
        (r#""type":"broadcast","message":1"#, r#"{"n1@1":5}"#, r#"{"n1@1":0}"#, 0),
        (r#""type":"write","key":1,"value":1"#, r#"{"n1@1":5}"#, r#"{"n1@1":0}"#, 0),
    ] {
        let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
        one.ask(r#""type":"add","delta":5"#);
        if !before.is_empty() {
            one.ask(before);
        }

        one.line(&format!(
            r#"{{"src":"n2","dest":"n1","body":{{"type":"replicate","p_counters":{p},"n_counters":{n}}}}}"#
        ));
        assert_eq!(one.ask(r#""type":"gossip_status""#)["peers_synced"], agree, "{before} {p}");
    }
}

#[test]
fn a_peer_without_counters_does_not_agree_with_an_empty_node() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.line(r#"{"src":"n2","dest":"n1","body":{"type":"replicate","p_counters":{},"n_counters":{}}}"#);
    assert_eq!(one.ask(r#""type":"gossip_status""#)["peers_synced"], 0);
}

#[test]
fn vectors_include_past_epochs_for_possibly_foreign_peers() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.ask(r#""type":"add","delta":1"#);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":1},"data":[["n2@1",0,["p",5]]],"lives":{"n1":9}"#);
    assert_eq!(one.incarnation(), 10);

    one.ask(r#""type":"add","delta":1"#);
    one.run_for_ms(5_000);

    for (peer, rows) in [("n2", &["n1@10", "n2@1"][..]), ("n3", &["n1@1", "n1@10", "n2@1"])] {
        let last = one.sent_to(peer).into_iter().rfind(|sent| sent.body.get("p_counters").is_some()).unwrap();
        let expected: BTreeSet<String> = rows.iter().map(|row| (*row).to_owned()).collect();
        assert_eq!(keys(&[last], "p_counters"), expected, "{peer}");
    }
}

#[test]
fn foreign_counter_values_determine_the_read_workload() {
    for (name, expected) in [("n1@1", "value"), ("n9", "messages")] {
        let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
        // With both kinds of data, the state does not determine the meaning of `read`.
        one.update(Change::Add(5));
        one.update(Change::Broadcast(Value::Int(1)));
        one.line(&format!(
            r#"{{"src":"n2","dest":"n1","body":{{"type":"replicate","p_counters":{{"{name}":5}},"n_counters":{{}}}}}}"#
        ));
        assert!(one.ask(r#""type":"read""#).get(expected).is_some(), "{name}");
    }
}

// Manual rounds.

#[test]
fn a_manual_round_contacts_fanout_peers_and_counts_messages() {
    // The fanout and the number of changes, and the peers and messages that the reply should count.
    for (fanout, changes, peers, messages) in [(1, 1, 1, 1), (2, 1, 2, 2), (9, 1, 3, 3), (2, 0, 2, 0)] {
        let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3", "n4"]);
        one.ask(&format!(r#""type":"configure","fanout":{fanout},"gossip_interval_ms":60000"#));
        broadcast(&mut one, changes);

        one.sent.clear();
        let rounds = one.node().stats().gossip_rounds;
        let round = one.ask(r#""type":"gossip_round""#);

        let number = |name: &str| round[name].as_u64().unwrap();
        assert_eq!(number("peers_contacted"), peers, "{fanout}");
        assert_eq!(number("messages_sent"), messages, "{fanout}");
        assert!(one.sent.len() as u64 >= messages, "{:?}", one.sent);
        assert!(one.node().stats().gossip_rounds > rounds);

        let status = one.ask(r#""type":"gossip_status""#);
        assert_eq!(status["gossip_rounds"], one.node().stats().gossip_rounds);
    }
}

// Input without a dot.

#[test]
fn a_client_merge_applies_only_later_timestamps() {
    // With equal timestamps, the node's own row would win over that of n0.
    for (ts, value) in [("5.0", "a"), ("4.0", "a"), ("5.000001", "b")] {
        let mut one = joined(Strategy::Rumor, &["n1", "n0"]);
        one.receive("n0", r#""inc":1,"digest":{"n0@1":1},"data":[["n0@1",0,["w","k","a",5000000]]]"#);
        one.ask(&format!(r#""type":"kv_merge","entries":{{"k":{{"value":"b","ts":{ts}}}}}"#));
        assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], value, "{ts}");
    }
}

#[test]
fn one_far_future_timestamp_fails_a_whole_client_merge() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.set_wall(1_000_000_000);
    let reply = one.ask(r#""type":"kv_merge","entries":{"a":{"value":1,"ts":1000.0},"b":{"value":1,"ts":4000.0}}"#);
    assert_eq!(reply["type"].as_str(), Some("error"), "{reply}");
    assert_eq!(reply["code"].as_u64(), Some(12), "{reply}");
    assert_eq!(one.ask(r#""type":"kv_read","key":"a""#)["type"], "error");
    assert_eq!(one.node().replica().own_seq(), 0);
}

// Requests.

#[test]
fn a_transaction_reads_its_own_latest_write() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    let reply = one.ask(r#""type":"txn","txn":[["r",1,null],["w",1,10],["w",1,20],["r",1,null]]"#);
    assert_eq!(reply["txn"].to_string(), r#"[["r",1,null],["w",1,10],["w",1,20],["r",1,20]]"#);
}

#[test]
fn a_strategy_that_needs_larger_messages_is_rejected() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2"], 0);
    assert_eq!(one.ask(r#""type":"configure","strategy":"relay","fanout":3"#)["type"], "error");
    assert_eq!(one.node().config().strategy, Strategy::Rumor);
    assert_eq!(one.node().config().fanout, 2);
}

#[test]
fn a_list_of_strings_that_does_not_fit_is_rejected_whole() {
    let limits = Limits { set_text_bytes: 64, ..Heap::LIMITS };
    let mut one = One::with_limits(config(1, Strategy::Rumor), limits, &[]);
    one.join("n1", &["n1", "n2"]);

    let strings = ["a", "b", "c"].map(|letter| format!(r#""{}""#, letter.repeat(30))).join(",");
    assert_eq!(one.ask(&format!(r#""type":"gossip_sync","messages":[{strings}]"#))["code"], 11);
    assert_eq!(one.values(), 0);
}

#[test]
fn a_no_op_change_is_not_measured() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.ask(r#""type":"add","delta":1"#);
    one.run_for_ms(100);
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":1}}"#));

    let took = one.ask(r#""type":"gossip_status""#)["convergence_ms"].clone();

    one.ask(r#""type":"add","delta":0"#);
    one.run_for_ms(500);
    assert_eq!(one.ask(r#""type":"gossip_status""#)["convergence_ms"], took);
}

// Events.

#[test]
fn convergence_is_reported_once() {
    let mut one = One::new(Config { events: true, ..config(1, Strategy::Rumor) }, &[]);
    one.join("n1", &["n1", "n2"]);

    for number in 1..=3 {
        let shown = format!(r#""inc":1,"sum":"{}","agree":"{}:3""#, one.sum(), view(&[("n1", 1), ("n2", 1)]));
        one.receive("n2", &format!(r#"{shown},"msg_id":{number}"#));
    }

    assert_eq!(one.node().stats().settled, 1);
    one.with(|node, _| {
        assert_eq!(node.poll_event(), Some(Event::Settled));
        assert_eq!(node.poll_event(), None);
    });
}
