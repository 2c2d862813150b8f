//! The public library: typed adapters over [`Handle`](crate::handle::Handle).

#[cfg(feature = "http")]
pub(crate) mod admin;
pub(crate) mod builder;
pub(crate) mod counter;
mod finite;
pub(crate) mod iter;
pub(crate) mod key;
pub(crate) mod map;
pub(crate) mod node;
pub(crate) mod set;
mod settings;
pub(crate) mod snapshot;
mod value;
pub(crate) mod watch;
pub(crate) mod write;
