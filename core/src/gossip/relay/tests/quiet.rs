//! Tests of entering and leaving quiescence.

use super::*;

/// Each of `peers` reports the same state as this node.
fn settle(bench: &mut Bench<Relay<Small>>, peers: &[u32]) -> Vec<Message> {
    let mut written = Vec::new();
    for peer in peers {
        let observed = next(bench, *peer).same_state(true);
        written.extend(bench.receive(observed));
    }
    written
}

#[test]
fn a_converged_root_announces_stable_once_per_peer() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    bench.run(0);
    let notified = settle(&mut bench, &[1, 2]);
    assert_eq!(receivers(&notified), [1, 2]);
    assert!(notified.iter().all(|message| message.control.unwrap().stable));
    assert_eq!([bench.policy.pull_at, bench.policy.quiet.ask_at], [NEVER; 2]);
    assert!(bench.run(100_000).is_empty());
    assert_eq!(bench.next_timeout(), None);
}

#[test]
fn only_a_recovered_suspect_is_sent_stable_again() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    run_with(&mut bench, &[1], A + 2 * RTO);
    assert!(is_suspected(&bench, 2));
    let all = next(&bench, 1).same_state(true).converged(true);
    assert_eq!(receivers(&bench.receive(all)), [1]);
    let back = next(&bench, 2).same_state(true);
    assert_eq!(receivers(&bench.receive(back)), [2]);
}

#[test]
fn a_stable_root_polls_a_suspect_that_returns_with_another_state() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    run_with(&mut bench, &[1], A + 2 * RTO);
    bench.receive(next(&bench, 1).same_state(true).converged(true));
    assert!(bench.policy.quiet.stable && is_suspected(&bench, 2));
    bench.receive(next(&bench, 2));
    assert!(!bench.policy.quiet.stable && bench.policy.quiet.ask_at != NEVER);
    assert!(!asking(&to(&bench.run(10_000), 2), Want::Reply).is_empty());
}

#[test]
fn a_change_clears_stable() {
    let mut bench = bench(3, 0, &[]);
    settle(&mut bench, &[1, 2]);
    assert!(bench.policy.quiet.stable);
    bench.write();
    assert!(!bench.run(0)[0].control.unwrap().stable);
    assert!(!settle(&mut bench, &[1, 2]).is_empty(), "the root should announce stability again");
}

#[test]
fn a_peer_with_a_different_state_clears_stable() {
    let mut bench = bench(3, 0, &[]);
    settle(&mut bench, &[1, 2]);
    let other = next(&bench, 2);
    bench.receive(other);
    assert!(!bench.policy.quiet.stable && bench.next_timeout().is_some());
}

#[test]
fn a_root_announces_stable_only_when_all_members_agree() {
    for (off, says) in [(&[][..], false), (&[Rule::StableByAll][..], true)] {
        let mut bench = bench(3, 0, off);
        bench.write();
        run_with(&mut bench, &[1], A + 2 * RTO + 100);
        assert!(is_suspected(&bench, 2));
        let notified = settle(&mut bench, &[1]);
        assert_eq!(notified.iter().any(|message| message.control.unwrap().stable), says, "{off:?}");
    }
}

#[test]
fn stable_from_the_relay_is_accepted_when_all_members_agree() {
    for (off, counts) in [(&[][..], false), (&[Rule::StableByAll][..], true)] {
        let mut bench = bench(3, 2, off);
        let word = next_with(&bench, 0, |control| control.stable = true);
        bench.policy.handle_stable(&bench.shared, &word.same_state(true));
        assert_eq!(bench.policy.quiet.stable, counts, "{off:?}");
    }
}

#[test]
fn stable_from_a_differing_relay_is_ignored() {
    let mut bench = bench(3, 2, &[Rule::StableByAll]);
    let word = next_with(&bench, 0, |control| control.stable = true);
    bench.receive(word);
    assert!(!bench.policy.quiet.stable);
}

#[test]
fn a_node_without_a_stable_announcement_polls_its_relay() {
    for (off, asks) in [(&[][..], true), (&[Rule::StableWord][..], false)] {
        let mut bench = bench(3, 2, off);
        bench.write();
        let written = run_with(&mut bench, &[0, 1], 7_000);
        let asked = to(&asking(&written, Want::Reply), 0);
        assert_eq!(!asked.is_empty(), asks, "{off:?}");
        if asks {
            assert_eq!((asked[0].at_ms, asked[0].full), (3 * A + 1_000, true));
        }
    }
}

#[test]
fn a_node_forwards_stable_to_its_children() {
    let mut bench = bench(4, 2, &[]);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
    bench.receive(child);
    let word = next_with(&bench, 0, |control| control.stable = true);
    let notified = bench.receive(word.same_state(true).converged(true));
    assert_eq!(receivers(&notified), [3]);
    assert!(notified[0].control.unwrap().stable);
}

#[test]
fn a_root_polls_differing_peers_with_backoff_up_to_30_s() {
    let mut bench = bench(3, 0, &[]);
    bench.shared.agreement.insert(NodeIndex(1));
    let asked = asking(&run_with(&mut bench, &[1, 2], 100_000), Want::Reply);
    assert!(asked.iter().all(|question| question.to == 2));
    assert_eq!(times(&asked)[..5], [5_380, 11_220, 22_900, 46_260, 76_260]);
}

#[test]
fn a_gap_in_a_stable_message_is_requested_immediately() {
    let mut bench = bench(5, 2, &[]);
    bench.shows(0, 0, 5);
    let word = next_with(&bench, 0, |control| control.stable = true);
    assert_eq!(asking(&bench.receive(word.behind(true)), Want::Gap).len(), 1);
}

#[test]
fn a_gap_in_a_random_digest_is_requested_immediately() {
    for (is_random, asked) in [(true, 1), (false, 0)] {
        let mut bench = bench(5, 2, &[]);
        bench.shows(4, 0, 5);
        let digest = next_with(&bench, 4, |control| control.random = is_random);
        let written = bench.receive(digest.behind(true));
        assert_eq!(asking(&written, Want::Gap).len(), asked);
    }
}

#[test]
fn a_gap_in_unknown_rows_is_requested_again() {
    let mut bench = bench(5, 2, &[]);
    let gap = next(&bench, 4).full(true).behind(true).unknown_rows(true);
    bench.receive(gap);
    assert_eq!(times(&asking(&to(&bench.run(700), 4), Want::Gap)), [RTO]);
}

#[test]
fn a_rotating_flush_is_acknowledged_to_the_next_relay() {
    let mut bench = bench_without_pulls(4, 3, &[]);
    let last = next_with(&bench, 0, |control| {
        control.turn = 1;
        control.relay = Some(NodeIndex(1));
        control.flush_ms = Some(T as u32);
    });

    bench.receive(last.entries(true));
    let acknowledged = asking(&bench.run(A), Want::Nothing);
    assert_eq!((receivers(&acknowledged), times(&acknowledged)), (std::vec![1], std::vec![A]));
}

#[test]
fn a_change_resets_the_backoff_of_random_digests() {
    let mut bench = bench(4, 0, &[]);
    bench.write();
    run_with(&mut bench, &[2, 3], 40_000);

    // After 40 s without a change, the backoff exceeds the 4 s that are observed.
    let is_random = |message: &Message| message.control.unwrap().random;
    let rare = run_with(&mut bench, &[2, 3], 4_000).iter().filter(|message| is_random(message)).count();
    assert_eq!(rare, 0);

    bench.write();
    let soon = run_with(&mut bench, &[2, 3], 1_900);
    assert!(soon.iter().any(is_random));
    let next = run_with(&mut bench, &[2, 3], 3_000);
    assert!(next.iter().any(is_random), "the change should reset the backoff");

    let last = next.iter().rfind(|message| is_random(message)).unwrap().to;
    let question = Observed { want: Want::Reply, ..self::next(&bench, last).same_state(true) };
    bench.run(200);
    assert!(!to(&bench.receive(question), last)[0].control.unwrap().random, "the reply should not be marked random");
}

#[test]
fn stable_is_accepted_only_from_the_relay() {
    struct Case {
        from: u32,
        decoded: bool,
        equal: bool,
        counts: bool,
    }

    for Case { from, decoded, equal, counts } in [
        Case { from: 0, decoded: true, equal: true, counts: true },
        Case { from: 0, decoded: false, equal: true, counts: false },
        Case { from: 1, decoded: true, equal: true, counts: false },
        Case { from: 0, decoded: true, equal: false, counts: false },
    ] {
        let mut bench = bench(3, 2, &[Rule::StableByAll]);
        let word = next_with(&bench, from, |control| control.stable = decoded);
        bench.policy.handle_stable(&bench.shared, &word.same_state(equal));
        assert_eq!(bench.policy.quiet.stable, counts, "{from} {decoded} {equal}");
    }
}

#[test]
fn an_agreeing_relay_is_polled_only_if_no_other_peer_is() {
    struct Case {
        agrees: bool,
        asks_anybody: bool,
        sends_digests: bool,
        asked: usize,
    }

    for Case { agrees, asks_anybody, sends_digests, asked } in [
        Case { agrees: true, asks_anybody: false, sends_digests: false, asked: 1 },
        Case { agrees: true, asks_anybody: true, sends_digests: false, asked: 0 },
        Case { agrees: true, asks_anybody: false, sends_digests: true, asked: 0 },
        Case { agrees: false, asks_anybody: true, sends_digests: true, asked: 1 },
    ] {
        let mut bench = bench(3, 2, &[]);
        if agrees {
            bench.shared.agreement.insert(NodeIndex(0));
        }
        let later = bench.now.plus_ms(1_000);
        bench.policy.pull_at = if asks_anybody { later } else { NEVER };
        bench.policy.watch.digest_at = if sends_digests { later } else { NEVER };

        bench.policy.request_agreement(&mut bench.shared, bench.now);
        assert_eq!(to(&bench.drain(), 0).len(), asked, "{agrees} {asks_anybody} {sends_digests}");
    }
}
