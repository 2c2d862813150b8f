//! The map's part of the keyspace: deadlines, holes and packed entries.

#[cfg(feature = "alloc")]
mod heap;
mod holes;
mod lifetimes;
#[cfg(not(feature = "alloc"))]
mod no_heap;
mod stage;

#[cfg(feature = "alloc")]
pub use heap::PREFETCH_KEYS_MAX;
#[cfg(feature = "alloc")]
pub(in crate::keyspace) use heap::load_lines;
#[cfg(feature = "alloc")]
pub(crate) use heap::{AllOwners, Head, OpenKey, Order, Record, Upkeep, Walk};
pub(crate) use holes::{Anchor, DotSet, Holes};
pub(crate) use lifetimes::Lifetimes;
#[cfg(feature = "alloc")]
pub(crate) use stage::NO_DEADLINE;
pub(crate) use stage::Stage;
