//! Building blocks for custom data types.
//!
//! A node stores a set, a counter and a key-value store. A program can add a custom data type without changing this
//! crate. Gossip, repair, events, quiescence and message limits then work as they do for the built-in types.
//!
//! 1. Implement [`Replicated`] for the state to define how states merge. Merging must obey the laws below.
//! 2. Implement [`Requests`] to define the client requests. A type without requests uses an empty `impl`.
//! 3. Create the node with the storage [`With<Tiny, MyType>`](With) or `With<Heap, MyType>`.
//! 4. Make changes with [`Change::Entry`](crate::Change::Entry), read the state from [`Store::own`](crate::Store::own),
//!    and observe changes through [`Applied::Other`].
//!
//! In the repository, the `max_register.rs` example of `rumormill-sim` also handles requests, and the
//! `max_register_node` example of `rumormill` runs it as a process. Here is a minimal type:
//!
//! ```
//! use rumormill_core::data_type::*;
//! use rumormill_core::storage::{Limits, Storage, Tiny};
//! use rumormill_core::{Change, Config, Member, Now};
//!
//! /// A flag that can be raised but never lowered.
//! #[derive(Clone, Default)]
//! struct Flag {
//!     raised_by: Option<Dot>,
//! }
//!
//! const RAISE: Entry<'static> = Entry::one(Tag(b'f'), Arg::Int(1));
//!
//! impl<S: Storage> Replicated<S> for Flag {
//!     const LANE: Lane = Lane::Push;
//!     fn unfilled(_: &Limits) -> Self {
//!         Self::default()
//!     }
//!     fn owns(tag: Tag) -> bool {
//!         tag == RAISE.tag
//!     }
//!     fn merge(&mut self, _: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused> {
//!         if *entry != RAISE {
//!             return Err(Refused::Unreadable);
//!         }
//!         if self.raised_by.is_some() {
//!             return Ok(Merged::Superseded);
//!         }
//!         self.raised_by = Some(dot);
//!         Ok(Merged::Applied)
//!     }
//!     fn covers(&self, _: &Causality<S>, _: Dot, entry: &Entry<'_>) -> bool {
//!         *entry != RAISE || self.raised_by.is_some()
//!     }
//!     fn seek(&self, row: RowId, after: u64) -> Option<At> {
//!         self.raised_by.filter(|dot| dot.row == row && dot.seq > after).map(|_| At::slot(0))
//!     }
//!     fn next(&self, _: At) -> Option<At> {
//!         None
//!     }
//!     fn seq(&self, _: At) -> u64 {
//!         self.raised_by.map_or(0, |dot| dot.seq)
//!     }
//!     fn entry<'a>(&'a self, _: At, _: &'a Causality<S>) -> Entry<'a> {
//!         RAISE
//!     }
//!     fn fingerprint(&self) -> u64 {
//!         self.raised_by.map_or(0, |_| mix2(1, 1))
//!     }
//! }
//!
//! impl<S: Product<Own = Self>> Requests<S> for Flag {}
//!
//! let now = Now::monotonic_ms(0);
//! let config = Config { incarnation: 1, max_message_bytes: 1_024, ..Config::default() };
//! let mut ann = Member::<With<Tiny, Flag>>::join(config, "ann", ["ann", "bob"], now)?;
//! assert!(ann.update(now, Change::Entry(RAISE))?.is_some());
//! assert!(ann.update(now, Change::Entry(RAISE))?.is_none(), "it is raised already");
//! assert!(ann.store().own.raised_by.is_some());
//! # Ok::<(), Box<dyn core::error::Error>>(())
//! ```
//!
//! # How a change is replicated
//!
//! A change is an [`Entry`]: a [`Tag`] that identifies the data type, and up to [`Entry::ARGS_MAX`] integers and
//! strings. A node assigns each of its changes the next sequence number in its [row](RowId); the row and the number
//! form the change's [`Dot`]. The entries that a peer is missing are read from the state: all entries of a row above a
//! given sequence number, in order. The state must therefore find its entries by [`Dot`], with [`Replicated::seek`] and
//! [`Replicated::next`]. A type with few entries can scan them all. A type with many keeps one tree per row, using
//! [`Ends`] and items that implement [`Linked`].
//!
//! # Laws
//!
//! A data type must obey these laws, or nodes will diverge or never become quiescent. Debug builds check some of them.
//!
//! - Merging is commutative, associative and idempotent.
//! - If [`Replicated::merge`] returns [`Merged::Applied`], the entry stays in the state under its dot until another
//!   entry supersedes it. The superseding entry is then stored under its own dot. [`Merged::Superseded`] changes
//!   nothing.
//! - [`Replicated::covers`] returns true exactly when [`Replicated::merge`] would return [`Merged::Superseded`] or the
//!   entry is unreadable. Otherwise a node mistakes an echo of its own change for another node's change.
//! - A rejected entry leaves the state unchanged.
//! - Two states have equal fingerprints if, and only if, they are equal. Compute fingerprints with [`mix2`], so that
//!   any change affects all bits. The fingerprint of the empty state is 0. Do not hash a [`RowId`], because each node
//!   numbers rows differently. Do not hash a dot either, unless all nodes choose the same dot among equivalent entries.
//! - Entries use a unique tag: a printable ASCII character other than `"`, `\` and `!`. `p` and `n` belong to the
//!   counter, `w` and `d` to the store, and [`Tag::BARE`] to the set.
//! - An entry must fit in any message: each string has at most
//!   [`Limits::text_bytes`](crate::storage::Limits::text_bytes) bytes in JSON, and the whole entry is no longer than a
//!   write whose key and value both have that length. The node that creates a longer entry rejects it.
//! - An integer above the range of `i64` is created with [`Arg::unsigned`].
//! - Work and memory must be bounded, because peers control the input. A full table returns [`Refused::Full`] with
//!   [`Bound::Own`].
//! - A node with a disk writes a change first and merges it later. A type whose tables can fill up must therefore
//!   report in [`Replicated::check`] whether the change will fit.
//!
//! Deploy the data type to all members before any member uses it. A member without the type rejects its entries and
//! reports that. The member then accepts no later change of that row either, the cluster does not converge, and the
//! entries are retried forever, with a backoff of up to 30 s.
//!
//! # Limitations
//!
//! - A node has at most one custom data type. For two, combine them into one type with two tags.
//! - Capacities are constants of the type, or come from [`Storage`](crate::storage::Storage). To use a storage's
//!   containers, make the type generic (`MyType<S>`) and give the node the storage `With<S, MyType<S>>`.
//! - There are no timestamps. Use the key-value store for last-writer-wins.
//! - Requests can contain integers and strings, but no lists. Replies can contain lists of values, but no nested
//!   objects.

pub use crate::causality::{Arg, Causality, Dot, Entry, RowId, Tag};
pub use crate::client::{Application, Fields, Replied, Request, RequestContext, RequestError, Requests, Strings};
pub use crate::id::mix2;
pub use crate::replicated::{
    Applied, At, Bound, Ends, Lane, Link, Linked, Merged, Product, Refused, Replicated, Waiting,
};
#[doc(inline)]
pub use crate::storage::With;
