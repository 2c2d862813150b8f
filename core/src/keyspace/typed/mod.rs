//! Typed keys: binary-safe strings, counters, hashes, sets and sorted sets, each with an optional deadline.
//!
//! Read them through [`ServiceApi::keys`](crate::ServiceApi::keys), and write them in a [`Transaction`] through
//! [`ServiceApi::transact`](crate::ServiceApi::transact). Writes need [the keyspace](crate::Protocol::Keyspace).
//! The plain keys of the store are the strings of database 0.
//!
//! Everything is an entry of the last-writer-wins map. A *generation* is one lifetime of a key. Setting a string starts
//! one with a *root*, which is the plain key. The first increment, field or member of a missing key starts one with a
//! *head*. Deadline overrides, each writer's increments, fields and members are *parts* of a generation.
//!
//! 1. Parts count only while their root or head exists. Deleting that entry ends the generation, including updates in
//!    flight, so a renewal never undoes a deletion.
//! 2. Concurrent generations merge, newest first. The newest sets the type. Older ones join until the type differs or a
//!    root has been taken; an older root joins only if it is a number. Counters sum, members unite, and the newest
//!    value of a field wins. The remaining generations lose, and every node that sees one deletes it.
//! 3. Updates go to the newest generation.
//! 4. Each generation expires separately. An expired or empty generation is only hidden, because a later deadline or a
//!    member may still arrive. A write that starts a generation deletes the expired ones, except that a sorted set
//!    keeps expired sorted sets: another node may have added members to one and renewed it.
//! 5. Setting or deleting a key deletes all its heads, and overwrites the root. That root or tombstone also
//!    *supersedes* each earlier head that its writer has not seen: every node that stores both ignores the head, and
//!    deletes it. Heads that versions up to 0.2 have written are exempt, because their keys may be in use.
//! 6. Every node frees hidden generations for itself, after a *check-in*: all reachable nodes confirm that they
//!    store what is about to be purged.
//! 7. A field is a small key without a deadline. Its increments follow rules 1, 2 and 3. Setting or removing it
//!    deletes only the heads that the node has seen.

mod charges;
mod counters;
mod decimal;
mod draft;
mod encoding;
mod error;
mod fields;
mod found;
mod hashed_list;
mod overlay;
mod score;
mod sorted;
mod transaction;
mod view;

pub use crate::keyspace::map::PREFETCH_KEYS_MAX;
pub use crate::keyspace::name_set::NameSet;
pub use crate::keyspace::typed_entry::Kind;
pub use decimal::Decimal;
pub use encoding::{Bytes, COUNTER_DATABASE, Key, parse_integer};
pub(crate) use encoding::{counter_key, text_form};
pub use error::TypeError;
pub use found::Found;
pub(crate) use overlay::{Overlay, Pending};
pub use sorted::Ranking;
pub use transaction::Transaction;
pub use view::View;
pub(crate) use view::{Anchors, Clock};
