//! The policies for evicting keys from a full store, and the table of access times behind the LRU policies.
//!
//! A key was last used when it was written or, if that is later, when the table says so. The table is lossy, and the
//! same on all nodes up to a delay: a node that records an access also sends it to its peers as a *touch*. An access is
//! only recorded if the key has been idle for a while, so a hot key costs few touches.
//!
//! The table runs on a monotonic clock, so a step of the wall clock does not change the age of any access.
//!
//! `replica/evictor.rs` chooses the keys. The eviction of members is unrelated, and is in `peers/eviction.rs`.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rumormill_core::id::hash_bytes;

/// The table has one cell of 8 bytes for this many bytes of the store's budget.
const BUDGET_BYTES_PER_CELL: usize = 256;
/// The cells in which a key can be.
const WAYS: usize = 8;
/// Cells have 32 bits of milliseconds. An access is forgotten at this age, 12 days, well before they wrap around.
const AGE_MS_MAX: i32 = 1 << 30;
/// Another thread may have recorded a later time than this one has read.
const RACE_MS: i32 = 60_000;
/// A timestamp that is further ahead of the wall clock does not tell when its key was written.
const SKEW_US_MAX: u64 = 1_000_000;
/// Further accesses are recorded only locally until the touches are sent.
const UNSENT_BYTES_MAX: usize = 512 << 10;

/// Which keys are deleted when the store is nearly full. The names are those of Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    #[default]
    NoEviction,
    AllKeysLru,
    VolatileLru,
    VolatileTtl,
}

impl Policy {
    pub const ALL: [Self; 4] = [Self::NoEviction, Self::AllKeysLru, Self::VolatileLru, Self::VolatileTtl];

    pub const fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    pub fn is_lru(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::VolatileLru)
    }
}

/// See the [module](self). Any thread may use it. Races lose at most an access.
pub(crate) struct AccessTimes {
    /// The hash of a key in the upper half, and the low bits of the time in the lower half. 0 is empty.
    cells: Box<[AtomicU64]>,
    /// The wall clock at the start plus the uptime. The replica task advances it, so that a read need not ask the
    /// clock.
    now_ms: AtomicU64,
    start_ms: u64,
    /// What the wall clock showed at `now_ms`.
    wall_ms: AtomicU64,
    /// The table knows nothing of earlier accesses, so all keys count as used at this time.
    known_since_ms: AtomicU64,
    /// An access is recorded if the previous one is at least this old.
    resolution_ms: AtomicU32,
    /// Touches: the hash of a key and the age of its access in milliseconds, each in four bytes, little-endian.
    unsent: Mutex<Vec<u8>>,
}

impl std::fmt::Debug for AccessTimes {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("AccessTimes").field("cells", &self.cells.len()).finish_non_exhaustive()
    }
}

/// All nodes must agree on it. Keys with equal hashes share their access time.
fn hash_of(key: &str) -> u32 {
    (hash_bytes(key.as_bytes()) as u32).max(1)
}

fn hash_in(cell: u64) -> u32 {
    (cell >> 32) as u32
}

/// The age of a cell's access, or `None` if the cell is empty or outdated.
fn age_of(cell: u64, now_ms: u64) -> Option<u32> {
    let age_ms = (now_ms as u32).wrapping_sub(cell as u32).cast_signed();
    (cell != 0 && (-RACE_MS..AGE_MS_MAX).contains(&age_ms)).then(|| age_ms.max(0).cast_unsigned())
}

fn encode_touch(touches: &mut Vec<u8>, hash: u32, age_ms: u32) {
    touches.extend(hash.to_le_bytes().into_iter().chain(age_ms.to_le_bytes()));
}

impl AccessTimes {
    /// The memory of the table for a store with this capacity.
    pub(crate) fn bytes_for(keys: usize, budget_bytes: usize) -> usize {
        let cells = keys.saturating_mul(2).min(budget_bytes / BUDGET_BYTES_PER_CELL);
        cells.max(1).next_multiple_of(WAYS) * size_of::<AtomicU64>()
    }

    /// `bytes` must come from [`AccessTimes::bytes_for`].
    pub(crate) fn new(bytes: usize, now_ms: u64) -> Self {
        Self {
            cells: (0..bytes / size_of::<AtomicU64>()).map(|_| AtomicU64::new(0)).collect(),
            now_ms: now_ms.into(),
            start_ms: now_ms,
            wall_ms: now_ms.into(),
            known_since_ms: now_ms.into(),
            resolution_ms: 1.into(),
            unsent: Mutex::default(),
        }
    }

    pub(crate) fn memory(&self) -> usize {
        size_of_val(&*self.cells)
    }

    /// Returns the table's time.
    pub(crate) fn advance(&self, uptime_ms: u64, wall_ms: u64) -> u64 {
        let now_ms = self.start_ms.saturating_add(uptime_ms);
        self.now_ms.store(now_ms, Relaxed);
        self.wall_ms.store(wall_ms, Relaxed);
        now_ms
    }

    pub(crate) fn set_resolution(&self, resolution_ms: u32) {
        self.resolution_ms.store(resolution_ms, Relaxed);
    }

    fn bucket(&self, hash: u32) -> &[AtomicU64] {
        // This scales the hash to the number of buckets without a division.
        let buckets = (self.cells.len() / WAYS) as u64;
        let first = ((u64::from(hash) * buckets) >> 32) as usize * WAYS;
        self.cells.get(first..first + WAYS).unwrap_or_default()
    }

    fn age(&self, hash: u32, now_ms: u64) -> Option<u32> {
        let cells = self.bucket(hash).iter().map(|cell| cell.load(Relaxed));
        cells.filter(|cell| hash_in(*cell) == hash).find_map(|cell| age_of(cell, now_ms))
    }

    /// Writes an access into the key's cell, or else into the oldest one, unless that cell is more recent.
    fn record(&self, hash: u32, age_ms: u32, now_ms: u64) {
        let age_in = |cell: u64| age_of(cell, now_ms).unwrap_or(u32::MAX);
        let cells = self.bucket(hash).iter().map(|place| (place, place.load(Relaxed)));
        let Some((place, replaced)) = cells.max_by_key(|&(_, cell)| (hash_in(cell) == hash, age_in(cell))) else {
            return;
        };

        if age_in(replaced) >= age_ms {
            let used_ms = (now_ms as u32).wrapping_sub(age_ms);
            place.store(u64::from(hash) << 32 | u64::from(used_ms), Relaxed);
        }
    }

    fn unsent(&self) -> MutexGuard<'_, Vec<u8>> {
        self.unsent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a client has used the key with this stored form.
    pub(crate) fn touch(&self, key: &str) {
        let hash = hash_of(key);
        let now_ms = self.now_ms.load(Relaxed);
        if self.age(hash, now_ms).is_some_and(|age_ms| age_ms < self.resolution_ms.load(Relaxed)) {
            return;
        }

        self.record(hash, 0, now_ms);
        let mut unsent = self.unsent();
        if unsent.len() < UNSENT_BYTES_MAX {
            encode_touch(&mut unsent, hash, 0);
        }
    }

    /// When a key with this timestamp was last used, in microseconds of the table's time.
    pub(crate) fn last_used_us(&self, key: &str, stamp_us: u64) -> u64 {
        let hash = hash_of(key);
        let now_ms = self.now_ms.load(Relaxed);
        let now_us = now_ms.saturating_mul(1_000);
        let wall_us = self.wall_ms.load(Relaxed).saturating_mul(1_000);

        let is_future = stamp_us > wall_us.saturating_add(SKEW_US_MAX);
        // Such a key ages from the first time that it is seen. Otherwise it would outlast every key that is in use.
        if is_future && self.age(hash, now_ms).is_none() {
            self.record(hash, 0, now_ms);
        }

        let written_us = if is_future { 0 } else { stamp_us.saturating_add(now_us).saturating_sub(wall_us) };
        let used_ms = match self.age(hash, now_ms) {
            Some(age_ms) => now_ms.saturating_sub(age_ms.into()),
            None => self.known_since_ms.load(Relaxed),
        };
        written_us.max(used_ms.saturating_mul(1_000))
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent().is_empty()
    }

    pub(crate) fn take_unsent(&self) -> Vec<u8> {
        std::mem::take(&mut self.unsent())
    }

    /// Records the touches of a peer.
    pub(crate) fn receive(&self, touches: &[u8]) {
        let now_ms = self.now_ms.load(Relaxed);
        for touch in touches.as_chunks().0.iter().copied().map(u64::from_le_bytes) {
            let hash = touch as u32;
            let age_ms = ((touch >> 32) as u32).min(AGE_MS_MAX.cast_unsigned());
            self.record(hash, age_ms, now_ms);
            self.known_since_ms.fetch_min(now_ms.saturating_sub(u64::from(age_ms) + 1), Relaxed);
        }
    }

    /// Encodes the accesses in up to `cells` cells from `first` on, and stops early at `bytes_max`. Returns them with
    /// the next cell, if there is one.
    pub(crate) fn export(&self, first: usize, cells: usize, bytes_max: usize) -> (Vec<u8>, Option<usize>) {
        let now_ms = self.now_ms.load(Relaxed);
        let mut touches = Vec::new();
        let mut next = first;
        for cell in self.cells.iter().skip(first).take(cells).map(|cell| cell.load(Relaxed)) {
            next += 1;
            if let Some(age_ms) = age_of(cell, now_ms) {
                encode_touch(&mut touches, hash_in(cell), age_ms);
            }
            if touches.len() >= bytes_max {
                break;
            }
        }

        (touches, (next < self.cells.len()).then_some(next))
    }

    /// Empties the outdated ones of `cells` cells from `first` on. Returns where to continue.
    pub(crate) fn sweep(&self, first: usize, cells: usize) -> usize {
        let now_ms = self.now_ms.load(Relaxed);
        for place in self.cells.iter().skip(first).take(cells) {
            let _ = place.try_update(Relaxed, Relaxed, |cell| age_of(cell, now_ms).is_none().then_some(0));
        }

        let next = first + cells;
        if next < self.cells.len() { next } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn table(keys: usize, now_ms: u64) -> AccessTimes {
        AccessTimes::new(AccessTimes::bytes_for(keys, usize::MAX), now_ms)
    }

    fn last_used_ms(times: &AccessTimes, key: &str) -> u64 {
        times.last_used_us(key, 0) / 1_000
    }

    #[test]
    fn a_hot_key_is_touched_once_per_resolution() {
        let times = table(100, START_MS);
        times.set_resolution(100);
        for elapsed_ms in 1..=1_000 {
            times.advance(elapsed_ms, START_MS + elapsed_ms);
            times.touch("hot");
        }
        assert_eq!((times.take_unsent().len(), last_used_ms(&times, "hot")), (10 * 8, START_MS + 901));
        assert_eq!(times.last_used_us("hot", (START_MS + 950) * 1_000), (START_MS + 950) * 1_000);
    }

    #[test]
    fn a_step_of_the_wall_clock_keeps_the_order_of_later_uses() {
        let (times, future_ms) = (table(100, START_MS), START_MS + 3_600_000);
        times.advance(1_000, future_ms);
        times.touch("read early");
        times.advance(4_000, START_MS + 4_000);
        times.last_used_us("written early", future_ms * 1_000);
        times.advance(6_000, START_MS + 6_000);
        times.touch("read");
        let keys = [("read early", 0), ("written early", future_ms), ("written", START_MS + 5_000), ("read", 0)];
        let used_ms = keys.map(|(key, stamp_ms)| times.last_used_us(key, stamp_ms * 1_000) / 1_000 - START_MS);
        assert_eq!(used_ms, [1_000, 4_000, 5_000, 6_000]);
    }

    #[test]
    fn a_full_table_forgets_the_oldest_accesses() {
        let times = table(WAYS / 2, START_MS);
        for key in 1..=20 {
            times.advance(key, START_MS + key);
            times.touch(&key.to_string());
        }
        let known = (1..=20).filter(|key| last_used_ms(&times, &key.to_string()) == START_MS + key);
        assert_eq!(known.collect::<Vec<_>>(), (13..=20).collect::<Vec<_>>());
    }

    #[test]
    fn a_restarted_node_learns_the_access_times_of_a_peer() {
        let (old, new) = (table(100, START_MS), table(1_000, START_MS + 9_000));
        old.touch("read");
        old.advance(9_000, START_MS + 9_000);
        assert_eq!(last_used_ms(&new, "unread"), START_MS + 9_000);
        let mut next = Some(0);
        while let Some((touches, following)) = next.map(|first| old.export(first, 64, 8)) {
            new.receive(&touches);
            next = following;
        }
        assert_eq!(["read", "unread"].map(|key| last_used_ms(&new, key)), [START_MS, START_MS - 1]);
    }

    #[test]
    fn a_swept_access_does_not_return_when_the_clock_wraps_around() {
        let times = table(100, START_MS);
        times.touch("old");
        times.advance(1 << 30, START_MS + (1 << 30));
        assert_eq!(times.sweep(0, 1_000), 0);
        times.advance(1 << 32, START_MS + (1 << 32));
        assert_eq!(last_used_ms(&times, "old"), START_MS);
    }
}
