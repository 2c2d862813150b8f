//! Finds the parts of a named counter and the elements of a named set, and applies counter offsets.
//!
//! On the heap a balanced tree orders these slots by a keyed hash: the upper half from the name of the counter or set,
//! the lower half from the writing node or the element. Fixed storage has no index and scans its few slots.

use super::LwwMap;
use crate::causality::Causality;
use crate::id::Value;
use crate::keyspace::map::Stage;
use crate::replicated::chain::{Ends, Link};
use crate::replicated::reserved::{Named, ReservedKey, counterpart, writer_node};
use crate::storage::{Buf, Storage};

const LOWER_HALF: u64 = u32::MAX as u64;

#[derive(Clone)]
pub(crate) struct NameIndex<S: Storage> {
    /// Indexed by slot. `seq` is the hash.
    links: S::PerKey<Link>,
    tree: Ends,
}

#[derive(Clone, Copy)]
enum NameKind {
    Set = 0,
    Counter = 1,
}

/// The hash under which an entry is indexed. Never 0, so that a search can start after `hash - 1`.
fn hash(secret: u64, kind: NameKind, name: &str, within: &str) -> u64 {
    let upper = Value::Text(name).keyed_hash(secret) >> 34 << 2 | 2 | kind as u64;
    upper << 32 | Value::Text(within).keyed_hash(secret) & LOWER_HALF
}

impl<S: Storage> NameIndex<S> {
    pub(super) fn new(keys: usize) -> Self {
        Self { links: S::PerKey::with_limit(keys), tree: Ends::empty() }
    }

    /// See [`Buf::try_grow`].
    pub(super) fn try_grow(&mut self, keys: usize) -> bool {
        self.links.try_grow(keys)
    }

    /// Drops the links of the slots from `len` on, which are free.
    pub(super) fn truncate(&mut self, len: usize) {
        self.links.shrink_to(len);
    }

    /// A key with a value has moved to a lower slot.
    #[cfg(feature = "alloc")]
    pub(crate) fn move_slot(&mut self, key: Value<'_>, from: u32, to: u32) {
        if matches!(ReservedKey::of(key), Some(ReservedKey::Counter { .. } | ReservedKey::Element { .. })) {
            self.tree.move_entry(&mut self.links, from, to);
        }
    }

    /// The key in slot `at` got a value, or lost it.
    #[inline]
    pub(super) fn update(&mut self, at: u32, key: Value<'_>, secret: u64, has_value: bool) {
        let hash = match ReservedKey::of(key) {
            Some(ReservedKey::Counter { name, writer }) => hash(secret, NameKind::Counter, name, writer_node(writer)),
            Some(ReservedKey::Element { set, element, .. }) => hash(secret, NameKind::Set, set, element),
            Some(ReservedKey::CounterOffset { .. } | ReservedKey::Unknown) | None => return,
        };

        if !has_value {
            self.tree.remove(&mut self.links, at);
        } else if let Some(link) = self.links.grown_to(at as usize, Link::new(0, 0)) {
            *link = Link::new(hash, 0);
            self.tree.insert(&mut self.links, at);
        }
    }
}

impl<S: Storage> LwwMap<S> {
    /// The next visible slot after `after` that belongs to a counter, set or element. The caller may delete the entry
    /// in a slot once it has the next one. O(log keys) on the heap, O(keys) on fixed storage.
    pub(crate) fn next_named(&self, named: &Named<'_>, after: Option<u32>) -> Option<u32> {
        // The keyspace hides spent parts. A counter can have thousands, so they are skipped before a key is decoded.
        let has_spent_parts = matches!(named, Named::Counter(_)) && !self.uses_keyspace();
        let is_named = |at| self.slot(at).is_some_and(|(key, value, _)| value.is_some() && named.matches(key));
        let is_spent = |at| has_spent_parts && self.is_spent(at);
        let matches = |at: &u32| !self.is_hidden_in_keyspace(*at) && is_named(*at) && !is_spent(*at);
        let Some(NameIndex { links, tree }) = self.reserved.as_deref().map(|reserved| &reserved.names) else {
            return (after.map_or(0, |at| at + 1)..self.slots()).find(matches);
        };

        let (hash, wildcard) = match *named {
            Named::Counter(name) => (hash(self.key, NameKind::Counter, name, ""), LOWER_HALF),
            Named::Set(set) => (hash(self.key, NameKind::Set, set, ""), LOWER_HALF),
            Named::Element { set, element } => (hash(self.key, NameKind::Set, set, element), 0),
        };

        let first = after.map_or_else(|| tree.seek(links, (hash & !wildcard) - 1), |at| Ends::next(links, at));
        core::iter::successors(first, |at| Ends::next(links, *at))
            .take_while(|at| links.get(*at as usize).is_some_and(|link| link.seq <= hash | wildcard))
            .find(matches)
    }

    /// All visible slots that belong to a counter, set or element.
    pub(crate) fn named<'s>(&'s self, named: Named<'s>) -> impl Iterator<Item = u32> {
        core::iter::successors(self.next_named(&named, None), move |at| self.next_named(&named, Some(*at)))
    }

    /// The part of a counter that `node` started last, unless it has an offset. O(log keys).
    pub(crate) fn open_part(&self, name: &str, node: &str) -> Option<u32> {
        let NameIndex { links, tree } = &self.reserved.as_deref()?.names;
        let at = tree.floor(links, hash(self.key, NameKind::Counter, name, node))?;
        let ReservedKey::Counter { name: found, writer } = ReservedKey::of(self.slot(at)?.0)? else { return None };
        let has_offset = self.counterpart(at).is_some() || (!self.uses_keyspace() && self.is_spent(at));
        (found == name && writer_node(writer) == node && !has_offset).then_some(at)
    }

    /// The slot of a counter part's offset, or of an offset's part, if that has a value.
    pub(crate) fn counterpart(&self, at: u32) -> Option<u32> {
        self.find_with_value(&counterpart(self.slot(at)?.0)?)
    }

    /// Whether the counter part in a slot of the plain map has an offset that covers its last write. The offset may be
    /// deleted already: the deletion of the part is then still in flight.
    pub(crate) fn is_spent(&self, at: u32) -> bool {
        let Some((key, _, stamp_us)) = self.slot(at) else { return false };
        counterpart(key).is_some_and(|offset| self.stamp_us(Value::Text(&offset)) >= Some(stamp_us))
    }

    fn find_with_value(&self, key: &str) -> Option<u32> {
        self.find(Value::Text(key)).filter(|at| self.slot(*at).is_some_and(|(_, value, _)| value.is_some()))
    }

    /// The key in slot `at` has changed. If it is a counter part or an offset, the keyspace hides both unless the part
    /// is newer.
    #[inline]
    pub(super) fn apply_offset(&mut self, causality: &Causality<S>, at: u32) {
        let Some((key, value, _)) = self.slot(at) else { return };
        let Some(other) = counterpart(key) else { return };
        let this = value.is_some().then_some(at);
        let other = self.find_with_value(&other);
        let is_part = matches!(ReservedKey::of(key), Some(ReservedKey::Counter { .. }));
        let (part, offset) = if is_part { (this, other) } else { (other, this) };

        let stamp_us = |at: Option<u32>| Some(self.slot(at?)?.2);
        let is_spent = offset.is_some() && stamp_us(offset) >= stamp_us(part);
        if offset.is_some() || part.is_none() {
            self.advance_part_generation();
        }

        for at in [part, offset].into_iter().flatten() {
            // Both get the present time, so that neither is confirmed before the other.
            self.set_keyspace_stage(causality, at, is_spent.then_some((Stage::Hidden, self.keyspace_now_us())));
        }
    }

    pub(crate) fn advance_part_generation(&mut self) {
        if let Some(reserved) = self.reserved.as_deref_mut() {
            reserved.part_generation += 1;
        }
    }

    /// A number that grows whenever a counter part gets an offset or disappears. A writer appends it to the key of a
    /// new part, so it never reuses the key of a part that was reset.
    pub(crate) fn part_generation(&self) -> u64 {
        self.reserved.as_deref().map_or(0, |reserved| reserved.part_generation)
    }
}
