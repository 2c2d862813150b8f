//! Integration tests of the process, one module per subject.
#![allow(clippy::unwrap_used)]

mod bad_input;
mod cases;
mod convergence;
mod data_dir;
mod end_of_input;
mod faults;
mod hostile;
mod log;
mod requests;
mod restart;
mod standstill;
mod support;
mod twin;
