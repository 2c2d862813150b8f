//! The feature level that a node uses and allows. The default is level 0; levels 1 and 2 add the keyspace.

use super::{Engine, keyspace};
use crate::replicated::Product;
use crate::storage::{HUGE_ENTRY_BYTES, LARGE_ENTRY_BYTES, LARGE_TEXT_BYTES};
use crate::wire::gossip::{Lists, Received};

impl<S: Product> Engine<S> {
    /// The feature level that this node currently uses.
    pub(crate) fn feature_level(&self) -> u8 {
        self.replica.store.map.feature_level()
    }

    /// The highest feature level that the options allow.
    #[inline]
    pub(crate) fn allowed_level(&self) -> u8 {
        self.keyspace.as_deref().map_or(0, |state| state.allowed_level)
    }

    /// Whether the options allow feature level 1 or a higher one.
    pub(crate) fn allows_keyspace(&self) -> bool {
        self.keyspace.is_some()
    }

    /// Whether this node has switched to feature level 1 or a higher one.
    #[inline(always)]
    pub(crate) fn uses_keyspace(&self) -> bool {
        self.replica.store.map.uses_keyspace()
    }

    /// Whether a message comes from a node that cannot take part in this cluster, and so must not become a member.
    pub(super) fn is_incompatible<'m, L: Lists<'m>>(&self, message: &Received<'m, L>) -> bool {
        let own_level = self.feature_level();
        let sender_level_is_too_high = message.header.level.is_some_and(|header| header.level > self.allowed_level());
        if sender_level_is_too_high {
            return true;
        }

        self.uses_keyspace() && keyspace::announced_level(message, own_level) < own_level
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
