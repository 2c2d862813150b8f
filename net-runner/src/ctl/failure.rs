//! The error of a command.

/// Why a command failed.
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) kind: FailureKind,
}

/// What a failure means for a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The node's answer was negative: not found, or not ready.
    Negative,
    /// Nothing changed.
    NotExecuted,
    /// The node may have executed the request.
    MaybeExecuted,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, kind: FailureKind::NotExecuted }
    }
}
