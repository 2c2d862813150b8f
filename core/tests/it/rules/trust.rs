//! Which parts of a message a node trusts, and which it rejects.

use super::*;

// Trust in messages.

#[test]
fn a_message_from_the_own_name_is_treated_as_a_strangers() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    let line = r#"{"src":"n1","dest":"n1","body":{"type":"gossip","value":7}}"#;
    assert_eq!(one.with(|node, now| node.handle_line(now, line.as_bytes())), Err(Rejected::Stranger));
    assert_eq!(one.values(), 0);
}

#[test]
fn a_peer_that_overclaims_a_row_still_gets_later_entries() {
    for strategy in Strategy::ALL {
        let mut one = joined(strategy, &["n1", "n2"]);

        // The first claim causes an immediate bump, so the next bump comes a second later.
        one.receive("n2", r#""inc":1,"ord":1,"relay":"n1","digest":{"n1@1":50}"#);
        assert_eq!(one.incarnation(), 2);

        one.receive("n2", r#""inc":1,"ord":2,"relay":"n1","digest":{"n1@2":50}"#);
        one.run_for_ms(100);
        one.ask(r#""type":"broadcast","message":7"#);
        one.run_for_ms(700);
        assert_eq!(one.incarnation(), 2, "the next incarnation should not be taken yet");
        assert_eq!(one.frontier("n1", 2), 1);
        assert!(one.sent_to("n2").iter().any(|sent| sent.data().contains("7")), "{strategy:?}: {:?}", one.sent);
    }
}

/// Node n0 with a value, after it has heard incarnation 9 of n1, which is empty.
fn beside_a_new_incarnation(strategy: Strategy) -> One {
    let mut one = joined(strategy, &["n0", "n1", "n2"]);
    one.ask(r#""type":"broadcast","message":4711"#);
    one.run_for_ms(1_000);
    one.receive("n1", &format!(r#""inc":9,"ord":1,"relay":"n0","sum":"{NOTHING}","digest":{{}}"#));
    one
}

/// Returns the entries that incarnation 9 of n1 receives when it requests them.
fn sent_to_the_new_incarnation(one: &mut One) -> String {
    one.run_for_ms(5_000);
    let before = one.sent.len();
    one.receive("n1", &format!(r#""inc":9,"ord":2,"relay":"n0","sum":"{NOTHING}","digest":{{}},"want":2"#));
    one.run_for_ms(2_000);
    one.sent[before..].iter().filter(|sent| sent.to == "n1").map(Sent::data).collect()
}

#[test]
fn a_stale_digest_implies_nothing_about_the_new_incarnation() {
    for strategy in Strategy::ALL {
        let mut one = beside_a_new_incarnation(strategy);

        // A skip makes the node search the digest.
        one.receive("n1", r#""inc":5,"digest":{"n0@1":1,"n1@5":3},"data":[["n1@5",0,[3]]]"#);
        assert_eq!(one.frontier("n1", 5), 3);

        let sent = sent_to_the_new_incarnation(&mut one);
        assert!(sent.contains("4711"), "{strategy:?}: {sent}");
    }
}

#[test]
fn a_new_incarnation_is_not_assumed_to_have_older_writes() {
    for strategy in Strategy::ALL {
        let mut one = beside_a_new_incarnation(strategy);
        one.receive("n1", r#""inc":5,"digest":{"n1@5":1},"data":[["n1@5",0,815]]"#);
        let sent = sent_to_the_new_incarnation(&mut one);
        assert!(sent.contains("815"), "{strategy:?}: {sent}");
    }
}

#[test]
fn a_stale_skip_is_trusted_only_up_to_its_own_digest() {
    let mut one = beside_a_new_incarnation(Strategy::Rumor);
    one.receive("n1", r#""inc":9,"digest":{"n2@1":5}"#);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":1},"data":[["n2@1",0,1]]"#);
    one.receive("n1", r#""inc":9,"digest":{"n2@1":5}"#);
    one.receive("n1", r#""inc":5,"digest":{"n2@1":2},"data":[["n2@1",0,[5]]]"#);
    assert_eq!(one.frontier("n2", 1), 2);
}

#[test]
fn an_impossible_incarnation_is_rejected_for_any_node() {
    const WALL_US: u64 = 1_700_000_000_000_000;
    const CENTURY_US: u64 = 100 * 365 * 86_400_000_000;
    // Each line is handled a millisecond after the previous one.
    for (ahead_us, taken) in [(CENTURY_US + 1_000, true), (CENTURY_US + 1_001, false)] {
        let mut one = joined(Strategy::Rumor, &["n0", "n1", "n2"]);
        one.set_wall(WALL_US);
        one.receive("n1", &format!(r#""inc":1,"lives":{{"n2":{}}}"#, WALL_US + ahead_us));

        let expected = view(&[("n0", 1), ("n1", 1), ("n2", WALL_US + ahead_us)]);
        assert_eq!(one.view() == expected, taken, "{ahead_us}");
        assert_eq!(one.node().stats().refused_sessions, u64::from(!taken));

        // Incarnations that are boot counts are below any clock.
        one.receive("n1", r#""inc":2"#);
        assert_eq!(one.node().stats().refused_sessions, u64::from(!taken));
    }
}

#[test]
fn a_peer_is_assumed_to_have_the_own_changes_it_sends() {
    for strategy in Strategy::ALL {
        let mut one = joined(strategy, &["n0", "n1", "n2"]);
        one.receive("n1", r#""inc":1,"ord":1,"relay":"n0","data":[["n1@1",0,4711]]"#);
        one.run_for_ms(5_000);

        one.receive("n1", r#""inc":1,"ord":2,"relay":"n0","digest":{},"want":2"#);
        assert!(one.sent_to("n1").iter().all(|sent| !sent.data().contains("4711")), "{strategy:?}: {:?}", one.sent);
        assert!(one.sent_to("n2").iter().any(|sent| sent.data().contains("4711")), "{strategy:?}");
    }
}

#[test]
fn a_reordered_message_implies_nothing_about_its_sender() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.ask(r#""type":"add","delta":1"#);
    let both = view(&[("n1", 1), ("n2", 1)]);
    one.receive("n2", &format!(r#""inc":1,"sum":"{}","agree":"{both}:3","msg_id":5"#, one.sum()));
    assert!(one.node().is_settled());

    let other = |number| format!(r#""inc":1,"sum":"{NOTHING}","agree":"{NOTHING:.16}","refuses":2,"msg_id":{number}"#);
    one.receive("n2", &other(4));
    assert!(one.node().is_settled(), "a reordered message should not unsettle the node");
    let gossip = one.node().gossip();
    let n2 = one.node().replica().causality.members.find("n2").unwrap();
    assert!(!gossip.is_missing_view(n2), "a reordered message should not mark n2 as missing the view");

    one.receive("n2", &other(6));
    assert!(!one.node().is_settled());
    assert!(one.node().gossip().is_missing_view(n2));
    assert_eq!(one.ask(r#""type":"add","delta":1"#)["code"], 11, "the write should fail while n2 refuses this row");

    one.receive("n2", r#""inc":1,"msg_id":5"#);
    assert_eq!(one.ask(r#""type":"add","delta":1"#)["code"], 11, "a reordered message should not lift the refusal");
}

#[test]
fn a_refusing_peer_may_still_accept_this_nodes_row() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    for (refuses, answer) in [(1, "add_ok"), (2, "error"), (1, "add_ok"), (0, "add_ok")] {
        one.receive("n2", &format!(r#""inc":1,"refuses":{refuses}"#));
        assert_eq!(one.ask(r#""type":"add","delta":1"#)["type"], answer, "{refuses}");
    }
}

#[test]
fn a_peer_with_the_same_state_needs_no_repair() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.ask(r#""type":"add","delta":1"#);
    let sum = one.sum();
    for _ in 0..4 {
        one.receive("n2", &format!(r#""inc":1,"sum":"{sum}","digest":{{"n1@1":1}}"#));
    }
    assert_eq!(one.node().stats().repairs, 0);
}

#[test]
fn a_skip_is_trusted_up_to_the_reported_frontier() {
    for (before, now, frontier) in [("2", "5", 5), ("5", "", 5), ("2", "", 2)] {
        let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
        one.receive("n3", r#""inc":1,"digest":{"n3@1":1},"data":[["n3@1",0,7]]"#);
        one.receive("n2", &format!(r#""inc":1,"digest":{{"n3@1":{before}}}"#));

        let digest = if now.is_empty() { String::new() } else { format!(r#""n3@1":{now}"#) };
        one.receive("n2", &format!(r#""inc":1,"digest":{{{digest}}},"data":[["n3@1",0,[5]]]"#));
        assert_eq!(one.frontier("n3", 1), frontier, "{before} {now}");
    }
}

#[test]
fn a_released_row_leaves_no_bound_for_its_successor() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    // Nothing in the first row is trusted, so the second row gets its index.
    one.receive("n2", r#""inc":1,"digest":{"n3@2":1},"data":[["n3@1",2,[1]],["n3@2",0,[1]]]"#);
    assert_eq!(one.frontier("n3", 1), 0);
    assert_eq!(one.frontier("n3", 2), 1);
}

#[test]
fn the_maximum_incarnation_exhausts_a_name() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.receive("n2", r#""inc":7,"digest":{"n1@8":1}"#);
    let n2 = one.node().replica().causality.members.find("n2").unwrap();
    assert_eq!(one.incarnation(), 9);
    assert_eq!(one.node().gossip().incarnation_of(n2), Some(7));
    assert!(!one.node().is_name_used_up());

    one.run_for_ms(5_000);
    one.receive("n2", r#""inc":7,"lives":{"n1":9007199254740991}"#);
    one.run_for_ms(5_000);
    assert!(one.node().is_name_used_up());
    assert!(one.incarnation() == 9);
}

// Refusals.

#[test]
fn a_node_that_refuses_entries_is_never_a_relay() {
    for (refuses, relay) in [(0, "n1"), (1, "n2"), (2, "n2"), (0, "n1")] {
        let mut one = joined(Strategy::Relay, &["n2", "n1", "n3"]);
        one.receive("n1", &format!(r#""inc":1,"ord":1,"relay":"n1","digest":{{}},"refuses":{refuses}"#));
        one.receive("n3", r#""inc":1,"ord":1,"relay":"n1","digest":{},"want":1"#);
        assert_eq!(one.sent_to("n3").last().unwrap().body["relay"], relay, "{refuses}");
    }
}

/// Returns the value of `refuses` in the response to a peer's request.
fn reported_refusals(one: &mut One, peer: &str, incarnation: u64) -> Json {
    one.run_for_ms(1_000);
    one.receive(peer, &format!(r#""inc":{incarnation},"sum":"{NOTHING}","digest":{{}},"want":1"#));
    one.sent_to(peer).last().unwrap().body["refuses"].clone()
}

#[test]
fn an_unreadable_entry_is_reported_for_a_minute() {
    // An entry that no data type owns, and one that is malformed.
    for entry in [r#"["z",1]"#, r#"["w","k",null,1]"#] {
        let mut one = joined(Strategy::Rumor, &["n0", "n1", "n2"]);
        broadcast(&mut one, 1);
        assert_eq!(reported_refusals(&mut one, "n1", 1), Json::Null);

        one.receive("n2", &format!(r#""inc":1,"digest":{{"n2@1":1}},"data":[["n2@1",0,{entry}]]"#));
        for _ in 0..50 {
            assert_eq!(reported_refusals(&mut one, "n1", 1), 1, "an empty message should not clear the report");
        }

        one.run_for_ms(15_000);
        assert_eq!(reported_refusals(&mut one, "n1", 1), Json::Null);
    }
}

#[test]
fn own_row_claims_are_ignored_and_refusals_reported() {
    for (data, refuses) in [(r#"["n2@1",0,["p","n0@1",99]]"#, 1.into()), (r#"["n0@1",0,["p",99]]"#, Json::Null)] {
        let mut one = joined(Strategy::Rumor, &["n0", "n1", "n2"]);
        one.ask(r#""type":"add","delta":5"#);
        one.receive("n2", &format!(r#""inc":1,"digest":{{"n2@1":1}},"data":[{data}]"#));
        assert_eq!(reported_refusals(&mut one, "n1", 1), refuses, "{data}");
        assert_eq!(one.node().store().counter.value(), 5);
    }
}

#[test]
fn a_full_row_table_is_reported_especially_to_the_author() {
    let limits = Limits { rows: 6, ..Heap::LIMITS };
    let mut one = One::with_limits(config(1, Strategy::Rumor), limits, &[]);
    one.join("n0", &["n0", "n1", "n2"]);

    // One row is reserved for n2.
    for epoch in 1..=4 {
        one.receive("n1", &format!(r#""inc":{epoch},"digest":{{"n1@{epoch}":1}},"data":[["n1@{epoch}",0,{epoch}]]"#));
        assert_eq!(reported_refusals(&mut one, "n1", epoch), Json::Null);
    }

    one.receive("n1", r#""inc":5,"digest":{"n1@5":1},"data":[["n1@5",0,5]]"#);
    assert_eq!(one.values(), 4);
    assert_eq!(reported_refusals(&mut one, "n1", 5), 2);
    assert_eq!(reported_refusals(&mut one, "n2", 1), 1);
}

#[test]
fn a_node_without_a_row_for_a_new_epoch_rejects_writes() {
    let limits = Limits { rows: 2, ..Heap::LIMITS };
    let mut one = One::with_limits(config(1, Strategy::Rumor), limits, &[]);
    one.join("n1", &["n1", "n2"]);
    assert_eq!(one.ask(r#""type":"add","delta":1"#)["type"], "add_ok");

    one.receive("n2", r#""inc":1,"lives":{"n1":9}"#);
    assert_eq!(one.incarnation(), 10);
    assert_eq!(one.ask(r#""type":"add","delta":1"#)["code"], 11);
}

#[test]
fn refused_entries_are_not_requested_again_immediately() {
    for (data, want) in [("", 2), (r#","data":[["n1@1",0,["z",1]]]"#, 0)] {
        let mut one = joined(Strategy::Rumor, &["n0", "n1"]);
        let before = one.sent.len();
        one.receive("n1", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":1}},"want":1{data}"#));
        assert_eq!(one.sent[before..].last().unwrap().body["want"].as_u64().unwrap_or(0), want, "{data}");
    }
}
