//! The replicated data types (broadcast set, PN-counter, last-writer-wins map) and their product.
//!
//! A data type only defines how its entries merge and which [`Lane`] sends them. It knows nothing of peers, rounds or
//! timers. A new built-in type needs a file here and a line in [`Store`]; a custom type is set as [`Storage::Own`] and
//! needs neither. The laws that every type must satisfy are tested in `core/tests/it/laws/mod.rs`.

mod archive;
pub(crate) mod chain;
mod change;
mod counter;
mod entries;
pub(crate) mod entry_id;
pub(crate) mod map;
mod membership;
mod product;
#[cfg(feature = "alloc")]
pub(crate) mod raw;
mod replica;
pub(crate) mod reserved;
mod seen;
mod set;
mod staged;
mod store;
mod write_error;

use crate::causality::{Causality, Dot, Entry, RowId, Tag};
use crate::id::Value;
use crate::storage::{Limits, Storage};

pub(crate) use archive::{archive_node, is_archive, is_archive_node, may_be_archived};
pub use chain::{Ends, Link, Linked};
pub use change::Change;
pub use counter::{Counter, Sign};
#[cfg(feature = "alloc")]
pub(crate) use map::{Edit, EntryCursor, Location, Position};
pub use map::{Fill, GcWatermark, LwwMap, StoreBudget, StoreCharges, StoreFill};
pub(crate) use map::{Headroom, Known, Needs, Space};
pub(crate) use membership::eviction_number;
pub use membership::{Membership, Status, evicted_incarnation};
pub use product::Product;
pub(crate) use replica::Accepted;
pub use replica::{Outcome, Replica};
pub use reserved::{Expiring, ReservedKey};
pub(crate) use reserved::{KeyText, NAMES_BYTES_MAX, Named, counterpart, has_generation, is_reserved, writer_node};
pub use set::BroadcastSet;
pub(crate) use staged::Committed;
pub use staged::Waiting;
pub(crate) use store::Cursor;
pub use store::Store;
pub use write_error::WriteError;

/// How the changes of a data type are sent under the `rumor` strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Sent as `gossip`: immediately after an idle interval, and batched under load. The default interval is 200 ms.
    Push,
    /// Sent as `replicate` on the next tick, never immediately, together with the data type's full vectors. The default
    /// interval is 100 ms.
    Tick,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 2] = [Self::Push, Self::Tick];

    /// Index into tables with one entry per lane.
    #[must_use]
    pub const fn at(self) -> usize {
        self as usize
    }

    /// The default interval between two rounds.
    #[must_use]
    pub const fn default_interval_ms(self) -> u32 {
        match self {
            Self::Push => 200,
            Self::Tick => 100,
        }
    }
}

/// The position of an entry in a data type's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// The slot of the entry, or of the run that contains it.
    pub slot: u32,
    /// The entry's offset in the run; 0 if the data type has no runs.
    pub step: u32,
}

impl At {
    /// The position of the entry in a slot, or of the first entry of the slot's run.
    #[must_use]
    pub const fn slot(slot: u32) -> Self {
        Self { slot, step: 0 }
    }
}

/// The effect of an applied change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum Applied<'a> {
    /// A new value was added to the set.
    Inserted(Value<'a>),
    /// The counter changed. Carries its current value, including all changes so far.
    Counted(i128),
    /// A key was written.
    Written {
        /// The key.
        key: Value<'a>,
        /// The new value.
        value: Value<'a>,
    },
    /// A key was deleted. It may have had no value before.
    Deleted {
        /// The key.
        key: Value<'a>,
    },
    /// A node has become a member of the cluster, or has been removed from it.
    Member {
        /// The node's id.
        node: &'a str,
        /// Whether the node is now a member.
        is_in: bool,
    },
    /// An entry of a custom data type was applied.
    Other(Entry<'a>),
}

/// The result of merging an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// The state changed, and the entry is stored under its dot.
    Applied,
    /// The state already included the entry or a newer one; nothing changed.
    Superseded,
}

/// Which table was full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub enum Bound {
    /// The values of the set. This is permanent, because the set only grows.
    Values(usize),
    /// The bytes of all strings in the set. This is permanent too.
    SetText(usize),
    /// The keys of the store.
    Keys(usize),
    /// The bytes of all strings in the store.
    StoreText(usize),
    /// The members of the cluster.
    Nodes(usize),
    /// The rows, one per node and epoch. Each node is guaranteed a share. This is permanent, because rows are kept.
    Rows(usize),
    /// No table: this node's storage does not include the change's data type.
    NotThere,
    /// The disk, or the buffers for changes and replies that wait for it. Carries the error message for clients.
    Disk(&'static &'static str),
    /// A table of a custom data type. Carries the error message for clients, as in
    /// `Bound::Own(&"scores full: at max 8 names")`. The double reference keeps `Bound` small, because it is part of
    /// every merge result.
    Own(&'static &'static str),
}

impl core::fmt::Display for Bound {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Values(max) => write!(f, "set full: it holds at most {max} values and never shrinks"),
            Self::SetText(max) => {
                write!(f, "set full: its strings take at most {max} bytes and it never shrinks")
            }
            Self::Keys(max) => write!(f, "store full: it holds at most {max} keys"),
            Self::StoreText(max) => write!(f, "store full: its strings take at most {max} bytes"),
            Self::Nodes(max) => write!(f, "node_ids: a cluster has at most {max} nodes"),
            Self::NotThere => f.write_str("this node does not support the change's data type"),
            Self::Own(text) | Self::Disk(text) => f.write_str(text),
            Self::Rows(max) => write!(
                f,
                "version vector full: it holds at most {max} epochs, and the free rows are reserved for other nodes; \
                 raise max_rows"
            ),
        }
    }
}

/// Why an entry was not merged. Nothing changed, and its dot must not be marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// A table is full. This can happen in normal operation.
    Full(Bound),
    /// The timestamp is too far ahead of the local wall clock, through clock skew or a faulty sender. The entry will be
    /// accepted later.
    ClockAhead,
    /// The counter or one of its cells would overflow.
    Overflow,
    /// The clock has no later timestamp for a local write.
    EndOfTime,
    /// No data type can decode the entry. The sender is a newer version, faulty or hostile.
    Unreadable,
    #[doc(hidden)]
    /// The row that the entry names is unknown or does not fit.
    Row(crate::causality::RowRefused),
    /// The entry claims a change in one of this node's own rows that this node did not make. Two processes share a
    /// name, or the sender is faulty or hostile.
    Impostor,
}

/// A replicated data type, whose state is the join of its entries. Merging must be commutative, associative and
/// idempotent.
///
/// Unless stated otherwise, each call takes expected O(1), or O(log entries in the row) if the entry is not the last in
/// its row.
pub trait Replicated<S: Storage>: Sized {
    /// How this type's changes are sent.
    const LANE: Lane;
    /// Whether the storage includes this data type. If not, its changes are rejected and its code is not linked.
    const IS_THERE: bool = true;
    #[doc(hidden)]
    /// The names of the vectors that a [`Lane::Tick`] message carries in full for other implementations, in message
    /// order. A custom data type has none.
    const VECTORS: &'static [&'static str] = &[];

    /// Creates the empty state with the given capacities.
    #[must_use]
    fn new(limits: &Limits) -> Self {
        let mut new = Self::unfilled(limits);
        new.fill(limits, 0);
        new
    }
    /// Creates the empty state without initializing its tables. Call [`Replicated::fill`] next.
    #[must_use]
    #[doc(alias = "uninit")]
    fn unfilled(limits: &Limits) -> Self;
    /// Initializes preallocated tables in place; a type without such tables does nothing. `key` is a secret for hash
    /// tables that peers cannot know.
    #[doc(alias = "init")]
    fn fill(&mut self, limits: &Limits, key: u64) {
        let _ = (limits, key);
    }
    /// Whether entries with this tag belong to this type.
    fn owns(tag: Tag) -> bool;
    /// Merges an entry into the state, whether or not its dot is already known.
    ///
    /// # Errors
    /// The entry was rejected; nothing changed.
    fn merge(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused>;
    /// Whether the state already includes an entry, so that merging it would change nothing. True for an entry that
    /// cannot be decoded.
    fn covers(&self, causality: &Causality<S>, dot: Dot, entry: &Entry<'_>) -> bool;
    /// Predicts the result of [`Replicated::merge`] after all staged changes have been merged, without changing
    /// anything. A node with a disk calls this before it logs a change, and then merges every change that passed. A
    /// type whose tables can fill up must therefore check their capacity here.
    ///
    /// # Errors
    /// The entry would be rejected.
    fn check(
        &self,
        causality: &Causality<S>,
        dot: Dot,
        entry: &Entry<'_>,
        waiting: Waiting,
    ) -> Result<Merged, Refused> {
        let _ = waiting;
        Ok(if self.covers(causality, dot, entry) { Merged::Superseded } else { Merged::Applied })
    }
    /// The first entry of `row` with a sequence number above `after`.
    fn seek(&self, row: RowId, after: u64) -> Option<At>;
    /// The entry of the same row with the next higher dot.
    fn next(&self, at: At) -> Option<At>;
    /// The sequence number of an entry within its row.
    fn seq(&self, at: At) -> u64;
    /// The entry as it is sent to peers.
    fn entry<'a>(&'a self, at: At, causality: &'a Causality<S>) -> Entry<'a>;
    /// Describes the effect of a stored entry, for events.
    fn applied<'a>(&self, entry: &Entry<'a>) -> Applied<'a> {
        Applied::Other(*entry)
    }
    /// A hash of the state. Equal states must have equal fingerprints, regardless of merge order.
    fn fingerprint(&self) -> u64;
    #[doc(hidden)]
    /// A row's element in one of the [`Replicated::VECTORS`]; `None` if the row has none.
    fn vector(&self, _which: usize, _row: RowId) -> Option<u64> {
        None
    }
}
