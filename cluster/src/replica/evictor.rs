//! Makes space for local writes by evicting keys, and exchanges access times with the peers.
//!
//! The writer pays: a node evicts before its own clients' writes, not for its peers' entries, so nodes rarely evict for
//! the same excess. An eviction deletes a key as seen, so a concurrent write of it survives.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::id::{hash_bytes, mix};
use rumormill_core::replicated::{Fill, StoreCharges, StoreFill};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{COUNTER_DATABASE, Found, Key, View};
use rumormill_core::{LwwMap, Member, Now, Receipt, ServiceApi as _, StoreBudget};
use tokio::time::Instant;

use crate::config::Config;
use crate::counts::{Count, Counts};
use crate::memory::eviction::{AccessTimes, Policy};
use crate::protocol::messages::{Messenger, Topic};

/// The share of the capacity from which Redis writes that add data are refused, so that peers' entries still fit.
const FULL: f64 = 0.95;
/// The share of the capacity from which writes evict keys.
const EVICTING: f64 = 0.90;
/// An eviction frees up to this much more than necessary, so that several writes share the cost of a sample.
const HYSTERESIS: f64 = 0.002;
/// The keys that one round compares.
const SAMPLE_SIZE: usize = 128;
/// A round evicts at most one in this many keys of its sample.
const SAMPLED_PER_VICTIM: usize = 8;
/// The random slots that a sample tries for each key that it needs.
const ATTEMPTS_PER_KEY: usize = 32;
/// The rounds of one transaction.
const ROUNDS_MAX: usize = 64;
/// The period of background work while there is any.
const STEP_INTERVAL: Duration = Duration::from_millis(25);
/// The keys from which each step estimates how long keys stay idle.
const IDLE_SAMPLE_SIZE: usize = 16;
/// The bounds on the time between two touches of one key.
const RESOLUTION_MIN_MS: u64 = 10;
const RESOLUTION_MAX_MS: u64 = 10_000;
/// The limits on what one step sends of the table to a new peer.
const EXPORT_CELLS_MAX: usize = 64 << 10;
const EXPORT_BYTES_MAX: usize = 32 << 10;
const SWEEP_BATCH_SIZE: usize = 256;

/// Whether a write that adds data may run.
#[derive(Debug)]
pub enum Capacity {
    Available,
    Full,
    /// Ask again when this write is committed or rolled back.
    After(Receipt),
}

/// An amount of data.
#[derive(Clone, Copy, Default)]
struct Size {
    entries: usize,
    bytes: usize,
}

impl Size {
    fn live(map: &LwwMap<Heap>) -> Self {
        let fill = map.live_fill();
        Self { entries: fill.entries.used, bytes: fill.text_bytes.used }
    }

    fn add_key(&mut self, found: &Found<'_, '_, Heap>) {
        let charges = StoreCharges::from(found.charges());
        self.entries += charges.entries;
        self.bytes += charges.text_bytes;
    }
}

/// How full the store was at one time.
struct Usage {
    fill: StoreFill,
    budget: Option<StoreBudget>,
}

impl Usage {
    fn of(map: &LwwMap<Heap>) -> Self {
        Self { fill: map.live_fill(), budget: map.budget().map(|(budget, _)| budget) }
    }

    /// What an amount of data costs in the memory budget.
    fn cost(&self, Size { entries, bytes }: Size) -> usize {
        self.budget.map_or(0, |budget| budget.cost(entries, 0, bytes))
    }

    /// The highest share of any limit that live data would use after adding and removing some.
    fn after(&self, added: Size, removed: Size) -> f64 {
        let share = |fill: Fill, added: usize, removed: usize| {
            let change = added as f64 - removed as f64;
            (fill.used as f64 + change) / fill.limit.max(1) as f64
        };

        let of_entries = share(self.fill.entries, added.entries, removed.entries);
        let of_text = share(self.fill.text_bytes, added.bytes, removed.bytes);
        let of_memory = self.fill.memory_bytes.map_or(0.0, |fill| share(fill, self.cost(added), self.cost(removed)));
        of_entries.max(of_text).max(of_memory).max(0.0)
    }

    fn after_adding(&self, added: Size) -> f64 {
        self.after(added, Size::default())
    }
}

/// A transfer of the table of access times to a peer.
struct Export {
    peer: Arc<str>,
    next_cell: usize,
}

/// A key that the policy allows to evict.
struct Candidate<'a> {
    key: Key<'a>,
    last_used_us: u64,
    deadline_ms: Option<u64>,
}

/// See the [module](self).
#[allow(missing_debug_implementations, reason = "only a job of the Redis front end sees it")]
pub struct Evictor {
    policy: Policy,
    /// Only the LRU policies have it.
    access_times: Option<Arc<AccessTimes>>,
    messenger: Arc<Messenger>,
    counts: Arc<Counts>,
    /// The latest eviction. Its space is not free until it is committed.
    last_eviction: Option<Receipt>,
    /// The state of the random sequence. It differs between nodes, so that they choose different keys.
    random: u64,
    next_step: Instant,
    /// The last step has evicted keys.
    is_draining: bool,
    exports: VecDeque<Export>,
    next_swept: usize,
}

impl Evictor {
    /// Forgets the latest eviction, whose core has been replaced.
    pub(super) fn forget_eviction(&mut self) {
        self.last_eviction = None;
    }

    pub(crate) fn new(config: &Config, access_times: Option<Arc<AccessTimes>>, messenger: &Arc<Messenger>) -> Self {
        if let Some(access_times) = access_times.clone() {
            messenger.listen(Topic::Touch, move |_, touches| access_times.receive(touches));
        }

        Self {
            policy: config.eviction,
            access_times,
            messenger: Arc::clone(messenger),
            counts: Arc::clone(&config.counts),
            last_eviction: None,
            random: hash_bytes(config.name.as_bytes()) ^ mix(config.core.config.seed),
            next_step: Instant::now(),
            is_draining: false,
            exports: VecDeque::new(),
            next_swept: 0,
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.access_times.as_ref().map_or(0, |access_times| access_times.memory())
    }

    /// Notes that a write has used a key without replacing it.
    pub(super) fn touch(&self, key: &Key<'_>) {
        if let Some(access_times) = &self.access_times {
            access_times.touch(key.as_str());
        }
    }

    /// Whether a write of this many bytes would evict keys.
    pub(super) fn is_due(&self, member: &Member<Heap>, bytes: usize) -> bool {
        self.policy != Policy::NoEviction
            && Usage::of(&member.store().map).after_adding(staged(member, bytes)) >= EVICTING
    }

    /// Evicts keys if a write of about `bytes` bytes needs their space. `uncommitted` is the writer's latest change
    /// that waits for the disk.
    #[inline]
    pub fn make_space(
        &mut self,
        member: &mut Member<Heap>,
        bytes: usize,
        uncommitted: Option<&Receipt>,
        now: Now,
    ) -> Capacity {
        let map = &member.store().map;
        let live_share = map.live_fraction();

        // Staged changes are not counted as live yet, and may as well be overwrites or deletions.
        if let Some(receipt) = uncommitted
            && Usage::of(map).after_adding(staged(member, 0)) >= FULL
        {
            return Capacity::After(*receipt);
        }

        if self.policy != Policy::NoEviction {
            // A write that cannot fit must not empty the store.
            let usage = Usage::of(map);
            let write = Size { entries: 0, bytes };
            let fits_empty_store = usage.after(write, Size::live(map)) < EVICTING;
            let write = if fits_empty_store { write } else { Size::default() };

            // The write waits for the eviction only if it does not fit without it.
            let needed_share = usage.after_adding(write);
            if needed_share >= EVICTING {
                let eviction = self.evict(member, write, EVICTING, now);
                if needed_share >= FULL
                    && let Some(receipt) = eviction
                {
                    return Capacity::After(receipt);
                }
            }
        }

        if live_share < FULL { Capacity::Available } else { Capacity::Full }
    }

    /// The bytes that can be written without [`Evictor::make_space`], as
    /// [`needed_space`](rumormill_core::typed::Transaction::needed_space) counts them.
    pub fn allowance(&self, member: &Member<Heap>) -> usize {
        const BYTES: usize = 64 << 10;
        // Each entry counts at least 128 bytes, and a byte of a key is charged at most three times.
        let mut size = staged(member, 3 * BYTES);
        size.entries += BYTES / 128;
        let limit = if self.policy == Policy::NoEviction { FULL } else { EVICTING };
        if Usage::of(&member.store().map).after_adding(size) < limit { BYTES } else { 0 }
    }

    /// Evicts one batch of keys, or fewer if the usage with `write` falls below `target`. Returns the receipt of an
    /// eviction that frees space, if there is one.
    #[cold]
    fn evict(&mut self, member: &mut Member<Heap>, write: Size, target: f64, now: Now) -> Option<Receipt> {
        // The store does not show an eviction until it is committed, so another one would free the same excess again.
        if self.last_eviction.is_some_and(|receipt| awaits_disk(member, &receipt)) {
            return self.last_eviction;
        }

        let usage = Usage::of(&member.store().map);
        let mut freed = Size::default();
        let mut evicted = 0;
        let ((), receipt) = member.transact(now, |tx| {
            for _ in 0..ROUNDS_MAX {
                let victims = self.choose(tx.view());
                for key in &victims {
                    if usage.after(write, freed) < target - HYSTERESIS {
                        return;
                    }

                    // A sample can have a key twice.
                    let Some(found) = tx.get(key) else { continue };
                    freed.add_key(&found);
                    tx.discard(key);
                    evicted += 1;
                }
                if victims.is_empty() || usage.after(write, freed) < target {
                    return;
                }
            }
        });

        // Without progress, waiting for the receipt would repeat forever.
        self.last_eviction = receipt.ok().filter(|receipt| evicted > 0 || awaits_disk(member, receipt));
        let count = match self.policy {
            Policy::AllKeysLru => Count::EvictedAllKeysLru,
            Policy::VolatileLru => Count::EvictedVolatileLru,
            Policy::VolatileTtl | Policy::NoEviction => Count::RedisEvicted,
        };
        if self.last_eviction.is_some() {
            self.counts.add(count, evicted);
        }
        self.last_eviction
    }

    /// The keys of one sample that should go first, in that order.
    fn choose(&mut self, view: View<'_, Heap>) -> Vec<Key<'static>> {
        let mut candidates = self.sample(view, SAMPLE_SIZE);
        let victims = candidates.len().div_ceil(SAMPLED_PER_VICTIM).max(1);
        candidates.sort_by_key(|candidate| candidate.last_used_us);

        if self.policy == Policy::VolatileTtl {
            // A new short-lived key, such as the window of a rate limit, has the nearest deadline. So the younger half
            // of the keys goes last.
            let median_us = candidates.get(candidates.len() / 2).map_or(u64::MAX, |median| median.last_used_us);
            candidates.extend(self.nearest_deadlines(view, SAMPLE_SIZE));
            candidates.sort_by_key(|candidate| (candidate.last_used_us > median_us, candidate.deadline_ms));
        }
        candidates.into_iter().take(victims).map(|candidate| candidate.key.into_owned()).collect()
    }

    /// Up to `size` random candidates, possibly with duplicates.
    fn sample<'a>(&mut self, view: View<'a, Heap>, size: usize) -> Vec<Candidate<'a>> {
        if self.policy != Policy::AllKeysLru && view.expiring_keys().next().is_none() {
            return Vec::new();
        }

        let first = self.random;
        let attempts = (size * ATTEMPTS_PER_KEY) as u64;
        self.random = first.wrapping_add(attempts);
        let slots = (0..attempts).filter_map(|at| mix(first.wrapping_add(at)).checked_rem(view.slots().into()));
        let keys = slots.filter_map(|slot| view.key_in(slot as u32));
        let mut sample: Vec<_> = keys.filter_map(|key| self.candidate(view, key)).take(size).collect();

        // Candidates can be too rare to be found at random.
        sample.extend(self.nearest_deadlines(view, size - sample.len()));
        sample
    }

    fn nearest_deadlines<'a>(&self, view: View<'a, Heap>, size: usize) -> impl Iterator<Item = Candidate<'a>> {
        // The keys that the transaction has already evicted are still in the queue.
        let keys = view.expiring_keys().take(size + ROUNDS_MAX * SAMPLE_SIZE / SAMPLED_PER_VICTIM);
        keys.filter_map(move |key| self.candidate(view, key)).take(size)
    }

    fn candidate<'a>(&self, view: View<'a, Heap>, key: Key<'a>) -> Option<Candidate<'a>> {
        let found = view.get(&key)?;
        let stamp_us = found.stamp_us();
        let deadline_ms = found.deadline_ms();

        let last_used_us = match &self.access_times {
            // The use of a named counter is not tracked.
            Some(_) if key.database() == COUNTER_DATABASE => return None,
            Some(access_times) => access_times.last_used_us(key.as_str(), stamp_us),
            None => stamp_us,
        };
        let is_allowed = self.policy == Policy::AllKeysLru || deadline_ms.is_some();
        is_allowed.then_some(Candidate { key, last_used_us, deadline_ms })
    }

    /// Starts to send the access times to a peer, which may have restarted or missed some.
    pub(super) fn on_connected(&mut self, peer: &Arc<str>) {
        if self.access_times.is_some() {
            self.exports.retain(|export| export.peer != *peer);
            self.exports.push_back(Export { peer: Arc::clone(peer), next_cell: 0 });
        }
    }

    /// When [`Evictor::poll`] has work that must not wait for other input.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let has_touches = || self.access_times.as_ref().is_some_and(|access_times| access_times.has_unsent());
        (self.is_draining || !self.exports.is_empty() || has_touches()).then_some(self.next_step)
    }

    /// Does the background work that is due. `may_evict` tells whether the node accepts writes and has current data.
    pub(super) fn poll(&mut self, member: &mut Member<Heap>, now: Now, may_evict: impl FnOnce() -> bool) {
        if self.policy == Policy::NoEviction {
            return;
        }

        // The clock of the access times advances with each call, not only with each step.
        let uptime_ms = now.at.as_micros() / 1_000;
        let wall_ms = now.wall_us.unwrap_or(0) / 1_000;
        let now_ms = match &self.access_times {
            Some(access_times) => access_times.advance(uptime_ms, wall_ms),
            None => 0,
        };
        if Instant::now() < self.next_step {
            return;
        }
        self.next_step = Instant::now() + STEP_INTERVAL;

        if let Some(access_times) = self.access_times.clone() {
            self.exchange(&access_times);
            self.adapt_resolution(&access_times, member.keys(now), now_ms);
            self.next_swept = access_times.sweep(self.next_swept, SWEEP_BATCH_SIZE);
        }

        // After a partition, the data of both sides may not fit. The cluster has to converge even without writes.
        let map = &member.store().map;
        let is_overfull = map.live_fraction() >= FULL && may_evict();
        let eviction = if is_overfull { self.evict(member, Size::default(), FULL, now) } else { None };
        self.is_draining = eviction.is_some();
    }

    fn exchange(&mut self, access_times: &AccessTimes) {
        let touches = access_times.take_unsent();
        if !touches.is_empty() {
            self.messenger.broadcast(Topic::Touch, &[&touches]);
        }

        // The exports take turns. One that cannot be sent is abandoned.
        let Some(Export { peer, next_cell }) = self.exports.pop_front() else { return };
        let (touches, next_cell) = access_times.export(next_cell, EXPORT_CELLS_MAX, EXPORT_BYTES_MAX);
        if !touches.is_empty() {
            let is_sent = self.messenger.send(&peer, Topic::Touch, &touches);
            if !is_sent {
                return;
            }
        }
        if let Some(next_cell) = next_cell {
            self.exports.push_back(Export { peer, next_cell });
        }
    }

    /// Keeps a key that is in constant use among the youngest quarter, far from those that are evicted.
    fn adapt_resolution(&mut self, access_times: &AccessTimes, view: View<'_, Heap>, now_ms: u64) {
        let sample = self.sample(view, IDLE_SAMPLE_SIZE);
        let mut idle_ms: Vec<_> = sample.iter().map(|key| now_ms.saturating_sub(key.last_used_us / 1_000)).collect();
        idle_ms.sort_unstable();
        let quartile_ms = idle_ms.get(idle_ms.len() / 4).copied().unwrap_or(0);

        access_times.set_resolution((quartile_ms / 2).clamp(RESOLUTION_MIN_MS, RESOLUTION_MAX_MS) as u32);
    }
}

/// The changes that wait for the disk, and `bytes` more.
fn staged(member: &Member<Heap>, bytes: usize) -> Size {
    Size { entries: member.replica().staged() as usize, bytes: member.replica().staged_bytes().len() + bytes }
}

/// Whether a write is neither committed nor rolled back.
pub(super) fn awaits_disk(member: &Member<Heap>, receipt: &Receipt) -> bool {
    member.is_committed(receipt) == Ok(false)
}
