//! The map's part of the keyspace: deadlines, holes, named counters and sets, the memory budget, and packed entries.

pub(super) mod budget;
pub(super) mod content;
#[cfg_attr(not(feature = "alloc"), path = "heap/no_generations.rs")]
pub(super) mod heap;
pub(super) mod holes;
pub(super) mod lifetimes;
pub(super) mod names;
pub(super) mod stage;
pub(super) mod totals;
pub(super) mod usage;
