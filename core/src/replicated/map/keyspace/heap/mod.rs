//! The parts of the keyspace that need an allocator: the packed entries of typed keys, their indexes, and caches.
//!
//! Without the feature `alloc`, `no_generations.rs` replaces this module.

mod compaction;
mod generations;
mod lookup;
mod orders;
mod packed;
mod packing;
mod prefetch;
mod records;
mod text_cache;
mod walk;

pub(crate) use lookup::OpenKey;
pub(in crate::replicated::map) use orders::Orders;
pub(crate) use orders::{Order, Upkeep};
pub(crate) use packed::Record;
pub(in crate::replicated::map) use packed::{AllOwners, Packed};
pub use prefetch::PREFETCH_KEYS_MAX;
pub(in crate::replicated::map) use prefetch::load_neighbours;
pub use records::Occupant;
pub(in crate::replicated::map) use text_cache::TextCache;
pub(crate) use walk::Walk;
