//! Faults that one node and a few input lines reproduce. Where the rule that handles a fault can be disabled, the test
//! also runs without it.

use rumormill_core::gossip::Rule;
use rumormill_core::{Change, Strategy, Value};

use crate::support::one::{One, Sent, config, view};

/// The digest of an empty state.
const NOTHING: &str = "00000000000000000000000000000000";

/// Returns a node in this incarnation that has handled these lines.
fn node(incarnation: u64, strategy: Strategy, without: &[Rule], lines: &str) -> One {
    let mut one = One::new(config(incarnation, strategy), without);
    one.lines(lines);
    one
}

/// `n1` starts, and hears from `n2`, which is also empty.
const TWO_FRESH: &str = r#"
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1","n2","n3"]}}
{"src":"n2","dest":"n1","body":{"type":"gossip","inc":2,"sum":"00000000000000000000000000000000","digest":{},"want":1}}
"#;

#[test]
fn a_new_incarnation_keeps_polling_after_an_empty_peer() {
    for strategy in Strategy::ALL {
        let asked = |without: &[Rule]| {
            let mut one = node(2, strategy, without, TWO_FRESH);
            one.run_for_ms(120_000);
            one.sent_to("n3").iter().filter(|sent| sent.body["want"].as_u64() > Some(0)).count()
        };

        // With `relay` there is a second reason to poll: no relay has announced `stable`.
        let old = if strategy == Strategy::Relay { &[Rule::Asking, Rule::StableWord][..] } else { &[Rule::Asking] };
        let with = asked(&[]);
        let without = asked(old);
        eprintln!("{strategy:?}: {with} questions to n3 in two minutes");
        assert!((4..=40).contains(&with), "{strategy:?}: {with} questions");
        assert_eq!(without, 0, "{strategy:?}: without the rule n3 should never be polled");
    }
}

#[test]
fn an_uncontacted_node_starts_sending_after_12_s() {
    for strategy in Strategy::ALL {
        let init = TWO_FRESH.trim().lines().next().unwrap();
        let mut one = node(2, strategy, &[], init);
        let start_ms = one.now_us / 1_000;

        one.run_for_ms(40_000);
        let first = one.sent.first().expect("the node sends a message within 40 s");
        assert_eq!(first.at_ms, start_ms + 12_000, "{strategy:?}");
        assert!(first.body["want"].as_u64() > Some(0), "the first message should be a request: {first:?}");
        assert!(!one.sent_to("n2").is_empty() && !one.sent_to("n3").is_empty(), "{strategy:?}: {:?}", one.sent);
    }
}

#[test]
fn agreement_from_an_earlier_incarnation_does_not_count() {
    let sent = |without: &[Rule]| {
        // n1 has incarnation 2 in the view of n2, and 1 in the view of n3.
        let with_1 = view(&[("n1", 1), ("n2", 1), ("n3", 1)]);
        let with_2 = view(&[("n1", 2), ("n2", 1), ("n3", 1)]);
        let mut one = node(
            1,
            Strategy::Rumor,
            without,
            &format!(
                r#"
{{"src":"c0","dest":"n2","body":{{"type":"init","msg_id":1,"node_id":"n2","node_ids":["n1","n2","n3"]}}}}
{{"src":"n3","dest":"n2","body":{{"type":"gossip","inc":1,"sum":"a9cecbdb787207ea111aa6aaa2e9fa66","digest":{{"n3@1":1}},"data":[["n3@1",0,1]]}}}}
{{"src":"n1","dest":"n2","body":{{"type":"gossip","inc":2,"sum":"00000000000000000000000000000000","digest":{{}},"want":1}}}}
{{"src":"n1","dest":"n2","body":{{"type":"gossip","inc":2,"sum":"a9cecbdb787207ea111aa6aaa2e9fa66","agree":"{with_2}:7","digest":{{"n3@1":1}}}}}}
{{"src":"n3","dest":"n2","body":{{"type":"gossip","inc":1,"sum":"3e8be97231e6273736f7ef5a1a752772","agree":"{with_1}:5","digest":{{"n3@1":2}},"data":[["n3@1",1,2]]}}}}
"#
            ),
        );
        assert_eq!(one.sum(), "3e8be97231e6273736f7ef5a1a752772", "the sum should match the recorded input");

        one.run_for_ms(60_000);
        one.sent_to("n1").iter().any(|sent| sent.data().contains(r#"["n3@1",1,2]"#))
    };

    assert!(sent(&[]), "value 2 should be sent to n1");
    assert!(!sent(&[Rule::Views]), "without the rule value 2 should not be sent to n1");
}

/// What the replies to a peer contain.
#[derive(Debug, PartialEq)]
struct Answers {
    carry_data: bool,
    claim_agreement: bool,
}

#[test]
fn a_peer_that_reports_an_empty_state_is_sent_everything() {
    // In one case n3's claim refers to n1's earlier incarnation, so it does not apply to the current one. In the other
    // case n3 is wrong about the current incarnation.
    let answer = |n1: u64, without: &[Rule]| {
        let named = view(&[("n1", n1), ("n2", 1), ("n3", 1)]);
        let mut one = node(
            1,
            Strategy::Rumor,
            without,
            &format!(
                r#"
{{"src":"c0","dest":"n2","body":{{"type":"init","msg_id":1,"node_id":"n2","node_ids":["n1","n2","n3"]}}}}
{{"src":"c1","dest":"n2","body":{{"type":"broadcast","message":1,"msg_id":2}}}}
{{"src":"n3","dest":"n2","body":{{"type":"gossip","inc":1,"sum":"9a423c8757059e5c111aa6aaa2e9fa66","agree":"{named}:all","digest":{{"n2@1":1}}}}}}
{{"src":"n1","dest":"n2","body":{{"type":"gossip","inc":2,"sum":"00000000000000000000000000000000","digest":{{}},"want":1}}}}
{{"src":"n3","dest":"n2","body":{{"type":"gossip","inc":1,"sum":"9a423c8757059e5c111aa6aaa2e9fa66","agree":"{named}:all","digest":{{"n2@1":1}}}}}}
"#
            ),
        );

        let before = one.sent_to("n1").len();
        one.receive("n1", &format!(r#""inc":2,"sum":"{NOTHING}","agree":"{named}","digest":{{}},"want":2"#));
        one.run_for_ms(60_000);

        let answers = one.sent_to("n1").split_off(before);
        assert!(!answers.is_empty());
        Answers {
            carry_data: answers.iter().any(|sent| !sent.data().is_empty()),
            claim_agreement: answers.iter().any(Sent::says_all),
        }
    };

    let data = Answers { carry_data: true, claim_agreement: false };
    assert_eq!(answer(1, &[]), data);
    assert_eq!(answer(2, &[]), data);

    let agreement = Answers { carry_data: false, claim_agreement: true };
    assert_eq!(answer(2, &[Rule::ShowsAnother]), agreement, "without the rule replies should claim agreement");
    assert_eq!(answer(1, &[Rule::Views, Rule::ShowsAnother]), agreement);
}

#[test]
fn a_lagging_node_requests_data_on_a_convergence_notice() {
    let asked_ms = |without: &[Rule]| {
        let settled = view(&[("n0", 1), ("n1", 1), ("n2", 1)]);
        let mut one = node(
            2,
            Strategy::Relay,
            without,
            &format!(
                r#"
{{"src":"c0","dest":"n1","body":{{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n0","n1","n2"]}}}}
{{"src":"c1","dest":"n1","body":{{"type":"read","msg_id":2}}}}
{{"src":"n0","dest":"n1","body":{{"type":"gossip","inc":1,"ord":11,"relay":"n0","stable":true,"sum":"6a18ba251a1a974d6450f9d7b4dbca6d","agree":"{settled}:all","digest":{{"n0@1":1,"n1@1":2,"n2@1":1}}}}}}
"#
            ),
        );

        let heard_ms = one.now_us / 1_000;
        one.run_for_ms(120_000);
        let asks = one.sent.iter().find(|sent| sent.body["want"].as_u64() > Some(0));
        asks.map(|sent| sent.at_ms - heard_ms)
    };

    assert_eq!(asked_ms(&[]), Some(0));
    assert_eq!(asked_ms(&[Rule::Gaps]), Some(2_999), "the request should be delayed only without the rule");
    assert_eq!(
        asked_ms(&[Rule::Gaps, Rule::StableWord, Rule::Asking]),
        None,
        "without these rules no request should be sent"
    );
}

#[test]
fn a_stale_incarnation_is_notified_of_the_newer_one() {
    let mut one = node(
        1,
        Strategy::Rumor,
        &[],
        r#"
{"src":"c0","dest":"n2","body":{"type":"init","msg_id":1,"node_id":"n2","node_ids":["n1","n2"]}}
{"src":"c1","dest":"n2","body":{"type":"broadcast","message":1,"msg_id":2}}
{"src":"n1","dest":"n2","body":{"type":"gossip","inc":9,"sum":"9a423c8757059e5c111aa6aaa2e9fa66","digest":{"n2@1":1}}}
"#,
    );

    let lower = format!(r#""inc":5,"sum":"{NOTHING}","digest":{{}},"want":1"#);
    let before = one.sent.len();
    one.receive("n1", &lower);
    assert_eq!(one.sent.len(), before + 1);
    assert_eq!(one.sent[before].body["lives"]["n1"], 9);

    // However often the old incarnation sends, it is notified at most once per half second.
    for _ in 0..400 {
        one.receive("n1", &lower);
    }
    assert_eq!(one.sent.len(), before + 1);

    one.run_for_ms(100);
    one.receive("n1", &lower);
    assert_eq!(one.sent.len(), before + 2);

    // A change from incarnation 5 is still merged.
    one.receive("n1", r#""inc":5,"digest":{"n1@5":1},"data":[["n1@5",0,77]]"#);
    assert_eq!(one.frontier("n1", 5), 1);
}

#[test]
fn a_node_bumps_above_a_higher_incarnation_of_its_name() {
    let places = [
        r#""inc":1,"lives":{"n1":9}"#,
        r#""inc":1,"digest":{"n1@9":3}"#,
        r#""inc":1,"digest":{"n1@9":1},"data":[["n1@9",0,5]]"#,
        r#""inc":1,"ord":1,"echoed":[4,9,0]"#,
    ];
    for strategy in Strategy::ALL {
        for place in places {
            let run = |without: &[Rule]| {
                let mut one = node(5, strategy, without, "");
                one.join("n1", &["n1", "n2"]);
                one.run_for_ms(1_000);

                one.receive("n2", place);
                one.ask(r#""type":"broadcast","message":1"#);
                one
            };

            let one = run(&[]);
            assert_eq!(one.incarnation(), 10, "{strategy:?}: {place}");
            assert_eq!([10, 5].map(|epoch| one.frontier("n1", epoch)), [1, 0], "{strategy:?}: {place}");

            let one = run(&[Rule::HigherSession]);
            assert_eq!(one.incarnation(), 5, "{strategy:?}: {place}");
            assert_eq!([10, 5].map(|epoch| one.frontier("n1", epoch)), [0, 1], "{strategy:?}: {place}");
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn repeated_full_requests_keep_bytes_in_flight_bounded() {
    const VALUES: i64 = 200_000;
    for strategy in Strategy::ALL {
        let handed = |without: &[Rule]| {
            let mut one = node(1, strategy, without, "");
            one.join("n0", &["n0", "n1"]);
            for value in 0..VALUES {
                one.update(Change::Broadcast(Value::Int(value * 1_000_003)));
            }

            let before = one.bytes();
            // The request comes once from a peer without ordinals, and once from a peer with them.
            for at in 1..=50 {
                one.receive("n1", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{}},"want":1"#));
                one.receive(
                    "n1",
                    &format!(r#""inc":1,"ord":{at},"relay":"n0","sum":"{NOTHING}","digest":{{}},"want":2"#),
                );
            }
            one.bytes() - before
        };

        let with = handed(&[]);
        let without = handed(&[Rule::Window]);
        eprintln!("{strategy:?}: {with} bytes for fifty questions, {without} without the rule");
        assert!(with <= 3 * (64 << 10), "{strategy:?}: {with} bytes");
        assert!(without > 40 << 20, "{strategy:?}: {without} bytes without the rule");
    }
}

#[test]
fn entries_merged_beyond_the_window_are_forwarded() {
    for strategy in Strategy::ALL {
        let forwards = |without: &[Rule]| {
            let mut one = node(
                200,
                strategy,
                without,
                r#"
{"src":"c0","dest":"n0","body":{"type":"init","msg_id":1,"node_id":"n0","node_ids":["n0","n1"]}}
{"src":"n1","dest":"n0","body":{"type":"gossip","inc":200,"sum":"00000000000000000000000000000000","digest":{},"want":1}}
"#,
            );

            // Both are empty and know it, so n0 is converged and quiescent.
            let both = view(&[("n0", 200), ("n1", 200)]);
            one.receive("n1", &format!(r#""inc":200,"sum":"{NOTHING}","agree":"{both}:all","digest":{{}}"#));
            one.run_for_ms(10_000);
            assert!(one.node().is_settled());

            one.sent.clear();
            one.lines(
                r#"
{"src":"n1","dest":"n0","body":{"type":"gossip","value":42,"inc":100,"sum":"00000000000000000000000000000007","digest":{"n1@100":166},"data":[["n1@100",165,42]],"msg_id":231}}
"#,
            );
            assert_eq!(one.ask(r#""type":"read""#)["messages"].to_string(), "[42]");

            let mut forwarded = 0;
            // n1 is alive and empty, and reports that whenever it is polled.
            for _ in 0..20 {
                let before = one.sent.len();
                one.run_for_ms(2_000);
                if one.sent.len() > before {
                    one.receive(
                        "n1",
                        &format!(r#""inc":200,"sum":"{NOTHING}","agree":"{both}","digest":{{}},"want":2"#),
                    );
                }
                forwarded += one.sent[before..].iter().filter(|sent| sent.data().contains("42")).count();
            }
            forwarded > 0
        };

        assert!(forwards(&[]), "{strategy:?}: 42 should be forwarded to another node");
        assert!(!forwards(&[Rule::EveryChange]), "{strategy:?}");
    }
}

#[test]
fn a_frontier_only_advance_is_forwarded() {
    for strategy in Strategy::ALL {
        let forwarded = |without: &[Rule]| {
            let mut one = node(200, strategy, without, "");
            one.join("n0", &["n0", "n1", "n2"]);
            let all = view(&[("n0", 200), ("n1", 200), ("n2", 200)]);
            for peer in ["n1", "n2"] {
                one.receive(peer, &format!(r#""inc":200,"sum":"{NOTHING}","agree":"{all}:7","digest":{{}}"#));
            }
            one.run_for_ms(10_000);
            assert!(one.node().is_settled(), "{strategy:?}");
            one.sent.clear();

            // An old message, whose entries were all superseded.
            one.receive("n1", r#""inc":100,"digest":{"n1@100":3},"data":[["n1@100",0,[3]]],"msg_id":7"#);
            assert_eq!(one.frontier("n1", 100), 3);

            one.run_for_ms(30_000);
            let to_n2 = one.sent_to("n2");
            to_n2.iter().filter(|sent| sent.body["digest"]["n1@100"] == 3).count()
        };

        let with = forwarded(&[]);
        let without = forwarded(&[Rule::EveryChange]);
        eprintln!("{strategy:?}: {with} messages, {without} without");
        assert!(with > 0, "{strategy:?}");
        assert_eq!(without, 0, "{strategy:?}");
    }
}

#[test]
fn a_digest_allocates_no_rows() {
    let mut one = node(
        1,
        Strategy::Rumor,
        &[],
        r#"
{"src":"c0","dest":"n0","body":{"type":"init","msg_id":1,"node_id":"n0","node_ids":["n0","n1","n2"]}}
{"src":"n2","dest":"n0","body":{"type":"gossip","inc":1,"digest":{"n1@1":1,"n1@2":1,"n1@3":1,"n1@4":1}}}
"#,
    );
    assert_eq!(one.rows(), 1);

    let many: Vec<String> = (10..5_000).map(|epoch| format!(r#""n1@{epoch}":1"#)).collect();
    one.receive("n2", &format!(r#""inc":1,"digest":{{{}}}"#, many.join(",")));

    // Skips that the digest does not cover, and unreadable entries, allocate no row either.
    let skips: Vec<String> = (10..5_000).map(|epoch| format!(r#"["n1@{epoch}",0,[9],["z",1]]"#)).collect();
    one.receive("n2", &format!(r#""inc":1,"data":[{}]"#, skips.join(",")));
    assert_eq!(one.rows(), 1, "only the node's own row should be allocated");

    let read = one.lines(
        r#"
{"src":"n1","dest":"n0","body":{"type":"gossip","inc":100,"digest":{"n1@100":1},"data":[["n1@100",0,77]]}}
{"src":"c1","dest":"n0","body":{"type":"read","msg_id":2}}
"#,
    );
    assert_eq!(read[0]["body"]["messages"].to_string(), "[77]");
    assert_eq!(one.rows(), 2);
}

/// A skip beyond another member's writes has no effect, because a skip counts only as far as the sender's digest.
#[test]
fn a_skip_to_the_end_of_a_row_is_not_trusted() {
    for strategy in Strategy::ALL {
        let mut one = node(
            1,
            strategy,
            &[],
            r#"
{"src":"c0","dest":"n0","body":{"type":"init","msg_id":1,"node_id":"n0","node_ids":["n0","n1","n2"]}}
{"src":"n2","dest":"n0","body":{"type":"gossip","inc":1,"data":[["n1@100",0,[4611686018427387000]]]}}
{"src":"n1","dest":"n0","body":{"type":"gossip","inc":100,"digest":{"n1@100":1},"data":[["n1@100",0,5]]}}
{"src":"n1","dest":"n0","body":{"type":"gossip","inc":100,"digest":{"n1@100":3},"data":[["n1@100",1,6,7]]}}
"#,
        );
        assert_eq!(one.ask(r#""type":"read""#)["messages"].to_string(), "[5,6,7]");
        assert_eq!(one.frontier("n1", 100), 3);
        assert_eq!(one.node().stats().too_far_ahead, 1);

        // A value of another row is sent to n2, and this row is listed unchanged.
        one.run_for_ms(5_000);
        assert!(one.sent_to("n2").iter().any(|sent| sent.body["digest"]["n1@100"] == 3), "{:?}", one.sent);
    }
}

#[test]
fn peers_cannot_change_an_own_cell() {
    // The claims name the row in each possible way: in an entry of another row, and as the row of the chunk.
    let claims = [
        r#""inc":1,"data":[["n2@1",0,["p","n1@100",18446744073709551615]]]"#,
        r#""inc":1,"digest":{"n2@1":1},"data":[["n2@1",0,["n","n1@100",18446744073709551615]]]"#,
        r#""inc":1,"digest":{"n1@100":2},"data":[["n1@100",1,["p",18446744073709551615]]]"#,
        r#""inc":1,"digest":{"n1@100":1},"data":[["n1@100",0,["p",18446744073709551615]]]"#,
    ];
    for claim in claims {
        let mut one = node(
            100,
            Strategy::Rumor,
            &[],
            r#"
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1","n2"]}}
{"src":"c1","dest":"n1","body":{"type":"add","delta":5,"msg_id":2}}
"#,
        );

        one.receive("n2", claim);
        let replies = one.lines(
            r#"
{"src":"c1","dest":"n1","body":{"type":"add","delta":1,"msg_id":3}}
{"src":"c1","dest":"n1","body":{"type":"read","msg_id":4}}
"#,
        );
        assert_eq!(replies[0]["body"]["type"], "add_ok", "{claim}");
        assert_eq!(replies[1]["body"]["value"], 6, "{claim}");
    }

    // A message of a foreign implementation that names the row does not change it either.
    let mut one = node(100, Strategy::Rumor, &[], "");
    one.join("n1", &["n1", "n2"]);
    one.ask(r#""type":"add","delta":5"#);

    one.line(
        r#"{"src":"n2","dest":"n1","body":{"type":"replicate","p_counters":{"n1@100":99},"n_counters":{"n1@100":9}}}"#,
    );
    one.ask(r#""type":"add","delta":1"#);
    assert_eq!(one.ask(r#""type":"read""#)["value"], 6);
}

#[test]
fn equal_vectors_with_unequal_counter_cells_are_repaired() {
    // n3 has sent n1 and n2 different numbers under the same dot.
    let repairs_after = |mismatches: usize| {
        let mut one = node(1, Strategy::Rumor, &[], "");
        one.join("n1", &["n1", "n2", "n3"]);
        one.receive("n3", r#""inc":1,"digest":{"n3@1":1},"data":[["n3@1",0,["p",6]]]"#);
        let mut other = node(1, Strategy::Rumor, &[], "");
        other.join("n2", &["n1", "n2", "n3"]);
        other.receive("n3", r#""inc":1,"digest":{"n3@1":1},"data":[["n3@1",0,["p",5]]]"#);
        assert_eq!(one.sum()[..16], other.sum()[..16], "the vectors should be equal");
        assert_ne!(one.sum(), other.sum());

        one.run_for_ms(1_000);
        one.sent.clear();
        let digest = r#""digest":{"n3@1":1},"want":1"#;
        let line = format!(
            r#"{{"src":"n2","dest":"n1","body":{{"type":"replicate","inc":1,"sum":"{}","agree":"{}",{digest}}}}}"#,
            other.sum(),
            view(&[("n2", 1), ("n3", 1)]),
        );
        for _ in 0..mismatches {
            one.line(&line);
        }

        let repaired = one.sent_to("n2").iter().filter(|sent| sent.data().contains(r#"["p",6]"#)).count();
        assert_eq!(one.node().stats().repairs, u64::from(mismatches >= 2));
        repaired
    };

    assert_eq!(repairs_after(1), 0, "a single mismatch should not trigger a repair");
    assert_eq!(repairs_after(2), 1);
}

/// A node does not poll a peer that it has just answered, so its own polls may never get their turn.
#[test]
fn a_repair_also_fetches_the_entries_of_the_peer_that_polls() {
    let [mut poller, mut other] = ["n1", "n2"].map(|id| {
        let mut one = node(2, Strategy::Rumor, &[], "");
        one.join(id, &["n1", "n2"]);
        one
    });

    // The previous incarnation of n2 made two changes. The first is lost, so no version vector shows the second.
    poller.receive("n2", r#""inc":1,"digest":{},"data":[["n2@1",1,7]]"#);
    assert_eq!(poller.values(), 1);
    assert_eq!(poller.sum()[..16], other.sum()[..16]);

    let deliver = |from: &mut One, src: &str, to: &mut One, dest: &str| {
        let outbox = std::mem::take(&mut from.sent);
        for sent in outbox.into_iter().filter(|sent| sent.to == dest) {
            to.line(&serde_json::json!({ "src": src, "dest": dest, "body": sent.body }).to_string());
        }
    };

    // Hardly any time passes on the other node, so none of its timers fires.
    for _ in 0..50 {
        poller.run_for_ms(100);
        deliver(&mut poller, "n1", &mut other, "n2");
        deliver(&mut other, "n2", &mut poller, "n1");
    }

    assert_eq!(other.values(), 1);
    assert_eq!(other.sum(), poller.sum());
}
