//! What the members of a cluster with a Redis primary send each other. The API can change in any release.

#![allow(missing_docs, reason = "only `rumormill-cluster` uses this crate, and a comment would repeat many names")]

pub mod ballot;
pub mod stamp;
