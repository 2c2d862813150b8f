//! The deadlines of the plain map's keys, and how messages and the log state them.
//!
//! In memory, a deadline is a time on the monotonic clock. A message states the remaining time. The log states a time on
//! the *uptime* clock, which runs only while a process does, so a restart by itself makes a key late and never early.

use crate::causality::Entry;
use crate::id::Value;
use crate::replicated::map::Decoded;
use crate::replicated::{Expiring, LwwMap, Replicated};
use crate::storage::{Buf, HeapFlag, Limits, Part as _, Storage};
use crate::time::Instant;

/// A message states the remaining time of a write only from this age on, so that fresh writes cost no extra bytes.
const STATED_AGE_MS: u64 = 1_000;

pub(crate) const NEVER: Instant = Instant::from_micros(u64::MAX);

/// The deadline of the write in a slot of the map.
#[derive(Clone)]
pub(crate) struct Deadline<S: Storage> {
    stamp_us: u64,
    pub(crate) at: Instant,
    /// Whether the deadline comes from the log, and so does not include the downtime before this start.
    is_recovered: HeapFlag<S>,
}

impl<S: Storage> Deadline<S> {
    const NONE: Self = Self { stamp_us: 0, at: NEVER, is_recovered: HeapFlag::OFF };
}

/// The uptime was `started_us` at `started_at`. During recovery, that is the last logged uptime.
#[derive(Clone, Copy)]
pub(crate) struct Uptime {
    pub(crate) started_at: Instant,
    started_us: u64,
}

impl Uptime {
    pub(crate) fn at(self, instant: Instant) -> u64 {
        self.started_us.saturating_add(instant.as_micros().saturating_sub(self.started_at.as_micros()))
    }
}

/// A stored write with a TTL.
struct ExpiringWrite {
    slot: usize,
    stamp_us: u64,
    ttl_ms: u64,
}

impl ExpiringWrite {
    /// `None` unless the entry has a TTL, and is the latest change of its key.
    fn of<S: Storage>(map: &LwwMap<S>, entry: &Entry<'_>) -> Option<Self> {
        if !<LwwMap<S> as Replicated<S>>::owns(entry.tag) {
            return None;
        }

        let Decoded { key, value, stamp_us } = Decoded::of(entry)?;
        let ttl_ms = ttl_ms(value?)?;
        let slot = map.find(key)?;
        (map.slot(slot)? == (key, value, stamp_us)).then_some(Self { slot: slot as usize, stamp_us, ttl_ms })
    }
}

/// The plain map measures TTLs in whole seconds.
fn ttl_ms(value: Value<'_>) -> Option<u64> {
    Expiring::of(value).map(|expiring| u64::from(expiring.ttl_s) * 1_000)
}

#[derive(Clone)]
pub(crate) struct Deadlines<S: Storage> {
    slots: S::PerKey<Deadline<S>>,
    /// Present once the log has a clock.
    uptime: Option<S::Chosen<Uptime>>,
}

impl<S: Storage> Deadlines<S> {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { slots: S::PerKey::with_limit(limits.keys), uptime: None }
    }

    /// Makes space for `slots` slots. Returns false if the memory is not available.
    pub(crate) fn try_grow(&mut self, slots: usize) -> bool {
        self.slots.try_grow(slots)
    }

    /// The deadline of the write with this timestamp in a slot. If the write is new, its TTL begins now.
    pub(crate) fn update(&mut self, map: &LwwMap<S>, at: u32, stamp_us: u64, now: Instant) -> Option<&mut Deadline<S>> {
        let deadline = self.slots.grown_to(at as usize, Deadline::NONE)?;
        if deadline.stamp_us != stamp_us {
            let ttl_ms = map.slot(at).and_then(|(_, value, _)| ttl_ms(value?));
            *deadline = Deadline { stamp_us, at: ttl_ms.map_or(NEVER, |ms| now.plus_ms(ms)), ..Deadline::NONE };
        }
        (deadline.at != NEVER).then_some(deadline)
    }

    /// The time until an entry expires, unless it is so new that its TTL says the same.
    #[inline(never)]
    pub(crate) fn remaining_ms(&self, map: &LwwMap<S>, entry: &Entry<'_>, now: Instant) -> Option<u64> {
        let write = ExpiringWrite::of(map, entry)?;
        // Rounded up, because a key must not expire early.
        let remaining_ms = self.get(&write)?.as_micros().saturating_sub(now.as_micros()).div_ceil(1_000);
        (remaining_ms + STATED_AGE_MS <= write.ttl_ms).then_some(remaining_ms)
    }

    /// Takes a peer's remaining time for an entry that has just been merged, unless this node has its own deadline.
    pub(crate) fn adopt(&mut self, map: &LwwMap<S>, entry: &Entry<'_>, remaining_ms: u64, now: Instant) {
        if let Some(write) = ExpiringWrite::of(map, entry).filter(|write| self.get(write).is_none()) {
            self.set(&write, now.plus_ms(remaining_ms.min(write.ttl_ms)), HeapFlag::OFF);
        }
    }

    pub(crate) fn uptime(&self) -> Option<Uptime> {
        self.uptime.as_deref().copied()
    }

    /// Sets the uptime at `now`. Recovery calls this for each clock record.
    pub(crate) fn set_uptime(&mut self, uptime_us: u64, now: Instant) {
        self.uptime = S::Chosen::new(Uptime { started_at: now, started_us: uptime_us });
    }

    /// The deadline of an entry on the uptime clock.
    pub(crate) fn logged_us(&self, map: &LwwMap<S>, entry: &Entry<'_>) -> Option<u64> {
        Some(self.uptime()?.at(self.get(&ExpiringWrite::of(map, entry)?)?))
    }

    /// Restores the deadline of an entry that recovery has just merged. An entry without one was new in its batch. Until
    /// [`Deadlines::resume`], the deadlines are on the uptime clock.
    pub(crate) fn recover(&mut self, map: &LwwMap<S>, entry: &Entry<'_>, logged_us: Option<u64>) {
        let Some(uptime) = self.uptime() else { return };
        let Some(write) = ExpiringWrite::of(map, entry) else { return };

        let whole_ttl = Instant::from_micros(uptime.started_us).plus_ms(write.ttl_ms);
        let deadline = logged_us.map(Instant::from_micros).or(self.get(&write));
        self.set(&write, deadline.unwrap_or(whole_ttl), HeapFlag::new(true));
    }

    /// Ends the recovery of a log whose last uptime is `uptime_us`.
    pub(crate) fn resume(&mut self, uptime_us: u64, now: Instant) {
        for deadline in self.recovered() {
            let remaining_us = deadline.as_micros().saturating_sub(uptime_us);
            *deadline = now.plus_ms(remaining_us.div_ceil(1_000));
        }
        self.set_uptime(uptime_us, now);
    }

    /// The deadlines that come from the log.
    pub(crate) fn recovered(&mut self) -> impl Iterator<Item = &mut Instant> {
        let recovered = self.slots.iter_mut().filter(|deadline| deadline.is_recovered.is_on() && deadline.at != NEVER);
        recovered.map(|deadline| &mut deadline.at)
    }

    fn get(&self, write: &ExpiringWrite) -> Option<Instant> {
        let deadline = self.slots.get(write.slot)?;
        (deadline.stamp_us == write.stamp_us && deadline.at != NEVER).then_some(deadline.at)
    }

    fn set(&mut self, write: &ExpiringWrite, at: Instant, is_recovered: HeapFlag<S>) {
        if let Some(deadline) = self.slots.grown_to(write.slot, Deadline::NONE) {
            *deadline = Deadline { stamp_us: write.stamp_us, at, is_recovered };
        }
    }
}
