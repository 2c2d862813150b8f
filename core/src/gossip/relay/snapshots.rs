//! A few recent snapshots of this node's version vector.
//!
//! A peer that was sent a complete delta is assumed to have everything this node had at that time. All receivers of a
//! flush share one snapshot, so a root stores a few vectors and one number per peer instead of one vector per peer.

use crate::causality::Rows;
use crate::gossip::policy::SNAPSHOTS;
use crate::storage::{Buf, Storage};

/// A ring of the latest snapshots. Once a peer's snapshot is overwritten, the peer is assumed to have only what it has
/// reported, and may receive some entries twice.
#[derive(Clone)]
pub(super) struct Snapshots<S: Storage> {
    frontiers: S::PerRow<[u64; SNAPSHOTS]>,
    /// The short digest of each snapshot.
    sums: [u64; SNAPSHOTS],
    /// Whether each snapshot includes the dormant rows.
    has_dormant: [bool; SNAPSHOTS],
    /// The number of the latest snapshot, counted from 1.
    latest: u32,
}

impl<S: Storage> Snapshots<S> {
    #[inline(always)]
    pub(super) fn new(rows: usize) -> Self {
        Self { frontiers: S::PerRow::with_limit(rows), sums: [0; SNAPSHOTS], has_dormant: [true; SNAPSHOTS], latest: 0 }
    }

    pub(super) fn frontiers(&self) -> &[[u64; SNAPSHOTS]] {
        &self.frontiers
    }

    /// The index of a snapshot in the ring, or `None` if it has been overwritten.
    pub(super) fn place(&self, number: u32) -> Option<usize> {
        let kept = number > 0 && number <= self.latest && self.latest - number < SNAPSHOTS as u32;
        kept.then_some(number as usize % SNAPSHOTS)
    }

    /// Whether snapshot `number` has the short digest `sum`.
    pub(super) fn is_of(&self, number: u32, sum: u64) -> bool {
        self.place(number).is_some_and(|at| self.sums[at] == sum)
    }

    /// Returns the number of the snapshot of the current vector, creating the snapshot if necessary. Dormant rows are
    /// included only on request, because a peer that has them needs no assumption about them. O(rows).
    pub(super) fn take(&mut self, sum: u64, rows: &Rows<S>, needs_dormant: bool) -> u32 {
        let oldest = self.latest.saturating_sub(SNAPSHOTS as u32 - 1).max(1);
        let existing = (oldest..=self.latest).rev().find(|number| self.is_of(*number, sum));
        let number = match existing {
            Some(number) => number,
            None => self.begin(sum),
        };

        let at = number as usize % SNAPSHOTS;
        let is_missing_dormant = S::MEMBERS_CHANGE && needs_dormant && !self.has_dormant[at];
        if existing.is_none() || is_missing_dormant {
            if S::MEMBERS_CHANGE {
                self.has_dormant[at] = needs_dormant || rows.dormant() == 0;
            }
            rows.awake(needs_dormant).for_each(|(id, row)| self.put(at, id.at(), row.frontier));
        }
        number
    }

    /// The number of the snapshot that [`Snapshots::take`] would overwrite for `sum`, if any.
    pub(super) fn overwritten_by(&self, sum: u64) -> Option<u32> {
        let oldest = self.latest.checked_sub(SNAPSHOTS as u32)? + 1;
        (oldest..=self.latest).all(|number| !self.is_of(number, sum)).then_some(oldest)
    }

    /// Makes the oldest snapshot of a full ring the latest, and returns its new number. Both numbers map to one slot.
    pub(super) fn renew_oldest(&mut self) -> Option<u32> {
        self.latest = self.latest.checked_add(1)?;
        Some(self.latest)
    }

    /// Stores a vector reported by a peer as a snapshot, and returns its number.
    pub(super) fn take_over(&mut self, vector: &[u64]) -> u32 {
        let number = self.begin(0);
        let at = number as usize % SNAPSHOTS;
        if S::MEMBERS_CHANGE {
            self.has_dormant[at] = true;
        }

        self.frontiers.iter_mut().for_each(|frontiers| frontiers[at] = 0);
        for (row, frontier) in vector.iter().enumerate() {
            self.put(at, row, *frontier);
        }
        number
    }

    /// Reuses the oldest slot for a new snapshot, and returns its number.
    fn begin(&mut self, sum: u64) -> u32 {
        self.latest = self.latest.wrapping_add(1).max(1);
        self.sums[self.latest as usize % SNAPSHOTS] = sum;
        self.latest
    }

    fn put(&mut self, at: usize, row: usize, frontier: u64) {
        if let Some(frontiers) = self.frontiers.grown_to(row, [0; SNAPSHOTS]) {
            frontiers[at] = frontier;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::{Dot, RowId};
    use crate::gossip::bench::rows;
    use crate::storage::Small;

    const ROW: RowId = RowId(1);

    fn change(rows: &mut Rows<Small>) {
        rows.mark(Dot { row: ROW, seq: rows.get(ROW).frontier + 1 });
    }

    #[test]
    fn snapshots_are_per_state_and_the_fifth_replaces_the_first() {
        let mut rows = rows(3);
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        for sum in 1..=5 {
            change(&mut rows);
            assert_eq!(snapshots.take(sum, &rows, false), sum as u32);
            assert_eq!(snapshots.take(sum, &rows, false), sum as u32);
        }
        let kept: std::vec::Vec<_> = (0..=6).map(|number| snapshots.place(number).is_some()).collect();
        assert_eq!(kept, [false, false, true, true, true, true, false]);
        let frontier = |number| snapshots.frontiers()[ROW.at()][snapshots.place(number).unwrap()];
        assert_eq!([frontier(2), frontier(5)], [2, 5]);
        assert!(snapshots.is_of(5, 5) && !snapshots.is_of(4, 5));
    }

    #[test]
    fn a_snapshot_of_a_peers_vector_matches_no_digest() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        snapshots.take(7, &rows(3), false);
        let number = snapshots.take_over(&[4, 7]);
        let at = snapshots.place(number).unwrap();
        assert_eq!([snapshots.frontiers()[0][at], snapshots.frontiers()[1][at]], [4, 7]);
        assert!((1..100).all(|sum| !snapshots.is_of(number, sum)));
    }

    #[test]
    fn a_reused_snapshot_slot_is_cleared() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        for _ in 0..SNAPSHOTS {
            snapshots.take_over(&[4, 7]);
        }
        let number = snapshots.take_over(&[5]);
        let at = snapshots.place(number).unwrap();
        assert_eq!([snapshots.frontiers()[0][at], snapshots.frontiers()[1][at]], [5, 0]);
    }

    #[test]
    fn the_latest_four_snapshots_are_kept() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        for latest in 0..20_u32 {
            let kept: std::vec::Vec<u32> = (0..25).filter(|number| snapshots.place(*number).is_some()).collect();
            let expected: std::vec::Vec<u32> = (1..=latest).skip(latest.saturating_sub(4) as usize).collect();
            assert_eq!(kept, expected);
            snapshots.take_over(&[u64::from(latest)]);
        }
    }
}
