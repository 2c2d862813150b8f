//! Studies that aggregate several runs.

pub mod coverage;
pub(crate) mod experiments;
pub mod sweep;
