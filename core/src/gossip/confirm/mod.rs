//! Requests to particular members, for a node that has to know what they store. A strategy chooses its peers at random
//! and at its own pace, so it would reach them too late.
//!
//! | module | the node waits until |
//! |---|---|
//! | `restart` | it has fetched the changes of its earlier incarnations, after a start without a disk |
//! | `recovery` | the peers have confirmed that its disk is not an old copy |
//! | `wait` | it may overwrite a key, or power down |
//! | `handover` | other members store its data, before it leaves |
//! | `copies` | enough members store a write |
//!
//! Each keeps its own record of who has confirmed what. The first four repeat their requests with the backoff in
//! `backoff.rs`; for `copies`, the program repeats its call.

mod backoff;
mod copies;
mod handover;
mod recovery;
pub(super) mod restart;
pub(super) mod wait;
