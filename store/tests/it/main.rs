//! Integration tests of the data directory, one module per subject.
#![allow(clippy::unwrap_used)]

mod directory;
