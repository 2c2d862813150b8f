//! The error of a service run.

use std::fmt::{Display, Formatter};

/// Why a node did not start, or why it failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum Failure {
    /// An option, or a file that it names, is invalid. A restart does not help.
    Options(String),
    /// Any other failure, such as an address in use or a disk error.
    Runtime(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Runtime(why)
    }
}

impl Display for Failure {
    fn fmt(&self, to: &mut Formatter<'_>) -> std::fmt::Result {
        let (Self::Options(why) | Self::Runtime(why)) = self;
        to.write_str(why)
    }
}

impl std::error::Error for Failure {}
