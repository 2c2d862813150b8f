//! Integration tests of the process, one module per subject.
#![allow(clippy::unwrap_used)]

mod bad_input;
mod cases;
mod convergence;
mod data_dir;
mod faults;
mod hostile;
mod requests;
mod restart;
mod standstill;
mod support;
mod twin;
