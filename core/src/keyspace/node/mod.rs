//! The methods of a member that need the keyspace.

// The page of `Member` shows typed keys first. The blank line keeps rustfmt from sorting the modules.
#[cfg(feature = "alloc")]
mod transact;

mod confirm;
mod status;
