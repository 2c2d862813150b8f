//! Counts stale reads of the key-value store: those that missed a write which was made before them.
//!
//! When such a write arrives, its timestamp shows which reads missed it. A write that is superseded on its way never
//! arrives, as happens to most writes during a partition. The node then learns only its dot, so the reads that missed
//! it are estimated: if a third of all changes never arrived, neither did the newest write for a third of the reads.
//! The estimate covers only values that were later replaced, because no other key can have had a superseded write.
//!
//! This module must never modify the store.

use super::Engine;
use crate::causality::{Entry, Row, RowId, Rows};
use crate::id::Value;
use crate::replicated::{LwwMap, Product, Replicated as _};
use crate::storage::{Buf, Limits, Part as _, Storage};

/// Number of reads of missing keys that are tracked, over all keys.
const TRACKED_MISSES: usize = 32;

/// The reads of one value: their number, the value's timestamp, and the times of the first and the last read on the
/// hybrid clock. It is an array, because the operating system provides zeroed arrays without touching their memory.
type Reads = [u64; 4];
/// A read of a missing key: the key's hash, and the time. A time of 0 marks an unused record.
type Miss = [u64; 2];

/// Counts reads of the store and how many were stale. Tracks the reads of each key's current value, and the last 32
/// reads of missing keys.
#[derive(Clone)]
pub(crate) struct StaleReads<S: Storage> {
    by_slot: S::PerKey<Reads>,
    misses: Option<S::Keyed<[Miss; TRACKED_MISSES]>>,
    /// The number of reads of missing keys so far, which selects the next record of `misses`.
    missed: usize,
    reads: u64,
    /// Reads that missed a write which arrived later.
    stale: u64,
    /// The other reads of values that have been replaced.
    replaced: u64,
    /// The dots that this node had seen at the first read.
    earlier_dots: u64,
    /// The dots since the first read whose entries never arrived.
    skipped_dots: u64,
}

opaque_debug!(impl[S: Storage] StaleReads<S>, "StaleReads");

/// The number of a row's dots that this node has seen.
fn dots(row: &Row) -> u64 {
    row.frontier + row.beyond().count() as u64
}

fn all_dots<S: Storage>(rows: &Rows<S>) -> u64 {
    rows.iter().map(|(_, row)| dots(row)).fold(0, u64::saturating_add)
}

impl<S: Product> Engine<S> {
    /// Returns a key's slot and tracks the read.
    pub(crate) fn read(&mut self, key: Value<'_>) -> Option<u32> {
        let map = &self.replica.store.map;
        let found = map.find(key);

        if let Some(reads) = self.reads.as_deref_mut() {
            if reads.reads == 0 {
                reads.earlier_dots = all_dots(&self.replica.causality.rows);
            }
            reads.read(map, key, found, self.replica.causality.clock.read());
        }
        found
    }

    /// Checks tracked reads against a merged entry that was made elsewhere or earlier: see [`StaleReads::check_write`].
    #[inline]
    pub(crate) fn detect_stale_reads(&mut self, entry: &Entry<'_>) {
        if let Some(reads) = self.reads.as_deref_mut() {
            reads.check_write(&self.replica.store.map, entry);
        }
    }

    /// Counts the dots that a skip has added to a row, given the row `before` it.
    pub(super) fn count_skipped_dots(&mut self, row: RowId, before: &Row) {
        if let Some(reads) = self.reads.as_deref_mut().filter(|reads| reads.reads > 0) {
            let added = dots(self.replica.causality.rows.get(row)).saturating_sub(dots(before));
            reads.skipped_dots = reads.skipped_dots.saturating_add(added);
        }
    }

    /// The number of reads, and an estimate of how many were stale. O(rows).
    pub(crate) fn read_counts(&self) -> (u64, u64) {
        let Some(reads) = self.reads.as_deref() else { return (0, 0) };

        let dots = all_dots(&self.replica.causality.rows).saturating_sub(reads.earlier_dots);
        let unseen = reads.replaced.saturating_mul(reads.skipped_dots) / dots.max(reads.skipped_dots).max(1);
        (reads.reads, reads.stale + unseen)
    }
}

impl<S: Storage> StaleReads<S> {
    /// Creates an empty tracker. Call [`StaleReads::init`] next.
    #[inline(always)]
    pub(super) fn uninit(limits: &Limits) -> Self {
        Self {
            by_slot: S::PerKey::with_limit(limits.keys),
            misses: S::Keyed::new([[0; 2]; TRACKED_MISSES]),
            missed: 0,
            reads: 0,
            stale: 0,
            replaced: 0,
            earlier_dots: 0,
            skipped_dots: 0,
        }
    }

    /// Initializes the per-slot table in place.
    pub(super) fn init(&mut self, limits: &Limits) {
        self.by_slot.fill_to(limits.keys, [0; 4]);
    }

    /// Extends the per-slot table to `slots`. Returns false if the memory is not available.
    pub(super) fn try_grow(&mut self, slots: usize) -> bool {
        let has_grown = self.by_slot.try_grow(slots);
        if has_grown && let Some(last) = slots.checked_sub(1) {
            self.by_slot.grown_to(last, [0; 4]);
        }
        has_grown
    }

    /// Tracks a read of `slot` at `now_us` on the hybrid clock. O(1).
    fn read(&mut self, map: &LwwMap<S>, key: Value<'_>, slot: Option<u32>, now_us: u64) {
        self.reads += 1;

        match slot.and_then(|at| Some((self.by_slot.get_mut(at as usize)?, map.outline(at)?))) {
            Some(([count, value_us, first_us, last_us], (_, _, stamp_us))) => {
                let is_first_read_of_value = *count == 0 || *value_us != stamp_us;
                if is_first_read_of_value {
                    self.replaced += *count;
                    *count = 0;
                    *value_us = stamp_us;
                    *first_us = now_us;
                }
                *count += 1;
                *last_us = now_us;
            }
            None => {
                if let Some(misses) = &mut self.misses {
                    misses[self.missed % TRACKED_MISSES] = [key.hash(), now_us];
                }
                self.missed += 1;
            }
        }
    }

    /// Counts the reads that a merged write makes stale. O(1), with no lookup if there have been no reads.
    #[inline]
    fn check_write(&mut self, map: &LwwMap<S>, entry: &Entry<'_>) {
        if LwwMap::<S>::IS_THERE && self.reads > 0 && LwwMap::<S>::owns(entry.tag) {
            self.count_stale(map, entry);
        }
    }

    #[inline(never)]
    fn count_stale(&mut self, map: &LwwMap<S>, entry: &Entry<'_>) {
        // In both writes and deletions, the key is the first argument and the timestamp is the last.
        let [key, .., stamp] = entry.args() else { return };
        let Some(key) = key.as_value() else { return };
        let Some(stamp_us) = stamp.as_unsigned() else { return };

        self.count_stale_misses(key, stamp_us);
        if let Some(slot) = map.find(key) {
            self.count_stale_hits(slot, stamp_us);
        }
    }

    /// Counts the reads that did not find `key`, although it was written earlier, at `stamp_us`.
    #[inline]
    fn count_stale_misses(&mut self, key: Value<'_>, stamp_us: u64) {
        let hash = key.hash();
        for [missed_hash, read_us] in self.misses.iter_mut().flat_map(|misses| &mut **misses) {
            if *missed_hash == hash && stamp_us < *read_us {
                *read_us = 0;
                self.stale += 1;
            }
        }
    }

    /// Counts the reads of a slot that returned an older value after a write at `stamp_us`.
    #[inline]
    fn count_stale_hits(&mut self, slot: u32, stamp_us: u64) {
        let Some(reads) = self.by_slot.get_mut(slot as usize) else { return };
        let [count, value_us, first_us, last_us] = *reads;
        if count == 0 || value_us >= stamp_us {
            return;
        }

        let reads_before_write = match stamp_us.checked_sub(first_us) {
            None => 0,
            Some(_) if stamp_us >= last_us => count,
            // The reads between the first and the last are assumed to be evenly spaced.
            Some(elapsed_us) => 1 + (count - 1).saturating_mul(elapsed_us) / (last_us - first_us),
        };
        self.stale += count - reads_before_write;
        self.replaced += reads_before_write;
        *reads = [0; 4];
    }

    /// Clears the reads of a freed slot, which another key may reuse.
    pub(crate) fn clear_slot(&mut self, slot: u32) {
        // Clearing an unused record would make its page resident.
        if let Some([count, ..]) = self.by_slot.get_mut(slot as usize).filter(|[count, ..]| *count > 0) {
            *count = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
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
            let mut reads = StaleReads::uninit(&Tiny::LIMITS);
            reads.init(&Tiny::LIMITS);
            Self { replica, reads, other, seq: 0 }
        }

        fn counts(&self) -> (u64, u64) {
            (self.reads.reads, self.reads.stale)
        }

        /// Merges a write from the other node.
        fn write(&mut self, key: i64, stamp_us: u64) -> Outcome {
            self.seq += 1;
            let entry = LwwMap::<Tiny>::write(Value::Int(key), Value::Int(self.seq.cast_signed()), stamp_us);
            let outcome = self.replica.merge(Dot { row: self.other, seq: self.seq }, &entry);
            self.reads.check_write(&self.replica.store.map, &entry);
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
        assert_eq!(reader.counts(), (3, 0), "a write with the same timestamp should not make a read stale");
        assert_eq!(reader.write(1, 40), Outcome::Covered);
        assert_eq!(reader.counts(), (3, 2));
        assert_eq!(reader.write(1, 50), Outcome::Covered);
        assert_eq!(reader.counts(), (3, 2), "each stale read should be counted once");

        // Reads of an existing key.
        assert!([200, 210, 220].map(|now| reader.read(1, now)).iter().all(|found| *found));
        assert_eq!(reader.write(1, 100), Outcome::Covered);
        assert_eq!(reader.counts(), (6, 2), "a write no newer than the value read should not make a read stale");
        assert_eq!(reader.write(1, 205), Outcome::News);
        assert_eq!(reader.counts(), (6, 4), "the reads at 210 and 220 missed the write and should count as stale");
        assert_eq!(reader.write(1, 220), Outcome::News);
        assert_eq!(reader.counts(), (6, 4));
    }

    #[test]
    fn all_reads_of_a_value_after_a_missed_write_are_stale() {
        let mut reader = Reader::new();
        reader.write(1, 1);
        assert!((1..=1_000).all(|step| reader.read(1, 10 * step)));
        reader.write(1, 2_505);
        assert_eq!(reader.counts(), (1_000, 750));
    }

    #[test]
    fn last_32_reads_of_missing_keys_are_tracked() {
        let mut reader = Reader::new();
        assert!(!reader.read(2, 1_000));
        for key in 10..43 {
            assert!(!reader.read(key, 1_000));
        }
        // The reads of keys 2 and 10 are no longer tracked.
        let counted: Vec<_> = [2, 10, 11, 12, 41].map(|key| (reader.write(key, 60), reader.counts().1)).into();
        assert_eq!(counted, [0, 0, 1, 2, 3].map(|stale| (Outcome::News, stale)));
        assert_eq!(reader.counts().0, 34);
    }
}
