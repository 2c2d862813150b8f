//! Tests of relay selection, and of the timing and receivers of flushes and uplinks.

use super::*;

#[test]
fn a_root_flushes_to_all_peers_and_other_nodes_to_their_children() {
    for (off, receive) in [(&[][..], &[0, 3][..]), (&[Rule::Tree][..], &[0, 1, 3, 4][..])] {
        let mut bench = bench(5, 2, off);
        let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
        bench.receive(child);
        let stranger = next(&bench, 4);
        bench.receive(stranger);

        bench.write();
        assert_eq!(receivers(&bench.run(0)), receive, "{off:?}");
    }

    let mut root = bench(5, 0, &[]);
    root.write();
    assert_eq!(receivers(&root.run(0)), [1, 2, 3, 4]);
}

#[test]
fn flushes_are_an_interval_apart_and_the_first_is_sent_immediately() {
    let mut bench = bench(2, 0, &[]);
    let mut flushes = Vec::new();
    for _ in 0..100 {
        bench.write();
        flushes.extend(bench.run(10));
    }
    assert_eq!(times(&flushes), [0, T, 2 * T]);
    assert!(flushes.iter().all(|flush| flush.control.unwrap().flush_ms == Some(T as u32)));
}

#[test]
fn a_flush_goes_to_peers_that_are_missing_data_or_await_an_echo() {
    let mut bench = bench(4, 0, &[]);
    bench.shows(1, 0, 1);
    bench.shows(2, 0, 1);
    let uplink = next(&bench, 2).entries(true);
    bench.write();
    assert_eq!(receivers(&bench.receive(uplink)), [2, 3]);
}

#[test]
fn an_uplink_is_timed_to_arrive_just_before_the_flush() {
    for (off, at) in [(&[][..], T - 200 - 33), (&[Rule::Alignment][..], 10)] {
        let mut bench = bench(3, 2, off);
        measure(&mut bench, 0, 200);
        let down = flush(&bench, 0);
        bench.receive(down);
        bench.run(10);
        bench.write();
        assert_eq!(times(&bench.run(T)), [at], "{off:?}");
    }
}

#[test]
fn a_change_that_misses_a_flush_is_timed_to_the_next_one() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(300);
    bench.write();
    assert!(bench.run(160).is_empty());
    let down = flush(&bench, 0);
    bench.receive(down);
    assert_eq!(times(&bench.run(T)), [T + T - 200 - 33]);
}

#[test]
fn a_flush_that_does_not_come_is_not_waited_for() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(300);
    bench.write();
    assert_eq!(times(&bench.run(300)), [T + 33 + 10]);
}

#[test]
fn high_jitter_sends_an_uplink_immediately() {
    let mut bench = bench(3, 2, &[]);
    vary(&mut bench, 0, [5, 95]);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);
    bench.write();
    assert_eq!(times(&bench.run(T)), [10]);
}

#[test]
fn high_jitter_spaces_uplinks_by_a_third_of_an_interval() {
    for (off, expected) in [(&[][..], &[10, 163, 316][..]), (&[Rule::Pacing][..], &[10, 20, 30][..])] {
        let mut bench = bench(3, 2, off);
        vary(&mut bench, 0, [100, 300]);
        let down = flush(&bench, 0);
        bench.receive(down);

        let mut uplinks = Vec::new();
        for _ in 0..40 {
            uplinks.extend(bench.run(10));
            bench.write();
        }

        assert_eq!(times(&uplinks)[..3], *expected, "{off:?}");
    }
}

#[test]
fn an_overdue_relay_gets_one_uplink_per_interval() {
    for (off, max) in [(&[][..], 3), (&[Rule::Pacing][..], 100)] {
        let mut bench = bench(3, 2, off);
        measure(&mut bench, 0, 200);
        let down = flush(&bench, 0);
        bench.receive(down);

        let mut uplinks = Vec::new();
        for _ in 0..97 {
            bench.write();
            uplinks.extend(asking(&bench.run(10), Want::Nothing));
        }

        if off.is_empty() {
            assert_eq!(times(&uplinks), [T - 233, T + 43, T + 43 + T]);
        }
        assert!(uplinks.len() <= max && uplinks.len() >= max / 3, "{off:?}: {}", uplinks.len());
    }
}

#[test]
fn uplinks_without_an_rtt_are_limited_until_an_echo() {
    for (off, min) in [(&[][..], 7), (&[Rule::Pacing][..], 60)] {
        let mut bench = bench(3, 2, off);
        let down = flush(&bench, 0);
        bench.receive(down);

        let mut uplinks = Vec::new();
        for _ in 0..80 {
            bench.write();
            uplinks.extend(asking(&bench.run(10), Want::Nothing));
        }

        if off.is_empty() {
            // An RTT of 300 ms and a deviation of 18.75 ms are assumed.
            assert_eq!(times(&uplinks)[0], 114);
            assert_eq!(pauses(&uplinks), [60; 6]);
        }
        assert!(uplinks.len() >= min, "{off:?}: {}", uplinks.len());
    }
}

#[test]
fn new_incarnations_are_batched_into_one_uplink() {
    let mut bench = bench(12, 11, &[]);
    vary(&mut bench, 0, [100, 300]);

    let mut uplinks = Vec::new();
    for peer in 1..11 {
        bench.shared.learn_incarnation(NodeIndex(peer), INCARNATION + 1);
        bench.policy.handle_view_change(&mut bench.shared, NodeIndex(peer), bench.now);
        let first = next(&bench, peer).incarnations(true);
        uplinks.extend(to(&bench.receive(first), 0));
    }
    uplinks.extend(to(&bench.run(T), 0));

    assert_eq!(times(&uplinks), [0, 153]);
}

#[test]
fn the_echo_of_any_recent_uplink_yields_an_rtt_sample() {
    for echoed in 1..=8 {
        let mut bench = bench(3, 2, &[]);
        let down = flush(&bench, 0);
        bench.receive(down);

        for _ in 0..46 {
            bench.write();
            bench.run(10);
        }
        let sent = bench.policy.delivery(NodeIndex(0)).sent_ord;

        let down = next_with(&bench, 0, |control| {
            control.flush_ms = Some(T as u32);
            control.echoed = Some(Ack { ord: echoed, held_ms: 0 });
        });
        bench.receive(down);

        assert_eq!(bench.policy.path(NodeIndex(0)).is_measured(), echoed <= sent, "echoed {echoed}, sent {sent}");
    }
}

#[test]
fn a_relay_that_has_not_flushed_gets_one_uplink_per_rtt() {
    for (off, paced) in [(&[][..], true), (&[Rule::Pacing][..], false)] {
        let mut bench = bench(3, 2, off);
        measure(&mut bench, 0, 200);
        let mut uplinks = Vec::new();
        for _ in 0..45 {
            bench.write();
            uplinks.extend(bench.run(10));
        }
        assert_eq!(times(&uplinks) == [0, 200, 400], paced, "{off:?}: {:?}", times(&uplinks));
    }
}

#[test]
fn entries_that_the_relay_has_are_not_sent_up() {
    let mut bench = bench(3, 2, &[]);
    bench.change(0, Some(0), Lane::Push);
    bench.shows(0, 0, 1);
    assert!(bench.run(900).is_empty());
}

#[test]
fn a_duplicate_does_not_reset_the_hold_time() {
    let mut bench = bench(4, 2, &[]);
    let first = next_with(&bench, 3, |control| control.ord = 7);
    bench.receive(first);
    bench.run(100);
    bench.receive(first);
    let echoed = bench.policy.control(NodeIndex(3), bench.now).echoed;
    assert_eq!(echoed, Some(Ack { ord: 7, held_ms: 100 }));
}

#[test]
fn only_flushes_announce_the_next_flush() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    assert!(bench.run(0)[0].control.unwrap().flush_ms.is_some());
    let question = Observed { want: Want::Reply, ..next(&bench, 1).same_state(true) };
    bench.run(200);
    assert_eq!(bench.receive(question)[0].control.unwrap().flush_ms, None);
}

#[test]
fn an_answered_peer_needs_no_further_echo() {
    let mut bench = bench(2, 0, &[]);
    let uplink = next(&bench, 1).entries(true);
    assert_eq!(bench.receive(uplink).len(), 1);
    bench.write();
    bench.shows(1, 0, 1);
    assert!(bench.run(900).is_empty());
}

#[test]
fn an_empty_reply_to_the_relay_is_not_an_uplink() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.write();
    let question = Observed { want: Want::Reply, ..next(&bench, 0) };
    assert!(!bench.receive(question)[0].full);
    assert_eq!(times(&bench.run(T)), [T - 200 - 33]);
}

#[test]
fn a_new_relay_clears_suspicion_of_nodes_ranked_after_it() {
    let mut bench = bench(4, 1, &[]);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(1)));
    bench.receive(child);
    bench.write();
    run_with(&mut bench, &[0], A + 2 * RTO + 100);
    assert!(is_suspected(&bench, 3) && bench.policy.watch.suspects == 1);
    bench.write();
    bench.run(T + 2 * RTO + T);
    assert!(bench.policy.is_root());
    assert!(is_suspected(&bench, 0) && !is_suspected(&bench, 3));
}

#[test]
fn a_reordered_message_changes_neither_echo_nor_child() {
    let mut bench = bench(4, 2, &[]);
    let early = next_with(&bench, 3, |control| {
        control.ord = 7;
        control.relay = Some(NodeIndex(2));
    });
    bench.receive(early);
    let late = next_with(&bench, 3, |control| control.ord = 6);
    bench.receive(late);
    assert!(bench.policy.is_target(NodeIndex(3)));
    let echoed = bench.policy.control(NodeIndex(3), bench.now).echoed;
    assert_eq!(echoed, Some(Ack { ord: 7, held_ms: 0 }));
}

#[test]
fn a_peer_with_another_strategy_cannot_be_the_relay() {
    let mut bench = bench(3, 2, &[]);
    bench.receive(message(0));
    assert_eq!(bench.policy.relay, NodeIndex(1));
    let again = next(&bench, 0);
    bench.receive(again);
    assert_eq!(bench.policy.relay, NodeIndex(0), "the relay should be n0 again once n0 uses this strategy");
}

#[test]
fn a_peer_that_refuses_entries_cannot_be_the_relay() {
    for (off, relay) in [(&[][..], 1), (&[Rule::FitRelay][..], 0)] {
        let mut bench = bench(3, 2, off);
        let refusing = next(&bench, 0).refusing(true);
        bench.receive(refusing);
        assert_eq!(bench.policy.relay, NodeIndex(relay), "{off:?}");
        let fit = next(&bench, 0);
        bench.receive(fit);
        assert_eq!(bench.policy.relay, NodeIndex(0), "the relay should be n0 once n0 stops refusing entries");
    }
}

#[test]
fn a_node_that_refuses_entries_is_not_its_own_relay() {
    for (off, relay) in [(&[][..], 1), (&[Rule::FitRelay][..], 0)] {
        let mut bench = bench(3, 0, off);
        bench.shared.note_refusals(true, false, bench.now);
        bench.write();
        bench.run(0);
        assert_eq!(bench.policy.relay, NodeIndex(relay), "{off:?}");
    }
}

#[test]
fn a_root_rotates_the_relay_role_after_many_flushes() {
    let mut bench = bench(3, 0, &[]);
    for _ in 1..FLUSHES_PER_TURN {
        bench.write();
        run_with(&mut bench, &[1, 2], T);
    }
    assert_eq!(bench.policy.turn, 0);
    bench.write();
    let control = bench.run(T)[0].control.unwrap();
    assert_eq!((control.turn, control.relay, bench.policy.relay), (1, Some(NodeIndex(1)), NodeIndex(1)));
    assert!(!bench.policy.is_target(NodeIndex(2)), "n2 should now be a child of the next relay");
}

#[test]
fn a_root_rotates_only_with_a_flush_to_the_next_relay() {
    let mut bench = bench(3, 0, &[]);
    bench.policy.flush.count = FLUSHES_PER_TURN;
    bench.write();
    bench.shows(1, 0, 1);
    assert_eq!((receivers(&run_with(&mut bench, &[1, 2], T)), bench.policy.turn), (std::vec![2], 0));
    bench.write();
    assert_eq!((receivers(&bench.run(10)), bench.policy.turn), (std::vec![1, 2], 1));
}

#[test]
fn a_message_from_before_the_rotation_creates_no_child() {
    let mut bench = bench(3, 0, &[]);
    for _ in 0..FLUSHES_PER_TURN {
        bench.write();
        run_with(&mut bench, &[1, 2], T);
    }
    let turn = bench.policy.turn;

    // The message still names this node as the relay.
    let crossing = next_with(&bench, 2, |control| control.turn = turn - 1);
    bench.receive(crossing);
    assert!(!bench.policy.is_target(NodeIndex(2)));

    let child = next_with(&bench, 2, |control| control.turn = turn);
    bench.receive(child);
    assert!(bench.policy.is_target(NodeIndex(2)), "n2 should be a child if it names this relay in the current turn");
}

#[test]
fn a_returning_root_restarts_its_flush_count() {
    let mut bench = bench(2, 0, &[]);
    for _ in 0..FLUSHES_PER_TURN {
        bench.write();
        run_with(&mut bench, &[1], T);
    }
    assert_eq!(bench.policy.turn, 1);

    let back = next_with(&bench, 1, |control| {
        control.turn = 2;
        control.relay = Some(NodeIndex(0));
    });
    bench.receive(back);
    assert!(bench.policy.is_root());

    for _ in 0..3 {
        bench.write();
        run_with(&mut bench, &[1], T);
    }
    assert_eq!(bench.policy.turn, 2);
}

#[test]
fn a_root_with_suspects_does_not_rotate() {
    let mut bench = bench(3, 0, &[]);
    for _ in 0..2 * FLUSHES_PER_TURN {
        bench.write();
        run_with(&mut bench, &[1], T);
    }
    assert_eq!(bench.policy.turn, 0);
}

#[test]
fn a_rotation_is_adopted_from_the_message_that_announces_it() {
    let mut bench = bench(3, 2, &[]);
    let rotated = next_with(&bench, 0, |control| {
        control.turn = 1;
        control.relay = Some(NodeIndex(1));
    });
    bench.receive(rotated);
    assert_eq!(bench.policy.relay, NodeIndex(1));
    let late = next(&bench, 0);
    bench.receive(late);
    assert_eq!(bench.policy.relay, NodeIndex(1), "a message from an older turn should not change the relay");
}

#[test]
fn the_next_relay_forwards_uplinks_that_overtake_the_flush() {
    for (flush_ms, forwarded_to) in [(Some(T as u32), &[][..]), (None, &[2])] {
        let mut bench = bench(3, 1, &[]);
        bench.change(0, Some(0), Lane::Push);
        bench.shows(0, 0, 1);

        let rotated = next_with(&bench, 0, |control| {
            control.turn = 1;
            control.relay = Some(NodeIndex(1));
            control.flush_ms = flush_ms;
        });

        let mut sent = bench.receive(rotated);
        sent.extend(bench.run(T));
        assert_eq!(receivers(&to(&sent, 2)), forwarded_to);
    }
}

#[test]
fn a_flush_to_a_child_is_not_an_uplink() {
    let mut bench = bench(4, 2, &[]);
    measure(&mut bench, 0, 200);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
    bench.receive(child);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);

    bench.write();
    let written = bench.run(T);
    assert_eq!(times(&to(&written, 3)), [10]);
    assert_eq!(times(&to(&written, 0)), [T - 200 - 33]);
}

#[test]
fn a_peers_own_change_does_not_trigger_retransmission() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    assert_eq!(bench.run(10).len(), 1);
    bench.change(1, Some(1), Lane::Push);
    assert!(bench.run(T + 10).is_empty());
}

#[test]
fn the_next_root_continues_the_flush_schedule() {
    let mut bench = bench(3, 1, &[]);
    measure(&mut bench, 0, 200);
    let last = next_with(&bench, 0, |control| {
        control.turn = 1;
        control.relay = Some(NodeIndex(1));
    });
    bench.receive(last);
    assert!(bench.policy.is_root());
    bench.run(10);
    bench.write();
    assert_eq!(times(&bench.run(T)), [T - 100; 2], "the schedule should start half an RTT before receipt");
}

#[test]
fn a_former_root_aligns_uplinks_with_the_next_roots_flushes() {
    let mut bench = bench(3, 0, &[]);
    for _ in 1..FLUSHES_PER_TURN {
        bench.write();
        run_with(&mut bench, &[1, 2], T);
    }

    let handed_on_at = bench.ms();
    bench.write();
    run_with(&mut bench, &[1, 2], 100);
    assert_eq!(bench.policy.relay, NodeIndex(1));

    bench.write();
    // With an RTT of 10 ms, the flush reaches the next root after 5 ms.
    assert_eq!(times(&to(&bench.run(T), 1)), [handed_on_at + 5 + T - 10 - 33]);
}

#[test]
fn a_former_root_assumes_nothing_about_a_recovered_relay() {
    let mut bench = bench(3, 1, &[]);
    bench.policy.relay = NodeIndex(1);
    bench.policy.choose_relay(&mut bench.shared, bench.now);
    assert_eq!((bench.policy.relay, bench.policy.delivery(NodeIndex(0)).snapshot), (NodeIndex(0), 0));
}

#[test]
fn the_successor_of_a_refusing_relay_is_contacted_immediately() {
    let mut bench = bench(3, 2, &[]);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);
    let refusing = next(&bench, 0).refusing(true);
    let written = bench.receive(refusing);
    assert_eq!(receivers(&written), [1]);
}

#[test]
fn rounds_are_flushes_and_uplinks() {
    let mut root = bench(3, 0, &[]);
    root.write();
    root.run(0);
    assert_eq!(root.policy.rounds, 1);

    let mut other = bench(3, 2, &[]);
    other.write();
    assert_eq!(other.run(0).len(), 1);
    assert_eq!(other.policy.rounds, 1);

    other.write();
    other.policy.round_now(&mut other.shared, &other.rows, other.now);
    assert_eq!(other.policy.rounds, 3, "the uplink and the empty flush should each count as a round");
}

#[test]
fn all_relay_messages_use_the_push_lane() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    let mut written = bench.run(0);
    bench.run(200);
    let question = Observed { want: Want::Reply, ..next(&bench, 1).same_state(true) };
    written.extend(bench.receive(question));
    assert_eq!(
        written.iter().map(|message| (message.full, message.lane)).collect::<Vec<_>>(),
        [(true, Some(Lane::Push)), (false, Some(Lane::Push))]
    );
}

#[test]
fn ranks_rotate_with_each_turn() {
    let mut bench = bench(4, 3, &[]);
    for (turn, ranks) in [(0, [0, 1, 2, 3]), (1, [3, 0, 1, 2]), (7, [1, 2, 3, 0]), (u32::MAX, [1, 2, 3, 0])] {
        bench.policy.turn = turn;
        assert_eq!([0, 1, 2, 3].map(|node| bench.policy.rank(NodeIndex(node))), ranks);
        bench.policy.choose_relay(&mut bench.shared, bench.now);
        assert_eq!(bench.policy.rank(bench.policy.relay), 0, "{turn}");
    }
}

#[test]
fn a_change_missing_only_on_children_does_not_wait_for_the_uplink() {
    let mut bench = bench(4, 2, &[]);
    measure(&mut bench, 0, 200);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
    bench.receive(child);
    bench.shows(3, 2, 1);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);

    bench.write();
    bench.run(40);
    bench.write();
    assert_eq!(times(&to(&bench.run(T), 3)), [50]);
}

#[test]
fn a_change_missing_only_on_the_relay_does_not_wait_for_the_flush() {
    let mut bench = bench(4, 2, &[]);
    let child = next_with(&bench, 3, |control| control.relay = Some(NodeIndex(2)));
    bench.receive(child);
    bench.shows(0, 2, 2);
    bench.write();
    assert_eq!(receivers(&bench.run(10)), [3]);
    bench.write();
    assert!(bench.run(10).is_empty(), "the second write should wait for the next flush");
    bench.write();
    assert_eq!(times(&to(&bench.run(T - 30), 0)), [20]);
}

#[test]
fn an_early_flush_does_not_postpone_a_scheduled_uplink() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);
    bench.write();
    bench.run(90);
    let early = flush(&bench, 0);
    bench.receive(early);
    assert_eq!(times(&bench.run(T)), [T - 200 - 33]);
}

#[test]
fn a_due_uplink_is_sent_when_the_flush_arrives() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.now = bench.now.plus_ms(T);
    bench.change(2, None, Lane::Push);
    bench.policy.uplink.slot = bench.now;
    let down = flush(&bench, 0);
    assert_eq!(receivers(&bench.receive(down)), [0]);
}

#[test]
fn the_announced_flush_time_is_capped_at_four_intervals() {
    for (decoded, waited) in [(3, 3), (4, 4), (10, 4)] {
        let mut bench = bench(3, 2, &[]);
        measure(&mut bench, 0, 200);
        let down = next_with(&bench, 0, |control| control.flush_ms = Some(decoded * T as u32));
        bench.receive(down);
        bench.run(10);
        bench.write();
        assert_eq!(times(&bench.run(5 * T))[0], waited * T - 200 - 33);
    }
}

#[test]
fn another_relays_child_is_flushed_within_1_5_intervals() {
    let mut bench = bench(2, 0, &[]);
    let elsewhere = next_with(&bench, 1, |control| control.relay = Some(NodeIndex(1)));
    bench.receive(elsewhere);
    bench.write();
    bench.run(T * 3 / 2);
    bench.write();
    assert_eq!(times(&bench.run(10)), [T * 3 / 2]);
}

#[test]
fn an_uplink_is_aligned_only_if_the_rtt_fits_into_the_interval() {
    for (rtt_ms, at) in [(374, T - 374 - 33), (375, 10)] {
        let mut bench = bench(3, 2, &[]);
        measure(&mut bench, 0, rtt_ms);
        let down = flush(&bench, 0);
        bench.receive(down);
        bench.run(10);
        bench.write();
        assert_eq!(times(&bench.run(T)), [at]);
    }
}

#[test]
fn without_an_rtt_a_flush_is_overdue_at_its_announced_time() {
    for (ms, at) in [(459, 460), (460, 860)] {
        let mut bench = bench(3, 2, &[]);
        let down = flush(&bench, 0);
        bench.receive(down);
        bench.run(400);
        bench.write();
        assert_eq!(times(&bench.run(ms - 400)), [400]);
        bench.write();
        assert_eq!(times(&asking(&bench.run(A), Want::Nothing))[0], at);
    }
}

#[test]
fn high_jitter_spaces_uplinks_by_at_least_a_sixth_interval() {
    let mut bench = bench(3, 2, &[]);
    vary(&mut bench, 0, [5, 95]);
    let down = flush(&bench, 0);
    bench.receive(down);
    let mut uplinks = Vec::new();
    for _ in 0..30 {
        uplinks.extend(bench.run(10));
        bench.write();
    }
    assert_eq!(times(&uplinks)[..3], [10, 86, 163]);
}

#[test]
fn an_overdue_flush_delays_nothing_once_uplinks_are_acked() {
    let mut bench = bench(3, 2, &[]);
    measure(&mut bench, 0, 200);
    let down = flush(&bench, 0);
    bench.receive(down);
    bench.run(10);

    bench.write();
    assert_eq!(times(&bench.run(435)), [T - 233]);

    let echo = next(&bench, 0);
    bench.receive(echo);

    bench.run(75);
    bench.write();
    assert_eq!(times(&bench.run(100)), [520]);
}

#[test]
fn a_new_relay_is_contacted_immediately_despite_a_recent_message() {
    let mut bench = bench(4, 2, &[]);
    bench.write();
    bench.shows(0, 2, 1);
    let question = Observed { want: Want::Gap, ..next(&bench, 1) };
    assert_eq!(to(&bench.receive(question), 1).len(), 1);
    bench.run(50);
    let refusing = next(&bench, 0).refusing(true);
    assert_eq!(receivers(&to(&bench.receive(refusing), 1)), [1]);
}

#[test]
fn a_flush_does_not_go_to_a_peer_that_agrees() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    bench.shared.agreement.insert(NodeIndex(1));
    assert_eq!(receivers(&bench.run(0)), [2]);
}

#[test]
fn a_single_node_arms_no_timer_when_it_starts() {
    assert_eq!(bench(1, 0, &[]).next_timeout(), None);
    assert_ne!(bench(2, 1, &[]).next_timeout(), None);
}

#[test]
fn a_late_flush_limits_uplinks_to_one_per_interval() {
    for (ms, at) in [(502, 503), (503, T - 233 + T)] {
        let mut bench = bench(3, 2, &[]);
        measure(&mut bench, 0, 200);
        let down = flush(&bench, 0);
        bench.receive(down);
        bench.run(10);

        bench.write();
        assert_eq!(times(&bench.run(ms - 10)), [T - 233]);

        bench.write();
        assert_eq!(times(&bench.run(2 * T))[0], at, "{ms}");
    }
}

#[test]
fn uplinks_are_aligned_if_jitter_is_under_an_eighth_interval() {
    // The guard is 15 ms, or at most an eighth of the interval. The last interval is too short for a round trip, two
    // guards and 20 ms.
    for (interval_ms, at) in [(128, 128 - 50 - 15), (120, 120 - 50 - 15), (96, 96 - 50 - 12), (93, 10)] {
        let mut bench = bench(3, 2, &[]);
        bench.shared.configure(2, Some(interval_ms));
        bench.policy.apply_config(&mut bench.shared, bench.now);
        measure(&mut bench, 0, 50);

        let down = next_with(&bench, 0, |control| control.flush_ms = Some(interval_ms));
        bench.receive(down);
        bench.run(10);

        bench.write();
        assert_eq!(times(&bench.run(100))[0], at);
    }
}
