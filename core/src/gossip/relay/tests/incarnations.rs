//! Tests of new incarnations of this node or of a peer.

use super::*;

#[test]
fn a_new_incarnation_polls_differing_peers_until_it_converges() {
    let mut bench = bench(9, 8, &[]);
    for peer in (0..9).filter(|peer| *peer != 5) {
        bench.shared.agreement.insert(NodeIndex(peer));
    }

    let asked = asking(&bench.run(5_000), Want::Gap);
    assert_eq!((times(&asked), receivers(&asked)), (std::vec![1_000, 3_000], std::vec![5, 5]));

    bench.shared.agreement.insert(NodeIndex(5));
    assert!(bench.run(60_000).is_empty());
}

#[test]
fn a_new_incarnation_keeps_polling_after_hearing_a_peer() {
    for (off, asks) in [(&[][..], true), (&[Rule::Asking][..], false)] {
        let mut bench = bench(5, 2, off);
        bench.run(100);
        let observed = next(&bench, 4);
        bench.receive(observed);
        assert_eq!(!asking(&bench.run(2_000), Want::Gap).is_empty(), asks, "{off:?}");
    }
}

#[test]
fn a_new_incarnation_that_reaches_its_relay_polls_no_others() {
    let mut bench = bench(5, 2, &[]);
    bench.run(100);
    let observed = next(&bench, 0);
    bench.receive(observed);
    assert!(asking(&bench.run(2_500), Want::Gap).is_empty());
}

#[test]
fn a_new_incarnation_polls_no_other_peer_during_a_bulk_transfer() {
    let mut bench = bench(5, 2, &[]);
    bench.shows(4, 0, 5);
    let part = next(&bench, 4).behind(true).entries(true).new_entries(true).truncated(true);
    bench.receive(part);
    bench.shared.agreement.insert(NodeIndex(4));
    let asked = asking(&bench.run(4_900), Want::Gap);
    assert!(asked.iter().all(|question| question.to == 4), "{asked:?}");
}

#[test]
fn a_node_that_starts_on_timeout_polls_immediately() {
    let mut bench = bench(5, 2, &[]);
    bench.policy.start(&mut bench.shared, crate::gossip::policy::StartReason::Timeout, bench.now);
    assert_eq!(times(&asking(&bench.run(10), Want::Gap)), [0]);
}

#[test]
fn a_newer_incarnation_of_a_peer_is_sent_everything_again() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    run_with(&mut bench, &[1], T);
    assert!(bench.run(T).is_empty());
    bench.shared.learn_incarnation(NodeIndex(1), INCARNATION + 1);
    bench.policy.handle_view_change(&mut bench.shared, NodeIndex(1), bench.now);
    let again = bench.run(T);
    assert!(again[0].to == 1 && again[0].data);
    let control = again[0].control.unwrap();
    assert_eq!((control.echoed, control.ord), (None, 2), "the echo should be reset, but not the ordinal");
}

#[test]
fn an_unsent_view_triggers_a_message() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    run_with(&mut bench, &[1, 2], 2 * T);
    bench.shared.learn_incarnation(NodeIndex(2), INCARNATION + 1);
    bench.policy.handle_view_change(&mut bench.shared, NodeIndex(2), bench.now);
    let written = bench.run(T);
    assert_eq!(receivers(&written), [1, 2]);
    assert!(!to(&written, 1)[0].data, "n1 should not be sent the data again");
}

#[test]
fn an_incarnation_bump_cancels_pending_deadlines() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(A);
    let me = bench.shared.me();
    bench.policy.handle_view_change(&mut bench.shared, me, bench.now);
    bench.run(2 * RTO + 10);
    assert!(!is_suspected(&bench, 1));
    assert_eq!(bench.policy.delivery(NodeIndex(1)).deadline, NEVER);
}
