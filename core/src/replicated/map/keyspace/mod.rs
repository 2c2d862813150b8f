//! The map's part of the keyspace: deadlines, holes and packed entries.

#[cfg_attr(not(feature = "alloc"), path = "heap/no_generations.rs")]
pub(super) mod heap;
pub(super) mod holes;
pub(super) mod lifetimes;
pub(super) mod stage;
