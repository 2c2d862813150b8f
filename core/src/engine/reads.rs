//! Detects stale reads of the key-value store. A read turns out to be stale when a write arrives that was made before
//! it.
//!
//! This module only tracks recent reads. It must never modify the store.

use super::Engine;
use crate::causality::Entry;
use crate::id::Value;
use crate::replicated::{LwwMap, Product, Replicated as _};
use crate::storage::{Buf, Limits, Part as _, Storage};

/// Number of reads tracked per key.
const READS_PER_KEY: usize = 2;
/// Number of reads of missing keys that are tracked, over all keys.
const TRACKED_MISSES: usize = 32;

/// A read that may still turn out to be stale. All zeros means an unused record, because the operating system provides
/// zeroed memory without touching it.
type Read = [u64; 2];
/// Index of the read's time, in microseconds on the hybrid clock.
const AT_US: usize = 0;
/// Index of the timestamp of the value that was read; 0 if the key was missing.
const SAW_US: usize = 1;

/// Whether the read should have seen a write with timestamp `stamp_us`. Returns true at most once per read.
fn detect_stale(read: &mut Read, stamp_us: u64) -> bool {
    let stale = read[SAW_US] < stamp_us && stamp_us < read[AT_US];
    if stale {
        read[AT_US] = 0;
    }
    stale
}

/// Counts reads of the store and how many were stale. Tracks the last 2 reads of each key and the last 32 reads of
/// missing keys.
#[derive(Clone)]
pub struct StaleReads<S: Storage> {
    /// The reads of each slot of the store, latest first.
    kept: S::PerKey<[Read; READS_PER_KEY]>,
    /// Reads of missing keys, each with the key's hash.
    misses: Option<S::Keyed<[(u64, Read); TRACKED_MISSES]>>,
    missed: usize,
    reads: u64,
    stale: u64,
}

names_itself!(impl[S: Storage] StaleReads<S>, "StaleReads");

impl<S: Product> Engine<S> {
    /// Returns a key's slot and tracks the read. The read counts as stale if a write arrives later that was made before
    /// the read and is newer than the value in the slot.
    pub(crate) fn read(&mut self, key: Value<'_>) -> Option<u32> {
        let map = &self.replica.store.map;
        let found = map.find(key);
        if let Some(reads) = self.reads.as_deref_mut() {
            reads.read(map, key, found, self.replica.causality.clock.read());
        }
        found
    }

    /// Checks tracked reads against a merged entry that was made elsewhere or earlier: see [`StaleReads::arrived`].
    #[inline]
    pub(crate) fn detect_stale_reads(&mut self, entry: &Entry<'_>) {
        if let Some(reads) = self.reads.as_deref_mut() {
            reads.arrived(&self.replica.store.map, entry);
        }
    }
}

impl<S: Storage> StaleReads<S> {
    /// Creates an empty tracker. Call [`StaleReads::fill`] next.
    #[inline(always)]
    pub(super) fn unfilled(limits: &Limits) -> Self {
        const NOTHING: [(u64, Read); TRACKED_MISSES] = [(0, [0; 2]); TRACKED_MISSES];
        Self { kept: S::PerKey::with_limit(limits.keys), misses: S::Keyed::new(NOTHING), missed: 0, reads: 0, stale: 0 }
    }

    /// Initializes the per-slot table in place.
    pub(super) fn fill(&mut self, limits: &Limits) {
        self.kept.fill_to(limits.keys, [[0; 2]; READS_PER_KEY]);
    }

    /// Tracks a read of `slot` at `now_us` on the hybrid clock. O(1).
    fn read(&mut self, map: &LwwMap<S>, key: Value<'_>, slot: Option<u32>, now_us: u64) {
        self.reads += 1;
        let shown = slot.and_then(|at| Some((self.kept.get_mut(at as usize)?, map.outline(at)?)));
        match shown {
            // Drop the older of the two reads.
            Some(([latest, before], (_, _, stamp_us))) => *before = core::mem::replace(latest, [now_us, stamp_us]),
            None => {
                if let Some(misses) = &mut self.misses {
                    misses[self.missed % TRACKED_MISSES] = (key.hash(), [now_us, 0]);
                }
                self.missed += 1;
            }
        }
    }

    /// Counts the reads that a merged write makes stale. O(1), with no lookup if there have been no reads.
    #[inline]
    fn arrived(&mut self, map: &LwwMap<S>, entry: &Entry<'_>) {
        if LwwMap::<S>::IS_THERE && self.reads > 0 && LwwMap::<S>::owns(entry.tag) {
            self.count_stale(map, entry);
        }
    }

    #[inline(never)]
    fn count_stale(&mut self, map: &LwwMap<S>, entry: &Entry<'_>) {
        // In both writes and deletions, the key is the first argument and the timestamp is the last.
        let [key, .., stamp] = entry.args() else { return };
        let Some((key, stamp_us)) = key.as_value().zip(stamp.as_unsigned()) else { return };
        let hash = key.hash();
        let kept = map.find(key).and_then(|at| self.kept.get_mut(at as usize));
        let misses = self
            .misses
            .iter_mut()
            .flat_map(|misses| &mut **misses)
            .filter(|miss| miss.0 == hash)
            .map(|miss| &mut miss.1);
        let stale =
            kept.into_iter().flatten().chain(misses).filter_map(|read| detect_stale(read, stamp_us).then_some(()));
        self.stale += stale.count() as u64;
    }

    /// Clears the reads of a freed slot, which another key may reuse.
    pub(super) fn freed(&mut self, slot: u32) {
        // Clearing an unused record would make its page resident.
        if let Some(reads) = self.kept.get_mut(slot as usize).filter(|reads| reads[0] != [0; 2]) {
            *reads = [[0; 2]; READS_PER_KEY];
        }
    }

    /// The number of reads, and how many of them are known to have been stale.
    #[must_use]
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.reads, self.stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::{Dot, RowId};
    use crate::replicated::{Outcome, Replica};
    use crate::storage::Tiny;
    use std::vec::Vec;

    /// A test node that tracks its clients' reads, and receives a peer's writes in the row `other`.
    struct Reader {
        replica: Replica<Tiny>,
        reads: StaleReads<Tiny>,
        other: RowId,
        seq: u64,
    }

    impl Reader {
        fn new() -> Self {
            let mut replica = Replica::new(&Tiny::LIMITS, 0);
            replica.causality.members.set("b", ["a", "b"].into_iter()).unwrap();
            replica.begin(5).unwrap();
            let a = replica.causality.members.find("a").unwrap();
            let other = replica.causality.rows.find_or_add(a, 7, "a").unwrap();
            let mut reads = StaleReads::unfilled(&Tiny::LIMITS);
            reads.fill(&Tiny::LIMITS);
            Self { replica, reads, other, seq: 0 }
        }

        /// Merges a write from the other node.
        fn write(&mut self, key: i64, stamp_us: u64) -> Outcome {
            self.seq += 1;
            let entry = LwwMap::<Tiny>::write(Value::Int(key), Value::Int(self.seq.cast_signed()), stamp_us);
            let outcome = self.replica.merge(Dot { row: self.other, seq: self.seq }, &entry);
            self.reads.arrived(&self.replica.store.map, &entry);
            outcome
        }

        /// Reads a key as a client. Returns whether the key exists.
        fn read(&mut self, key: i64, now_us: u64) -> bool {
            let map = &self.replica.store.map;
            let found = map.find(Value::Int(key));
            self.reads.read(map, Value::Int(key), found, now_us);
            found.is_some()
        }
    }

    #[test]
    fn stale_reads_are_counted_once() {
        let mut reader = Reader::new();
        // Reads of missing keys.
        assert!(!reader.read(1, 100) && !reader.read(1, 100) && !reader.read(2, 100));
        assert_eq!(reader.write(1, 100), Outcome::News);
        assert_eq!(reader.reads.counts(), (3, 0), "a write of the same moment");
        assert_eq!(reader.write(1, 40), Outcome::Covered);
        assert_eq!(reader.reads.counts(), (3, 2));
        assert_eq!(reader.write(1, 50), Outcome::Covered);
        assert_eq!(reader.reads.counts(), (3, 2), "each read counts once");
        // For an existing key, the last two reads are tracked.
        assert!([200, 210, 220].map(|now| reader.read(1, now)).iter().all(|found| *found));
        assert_eq!(reader.write(1, 100), Outcome::Covered);
        assert_eq!(reader.reads.counts(), (6, 2), "a write that is not newer than what was seen");
        assert_eq!(reader.write(1, 205), Outcome::News);
        assert_eq!(
            reader.reads.counts(),
            (6, 4),
            "the reads at 210 and 220 are later than the write and did not see it"
        );
        assert_eq!(reader.write(1, 220), Outcome::News);
        assert_eq!(reader.reads.counts(), (6, 4));
    }

    #[test]
    fn last_32_reads_of_missing_keys_are_tracked() {
        let mut reader = Reader::new();
        assert!(!reader.read(2, 1_000));
        for key in 10..43 {
            assert!(!reader.read(key, 1_000));
        }
        // The reads of keys 2 and 10 are no longer tracked.
        let counted: Vec<_> = [2, 10, 11, 12, 41].map(|key| (reader.write(key, 60), reader.reads.counts().1)).into();
        assert_eq!(counted, [0, 0, 1, 2, 3].map(|stale| (Outcome::News, stale)));
        assert_eq!(reader.reads.counts().0, 34);
    }
}
