//! What the unit tests of all modules share.

pub(crate) mod disks;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod nodes;
#[cfg(feature = "redis")]
pub(crate) mod seeds;
