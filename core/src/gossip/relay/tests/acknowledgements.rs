//! Tests of acknowledgements and retransmission.

use super::*;

#[test]
fn an_echo_acknowledges_despite_missing_newer_changes() {
    for (off, asked) in [(&[][..], 0), (&[Rule::Echo][..], 1)] {
        let mut bench = bench(2, 0, off);
        bench.write();
        bench.run(200);
        bench.write();

        let echo = next(&bench, 1);
        bench.receive(echo);
        bench.policy.flush.dirty = false;

        let written = bench.run(A + RTO - 200);
        assert_eq!(asking(&written, Want::Reply).iter().filter(|question| question.at_ms < 1_940).count(), asked);
    }
}

#[test]
fn an_empty_message_acknowledges_entries_within_an_interval() {
    for (off, full) in [(&[][..], false), (&[Rule::EmptyAcknowledgements][..], true)] {
        let mut bench = bench(5, 2, off);
        let data = next(&bench, 4).entries(true);
        assert!(bench.receive(data).is_empty());
        let written = bench.run(900);
        assert_eq!((times(&written), written[0].to, written[0].full), (std::vec![T], 4, full), "{off:?}");
    }
}

#[test]
fn further_entries_do_not_postpone_an_acknowledgement() {
    let mut bench = bench(5, 2, &[]);
    let data = |bench: &Bench<_>| next(bench, 4).entries(true);
    let first = data(&bench);
    bench.receive(first);
    bench.run(300);
    let second = data(&bench);
    bench.receive(second);
    assert_eq!(times(&to(&bench.run(400), 4)), [T]);
}

#[test]
fn a_full_message_acknowledges_a_flush_in_time() {
    let mut bench = bench(5, 2, &[]);
    let down = flush(&bench, 0).entries(true);
    bench.receive(down);
    let acknowledgements = to(&asking(&bench.run(A), Want::Nothing), 0);
    assert_eq!((times(&acknowledgements), acknowledgements[0].full), (std::vec![A], true));
}

#[test]
fn incarnations_are_acknowledged_like_entries() {
    let mut bench = bench(5, 2, &[]);
    let named = next(&bench, 4).incarnations(true);
    bench.receive(named);
    assert_eq!(receivers(&bench.run(T)), [4]);
}

#[test]
fn any_message_carries_the_acknowledgement() {
    let mut bench = bench(5, 2, &[]);
    let data = next(&bench, 4).entries(true);
    bench.receive(data);
    bench.run(300);
    let question = Observed { want: Want::Reply, ..next(&bench, 4) };
    assert_eq!(receivers(&bench.receive(question)), [4]);
    assert!(to(&bench.run(500), 4).is_empty());
}

#[test]
fn the_echo_of_a_later_message_shows_that_entries_were_lost() {
    for (off, again) in [(&[][..], 1), (&[Rule::HiddenLoss][..], 0)] {
        let mut bench = bench(2, 0, off);
        bench.write();
        bench.run(100);

        let question = next_with(&bench, 1, |control| control.echoed = None);
        assert_eq!(bench.receive(Observed { want: Want::Reply, ..question }).len(), 1);
        bench.run(50);

        let later = next(&bench, 1);
        bench.receive(later);

        let written = bench.run(T);
        let repeated = written.iter().filter(|message| message.data).count();
        assert_eq!(repeated, again, "{off:?}");
    }
}

#[test]
fn retransmissions_back_off_exponentially() {
    for (off, expected) in [(&[][..], &[0, 500, 1_500, 3_500][..]), (&[Rule::Window][..], &[0, 10, 20, 30][..])] {
        let mut bench = bench(2, 0, off);

        let mut refilled = Vec::new();
        while refilled.len() < 4 {
            if bench.policy.retransmit(NodeIndex(1), bench.now) {
                refilled.push(bench.ms());
            }
            bench.now = bench.now.plus_ms(10);
        }

        assert_eq!(refilled, expected, "{off:?}");
    }
}

#[test]
fn a_full_confirmation_resets_the_retransmission_backoff() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(0);

    for _ in 0..3 {
        bench.now = bench.now.plus_ms(5_000);
        assert!(bench.policy.retransmit(NodeIndex(1), bench.now));
    }

    bench.shows(1, 0, 1);
    let shown = next(&bench, 1);
    bench.receive(shown);

    assert!(bench.policy.retransmit(NodeIndex(1), bench.now));
    bench.now = bench.now.plus_ms(500);
    assert!(bench.policy.retransmit(NodeIndex(1), bench.now));
}

#[test]
fn an_echo_without_a_matching_digest_causes_no_resend() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(10);
    for _ in 0..2 {
        let echo = next(&bench, 1);
        assert!(bench.receive(echo).is_empty());
    }
    assert!(bench.run(T + 10).iter().all(|message| !message.data));
}

#[test]
fn the_view_timeout_is_one_rtt_plus_two_deviations() {
    let mut bench = bench(2, 0, &[]);
    let loss_timeout_us = |bench: &Bench<Relay<Small>>| Policy::<Small>::loss_timeout_us(&bench.policy, NodeIndex(1));
    assert_eq!(loss_timeout_us(&bench), 337_500);
    bench.policy.delivery_mut(NodeIndex(1)).path.sample(160_000, Instant::ZERO);
    assert_eq!(loss_timeout_us(&bench), 180_000);
}

#[test]
fn other_entries_are_acknowledged_within_an_interval() {
    for (from, relay, flush_ms) in [(4, 4, Some(T as u32)), (0, 0, None)] {
        let mut bench = bench(5, 2, &[]);
        let observed = next_with(&bench, from, |control| {
            control.relay = Some(NodeIndex(relay));
            control.flush_ms = flush_ms;
        });

        assert!(bench.receive(observed.entries(true)).is_empty());
        assert_eq!(times(&to(&bench.run(A), from))[0], T, "{from}");
    }
}

#[test]
fn an_unconfirmed_uplink_is_retransmitted_after_one_rtt_and_a_flush_after_the_timeout() {
    for (me, ms, again) in [(1, 330, 0), (1, 340, 1), (0, RTO - 5, 0), (0, RTO + 5, 1)] {
        let mut bench = bench(2, me, &[]);
        bench.write();
        bench.run(ms);
        let silent = next_with(&bench, 1 - me, |control| control.echoed = None);
        let mut written = bench.receive(silent);
        written.extend(bench.run(T + 10));
        assert_eq!(written.iter().filter(|message| message.data).count(), again, "{ms}");
    }
}

#[test]
fn an_earlier_echo_gives_the_later_message_its_own_deadline() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(10);
    bench.write();
    bench.run(T);
    let early = next_with(&bench, 1, |control| control.echoed = Some(Ack { ord: 1, held_ms: 0 }));
    bench.receive(early);
    let asked = asking(&bench.run(A + 2 * RTO), Want::Reply);
    assert_eq!(times(&asked)[0], T + 10 + A + RTO);
}
