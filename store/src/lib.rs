//! The data directory of a rumormill node: a log of records that survives kills and power cuts.
//!
//! A record is a number and opaque bytes, which the core encodes and decodes. It is durable once [`Directory::append`]
//! returns `Ok`. Each record names the oldest record still needed, and the space of earlier ones is reused.
//!
//! ```
//! use rumormill_store::{Directory, ReadError};
//!
//! # let parent = std::env::temp_dir().join(format!("rumormill-store-{}", std::process::id()));
//! let mut directory = Directory::open(&parent, "n1")?;
//! directory.append(1, b"one", 0)?;
//! directory.append(2, b"two", 0)?;
//! directory.append(3, b"one and two", 3)?;
//! drop(directory);
//!
//! let directory = Directory::open(&parent, "n1")?;
//! let mut records = Vec::new();
//! directory.read(|number, bytes| {
//!     records.push((number, bytes.to_vec()));
//!     Ok::<(), ReadError<String>>(())
//! })?;
//! assert_eq!(records, [(3, b"one and two".to_vec())]);
//! assert_eq!(directory.next_number(), 4);
//! # std::fs::remove_dir_all(&parent)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `directory` | a node's directory: name, lock, creation of the log file |
//! | `log` | the sequence of records in one file |
//! | `salvage` | the intact records of a log that may be damaged, without changing it |
//! | `fragment` | the on-disk format of a record |
//! | `segments` | the mapping from log positions to file offsets |
//! | `front` | the file's first page: node id, version, seals |
//! | `disk` | the file operations that the store needs |
//! | `sync` | syncing files and directories on each platform |
//! | `node` | persistence for a `rumormill-core` node (feature `node`) |
//! | `path` | `off` and `~` in the options that take a path (feature `node`) |

#[doc(hidden)]
pub mod clock;
mod directory;
mod disk;
mod fragment;
mod front;
mod log;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod path;
mod salvage;
mod segments;
#[doc(hidden)]
pub mod sync;

#[cfg(test)]
mod tests;

pub use directory::{AppendError, Directory, LogFile, OpenError, ReadError};
pub use salvage::Salvage;
