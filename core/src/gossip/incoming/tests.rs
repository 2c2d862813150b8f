//! Tests of incoming message processing, one rule per test.

use super::*;
use crate::causality::{Arg, Dot, Entry};
use crate::gossip::bench::{INCARNATION, members, seeded_rng};
use crate::storage::{Small, Storage as _};

const ME: NodeIndex = NodeIndex(0);
const PEER: NodeIndex = NodeIndex(1);
const OTHER: NodeIndex = NodeIndex(2);
const OWN_ROW: RowId = RowId(0);
const NOW: Instant = Instant::from_millis(1_000);

fn cluster() -> (Gossip<Small>, Replica<Small>) {
    let mut replica = Replica::<Small>::new(&Small::LIMITS, 0);
    replica.causality.members = members(3, ME.0);
    replica.begin(INCARNATION).unwrap();
    let mut gossip = Gossip::uninit(3, ME, &Small::LIMITS, seeded_rng(), INCARNATION);
    gossip.init(&replica.causality.members, NOW);
    gossip.start(NOW);
    (gossip, replica)
}

fn change(replica: &mut Replica<Small>, value: i64) {
    replica.update(&Entry::bare(Arg::Int(value))).unwrap().unwrap();
}

/// A header with only a digest and this node's view.
fn decoded(gossip: &Gossip<Small>, sum: Sum, number: i64) -> Header<'static> {
    Header { sum: Some(sum), view: Some(gossip.view_name()), number: Some(number), ..Header::default() }
}

#[test]
fn a_peer_with_equal_state_and_view_agrees_and_has_all_rows() {
    let (mut gossip, mut replica) = cluster();
    change(&mut replica, 1);
    let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    let decoded = decoded(&gossip, replica.sum(), 1);
    gossip.end_message(incoming, Lane::Push, &decoded, false, &replica);
    assert!(gossip.agreement().contains(PEER));
    assert_eq!((gossip.known_frontier(PEER, OWN_ROW), gossip.shared.peers.own_acked(PEER)), (1, 1));
}

#[test]
fn a_different_state_revokes_agreement_unless_the_message_is_older() {
    let (mut gossip, mut replica) = cluster();
    let nothing = replica.sum();
    change(&mut replica, 1);
    for (number, sum, agrees) in [(5, replica.sum(), true), (4, nothing, true), (6, nothing, false)] {
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let decoded = decoded(&gossip, sum, number);
        gossip.end_message(incoming, Lane::Push, &decoded, false, &replica);
        assert_eq!(gossip.agreement().contains(PEER), agrees, "{number}");
    }
}

#[test]
fn a_state_change_resets_agreement() {
    let (mut gossip, mut replica) = cluster();
    let before = replica.sum();
    gossip.record_equal_digest(OTHER, before.short());
    assert_eq!(gossip.peers_that_agree(before.short()), 1);
    change(&mut replica, 1);
    assert_eq!(gossip.peers_that_agree(replica.sum().short()), 0);
    gossip.record_equal_digest(OTHER, before.short());
    let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    let decoded = decoded(&gossip, before, 1);
    gossip.end_message(incoming, Lane::Push, &decoded, false, &replica);
    assert_eq!(gossip.agreement().count(), 1, "the agreement should contain only this node");
}

#[test]
fn an_excessive_claim_on_an_own_row_is_not_recorded() {
    let (mut gossip, mut replica) = cluster();
    change(&mut replica, 1);
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    assert_eq!(gossip.record_digest_row(&mut incoming, &mut replica, (ME, INCARNATION), 9), Some(OWN_ROW));
    assert_eq!(gossip.known_frontier(PEER, OWN_ROW), 1, "the claim should be capped at this node's frontier");
    assert_eq!((incoming.rows_behind, incoming.can_pull), (0, false));
}

#[test]
fn longer_or_unknown_rows_of_a_peer_count_as_missing() {
    let (mut gossip, mut replica) = cluster();
    let row = replica.open(OTHER, INCARNATION).unwrap();
    replica.merge(Dot { row, seq: 1 }, &Entry::bare(Arg::Int(1)));
    replica.close(row);
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    assert_eq!(gossip.record_digest_row(&mut incoming, &mut replica, (OTHER, INCARNATION), 1), None);
    assert_eq!((incoming.rows_behind, incoming.can_pull), (0, false));
    gossip.record_digest_row(&mut incoming, &mut replica, (OTHER, INCARNATION), 2);
    assert_eq!((incoming.rows_behind, incoming.can_pull, incoming.has_unknown_rows), (1, true, false));
    gossip.record_digest_row(&mut incoming, &mut replica, (PEER, INCARNATION), 2);
    assert_eq!((incoming.rows_behind, incoming.has_unknown_rows), (2, true));
}

#[test]
fn a_message_with_only_known_entries_makes_no_progress() {
    let (mut gossip, replica) = cluster();
    let rows = &replica.causality.rows;
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    assert!(!incoming.made_no_progress(), "a message without entries should not count as making no progress");
    incoming.begin_chunk();
    gossip.end_chunk(&mut incoming, rows, None, 3);
    assert!(incoming.made_no_progress());
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    incoming.begin_chunk();
    gossip.record_merge(
        &mut incoming,
        Outcome::News,
        Lane::Push,
        DotRange { row: OWN_ROW, from: 0, to: 1, source: Some(PEER) },
    );
    gossip.end_chunk(&mut incoming, rows, None, 3);
    incoming.refuse();
    assert!(!incoming.made_no_progress());
}

#[test]
fn a_change_in_the_senders_epoch_implies_all_earlier_ones() {
    let (mut gossip, mut replica) = cluster();
    let mut row = |node, epoch| {
        let row = replica.open(node, epoch).unwrap();
        replica.merge(Dot { row, seq: 1 }, &Entry::bare(Arg::Int(i64::from(row.0))));
        replica.close(row).unwrap()
    };
    let (present, past, other) = (row(PEER, INCARNATION), row(PEER, INCARNATION - 1), row(OTHER, INCARNATION));
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    for row in [present, past, other] {
        incoming.begin_chunk();
        gossip.end_chunk(&mut incoming, &replica.causality.rows, Some(row), 7);
    }
    assert_eq!([present, past, other].map(|row| gossip.known_frontier(PEER, row)), [7, 0, 0]);
}

#[test]
fn frontiers_from_a_stale_incarnation_are_ignored() {
    let (mut gossip, replica) = cluster();
    let present = gossip.begin_message(PEER, INCARNATION, NOW);
    gossip.record_frontier(&present, OWN_ROW, 4);
    assert_eq!(gossip.reported_frontier(&present, OWN_ROW), 4);
    let mut old = gossip.begin_message(PEER, INCARNATION - 1, NOW);
    assert!(old.is_old() && !old.must_record_digest());
    assert_eq!(gossip.reported_frontier(&old, OWN_ROW), 0);
    gossip.end_chunk(&mut old, &replica.causality.rows, Some(OWN_ROW), 9);
    assert_eq!(gossip.known_frontier(PEER, OWN_ROW), 4);
    gossip.end_stale_message(&old);
    assert!(gossip.is_waiting(), "a notification to the peer should be queued");
}

#[test]
fn a_digest_is_learned_once_and_searched_32_times() {
    let (mut gossip, _) = cluster();
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    assert!(incoming.must_record_digest() && !incoming.must_record_digest());
    assert_eq!((0..100).filter(|_| incoming.may_search_digest()).count(), MAX_DIGEST_SCANS as usize);
}

#[test]
fn a_repair_starts_on_the_second_state_mismatch() {
    let (mut gossip, mut replica) = cluster();
    change(&mut replica, 1);
    let other = Sum { state: 7, ..replica.sum() };
    let begins = [1, 2, 3].map(|number| {
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let decoded = decoded(&gossip, other, number);
        gossip.end_message(incoming, Lane::Push, &decoded, false, &replica).repair_begins
    });
    assert_eq!(begins, [false, true, false]);
}

#[test]
fn a_peers_full_row_table_is_reported_only_on_change() {
    let (mut gossip, replica) = cluster();
    let changes = [(1, true), (2, true), (3, false)].map(|(number, no_row)| {
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let decoded = Header {
            refuses: if no_row { Refuses::Row } else { Refuses::Nothing },
            ..decoded(&gossip, replica.sum(), number)
        };
        gossip.end_message(incoming, Lane::Push, &decoded, false, &replica).is_without_row
    });
    assert_eq!(changes, [Some(true), None, Some(false)]);
}

#[test]
fn a_different_view_revokes_agreement() {
    for (view, sum, agrees) in
        [(Some(7), true, false), (None, true, true), (None, false, false), (Some(7), false, false)]
    {
        let (mut gossip, mut replica) = cluster();
        change(&mut replica, 1);
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let equal = decoded(&gossip, replica.sum(), 1);
        gossip.end_message(incoming, Lane::Push, &equal, false, &replica);
        assert!(gossip.agreement().contains(PEER));
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let other = if sum { replica.sum() } else { Sum { state: 7, ..replica.sum() } };
        let later = Header { view, ..decoded(&gossip, other, 2) };
        gossip.end_message(incoming, Lane::Push, &later, false, &replica);
        assert_eq!(gossip.agreement().contains(PEER), agrees, "{view:?} {sum}");
    }
}

#[test]
fn an_unconfirmed_view_counts_as_lost_after_500_ms() {
    let (mut gossip, replica) = cluster();
    let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    let first = decoded(&gossip, replica.sum(), 1);
    gossip.end_message(incoming, Lane::Push, &first, false, &replica);
    gossip.record_incarnation(OTHER, 9, NOW);
    gossip.shared.peers.record_view_sent(PEER, gossip.view_name(), NOW);
    for (number, later_ms, untold) in [(2, 500, false), (3, 501, true)] {
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW.plus_ms(later_ms));
        let other = Header { view: Some(7), ..decoded(&gossip, replica.sum(), number) };
        gossip.end_message(incoming, Lane::Push, &other, false, &replica);
        assert_eq!(gossip.needs_view(PEER), untold, "{later_ms}");
    }
}

#[test]
fn each_chunk_is_classified_as_known_or_new_separately() {
    let (mut gossip, replica) = cluster();
    let rows = &replica.causality.rows;
    let mut incoming = gossip.begin_message(PEER, INCARNATION, NOW);
    incoming.begin_chunk();
    gossip.record_merge(
        &mut incoming,
        Outcome::News,
        Lane::Push,
        DotRange { row: OWN_ROW, from: 0, to: 1, source: Some(PEER) },
    );
    gossip.end_chunk(&mut incoming, rows, None, 1);
    assert_eq!(incoming.duplicate_version, None);
    incoming.begin_chunk();
    gossip.end_chunk(&mut incoming, rows, None, 3);
    assert_eq!(incoming.duplicate_version, Some(u64::MAX));
}

#[test]
fn a_vector_is_kept_only_for_the_current_incarnation() {
    let (mut gossip, _) = cluster();
    gossip.record_incarnation(PEER, INCARNATION, NOW);
    assert!(gossip.begin_message(PEER, INCARNATION - 1, NOW).is_old());
    assert_eq!(gossip.shared.peers.vector(PEER), None);
    let _ = gossip.begin_message(PEER, INCARNATION, NOW);
    assert_eq!(gossip.shared.peers.vector(PEER), Some(&[][..]));
}

/// The difference is in a row that digests omit because all members seemed to have it.
#[test]
fn two_unexplained_vector_mismatches_reset_the_recorded_vector() {
    let (mut gossip, mut replica) = cluster();
    change(&mut replica, 1);
    let other = Sum { vector: 7, ..replica.sum() };
    let known = [replica.sum(), other, other].map(|sum| {
        let incoming = gossip.begin_message(PEER, INCARNATION, NOW);
        let decoded = decoded(&gossip, sum, 1);
        gossip.end_message(incoming, Lane::Push, &decoded, false, &replica);
        gossip.known_frontier(PEER, OWN_ROW)
    });
    assert_eq!(known, [1, 1, 0]);
}
