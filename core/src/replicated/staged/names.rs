//! Finds the staged changes of named counters and sets. A request for one of them has to see those, and a pipeline can
//! have many thousands.
//!
//! On the heap a balanced tree has the latest staged change of each such key. Fixed storage scans its few changes.
//!
//! | bits of the position in the tree | content |
//! |---|---|
//! | 30 | a keyed hash of the counter's or set's name |
//! | 2 | the [`Class`] of the change |
//! | 32 | a keyed hash of the element, or else of the whole key |

use super::{KeyChange, Staged, next_key};
use crate::id::Value;
use crate::replicated::chain::{Ends, Link};
use crate::replicated::{LwwMap, Named, Product, Replica, ReservedKey};
use crate::storage::{Buf as _, Limits, Storage};

/// No packed change of such a key is shorter: the key alone has two marks, a letter and a writer.
const CHANGE_BYTES_MIN: usize = 12;
const LOWER_HALF: u64 = u32::MAX as u64;

/// Separates the writes that a removal has to cancel from the other changes of a name, which it need not visit.
#[derive(Clone, Copy)]
enum Class {
    Element = 0,
    RemovedElement = 1,
    Part = 2,
    /// A deleted part, or any change of an offset.
    Reset = 3,
}

/// The first position of a class of changes of one name.
fn class_start<S: Storage>(map: &LwwMap<S>, name: &str, class: Class) -> u64 {
    (map.secret_hash(Value::Text(name)) >> 34 << 2 | class as u64) << 32
}

/// The position of a change of `key`; `None` if the key belongs to no counter or set.
fn position<S: Storage>(map: &LwwMap<S>, key: Value<'_>, has_value: bool) -> Option<u64> {
    let (name, class, within) = match ReservedKey::of(key)? {
        ReservedKey::Element { set, element, .. } if has_value => (set, Class::Element, Value::Text(element)),
        ReservedKey::Element { set, .. } => (set, Class::RemovedElement, key),
        ReservedKey::Counter { name, .. } if has_value => (name, Class::Part, key),
        ReservedKey::Counter { name, .. } | ReservedKey::CounterOffset { name, .. } => (name, Class::Reset, key),
        ReservedKey::Unknown => return None,
    };
    Some(class_start(map, name, class) | map.secret_hash(within) & LOWER_HALF)
}

/// The change that is packed at this offset.
fn change_at<S: Storage>(bytes: &[u8], offset: u32) -> Option<KeyChange<'_>> {
    next_key::<S>(bytes, &mut (offset as usize..bytes.len()))
}

#[derive(Clone)]
pub(super) struct NameIndex<S: Storage> {
    /// One for each key. `seq` is the position, and `note` the offset of the change in the staged bytes.
    links: S::PerKey<Link>,
    tree: Ends,
    /// No indexed change starts at or behind this offset.
    end: usize,
}

impl<S: Storage> NameIndex<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { links: S::PerKey::with_limit(limits.staged_bytes / CHANGE_BYTES_MIN), tree: Ends::empty(), end: 0 }
    }

    /// The links up to position `last`, from the one after `after` or else from position `first`.
    fn between(&self, first: u64, last: u64, after: Option<u32>) -> impl Iterator<Item = u32> {
        let start = match (after, first.checked_sub(1)) {
            (Some(at), _) => Ends::next(&self.links, at),
            (None, Some(before)) => self.tree.seek(&self.links, before),
            (None, None) => self.tree.head(),
        };
        let links = core::iter::successors(start, |at| Ends::next(&self.links, *at));
        links.take_while(move |at| self.links.get(*at as usize).is_some_and(|link| link.seq <= last))
    }

    fn change<'b>(&self, bytes: &'b [u8], at: u32) -> Option<KeyChange<'b>> {
        change_at::<S>(bytes, self.links.get(at as usize)?.note)
    }

    /// The link of a key, and its latest change. O(log keys).
    fn find<'b>(&self, bytes: &'b [u8], map: &LwwMap<S>, key: Value<'_>) -> Option<(u32, KeyChange<'b>)> {
        let positions = [true, false].into_iter().filter_map(|has_value| position(map, key, has_value));
        let links = positions.flat_map(|position| self.between(position, position, None));
        links.filter_map(|at| Some((at, self.change(bytes, at)?))).find(|(_, (found, ..))| *found == key)
    }

    /// Records the change at `offset`, unless its key has a later one.
    fn add(&mut self, bytes: &[u8], map: &LwwMap<S>, offset: usize, (key, value, stamp_us): KeyChange<'_>) {
        let Some(position) = position(map, key, value.is_some()) else { return };
        let link = Link::new(position, offset as u32);

        let at = match self.find(bytes, map, key) {
            Some((_, (_, _, latest_us))) if latest_us > stamp_us => return,
            Some((at, _)) => {
                self.tree.remove(&mut self.links, at);
                self.links[at as usize] = link;
                at
            }
            None => {
                let pushed = self.links.push(link);
                debug_assert!(pushed.is_ok(), "the index must have a link for each change that fits into the buffer");
                let Ok(()) = pushed else { return };
                self.links.len() as u32 - 1
            }
        };
        self.tree.insert(&mut self.links, at);
        self.end = offset + 1;
    }
}

impl<S: Storage> Staged<S> {
    /// Indexes the changes from byte `start` on.
    #[inline]
    pub(super) fn index_names(&mut self, start: usize, map: &LwwMap<S>) {
        let Some(names) = self.names.as_deref_mut() else { return };

        let mut cursor = start..self.bytes.len();
        loop {
            // A lookup passes over any changes of other data types between this offset and the change.
            let offset = cursor.start;
            let Some(change) = next_key::<S>(&self.bytes, &mut cursor) else { return };
            names.add(&self.bytes, map, offset, change);
        }
    }

    /// Builds the index again if it has a change from byte `changed` on, because those were dropped or moved.
    pub(super) fn reindex_names(&mut self, changed: usize, map: &LwwMap<S>) {
        let Some(names) = self.names.as_deref_mut().filter(|names| names.end > changed) else { return };
        names.links.clear();
        names.tree = Ends::empty();
        names.end = 0;

        self.index_names(self.merged_to, map);
    }
}

impl<S: Product> Replica<S> {
    /// The latest staged change of a key. O(log keys) for a key of a counter or set on the heap, otherwise O(bytes
    /// staged).
    pub(crate) fn latest_staged(&self, key: Value<'_>) -> Option<KeyChange<'_>> {
        let staged = self.stage().filter(|staged| staged.waiting > 0)?;
        if let Some(names) = staged.names.as_deref()
            && ReservedKey::of(key).is_some_and(|key| key != ReservedKey::Unknown)
        {
            return names.find(&staged.bytes, &self.store.map, key).map(|(_, change)| change);
        }

        let mut cursor = self.staged_cursor();
        let changes = core::iter::from_fn(|| self.next_staged_key(&mut cursor));
        changes.filter(|(staged, ..)| *staged == key).max_by_key(|(_, _, stamp_us)| *stamp_us)
    }

    /// The value and the timestamp that a key will have once all staged changes are merged.
    pub(crate) fn latest_with_staged(&self, key: Value<'_>) -> Option<(Option<Value<'_>>, u64)> {
        let map = &self.store.map;
        let stored = map.find(key).and_then(|at| map.slot(at));
        let changes = stored.into_iter().chain(self.latest_staged(key));
        changes.max_by_key(|(_, _, stamp_us)| *stamp_us).map(|(_, value, stamp_us)| (value, stamp_us))
    }

    /// The place of the next staged write of a counter, set or element that no staged change replaces. The caller may
    /// stage the removal of a write once it has the next place.
    pub(crate) fn next_staged_write(&self, named: &Named<'_>, after: Option<u32>) -> Option<u32> {
        let staged = self.stage()?;
        let is_named = |at: &u32| self.staged_write(*at).is_some_and(|(key, ..)| named.matches(key));
        let Some(names) = staged.names.as_deref() else { return self.scan_for_staged_write(named, after) };

        let map = &self.store.map;
        let (first, wildcard) = match *named {
            Named::Counter(name) => (class_start(map, name, Class::Part), LOWER_HALF),
            Named::Set(set) => (class_start(map, set, Class::Element), LOWER_HALF),
            Named::Element { set, element } => {
                (class_start(map, set, Class::Element) | map.secret_hash(Value::Text(element)) & LOWER_HALF, 0)
            }
        };
        names.between(first, first | wildcard, after).find(is_named)
    }

    /// [`Replica::next_staged_write`] without an index. A place is the offset of a change.
    fn scan_for_staged_write(&self, named: &Named<'_>, after: Option<u32>) -> Option<u32> {
        let mut cursor = self.staged_cursor();
        if let Some(after) = after {
            cursor.start = after as usize;
            self.next_staged_key(&mut cursor)?;
        }

        loop {
            let offset = cursor.start as u32;
            let change @ (key, value, _) = self.next_staged_key(&mut cursor)?;
            if value.is_some() && named.matches(key) && self.latest_staged(key) == Some(change) {
                return Some(offset);
            }
        }
    }

    /// The write in a place that [`Replica::next_staged_write`] has returned.
    pub(crate) fn staged_write(&self, at: u32) -> Option<KeyChange<'_>> {
        let staged = self.stage()?;
        match staged.names.as_deref() {
            Some(names) => names.change(&staged.bytes, at),
            None => change_at::<S>(&staged.bytes, at),
        }
    }

    /// Whether a staged change may delete a part of this counter, or change an offset.
    pub(crate) fn may_have_staged_reset(&self, name: &str) -> bool {
        let Some(staged) = self.stage().filter(|staged| staged.waiting > 0) else { return false };
        let Some(names) = staged.names.as_deref() else { return true };

        let first = class_start(&self.store.map, name, Class::Reset);
        names.between(first, first | LOWER_HALF, None).next().is_some()
    }
}
