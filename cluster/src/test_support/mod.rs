//! What the unit tests of all modules share.

pub(crate) mod disks;
pub(crate) mod log;
#[cfg(feature = "redis")]
pub(crate) mod seeds;
