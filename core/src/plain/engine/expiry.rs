//! Key expiry with the plain map, where an expired key is deleted like any other key.
//!
//! Each node keeps its own deadlines (`plain/deadlines.rs`). The writer deletes the key first. The other nodes follow one
//! at a time, starting a second later. The deletion has the timestamp of the expired write, so a late deletion cannot
//! remove a renewed key.

use super::spent::Remains;
use super::uptime::ClockLog;
use crate::engine::Engine;
use crate::id::{NodeIndex, Value};
use crate::plain::deadlines::{Deadlines, NEVER};
use crate::replicated::{Change, LwwMap, Product, Replica};
use crate::storage::{Limits, Part as _, Scratch as _, Storage, Text};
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
/// The pause between two attempts to confirm the downtime.
const DOWNTIME_RETRY_INTERVAL_MS: u64 = 1_000;
/// Maximum number of keys deleted per call.
const DELETE_BATCH_SIZE: usize = 1_000;

/// Expiry deadlines for a member on fixed storage: see [`Member::expire`](crate::Member::expire). Uses 16 bytes per key
/// of the storage. A member on the heap tracks deadlines itself.
#[derive(Clone)]
pub struct Expiry<S: Storage> {
    pub(crate) deadlines: Deadlines<S>,
    /// When the next key is to be deleted.
    due: Instant,
    /// When the next scan is due; `None` if there are no new writes.
    next_scan: Option<Instant>,
    last_scan: Instant,
    /// The pause before a scan that waits for news of the members.
    rescan_ms: u64,
    /// `None` on fixed storage.
    pub(super) clock_log: Option<S::Chosen<ClockLog>>,
}

opaque_debug!(impl[S: Storage] Expiry<S>, "Expiry");

impl<S: Storage> Expiry<S> {
    /// Creates an empty table for a member with these limits.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            deadlines: Deadlines::new(limits),
            due: NEVER,
            next_scan: None,
            last_scan: Instant::ZERO,
            rescan_ms: SCAN_INTERVAL_MS,
            clock_log: S::Chosen::new(ClockLog::NEW),
        }
    }

    /// Whether the last scan has found a key with a TTL.
    #[inline(always)]
    pub(crate) fn has_deadlines(&self) -> bool {
        self.due != NEVER
    }

    fn next_timeout(&self) -> Instant {
        let log_due = self.clock_log.as_deref().filter(|_| self.has_deadlines()).map_or(NEVER, |log| log.due);
        self.next_scan.unwrap_or(NEVER).min(self.due).min(log_due)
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
        self.expire_and_log(&mut expiry, now.at);
        self.gossip.schedule_expiry(expiry.next_timeout());
        self.plain.expiry = Some(expiry);

        // A node without peers needs no tombstones.
        self.purge_tombstones();
    }

    /// Like [`Engine::expire_with`], and keeps the deadlines in the log.
    fn expire_and_log(&mut self, expiry: &mut Expiry<S>, now: Instant) {
        let Some(mut log) = expiry.clock_log.take() else { return };
        let awaits_peers = self.credit_downtime(&mut expiry.deadlines, &mut log, now);
        self.expire_with(expiry, now);

        if expiry.has_deadlines() {
            self.log_uptime(&mut expiry.deadlines, &mut log, now);
            if awaits_peers {
                expiry.next_scan.get_or_insert(now.plus_ms(DOWNTIME_RETRY_INTERVAL_MS));
            }
        }
        expiry.clock_log = Some(log);
    }

    /// Scans for new writes and deletes expired keys. O(keys), but on the heap only those with a TTL or a name.
    pub(crate) fn expire_with(&mut self, expiry: &mut Expiry<S>, now: Instant) {
        // With the keyspace, a renewal leaves the value's timestamp unchanged, so this would delete renewed keys.
        if self.uses_keyspace() {
            return;
        }

        expiry.next_scan = None;
        expiry.last_scan = now;
        match if S::ADJUSTABLE { self.delete_spent_parts(now) } else { Remains::Nothing } {
            Remains::More => expiry.next_scan = Some(now.plus_ms(1)),
            Remains::Waiting => expiry.schedule_rescan(now),
            Remains::Nothing => expiry.rescan_ms = SCAN_INTERVAL_MS,
        }

        expiry.due = NEVER;
        let mut deletions_left = DELETE_BATCH_SIZE;
        let mut from = 0;
        while let Some(at) = self.replica.store.map.next_watched(from) {
            from = at + 1;
            let map = &mut self.replica.store.map;
            let Some((row, stamp_us)) = map.written(at) else { continue };
            let Some(deadline) = expiry.deadlines.update(map, at, stamp_us, now) else {
                map.unwatch_if_deleted(at);
                continue;
            };

            let writer = self.replica.causality.rows.get(row).node;
            let mut due = deadline.at.plus_ms(delete_delay_ms(&self.replica, writer));
            if due <= now && deletions_left > 0 {
                let is_gone = self.delete_expired(at, stamp_us, now);
                deletions_left -= 1;
                due = if is_gone { NEVER } else { now.plus_ms(DELETE_RETRY_INTERVAL_MS) };
                deadline.at = due;
            }
            expiry.due = expiry.due.min(due);
        }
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
