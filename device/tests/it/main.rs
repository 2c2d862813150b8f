//! Integration tests of a device, one module per subject.
#![allow(clippy::unwrap_used)]

mod power;
mod radio;
mod support;
