//! Tests of reply requests, suspicion and probing.

use super::*;

#[test]
fn a_peer_that_does_not_acknowledge_is_asked_before_it_is_suspected() {
    for (off, asked) in [(&[][..], true), (&[Rule::Question][..], false)] {
        let mut bench = bench(2, 0, off);
        bench.write();
        let questions = asking(&bench.run(A + RTO), Want::Reply);
        assert_eq!(times(&questions), if asked { std::vec![A + RTO] } else { Vec::new() });
        assert!(questions.iter().all(|question| question.data), "the probe should resend unacknowledged data");
        assert_eq!(is_suspected(&bench, 1), !asked, "{off:?}");
        bench.run(RTO);
        assert!(is_suspected(&bench, 1));
    }
}

#[test]
fn further_entries_do_not_postpone_the_reply_request() {
    let mut bench = bench(2, 0, &[]);
    let mut written = Vec::new();
    for _ in 0..8 {
        bench.write();
        written.extend(bench.run(300));
    }
    assert_eq!(times(&asking(&written, Want::Reply)), [A + RTO]);
}

#[test]
fn a_reply_cancels_the_deadline() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(A + RTO);
    let answer = next(&bench, 1);
    bench.receive(answer);
    bench.run(RTO + 10);
    assert!(!is_suspected(&bench, 1));
}

#[test]
fn a_reply_request_allows_no_hold_time() {
    let mut bench = bench(2, 0, &[]);
    // A new incarnation sends its first request after 1 s.
    assert_eq!(times(&asking(&bench.run(1_000 + 2 * RTO - 1), Want::Gap)), [1_000]);
    assert!(!is_suspected(&bench, 1));
    bench.run(1);
    assert!(is_suspected(&bench, 1));
}

#[test]
fn a_peer_that_is_neither_relay_nor_child_is_not_suspected() {
    let mut bench = bench(4, 2, &[]);
    let question = Observed { want: Want::Gap, ..next(&bench, 3) };
    bench.write();
    bench.shows(0, 2, 1);
    assert_eq!(bench.receive(question).iter().filter(|message| message.to == 3 && message.data).count(), 1);
    assert_eq!(bench.policy.delivery(NodeIndex(3)).deadline, NEVER);
    bench.run(10_000);
    assert!(!is_suspected(&bench, 3));
}

#[test]
fn a_former_child_is_not_suspected() {
    let mut bench = bench(4, 2, &[]);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
    bench.receive(child);
    bench.write();
    bench.shows(0, 2, 1);
    assert!(to(&bench.run(0), 3)[0].data);
    let elsewhere = next_with(&bench, 3, |control| control.echoed = None);
    bench.receive(elsewhere);
    bench.run(A + 2 * RTO);
    assert!(!is_suspected(&bench, 3));
}

#[test]
fn a_new_incarnation_reported_by_others_does_not_clear_suspicion() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    bench.run(A + 2 * RTO);
    bench.shared.learn_incarnation(NodeIndex(1), INCARNATION + 1);
    bench.policy.handle_view_change(&mut bench.shared, NodeIndex(1), bench.now);
    let suspected = [1, 2].map(|peer| is_suspected(&bench, peer));
    assert_eq!((suspected, bench.policy.watch.suspects), ([true; 2], 2), "both peers should remain suspected");
}

#[test]
fn any_message_from_a_suspect_clears_the_suspicion() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    bench.run(A + 2 * RTO);
    assert!(is_suspected(&bench, 1) && is_suspected(&bench, 2));
    let observed = next_with(&bench, 1, |control| control.echoed = None);
    bench.receive(observed);
    assert!(!is_suspected(&bench, 1) && is_suspected(&bench, 2));
    assert_eq!(bench.policy.watch.suspects, 1);
}

#[test]
fn a_suspected_relay_fails_over_to_the_next_rank_immediately() {
    let mut bench = bench_without_pulls(4, 2, &[]);
    bench.write();
    let before = bench.run(T + 2 * RTO - 1);
    assert!(to(&before, 1).is_empty());
    let after = bench.run(1);
    assert_eq!((bench.policy.relay, receivers(&to(&after, 1)).len()), (NodeIndex(1), 1));
}

#[test]
fn a_new_relay_is_contacted_even_if_it_is_missing_nothing() {
    let mut bench = bench_without_pulls(4, 2, &[]);
    bench.write();
    bench.shows(1, 2, 1);
    let written = bench.run(T + 2 * RTO);
    assert_eq!(times(&to(&written, 1)), [T + 2 * RTO]);
}

#[test]
fn only_the_first_message_to_a_new_relay_is_urgent() {
    let mut bench = bench_without_pulls(4, 2, &[]);
    bench.write();
    assert_eq!(to(&bench.run(T + 2 * RTO), 1).len(), 1);

    measure(&mut bench, 1, 200);
    bench.run(200);
    let down = flush(&bench, 1);
    bench.receive(down);
    let heard_at = bench.ms();

    bench.run(10);
    bench.write();
    assert_eq!(times(&to(&bench.run(T), 1)), [heard_at + T - 200 - 33]);
}

#[test]
fn a_new_relay_is_assumed_to_have_the_old_relays_data() {
    for (off, assumed) in [(&[][..], 5), (&[Rule::TakeOver][..], 0)] {
        let mut bench = bench(3, 1, off);
        for _ in 0..5 {
            bench.change(0, Some(0), Lane::Push);
        }
        bench.shows(0, 0, 5);

        bench.write();
        bench.run(T + 2 * RTO - 1);
        bench.now = bench.now.plus_ms(1);
        bench.policy.handle_due_deliveries(&mut bench.shared, &bench.rows, bench.now);
        bench.policy.choose_relay(&mut bench.shared, bench.now);
        assert!(bench.policy.is_root());

        let held = bench.policy.assumed_of(&bench.shared, NodeIndex(2));
        assert_eq!(held.frontier(NodeIndex(2), RowId(0), bench.rows.get(RowId(0))), assumed, "{off:?}");
    }
}

#[test]
fn a_relay_change_assumes_nothing_about_suspects() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    run_with(&mut bench, &[1], T + 2 * RTO + 100);
    assert!(is_suspected(&bench, 0) && bench.policy.relay == NodeIndex(1));

    for _ in 0..5 {
        bench.change(3, Some(1), Lane::Push);
    }
    bench.shows(1, 3, 5);
    bench.write();
    bench.run(2 * T + 3 * RTO);
    assert!(bench.policy.is_root() && is_suspected(&bench, 0));

    let assumed = bench.policy.assumed_of(&bench.shared, NodeIndex(0));
    let frontier = assumed.frontier(NodeIndex(0), RowId(3), bench.rows.get(RowId(3)));
    assert_eq!(frontier, 0, "suspected n0 should not be assumed to have received n1's entries");
}

#[test]
fn a_root_probes_suspects_in_turn_with_backoff() {
    for (off, probes) in [(&[][..], true), (&[Rule::Probes][..], false)] {
        let mut bench = bench(3, 0, off);
        bench.write();
        bench.run(A + 2 * RTO);

        let soon = asking(&bench.run(1_000), Want::Reply);
        assert_eq!(!soon.is_empty(), probes, "{off:?}");
        if probes {
            assert!((2..=5).contains(&soon.len()), "{soon:?}");
            assert!(soon.array_windows().all(|[earlier, later]| earlier.to != later.to), "{soon:?}");

            bench.run(100_000);
            let late = pauses(&asking(&bench.run(300_000), Want::Reply));
            assert!(late.iter().all(|pause| (22_500..=37_500).contains(pause)), "{late:?}");
            assert!(
                late.array_windows().any(|[earlier, later]| earlier.abs_diff(*later) > 500),
                "the probe intervals should be jittered: {late:?}"
            );
        }
    }
}

#[test]
fn a_recovered_suspect_triggers_probes_at_most_every_500_ms() {
    let mut bench = bench(5, 0, &[]);
    bench.write();
    bench.run(A + 2 * RTO);

    let first = next(&bench, 1);
    assert_eq!(receivers(&asking(&bench.receive(first), Want::Reply)), [2, 3, 4]);

    bench.policy.watch.probe_at = NEVER;
    bench.run(100);
    bench.policy.watch.probe_at = NEVER;
    let second = next(&bench, 2);
    assert!(asking(&bench.receive(second), Want::Reply).is_empty());

    bench.policy.watch.probe_at = bench.policy.watch.probed_all_at.plus_ms(500);
    let later = asking(&bench.run(400), Want::Reply);
    assert_eq!((receivers(&later), later[0].at_ms), (std::vec![3, 4], A + 2 * RTO + 500));
}

#[test]
fn a_non_root_probes_higher_ranked_suspects_with_backoff() {
    for (off, expected) in [(&[][..], &[2_000, 4_000, 8_000][..]), (&[Rule::Probes][..], &[][..])] {
        let mut bench = bench(3, 2, off);
        bench.write();
        let mut written = run_with(&mut bench, &[1], 20_000);
        assert_eq!(bench.policy.relay, NodeIndex(1));
        written.retain(|message| message.to == 0 && message.at_ms > T + 2 * RTO);
        let probes = asking(&written, Want::Reply);
        assert_eq!(pauses(&probes).get(..2).unwrap_or(&[]), expected.get(1..).unwrap_or(&[]), "{off:?}: {probes:?}");
        assert_eq!(probes.is_empty(), !off.is_empty());
    }
}

#[test]
fn a_node_that_suspects_a_needed_peer_sends_random_digests() {
    for (off, digests) in [(&[][..], true), (&[Rule::RandomDigests][..], false)] {
        let mut bench = bench_without_pulls(4, 0, off);
        bench.write();

        // The answers of the others shorten the RTO, so the suspicion starts earlier than it would without them.
        while !bench.policy.delivery(NodeIndex(1)).suspected {
            assert!(bench.ms() <= A + 2 * RTO);
            run_with(&mut bench, &[2, 3], 10);
        }
        let suspected_after = bench.ms() - 10;

        let written = run_with(&mut bench, &[2, 3], 60_000);
        let random: Vec<_> = written.iter().filter(|message| message.control.unwrap().random).copied().collect();
        assert_eq!(!random.is_empty(), digests, "{off:?}");

        if digests {
            let first = random[0].at_ms - suspected_after;
            assert!((1_125..=1_885).contains(&first), "{first}");
            assert!(random.iter().all(|message| message.to != 1), "no random digest should go to the suspect");

            let pauses = pauses(&random);
            assert!(pauses.len() >= 5, "{pauses:?}");
            for (pause, expected) in pauses.iter().zip([1_500, 2_250, 3_375, 5_062, 7_593]) {
                assert!(pause.abs_diff(expected) <= expected / 4 + 10, "pauses should grow by half: {pauses:?}");
            }
        }
    }
}

#[test]
fn no_peer_gets_a_second_random_digest_before_all_have_had_one() {
    let mut bench = bench(5, 0, &[]);
    bench.write();
    let written = run_with(&mut bench, &[2, 3, 4], 600_000);
    let random = written.iter().filter(|message| message.control.unwrap().random);
    let mut peers: Vec<_> = random.map(|message| message.to).collect();
    assert!(peers.len() > 20, "{peers:?}");
    for round in peers.as_chunks_mut::<3>().0 {
        round.sort_unstable();
        assert_eq!(*round, [2, 3, 4]);
    }
}

#[test]
fn a_random_digest_is_answered_with_the_missing_entries() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    let random = next_with(&bench, 3, |control| control.random = true);
    assert!(to(&bench.receive(random), 3)[0].data);
}

/// Delivers a random digest without an echo from node 3.
fn receive_random(bench: &mut Bench<Relay<Small>>) -> Vec<Message> {
    let random = next_with(bench, 3, |control| {
        control.random = true;
        control.echoed = None;
    });
    to(&bench.receive(random), 3)
}

/// Makes this node's current data old.
fn age(bench: &mut Bench<Relay<Small>>) {
    run_with(bench, &[0], 4_000);
}

#[test]
fn a_random_digest_is_answered_once_per_answer_in_flight() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    age(&mut bench);
    assert!(receive_random(&mut bench)[0].data);
    // The RTT across all peers is 10 ms.
    bench.run(5);
    assert!(receive_random(&mut bench).is_empty());
    bench.run(50);
    assert!(receive_random(&mut bench)[0].data);
}

#[test]
fn a_peer_is_never_missing_changes_from_its_own_current_epoch() {
    for (epoch, answered) in [(INCARNATION, false), (INCARNATION + 1, true)] {
        let mut bench = bench(4, 2, &[]);
        bench.change(3, Some(0), Lane::Push);
        age(&mut bench);
        bench.shared.learn_incarnation(NodeIndex(3), epoch);
        assert_eq!(receive_random(&mut bench).iter().any(|message| message.full), answered, "{epoch}");
    }
}

#[test]
fn an_up_to_date_random_digest_gets_no_response() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    age(&mut bench);
    bench.shows(3, 2, 1);
    assert!(receive_random(&mut bench).iter().all(|message| !message.full));
}

#[test]
fn an_unneeded_suspect_is_not_probed() {
    let mut bench = bench(4, 1, &[]);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(1)));
    bench.receive(child);
    bench.write();
    run_with(&mut bench, &[0, 2], A + 2 * RTO);
    assert!(is_suspected(&bench, 3) && !bench.policy.is_root());
    assert_eq!([bench.policy.watch.probe_at, bench.policy.watch.digest_at], [NEVER; 2]);
}

#[test]
fn probing_stops_when_the_last_suspect_recovers() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(A + 2 * RTO);
    assert!(is_suspected(&bench, 1));
    bench.policy.watch.probed_all_at = bench.now;
    let observed = next(&bench, 1);
    bench.receive(observed);
    assert!(!bench.policy.watch.must_probe_all && bench.policy.watch.probe_at == NEVER);
}

#[test]
fn a_lone_suspect_is_probed_every_500_ms_then_backs_off() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(A + 2 * RTO);

    let soon = pauses(&asking(&bench.run(1_200), Want::Reply));
    assert!(soon.iter().all(|pause| (375..=800).contains(pause)), "{soon:?}");

    // The pause before the next probe, after this long without a change or a new suspicion.
    let mut pause_ms = |quiet_ms: u64| {
        bench.policy.quiet.last_change = bench.now;
        bench.policy.watch.last_suspicion = bench.now;
        let now = bench.now.plus_ms(quiet_ms);
        bench.policy.watch.probe_at = NEVER;
        bench.policy.poll_suspects(&mut bench.shared, now);
        bench.policy.watch.probe_at.ms_since(now)
    };

    // Each range is the expected pause with a jitter of a quarter.
    for _ in 0..20 {
        assert!((375..=625).contains(&pause_ms(500)));
        assert!((3_750..=6_250).contains(&pause_ms(10_000)));
        assert!((22_500..=37_500).contains(&pause_ms(100_000)));
    }
}

#[test]
fn a_change_does_not_postpone_an_imminent_random_digest() {
    for (left_us, stays) in [(1_800_000, true), (1_875_000, true), (1_875_001, false)] {
        let mut bench = bench(4, 0, &[]);
        let at = after(bench.now, left_us);
        bench.policy.watch.digest_at = at;
        bench.policy.reset_digest_backoff(&mut bench.shared, bench.now);
        assert_eq!(bench.policy.watch.digest_at == at, stays, "{left_us}");
    }
}

#[test]
fn random_digests_back_off_by_half_up_to_30_s() {
    let mut bench = bench(4, 0, &[]);
    bench.policy.watch.digest_pause_us = 1_500_000;
    let pauses: Vec<u64> = (0..10)
        .map(|_| {
            bench.policy.send_random_digest(&mut bench.shared, bench.now);
            bench.policy.watch.digest_pause_us / 1_000
        })
        .collect();
    assert_eq!(pauses, [2_250, 3_375, 5_062, 7_593, 11_390, 17_085, 25_628, 30_000, 30_000, 30_000]);
}

#[test]
fn old_missing_data_is_not_sent_without_a_request() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    age(&mut bench);
    let observed = next(&bench, 3);
    assert!(to(&bench.receive(observed), 3).is_empty());
}

#[test]
fn only_suspects_are_probed() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    run_with(&mut bench, &[1], A + 2 * RTO);
    assert!(is_suspected(&bench, 2) && !is_suspected(&bench, 1));
    let probes = asking(&run_with(&mut bench, &[1], 1_500), Want::Reply);
    assert!(probes.len() > 1 && probes.iter().all(|probe| probe.to == 2), "{probes:?}");
}

#[test]
fn a_peer_of_another_strategy_is_not_suspected() {
    let mut bench = bench(3, 0, &[]);
    bench.receive(message(1));
    bench.write();
    assert_eq!(receivers(&bench.run(0)), [1, 2]);
    bench.run(A + 2 * RTO);
    assert_eq!([1, 2].map(|peer| is_suspected(&bench, peer)), [false, true]);
}

#[test]
fn a_non_root_assumes_data_only_of_its_new_relay() {
    let mut bench = bench(4, 2, &[]);
    bench.shows(0, 0, 5);
    bench.policy.delivery_mut(NodeIndex(0)).suspected = true;
    bench.policy.watch.suspects = 1;
    bench.policy.choose_relay(&mut bench.shared, bench.now);
    let assumed = [1, 3].map(|peer| bench.policy.delivery(NodeIndex(peer)).snapshot > 0);
    assert_eq!((bench.policy.relay, assumed), (NodeIndex(1), [true, false]));
}
