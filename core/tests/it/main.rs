//! Integration tests of the core. They form one binary with a module per subject, because each binary would compile the
//! whole node again.
#![allow(clippy::unwrap_used)]

mod api;
mod deletion;
mod devices;
mod disk;
mod faults;
mod keyspace;
mod laws;
mod membership;
mod plain;
mod relay;
mod rules;
mod rumor;
mod same_bytes;
mod support;
mod tombstones;
mod transcripts;
mod wire;
