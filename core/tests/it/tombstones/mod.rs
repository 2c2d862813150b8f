//! Deletion without the keyspace: when a tombstone may be purged.

mod deletion;
mod floors;
mod headroom;
mod kept;
mod waits;
