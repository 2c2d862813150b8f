//! The parts of the map that need an allocator: the packed entries of typed keys, their indexes, and caches.
//!
//! Without the feature `alloc`, `no_generations.rs` replaces this module.

mod compaction;
mod cursor;
mod generations;
mod lent;
mod orders;
mod packed;
mod packing;
mod prefetch;
mod put;
mod records;
mod walk;

pub(crate) use cursor::{EntryCursor, Location, OpenKey, Position};
pub(super) use lent::Lent;
pub(super) use orders::Orders;
pub(crate) use orders::{Order, Upkeep};
pub(crate) use packed::Record;
pub(super) use packed::{AllOwners, Packed};
pub use prefetch::PREFETCH_KEYS_MAX;
pub(super) use prefetch::load_neighbours;
pub(crate) use put::Edit;
pub use records::Occupant;
pub(crate) use walk::Walk;
