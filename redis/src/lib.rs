//! The Redis front end of `rumormill-net`: RESP2, RESP3 and inline commands on the keys of a node. Its API can change in
//! any release.
//!
//! `server.rs` accepts each client and hands it to the router of `forward.rs`, whether or not there is a primary.
//!
//! A connection's task (`connection.rs`) parses all buffered commands in place (`parser.rs`), and sends its buffers to
//! the replica task as one job (`batch.rs`). There, `session.rs` looks each command up (`table.rs`), and runs its handler
//! (`commands/`) in a transaction of the core. The buffers return once the replies are durable. A batch thus costs one
//! channel round trip and one socket write, however many commands it has.
//!
//! The node is that of `rumormill-cluster`, whose module `front_end` lists all that this crate uses of it. The replica
//! task's side of a job is in that crate's `replica/jobs.rs`. A parameter `node` is the job's `JobContext`, and
//! `node.member` is the core's state machine on this node, not a peer.
//!
//! In primary mode, `forward.rs` first takes the client to the primary. If a write needs a majority there, the session
//! passes the node's gate before it runs, and `outbox.rs` holds the batch's replies until a majority confirms them.
//!
//! `limits.rs` has the limits, and `large.rs` checks the arguments against them. `budget.rs` retries a command that is
//! short of memory, and `steps.rs` runs a long one in steps.

mod abandoned;
mod batch;
mod budget;
mod clients;
mod commands;
mod connection;
mod context;
mod error;
mod forward;
mod glob;
mod large;
mod limits;
mod listener;
mod mailbox;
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
mod spec;
mod stats;
mod steps;
mod table;
#[cfg(test)]
mod tests;
mod transaction;
mod watch;

pub use context::{DATABASES, RedisConfig};
pub use limits::NAME_BYTES_MAX;
pub use listener::Listener;
pub use server::serve;
