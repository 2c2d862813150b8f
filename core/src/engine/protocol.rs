//! Which protocol a node was created with: the plain map, which is the default, or the keyspace.

use super::Engine;
use crate::replicated::Product;
use crate::storage::{HUGE_ENTRY_BYTES, LARGE_ENTRY_BYTES, LARGE_TEXT_BYTES};
use crate::wire::gossip::{Lists, Received};

impl<S: Product> Engine<S> {
    /// Whether this node was created with the keyspace.
    #[inline(always)]
    pub(crate) fn uses_keyspace(&self) -> bool {
        self.replica.store.map.uses_keyspace()
    }

    /// Whether a message comes from a node with the other protocol, which must not become a member.
    pub(super) fn is_of_other_protocol<'m, L: Lists<'m>>(&self, message: &Received<'m, L>) -> bool {
        if self.uses_keyspace() { message.header.keyspace().is_none() } else { message.header.level.is_some() }
    }

    /// Whether the map accepts entries that may not fit into a message of the configured size.
    #[inline]
    pub(crate) fn has_large_entries(&self) -> bool {
        S::ADJUSTABLE && self.replica.store.map.text_bytes() > self.configured_text_bytes()
    }

    /// The space that a message has for a huge value, in addition to that for a large entry.
    #[inline]
    pub(crate) fn huge_entry_bytes(&self) -> usize {
        let is_huge = S::ADJUSTABLE && self.replica.store.map.text_bytes() > LARGE_TEXT_BYTES;
        if is_huge { HUGE_ENTRY_BYTES - LARGE_ENTRY_BYTES } else { 0 }
    }
}
