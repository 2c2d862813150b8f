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
pub(in crate::replicated::map) use orders::Orders;
pub(crate) use orders::{Order, Upkeep};
pub(crate) use packed::Record;
pub(in crate::replicated::map) use packed::{AllOwners, Packed};
pub use prefetch::PREFETCH_KEYS_MAX;
pub(in crate::replicated::map) use prefetch::load_neighbours;
pub(crate) use put::Edit;
pub use records::Occupant;
pub(in crate::replicated::map) use text_cache::TextCache;
pub(crate) use walk::Walk;
