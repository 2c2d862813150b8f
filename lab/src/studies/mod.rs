//! Studies that aggregate several runs.

pub(crate) mod coverage;
pub(crate) mod experiments;
pub(crate) mod sweep;
