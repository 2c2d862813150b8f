//! The parts of the map that need an allocator: the packed entries of typed keys, their indexes, and caches.
//!
//! Without the feature `alloc`, `no_generations.rs` replaces this module.

mod compaction;
mod cursor;
mod generations;
mod orders;
mod packed;
mod packing;
mod prefetch;
mod put;
mod records;
mod text_cache;
mod walk;

pub(crate) use cursor::{EntryCursor, Location, OpenKey, Position};
pub(super) use orders::Orders;
pub(crate) use orders::{Order, Upkeep};
pub(crate) use packed::Record;
pub(super) use packed::{AllOwners, Packed};
pub use prefetch::PREFETCH_KEYS_MAX;
pub(super) use prefetch::load_neighbours;
pub(crate) use put::Edit;
pub use records::Occupant;
pub(super) use text_cache::TextCache;
pub(crate) use walk::Walk;
