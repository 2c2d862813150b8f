//! What the tests of this crate share with each other and with those of `rumormill-redis`. It can change in any release.

#![allow(clippy::unwrap_used, reason = "only tests call this code")]

pub mod load;
pub mod log;
pub mod nodes;

// What a test needs besides `front_end` in order to start, load and stop a node.
pub use crate::clock::Clock;
pub use crate::config::Config;
pub use crate::config::address::{Seed, Target};
pub use crate::error::Error;
pub use crate::identity::Identity;
pub use crate::memory::{Memory, MemoryOptions};
pub use crate::replica::{Edit, Op, OpError, Restored};
pub use crate::supervisor::{Shutdown, Supervisor};
pub use crate::transport::Key;
pub use crate::transport::memory::Network;
pub use rumormill_quorum::ballot::PrimaryMode;
