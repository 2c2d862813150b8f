//! Tests of `Shared`, one rule per test.

use super::*;
use crate::causality::Dot;
use crate::causality::RowId;
use crate::gossip::bench::{INCARNATION, rows, seeded_rng, shared};
use crate::gossip::policy::{Assumed, DotRange, SNAPSHOTS};
use crate::storage::{Heap, Small};

const PEER: NodeIndex = NodeIndex(1);
const OTHER: NodeIndex = NodeIndex(2);
const MS: fn(u64) -> Instant = Instant::from_millis;

fn holding(nodes: usize, node: u32, seqs: u64) -> Rows<Small> {
    let mut rows = rows(nodes);
    for seq in 1..=seqs {
        rows.mark(Dot { row: RowId(node), seq });
    }
    rows
}

#[test]
fn agreement_is_valid_for_one_view() {
    for (off, agrees) in [(&[][..], false), (&[Rule::Views][..], true)] {
        let mut shared = shared(3, 0, off);
        shared.refresh(1);
        shared.agreement.insert(PEER);
        shared.learn_incarnation(OTHER, INCARNATION + 1);
        shared.refresh(1);
        assert_eq!(shared.agreement.contains(PEER), agrees, "{off:?}");
    }
}

/// Otherwise a silent member would be sent a membership notice, and would acknowledge it when the cluster should be
/// quiescent. This also applies to a node whose initial member list was already correct.
#[test]
fn an_agreeing_member_is_not_sent_a_membership_notice() {
    let mut members = Members::<Heap>::new(8, 16);
    members.set("n0", ["n0", "n1", "n2"].into_iter()).unwrap();
    let mut shared = Shared::uninit(3, members.me(), &Heap::LIMITS, seeded_rng(), INCARNATION);
    shared.init(&members, &Heap::LIMITS);
    shared.set_members(&members, false);
    shared.peers.link_mut(PEER).mark_suspected();
    assert!(shared.is_distant(PEER));
    shared.make_all_dormant(&mut Rows::new(8));
    assert!(!shared.is_distant(PEER));
}

#[test]
fn agreement_is_valid_for_one_state() {
    let mut shared = shared(3, 0, &[]);
    shared.refresh(1);
    shared.agreement.join_all();
    shared.refresh(1);
    assert!(shared.is_settled(), "the agreement should hold while the state is unchanged");
    shared.refresh(2);
    assert!(!shared.is_settled() && shared.agreement.count() == 1);
}

#[test]
fn a_stale_message_does_not_mark_the_peer_as_heard() {
    let mut shared = shared(3, 0, &[]);
    assert_eq!(shared.record_sender(PEER, INCARNATION - 1, MS(0)), Incarnation::Old);
    assert!(shared.peers.link(PEER).heard_at().is_none());
    assert_eq!(shared.record_sender(PEER, INCARNATION, MS(0)), Incarnation::Present);
    assert!(shared.peers.link(PEER).heard_at().is_some());
}

#[test]
fn a_new_incarnation_resets_the_peer_and_marks_it_as_heard() {
    let mut shared = shared(3, 0, &[]);
    shared.peers.learn_own(PEER, 9);
    let before = shared.view_name();
    assert_eq!(shared.record_sender(PEER, INCARNATION + 1, MS(0)), Incarnation::New);
    assert_eq!((shared.peers.own_acked(PEER), shared.peers.link(PEER).heard_at().is_some()), (0, true));
    assert_ne!(shared.view_name(), before);
}

#[test]
fn the_own_incarnation_is_never_learned_from_peers() {
    let mut shared = shared(3, 0, &[]);
    let before = shared.view_name();
    assert!(!shared.learn_incarnation(NodeIndex(0), INCARNATION + 5));
    assert_eq!(shared.view_name(), before);
}

#[test]
fn the_key_depends_on_both_digest_and_view() {
    let mut shared = shared(3, 0, &[]);
    shared.refresh(1);
    let first = shared.key();
    shared.refresh(2);
    let second = shared.key();
    shared.learn_incarnation(PEER, INCARNATION + 1);
    shared.refresh(2);
    assert!(first != second && second != shared.key());
}

#[test]
fn a_refusal_is_reported_for_a_minute_or_until_states_are_equal() {
    enum Message {
        Refused,
        Accepted,
        WithEqualState,
    }
    let receive = |shared: &mut Shared<Small>, message: Message, at_ms: u64| {
        shared.note_refusals(
            matches!(message, Message::Refused),
            matches!(message, Message::WithEqualState),
            MS(at_ms),
        );
    };
    let mut shared = shared(3, 0, &[]);
    assert!(!shared.refuses(MS(0)));

    receive(&mut shared, Message::Refused, 0);
    receive(&mut shared, Message::Accepted, 10);
    assert!(shared.refuses(MS(59_999)) && !shared.refuses(MS(60_000)));

    receive(&mut shared, Message::Refused, 30_000);
    assert!(shared.refuses(MS(89_999)), "a refusal should be reported for a minute after the latest one");

    receive(&mut shared, Message::WithEqualState, 30_001);
    assert!(!shared.refuses(MS(30_001)));
}

#[test]
fn a_peer_is_missing_unreported_data_unless_it_agrees() {
    let mut shared = shared(3, 0, &[]);
    let rows = holding(3, 0, 4);
    assert!(shared.is_missing_data(PEER, &rows));
    shared.peers.learn(PEER, RowId(0), 3);
    assert!(shared.is_missing_data(PEER, &rows));
    shared.peers.learn(PEER, RowId(0), 4);
    assert!(!shared.is_missing_data(PEER, &rows));
    shared.agreement.insert(OTHER);
    assert!(!shared.is_missing_data(OTHER, &rows));
}

#[test]
fn a_dot_beyond_the_frontier_also_counts_as_missing() {
    let shared = shared(3, 0, &[]);
    let mut rows = rows(3);
    rows.mark(Dot { row: RowId(0), seq: 2 });
    assert!(shared.is_missing_data(PEER, &rows));
}

#[test]
fn a_rumor_is_new_to_peers_that_neither_sent_nor_reported_it() {
    let range = DotRange { row: RowId(1), from: 2, to: 4, source: Some(PEER) };
    assert!(!range.is_news_to(PEER, &[]));
    assert!(range.is_news_to(OTHER, &[]) && range.is_news_to(OTHER, &[9, 3]));
    assert!(!range.is_news_to(OTHER, &[0, 4]));
}

#[test]
fn everybody_has_returns_the_minimum_over_peers() {
    let mut shared = shared(3, 0, &[]);
    shared.peers.learn_own(PEER, 7);
    assert_eq!(shared.acked_by_all(9), 0);
    shared.peers.learn_own(OTHER, 5);
    assert_eq!(shared.acked_by_all(9), 5);
    shared.agreement.insert(OTHER);
    assert_eq!(shared.acked_by_all(9), 7);
}

#[test]
fn a_peer_is_assumed_to_have_its_own_current_epoch() {
    let rows = holding(3, 1, 4);
    let row = rows.get(RowId(1));
    let assumed = |epoch| Assumed { frontiers: &[[0; SNAPSHOTS], [3; SNAPSHOTS]], at: Some(0), epoch, refuses: false };
    assert_eq!(assumed(Some(INCARNATION)).frontier(PEER, RowId(1), row), u64::MAX);
    assert_eq!(
        assumed(Some(INCARNATION + 1)).frontier(PEER, RowId(1), row),
        3,
        "a peer should not be assumed to have all of its earlier epoch"
    );
    assert_eq!(assumed(Some(INCARNATION)).frontier(OTHER, RowId(1), row), 3);
}

#[test]
fn jitter_is_a_quarter_either_way() {
    let mut shared = shared(3, 0, &[]);
    let drawn: std::vec::Vec<u64> = (0..1_000).map(|_| shared.jittered(400)).collect();
    assert!(drawn.iter().all(|ms| (300..=500).contains(ms)));
    assert!(drawn.iter().any(|ms| *ms < 310) && drawn.iter().any(|ms| *ms > 490));
    assert!((0..100).any(|_| shared.jittered(2) == 3), "the upper bound should be inclusive");
}

#[test]
fn jitter_handles_very_long_intervals() {
    let mut shared = shared(3, 0, &[]);
    let ms = u64::MAX / 2;
    assert!(shared.jittered(ms) >= ms - ms / 4);
}

#[test]
fn the_source_expires_five_seconds_after_its_last_part() {
    let mut shared = shared(4, 0, &[]);
    assert!(shared.record_transfer_from(PEER, MS(0)));
    assert!(!shared.record_transfer_from(OTHER, MS(1_000)) && shared.record_transfer_from(PEER, MS(1_000)));
    assert_eq!([5_999, 6_000].map(|ms| shared.source(MS(ms))), [Some(PEER), None]);
    assert!(shared.record_transfer_from(OTHER, MS(6_000)));
}
