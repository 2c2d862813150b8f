//! Tests of strategy `rumor` against simulated peers, one rule per test.

mod anti_entropy;

use std::vec::Vec;

use super::*;
use crate::causality::RowId;
use crate::gossip::bench::{Bench, Message, message, receivers, times};
use crate::gossip::peers::Link;
use crate::storage::Small;

fn bench(nodes: usize, off: &[Rule]) -> Bench<Rumor<Small>> {
    Bench::new(nodes, 0, off, |_| Rumor::new(&Small::LIMITS))
}

fn pushes(messages: Vec<Message>) -> Vec<Message> {
    messages.into_iter().filter(|message| message.rumors).collect()
}

fn questions(messages: Vec<Message>) -> Vec<Message> {
    messages.into_iter().filter(|message| !message.rumors && message.want == Want::Reply).collect()
}

// Push.

#[test]
fn the_first_push_after_an_idle_interval_is_immediate() {
    let mut bench = bench(9, &[]);
    bench.write();
    let pushed = pushes(bench.run(0));
    assert_eq!(times(&pushed), [0, 0]);
    bench.shared.configure(5, None);
    bench.run(400);
    bench.write();
    assert_eq!(times(&pushes(bench.run(0))), [400; 5]);
}

#[test]
fn under_load_rumors_are_batched_into_one_push_per_interval() {
    let mut bench = bench(9, &[]);
    let mut pushed = Vec::new();
    for _ in 0..59 {
        bench.write();
        pushed.extend(pushes(bench.run(10)));
    }
    assert_eq!(times(&pushed), [0, 0, 200, 200, 400, 400]);
}

#[test]
fn pushes_go_to_all_peers_and_favour_none() {
    for nodes in [4, 6, 8, 24, 25] {
        let mut bench = bench(nodes, &[]);
        let mut counts = std::vec![0; nodes - 1];

        for _ in 0..200 * nodes {
            bench.write();
            let pushed = pushes(bench.run(200));
            assert_eq!(pushed.len(), 2);
            for push in &pushed {
                counts[push.to as usize - 1] += 1;
            }

            for peer in 1..nodes as u32 {
                bench.shared.peers.link_mut(NodeIndex(peer)).mark_heard(bench.now);
            }
        }

        assert!(*counts.iter().max().unwrap() < 2 * counts.iter().min().unwrap(), "{counts:?}");
    }
}

/// The peers that get each of 20 changes, with a random generator that is advanced `draws` times first.
fn receivers_of_changes(fanout: u8, draws: usize, prepare: fn(&mut Link, Instant)) -> Vec<Vec<u32>> {
    let mut bench = bench(25, &[]);
    bench.shared.configure(fanout, None);
    for _ in 0..draws {
        bench.shared.jittered(1_000);
    }

    let push = |_| {
        for peer in 1..25 {
            prepare(bench.shared.peers.link_mut(NodeIndex(peer)), bench.now);
        }
        bench.write();
        bench.shared.timers.stop(Timer::Exchange);
        receivers(&pushes(bench.run(200)))
    };
    (0..20).map(push).collect()
}

/// Whether every change has a receiver that does not depend on the node's random generator.
fn follows_a_cycle(fanout: u8, prepare: fn(&mut Link, Instant)) -> bool {
    let [one, other] = [0, 7].map(|draws| receivers_of_changes(fanout, draws, prepare));
    one.iter().zip(other).all(|(one, other)| one.iter().any(|peer| other.contains(peer)))
}

#[test]
fn a_push_follows_the_cycle_unless_the_fanout_is_one() {
    assert_eq!([1, 2].map(|fanout| follows_a_cycle(fanout, Link::mark_heard)), [false, true]);
}

#[test]
fn the_cycle_skips_doubtful_peers() {
    assert!(!follows_a_cycle(2, |link, now| {
        link.mark_heard(now);
        for _ in 0..4 {
            link.record_sent(0, now);
        }
        assert!(!link.state().is_healthy());
    }));
}

#[test]
fn a_rumor_does_not_go_back_to_the_peer_it_came_from() {
    let mut bench = bench(3, &[]);
    for _ in 0..10 {
        bench.change(1, Some(1), Lane::Push);
        assert_eq!(receivers(&pushes(bench.run(200))), [2]);
        bench.receive(message(2));
    }
}

#[test]
fn a_rumor_does_not_go_to_a_peer_that_has_it() {
    let mut bench = bench(3, &[]);
    bench.shows(1, 0, 1);
    bench.write();
    assert_eq!(receivers(&pushes(bench.run(0))), [2]);
}

#[test]
fn a_rumor_does_not_go_to_a_peer_that_agrees() {
    let mut bench = bench(3, &[]);
    bench.write();
    bench.shared.agreement.insert(NodeIndex(2));
    assert_eq!(receivers(&pushes(bench.run(0))), [1]);
}

#[test]
fn a_rumor_is_pushed_once() {
    let mut bench = bench(9, &[]);
    bench.write();
    assert_eq!(pushes(bench.run(10_000)).len(), 2);
    assert!(bench.policy.rumors_in_push().is_empty());
}

#[test]
fn two_unanswered_pushes_trigger_a_reply_request() {
    let mut bench = bench(2, &[]);
    let mut wants = Vec::new();
    for _ in 0..3 {
        bench.write();
        wants.extend(pushes(bench.run(200)).iter().map(|push| push.want));
    }
    assert_eq!(wants, [Want::Nothing, Want::Nothing, Want::Reply]);
}

#[test]
fn pushes_to_a_distant_peer_stop_until_it_is_heard() {
    let mut bench = bench(2, &[]);
    let mut pushed = Vec::new();
    for _ in 0..30 {
        bench.write();
        bench.shared.timers.stop(Timer::Exchange);
        pushed.extend(pushes(bench.run(200)));
    }

    assert_eq!(times(&pushed), [0, 200, 400, 600]);

    bench.receive(message(1));
    bench.write();
    assert_eq!(pushes(bench.run(0)).len(), 1);
}

#[test]
fn consecutive_dots_merge_into_one_rumor() {
    let mut bench = bench(3, &[]);
    for _ in 0..3 {
        bench.write();
    }
    bench.change(1, Some(1), Lane::Push);
    let of = |row, to, source| DotRange { row: RowId(row), from: 0, to, source };
    assert_eq!(bench.policy.rumors[..], [of(0, 3, None), of(1, 1, Some(NodeIndex(1)))]);
}

#[test]
fn a_rumor_that_joins_during_a_push_waits_for_the_next_one() {
    let mut bench = bench(3, &[]);
    bench.write();
    let now = bench.now;
    bench.policy.timeout(&mut bench.shared, &bench.rows, now);
    bench.write();
    assert_eq!(bench.policy.rumors_in_push().len(), 1, "the push in progress is unchanged");
    assert_eq!(times(&pushes(bench.drain())), [0, 0]);
    assert_eq!(times(&pushes(bench.run(200))), [200, 200]);
}

#[test]
fn a_full_rumor_queue_drops_the_oldest() {
    let mut bench = bench(3, &[]);
    let limit = Small::LIMITS.rumors as u32;
    for at in 0..=limit {
        bench.change(at % 2, Some(at % 2), Lane::Push);
    }
    assert_eq!(bench.policy.forgotten, 1);
    assert_eq!(bench.policy.rumors.len(), limit as usize);
    assert_eq!(bench.policy.rumors[0].row, RowId(1));
    let last = bench.policy.rumors[limit as usize - 1];
    assert_eq!((last.row, last.to), (RowId(0), u64::from(limit / 2) + 1), "the newest rumor should be kept");
}

#[test]
fn a_dropped_rumor_is_removed_from_the_push_in_progress() {
    let mut bench = bench(3, &[]);
    bench.write();
    let now = bench.now;
    bench.policy.timeout(&mut bench.shared, &bench.rows, now);
    assert_eq!(bench.policy.rumors_in_push().len(), 1);

    for at in 0..Small::LIMITS.rumors as u32 {
        bench.change(1 + at % 2, Some(1 + at % 2), Lane::Push);
    }
    assert!(bench.policy.forgotten == 1 && bench.policy.sealed == 0);

    bench.drain();
    assert_eq!(bench.policy.rumors.len(), Small::LIMITS.rumors, "the pending rumors should remain queued");
}

#[test]
fn a_manual_round_includes_pending_rumors() {
    let mut bench = bench(3, &[]);
    bench.write();
    bench.run(0);
    bench.write();
    let now = bench.now;
    assert_eq!(bench.policy.round_now(&mut bench.shared, &bench.rows, now), (2, 2));
    assert_eq!(bench.policy.rumors_in_push().len(), 1);
    assert_eq!(receivers(&pushes(bench.drain())), [1, 2]);
    assert_eq!(bench.policy.pushed, bench.policy.rumors.len(), "no rumor should still be pending");
}

#[test]
fn rumors_stay_recent_for_four_pushes_and_the_last_sixteen_for_longer() {
    for (per_push, kept) in [(1, 16), (10, 27)] {
        let mut bench = bench(25, &[]);
        for change in 1..=50 * per_push {
            bench.change(1 + change % 2, Some(1), Lane::Push);
            if change % per_push == 0 {
                bench.run(200);
            }
        }
        assert_eq!((bench.policy.rumors.len(), bench.policy.forgotten), (kept, 0));
    }
}

#[test]
fn pushes_go_only_to_the_peers_that_answer() {
    let mut bench = bench(25, &[]);
    for peer in 3..25 {
        bench.shared.peers.link_mut(NodeIndex(peer)).mark_suspected();
    }
    for _ in 0..240 {
        for peer in 1..3 {
            bench.shared.peers.link_mut(NodeIndex(peer)).mark_heard(bench.now);
        }
        bench.write();
        assert_eq!(receivers(&pushes(bench.run(200))), [1, 2]);
    }
}

// Tick.

#[test]
fn a_change_of_the_counter_waits_for_the_next_tick() {
    let mut bench = bench(5, &[]);
    bench.change(0, None, Lane::Tick);
    assert!(bench.run(99).is_empty());
    let ticked = bench.run(1);
    assert_eq!((times(&ticked), ticked[0].lane), (std::vec![100, 100], Some(Lane::Tick)));
}

#[test]
fn ticks_are_an_interval_apart_and_go_to_fanout_peers_each() {
    let mut bench = bench(9, &[]);
    let mut ticked = Vec::new();
    for _ in 0..30 {
        bench.change(0, None, Lane::Tick);
        ticked.extend(bench.run(10));
    }
    assert_eq!(times(&ticked), [100, 100, 200, 200, 300, 300]);
}

#[test]
fn a_tick_goes_only_to_peers_that_are_not_known_to_agree() {
    let mut bench = bench(4, &[]);
    bench.change(0, None, Lane::Tick);
    for peer in [1, 3] {
        bench.shared.agreement.insert(NodeIndex(peer));
    }
    assert_eq!(receivers(&bench.run(100)), [2]);
}

#[test]
fn an_identical_tick_repeats_after_500_ms_requesting_a_reply() {
    let mut bench = bench(2, &[]);
    bench.change(1, Some(1), Lane::Tick);
    let ticked: Vec<_> = bench.run(700).into_iter().filter(|message| message.lane == Some(Lane::Tick)).collect();
    assert_eq!(times(&ticked), [100, 600]);
    assert_eq!((ticked[0].want, ticked[1].want), (Want::Nothing, Want::Reply));
}

#[test]
fn a_writer_requests_an_acknowledgement_once_its_additions_pause() {
    let mut bench = bench(2, &[]);
    let add_and_tick = |bench: &mut Bench<Rumor<Small>>| {
        bench.change(0, None, Lane::Tick);
        Vec::from_iter(bench.run(100).iter().map(|message| message.want))
    };

    assert_eq!(add_and_tick(&mut bench), [Want::Reply], "an idle writer should ask immediately");
    assert_eq!(add_and_tick(&mut bench), [Want::Nothing], "a writer under load should not ask");

    let after_pause: Vec<Want> = bench.run(100).iter().map(|message| message.want).collect();
    assert_eq!(after_pause, [Want::Reply]);
}

#[test]
fn the_next_tick_is_timed_from_the_previous_tick() {
    let mut bench = bench(3, &[]);
    bench.change(0, None, Lane::Tick);
    bench.run(100);
    bench.shared.agreement.join_all();
    assert!(bench.policy.stop_if_converged(&mut bench.shared));
    bench.run(30);
    bench.change(0, None, Lane::Tick);
    assert_eq!(times(&bench.run(100)), [200, 200]);
}

#[test]
fn consecutive_ticks_go_to_different_peers() {
    let mut bench = bench(4, &[]);
    bench.change(1, Some(1), Lane::Tick);
    let mut ticked = bench.run(400);
    ticked.retain(|message| message.lane == Some(Lane::Tick));
    assert_eq!((receivers(&ticked), times(&ticked)), (std::vec![1, 2, 3], std::vec![100, 100, 200]));
}

#[test]
fn a_differing_counter_triggers_a_tick_without_a_local_change() {
    let mut bench = bench(2, &[]);
    bench.receive(Observed { lane: Lane::Tick, ..message(1) });
    assert_eq!(bench.run(100).iter().filter(|message| message.lane == Some(Lane::Tick)).count(), 1);
}

// Quiescence and responses.

#[test]
fn a_converged_node_has_no_timers_and_no_rumors() {
    let mut bench = bench(3, &[]);
    bench.start();
    bench.write();
    bench.change(0, None, Lane::Tick);
    assert!(!bench.policy.stop_if_converged(&mut bench.shared) && bench.next_timeout().is_some());
    bench.shared.agreement.join_all();
    assert!(bench.policy.stop_if_converged(&mut bench.shared));
    assert_eq!(bench.next_timeout(), None);
    assert!(bench.policy.rumors.is_empty());
}

#[test]
fn a_push_in_progress_keeps_its_rumors_on_convergence() {
    let mut bench = bench(3, &[]);
    bench.write();
    let now = bench.now;
    bench.policy.timeout(&mut bench.shared, &bench.rows, now);
    bench.shared.agreement.join_all();
    assert!(bench.policy.stop_if_converged(&mut bench.shared));
    assert_eq!(bench.policy.rumors_in_push().len(), 1);
}

#[test]
fn a_converged_node_notifies_an_unconverged_peer_once() {
    let mut bench = bench(3, &[]);
    bench.shared.agreement.join_all();
    let unsettled = message(1).same_state(true);
    assert_eq!(receivers(&bench.receive(unsettled)), [1]);
    assert!(bench.receive(unsettled).is_empty());
}

#[test]
fn a_converged_node_sends_nothing_to_a_converged_peer() {
    let mut bench = bench(3, &[]);
    bench.shared.agreement.join_all();
    assert!(bench.receive(message(1).same_state(true).converged(true)).is_empty());
}

#[test]
fn an_unconverged_node_sends_nothing_to_a_peer_that_agrees() {
    let mut bench = bench(3, &[]);
    assert!(bench.receive(message(1).same_state(true)).is_empty());
}

#[test]
fn a_request_is_answered_with_the_missing_entries() {
    let mut bench = bench(3, &[]);
    for (equal, want) in [(false, Want::Reply), (false, Want::Gap), (true, Want::Reply)] {
        let answers = bench.receive(Observed { want, ..message(1).same_state(equal) });
        assert_eq!((receivers(&answers), answers[0].full, answers[0].want), (std::vec![1], true, Want::Nothing));
    }
    assert!(bench.receive(message(1)).is_empty(), "a message without a request should get no response");
}

#[test]
fn a_response_requests_locally_missing_entries() {
    let mut bench = bench(3, &[]);
    let asked = Observed { want: Want::Reply, ..message(1).can_pull(true) };
    assert_eq!(bench.receive(asked)[0].want, Want::Gap);
}

#[test]
fn a_peers_new_incarnation_ends_quiescence() {
    for (off, asks) in [(&[][..], true), (&[Rule::Asking][..], false)] {
        let mut bench = bench(3, off);
        bench.start();
        bench.shared.agreement.join_all();
        bench.policy.stop_if_converged(&mut bench.shared);
        bench.shared.learn_incarnation(NodeIndex(2), 2);
        bench.shared.refresh(bench.sum);
        bench.policy.handle_view_change(&mut bench.shared, NodeIndex(2), bench.now);
        assert_eq!(!questions(bench.run(3_000)).is_empty(), asks, "{off:?}");
    }
}

#[test]
fn an_incarnation_bump_ends_quiescence() {
    let mut bench = bench(3, &[]);
    let me = bench.shared.me();
    bench.policy.handle_view_change(&mut bench.shared, me, bench.now);
    assert!(!questions(bench.run(3_000)).is_empty());
}

// Configuration and commands.

#[test]
fn a_shorter_interval_shortens_armed_timers() {
    let mut bench = bench(3, &[]);
    bench.shared.configure(2, Some(5_000));
    bench.write();
    bench.run(0);
    bench.write();
    bench.shared.configure(2, Some(50));
    bench.policy.apply_config(&mut bench.shared, bench.now);
    assert_eq!(times(&pushes(bench.run(60))), [50, 50]);
}

#[test]
fn a_longer_interval_does_not_change_armed_timers() {
    let mut bench = bench(3, &[]);
    bench.write();
    bench.run(0);
    bench.write();
    bench.shared.configure(2, Some(5_000));
    bench.policy.apply_config(&mut bench.shared, bench.now);
    assert_eq!(times(&pushes(bench.run(1_000))), [200, 200]);
}

#[test]
fn a_manual_round_sends_only_missing_data_to_fanout_peers() {
    let mut bench = bench(9, &[]);
    let now = bench.now;
    assert_eq!(bench.policy.round_now(&mut bench.shared, &bench.rows, now), (2, 0));
    bench.write();
    assert_eq!(bench.policy.round_now(&mut bench.shared, &bench.rows, now), (2, 2));
    assert_eq!(bench.drain().len(), 2);
    assert!(pushes(bench.run(100)).is_empty(), "no push should still be pending");
}

#[test]
fn a_manual_round_delays_the_next_push_by_an_interval() {
    let mut bench = bench(9, &[]);
    bench.write();
    bench.policy.round_now(&mut bench.shared, &bench.rows, bench.now);
    bench.drain();
    bench.write();
    assert_eq!(times(&pushes(bench.run(200))), [200, 200]);
}

#[test]
fn end_of_input_sends_pending_data_once_and_stops_timers() {
    let mut bench = bench(9, &[]);
    bench.start();
    bench.write();
    bench.run(0);
    bench.write();
    bench.change(0, None, Lane::Tick);

    let now = bench.now;
    bench.policy.finish(&mut bench.shared, &bench.rows, now);
    let left = bench.drain();

    assert_eq!(pushes(left.clone()).len(), 2);
    assert!(left.iter().any(|message| message.lane == Some(Lane::Tick) || message.rumors));
    assert_eq!(bench.next_timeout(), None);
}

#[test]
fn a_single_node_arms_no_timer_when_it_starts() {
    let mut bench = bench(1, &[]);
    bench.policy.start(&mut bench.shared, crate::gossip::policy::StartReason::Timeout, bench.now);
    assert_eq!(bench.next_timeout(), None);
}

#[test]
fn rounds_are_pushes_ticks_and_exchanges_of_digests() {
    let mut bench = bench(9, &[]);
    bench.write();
    bench.run(0);
    assert_eq!(bench.policy.rounds, 1);

    bench.change(0, None, Lane::Tick);
    bench.run(100);
    assert_eq!(bench.policy.rounds, 2);

    bench.shared.timers.stop_all(&Timer::RUMOR);
    bench.start();
    while questions(bench.run(10)).is_empty() {}
    assert_eq!(bench.policy.rounds, 3);

    bench.policy.round_now(&mut bench.shared, &bench.rows, bench.now);
    assert_eq!(bench.policy.rounds, 4);
}

#[test]
fn a_change_at_the_time_of_a_tick_waits_for_the_next_tick() {
    let mut bench = bench(3, &[]);
    bench.change(0, None, Lane::Tick);
    bench.run(100);
    bench.shared.agreement.join_all();
    assert!(bench.policy.stop_if_converged(&mut bench.shared));
    bench.run(100);
    bench.change(0, None, Lane::Tick);
    assert_eq!(times(&bench.run(100)), [300, 300]);
}

#[test]
fn a_push_from_a_differing_peer_does_not_trigger_a_tick() {
    let mut bench = bench(3, &[]);
    bench.receive(message(1));
    bench.receive(Observed { lane: Lane::Tick, ..message(2).same_state(true).same_view(false) });
    assert!(bench.run(700).is_empty());
}

#[test]
fn the_digest_interval_depends_on_the_idle_time() {
    let mut bench = bench(3, &[]);
    bench.write();
    let pause = |bench: &Bench<Rumor<Small>>, lane, quiet_ms| {
        bench.policy.pause_ms(&bench.shared, lane, bench.now.plus_ms(quiet_ms))
    };
    let pushes = [0, 300, 999, 1_600, 1_608, 8_000, 240_000, 900_000].map(|quiet| pause(&bench, Lane::Push, quiet));
    assert_eq!(pushes, [1_000, 700, 200, 200, 201, 1_000, 30_000, 30_000]);
    assert_eq!([0, 100, 8_000].map(|quiet| pause(&bench, Lane::Tick, quiet)), [100, 100, 1_000]);
}

#[test]
fn a_push_finds_the_only_peer_of_32_that_is_missing_the_rumor() {
    let nodes = Small::LIMITS.nodes;
    let mut bench = bench(nodes, &[]);
    bench.shared.configure(1, None);
    // All peers but one have the value.
    for peer in 1..nodes as u32 - 1 {
        bench.shows(peer, 0, 1);
    }
    bench.write();
    assert_eq!(receivers(&pushes(bench.run(0))), [nodes as u32 - 1]);
}

#[test]
fn a_tick_skips_peers_contacted_within_the_last_interval() {
    let mut bench = bench(2, &[]);
    bench.change(0, None, Lane::Tick);
    bench.run(50);
    bench.write();
    assert_eq!(times(&bench.run(10)), [50]);
    bench.receive(message(1));
    assert_eq!(times(&bench.run(140)), [200]);
}
