//! The commands, by group. Each is a [`Handler`](super::spec::Handler) whose arity and role have been checked.

pub(super) mod algebra;
pub(super) mod channels;
pub(super) mod client;
pub(super) mod collections;
pub(super) mod describe;
pub(super) mod expiry;
pub(super) mod info;
pub(super) mod keys;
pub(super) mod listing;
pub(super) mod monitoring;
pub(super) mod random;
pub(super) mod ranges;
mod rank_bounds;
mod ranking;
pub(super) mod removal;
mod scores;
pub(super) mod sorted;
pub(super) mod strings;
