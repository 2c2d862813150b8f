//! The engine's part of the plain map: it frees the slots of deleted and expired keys, and reuses rows.
//!
//! | module | job |
//! |---|---|
//! | `purge` | purges tombstones when all members agree, and evicts them when their space is needed |
//! | `kept` | what changes if the node keeps its newest tombstones |
//! | `merge` | merges a peer's entry, and recognizes a write whose tombstone was purged |
//! | `expiry` | deletes expired keys |
//! | `uptime` | logs the clock of their deadlines, and measures the downtime |
//! | `spent` | deletes the parts of named counters that were reset |
//! | `restart` | lets a diskless board continue an earlier row |

mod expiry;
mod kept;
mod merge;
mod purge;
mod restart;
mod spent;
mod uptime;

use crate::storage::{Limits, Part as _, Storage};
pub use expiry::Expiry;
pub(crate) use kept::kept_space;
pub(crate) use purge::Writer;

/// The state that only the plain map needs.
#[derive(Clone)]
pub(crate) struct PlainState<S: Storage> {
    /// Keys that expire; `None` on fixed storage and with the keyspace.
    pub(crate) expiry: Option<S::Chosen<Expiry<S>>>,
    /// Whether this node has evicted a deletion of its own that no peer had, and has agreed with no peer since. A peer
    /// with the same version vector may then still store the key.
    pub(crate) has_unshared_deletion: bool,
    /// Whether this node refuses a peer's key although it has no tombstone left to evict.
    is_full: bool,
}

impl<S: Storage> PlainState<S> {
    pub(crate) const UNINIT: Self = Self { expiry: None, has_unshared_deletion: false, is_full: false };

    pub(crate) fn init(&mut self, limits: &Limits) {
        self.expiry = S::Chosen::new(Expiry::new(limits));
    }
}
