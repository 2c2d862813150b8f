//! What the map keeps for each generation besides its pages.

use crate::keyspace::map::stage::{NO_DEADLINE, Stage};
use crate::keyspace::typed_entry::{GenerationId, Kind};
pub(crate) use crate::replicated::chain::{Link, Linked};

/// Sums over entries that have a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// Their terms of the fingerprint.
    pub(crate) term: u64,
    pub(crate) values: u32,
    pub(crate) members: u32,
    /// The bytes that these entries are charged for their keys, and their total charge.
    pub(crate) key_bytes: u32,
    pub(crate) bytes: u32,
}

impl Share {
    #[inline]
    pub(crate) fn replace(&mut self, old: Self, new: Self) {
        self.term = self.term.wrapping_sub(old.term).wrapping_add(new.term);
        self.values = self.values.wrapping_sub(old.values).wrapping_add(new.values);
        self.members = self.members.wrapping_sub(old.members).wrapping_add(new.members);
        self.key_bytes = self.key_bytes.wrapping_sub(old.key_bytes).wrapping_add(new.key_bytes);
        self.bytes = self.bytes.wrapping_sub(old.bytes).wrapping_add(new.bytes);
    }
}

/// How the index finds a generation. Only few are listed by key, so that dead ones cannot slow down a busy key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    /// By key and id: its root or head is missing or deleted.
    ById,
    /// By key: it is visible or has expired.
    ByKey,
    /// By key and id, and in the list of empty hashes and sets.
    Empty,
}

#[derive(Clone, Copy)]
pub(crate) enum Flag {
    /// It has more than one page.
    Paged = 4,
    /// It stands for its key in the number of keys.
    Counted = 8,
    HasOverride = 16,
    /// Its head yields to later roots and tombstones: see [`GenerationId::yields`].
    Yields = 32,
    /// It has met such an entry. Readers ignore it, and the engine is about to delete its head.
    Superseded = 64,
}

/// The bits of `flags` that have the [`Listing`].
const LISTING: u8 = 3;

#[derive(Clone)]
pub(crate) struct Generation<H> {
    /// The typed key, followed by records. `None` if the generation was released.
    pub(super) page: Option<H>,
    pub(super) key_len: u32,
    stamp_us: u64,
    /// The 35 bits of [`GenerationId::writer`], in little-endian order.
    writer: [u8; 5],
    /// `seq` is the time in the queue of `stage`. `note` counts the members that were ever added.
    pub(super) link: Link,
    /// The deadline of the override if there is one, otherwise that of the head.
    pub(crate) deadline_us: u64,
    pub(crate) share: Share,
    pub(super) stage: Option<Stage>,
    /// The type of the head, unless that is missing or deleted.
    pub(crate) kind: Option<Kind>,
    flags: u8,
}

impl<H> Generation<H> {
    pub(super) fn new(id: GenerationId, key_len: usize) -> Self {
        let [writer @ .., _, _, _] = id.writer.to_le_bytes();
        Self {
            page: None,
            key_len: key_len as u32,
            stamp_us: id.stamp_us,
            writer,
            link: Link::new(0, 0),
            deadline_us: NO_DEADLINE,
            share: Share::default(),
            stage: None,
            kind: None,
            flags: Listing::ById as u8,
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> GenerationId {
        let [a, b, c, d, e] = self.writer;
        GenerationId { stamp_us: self.stamp_us, writer: u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]) }
    }

    /// Whether the head is stored and not deleted. It may have expired.
    #[inline]
    pub(crate) fn has_head(&self) -> bool {
        self.kind.is_some()
    }

    /// The generation's queue, and its time there.
    #[inline]
    pub(crate) fn stage(&self) -> Option<(Stage, u64)> {
        Some((self.stage?, self.link.seq))
    }

    #[inline]
    pub(crate) fn is_hidden(&self) -> bool {
        self.stage.is_some_and(|stage| stage != Stage::Expiring)
    }

    /// How many entries a queued generation counts for: all its values if it is hidden, and otherwise its head.
    #[inline]
    pub(super) fn queued_entries(&self) -> usize {
        if self.is_hidden() { self.share.values as usize } else { 1 }
    }

    #[inline]
    pub(crate) fn is(&self, flag: Flag) -> bool {
        self.flags & flag as u8 != 0
    }

    #[inline]
    pub(crate) fn set(&mut self, flag: Flag, is_set: bool) {
        self.flags = if is_set { self.flags | flag as u8 } else { self.flags & !(flag as u8) };
    }

    #[inline]
    pub(super) fn listing(&self) -> Listing {
        match self.flags & LISTING {
            0 => Listing::ById,
            1 => Listing::ByKey,
            _ => Listing::Empty,
        }
    }

    pub(super) fn set_listing(&mut self, listing: Listing) {
        self.flags = self.flags & !LISTING | listing as u8;
    }

    /// The place of a new member in the order of arrival.
    pub(crate) fn next_arrival(&mut self) -> u64 {
        self.link.note = self.link.note.wrapping_add(1);
        self.link.note.into()
    }
}

impl<H> Linked for Generation<H> {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}
