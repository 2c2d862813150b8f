//! Tests of when digests are exchanged, and with which peer.

use super::*;

/// Keeps all peers from becoming distant.
fn hear_all(bench: &mut Bench<Rumor<Small>>) {
    for peer in 1..=bench.shared.peer_count() as u32 {
        bench.shared.peers.link_mut(NodeIndex(peer)).mark_heard(bench.now);
    }
}

/// Runs the timers while all peers answer, and returns the requests.
fn answered_questions(bench: &mut Bench<Rumor<Small>>, seconds: u64) -> Vec<Message> {
    let second = |_| {
        hear_all(bench);
        questions(bench.run(1_000))
    };
    (0..seconds).flat_map(second).collect()
}

#[test]
fn under_load_digests_are_exchanged_every_fifth_interval() {
    let mut bench = bench(9, &[]);
    bench.start();
    let mut asked = Vec::new();
    for _ in 0..300 {
        bench.write();
        asked.extend(questions(bench.run(100)));
        hear_all(&mut bench);
    }
    assert!((26..=34).contains(&asked.len()), "{}", asked.len());
}

#[test]
fn sparse_changes_postpone_digest_exchanges_until_they_stop() {
    let mut bench = bench(25, &[]);
    bench.start();
    for _ in 0..20 {
        bench.change(1, Some(1), Lane::Push);
        assert_eq!(questions(bench.run(3_500)).len(), 0);
        hear_all(&mut bench);
    }
    assert!(!questions(bench.run(350)).is_empty());
}

#[test]
fn patience_grows_with_the_cluster_up_to_a_limit_but_not_with_a_fanout_of_one() {
    for (nodes, fanout, patience_ms) in [(4, 2, 800), (16, 2, 2_400), (32, 2, 3_600), (32, 1, 800)] {
        let mut bench = bench(nodes, &[]);
        bench.shared.configure(fanout, None);
        bench.start();
        bench.change(1, Some(1), Lane::Push);
        let first_ms = times(&questions(bench.run(10_000)))[0];
        // The first exchange is never due before five intervals, and has a jitter.
        assert!((patience_ms - 50..=patience_ms + 450).contains(&first_ms), "{nodes}, {fanout}: {first_ms}");
    }
}

#[test]
fn exchanges_are_left_out_only_under_load_and_until_a_push_shows_a_missed_change() {
    #[derive(Clone, Copy)]
    struct Case {
        writes: bool,
        is_behind: bool,
        want: Want,
        is_skipped: bool,
    }
    let under_load = Case { writes: true, is_behind: false, want: Want::Nothing, is_skipped: true };

    for Case { writes, is_behind, want, is_skipped } in [
        under_load,
        Case { is_behind: true, want: Want::Reply, ..under_load },
        Case { is_behind: true, is_skipped: false, ..under_load },
        Case { writes: false, is_skipped: false, ..under_load },
    ] {
        let mut bench = bench(25, &[]);
        bench.start();
        // As in a cluster of 200, which does not fit into the storage of these tests.
        bench.policy.exchanges_to_skip = 3;
        bench.receive(Observed { want, ..message(2).behind(is_behind) });

        let mut asked = Vec::new();
        for _ in 0..20 {
            if writes {
                bench.write();
            }
            asked.extend(questions(bench.run(100)));
            hear_all(&mut bench);
        }

        assert_eq!(asked.is_empty(), is_skipped, "{writes}, {is_behind}, {want:?}");
    }
}

#[test]
fn each_sign_of_a_missed_change_ends_the_patience() {
    let signs: [fn(&mut Bench<Rumor<Small>>); 6] = [
        |bench| drop(bench.receive(message(2).behind(true))),
        |bench| drop(bench.receive(message(2).same_view(false))),
        |bench| bench.policy.handle_view_change(&mut bench.shared, NodeIndex(2), bench.now),
        |bench| (2..5).for_each(|peer| bench.change(peer, Some(peer), Lane::Push)),
        |bench| bench.change(2, Some(2), Lane::Tick),
        Bench::write,
    ];

    for (at, sign) in signs.iter().enumerate() {
        let mut bench = bench(25, &[]);
        bench.start();
        bench.change(1, Some(1), Lane::Push);
        assert_eq!(questions(bench.run(1_300)).len(), 0);

        sign(&mut bench);
        assert!(questions(bench.run(1_050)).iter().any(|poll| poll.lane == Some(Lane::Push)), "sign {at}");
    }
}

#[test]
fn the_last_rumor_of_a_load_does_not_restore_the_patience() {
    let mut bench = bench(25, &[]);
    bench.start();
    for peer in 2..5 {
        bench.change(peer, Some(peer), Lane::Push);
    }
    bench.run(50);
    bench.change(1, Some(1), Lane::Push);
    assert!(!questions(bench.run(1_300)).is_empty());
}

#[test]
fn a_writer_is_patient_once_a_peer_has_its_change() {
    let mut bench = bench(25, &[]);
    bench.write();
    bench.shared.peers.learn_own(NodeIndex(2), 1);
    bench.receive(message(2));
    assert_eq!(questions(bench.run(3_500)).len(), 0);
}

#[test]
fn after_changes_stop_digests_are_exchanged_every_interval() {
    let mut bench = bench(9, &[]);
    bench.write();
    bench.run(1_400);
    let asked = times(&questions(bench.run(520)));
    // One interval with its jitter. The backoff has added at most 8 ms.
    assert!(asked[0] <= 1_650 && (150..=258).contains(&(asked[1] - asked[0])), "{asked:?}");
}

#[test]
fn digest_exchanges_back_off_while_idle() {
    let mut bench = bench(9, &[]);
    bench.write();
    answered_questions(&mut bench, 80);
    let pauses = |asked: &[Message]| -> Vec<u64> {
        times(asked).array_windows().map(|[earlier, later]| later - earlier).collect()
    };
    let after_80_s = pauses(&answered_questions(&mut bench, 80));
    assert!(after_80_s.iter().all(|pause| (7_500..=25_000).contains(pause)), "{after_80_s:?}");
    answered_questions(&mut bench, 1_000);
    let after_1_000_s = pauses(&answered_questions(&mut bench, 600));
    assert!(after_1_000_s.iter().all(|pause| (22_500..=37_500).contains(pause)), "{after_1_000_s:?}");
}

#[test]
fn agreeing_peers_are_polled_only_when_all_others_are_distant() {
    for answers in [true, false] {
        let mut bench = bench(5, &[]);
        bench.start();
        for peer in [1, 2, 4] {
            bench.receive(message(peer).same_state(true));
        }

        // Only peer 3 is not known to agree.
        let mut asked = questions(bench.run(2_000));
        assert!(!asked.is_empty() && asked.iter().all(|question| question.to == 3), "{asked:?}");

        asked.clear();
        for _ in 0..20 {
            if answers {
                bench.receive(message(3));
            }
            asked.extend(questions(bench.run(500)));
        }

        // A peer that agrees may know that the cluster has converged.
        let others = asked.iter().filter(|question| question.to != 3).count();
        assert_eq!(others == 0, answers, "{asked:?}");
        assert!(others < 16, "{asked:?}");
    }
}

#[test]
fn only_the_source_is_polled_during_a_bulk_transfer() {
    for (off, alone) in [(&[][..], true), (&[Rule::Window][..], false)] {
        let mut bench = bench(9, off);
        bench.start();
        bench.change(3, Some(3), Lane::Push);
        bench.receive(message(3).new_entries(true).truncated(true).entries(true));

        let asked = questions(bench.run(4_900));
        assert!(asked.len() > 2 && (asked.len() < 8 || !alone), "{asked:?}");
        assert_eq!(asked.iter().all(|question| question.to == 3), alone, "{off:?}: {asked:?}");

        let later = questions(bench.run(10_000));
        assert!(later.iter().any(|question| question.to != 3), "other peers should eventually be polled");
    }
}

#[test]
fn the_first_source_of_a_bulk_transfer_is_kept() {
    let mut bench = bench(9, &[]);
    bench.start();
    for peer in [3, 5] {
        bench.change(3, Some(peer), Lane::Push);
        bench.receive(message(peer).new_entries(true).truncated(true).entries(true));
    }
    let asked = questions(bench.run(4_900));
    assert!(!asked.is_empty() && asked.iter().all(|question| question.to == 3), "{asked:?}");
}

#[test]
fn bulk_transfer_entries_are_not_pushed_but_other_entries_are() {
    for (off, sources) in
        [(&[][..], &[Some(NodeIndex(5))][..]), (&[Rule::Window][..], &[Some(NodeIndex(3)), Some(NodeIndex(5))][..])]
    {
        let mut bench = bench(9, off);
        bench.change(3, Some(3), Lane::Push);
        bench.change(5, Some(5), Lane::Push);
        bench.receive(message(3).new_entries(true).truncated(true).entries(true));
        let waiting: Vec<_> = bench.policy.rumors.iter().map(|range| range.source).collect();
        assert_eq!(waiting, sources, "{off:?}");
    }
}

#[test]
fn a_bulk_transfer_does_not_affect_the_push_in_progress() {
    let mut bench = bench(9, &[]);
    bench.change(3, Some(3), Lane::Push);
    let now = bench.now;
    bench.policy.timeout(&mut bench.shared, &bench.rows, now);
    assert_eq!(bench.policy.rumors_in_push().len(), 1);
    bench.receive(message(3).new_entries(true).truncated(true).entries(true));
    bench.change(5, Some(5), Lane::Push);
    assert_eq!(pushes(bench.run(200)).len(), 2, "the pending rumor should go out with the next push");
}

#[test]
fn a_request_without_new_entries_gets_no_counter_request() {
    let mut bench = bench(3, &[]);
    let asks = |want, news| Observed { want, ..message(1).new_entries(news).can_pull(true) };
    for (want, news, asked) in
        [(Want::Reply, false, Want::Gap), (Want::Gap, true, Want::Gap), (Want::Gap, false, Want::Nothing)]
    {
        assert_eq!(bench.receive(asks(want, news))[0].want, asked, "{want:?} {news}");
    }
}

#[test]
fn the_pause_between_probes_is_a_quarter_of_the_search_from_1_s_to_30_s() {
    let mut bench = bench(2, &[]);
    bench.shared.peers.link_mut(NodeIndex(1)).mark_suspected();
    bench.write();
    let asked = times(&questions(bench.run(300_000)));
    assert_eq!(asked[0], 1_000);
    for [earlier, later] in asked.array_windows() {
        let pause = (earlier / 4).clamp(1_000, 30_000);
        assert!((pause - pause / 4..=pause + pause / 4).contains(&(later - earlier)), "{asked:?}");
    }
}

#[test]
fn every_peer_is_asked_eventually_even_if_it_agrees_and_was_never_heard() {
    let mut bench = bench(9, &[]);
    bench.start();

    // Peers 1 to 4 are neighbours, 5 and 6 have not been tried, and 7 and 8 are out of range. Only 8 does not agree.
    for peer in 1..8 {
        bench.shared.agreement.insert(NodeIndex(peer));
    }
    for peer in 7..9 {
        bench.shared.peers.link_mut(NodeIndex(peer)).mark_suspected();
    }

    let mut asked = Vec::new();
    for _ in 0..60 {
        for peer in 1..5 {
            bench.shared.peers.link_mut(NodeIndex(peer)).mark_heard(bench.now);
        }
        asked.extend(receivers(&questions(bench.run(120_000))));
    }

    assert!((1..9).all(|peer| asked.contains(&peer)), "{asked:?}");
}

#[test]
fn a_bulk_transfer_suppresses_requests_to_other_peers() {
    for (off, want) in [(&[][..], Want::Nothing), (&[Rule::Window][..], Want::Gap)] {
        let mut bench = bench(9, off);
        bench.change(3, Some(3), Lane::Push);
        bench.receive(message(3).new_entries(true).truncated(true).entries(true));
        let asks = |peer| Observed { want: Want::Reply, ..message(peer).can_pull(true) };
        assert_eq!(bench.receive(asks(5))[0].want, want, "{off:?}");
        assert_eq!(bench.receive(asks(3))[0].want, Want::Gap);
    }
}

#[test]
fn a_node_that_starts_on_timeout_polls_immediately() {
    let mut bench = bench(5, &[]);
    bench.policy.start(&mut bench.shared, crate::gossip::policy::StartReason::Timeout, bench.now);
    assert_eq!(questions(bench.run(0)).len(), 1);
}

#[test]
fn the_first_poll_comes_after_five_intervals_with_jitter() {
    let mut bench = bench(5, &[]);
    bench.start();
    assert!(bench.run(749).is_empty());
    assert_eq!((0..501).map(|_| questions(bench.run(1)).len()).find(|polls| *polls > 0), Some(1));
}

#[test]
fn a_new_incarnation_polls_until_it_converges() {
    for (off, asks) in [(&[][..], true), (&[Rule::Asking][..], false)] {
        let mut bench = bench(5, off);
        bench.start();
        bench.receive(message(1).same_state(true));
        assert_eq!(!questions(bench.run(3_000)).is_empty(), asks, "{off:?}");
    }
}

#[test]
fn an_equal_state_in_another_view_does_not_stop_polling() {
    for (off, asks) in [(&[][..], true), (&[Rule::Asking][..], false)] {
        let mut bench = bench(2, off);
        bench.receive(message(1).same_state(true).same_view(false));
        assert_eq!(!questions(bench.run(40_000)).is_empty(), asks, "{off:?}");
    }
}
