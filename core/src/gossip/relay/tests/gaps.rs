//! Tests of gap requests and their responses.

use super::*;
use crate::gossip::send_window::Goal;

#[test]
fn a_gap_after_a_full_message_is_requested_immediately() {
    for (off, asked) in [(&[][..], 1), (&[Rule::Gaps][..], 0)] {
        let mut bench = bench(3, 2, off);
        bench.shows(0, 0, 5);
        let gap = next(&bench, 0).full(true).behind(true).entries(true);
        assert_eq!(asking(&bench.receive(gap), Want::Gap).len(), asked, "{off:?}");
    }
}

#[test]
fn high_jitter_delays_a_gap_request() {
    let mut bench = bench(3, 2, &[]);
    vary(&mut bench, 0, [100, 300]);
    bench.shows(0, 0, 5);
    let gap = next(&bench, 0).full(true).behind(true).entries(true);
    assert!(bench.receive(gap).is_empty());
    assert_eq!(asking(&bench.run(600), Want::Gap).len(), 1);
}

#[test]
fn a_gap_after_a_partial_message_waits_for_the_relay() {
    let mut bench = bench_without_pulls(5, 2, &[]);
    bench.shows(4, 0, 5);
    let gap = next(&bench, 4).behind(true).entries(true);
    bench.receive(gap);
    assert_eq!(times(&asking(&to(&bench.run(A), 4), Want::Gap)), [A]);
}

#[test]
fn gap_requests_back_off() {
    let mut bench = bench_without_pulls(5, 2, &[]);
    bench.shows(4, 0, 5);
    let gap = next(&bench, 4).full(true).behind(true).entries(true);
    let mut asked = asking(&bench.receive(gap), Want::Gap);
    asked.extend(asking(&to(&run_with(&mut bench, &[0], 20_000), 4), Want::Gap));
    assert_eq!(pauses(&asked)[..7], [RTO, RTO, RTO, RTO, RTO, 2 * RTO, 4 * RTO], "{:?}", pauses(&asked));
}

#[test]
fn a_closed_gap_is_not_requested_again() {
    let mut bench = bench_without_pulls(5, 2, &[]);
    bench.shows(4, 0, 1);
    let gap = next(&bench, 4).full(true).behind(true).entries(true);
    bench.receive(gap);
    bench.change(0, Some(4), Lane::Push);
    assert!(asking(&to(&run_with(&mut bench, &[0], 4_000), 4), Want::Gap).is_empty());
}

#[test]
fn a_truncated_remainder_is_requested_at_most_every_100_ms() {
    let mut bench = bench(5, 2, &[]);
    bench.shows(4, 0, 5);
    let part = |bench: &Bench<_>| next(bench, 4).behind(true).entries(true).new_entries(true).truncated(true);
    let first = part(&bench);
    assert_eq!(times(&asking(&bench.receive(first), Want::Gap)), [0]);
    bench.run(30);
    let second = part(&bench);
    assert!(bench.receive(second).is_empty());
    assert_eq!(times(&asking(&bench.run(100), Want::Gap)), [100]);
}

#[test]
fn no_second_bulk_transfer_is_requested_during_the_first() {
    for (far_behind, questions) in [(true, 0), (false, 1)] {
        let mut bench = bench(5, 2, &[]);
        bench.shows(4, 0, 5);
        bench.shows(3, 0, 5);
        let part = next(&bench, 4).behind(true).entries(true).new_entries(true).truncated(true);
        bench.receive(part);
        let other = next(&bench, 3).full(true).behind(true).far_behind(far_behind);
        assert_eq!(asking(&bench.receive(other), Want::Gap).len(), questions);
    }
}

#[test]
fn a_full_message_with_a_gap_advances_a_scheduled_request() {
    let mut bench = bench(5, 2, &[]);
    bench.shows(4, 0, 5);
    let shown = next(&bench, 4).behind(true);
    assert!(bench.receive(shown).is_empty(), "the request should wait: the entries may still arrive");
    let full = next(&bench, 4).full(true).behind(true);
    assert_eq!(asking(&bench.receive(full), Want::Gap).len(), 1);
    let again = next(&bench, 4).full(true).behind(true);
    assert!(bench.receive(again).is_empty(), "no second request should be sent while the reply may be in flight");
}

#[test]
fn the_first_source_of_a_bulk_transfer_is_kept() {
    let mut bench = bench(5, 2, &[]);
    for peer in [4, 3] {
        bench.shows(peer, 0, 5);
        let part = next(&bench, peer).behind(true).far_behind(true).entries(true).new_entries(true).truncated(true);
        assert_eq!(asking(&bench.receive(part), Want::Gap).len(), usize::from(peer == 4));
    }
    assert_eq!(bench.shared.source(bench.now), Some(NodeIndex(4)));
}

#[test]
fn a_gap_request_is_answered_unless_a_response_is_in_flight() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    bench.shows(0, 2, 1);

    let ask = |bench: &mut Bench<_>| {
        let question = next_with(bench, 3, |control| control.echoed = None);
        let answers = bench.receive(Observed { want: Want::Gap, ..question });
        to(&answers, 3).iter().filter(|message| message.data).count()
    };

    assert_eq!(ask(&mut bench), 1);
    bench.run(200);
    assert_eq!(ask(&mut bench), 0);
    bench.run(200);
    assert_eq!(ask(&mut bench), 1);
}

#[test]
fn replies_within_100_ms_are_coalesced() {
    let mut bench = bench(5, 2, &[]);
    let question = |bench: &Bench<_>| Observed { want: Want::Reply, ..next(bench, 4).same_state(true) };
    let first = question(&bench);
    assert_eq!(bench.receive(first).len(), 1);
    for _ in 0..3 {
        bench.run(20);
        let soon = question(&bench);
        assert!(bench.receive(soon).is_empty());
    }
    assert_eq!(times(&bench.run(500)), [100]);
}

#[test]
fn an_idle_node_answers_a_differing_peer_with_a_delta() {
    let mut bench = bench(5, 2, &[]);
    let question = |bench: &Bench<_>| Observed { want: Want::Reply, ..next(bench, 4) };

    let busy = question(&bench);
    bench.write();
    assert!(!to(&bench.receive(busy), 4)[0].full, "a busy node should not reply with a full delta");

    bench.run(A + 1);
    let quiet = question(&bench);
    assert!(to(&bench.receive(quiet), 4)[0].full);

    bench.run(1_000);
    let equal = question(&bench).same_state(true);
    assert!(!to(&bench.receive(equal), 4)[0].full);
}

#[test]
fn a_peer_that_diverged_is_sent_everything() {
    let mut bench = bench(5, 2, &[]);
    bench.shared.peers.note_divergence(NodeIndex(4), true, 1);
    bench.shared.peers.note_divergence(NodeIndex(4), true, 1);
    let observed = next(&bench, 4);
    assert!(to(&bench.receive(observed), 4)[0].full);
}

#[test]
fn no_entries_are_sent_while_the_window_is_full() {
    for (off, full) in [(&[][..], false), (&[Rule::Window][..], true)] {
        let mut bench = bench(5, 2, off);
        bench.write();

        // One message takes the peer's whole window.
        let window = bench.shared.peers.window(NodeIndex(4));
        let last = Goal { row: RowId(2), seq: 1, ord: 0 };
        let is_truncated = false;
        bench.shared.peers.record_entries_sent(NodeIndex(4), last, window, 1, is_truncated, bench.now);

        let question = Observed { want: Want::Gap, ..next(&bench, 4) };
        assert_eq!(to(&bench.receive(question), 4)[0].full, full, "{off:?}");
    }
}

#[test]
fn a_change_that_comes_with_a_new_incarnation_counts_as_traffic() {
    let mut bench = bench_without_pulls(5, 2, &[]);
    bench.run(10_000);
    bench.shared.learn_incarnation(NodeIndex(4), INCARNATION + 1);
    bench.policy.handle_view_change(&mut bench.shared, NodeIndex(4), bench.now);
    bench.change(4, Some(4), Lane::Push);
    let question = Observed { want: Want::Reply, ..next(&bench, 3) };
    assert!(!to(&bench.receive(question), 3)[0].full, "a busy node should not reply with a full delta");
}

#[test]
fn jitter_above_30_ms_delays_a_gap_request_by_four_deviations() {
    // After a single sample, the deviation is one sixteenth of that sample.
    for (sample_us, at) in [(480_000, 0), (496_000, 124)] {
        let mut bench = bench(3, 2, &[]);
        bench.policy.delivery_mut(NodeIndex(0)).path.sample(sample_us, Instant::ZERO);
        bench.shows(0, 0, 5);
        let gap = next_with(&bench, 0, |control| control.echoed = None).full(true).behind(true).entries(true);
        let mut written = bench.receive(gap);
        written.extend(bench.run(400));
        assert_eq!(times(&asking(&written, Want::Gap)), [at]);
    }
}

#[test]
fn a_response_is_in_flight_until_its_timeout_or_echo() {
    for (ms, echoes, answered) in [(337, false, false), (338, false, true), (50, true, true)] {
        let mut bench = bench(4, 2, &[]);
        bench.write();
        bench.shows(0, 2, 1);

        let silent = |bench: &Bench<_>| next_with(bench, 3, |control| control.echoed = None);
        let first = Observed { want: Want::Gap, ..silent(&bench) };
        assert!(to(&bench.receive(first), 3)[0].data);

        bench.run(ms);
        let second = if echoes { next(&bench, 3) } else { silent(&bench) };
        let answers = bench.receive(Observed { want: Want::Gap, ..second });
        assert_eq!(to(&answers, 3).iter().any(|message| message.full), answered, "{ms}");
    }
}

#[test]
fn answers_to_one_peer_may_be_exactly_100_ms_apart() {
    let mut bench = bench(5, 2, &[]);
    for (ms, answers) in [(0, 1), (99, 0), (200, 1), (100, 1)] {
        bench.run(ms);
        let question = Observed { want: Want::Reply, ..next(&bench, 4).same_state(true) };
        assert_eq!(bench.receive(question).len(), answers, "{ms}");
    }
}

#[test]
fn a_node_is_busy_for_the_ack_timeout_after_a_change() {
    for (ms, full) in [(A, false), (A + 1, true)] {
        let mut bench = bench(5, 2, &[]);
        bench.write();
        bench.run(ms);
        let question = Observed { want: Want::Reply, ..next(&bench, 4) };
        assert_eq!(to(&bench.receive(question), 4)[0].full, full, "{ms}");
    }
}

#[test]
fn an_immediate_gap_request_needs_truncation_and_new_entries() {
    for (truncated, news) in [(true, false), (false, true)] {
        let mut bench = bench(5, 2, &[]);
        bench.shows(4, 0, 5);
        let gap = next(&bench, 4).behind(true).entries(true).truncated(truncated).new_entries(news);
        assert!(bench.receive(gap).is_empty(), "{truncated} {news}");
        assert_eq!(bench.shared.source(bench.now), None, "{truncated} {news}");
    }
}

#[test]
fn a_gap_is_requested_again_when_a_suspected_peer_returns() {
    let mut bench = bench(3, 2, &[]);
    bench.shows(0, 0, 5);
    let gap = |bench: &Bench<_>| next(bench, 0).full(true).behind(true).entries(true);

    let first = gap(&bench);
    bench.receive(first);
    run_with(&mut bench, &[1], 10_000);
    assert!(is_suspected(&bench, 0));

    let second = gap(&bench);
    let mut sent = bench.receive(second);
    sent.extend(bench.run(A));

    assert!(!asking(&to(&sent, 0), Want::Gap).is_empty());
}
