//! The parts of the keyspace that need an allocator: the packed entries of typed keys, their indexes, and caches.
//!
//! Without the feature `alloc`, `../no_heap.rs` replaces this module.
//!
//! # Layout
//!
//! A *generation* is one lifetime of a typed key. It starts with an *anchor*: a *root*, which is a plain string in a
//! slot of the map, or a *head*. Its other entries are *parts*: fields, members, counter totals and a deadline
//! override. Heads and parts take no slots. They are *records* in *pages*, and a page is one string in the map's arena.
//!
//! ```text
//! key ─┬─ map's index ───> slot: root
//!      │
//!      └─ packed index ──> generation ───> first page: │ key │ head │ part │ part │ 0 0 │
//!                          id, kind,  │
//!                          deadline,  └─ directory ──> further pages: │ part │ part │ tombstone │ 0 │
//!                          queue, sums                                   ^                ^
//! row and sequence number ─── lists ─────────────────────────────────────┴────────────────┘
//! ```
//!
//! In this module, `generation` is a number in the table of generations, and `state` the item with that number. `id`
//! names a generation on all nodes. `at` is the number of a slot or of a record.
//!
//! A *dot* identifies a change by its writer's row and a sequence number. A generation waits in a *queue* to expire or
//! to be freed; `Stage` lists the queues. A *charge* is what an entry costs in the store's budget.
//!
//! A write enters at `packing.rs`, is stored by `packed/editor.rs`, and ends in `generations.rs`. A read starts at
//! `lookup.rs`, and continues in `records.rs`.
//!
//! # Invariants
//!
//! **Visibility is derived.** A *hidden* entry is stored and replicated, but readers and the fingerprint leave it out.
//! Parts can arrive before their anchor, and a renewal after the deadline. No write therefore hides or shows anything
//! itself: `settle` decides again from the stored entries and the time, after each change that can affect the result.
//! Otherwise two nodes with the same entries could have different fingerprints, and would never converge.
//!
//! **Sums follow the entries.** A generation keeps the sums over its values, and the totals have the sums of exactly
//! the visible generations. Hiding a million members thus visits none of them. Every change of a generation's sums or
//! queue must go through `Packed::update` or `Packed::add_term`, which also correct the totals.
//!
//! **Every record is listed under its dot.** Peers and the log are served from those lists, so a record that is missing
//! there would be skipped as dead. The number of a record includes its page. Whatever moves a record to another page
//! must therefore relink it.
//!
//! **Lookups are valid until the map changes.** A cursor records `index_version` and `page_version`, and is looked up
//! again if they have changed. Whatever changes an index or moves records must increment that version.
//!
//! **Charges ignore the pages.** How pages are split depends on the order of arrival and on a secret of the node.
//! Replicas must agree on what fits, so an entry is charged only by the lengths of its key, name and value.
//!
//! **A key counts once.** Concurrent writers can give a key several visible generations. A visible root counts for the
//! key. Otherwise one of the heads does, and has `Flag::Counted`.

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
pub(in crate::keyspace) use orders::Orders;
pub(crate) use orders::{Order, Upkeep};
pub(in crate::keyspace) use packed::Packed;
pub(crate) use packed::{AllOwners, Record};
pub use prefetch::PREFETCH_KEYS_MAX;
pub(in crate::keyspace) use prefetch::{load_lines, load_neighbours};
pub(crate) use records::Head;
pub(in crate::keyspace) use text_cache::TextCache;
pub(crate) use walk::Walk;
