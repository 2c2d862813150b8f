//! Tests of the per-peer state, one rule per test.

use std::vec::Vec;

use super::*;
use crate::gossip::bench::{peers, rows};
use crate::gossip::send_window::Goal;
use crate::storage::Small;

const A: NodeIndex = NodeIndex(1);
const B: NodeIndex = NodeIndex(2);

fn goal(row: RowId, seq: u64) -> Goal {
    Goal { row, seq, ord: 0 }
}

const ROW: RowId = RowId(0);
const MS: fn(u64) -> Instant = Instant::from_millis;
const LOSS_TIMEOUT_US: u64 = 500_000;

/// Records that [`A`] was sent one message with the entries of [`ROW`] up to `seq`, and that no more data follows.
fn send_entries(peers: &mut Peers<Small>, seq: u64, bytes: usize, now: Instant) {
    peers.record_entries_sent(A, goal(ROW, seq), bytes, 1, false, now);
}

/// Records that the state of [`A`] differs from this node's, whose digest is `sum`. Returns whether a repair starts.
fn note_mismatch(peers: &mut Peers<Small>, sum: u64) -> bool {
    peers.note_divergence(A, true, sum)
}

/// Like [`note_mismatch`], for equal states.
fn note_match(peers: &mut Peers<Small>, sum: u64) -> bool {
    peers.note_divergence(A, false, sum)
}

#[test]
fn a_new_incarnation_resets_the_peer_state() {
    let mut peers = peers(3);
    peers.begin_incarnation(A);
    peers.link_mut(A).mark_heard(MS(10));
    peers.link_mut(A).record_sent(7, MS(20));
    peers.learn(A, ROW, 9);
    peers.learn_own(A, 9);
    peers.record_message_number(A, Some(50));
    peers.record_peer_view(A, 3, (3, 4), LOSS_TIMEOUT_US, MS(20));
    peers.set_listed(A, Some(6), 2);
    peers.set_resume(A, Resume { row: 5, repaired_to: 5 });
    peers.set_no_row(A, true);
    note_mismatch(&mut peers, 7);
    note_mismatch(&mut peers, 7);
    send_entries(&mut peers, 12, 1 << 20, MS(20));

    peers.begin_incarnation(A);
    assert!(peers.link(A).heard_at().is_none(), "the peer should no longer count as heard");
    assert!(
        !peers.link(A).was_sent(7) && peers.link(A).sent_at().is_none() && peers.link(A).unanswered() == 0,
        "the send history should be reset"
    );
    assert_eq!((peers.vector(A), peers.own_acked(A)), (Some(&[][..]), 0), "the acknowledged versions should be reset");
    assert!(peers.record_message_number(A, Some(1)), "the message number should be reset");
    assert_eq!((peers.is_missing_view(A, 3), peers.view_version(A)), (true, 0), "the peer's view should be reset");
    assert_eq!(
        (peers.digest_progress(A), peers.resume(A)),
        (DigestProgress { listed: 0, list_all: false, past_from: 0 }, Resume::default()),
        "listing should restart"
    );
    assert!(
        !peers.any_without_row() && !peers.is_diverged(A) && peers.may_send_entries(A, MS(21)),
        "the missing-row flag, divergence and the send window should be reset"
    );
}

#[test]
fn a_queued_message_survives_a_new_incarnation() {
    let mut peers = peers(3);
    peers.enqueue(A, Reasons { want: Want::Gap, ..Reasons::default() });
    peers.begin_incarnation(A);
    assert_eq!(peers.first(), Some((A, Reasons { want: Want::Gap, ..Reasons::default() })));
}

#[test]
fn a_message_is_newest_if_its_number_is_the_highest() {
    let mut peers = peers(3);
    let numbers = [Some(3), Some(3), Some(2), Some(9), Some(8), None, Some(10)];
    let newest: Vec<bool> = numbers.into_iter().map(|number| peers.record_message_number(A, number)).collect();
    assert_eq!(newest, [true, false, false, true, false, true, true]);
    assert!(peers.record_message_number(B, Some(1)), "message numbers should be tracked per peer");
}

#[test]
fn a_view_is_sent_to_a_peer_once() {
    let mut peers = peers(3);
    assert!(peers.needs_view(A, 7));
    peers.record_view_sent(A, 7, MS(0));
    assert!(!peers.needs_view(A, 7) && peers.is_missing_view(A, 7), "the view should be sent but unconfirmed");
    assert!(peers.needs_view(A, 8), "a different view should still need to be sent");
}

#[test]
fn a_view_is_not_sent_to_a_peer_that_has_it() {
    let mut peers = peers(3);
    peers.record_peer_view(A, 7, (7, 4), LOSS_TIMEOUT_US, MS(0));
    assert!(!peers.needs_view(A, 7) && !peers.is_missing_view(A, 7));
    assert_eq!(peers.view_version(A), 4);
}

#[test]
fn an_unconfirmed_view_counts_as_lost_after_the_timeout() {
    let mut peers = peers(3);
    peers.record_view_sent(A, 7, MS(0));
    peers.record_peer_view(A, 3, (7, 4), LOSS_TIMEOUT_US, MS(500));
    assert!(!peers.needs_view(A, 7), "the view should not be resent while it may be in flight");
    peers.record_peer_view(A, 3, (7, 4), LOSS_TIMEOUT_US, MS(501));
    assert!(peers.needs_view(A, 7));
}

#[test]
fn a_peer_with_another_view_keeps_its_confirmed_version() {
    let mut peers = peers(3);
    peers.record_peer_view(A, 7, (7, 4), LOSS_TIMEOUT_US, MS(0));
    peers.record_peer_view(A, 3, (8, 5), LOSS_TIMEOUT_US, MS(0));
    assert_eq!((peers.view_version(A), peers.is_missing_view(A, 8)), (4, true));
}

#[test]
fn a_stale_incarnation_is_notified_once_per_500_ms() {
    let mut peers = peers(3);
    assert!(peers.record_stale_message(A, MS(0)) && peers.is_old_incarnation(A));
    peers.record_view_sent(A, 7, MS(10));
    assert!(!peers.is_old_incarnation(A), "sending the view should clear the pending notification");
    assert!(!peers.record_stale_message(A, MS(509)) && !peers.is_old_incarnation(A));
    assert!(peers.record_stale_message(A, MS(510)) && peers.is_old_incarnation(A));
}

#[test]
fn a_truncated_digest_does_not_advance_the_listed_version() {
    let mut peers = peers(3);
    peers.set_listed(A, Some(5), 3);
    peers.set_listed(A, None, 4);
    assert_eq!(peers.digest_progress(A), DigestProgress { listed: 5, list_all: false, past_from: 4 });

    peers.set_list_all(A, true);
    peers.relist(A, 7);
    assert_eq!(
        peers.digest_progress(A),
        DigestProgress { listed: 5, list_all: true, past_from: 4 },
        "relisting should never advance the listed version"
    );

    peers.relist(A, 2);
    assert_eq!(peers.digest_progress(A), DigestProgress { listed: 2, list_all: true, past_from: 4 });
}

#[test]
fn two_consecutive_state_mismatches_start_a_repair() {
    let mut peers = peers(3);

    let starts_repair = note_mismatch(&mut peers, 1);
    assert!(!starts_repair && !peers.is_diverged(A), "one mismatch should not start a repair");

    let starts_repair = note_mismatch(&mut peers, 2);
    assert!(!starts_repair && !peers.is_diverged(A), "a state change should restart the count");

    let starts_repair = note_mismatch(&mut peers, 2);
    assert!(starts_repair && peers.is_diverged(A));

    let starts_repair = note_mismatch(&mut peers, 2);
    assert!(!starts_repair && peers.is_diverged(A), "a repair should start only once");

    let starts_repair = note_match(&mut peers, 2);
    assert!(!starts_repair && !peers.is_diverged(A), "equal states should end the repair");
}

#[test]
fn recorded_frontiers_never_decrease_within_an_incarnation() {
    let mut peers = peers(3);
    peers.learn(A, RowId(2), 9);
    peers.learn(A, RowId(2), 5);
    assert_eq!(peers.vector(A), Some(&[0, 0, 9][..]));
    peers.learn_own(A, 9);
    peers.learn_own(A, 5);
    assert_eq!(peers.own_acked(A), 9);
}

#[test]
fn a_new_own_row_starts_unacknowledged() {
    let mut peers = peers(3);
    peers.learn_own(A, 9);
    peers.reset_own_acks();
    assert_eq!(peers.own_acked(A), 0);
}

#[test]
fn the_least_recently_used_vector_is_evicted() {
    let mut peers = Peers::<Small>::uninit(4, &Limits { known_peers: 2, ..Small::LIMITS });
    peers.init(4, &Limits { known_peers: 2, ..Small::LIMITS });
    peers.learn(A, ROW, 1);
    peers.learn(B, ROW, 2);
    peers.learn(A, ROW, 3);
    peers.learn(NodeIndex(3), ROW, 4);
    let vectors = [A, B, NodeIndex(3)].map(|peer| peers.vector(peer).map(<[u64]>::to_vec));
    assert_eq!(vectors, [Some(std::vec![3]), None, Some(std::vec![4])]);
    peers.learn(B, ROW, 1);
    assert_eq!(peers.vector(B), Some(&[1][..]), "a reused vector should not keep old values");
}

#[test]
fn set_no_row_reports_only_changes() {
    let mut peers = peers(3);
    let decoded: Vec<bool> = [true, true, false, false].into_iter().map(|no_row| peers.set_no_row(A, no_row)).collect();
    assert_eq!(decoded, [true, false, true, false]);
    peers.set_no_row(B, true);
    assert!(peers.any_without_row());
}

#[test]
fn at_most_one_window_is_sent_before_it_is_acknowledged() {
    let mut peers = peers(3);
    let window = peers.window(A);
    peers.learn(A, ROW, 3);
    send_entries(&mut peers, 9, window, MS(0));
    peers.check_acknowledgement(A, 0, MS(100));
    assert!(!peers.may_send_entries(A, MS(100)) && peers.may_send_entries(B, MS(100)));

    peers.learn(A, ROW, 9);
    peers.check_acknowledgement(A, 0, MS(100));
    assert!(peers.may_send_entries(A, MS(100)));
    assert_eq!(peers.window(A), 2 * window, "fast delivery should double the window");
}

#[test]
fn a_peer_that_has_everything_has_nothing_in_flight() {
    let mut peers = peers(3);
    let window = peers.window(A);
    send_entries(&mut peers, 9, window, MS(0));
    peers.learn_all(A, &rows(3));
    assert!(peers.may_send_entries(A, MS(1)));
}

#[test]
fn queued_requests_for_a_peer_merge_into_one_message() {
    let mut peers = peers(3);
    peers.enqueue(A, Reasons { rumors: true, lane: Some(Lane::Tick), want: Want::Gap, ..Reasons::default() });
    peers.enqueue(B, Reasons::default());
    peers.enqueue(A, Reasons { delta: true, lane: Some(Lane::Push), burst: 3, ..Reasons::default() });
    let all =
        Reasons { cause: Cause::Request, lane: Some(Lane::Tick), rumors: true, delta: true, want: Want::Gap, burst: 3 };
    assert_eq!(peers.first(), Some((A, all)));
    assert!(!peers.dequeue());
    assert_eq!(peers.first(), Some((B, Reasons::default())));
    assert!(peers.dequeue() && !peers.is_waiting());
}

#[test]
fn a_queue_that_never_drains_drops_no_message() {
    let mut peers = Peers::<Small>::uninit(3, &Small::LIMITS);
    peers.init(3, &Small::LIMITS);
    for peer in 1..3 {
        peers.enqueue(NodeIndex(peer), Reasons::default());
    }

    for peer in (0..100).map(|turn| NodeIndex(1 + turn % 2)) {
        assert_eq!(peers.first().map(|first| first.0), Some(peer));
        assert!(!peers.dequeue());
        peers.enqueue(peer, Reasons::default());
    }
}
