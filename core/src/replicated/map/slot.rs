//! A slot of the map stores a key and its value, stores a tombstone, or is free. Tombstones and free slots are linked
//! into queues.

use crate::causality::RowId;
use crate::id::{Value, hash_bytes};
use crate::replicated::chain::{Link, Linked};
#[cfg(feature = "alloc")]
use crate::replicated::raw::Raw;
use crate::storage::{Owners, Texts};

/// A stored key or value. A string is stored as its handle.
#[derive(Clone, Debug)]
pub(crate) enum Stored<H> {
    Int(i64),
    Text(H),
    /// A binary value, and the bytes that it is charged.
    #[cfg(feature = "alloc")]
    Binary(H, u32),
    /// As a value: the key was deleted. As a key: the slot is free.
    Nothing(Place),
}

/// A slot's links in a [`SlotQueue`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) before: u32,
    pub(crate) after: u32,
    /// For a tombstone, the keyspace's era in which it was stored.
    pub(crate) era: u32,
}

/// Set in the number of a packed entry, and in that of no slot.
#[cfg(feature = "alloc")]
pub(crate) const PACKED: u32 = 1 << 31;

/// The null link.
pub(super) const NONE: u32 = u32::MAX;

/// A doubly linked FIFO queue of tombstones or of free slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotQueue {
    pub(crate) first: u32,
    pub(crate) last: u32,
    pub(crate) len: u32,
}

impl SlotQueue {
    pub(super) const EMPTY: Self = Self { first: NONE, last: NONE, len: 0 };
}

impl<H> Stored<H> {
    pub(crate) const NOTHING: Self = Self::Nothing(Place { before: NONE, after: NONE, era: 0 });

    /// The value; `None` for a tombstone or free slot, and for a binary value, which has to be encoded.
    pub(crate) fn get<'a>(&'a self, texts: &'a impl Texts<Handle = H>) -> Option<Value<'a>> {
        match self {
            Self::Int(int) => Some(Value::Int(*int)),
            Self::Text(handle) => Some(Value::Text(texts.get(handle))),
            #[cfg(feature = "alloc")]
            Self::Binary(..) => None,
            Self::Nothing(_) => None,
        }
    }

    #[cfg(feature = "alloc")]
    #[inline]
    pub(crate) fn raw<'a>(&'a self, texts: &'a impl Texts<Handle = H>) -> Option<Raw<'a>> {
        match self {
            Self::Int(int) => Some(Raw::Int(*int)),
            Self::Text(handle) => Some(Raw::Text(texts.bytes(handle))),
            Self::Binary(handle, _) => Some(Raw::binary(texts.bytes(handle))),
            Self::Nothing(_) => None,
        }
    }

    /// The bytes that the string is charged.
    #[inline(always)]
    pub(crate) fn size(&self, texts: &impl Texts<Handle = H>) -> usize {
        match self {
            #[cfg(feature = "alloc")]
            Self::Binary(_, size) => *size as usize,
            _ => self.bytes(texts).len(),
        }
    }

    /// The bytes of a string; empty for anything else. Cheaper than [`Stored::get`], which validates them.
    #[inline]
    pub(crate) fn bytes<'a>(&'a self, texts: &'a impl Texts<Handle = H>) -> &'a [u8] {
        match self {
            Self::Text(handle) => texts.bytes(handle),
            #[cfg(feature = "alloc")]
            Self::Binary(handle, _) => texts.bytes(handle),
            Self::Int(_) | Self::Nothing(_) => &[],
        }
    }

    /// See [`Value::hash`].
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn hash(&self, texts: &impl Texts<Handle = H>) -> Option<u64> {
        match self {
            Self::Int(int) => Some(Value::Int(*int).hash()),
            Self::Text(handle) => Some(hash_bytes(texts.bytes(handle))),
            #[cfg(feature = "alloc")]
            Self::Binary(..) => self.raw(texts).map(Raw::hash),
            Self::Nothing(_) => None,
        }
    }

    pub(crate) fn is(&self, value: Value<'_>, texts: &impl Texts<Handle = H>) -> bool {
        match (self, value) {
            (Self::Int(int), Value::Int(other)) => *int == other,
            (Self::Text(handle), Value::Text(text)) => texts.is(handle, text),
            _ => false,
        }
    }

    pub(crate) fn handle_mut(&mut self) -> Option<&mut H> {
        match self {
            Self::Int(_) | Self::Nothing(_) => None,
            Self::Text(handle) => Some(handle),
            #[cfg(feature = "alloc")]
            Self::Binary(handle, _) => Some(handle),
        }
    }

    pub(super) fn place_mut(&mut self) -> Option<&mut Place> {
        if let Self::Nothing(place) = self { Some(place) } else { None }
    }

    /// Clears the value and frees its string, if it has one.
    pub(super) fn release(&mut self, texts: &mut impl Texts<Handle = H>) {
        match core::mem::replace(self, Self::NOTHING) {
            Self::Text(handle) => texts.release(&handle),
            #[cfg(feature = "alloc")]
            Self::Binary(handle, size) => {
                texts.release_bytes(&handle);
                texts.charge(size as usize, 0);
            }
            Self::Int(_) | Self::Nothing(_) => {}
        }
    }
}

/// The bytes of string space that a key or value uses.
pub(super) fn text_len(value: Option<Value<'_>>) -> usize {
    match value {
        None | Some(Value::Int(_)) => 0,
        Some(Value::Text(text)) => text.len(),
    }
}

/// Encodes the owner of a string: the key or the value of a slot.
pub(crate) fn owner(slot: u32, is_value: bool) -> u32 {
    slot << 1 | u32::from(is_value)
}

#[inline(always)]
pub(super) fn key_owner(slot: u32) -> u32 {
    owner(slot, false)
}

#[inline(always)]
pub(super) fn value_owner(slot: u32) -> u32 {
    owner(slot, true)
}

#[derive(Clone)]
pub(crate) struct Slot<H> {
    pub(crate) key: Stored<H>,
    pub(crate) value: Stored<H>,
    pub(crate) stamp_us: u64,
    /// `link.note` is the row of the entry's dot.
    pub(crate) link: Link,
}

impl<H> Slot<H> {
    pub(crate) fn row(&self) -> RowId {
        RowId(self.link.note)
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self.value, Stored::Nothing(_))
    }

    pub(crate) fn is_free(&self) -> bool {
        matches!(self.key, Stored::Nothing(_))
    }

    /// The slot's queue links, if it is a tombstone or free.
    pub(crate) fn place_mut(&mut self) -> Option<&mut Place> {
        let Self { key, value, .. } = self;
        key.place_mut().or_else(|| value.place_mut())
    }
}

impl<H> Linked for Slot<H> {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

impl<H> Owners<H> for [Slot<H>] {
    fn handle_mut(&mut self, owner: u32) -> Option<&mut H> {
        let slot = self.get_mut((owner >> 1) as usize)?;
        let is_key = owner & 1 == 0;
        let stored = if is_key { &mut slot.key } else { &mut slot.value };
        stored.handle_mut()
    }
}

/// Returns a function that hashes the key in a given slot.
pub(super) fn hashes<H>(slots: &[Slot<H>], texts: &impl Texts<Handle = H>, secret: u64) -> impl Fn(u32) -> u64 {
    move |at| slots.get(at as usize).and_then(|slot| slot.key.get(texts)).map_or(0, |key| key.index_hash(secret))
}

impl SlotQueue {
    /// Appends a tombstone or free slot.
    pub(crate) fn add<H>(&mut self, slots: &mut [Slot<H>], at: u32, era: u32) {
        self.insert_after(slots, self.last, at, era);
    }

    /// Inserts a tombstone or free slot after the slot `before`, or at the start if that is [`NONE`].
    pub(super) fn insert_after<H>(&mut self, slots: &mut [Slot<H>], before: u32, at: u32, era: u32) {
        let after = match slots.get_mut(before as usize).and_then(Slot::place_mut) {
            Some(place) => core::mem::replace(&mut place.after, at),
            None => core::mem::replace(&mut self.first, at),
        };
        match slots.get_mut(after as usize).and_then(Slot::place_mut) {
            Some(place) => place.before = at,
            None => self.last = at,
        }

        if let Some(place) = slots.get_mut(at as usize).and_then(Slot::place_mut) {
            *place = Place { before, after, era };
        }
        self.len += 1;
    }

    /// Links the neighbours of a queued slot to its new number.
    #[cfg(feature = "alloc")]
    pub(crate) fn note_moved<H>(&mut self, slots: &mut [Slot<H>], at: u32) {
        let Some(Place { before, after, .. }) = slots[at as usize].place_mut().copied() else { return };

        match slots.get_mut(before as usize).and_then(Slot::place_mut) {
            Some(place) => place.after = at,
            None => self.first = at,
        }
        match slots.get_mut(after as usize).and_then(Slot::place_mut) {
            Some(place) => place.before = at,
            None => self.last = at,
        }
    }

    /// Removes a slot from the queue.
    pub(crate) fn take<H>(&mut self, slots: &mut [Slot<H>], at: u32) {
        let Some(Place { before, after, .. }) = slots.get_mut(at as usize).and_then(Slot::place_mut).copied() else {
            return;
        };

        match slots.get_mut(before as usize).and_then(Slot::place_mut) {
            Some(place) => place.after = after,
            None => self.first = after,
        }
        match slots.get_mut(after as usize).and_then(Slot::place_mut) {
            Some(place) => place.before = before,
            None => self.last = before,
        }
        self.len -= 1;
    }
}
