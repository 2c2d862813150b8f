//! Studies that aggregate many simulated runs.

pub mod coverage;
pub mod sweep;
