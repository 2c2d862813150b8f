//! Snapshots of this node's own version vector at a few earlier moments.
//!
//! A peer that was sent everything is assumed to hold what this node held at that moment. All peers of a flush share
//! one snapshot. So a root keeps a few vectors and one number per peer, not one vector per peer.

use crate::causality::Rows;
use crate::gossip::policy::SNAPSHOTS;
use crate::storage::{Buf, Storage};

/// The latest few snapshots. When the snapshot of a peer is forgotten, the peer is assumed to hold only what it has
/// shown, and is sent some entries twice.
#[derive(Clone)]
pub(super) struct Snapshots<S: Storage> {
    frontiers: S::PerRow<[u64; SNAPSHOTS]>,
    /// The digest in short of each snapshot.
    sums: [u64; SNAPSHOTS],
    /// Which snapshots have the dormant rows as well.
    all: [bool; SNAPSHOTS],
    /// The number of the latest snapshot, counted from 1.
    latest: u32,
}

impl<S: Storage> Snapshots<S> {
    #[inline(always)]
    pub(super) fn new(rows: usize) -> Self {
        Self { frontiers: S::PerRow::with_limit(rows), sums: [0; SNAPSHOTS], all: [true; SNAPSHOTS], latest: 0 }
    }

    pub(super) fn frontiers(&self) -> &[[u64; SNAPSHOTS]] {
        &self.frontiers
    }

    /// The place at which a snapshot is kept, or `None` if it is forgotten.
    pub(super) fn place(&self, number: u32) -> Option<usize> {
        let kept = number > 0 && number <= self.latest && self.latest - number < SNAPSHOTS as u32;
        kept.then_some(number as usize % SNAPSHOTS)
    }

    /// Whether a snapshot is of the digest `sum`.
    pub(super) fn is_of(&self, number: u32, sum: u64) -> bool {
        self.place(number).is_some_and(|at| self.sums[at] == sum)
    }

    /// The number of the snapshot of the present vector. It is taken if there is none. Rows that rest are in it if `all` says so: a peer that
    /// holds them needs no assumption about them. O(rows).
    pub(super) fn take(&mut self, sum: u64, rows: &Rows<S>, all: bool) -> u32 {
        let oldest = self.latest.saturating_sub(SNAPSHOTS as u32 - 1).max(1);
        let taken = (oldest..=self.latest).rev().find(|number| self.is_of(*number, sum));
        let number = taken.unwrap_or_else(|| self.begin(sum));
        let at = number as usize % SNAPSHOTS;
        if taken.is_none() || S::MEMBERS_CHANGE && all && !self.all[at] {
            if S::MEMBERS_CHANGE {
                self.all[at] = all || rows.dormant() == 0;
            }
            rows.awake(all).for_each(|(id, row)| self.put(at, id.at(), row.frontier));
        }
        number
    }

    /// Takes a snapshot of a vector that a peer has shown. Returns its number.
    pub(super) fn take_over(&mut self, vector: &[u64]) -> u32 {
        let number = self.begin(0);
        let at = number as usize % SNAPSHOTS;
        if S::MEMBERS_CHANGE {
            self.all[at] = true;
        }
        self.frontiers.iter_mut().for_each(|frontiers| frontiers[at] = 0);
        for (row, frontier) in vector.iter().enumerate() {
            self.put(at, row, *frontier);
        }
        number
    }

    /// Begins a snapshot in place of the oldest one. Returns its number.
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
    fn one_state_takes_one_snapshot_and_the_fifth_replaces_the_first() {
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
    fn a_snapshot_of_what_a_peer_has_shown_is_of_no_state() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        snapshots.take(7, &rows(3), false);
        let number = snapshots.take_over(&[4, 7]);
        let at = snapshots.place(number).unwrap();
        assert_eq!([snapshots.frontiers()[0][at], snapshots.frontiers()[1][at]], [4, 7]);
        assert!((1..100).all(|sum| !snapshots.is_of(number, sum)));
    }

    #[test]
    fn a_snapshot_holds_nothing_of_the_one_that_it_replaces() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        for _ in 0..SNAPSHOTS {
            snapshots.take_over(&[4, 7]);
        }
        let number = snapshots.take_over(&[5]);
        let at = snapshots.place(number).unwrap();
        assert_eq!([snapshots.frontiers()[0][at], snapshots.frontiers()[1][at]], [5, 0]);
    }

    #[test]
    fn however_many_were_taken_the_latest_four_are_kept() {
        let mut snapshots = Snapshots::<Small>::new(Small::LIMITS.rows);
        for latest in 0..20_u32 {
            let kept: std::vec::Vec<u32> = (0..25).filter(|number| snapshots.place(*number).is_some()).collect();
            let expected: std::vec::Vec<u32> = (1..=latest).skip(latest.saturating_sub(4) as usize).collect();
            assert_eq!(kept, expected);
            snapshots.take_over(&[u64::from(latest)]);
        }
    }
}
