//! How the keyspace encodes its keys and values as entries of the map.

#[cfg(feature = "alloc")]
pub(super) mod name_set;
pub(crate) mod typed_entry;
