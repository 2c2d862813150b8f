//! The ordered index of keys, counters and sets.
//!
//! The replica task is the only writer, and updates the index before it acknowledges a write. The library reads from
//! any thread, so the lock is held for one entry at a time. Reads allocate nothing that outlives them.
//!
//! Entry `beta` of the library's map `flags` is the key `flags/beta`. A map is just the prefix `flags/`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::iter::empty;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Value};
use tokio::sync::Notify;

use super::entry::{List, Name, Stored};
use super::watch::{MapWatch, Registry, Subscription};

/// Counts that the store itself does not keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub counters: usize,
    pub sets: usize,
    /// Keys with a TTL.
    pub expiring: usize,
}

/// The string key and the integer key that are spelled alike, such as `"5"` and `5`.
#[derive(Default)]
struct Slot {
    /// Indexed by `is_int`: `None` if that key does not exist, otherwise whether it expires.
    expires: [Option<bool>; 2],
    /// The string key's value, if it belongs to a map and the index stores values.
    value: Option<Stored>,
}

#[derive(Default)]
struct Entries {
    keys: BTreeMap<Arc<str>, Slot>,
    key_count: usize,
    expiring: usize,
    /// The number of keys under each non-empty map prefix.
    map_lens: HashMap<Arc<str>, usize>,
    counters: BTreeMap<Arc<str>, i128>,
    sets: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

/// See the [module](self).
pub struct Index {
    entries: RwLock<Entries>,
    stores_values: bool,
    map_watches: Arc<Registry<MapWatch>>,
    counter_watches: Arc<Registry<Notify>>,
}

/// Omits the contents, which may be confidential.
impl std::fmt::Debug for Index {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Index").field("stores_values", &self.stores_values).finish_non_exhaustive()
    }
}

impl Index {
    /// The library needs values. The service reads them from the store, and saves the memory.
    pub(crate) fn new(stores_values: bool) -> Self {
        Self { entries: RwLock::default(), stores_values, map_watches: Arc::default(), counter_watches: Arc::default() }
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
    pub(crate) fn get(&self, key: &str) -> Option<Stored> {
        self.read().keys.get(key)?.value.clone()
    }

    pub(crate) fn map_len(&self, prefix: &str) -> usize {
        self.read().map_lens.get(prefix).copied().unwrap_or(0)
    }

    /// The first entry of a map at or after `from`, which is a full key within the map.
    pub(crate) fn next_entry(&self, prefix: &str, from: Bound<&str>) -> Option<(Arc<str>, Stored)> {
        let entries = self.read();
        let (key, slot) = entries.keys.range::<str, _>((from, Unbounded)).next()?;
        Some((Arc::clone(key), slot.value.clone().filter(|_| key.starts_with(prefix))?))
    }

    pub(crate) fn counter(&self, name: &str) -> Option<i128> {
        self.read().counters.get(name).copied()
    }

    pub(crate) fn set_contains(&self, set: &str, element: &str) -> bool {
        self.read().sets.get(set).is_some_and(|elements| elements.contains(element))
    }

    pub fn set_len(&self, set: &str) -> usize {
        self.read().sets.get(set).map_or(0, BTreeSet::len)
    }

    /// The first element of a set at or after `from`.
    pub(crate) fn next_element(&self, set: &str, from: Bound<&str>) -> Option<Arc<str>> {
        self.read().sets.get(set)?.range::<str, _>((from, Unbounded)).next().cloned()
    }

    /// Up to `limit` names that start with `prefix`, beginning at `from`, and the name that follows them.
    pub fn page(&self, list: &List, prefix: &str, from: &Name, limit: usize) -> (Vec<Name>, Option<Name>) {
        let entries = self.read();
        let mut names = entries.names(list, prefix, from);
        (names.by_ref().take(limit).collect(), names.next())
    }

    /// The number of names that start with `prefix`.
    pub fn count(&self, list: &List, prefix: &str) -> usize {
        let entries = self.read();
        match list {
            List::Keys if prefix.is_empty() => entries.key_count,
            _ => entries.names(list, prefix, &Name::default()).count(),
        }
    }

    pub fn sizes(&self) -> Sizes {
        let entries = self.read();
        Sizes { counters: entries.counters.len(), sets: entries.sets.len(), expiring: entries.expiring }
    }

    /// Watches a map. `known` has the versions that the subscriber has already seen, by full key.
    pub(crate) fn watch_map(&self, prefix: &Arc<str>, known: BTreeMap<Arc<str>, u64>) -> Subscription<MapWatch> {
        self.map_watches.subscribe(prefix, MapWatch::new(known))
    }

    /// The returned `Notify` fires when the counter changes.
    pub(crate) fn watch_counter(&self, name: &Arc<str>) -> Subscription<Notify> {
        self.counter_watches.subscribe(name, Notify::new())
    }

    /// Records a write, or a deletion if `value` is `None`.
    pub(super) fn set_key(&self, key: Value<'_>, value: Option<Value<'_>>, expires: bool) {
        let name = Name::of(key);
        let prefix = name.text.find('/').map(|slash| &name.text[..=slash]).filter(|_| self.stores_values);
        let stored = value.filter(|_| prefix.is_some()).map(Stored::of);
        let mut guard = self.write();
        let entries = &mut *guard;
        let slot = entries.keys.entry(Arc::clone(&name.text)).or_default();
        let now = value.map(|_| expires);
        let before = std::mem::replace(&mut slot.expires[usize::from(name.is_int)], now);
        let has_changed = slot.value != stored;
        slot.value = stored;
        if slot.expires == [None; 2] {
            entries.keys.remove(&name.text);
        }
        entries.key_count = entries.key_count + usize::from(now.is_some()) - usize::from(before.is_some());
        entries.expiring = entries.expiring + usize::from(now == Some(true)) - usize::from(before == Some(true));
        let Some(prefix) = prefix.filter(|_| has_changed) else { return };
        match (entries.map_lens.get_mut(prefix), before, now) {
            (Some(len), None, Some(_)) => *len += 1,
            (None, None, Some(_)) => drop(entries.map_lens.insert(prefix.into(), 1)),
            (Some(1), Some(_), None) => drop(entries.map_lens.remove(prefix)),
            (Some(len), Some(_), None) => *len -= 1,
            _ => {}
        }
        drop(guard);
        self.map_watches.for_each(prefix, |watch| watch.mark(&name.text, now.is_some()));
    }

    pub(super) fn set_counter(&self, name: &Arc<str>, total: Option<i128>) {
        let before = match total {
            Some(total) => self.write().counters.insert(Arc::clone(name), total),
            None => self.write().counters.remove(name),
        };
        if before != total {
            self.counter_watches.for_each(name, Notify::notify_one);
        }
    }

    pub(super) fn set_element(&self, set: &Arc<str>, element: &Arc<str>, is_present: bool) {
        let sets = &mut self.write().sets;
        if is_present {
            sets.entry(Arc::clone(set)).or_default().insert(Arc::clone(element));
        } else if sets.get_mut(set).is_some_and(|elements| elements.remove(element) && elements.is_empty()) {
            sets.remove(set);
        }
    }

    pub(super) fn clear(&self) {
        *self.write() = Entries::default();
    }

    /// Removes everything that the store no longer contains.
    pub(super) fn remove_stale(&self, member: &Member<Heap>) {
        let all = |list| self.page(&list, "", &Name::default(), usize::MAX).0;
        for name in all(List::Keys).iter().filter(|name| member.store().map.get(name.as_key()).is_none()) {
            self.set_key(name.as_key(), None, false);
        }
        for name in all(List::Counters) {
            self.set_counter(&name.text, member.counter(&name.text));
        }
        for set in all(List::Sets) {
            for element in all(List::Elements(Arc::clone(&set.text))) {
                self.set_element(&set.text, &element.text, member.set_contains(&set.text, &element.text));
            }
        }
    }
}

impl Entries {
    fn names<'e>(&'e self, list: &List, prefix: &'e str, from: &'e Name) -> impl Iterator<Item = Name> + use<'e> {
        let range = (Included(prefix.max(&from.text)), Unbounded);
        let name = |text: &Arc<str>| Name { text: Arc::clone(text), is_int: false };
        let names: Box<dyn Iterator<Item = Name>> = match list {
            List::Keys => Box::new(self.keys.range::<str, _>(range).flat_map(|(text, slot)| {
                let kinds = [false, true].into_iter().filter(|is_int| slot.expires[usize::from(*is_int)].is_some());
                kinds.map(|is_int| Name { text: Arc::clone(text), is_int })
            })),
            List::Counters => Box::new(self.counters.range::<str, _>(range).map(move |(text, _)| name(text))),
            List::Sets => Box::new(self.sets.range::<str, _>(range).map(move |(text, _)| name(text))),
            List::Elements(set) => match self.sets.get(set) {
                Some(elements) => Box::new(elements.range::<str, _>(range).map(name)),
                None => Box::new(empty()),
            },
        };
        names.skip_while(move |name| name < from).take_while(move |name| name.text.starts_with(prefix))
    }
}

impl Subscription<MapWatch> {
    /// The next key whose value differs from the version that the subscriber knows, with its value and version.
    /// Deletions are held back unless `report_deletions` is set.
    pub(crate) fn next(&self, index: &Index, report_deletions: bool) -> Option<(Arc<str>, Option<Stored>, u64)> {
        let scan = |after: Option<&str>| {
            let from = after.map_or(Included(self.name()), Excluded);
            index.next_entry(self.name(), from).map(|(key, _)| key)
        };
        self.next_difference(|key| index.get(key), scan, report_deletions)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn put(index: &Index, key: &str, value: i64) {
        index.set_key(Value::Text(key), Some(Value::Int(value)), false);
    }

    #[test]
    fn a_watch_reports_each_difference_once_and_keeps_no_backlog() {
        let index = Index::new(true);
        for (key, value) in [("a/1", 1), ("a/2", 2), ("a/3", 3), ("b/1", 9), ("none", 9)] {
            put(&index, key, value);
        }
        let known = [("a/2", Stored::Int(2).version()), ("a/3", 7), ("a/4", 8)];
        let watch = index.watch_map(&"a/".into(), known.map(|(key, version)| (key.into(), version)).into());
        let next = |deletions| watch.next(&index, deletions).map(|(key, value, _)| (key.to_string(), value));
        assert_eq!(next(false), Some(("a/3".into(), Some(Stored::Int(3)))), "2 is unchanged, and 4 was deleted");
        assert_eq!(next(false), Some(("a/1".into(), Some(Stored::Int(1)))));
        assert_eq!(next(false), None);
        assert_eq!(next(true), Some(("a/4".into(), None)));
        for key in (0..100).map(|key| format!("a/new {key}")) {
            put(&index, &key, 0);
            index.set_key(Value::Text(&key), None, false);
        }
        put(&index, "a/1", 5);
        put(&index, "a/1", 3);
        assert_eq!(watch.backlog(), 1);
        assert_eq!(next(true), Some(("a/1".into(), Some(Stored::Int(3)))));
        assert_eq!(next(true), None);
    }

    #[test]
    fn reads_dropped_watches_and_emptied_maps_leave_nothing_behind() {
        let index = Index::new(true);
        put(&index, "a/1", 1);
        index.set_key(Value::Text("a/1"), None, false);
        assert_eq!((index.get("b/1"), index.counter("c"), index.map_len("b/"), index.set_len("s")), (None, None, 0, 0));
        drop((index.watch_map(&"b/".into(), BTreeMap::new()), index.watch_counter(&"c".into())));
        let entries = index.read();
        assert_eq!(entries.keys.len() + entries.map_lens.len() + entries.counters.len() + entries.sets.len(), 0);
        assert!(index.map_watches.is_empty() && index.counter_watches.is_empty());
    }

    proptest! {
        #[test]
        fn a_page_has_the_names_with_its_prefix_in_order(
            mut keys in prop::collection::btree_set("[ab\u{10ffff}/]{0,4}", 0..30),
            prefix in "[ab\u{10ffff}/]{0,2}",
            from in "[ab\u{10ffff}/]{0,3}",
        ) {
            let index = Index::new(false);
            keys.iter().for_each(|key| put(&index, key, 0));
            keys.retain(|key| key.starts_with(&prefix) && **key >= *from);
            let (names, _) = index.page(&List::Keys, &prefix, &(&*from).into(), usize::MAX);
            prop_assert_eq!(names, keys.iter().map(|key| Name::from(&**key)).collect::<Vec<_>>());
        }
    }
}
