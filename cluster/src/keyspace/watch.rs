//! Coalescing watches for the library. A watch records which keys changed, not how, so it cannot overflow.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::entry::Cached;

/// The steps that one call takes without finding a difference, so that its caller can yield.
const COMPARISON_BATCH_SIZE: usize = 64;

// No update can panic halfway, so a poisoned lock still guards consistent data.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Active watches by the name of what they watch.
pub(super) struct Registry<T>(Mutex<HashMap<Arc<str>, Vec<Arc<T>>>>);

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Registry<T> {
    pub(super) fn subscribe(self: &Arc<Self>, name: &Arc<str>, watch: T) -> Subscription<T> {
        let watch = Arc::new(watch);
        lock(&self.0).entry(Arc::clone(name)).or_default().push(Arc::clone(&watch));
        Subscription { registry: Arc::clone(self), name: Arc::clone(name), watch }
    }

    pub(super) fn for_each(&self, name: &str, notify: impl Fn(&T)) {
        let registry = lock(&self.0);
        for watch in registry.get(name).into_iter().flatten() {
            notify(watch);
        }
    }

    pub(super) fn for_all(&self, notify: impl Fn(&T)) {
        let registry = lock(&self.0);
        for watch in registry.values().flatten() {
            notify(watch);
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }
}

/// A registered watch. Dropping it unregisters the watch.
pub(crate) struct Subscription<T> {
    registry: Arc<Registry<T>>,
    name: Arc<str>,
    watch: Arc<T>,
}

impl<T> Subscription<T> {
    /// The map prefix, counter name or key.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl<T> Deref for Subscription<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.watch
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        let mut registry = lock(&self.registry.0);
        let Some(watches) = registry.get_mut(&self.name) else { return };
        watches.retain(|watch| !Arc::ptr_eq(watch, &self.watch));
        if watches.is_empty() {
            registry.remove(&self.name);
        }
    }
}

/// The state of one subscriber to a map.
pub(crate) struct MapWatch {
    state: Mutex<State>,
    changed: Notify,
}

/// Keys are compared in rounds. A key that changes meanwhile waits for the next round, so no key can starve another.
#[derive(Default)]
struct State {
    /// The versions that the subscriber has seen.
    versions: BTreeMap<Arc<str>, u64>,
    /// The remaining keys of the current round.
    round: BTreeSet<Arc<str>>,
    /// The keys of the next round. Each is in the map or in `versions`, which bounds the set.
    dirty: BTreeSet<Arc<str>>,
    /// Keys that the subscriber knew before, and that the map has not had since. They may still be on their way.
    unconfirmed: BTreeSet<Arc<str>>,
    /// The last key of the initial scan so far.
    scanned: Option<Arc<str>>,
    /// How many keys the scan takes before the next round: as many as the previous round had.
    scan_share: usize,
    is_scan_done: bool,
}

impl State {
    /// Returns the next key to compare, or `None` after a step that has found none.
    fn step(&mut self, scan: impl Fn(Option<&str>) -> Option<Arc<str>>) -> Option<Arc<str>> {
        if !self.round.is_empty() {
            return self.round.pop_first();
        }

        let is_round_due = self.scan_share == 0 && !self.dirty.is_empty();
        if self.is_scan_done || is_round_due {
            self.round = std::mem::take(&mut self.dirty);
            self.scan_share = self.round.len();
            return None;
        }

        self.scanned = scan(self.scanned.as_deref());
        self.is_scan_done = self.scanned.is_none();
        // The rounds cover the other keys. If those used up the share, the scan might never get past new keys.
        let key = self.scanned.clone().filter(|key| !self.versions.contains_key(key) && !self.dirty.contains(key))?;
        self.scan_share = self.scan_share.saturating_sub(1);
        Some(key)
    }
}

impl MapWatch {
    pub(super) fn new(versions: BTreeMap<Arc<str>, u64>) -> Self {
        let known: BTreeSet<_> = versions.keys().cloned().collect();
        let state = State { versions, dirty: known.clone(), unconfirmed: known, ..State::default() };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(super) fn mark(&self, key: &Arc<str>, exists: bool) {
        let mut state = lock(&self.state);
        state.unconfirmed.remove(key);
        if exists || state.versions.contains_key(key) {
            state.dirty.insert(Arc::clone(key));
            drop(state);
            self.changed.notify_one();
        } else {
            // Created and deleted before the subscriber saw it.
            state.dirty.remove(key);
        }
    }

    /// Waits until a key may have changed.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// `get` reads a key, and `scan` returns the map's first key after the given one. Until `has_all_keys`, the absence
    /// of a key that the map has never had is not reported.
    ///
    /// After `None`, wait for [`MapWatch::changed`]. It resolves immediately if keys remain to be compared.
    pub(super) fn next_difference(
        &self,
        get: impl Fn(&str) -> Option<Cached>,
        scan: impl Fn(Option<&str>) -> Option<Arc<str>>,
        has_all_keys: bool,
    ) -> Option<(Arc<str>, Option<Cached>, u64)> {
        for _ in 0..COMPARISON_BATCH_SIZE {
            let mut state = lock(&self.state);
            if has_all_keys {
                let State { dirty, unconfirmed, .. } = &mut *state;
                dirty.append(unconfirmed);
            }
            if state.is_scan_done && state.round.is_empty() && state.dirty.is_empty() {
                return None;
            }

            let Some(key) = state.step(&scan) else { continue };
            if state.unconfirmed.contains(&key) && get(&key).is_none() {
                continue;
            }
            state.unconfirmed.remove(&key);

            let before = state.versions.get(&key).copied();
            // Registered before the lock is released, so that `mark` does not discard a concurrent deletion.
            state.versions.entry(Arc::clone(&key)).or_default();
            drop(state);

            let value = get(&key);
            let version = value.as_ref().map(Cached::version);

            let mut state = lock(&self.state);
            match version {
                Some(version) => state.versions.insert(Arc::clone(&key), version),
                None => state.versions.remove(&key),
            };
            if before != version {
                return Some((key, value, version.unwrap_or_default()));
            }
        }

        self.changed.notify_one();
        None
    }

    #[cfg(test)]
    pub(super) fn backlog(&self) -> usize {
        lock(&self.state).dirty.len()
    }
}
