//! Counts the changes of the keys that Redis clients have named in `WATCH`, or that are being copied in steps.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use rumormill_core::Value;
use rumormill_core::typed::Key;

/// The keys that are watched, or were recently.
#[derive(Debug, Default)]
pub struct Versions {
    counters: HashMap<Box<str>, Weak<AtomicU64>>,
    /// The size at which the keys that nobody watches are removed.
    release_at: usize,
}

/// The version of a key at some time.
#[derive(Debug)]
pub struct Version {
    counter: Arc<AtomicU64>,
    /// The value of the counter at that time.
    seen: u64,
}

impl Version {
    /// Whether no change of the key has been committed since, as of the start of the current job.
    pub fn is_current(&self) -> bool {
        self.counter.load(Relaxed) == self.seen
    }
}

impl Versions {
    pub fn watch(&mut self, key: &Key<'_>) -> Version {
        if self.counters.len() >= self.release_at {
            self.release_unwatched();
        }

        let place = self.counters.entry(key.as_str().into()).or_default();
        let counter = place.upgrade().unwrap_or_default();
        *place = Arc::downgrade(&counter);
        let seen = counter.load(Relaxed);
        Version { counter, seen }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.counters.is_empty()
    }

    /// Counts a change of an entry of the store.
    pub(super) fn update(&self, entry: Value<'_>) {
        if self.is_active()
            && let Some(counter) = Key::of_entry(entry).and_then(|key| self.counters.get(key.as_str())?.upgrade())
        {
            counter.fetch_add(1, Relaxed);
        }
    }

    /// Counts a change of every key, because events were missed.
    pub(super) fn update_all(&self) {
        for counter in self.counters.values().filter_map(Weak::upgrade) {
            counter.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn release_unwatched(&mut self) {
        self.counters.retain(|_, counter| counter.strong_count() > 0);
        self.counters.shrink_to(2 * self.counters.len());
        self.release_at = 2 * self.counters.len() + 16;
    }
}
