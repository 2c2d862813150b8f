//! Key expiry with the plain map, where an expired key is deleted like any other key.
//!
//! Each node measures the TTL on its monotonic clock from the moment it saw the write. After a restart, `age.rs` can
//! shorten that. The writer deletes the key first. The other nodes follow one at a time, starting a second later. The
//! deletion has the timestamp of the expired write, so a late deletion cannot remove a renewed key.

use super::age::Evidence;
use super::spent::Remains;
use crate::causality::RowId;
use crate::engine::Engine;
use crate::id::{NodeIndex, Value};
use crate::replicated::{Change, Expiring, LwwMap, Product, Replica};
use crate::storage::{Buf, Limits, Scratch as _, Storage, Text};
use crate::time::{Instant, Now};

/// Minimum interval between scans for new writes. A key may expire late by up to twice this interval.
const SCAN_INTERVAL_MS: u64 = 250;
/// While a scan waits for news of the members, the pause before the next one doubles up to this.
const RESCAN_INTERVAL_MAX_MS: u64 = 16_000;
/// Extra delay before the first node other than the writer deletes a key. Each further node adds [`STAGGER_MS`].
const NON_WRITER_DELAY_MS: u64 = 1_000;
const STAGGER_MS: u64 = 200;
/// Nodes of this rank or higher all use the same delay.
const STAGGER_RANK_MAX: u32 = 20;
/// Delay before retrying a deletion that was rejected or is waiting for the disk.
const DELETE_RETRY_INTERVAL_MS: u64 = 1_000;
/// Maximum number of keys deleted per call.
const DELETE_BATCH_SIZE: usize = 1_000;

const NEVER: Instant = Instant::from_micros(u64::MAX);

/// A slot of the store as of the last scan.
#[derive(Clone, Copy, Debug)]
struct ScannedSlot {
    stamp_us: u64,
    /// When to delete the key.
    due: Instant,
}

/// Expiry deadlines for a member on fixed storage: see [`Member::expire`](crate::Member::expire). Uses 16 bytes per key
/// of the storage. A member on the heap tracks deadlines itself.
#[derive(Clone)]
pub struct Expiry<S: Storage> {
    seen: S::PerKey<ScannedSlot>,
    /// The earliest deadline.
    due: Instant,
    /// When the next scan is due; `None` if there are no new writes.
    next_scan: Option<Instant>,
    last_scan: Instant,
    /// The pause before a scan that waits for news of the members.
    rescan_ms: u64,
    /// The time of the first scan, and the earliest time of day that the wall clock has since implied for it.
    started: Option<(Instant, u64)>,
}

opaque_debug!(impl[S: Storage] Expiry<S>, "Expiry");

impl<S: Storage> Expiry<S> {
    /// Creates an empty table for a member with these limits.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            seen: S::PerKey::with_limit(limits.keys),
            due: NEVER,
            next_scan: None,
            last_scan: Instant::ZERO,
            rescan_ms: SCAN_INTERVAL_MS,
            started: None,
        }
    }
}

impl<S: Product> Expiry<S> {
    /// Makes space for `slots` slots. Returns false if the memory is not available.
    pub(crate) fn try_grow(&mut self, slots: usize) -> bool {
        self.seen.try_grow(slots)
    }

    fn next_timeout(&self) -> Instant {
        self.next_scan.unwrap_or(NEVER).min(self.due)
    }

    /// Computes deadlines for the keys written since the last scan. O(keys).
    fn scan(&mut self, replica: &Replica<S>, now: Instant) {
        self.due = NEVER;

        for at in 0..replica.store.map.slots() {
            let Some((row, stamp_us)) = replica.store.map.written(at) else { continue };
            if self.seen.len() <= at as usize {
                let Ok(()) = self.seen.push(ScannedSlot { stamp_us: 0, due: NEVER }) else { return };
            }

            let Some(seen) = self.seen.get_mut(at as usize) else { return };
            if seen.stamp_us != stamp_us {
                let value = replica.store.map.slot(at).and_then(|(_, value, _)| value);
                let due = value.and_then(Expiring::of).map_or(NEVER, |expiring| {
                    let node = replica.causality.rows.get(row).node;
                    now.plus_ms(u64::from(expiring.ttl_s) * 1_000 + delete_delay_ms(replica, node))
                });
                *seen = ScannedSlot { stamp_us, due };
            }
            self.due = self.due.min(seen.due);
        }
    }

    /// Brings forward the deadlines of the writes that are known to precede this process. Returns whether news of the
    /// members could bring one further forward. O(keys), plus O(members) for each run of such writes in one row.
    fn apply_ages(&mut self, engine: &Engine<S>, now: Instant) -> bool {
        let replica = &engine.replica;
        let Some(wall_us) = replica.causality.clock.wall_us() else { return false };
        let (started_at, started_us) = self.started.unwrap_or((now, wall_us));
        let elapsed_us = now.as_micros().saturating_sub(started_at.as_micros());

        // A jump forward is ignored, because it would add to every age. A jump back moves the start too, or the writes
        // after the jump would seem to precede this process, and to be as old as the jump is long.
        let started_us = started_us.min(wall_us.saturating_sub(elapsed_us));
        self.started = Some((started_at, started_us));
        let clock_us = started_us.saturating_add(elapsed_us);

        let mut may_learn_more = false;
        let mut cached: Option<(RowId, Evidence)> = None;
        let older = self.seen.iter_mut().zip(0..).filter(|(seen, _)| seen.due != NEVER && seen.stamp_us < started_us);
        for (seen, at) in older {
            let Some((row, _)) = replica.store.map.written(at) else { continue };
            let Some(expiring) = replica.store.map.slot(at).and_then(|(_, value, _)| Expiring::of(value?)) else {
                continue;
            };
            let of_row = cached.filter(|(cached_row, _)| *cached_row == row);
            let (_, evidence) = of_row.unwrap_or_else(|| (row, engine.evidence_of_age(row, clock_us)));
            cached = Some((row, evidence));

            may_learn_more |= evidence.possible_us > evidence.proven_us.max(seen.stamp_us);
            let Some(age_us) = evidence.proven_us.checked_sub(seen.stamp_us) else { continue };
            let remaining_ms = (u64::from(expiring.ttl_s) * 1_000).saturating_sub(age_us / 1_000);
            let delay_ms = delete_delay_ms(replica, replica.causality.rows.get(row).node);
            seen.due = seen.due.min(now.plus_ms(remaining_ms + delay_ms));
            self.due = self.due.min(seen.due);
        }
        may_learn_more
    }

    /// Schedules a scan, although there may be no new writes.
    fn schedule_rescan(&mut self, now: Instant) {
        self.next_scan = Some(now.plus_ms(self.rescan_ms));
        self.rescan_ms = RESCAN_INTERVAL_MAX_MS.min(2 * self.rescan_ms);
    }
}

/// How long this node waits for other nodes to delete an expired key first.
fn delete_delay_ms<S: Product>(replica: &Replica<S>, writer: NodeIndex) -> u64 {
    let members = &replica.causality.members;
    if writer == members.me() {
        return 0;
    }

    let rank = members.ranks().rank(members.me()).unwrap_or(0);
    NON_WRITER_DELAY_MS + STAGGER_MS * u64::from(rank.min(STAGGER_RANK_MAX))
}

/// Copies a key into an empty buffer. Returns `None` if it does not fit.
fn copy_key<'b>(key: Value<'_>, buffer: &'b mut impl Text) -> Option<Value<'b>> {
    let text = match key {
        Value::Int(int) => return Some(Value::Int(int)),
        Value::Text(text) => text,
    };

    for char in text.chars() {
        let fits = buffer.push(char);
        if !fits {
            return None;
        }
    }
    Some(Value::Text(buffer.as_str()))
}

impl<S: Product> Engine<S> {
    /// Schedules a scan if a value with a TTL has been written.
    #[inline]
    pub(crate) fn schedule_expiry_scan(&mut self, now: Instant) {
        let Some(expiry) = self.plain.expiry.as_deref_mut() else { return };

        let has_new_ttl = self.replica.store.map.take_expiring_news();
        if !has_new_ttl {
            return;
        }

        let next_scan = expiry.last_scan.plus_ms(SCAN_INTERVAL_MS).max(now);
        if expiry.next_scan.is_none_or(|scheduled| next_scan < scheduled) {
            expiry.next_scan = Some(next_scan);
            self.gossip.schedule_expiry(expiry.next_timeout());
        }
    }

    /// Deletes expired keys, if the engine has its own [`Expiry`] and a deadline or scan is due.
    pub(crate) fn delete_expired_keys(&mut self, now: Now) {
        if self.plain.expiry.as_deref().is_none_or(|expiry| expiry.next_timeout() > now.at) {
            return;
        }

        let Some(mut expiry) = self.plain.expiry.take() else { return };
        self.expire_with(&mut expiry, now.at);
        self.gossip.schedule_expiry(expiry.next_timeout());
        self.plain.expiry = Some(expiry);

        // A node without peers needs no tombstones.
        self.purge_tombstones();
    }

    /// Scans for new writes and deletes expired keys. O(keys).
    pub(crate) fn expire_with(&mut self, expiry: &mut Expiry<S>, now: Instant) {
        // With the keyspace, a renewal leaves the value's timestamp unchanged, so this would delete renewed keys.
        if self.uses_keyspace() {
            return;
        }

        expiry.next_scan = None;
        expiry.last_scan = now;
        expiry.scan(&self.replica, now);
        let may_learn_more = expiry.apply_ages(self, now);
        let remains = if S::ADJUSTABLE { self.delete_spent_parts(now) } else { Remains::Nothing };
        if remains == Remains::More {
            expiry.next_scan = Some(now.plus_ms(1));
        } else if may_learn_more || remains == Remains::Waiting {
            expiry.schedule_rescan(now);
        } else {
            expiry.rescan_ms = SCAN_INTERVAL_MS;
        }
        if expiry.due > now {
            return;
        }

        let due = expiry.seen.iter_mut().zip(0..).filter(|(seen, _)| seen.due <= now);
        for (seen, at) in due.take(DELETE_BATCH_SIZE) {
            let is_gone = self.delete_expired(at, seen.stamp_us, now);
            seen.due = if is_gone { NEVER } else { now.plus_ms(DELETE_RETRY_INTERVAL_MS) };
        }

        expiry.due = expiry.seen.iter().map(|seen| seen.due).min().unwrap_or(NEVER);
    }

    /// Deletes the key in a slot if its value still has the timestamp `stamp_us`. Returns false if a retry is needed.
    fn delete_expired(&mut self, at: u32, stamp_us: u64, now: Instant) -> bool {
        let stores_value = |map: &LwwMap<S>| {
            map.slot(at).is_some_and(|(_, value, written_us)| value.is_some() && written_us == stamp_us)
        };
        let mut scratch = self.scratch.lend();
        let [buffer, ..] = scratch.as_mut();
        buffer.clear();

        // The key is copied, because the deletion changes the map that it borrows from.
        let map = &self.replica.store.map;
        let key = match map.slot(at) {
            Some((key, ..)) if stores_value(map) => copy_key(key, buffer),
            Some(_) | None => None,
        };
        if let Some(key) = key {
            // The deletion may be rejected or staged, so the slot is checked again below.
            let _ = self.change(&Change::Entry(LwwMap::<S>::delete(key, stamp_us)), now);
        }

        self.scratch.give_back(scratch);
        !stores_value(&self.replica.store.map)
    }
}
