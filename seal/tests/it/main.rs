//! Integration tests of sealed datagrams, one module per subject.
#![allow(clippy::unwrap_used)]

mod resets;
mod same_bytes;
mod seal;
