//! Outgoing messages: truncation, contents and acknowledgements.

use std::assert_matches;

use super::*;

// Truncated messages.

#[test]
fn overflow_is_sent_immediately_and_then_on_request() {
    for strategy in Strategy::ALL {
        let mut one = with_small_messages(strategy, &["n1", "n2"], 400);
        broadcast(&mut one, 1_000);
        one.run_for_ms(60_000);

        let mut held = 0;
        let mut questions = 0;
        while held < 1_000 {
            one.run_for_ms(1_000);

            let before = one.sent.len();
            // All messages are acknowledged, so nothing is retransmitted.
            let echoed = one.sent.last().map_or(0, |sent| sent.body["ord"].as_u64().unwrap_or(0));
            let shown = format!(r#""sum":"{NOTHING}","digest":{{"n1@1":{held}}}"#);
            let control = format!(r#""ord":{},"echoed":[{echoed},1,0],"relay":"n1""#, questions + 1);
            one.receive("n2", &format!(r#""inc":1,{control},{shown},"want":2"#));

            // A timer may have run just before.
            let is_earlier = |sent: &&Sent| covered(sent, "n1@1").first().is_none_or(|(from, _)| *from < held);
            let answers: Vec<Sent> = one.sent[before..].iter().skip_while(is_earlier).cloned().collect();
            let first = held;
            for answer in &answers {
                let [(from, to)] = covered(answer, "n1@1")[..] else { panic!("{strategy:?}: {answer:?}") };
                assert!(from == held && to > from, "{strategy:?}: the reply should continue from {held}: {answer:?}");
                held = to;
            }

            let last = &answers
                .last()
                .unwrap_or_else(|| panic!("{strategy:?}: request {questions} from {held} should be answered"))
                .body;
            let complete = held == 1_000;
            assert_eq!(
                last["want"] == 1,
                !complete,
                "{strategy:?}: only an incomplete transfer should request a digest"
            );
            assert_eq!(last["full"] == true, complete && strategy == Strategy::Relay, "{strategy:?}");
            assert!(complete || answers.len() == BURST, "{strategy:?}: {} messages from {first}", answers.len());
            questions += 1;
        }

        assert!((3..20).contains(&questions), "{questions}");
    }
}

#[test]
fn a_burst_is_followed_by_single_messages() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2"], 400);
    broadcast(&mut one, 1_000);
    one.run_for_ms(60_000);

    let before = one.sent.len();
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":0}},"want":2"#));
    assert!(one.sent.len() >= before + BURST);

    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":0}}"#));
    let before = one.sent.len();
    for value in 2_000..2_300 {
        one.update(Change::Broadcast(Value::Int(value * 1_000_003)));
    }
    one.run_for_ms(250);

    let pushes: Vec<_> = one.sent[before..].iter().flat_map(|sent| covered(sent, "n1@1")).collect();
    // The first message has the first value, and the second one has as many of the others as fit.
    assert_matches!(pushes[..], [(1_000, 1_001), (1_001, 1_002..1_300)], "{pushes:?}");
}

#[test]
fn consecutive_messages_share_a_window() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2"], 20_000);
    broadcast(&mut one, 30_000);
    one.run_for_ms(60_000);

    one.sent.clear();
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":2"#));
    assert!(one.sent.len() > 2, "the reply should span more than two messages");
    assert!(one.bytes() <= (64 << 10) + 2_000, "{} bytes", one.bytes());
}

#[test]
fn a_truncated_message_carries_the_stronger_request() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2"], 400);
    broadcast(&mut one, 1_000);
    one.run_for_ms(10_000);

    let before = one.sent.len();
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n2@1":5}},"want":1"#));
    assert_eq!(one.sent[before..].last().unwrap().body["want"], 2, "n1 should request the changes it is missing");
}

#[test]
fn a_stalled_row_does_not_block_other_rows() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2", "n3"], 400);
    one.receive("n3", r#""inc":1,"digest":{"n3@1":1},"data":[["n3@1",0,7]]"#);
    broadcast(&mut one, 2_000);
    one.run_for_ms(10_000);

    let before = one.sent.len();
    for _ in 0..20 {
        one.run_for_ms(4_000);
        one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":2"#));
    }

    let sent: Vec<Sent> = one.sent[before..].iter().filter(|sent| sent.to == "n2").cloned().collect();
    assert_eq!(rows_with_data(&sent), BTreeSet::from(["n1@1", "n3@1"].map(str::to_owned)));
}

#[test]
fn a_truncated_digest_lists_every_row_in_turn() {
    let ids = names(20);
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    let rows = ids.iter().map(|id| format!("{id}@1"));
    let all: BTreeSet<String> = rows.chain(["n21@2", "n22@2", "n23@2"].map(str::to_owned)).collect();

    for shows_all in [false, true] {
        let mut one = with_small_messages(Strategy::Rumor, &ids, 0);
        broadcast(&mut one, 1);
        for row in all.iter().filter(|row| *row != "n10@1") {
            let (id, epoch) = row.split_once('@').unwrap();
            one.receive(id, &format!(r#""inc":{epoch},"digest":{{"{row}":1}},"data":[["{row}",0,7]]"#));
        }

        let shown: Vec<String> = all.iter().map(|row| format!(r#""{row}":1"#)).collect();
        let shown = if shows_all { shown.join(",") } else { String::new() };
        one.run_for_ms(10_000);
        one.sent.clear();

        for _ in 0..80 {
            one.run_for_ms(2_000);
            one.receive("n15", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{{shown}}},"want":1"#));
        }

        let sent = one.sent_to("n15");
        assert_eq!(keys(&sent, "digest"), all, "the peer shows all: {shows_all}");
        for sent in sent {
            let sent = [sent];
            assert!(
                rows_with_data(&sent).is_subset(&keys(&sent, "digest")),
                "entries of a row that is not listed: {sent:?}"
            );
        }
    }
}

#[test]
fn a_truncated_incarnation_list_resumes_with_the_rest() {
    for strategy in Strategy::ALL {
        let ids = names(60);
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let mut one = with_small_messages(strategy, &ids, 0);
        for id in &ids[2..] {
            one.receive(id, r#""inc":1,"digest":{}"#);
        }

        let other = view(&[("n11", 1)]);
        one.sent.clear();
        for ord in 1..=60 {
            one.run_for_ms(1_000);
            one.receive(
                "n11",
                &format!(
                    r#""inc":1,"ord":{ord},"relay":"n10","sum":"{NOTHING}","agree":"{other}","digest":{{}},"want":1"#
                ),
            );
        }

        let named = keys(&one.sent_to("n11"), "lives");
        let expected: BTreeSet<String> = ids[2..].iter().map(|id| (*id).to_owned()).collect();
        assert_eq!(named, expected, "{strategy:?}");
    }
}

#[test]
fn a_relay_sends_remaining_incarnations_unprompted() {
    let ids = names(40);
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    let mut one = with_small_messages(Strategy::Relay, &ids, 0);
    for id in &ids[2..] {
        one.receive(id, r#""inc":1,"digest":{}"#);
    }

    for ord in 1..=450 {
        one.run_for_ms(200);
        // n11 acknowledges without reporting a view.
        let echoed = one.sent_to("n11").last().map_or(0, |sent| sent.body["ord"].as_u64().unwrap());
        one.receive("n11", &format!(r#""inc":1,"ord":{ord},"echoed":[{echoed},1,0],"relay":"n10","digest":{{}}"#));
    }

    let expected: BTreeSet<String> = ids[2..].iter().map(|id| (*id).to_owned()).collect();
    assert_eq!(keys(&one.sent_to("n11"), "lives"), expected);
}

#[test]
fn a_partial_incarnation_list_does_not_count_as_the_view() {
    for (nodes, above_least, is_complete) in [(4, 400, true), (40, 0, false)] {
        let ids = names(nodes);
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let mut one = with_small_messages(Strategy::Relay, &ids, above_least);
        for id in &ids[2..] {
            one.receive(id, r#""inc":1,"digest":{}"#);
        }

        one.receive("n11", r#""inc":1,"ord":1,"relay":"n10","digest":{},"want":1"#);
        one.run_for_ms(600);
        assert!(one.sent_to("n11").last().unwrap().body.get("lives").is_some());

        let n11 = one.node().replica().causality.members.find("n11").unwrap();
        assert_eq!(one.node().gossip().needs_view(n11), !is_complete, "{nodes} nodes");
    }
}

#[test]
fn a_truncated_repair_resumes_where_it_stopped() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2", "n3"], 400);
    // n3 has sent n2 a different number under the same dot, so the vectors are equal.
    one.receive("n3", r#""inc":1,"digest":{"n3@1":1},"data":[["n3@1",0,["p",6]]]"#);
    broadcast(&mut one, 2_000);
    one.run_for_ms(10_000);
    one.sent.clear();

    let vector = one.sum()[..16].to_owned();
    for _ in 0..30 {
        one.run_for_ms(4_000);
        one.receive(
            "n2",
            &format!(r#""inc":1,"sum":"{vector}0000000000000000","digest":{{"n1@1":2000,"n3@1":1}},"want":1"#),
        );
    }

    assert!(one.sent_to("n2").iter().any(|sent| sent.data().contains(r#"["p",6]"#)));
}

// Message contents.

/// Node n0, which knows 30 past epochs of n2 and has listed all of them to n1.
fn with_past_epochs() -> One {
    let mut one = joined(Strategy::Rumor, &["n0", "n1", "n2"]);
    for epoch in 1..=31 {
        one.receive("n2", &format!(r#""inc":{epoch},"digest":{{"n2@{epoch}":1}},"data":[["n2@{epoch}",0,{epoch}]]"#));
    }

    one.receive("n1", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":1"#));
    assert_eq!(keys(&one.sent_to("n1"), "digest").len(), 31);
    one
}

/// The digest entries of all 31 epochs of n2.
fn all_epochs() -> String {
    (1..=31).map(|epoch| format!(r#""n2@{epoch}":1"#)).collect::<Vec<_>>().join(",")
}

#[test]
fn past_epoch_rows_are_listed_a_few_at_a_time() {
    let mut one = with_past_epochs();
    let all = all_epochs();
    let sum = one.sum();

    for at in 0..16 {
        if at == 4 {
            one.sent.clear();
        }
        one.run_for_ms(1_000);
        // An equal state in another view.
        one.receive("n1", &format!(r#""inc":1,"sum":"{sum}","agree":"{at:016}","digest":{{{all}}},"want":1"#));
    }

    // The rows of current epochs, and a few others.
    let listed: Vec<_> = one.sent_to("n1").into_iter().map(|sent| keys(&[sent], "digest")).collect();
    assert!(listed.iter().all(|rows| rows.len() <= 5), "{listed:?}");
    assert_eq!(listed.into_iter().flatten().collect::<BTreeSet<_>>().len(), 31);
}

#[test]
fn a_duplicate_entry_makes_its_row_be_listed_again() {
    let mut one = with_past_epochs();
    let shown = format!(r#""inc":1,"sum":"{}","agree":"{:016}","digest":{{{}}},"want":1"#, one.sum(), 0, all_epochs());
    for epoch in (3..30).rev() {
        one.receive("n1", &shown);
        let before = one.sent.len();
        let row = format!("n2@{epoch}");
        one.receive("n1", &format!(r#"{shown},"data":[["{row}",0,{epoch}]]"#));
        assert!(keys(&one.sent[before..], "digest").contains(&row), "{row}: {:?}", &one.sent[before..]);
    }
}

#[test]
fn complete_entries_in_a_request_are_forwarded() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":1},"data":[["n2@1",0,4711]],"want":1"#);
    one.run_for_ms(1);
    assert!(one.sent_to("n3").iter().any(|sent| sent.data().contains("4711")));
}

#[test]
fn entries_without_a_request_are_forwarded_even_if_partial() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":5},"data":[["n2@1",0,4711]]"#);
    one.run_for_ms(1);
    assert!(one.sent_to("n3").iter().any(|sent| sent.data().contains("4711")));
}

#[test]
fn an_unexplained_vector_mismatch_lists_all_rows() {
    #[derive(Debug, PartialEq)]
    enum Digest {
        Equal,
        Other,
    }

    let all = all_epochs();
    let less = all.replacen(r#""n2@1":1,"#, "", 1);
    let more = format!(r#"{all},"n0@1":0,"n1@1":1"#);

    // Only a peer that reports the same rows, and still another digest, leaves the mismatch unexplained.
    for (shown, digest) in
        [(&all, Digest::Other), (&all, Digest::Equal), (&less, Digest::Other), (&more, Digest::Other)]
    {
        let is_unexplained = *shown == all && digest == Digest::Other;
        let mut one = with_past_epochs();
        let sum = if digest == Digest::Equal { one.sum() } else { NOTHING.to_owned() };

        // The first digest to a peer lists all rows in any case.
        one.receive("n1", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":1"#));
        one.run_for_ms(1_000);
        one.sent.clear();

        one.receive("n1", &format!(r#""inc":1,"sum":"{sum}","agree":"{:016}","digest":{{{shown}}},"want":1"#, 0));

        // The request also opens the send window, so a waiting push may precede the reply.
        let reply = one.sent_to("n1").pop().unwrap();
        let rows = keys(&[reply], "digest").len();
        if is_unexplained {
            assert_eq!(rows, 31, "{shown} {digest:?}");
        } else {
            assert!(rows <= 6, "{rows} rows: {shown} {digest:?}");
        }
    }
}

#[test]
fn a_repeated_entry_beyond_a_gap_is_a_duplicate() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    for known in 0..3 {
        one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"data":[["n3@1",2,33]],"want":1"#));
        assert_eq!(one.node().stats().entries_known, known);
    }
}

#[test]
fn a_full_message_without_a_gap_triggers_no_request() {
    let mut one = joined(Strategy::Relay, &["n1", "n0", "n2"]);
    one.receive("n0", r#""inc":1,"ord":1,"relay":"n0","digest":{"n0@1":1},"data":[["n0@1",0,7]],"full":true"#);
    one.run_for_ms(400);
    assert!(one.sent_to("n0").iter().all(|sent| sent.body["want"] != 2), "{:?}", one.sent);
}

#[test]
fn only_the_source_of_a_partial_transfer_sends_the_rest() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":5},"data":[["n2@1",0,4711]],"want":1"#);
    one.run_for_ms(100);
    assert!(one.sent_to("n3").iter().all(|sent| sent.data().is_empty()), "{:?}", one.sent);
}

#[test]
fn a_request_without_entries_gets_no_counter_request() {
    for (data, want) in [("", Json::Null), (r#","data":[["n2@1",0,7]]"#, 2.into())] {
        let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
        one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n2@1":5}},"want":2{data}"#));
        assert_eq!(one.sent_to("n2").last().unwrap().body["want"], want, "{data}");
    }
}

#[test]
fn a_single_value_is_pushed_in_the_interoperable_format() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.update(Change::Broadcast(Value::Int(4711)));
    one.run_for_ms(1);
    let pushed = &one.sent_to("n2")[0].body;
    assert_eq!(pushed["type"], "gossip");
    assert_eq!(pushed["value"], 4711);

    one.ask(r#""type":"add","delta":1"#);
    one.run_for_ms(1_000);
    let ticks = one.sent.iter().filter(|sent| sent.body["type"] == "replicate");
    assert!(ticks.clone().count() > 0 && ticks.clone().all(|sent| sent.body.get("value").is_none()), "{:?}", one.sent);
}

#[test]
fn only_changes_superseded_by_another_node_become_skips() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.ask(r#""type":"write","key":"k","value":1"#);
    one.receive("n2", r#""inc":1,"digest":{"n2@1":1},"data":[["n2@1",0,["w","k",2,9000000000000000]]]"#);
    one.run_for_ms(3_000);

    one.sent.clear();
    one.receive("n3", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":2"#));

    let answer = &one.sent_to("n3")[0];
    assert!(answer.data().contains(r#"["n1@1",0,[1]]"#) && !answer.data().contains("[0]"), "{answer:?}");
    assert!(answer.body.get("want").is_none(), "a complete reply should request nothing: {answer:?}");
}

#[test]
fn the_first_change_reaches_the_relay_immediately() {
    let mut one = joined(Strategy::Relay, &["n2", "n1", "n3"]);
    one.update(Change::Broadcast(Value::Int(7)));
    one.run_for_ms(1);
    assert_eq!(one.sent_to("n1").first().map(|sent| sent.at_ms), Some(0));
}

#[test]
fn a_new_incarnation_that_has_not_heard_its_relay_pulls_from_a_peer() {
    let mut one = joined(Strategy::Relay, &["n2", "n1", "n3"]);
    one.run_for_ms(1_500);
    assert!(one.sent.iter().any(|sent| sent.body["want"] == 2), "a request should be sent by now: {:?}", one.sent);
}

#[test]
fn a_push_inspects_few_peers_at_any_cluster_size() {
    let ids = names(90);
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    let (last, others) = ids[2..].split_last().unwrap();
    let mut one = joined(Strategy::Rumor, &ids);

    one.receive("n11", r#""inc":1,"digest":{},"data":[["n11@1",0,0]]"#);
    for id in others {
        one.receive(id, r#""inc":1,"digest":{"n11@1":1000}"#);
    }
    one.run_for_ms(1_000);
    one.sent.clear();

    for value in 1..241 {
        one.receive(last, r#""inc":1,"digest":{}"#);
        one.receive("n11", &format!(r#""inc":1,"digest":{{}},"data":[["n11@1",{value},{value}]]"#));
        one.run_for_ms(198);
    }

    // The push inspects 34 of 89 peers.
    let pushes = one.sent_to(last).iter().filter(|sent| !sent.data().is_empty()).count();
    assert!((60..124).contains(&pushes), "{pushes}");
}

#[test]
fn rumor_reports_no_relay_and_drops_only_rumors() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    one.update(Change::Broadcast(Value::Int(7)));
    one.run_for_ms(2_000);

    let fields = ["ord", "echoed", "relay", "turn", "old", "full", "stable"];
    for sent in &one.sent {
        assert!(fields.iter().all(|field| sent.body.get(field).is_none()), "{:?}", sent.body);
    }

    for strategy in Strategy::ALL {
        assert_eq!(one.ask(&format!(r#""type":"configure","strategy":"{}""#, strategy.name()))["type"], "configure_ok");
        assert_eq!(one.node().config().strategy, strategy);
        assert_eq!(one.node().stats().rumors_forgotten, 0);
    }
}

#[test]
fn a_stale_incarnation_is_sent_all_incarnations() {
    let mut one = joined(Strategy::Rumor, &["n0", "n1", "n2"]);
    one.receive("n2", r#""inc":4"#);
    let all = view(&[("n0", 1), ("n1", 9), ("n2", 4)]);
    one.receive("n1", &format!(r#""inc":9,"agree":"{all}""#));
    one.receive("n1", &format!(r#""inc":9,"agree":"{all}""#));

    one.receive("n1", r#""inc":5,"digest":{}"#);
    let lives = one.sent_to("n1").last().unwrap().body["lives"].clone();
    assert_eq!(lives, serde_json::json!({"n1": 9, "n2": 4}));
}

/// `relay` acknowledges every list, so two nodes that repeat theirs would never fall silent.
#[test]
fn a_truncated_notice_of_a_stale_incarnation_is_sent_once() {
    for strategy in Strategy::ALL {
        let ids = names(60);
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let mut one = with_small_messages(strategy, &ids, 0);
        for id in &ids[1..] {
            one.receive(id, r#""inc":9,"digest":{}"#);
        }
        let request = format!(r#""inc":9,"sum":"{NOTHING}","agree":"{}","digest":{{}},"want":1"#, one.view());

        let mut lives_after = |body: &str| {
            one.run_for_ms(1_000);
            one.sent.clear();
            one.receive("n11", body);
            one.run_for_ms(1_000);
            assert!(!one.sent_to("n11").is_empty(), "{strategy:?}: no answer to {body}");
            keys(&one.sent_to("n11"), "lives")
        };

        assert_eq!(lives_after(&request), BTreeSet::new(), "{strategy:?}");
        assert!(lives_after(r#""inc":5,"digest":{}"#).contains("n11"), "{strategy:?}");
        assert_eq!(lives_after(&request), BTreeSet::new(), "{strategy:?}");
    }
}

#[test]
fn a_truncated_push_resumes_in_the_next_message() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2"], 400);
    broadcast(&mut one, 300);
    one.run_for_ms(210);

    let mut held = 0;
    for sent in one.sent_to("n2") {
        let [(from, to)] = covered(&sent, "n1@1")[..] else { panic!("{sent:?}") };
        assert!(from == held && to > from, "{held}: {sent:?}");
        held = to;
    }
    assert!(held > 200, "{held}");
}

#[test]
fn a_peer_gets_only_the_missing_part_of_a_queued_rumor() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    broadcast(&mut one, 10);

    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":4}}"#));
    one.sent.clear();
    one.run_for_ms(250);

    let pushed: Vec<_> = one.sent.iter().flat_map(|sent| covered(sent, "n1@1")).collect();
    assert!(pushed.iter().all(|part| *part == (4, 10)) && !pushed.is_empty(), "{pushed:?}");
}

#[test]
fn a_rumor_is_not_duplicated_in_the_same_message() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    broadcast(&mut one, 5);
    one.run_for_ms(2_000);

    let digest = format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":2}}"#);
    one.receive("n2", &digest);
    one.run_for_ms(2_000);
    // A silent peer would get no push.
    one.receive("n2", &digest);
    one.sent.clear();

    one.update(Change::Broadcast(Value::Int(6)));
    one.run_for_ms(1);

    let mut pushed: Vec<_> = one.sent.iter().flat_map(|sent| covered(sent, "n1@1")).collect();
    pushed.sort_unstable();
    assert_eq!(pushed, [(2, 5), (5, 6)]);
}

#[test]
fn a_push_does_not_include_an_unrequested_bulk_transfer() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2"]);
    broadcast(&mut one, 3_000);
    one.run_for_ms(60_000);

    one.sent.clear();
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}}"#));
    one.update(Change::Broadcast(Value::Int(6)));
    // Five intervals and the most jitter.
    one.run_for_ms(1_250);
    assert!(one.sent.len() > 1, "digests should follow the push");

    let sent: Vec<_> = one.sent.iter().flat_map(|sent| covered(sent, "n1@1")).collect();
    assert_eq!(sent, [(3_000, 3_001)]);
}

#[test]
fn entries_beyond_a_gap_are_sent_from_their_first_dot() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n3", r#""inc":1,"digest":{"n3@1":4},"data":[["n3@1",2,33,34]]"#);
    one.run_for_ms(3_000);

    one.sent.clear();
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":2"#));
    let sent: Vec<_> = one.sent_to("n2").iter().flat_map(|sent| covered(sent, "n3@1")).collect();
    assert_eq!(sent, [(2, 4)]);
}

#[test]
fn a_truncated_repair_resumes_beyond_the_frontier() {
    let mut one = with_small_messages(Strategy::Rumor, &["n1", "n2", "n3"], 400);
    let values: Vec<String> = (1..=2_000).map(|value| (value * 1_000_003_u64).to_string()).collect();
    one.receive("n3", &format!(r#""inc":1,"digest":{{}},"data":[["n3@1",9,{}]]"#, values.join(",")));
    assert_eq!(one.frontier("n3", 1), 0);
    assert_eq!(one.values(), 2_000);

    one.run_for_ms(10_000);
    one.sent.clear();
    let vector = one.sum()[..16].to_owned();
    for _ in 0..40 {
        one.run_for_ms(4_000);
        one.receive("n2", &format!(r#""inc":1,"sum":"{vector}0000000000000000","digest":{{}},"want":1"#));
    }

    assert!(one.sent_to("n2").iter().any(|sent| sent.data().contains(&values[1_999])));
}

#[test]
fn agreeing_members_are_listed_or_abbreviated_as_all() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n3", r#""inc":1"#);
    one.receive("n2", r#""inc":1"#);

    let agrees = |one: &mut One, peer: &str| {
        let shown = format!(r#""inc":1,"sum":"{}","agree":"{}","want":1"#, one.sum(), one.view());
        one.receive(peer, &shown);
        one.sent_to(peer).last().unwrap().body["agree"].as_str().unwrap()[16..].to_owned()
    };

    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","want":1"#));
    one.ask(r#""type":"add","delta":1"#);
    one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","want":1"#));
    assert_eq!(
        one.sent_to("n2").last().unwrap().body["agree"].as_str().unwrap().len(),
        16,
        "no member should be listed"
    );

    assert_eq!(agrees(&mut one, "n2"), ":3");
    assert_eq!(agrees(&mut one, "n3"), ":all");
}

// Acknowledgements.

#[test]
fn a_change_has_arrived_once_every_peer_has_reported_it() {
    let mut one = joined(Strategy::Rumor, &["n1", "n2", "n3"]);
    one.receive("n2", r#""inc":1"#);
    one.receive("n3", r#""inc":1"#);
    one.ask(r#""type":"add","delta":1"#);

    // n2 reports an equal state. After the next change, n3 reports that it has the first change.
    one.receive("n2", &format!(r#""inc":1,"sum":"{}","agree":"{}","digest":{{}}"#, one.sum(), one.view()));
    one.ask(r#""type":"broadcast","message":1"#);
    one.run_for_ms(100);

    let so_far = |one: &mut One| one.ask(r#""type":"gossip_status""#)["convergence_ms"].as_u64().unwrap();
    let [earlier, later] = [so_far(&mut one), so_far(&mut one)];
    assert!(earlier < later, "convergence_ms should still be growing");

    one.receive("n3", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{"n1@1":1}}"#));
    let took = so_far(&mut one);
    one.run_for_ms(100);
    assert_eq!(so_far(&mut one), took);
}

#[test]
fn an_echo_of_an_earlier_incarnation_acknowledges_nothing() {
    for (incarnation, asked) in [(5, false), (4, true)] {
        let mut one = One::new(config(5, Strategy::Relay), &[]);
        one.join("n1", &["n1", "n2"]);
        one.receive("n2", r#""inc":3,"ord":1,"relay":"n1","digest":{}"#);
        one.run_for_ms(1_000);

        one.ask(r#""type":"broadcast","message":1"#);
        one.run_for_ms(10);
        let ord = one.sent_to("n2").last().unwrap().body["ord"].as_u64().unwrap();
        one.receive(
            "n2",
            &format!(r#""inc":3,"ord":2,"echoed":[{ord},{incarnation},0],"relay":"n1","digest":{{"n1@5":1}}"#),
        );

        one.sent.clear();
        one.run_for_ms(2_300);
        assert_eq!(one.sent_to("n2").iter().any(|sent| sent.body["want"] == 1), asked, "{incarnation}: {:?}", one.sent);
    }
}

#[test]
fn an_echo_names_the_incarnation_it_acknowledges() {
    let mut one = One::new(config(5, Strategy::Relay), &[]);
    one.join("n1", &["n1", "n2"]);
    one.receive("n2", r#""inc":3,"ord":7,"relay":"n1","want":1"#);
    assert_eq!(one.sent_to("n2").last().unwrap().body["echoed"], serde_json::json!([7, 3, 0]));
}

#[test]
fn an_empty_old_field_marks_a_random_digest() {
    let mut one = joined(Strategy::Relay, &["n0", "n1", "n2"]);
    for value in 0..80 {
        one.update(Change::Broadcast(Value::Int(value)));
        one.run_for_ms(250);
        // n1 is down.
        let ord = value + 1;
        let echoed = one.sent_to("n2").last().map_or(0, |sent| sent.body["ord"].as_u64().unwrap());
        one.receive("n2", &format!(r#""inc":1,"ord":{ord},"echoed":[{echoed},1,0],"relay":"n0""#));
    }

    let random: Vec<&Sent> = one.sent.iter().filter(|sent| sent.body.get("old").is_some()).collect();
    assert!(random.len() > 2, "{}", random.len());
    assert!(random.iter().all(|sent| sent.body["old"] == serde_json::json!({})), "{:?}", random[0].body);
}

#[test]
fn the_old_field_of_earlier_versions_is_ignored() {
    for old in [r#"{"n3@1":1}"#, "{}"] {
        let mut one = joined(Strategy::Relay, &["n1", "n0", "n2", "n3"]);
        one.receive("n0", r#""inc":1,"ord":1,"relay":"n0","digest":{"n3@1":1},"data":[["n3@1",0,7]]"#);
        one.run_for_ms(20);

        one.sent.clear();
        one.receive(
            "n2",
            &format!(r#""inc":1,"ord":1,"relay":"n0","sum":"{NOTHING}","digest":{{"n3@1":2}},"old":{old}"#),
        );
        assert!(one.sent_to("n2").iter().any(|sent| sent.body["want"] == 2), "{old}: {:?}", one.sent);
    }
}
