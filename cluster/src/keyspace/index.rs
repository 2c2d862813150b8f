//! The library's copy of its maps, counters and sets. The service does not fill it.
//!
//! The replica task is the only writer, and updates the index before it acknowledges a write. The library reads from
//! any thread, so the lock is held for one entry at a time. Reads allocate nothing that outlives them.
//!
//! Expiry arrives as an ordinary deletion. After a pause or a suspend, however, a reader can run before the replica
//! task does. While that task is overdue, reads therefore hide the values whose deadlines have passed.
//!
//! Entry `beta` of the library's map `flags` is the key `flags/beta`. A map is just the prefix `flags/`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::Key;
use rumormill_core::{Instant, Member, Now};
use tokio::sync::Notify;

use super::entry::Cached;
use super::subject::{Content, CounterInfo, KeyInfo, Subject, plain_name};
use super::watch::{MapWatch, Registry, Subscription};
use crate::clock::Clock;

/// The replica task is overdue when a timer of the core is this late.
const OVERDUE_MS: u64 = 100;

/// A value and its deadline.
type Timed<T> = (T, Option<Instant>);

fn timed<T>(value: T, remaining_ms: Option<u64>, now: Now) -> Timed<T> {
    (value, remaining_ms.map(|ms| now.at.plus_ms(ms)))
}

/// The result of [`Index::read_timed`].
struct Reading<T> {
    value: T,
    deadline: Option<Instant>,
    /// The value has expired, and the replica task is overdue to delete it.
    is_expired: bool,
}

#[derive(Clone, Copy)]
struct Counter {
    total: i128,
    /// The part of the total that expires at the deadline.
    window: i64,
}

impl Counter {
    fn value(self, is_expired: bool) -> i128 {
        if is_expired { self.total - i128::from(self.window) } else { self.total }
    }
}

#[derive(Default)]
struct Entries {
    /// The keys that contain a slash.
    keys: BTreeMap<Arc<str>, Timed<Cached>>,
    /// The number of keys under each non-empty map prefix.
    map_lens: BTreeMap<Arc<str>, usize>,
    counters: BTreeMap<Arc<str>, Timed<Counter>>,
    sets: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl Entries {
    fn count_added_key(&mut self, prefix: &str) {
        if let Some(len) = self.map_lens.get_mut(prefix) {
            *len += 1;
        } else {
            self.map_lens.insert(prefix.into(), 1);
        }
    }

    fn count_removed_key(&mut self, prefix: &str) {
        let Some(len) = self.map_lens.get_mut(prefix) else { return };
        *len -= 1;
        if *len == 0 {
            self.map_lens.remove(prefix);
        }
    }
}

/// See the [module](self).
pub(crate) struct Index {
    entries: RwLock<Entries>,
    stores_values: bool,
    clock: Clock,
    /// When the replica task becomes overdue, in microseconds of the clock.
    overdue_at_us: AtomicU64,
    map_watches: Arc<Registry<MapWatch>>,
    counter_watches: Arc<Registry<Notify>>,
    key_watches: Arc<Registry<Notify>>,
}

/// Omits the contents, which may be confidential.
impl std::fmt::Debug for Index {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Index").field("stores_values", &self.stores_values).finish_non_exhaustive()
    }
}

impl Index {
    /// Without `stores_values` the index stays empty. The service reads from the store, and saves the memory.
    pub(crate) fn new(stores_values: bool, clock: Clock) -> Self {
        Self {
            entries: RwLock::default(),
            stores_values,
            clock,
            overdue_at_us: u64::MAX.into(),
            map_watches: Arc::default(),
            counter_watches: Arc::default(),
            key_watches: Arc::default(),
        }
    }

    /// Records the core's next timer. The index must have all changes up to now.
    pub(super) fn set_next_timer(&self, at: Option<Instant>) {
        self.overdue_at_us.store(at.map_or(u64::MAX, |at| at.plus_ms(OVERDUE_MS).as_micros()), Ordering::Release);
    }

    /// Reads one entry under the lock, and checks its deadline.
    fn read_timed<T>(&self, read: impl FnOnce(&Entries) -> Option<Timed<T>>) -> Option<Reading<T>> {
        let overdue_at_us = self.overdue_at_us.load(Ordering::Acquire);
        let (value, deadline) = read(&self.read())?;
        let is_expired =
            deadline.is_some_and(|at| self.clock.monotonic().as_micros() >= at.as_micros().max(overdue_at_us));
        Some(Reading { value, deadline, is_expired })
    }

    fn remaining(&self, deadline: impl FnOnce(&Entries) -> Option<Instant>) -> Option<Duration> {
        let reading = self.read_timed(|entries| Some(((), deadline(entries))))?;
        if reading.is_expired {
            return None;
        }
        Some(Duration::from_micros(reading.deadline?.as_micros().saturating_sub(self.clock.monotonic().as_micros())))
    }

    pub(crate) fn stores_values(&self) -> bool {
        self.stores_values
    }

    // No update can panic halfway, so a poisoned lock still guards consistent data.
    fn read(&self) -> RwLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Entries> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value of a map entry, by its full key.
    pub(crate) fn get(&self, key: &str) -> Option<Cached> {
        let Reading { value, is_expired, .. } = self.read_timed(|entries| entries.keys.get(key).cloned())?;
        (!is_expired).then_some(value)
    }

    /// The time until a map entry expires.
    pub(crate) fn ttl(&self, key: &str) -> Option<Duration> {
        self.remaining(|entries| entries.keys.get(key).and_then(|(_, deadline)| *deadline))
    }

    /// O(keys of the map) while the replica task is overdue.
    pub(crate) fn map_len(&self, prefix: &str) -> usize {
        let is_overdue = self.clock.monotonic().as_micros() >= self.overdue_at_us.load(Ordering::Acquire);
        if !is_overdue {
            return self.read().map_lens.get(prefix).copied().unwrap_or(0);
        }

        let first = self.next_entry(prefix, Included(prefix));
        std::iter::successors(first, |(key, _)| self.next_entry(prefix, Excluded(key))).count()
    }

    /// The first entry of a map at or after `from`, which is a full key within the map.
    pub(crate) fn next_entry(&self, prefix: &str, from: Bound<&str>) -> Option<(Arc<str>, Cached)> {
        let next = |from: Bound<&str>| {
            self.read_timed(|entries| {
                let (key, (value, deadline)) = entries.keys.range::<str, _>((from, Unbounded)).next()?;
                key.starts_with(prefix).then(|| ((Arc::clone(key), value.clone()), *deadline))
            })
        };

        let mut reading = next(from)?;
        while reading.is_expired {
            let (key, _) = &reading.value;
            reading = next(Excluded(key))?;
        }
        Some(reading.value)
    }

    pub(crate) fn counter(&self, name: &str) -> Option<i128> {
        let Reading { value: counter, is_expired, .. } =
            self.read_timed(|entries| entries.counters.get(name).copied())?;
        Some(counter.value(is_expired))
    }

    /// The time until a counter's window expires.
    pub(crate) fn counter_ttl(&self, name: &str) -> Option<Duration> {
        self.remaining(|entries| entries.counters.get(name).and_then(|(_, deadline)| *deadline))
    }

    /// The first counter at or after `from`.
    pub(crate) fn next_counter(&self, from: Bound<&str>) -> Option<(Arc<str>, i128)> {
        let Reading { value: (name, counter), is_expired, .. } = self.read_timed(|entries| {
            let (name, (counter, deadline)) = entries.counters.range::<str, _>((from, Unbounded)).next()?;
            Some(((Arc::clone(name), *counter), *deadline))
        })?;
        Some((name, counter.value(is_expired)))
    }

    /// The first set at or after `from`.
    pub(crate) fn next_set(&self, from: Bound<&str>) -> Option<Arc<str>> {
        self.read().sets.range::<str, _>((from, Unbounded)).next().map(|(name, _)| Arc::clone(name))
    }

    pub(crate) fn set_contains(&self, set: &str, element: &str) -> bool {
        self.read().sets.get(set).is_some_and(|elements| elements.contains(element))
    }

    pub(crate) fn set_len(&self, set: &str) -> usize {
        self.read().sets.get(set).map_or(0, BTreeSet::len)
    }

    /// The first element of a set at or after `from`.
    pub(crate) fn next_element(&self, set: &str, from: Bound<&str>) -> Option<Arc<str>> {
        self.read().sets.get(set)?.range::<str, _>((from, Unbounded)).next().cloned()
    }

    /// Watches a map. `known` has the versions that the subscriber has already seen, by full key.
    pub(crate) fn watch_map(&self, prefix: &Arc<str>, known: BTreeMap<Arc<str>, u64>) -> Subscription<MapWatch> {
        self.map_watches.subscribe(prefix, MapWatch::new(known))
    }

    /// The returned `Notify` fires when the counter changes.
    pub(crate) fn watch_counter(&self, name: &Arc<str>) -> Subscription<Notify> {
        self.counter_watches.subscribe(name, Notify::new())
    }

    /// The returned `Notify` fires when a key of any type may have changed.
    pub(crate) fn watch_key(&self, key: &Key<'_>) -> Subscription<Notify> {
        self.key_watches.subscribe(&key.as_str().into(), Notify::new())
    }

    /// Call this after events were missed. The index has no copy of most keys, so a resync would not find deletions.
    pub(super) fn notify_key_watches(&self) {
        self.key_watches.for_all(Notify::notify_one);
    }

    /// Copies the current value of a subject from the core.
    pub(super) fn update(&self, subject: &Subject<'_>, member: &Member<Heap>, now: Now) {
        match subject {
            Subject::IntKey(_) => {}
            Subject::Key(key) => {
                self.key_watches.for_each(key.as_str(), Notify::notify_one);

                let Some(name) = plain_name(key).filter(|name| name.contains('/')) else { return };
                let current = KeyInfo::of(member, now, key).map(|info| match info.content {
                    Content::String(value) => timed(Cached::of_string(value), info.remaining_ms, now),
                    Content::Collection(found) => timed(Cached::Collection(found.kind()), info.remaining_ms, now),
                });
                self.set_key(name, current);
            }
            Subject::Counter(name) => {
                let current = CounterInfo::of(member, now, name).map(|CounterInfo { total, window }| {
                    let (window, remaining_ms) = window.unzip();
                    timed(Counter { total, window: window.unwrap_or(0) }, remaining_ms, now)
                });
                self.set_counter(name, current);
            }
            Subject::Element { set, element } => self.set_element(set, element, member.set_contains(set, element)),
        }
    }

    /// Whether a watch may have seen the entry as expired, although it has now been renewed.
    fn was_due<T>(&self, entry: Option<&Timed<T>>) -> bool {
        entry.and_then(|(_, deadline)| *deadline).is_some_and(|at| at <= self.clock.monotonic())
    }

    fn set_key(&self, key: &str, current: Option<Timed<Cached>>) {
        let prefix = key.split_inclusive('/').next().unwrap_or(key);
        let key: Arc<str> = key.into();

        let mut entries = self.write();
        let before = match current.clone() {
            Some(current) => entries.keys.insert(Arc::clone(&key), current),
            None => entries.keys.remove(&key),
        };
        match (&before, &current) {
            (None, Some(_)) => entries.count_added_key(prefix),
            (Some(_), None) => entries.count_removed_key(prefix),
            _ => {}
        }
        // A watch reads the index while it has its own lock, so this lock is released before the watches are marked.
        drop(entries);

        let exists = current.is_some();
        if self.was_due(before.as_ref()) || before.map(|(value, _)| value) != current.map(|(value, _)| value) {
            self.map_watches.for_each(prefix, |watch| watch.mark(&key, exists));
        }
    }

    fn set_counter(&self, name: &str, current: Option<Timed<Counter>>) {
        let before = match current {
            Some(current) => self.write().counters.insert(name.into(), current),
            None => self.write().counters.remove(name),
        };

        let has_changed = before.map(|(counter, _)| counter.total) != current.map(|(counter, _)| counter.total);
        if self.was_due(before.as_ref()) || has_changed {
            self.counter_watches.for_each(name, Notify::notify_one);
        }
    }

    fn set_element(&self, set: &str, element: &str, is_present: bool) {
        let sets = &mut self.write().sets;
        if is_present {
            sets.entry(set.into()).or_default().insert(element.into());
        } else if let Some(elements) = sets.get_mut(set) {
            let existed = elements.remove(element);
            if existed && elements.is_empty() {
                sets.remove(set);
            }
        }
    }

    /// Walks through everything in the index: keys, then counters, then elements.
    pub(super) fn subject_after(&self, previous: Option<&Subject<'_>>) -> Option<Subject<'static>> {
        // Each closure finds the first subject of its kind from a bound on, or else continues with the next kind.
        let owned = |name: &str| name.to_owned().into();
        let element = |set: &str, from| {
            Some(Subject::Element { set: owned(set), element: owned(&self.next_element(set, from)?) })
        };
        let set = |from| element(&self.next_set(from)?, Unbounded);
        let counter =
            |from| self.next_counter(from).map(|(name, _)| Subject::Counter(owned(&name))).or_else(|| set(Unbounded));
        let key = |from: Bound<&str>| {
            let next = self.read().keys.range::<str, _>((from, Unbounded)).next().map(|(key, _)| Arc::clone(key));
            next.map(|key| Subject::Key(Key::new(0, key.as_bytes()).into_owned())).or_else(|| counter(Unbounded))
        };

        match previous {
            None | Some(Subject::IntKey(_)) => key(Unbounded),
            Some(Subject::Key(last)) => key(Excluded(last.as_str())),
            Some(Subject::Counter(last)) => counter(Excluded(last)),
            Some(Subject::Element { set: name, element: last }) => {
                element(name, Excluded(last)).or_else(|| set(Excluded(name)))
            }
        }
    }
}

impl Subscription<MapWatch> {
    /// The next key whose value differs from the version that the subscriber knows, with its value and version.
    /// See [`MapWatch::next_difference`].
    pub(crate) fn next(&self, index: &Index, has_all_keys: bool) -> Option<(Arc<str>, Option<Cached>, u64)> {
        let scan = |after: Option<&str>| {
            let from = after.map_or(Included(self.name()), Excluded);
            index.next_entry(self.name(), from).map(|(key, _)| key)
        };
        self.next_difference(|key| index.get(key), scan, has_all_keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Stored;

    fn library_index() -> Index {
        let stores_values = true;
        Index::new(stores_values, Clock::system())
    }

    fn int(value: i64) -> Option<Cached> {
        Some(Cached::Plain(Stored::Int(value)))
    }

    fn put(index: &Index, key: &str, value: i64) {
        index.set_key(key, int(value).map(|value| (value, None)));
    }

    #[test]
    fn a_watch_reports_each_difference_once_and_keeps_no_backlog() {
        let index = library_index();
        for (key, value) in [("a/1", 1), ("a/2", 2), ("a/3", 3), ("b/1", 9)] {
            put(&index, key, value);
        }

        // The watcher knows the current a/2, an outdated a/3, and an a/4 that is gone.
        let known = [("a/2", Stored::Int(2).version()), ("a/3", 7), ("a/4", 8)];
        let watch = index.watch_map(&"a/".into(), known.map(|(key, version)| (key.into(), version)).into());
        let next = |deletions| watch.next(&index, deletions).map(|(key, value, _)| (key.to_string(), value));
        // Only the second reports deletions.
        let next_value = || next(false);
        let next_change = || next(true);

        assert_eq!(next_value(), Some(("a/3".into(), int(3))), "unchanged a/2 and deleted a/4 should be skipped");
        assert_eq!(next_value(), Some(("a/1".into(), int(1))));
        assert_eq!(next_value(), None);
        assert_eq!(next_change(), Some(("a/4".into(), None)));

        // Keys that come and go are not queued, and two writes of one key are queued once.
        for key in (0..100).map(|key| format!("a/new {key}")) {
            put(&index, &key, 0);
            index.set_key(&key, None);
        }
        put(&index, "a/1", 5);
        put(&index, "a/1", 3);
        assert_eq!(watch.backlog(), 1);
        assert_eq!(next_change(), Some(("a/1".into(), int(3))));
        assert_eq!(next_change(), None);
    }

    #[test]
    fn reads_dropped_watches_and_emptied_maps_leave_nothing_behind() {
        let index = library_index();
        put(&index, "a/1", 1);
        index.set_key("a/1", None);

        assert_eq!(index.get("b/1"), None);
        assert_eq!(index.counter("c"), None);
        assert_eq!(index.map_len("b/"), 0);
        assert_eq!(index.set_len("s"), 0);

        drop(index.watch_map(&"b/".into(), BTreeMap::new()));
        drop(index.watch_counter(&"c".into()));

        let entries = index.read();
        assert_eq!(entries.keys.len() + entries.map_lens.len() + entries.counters.len() + entries.sets.len(), 0);
        assert!(index.map_watches.is_empty() && index.counter_watches.is_empty());
    }
}
