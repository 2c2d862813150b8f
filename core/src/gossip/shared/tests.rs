//! Tests of `Shared`, one rule each.

use rand_core::SeedableRng as _;

use super::*;
use crate::causality::Dot;
use crate::gossip::bench::{SESSION, rows, shared};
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
fn who_agrees_agrees_in_one_view() {
    for (off, agrees) in [(&[][..], false), (&[Rule::Views][..], true)] {
        let mut shared = shared(3, 0, off);
        shared.refresh(1);
        shared.agreement.insert(PEER);
        shared.learn_session(OTHER, SESSION + 1);
        shared.refresh(1);
        assert_eq!(shared.agreement.contains(PEER), agrees, "{off:?}");
    }
}

/// A silent one would be told, and acknowledge that when all should be quiet. It holds also for a node whose own list was right from its start.
#[test]
fn a_member_that_is_known_to_agree_is_not_told_that_it_is_one() {
    let mut members = Members::<Heap>::new(8, 16);
    members.set("n0", ["n0", "n1", "n2"].into_iter()).unwrap();
    let mut shared = Shared::unfilled(3, members.me(), &Heap::LIMITS, XorShiftRng::seed_from_u64(1), SESSION);
    shared.fill(&members, &Heap::LIMITS);
    shared.set_members(&members, false);
    shared.peers.suspect(PEER);
    assert!(shared.peers.is_silent(PEER));
    shared.make_all_dormant(&mut Rows::new(8));
    assert!(!shared.peers.is_silent(PEER));
}

#[test]
fn who_agrees_agrees_on_one_state() {
    let mut shared = shared(3, 0, &[]);
    shared.refresh(1);
    shared.agreement.join_all();
    shared.refresh(1);
    assert!(shared.is_settled(), "nothing has changed");
    shared.refresh(2);
    assert!(!shared.is_settled() && shared.agreement.count() == 1);
}

#[test]
fn a_message_of_an_older_session_is_known_as_such_and_makes_nobody_heard() {
    let mut shared = shared(3, 0, &[]);
    assert_eq!(shared.meet(PEER, SESSION - 1, MS(0)), Session::Old);
    assert!(!shared.peers.was_heard(PEER));
    assert_eq!(shared.meet(PEER, SESSION, MS(0)), Session::Present);
    assert!(shared.peers.was_heard(PEER));
}

#[test]
fn a_message_of_a_newer_session_voids_what_was_known_and_is_heard() {
    let mut shared = shared(3, 0, &[]);
    shared.peers.learn_own(PEER, 9);
    let before = shared.view_name();
    assert_eq!(shared.meet(PEER, SESSION + 1, MS(0)), Session::New);
    assert_eq!((shared.peers.own_acked(PEER), shared.peers.was_heard(PEER)), (0, true));
    assert_ne!(shared.view_name(), before);
}

#[test]
fn a_session_of_this_node_is_learned_from_nobody() {
    let mut shared = shared(3, 0, &[]);
    let before = shared.view_name();
    assert!(!shared.learn_session(NodeIndex(0), SESSION + 5));
    assert_eq!(shared.view_name(), before);
}

#[test]
fn what_stands_for_digest_and_view_changes_with_each_of_them() {
    let mut shared = shared(3, 0, &[]);
    shared.refresh(1);
    let first = shared.key();
    shared.refresh(2);
    let second = shared.key();
    shared.learn_session(PEER, SESSION + 1);
    shared.refresh(2);
    assert!(first != second && second != shared.key());
}

#[test]
fn a_node_that_refused_entries_says_so_for_a_minute_or_until_it_has_all() {
    let mut shared = shared(3, 0, &[]);
    assert!(!shared.refuses(MS(0)));
    shared.note_refusals(true, false, MS(0));
    shared.note_refusals(false, false, MS(10));
    assert!(shared.refuses(MS(59_999)) && !shared.refuses(MS(60_000)));
    shared.note_refusals(true, false, MS(30_000));
    assert!(shared.refuses(MS(89_999)), "a minute after the last of them");
    shared.note_refusals(false, true, MS(30_001));
    assert!(!shared.refuses(MS(30_001)));
}

#[test]
fn a_peer_lacks_what_it_has_not_shown_unless_it_agrees() {
    let mut shared = shared(3, 0, &[]);
    let rows = holding(3, 0, 4);
    assert!(shared.lacks(PEER, &rows));
    shared.peers.learn(PEER, RowId(0), 3);
    assert!(shared.lacks(PEER, &rows));
    shared.peers.learn(PEER, RowId(0), 4);
    assert!(!shared.lacks(PEER, &rows));
    shared.agreement.insert(OTHER);
    assert!(!shared.lacks(OTHER, &rows));
}

#[test]
fn a_dot_beyond_the_frontier_is_lacking_too() {
    let shared = shared(3, 0, &[]);
    let mut rows = rows(3);
    rows.mark(Dot { row: RowId(0), seq: 2 });
    assert!(shared.lacks(PEER, &rows));
}

#[test]
fn a_rumor_is_news_to_whoever_did_not_send_or_show_it() {
    let range = DotRange { row: RowId(1), from: 2, to: 4, source: Some(PEER) };
    assert!(!range.is_news_to(PEER, &[]));
    assert!(range.is_news_to(OTHER, &[]) && range.is_news_to(OTHER, &[9, 3]));
    assert!(!range.is_news_to(OTHER, &[0, 4]));
}

#[test]
fn everybody_has_what_the_peer_with_the_least_has() {
    let mut shared = shared(3, 0, &[]);
    shared.peers.learn_own(PEER, 7);
    assert_eq!(shared.everybody_has(9), 0);
    shared.peers.learn_own(OTHER, 5);
    assert_eq!(shared.everybody_has(9), 5);
    shared.agreement.insert(OTHER);
    assert_eq!(shared.everybody_has(9), 7);
}

#[test]
fn a_peer_is_assumed_to_hold_what_it_made_in_its_present_life() {
    let rows = holding(3, 1, 4);
    let row = rows.get(RowId(1));
    let assumed = |epoch| Assumed { frontiers: &[[0; SNAPSHOTS], [3; SNAPSHOTS]], at: Some(0), epoch, refuses: false };
    assert_eq!(assumed(Some(SESSION)).frontier(PEER, RowId(1), row), u64::MAX);
    assert_eq!(assumed(Some(SESSION + 1)).frontier(PEER, RowId(1), row), 3, "an earlier one is forgotten");
    assert_eq!(assumed(Some(SESSION)).frontier(OTHER, RowId(1), row), 3);
}

#[test]
fn jitter_is_a_quarter_either_way() {
    let mut shared = shared(3, 0, &[]);
    let drawn: std::vec::Vec<u64> = (0..1_000).map(|_| shared.jittered(400)).collect();
    assert!(drawn.iter().all(|ms| (300..=500).contains(ms)));
    assert!(drawn.iter().any(|ms| *ms < 310) && drawn.iter().any(|ms| *ms > 490));
    assert!((0..100).any(|_| shared.jittered(2) == 3), "both ends are drawn");
}

#[test]
fn no_pause_is_too_long_to_be_drawn() {
    let mut shared = shared(3, 0, &[]);
    let ms = u64::MAX / 2;
    assert!(shared.jittered(ms) >= ms - ms / 4);
}

#[test]
fn the_source_is_the_same_peer_for_five_seconds_after_its_last_part() {
    let mut shared = shared(4, 0, &[]);
    assert!(shared.handed_over(PEER, MS(0)));
    assert!(!shared.handed_over(OTHER, MS(1_000)) && shared.handed_over(PEER, MS(1_000)));
    assert_eq!([5_999, 6_000].map(|ms| shared.source(MS(ms))), [Some(PEER), None]);
    assert!(shared.handed_over(OTHER, MS(6_000)));
}
