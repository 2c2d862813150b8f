//! What a strategy learns from a received message. `incoming.rs` collects it.

use crate::header::{Control, Want};
use crate::id::NodeIndex;
use crate::replicated::Lane;

/// Describes a received message, after its entries were merged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub from: NodeIndex,
    pub lane: Lane,
    /// What the sender requests.
    pub want: Want,
    /// The delivery control fields of the header, if the sender uses strategy `relay`.
    pub control: Option<Control>,
    /// Whether the message is newer than all earlier messages from its sender.
    pub is_newest: bool,
    pub sender: SenderStatus,
    pub contents: Contents,
    pub comparison: Comparison,
    pub missing: Missing,
}

/// The condition of a message's sender.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SenderStatus {
    /// The sender was distant until this message.
    pub was_distant: bool,
    /// The sender is refusing entries.
    pub refuses: bool,
}

/// What a message carried.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contents {
    pub has_entries: bool,
    /// Some entries changed this node's state or version vector.
    pub has_new_entries: bool,
    /// The message listed incarnations of members.
    pub has_incarnations: bool,
    /// The sender states that the message has everything that it believes this node is missing.
    pub is_full: bool,
    /// This node infers that more entries follow after its reply. `is_full` may be set too, if an earlier message was
    /// lost.
    pub is_truncated: bool,
}

impl Contents {
    /// Whether the message is a part of a bulk transfer that is making progress.
    pub(super) const fn advances_transfer(self) -> bool {
        self.has_new_entries && self.is_truncated
    }
}

/// How the sender's state and view compare with this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    BothDiffer,
    /// The views are equal.
    StateDiffers,
    /// The states are equal.
    ViewDiffers,
    /// Both are equal.
    Agreed,
    /// Both are equal, and the sender knows that all members have them.
    Converged,
}

impl Comparison {
    pub(super) const fn new(same_state: bool, same_view: bool, sender_has_converged: bool) -> Self {
        match (same_state, same_view) {
            (false, false) => Self::BothDiffer,
            (false, true) => Self::StateDiffers,
            (true, false) => Self::ViewDiffers,
            (true, true) if sender_has_converged => Self::Converged,
            (true, true) => Self::Agreed,
        }
    }

    pub(super) const fn same_state(self) -> bool {
        matches!(self, Self::ViewDiffers | Self::Agreed | Self::Converged)
    }

    pub(super) const fn same_view(self) -> bool {
        matches!(self, Self::StateDiffers | Self::Agreed | Self::Converged)
    }

    /// Whether both the state and the view are equal.
    pub(super) const fn agrees(self) -> bool {
        matches!(self, Self::Agreed | Self::Converged)
    }
}

/// What the sender's digest has that this node is missing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Missing {
    pub lag: Lag,
    /// This node could store some of the missing dots if it requested them.
    pub can_pull: bool,
    /// The sender has unknown rows that fit into this node's row table.
    pub has_unknown_rows: bool,
}

impl Missing {
    pub(super) fn is_behind(self) -> bool {
        self.lag != Lag::UpToDate
    }

    pub(super) fn is_far_behind(self) -> bool {
        self.lag == Lag::FarBehind
    }
}

/// How far this node is behind a digest. Dots that it cannot store count too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lag {
    #[default]
    UpToDate,
    Behind,
    /// More changes are missing than a peer sends without a request.
    FarBehind,
}
