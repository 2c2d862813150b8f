//! Integration tests of a device, one module per subject.
#![allow(clippy::unwrap_used)]

mod faults;
mod flash;
mod fleet;
#[cfg(feature = "defmt")]
mod formats;
mod power;
mod radio;
mod support;
mod wakings;
