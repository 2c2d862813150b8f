//! The error of a command.

/// Why a command failed.
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) was_done: Done,
}

/// What a failure means for a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Done {
    /// The node's answer was negative.
    No,
    /// Nothing changed.
    Not,
    /// The node may have executed the request.
    Maybe,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, was_done: Done::Not }
    }
}
