//! Integration tests of a device, one module per subject.
#![allow(clippy::unwrap_used)]

mod area;
mod defaults;
mod events;
mod faults;
mod flash;
mod fleet;
#[cfg(feature = "defmt")]
mod formats;
mod full;
mod power;
mod purges;
mod radio;
mod reordering;
mod same_bytes;
mod support;
mod wakings;
