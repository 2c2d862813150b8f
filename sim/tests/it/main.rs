//! Integration tests of the simulator, one module per subject.
#![allow(clippy::unwrap_used)]

mod max_register;
