//! The slots that the plain map's scans for expired keys and spent counter parts have to visit.
//!
//! Most slots of a large map are kept tombstones or ordinary keys, and each deadline causes a scan.

use super::LwwMap;
use crate::storage::{Buf as _, Storage};

const SLOTS_PER_WORD: usize = u64::BITS as usize;

/// One bit per slot. A write sets it, and only a scan clears it, because the scan also has to drop the slot's deadline.
#[derive(Clone)]
pub(crate) struct Watched<S: Storage> {
    words: S::PerKey<u64>,
}

/// The index of a slot's word, and its bit in that word.
const fn position(at: u32) -> (usize, u64) {
    (at as usize / SLOTS_PER_WORD, 1 << (at as usize % SLOTS_PER_WORD))
}

impl<S: Storage> Watched<S> {
    pub(super) fn new(keys: usize) -> Self {
        Self { words: S::PerKey::with_limit(keys.div_ceil(SLOTS_PER_WORD)) }
    }

    /// See [`Buf::try_grow`](crate::storage::Buf::try_grow).
    pub(super) fn try_grow(&mut self, keys: usize) -> bool {
        self.words.try_grow(keys.div_ceil(SLOTS_PER_WORD))
    }

    pub(super) fn insert(&mut self, at: u32) {
        let (index, bit) = position(at);
        if let Some(word) = self.words.grown_to(index, 0) {
            *word |= bit;
        }
    }

    fn remove(&mut self, at: u32) {
        let (index, bit) = position(at);
        if let Some(word) = self.words.get_mut(index) {
            *word &= !bit;
        }
    }

    fn first_from(&self, from: u32) -> Option<u32> {
        let (mut index, bit) = position(from);
        let mut word = self.words.get(index)? & !(bit - 1);
        while word == 0 {
            index += 1;
            word = *self.words.get(index)?;
        }
        Some((index * SLOTS_PER_WORD) as u32 + word.trailing_zeros())
    }
}

impl<S: Storage> LwwMap<S> {
    /// The first slot from `from` on that may have a deadline, or store a counter's offset. On fixed storage, that is
    /// any slot.
    #[inline]
    pub(crate) fn next_watched(&self, from: u32) -> Option<u32> {
        match self.reserved.as_deref() {
            Some(reserved) => reserved.watched.first_from(from),
            None => (from < self.slots()).then_some(from),
        }
    }

    /// Leaves a slot that has no deadline out of later scans, if its key is deleted.
    #[inline]
    pub(crate) fn unwatch_if_deleted(&mut self, at: u32) {
        let is_deleted = !self.has_value(at);
        if is_deleted && let Some(reserved) = self.reserved.as_deref_mut() {
            reserved.watched.remove(at);
        }
    }
}
