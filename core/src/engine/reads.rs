//! Counts stale reads of the key-value store: those that missed a write or deletion which was made before them.
//!
//! The node keeps its latest reads in a ring. When a write arrives, its timestamp shows which reads of its key missed
//! it. Any other read is either known to be fresh, or *unjudged*, for one of three reasons:
//!
//! - An earlier write may still be on its way. The node knows otherwise only once all members have agreed on a state
//!   with a later write.
//! - A write that is superseded on its way never arrives, as happens to most writes during a partition. The node learns
//!   only that its dot was *skipped*, and neither its key nor its time.
//! - The read has left the ring before the node could judge it.
//!
//! This module must never modify the store.

use super::Engine;
use crate::causality::{Dot, Entry, Row, RowId};
use crate::id::Value;
use crate::replicated::{LwwMap, Product, Replicated as _};
use crate::storage::{Buf, Limits, Storage};

/// Maximum number of reads that are kept. A lower limit on keys reduces it.
const READS_KEPT: usize = 1 << 16;

/// How many reads a node has answered, and what it knows about them. The true number of stale reads is between `stale`
/// and `stale + unjudged`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadCounts {
    pub all: u64,
    pub stale: u64,
    pub unjudged: u64,
}

/// What the writes that are known so far mean for a read.
#[derive(Clone, Copy, Debug)]
enum Finding {
    /// No write is newer than what the read returned.
    Current,
    /// All newer writes were made after the read. This is the timestamp of the first.
    Replaced {
        at_us: u64,
    },
    Stale,
}

/// One read. All times are on the hybrid clock.
#[derive(Clone, Copy, Debug)]
struct Read {
    /// The upper half of the key's hash. The whole hash selects the bucket.
    key: u32,
    /// The low bits of the number of the previous read in the same bucket.
    previous: u32,
    at_us: u64,
    /// The timestamp of the value or tombstone that the read found; 0 if there was none.
    found_us: u64,
    finding: Finding,
    /// All dots that were skipped since this read were made after this time. That is not maintained for dots which are
    /// known to be younger than the read.
    skipped_after_us: u64,
}

/// The latest write up to a row's frontier. The row's later dots were made after it.
#[derive(Clone, Copy, Debug, Default)]
struct LatestWrite {
    /// Identifies the row, because another one may reuse its index.
    row: u64,
    stamp_us: u64,
}

/// The latest reads of the store, indexed by key.
#[derive(Clone)]
pub(crate) struct Reads<S: Storage> {
    /// The latest reads. They are numbered from 1.
    ring: S::PerKey<Read>,
    /// For each bucket, the low bits of the number of its latest read. A full ring has one read per bucket.
    buckets: S::PerKey<u32>,
    latest_writes: S::PerRow<LatestWrite>,
    /// The timestamp of the newest known write.
    newest_us: u64,
    /// Every write up to this timestamp has arrived, or was skipped.
    complete_us: u64,
    /// `unjudged` counts only the reads that have left the ring.
    counts: ReadCounts,
}

opaque_debug!(impl[S: Storage] Reads<S>, "Reads");

impl<S: Product> Engine<S> {
    /// Returns a key's slot and tracks the read.
    pub(crate) fn read(&mut self, key: Value<'_>) -> Option<u32> {
        let complete_us = self.reads.as_deref().map(|reads| self.complete_us(reads));
        let map = &self.replica.store.map;
        let slot = map.find(key);

        if let Some((reads, complete_us)) = self.reads.as_deref_mut().zip(complete_us) {
            let found_us = slot.and_then(|at| map.outline(at)).map_or(0, |(_, _, stamp_us)| stamp_us);
            reads.complete_us = complete_us;
            reads.record(key.hash(), found_us, self.replica.causality.clock.read());
        }
        slot
    }

    /// The timestamp up to which this node has seen all writes. A member that has agreed on a state stamps its later
    /// writes after all in that state.
    fn complete_us(&self, reads: &Reads<S>) -> u64 {
        if !self.gossip.has_peers() {
            self.replica.causality.clock.read()
        } else if self.is_settled() {
            reads.newest_us
        } else {
            reads.complete_us
        }
    }

    /// The tracker, unless there has been no read for a change to affect.
    #[inline(always)]
    fn reads_in_use(&mut self) -> Option<&mut Reads<S>> {
        self.reads.as_deref_mut().filter(|reads| LwwMap::<S>::IS_THERE && reads.counts.all > 0)
    }

    /// Checks the reads of `key` against a write or deletion.
    #[inline]
    pub(super) fn judge_reads(&mut self, key: Value<'_>, stamp_us: u64) {
        if let Some(reads) = self.reads_in_use() {
            reads.judge(key.hash(), stamp_us);
        }
    }

    /// [`Engine::judge_reads`], if `entry` is a write or deletion. `dot` is given for a peer's entry.
    #[inline]
    pub(super) fn judge_reads_by_entry(&mut self, entry: &Entry<'_>, dot: Option<Dot>) {
        if self.reads_in_use().is_none() || !LwwMap::<S>::owns(entry.tag) {
            return;
        }

        // In both writes and deletions, the key is the first argument and the timestamp is the last.
        let [key, .., stamp] = entry.args() else { return };
        let Some((key, stamp_us)) = key.as_value().zip(stamp.as_unsigned()) else { return };
        self.judge_reads(key, stamp_us);

        if let Some((reads, dot)) = self.reads.as_deref_mut().zip(dot) {
            reads.record_write(dot, self.replica.causality.rows.get(dot.row), stamp_us);
        }
    }

    /// Records a skip that may have added dots to a row, given the row `before` it.
    pub(super) fn record_skip_for_reads(&mut self, row: RowId, before: &Row) {
        let dots = |row: &Row| row.frontier + row.beyond().count() as u64;
        if self.reads_in_use().is_some()
            && dots(self.replica.causality.rows.get(row)) > dots(before)
            && let Some(reads) = self.reads.as_deref_mut()
        {
            reads.record_skip(reads.latest_write_us(row, before));
        }
    }

    /// O(reads kept · log(reads kept)).
    pub(crate) fn read_counts(&self) -> ReadCounts {
        self.reads.as_deref().map(|reads| reads.counts(self.complete_us(reads))).unwrap_or_default()
    }
}

impl<S: Storage> Reads<S> {
    /// Creates an empty tracker. Call [`Reads::init`] next.
    #[inline(always)]
    pub(super) fn uninit(limits: &Limits) -> Self {
        Self {
            ring: S::PerKey::with_limit(limits.keys.min(READS_KEPT)),
            buckets: S::PerKey::with_limit(limits.keys.min(READS_KEPT)),
            latest_writes: S::PerRow::with_limit(limits.rows),
            newest_us: 0,
            complete_us: 0,
            counts: ReadCounts::default(),
        }
    }

    /// Initializes the buckets in place.
    pub(super) fn init(&mut self, limits: &Limits) {
        self.buckets.fill_to(limits.keys.min(READS_KEPT), 0);
    }

    /// The index in the ring of the read that has `age` later ones.
    fn index(&self, age: usize) -> Option<usize> {
        let number = self.counts.all.checked_sub(age as u64 + 1).filter(|_| age < self.ring.len())?;
        Some(number.checked_rem(self.buckets.len() as u64)? as usize)
    }

    fn get(&self, age: usize) -> Option<&Read> {
        self.ring.get(self.index(age)?)
    }

    fn get_mut(&mut self, age: usize) -> Option<&mut Read> {
        let index = self.index(age)?;
        self.ring.get_mut(index)
    }

    fn bucket(&mut self, hash: u64) -> Option<&mut u32> {
        let index = hash.checked_rem(self.buckets.len() as u64)?;
        self.buckets.get_mut(index as usize)
    }

    /// Adds a read, which replaces the oldest one of a full ring.
    fn record(&mut self, hash: u64, found_us: u64, at_us: u64) {
        let is_oldest_lost = self.ring.len() == self.buckets.len()
            && self.ring.len().checked_sub(1).is_some_and(|oldest| self.is_unjudged(oldest, self.complete_us));
        self.counts.unjudged += u64::from(is_oldest_lost);
        self.counts.all += 1;

        let number = self.counts.all;
        let Some(latest) = self.bucket(hash) else { return };
        let previous = core::mem::replace(latest, number as u32);

        let key = (hash >> 32) as u32;
        let read = Read { key, previous, at_us, found_us, finding: Finding::Current, skipped_after_us: u64::MAX };
        let index = (number - 1) % self.buckets.len() as u64;
        if let Some(place) = self.ring.grown_to(index as usize, read) {
            *place = read;
        }
    }

    /// Updates the findings for the reads of a key. O(reads of the key since its previous write).
    #[inline(never)]
    fn judge(&mut self, hash: u64, stamp_us: u64) {
        self.newest_us = self.newest_us.max(stamp_us);

        let latest = self.counts.all as u32;
        let age_of = |number: u32| latest.wrapping_sub(number) as usize;
        let mut next = self.bucket(hash).map(|number| age_of(*number));
        while let Some(age) = next
            && let Some(read) = self.get_mut(age)
        {
            // The numbers wrap, so only a growing age ensures that the walk ends.
            next = Some(age_of(read.previous)).filter(|older| *older > age);
            if read.key != (hash >> 32) as u32 || read.found_us >= stamp_us {
                continue;
            }

            let has_missed_write = stamp_us < read.at_us;
            match read.finding {
                Finding::Stale if has_missed_write => {}
                _ if has_missed_write => {
                    read.finding = Finding::Stale;
                    self.counts.stale += 1;
                }
                // An earlier write has already settled this read and all older ones.
                Finding::Stale => break,
                Finding::Replaced { at_us } if at_us <= stamp_us => break,
                Finding::Current | Finding::Replaced { .. } => read.finding = Finding::Replaced { at_us: stamp_us },
            }
        }
    }

    /// Records a peer's write, given its `row` after the merge.
    fn record_write(&mut self, dot: Dot, row: &Row, stamp_us: u64) {
        if dot.seq == row.frontier
            && let Some(latest) = self.latest_writes.grown_to(dot.row.at(), LatestWrite::default())
        {
            *latest = LatestWrite { row: row.term(1), stamp_us };
        }
    }

    /// A time before all dots beyond the frontier of `row`.
    fn latest_write_us(&self, id: RowId, row: &Row) -> u64 {
        let latest = self.latest_writes.get(id.at()).filter(|latest| latest.row == row.term(1));
        latest.map_or(0, |latest| latest.stamp_us).max(self.complete_us)
    }

    /// Records that dots were skipped which were made after `after_us`. O(reads since then), but repeating it is O(1).
    fn record_skip(&mut self, after_us: u64) {
        for age in 0..self.ring.len() {
            match self.get_mut(age) {
                Some(read) if after_us < read.at_us.min(read.skipped_after_us) => read.skipped_after_us = after_us,
                Some(_) | None => break,
            }
        }
    }

    /// Whether the read of this age is not known to be stale, but may be. O(log(reads kept)).
    fn is_unjudged(&self, age: usize, complete_us: u64) -> bool {
        let Some(read) = self.get(age) else { return false };
        match read.finding {
            Finding::Stale => false,
            _ if read.at_us > complete_us => true,
            Finding::Current => false,
            // A write of this key can be skipped only after the write that supersedes it.
            Finding::Replaced { at_us } => {
                self.last_read_until(at_us).is_some_and(|last| last.skipped_after_us < read.at_us)
            }
        }
    }

    /// The latest read that is not after `until_us`.
    fn last_read_until(&self, until_us: u64) -> Option<&Read> {
        let (newer, older) = self.ring.split_at_checked(self.index(0)? + 1)?;
        [newer, older].into_iter().find_map(|reads| {
            let count = reads.partition_point(|read| read.at_us <= until_us);
            reads.get(count.checked_sub(1)?)
        })
    }

    fn counts(&self, complete_us: u64) -> ReadCounts {
        let in_ring = (0..self.ring.len()).filter(|age| self.is_unjudged(*age, complete_us)).count();
        ReadCounts { unjudged: self.counts.unjudged + in_ring as u64, ..self.counts }
    }
}
