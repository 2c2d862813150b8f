//! *Dormant* rows: rows of past epochs that all members have. Messages omit them, so the cost of a message does not
//! grow with the number of departed nodes or past epochs.

use crate::storage::{Buf, Storage};

/// The set of dormant rows. It allocates nothing until the first row becomes dormant.
#[derive(Clone)]
pub(super) struct Dormant<S: Storage> {
    /// One bit per row, up to the last row that was ever dormant.
    words: S::Changing<u64>,
    count: usize,
    rows: u32,
    /// How many times a row has become dormant, plus one.
    version: u32,
}

impl<S: Storage> Dormant<S> {
    #[inline(always)]
    pub(super) fn new(rows: usize) -> Self {
        Self { words: S::Changing::with_limit(0), count: 0, rows: rows as u32, version: 1 }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn version(&self) -> u32 {
        self.version
    }

    pub(super) fn contains(&self, row: usize) -> bool {
        self.words.get(row / 64).is_some_and(|word| word & 1 << (row % 64) != 0)
    }

    /// Returns the first row at or after `at` that is not dormant.
    #[inline]
    pub(super) fn next_awake(&self, at: usize) -> usize {
        let mut word = at / 64;
        let mut bits_before_start = !(u64::MAX << (at % 64));
        while let Some(dormant) = self.words.get(word) {
            let awake = !(dormant | bits_before_start);
            if awake != 0 {
                return 64 * word + awake.trailing_zeros() as usize;
            }
            word += 1;
            bits_before_start = 0;
        }
        at.max(64 * word)
    }

    /// Marks a row as dormant. The row must not be dormant already.
    pub(super) fn insert(&mut self, row: usize) {
        if self.words.is_empty() {
            self.words = S::Changing::with_limit(self.rows.div_ceil(64) as usize);
        }
        if let Some(word) = self.words.grown_to(row / 64, 0) {
            *word |= 1 << (row % 64);
            self.count += 1;
            self.version = self.version.wrapping_add(1).max(1);
        }
    }

    /// Wakes a row, if it is dormant.
    #[inline]
    pub(super) fn wake(&mut self, row: usize) {
        if let Some(word) = self.words.get_mut(row / 64) {
            let bit = 1 << (row % 64);
            self.count -= usize::from(*word & bit != 0);
            *word &= !bit;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Heap;
    use std::vec::Vec;

    #[test]
    fn dormant_rows_are_skipped() {
        let mut dormant = Dormant::<Heap>::new(300);
        let rest: Vec<usize> = (0..200).filter(|row| row % 67 > 2).collect();
        for row in &rest {
            dormant.insert(*row);
        }

        let awake = |dormant: &Dormant<Heap>| -> Vec<usize> {
            let first = dormant.next_awake(0);
            std::iter::successors(Some(first), |row| Some(dormant.next_awake(row + 1)))
                .take_while(|row| *row < 210)
                .collect()
        };
        assert_eq!(
            (dormant.count(), awake(&dormant)),
            (rest.len(), (0..210).filter(|row| !rest.contains(row)).collect())
        );

        for row in rest.iter().chain(&[1, 299]) {
            dormant.wake(*row);
        }
        assert_eq!((dormant.count(), awake(&dormant)), (0, (0..210).collect()));
    }
}
