//! The Redis front end: RESP2, RESP3 and inline commands on [typed keys](rumormill_core::typed).
//!
//! A connection's task (`connection.rs`) parses all buffered commands in place (`parser.rs`), and sends its buffers to
//! the replica task as one job (`batch.rs`). There, `session.rs` looks each command up (`table.rs`), and runs its handler
//! (`commands/`) in a transaction of the core. The buffers return once the replies are durable. A batch thus costs one
//! channel round trip and one socket write, however many commands it has.
//!
//! | Limit | Value | When exceeded |
//! |---|---|---|
//! | argument; arguments; request | 32 MiB; 65,536; 40 MiB | error |
//! | inline line | 64 KiB | error, disconnect |
//! | before authentication | 10 arguments of 16 KiB, 15 s | error, disconnect |
//! | incomplete request, blocked output | 15 s | disconnect |
//! | key, field or member; pattern | 16 KiB; 1 KiB | error |
//! | transaction | 40 MiB, 5 s | error, discarded |
//! | script | 64 KiB, 10 million instructions, 1 s, 32 MiB | error, discarded |
//! | one reply | 64 MiB | error |
//! | output that waits for a client | 64 MiB | its commands wait |
//! | buffers of all connections | 16 KiB each, plus a quarter of the memory budget (16 to 256 MiB) | `-OOM` |
//! | connections | 10,000, or what the file descriptor limit leaves | error, disconnect |

mod batch;
mod budget;
mod clients;
mod commands;
mod connection;
mod context;
mod error;
mod forward;
mod glob;
mod listener;
mod observer;
mod outbox;
mod parser;
mod pubsub;
mod refusals;
mod reply;
#[cfg(feature = "redis-scripts")]
mod scripts;
mod sentinel;
mod server;
mod session;
mod slices;
mod stats;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod transaction;
mod watch;

pub use context::{DATABASES, NAME_BYTES_MAX, RedisConfig};
pub use listener::Listener;
pub use server::serve;
