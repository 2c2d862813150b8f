//! Shared maps, counters and sets, and who is there, inside of your own async program: no server, no leader.
//!
//! Each instance of your service starts a [`Node`]. Every node has a copy of all data, so reads are local and do not wait, and each node takes
//! writes by itself. What was written at one is at all others some milliseconds later. Keys can [expire](Map::insert_with_ttl), and members can
//! [share work](Member::score).
//!
//! ```
//! use std::time::Duration;
//!
//! use rumormill_cluster::Node;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder("n1")
//!     .secret("the same at all members, and hard to guess")
//!     .listen("127.0.0.1:0".parse()?)
//!     // On the others: .join(["n1@HOST:PORT"])
//!     .start()
//!     .await?;
//! node.joined(Duration::from_secs(60)).await?;
//!
//! let flags = node.map::<bool>("flags");
//! flags.insert("dark mode", &true).await?;
//! assert_eq!(flags.get("dark mode")?, Some(true));
//!
//! let requests = node.counter("requests");
//! requests.add(1);
//!
//! for member in node.members() {
//!     println!("{} is {}", member.name(), if member.is_reachable() { "there" } else { "away" });
//! }
//! # flags.remove("dark mode").await?;
//! // It hands over what others lack. This node is alone and has no disk, so the error says that its data goes with it.
//! assert!(node.stop().await.is_err());
//! # Ok(())
//! # }
//! ```
//!
//! In production the options usually come from the environment: [`Node::from_env`]. A cluster can also have nodes that run as a service of their own,
//! `rumormill-net`; they see the same data. `examples/` has five services with axum: feature flags, work that is shared by key, a search index, orders
//! that outlive their process, and an end without lost requests.
//!
//! # What it promises
//!
//! **A write is safe when its wait is over.** With [`data_dir`](Builder::data_dir) it is on the disk of this node then. Without, it is only in this process:
//! [`copies(2)`](PendingWrite::copies) waits until another member has it too. A write begins when the method returns, so a timeout around it undoes
//! nothing; [`Error::nothing_changed`] says whether one that failed may have been made.
//!
//! **The last write of a key wins.** There are no locks, and `copies` makes none: two members can both find a key free and write it. Counters and sets
//! lose nothing, whoever changes them at the same time.
//!
//! **Nobody who watches misses the last value.** [`Map::watch`] has no queue: a slow reader sees fewer changes. [`Map::reconcile`] tells what changed while
//! your program was down. If every single event counts, give each a key of its own.
//!
//! **Two questions make an instance ready.** [`Node::joined`] is about data: the node holds what the members hold. [`Node::set_ready`] is about your program.
//! Others send requests when both are so, so bind your listener before the node starts.
//!
//! **Instances come and go.** If each has a new name, as under Kubernetes, start all of them with [`Builder::forget_after`]. Otherwise one that ended without
//! [`Node::leave`] stays a member that is not reached.
//!
//! **A member that starts again** has what is on its disk at once, and reads show it. It is ready when it has caught up with the members that it reaches. If
//! it reaches none for 30 s, it serves what it has.
//!
//! **The log** is that of the crate `tracing`: with a subscriber such as `tracing-subscriber` you see what a node does on its own.
//!
//! **There is one orderly end:** [`Node::stop`]. A node whose last handle is dropped ends as in a crash.
//!
//! | if this future is dropped | then |
//! |---|---|
//! | [`Builder::start`] | nothing is left running |
//! | [`PendingWrite`] | the change stays |
//! | [`Watch::next`] | no change is lost |
//! | [`Node::stop`], [`Node::leave`] | they go on, once polled |
//!
//! # Limits
//!
//! Every member holds everything: 65,536 keys ([`Builder::max_keys`]), values of 64 KiB as JSON, and 32 MiB of text in all. While a member takes only
//! shorter values, as version 0.1.0 does, longer ones are refused. Entries of maps and elements of sets take a key each, and a counter one for each member
//! that adds to it, or without a disk for each start of one. These stay until the counter is [reset](Counter::reset). The name of a counter has up to 160
//! bytes, and so have the name of a set and an element together.
//!
//! Values are kept as JSON, so `curl` and other languages can read them. Entry `beta` of the map `flags` is the key `flags/beta` there.
//!
//! # Tests
//!
//! With the feature `test-util` several members run in one process, with links in memory. With tokio's paused clock such a test takes milliseconds:
//! see `test_util::Network`.
//!
//! # Features
//!
//! | feature | brings |
//! |---|---|
//! | `axum-0_8` | [`Error`] as a response of axum |
//! | `http` | `Node::admin_service`: all routes of a node |
//! | `metrics` | `Node::metrics`, for Prometheus |
//! | `test-util` | the network in memory |

#[cfg(feature = "http")]
mod admin;
mod builder;
mod counter;
mod error;
mod life;
mod map;
mod member;
mod node;
#[doc(hidden)]
pub mod runner;
mod set;
#[cfg(feature = "test-util")]
pub mod test_util;
mod value;
mod watch;
mod write;

#[cfg(feature = "http")]
pub use admin::{AdminBody, AdminService};
pub use builder::Builder;
pub use counter::Counter;
pub use error::Error;
pub use map::{Change, Iter, Map};
pub use member::Member;
pub use node::Node;
pub use set::Set;
pub use watch::Watch;
pub use write::PendingWrite;

/// All of them can be sent to other threads, whatever a map holds.
const _: () = {
    const fn is_shared<T: Send + Sync + 'static>() {}
    type Local = std::rc::Rc<()>;
    is_shared::<(Node, Member, Map<Local>, Set<Local>, Counter, Builder, Error, PendingWrite)>();
    is_shared::<(Watch<Local>, Iter<Local>)>();
};
