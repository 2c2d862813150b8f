//! The invariant violations that the search detects.

use std::fmt;

/// A violated invariant, with details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A node rejected a valid line from a peer or a client.
    Rejected {
        /// The node.
        node: usize,
        /// The node's error message.
        why: String,
        /// The line.
        line: String,
    },
    /// A node cannot recover from the contents of its disk.
    Disk {
        /// The node.
        node: usize,
        /// The node's error message.
        why: String,
    },
    /// A node restarted from its disk and is missing durable data.
    NotKept {
        /// The node.
        node: usize,
        /// The missing data.
        what: String,
    },
    /// A node stores data that was never written.
    Invented {
        /// The node.
        node: usize,
        /// The data.
        what: String,
    },
    /// A node lost data without crashing.
    Forgot {
        /// The node.
        node: usize,
        /// The lost data.
        what: String,
    },
    /// A sequence number was assigned twice.
    DotTwice {
        /// The node that assigned it.
        node: usize,
        /// The epoch.
        life: u64,
        /// The sequence number.
        seq: u64,
    },
    /// Two nodes have the same digest but store different writes.
    SameSum {
        /// The first node.
        node: usize,
        /// The second node.
        other: usize,
    },
    /// A node reports being settled, but a member never had that state in the incarnation that the node's view names.
    Settled {
        /// The node.
        node: usize,
        /// The member.
        member: usize,
        /// Its incarnation in the view.
        session: Option<u64>,
        /// The node's state.
        holds: String,
    },
    /// A node reports being settled, although a member's latest message shows a different state.
    Overruled {
        /// The node.
        node: usize,
        /// The member.
        member: usize,
    },
    /// After the heal, the nodes never converge.
    Differ {
        /// The state of each node.
        who: String,
        /// Whether all are silent.
        silent: bool,
    },
    /// After the heal, no node has data that a live node stored or that was in flight.
    Lost {
        /// The lost data.
        what: String,
    },
    /// After the heal, all nodes are equal but not all are settled.
    Unsettled {
        /// Which nodes are settled.
        who: String,
        /// Whether all are silent.
        silent: bool,
    },
    /// After the heal, all nodes are equal but keep sending.
    Talks {
        /// Messages in flight.
        messages: usize,
    },
    /// After the heal, all nodes are settled but a tombstone still occupies a key slot.
    Remembers {
        /// The node.
        node: usize,
    },
}

impl Violation {
    /// Whether both violate the same invariant, in which case a shorter trail to one also explains the other.
    #[must_use]
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = |silent: bool| if silent { "all are silent" } else { "they are still sending" };
        match self {
            Self::Rejected { node, why, line } => write!(f, "n{node} rejects a line ({why}): {line}"),
            Self::Disk { node, why } => write!(f, "n{node} cannot recover from its disk: {why}"),
            Self::NotKept { node, what } => write!(f, "n{node} restarted from its disk without {what}"),
            Self::Invented { node, what } => write!(f, "n{node} stores {what}, which was never written"),
            Self::Forgot { node, what } => write!(f, "n{node} no longer stores {what}"),
            Self::DotTwice { node, life, seq } => {
                write!(f, "n{node} reuses sequence number {seq} of epoch {life}")
            }
            Self::SameSum { node, other } => {
                write!(f, "n{node} and n{other} have the same digest but different states")
            }
            Self::Settled { node, member, session: incarnation, holds } => {
                write!(f, "n{node} reports agreement on {holds}, but n{member} never had that state")?;
                match incarnation {
                    Some(incarnation) => write!(f, " in incarnation {incarnation}"),
                    None => write!(f, " in any incarnation"),
                }
            }
            Self::Overruled { node, member } => write!(
                f,
                "n{node} reports being settled, but the latest message that it received from n{member} shows a \
                 different state"
            ),
            Self::Differ { who, silent } => write!(f, "at the end nodes differ and {}: {who}", how(*silent)),
            Self::Lost { what } => write!(f, "at the end no node stores {what}, which was stored or in flight"),
            Self::Unsettled { who, silent } => {
                write!(f, "at the end all nodes are equal but not all are settled, and {}: {who}", how(*silent))
            }
            Self::Remembers { node } => write!(f, "at the end n{node} is settled but still stores a tombstone"),
            Self::Talks { messages } => {
                write!(
                    f,
                    "at the end all nodes are equal but still sending when the recovery time ends, with \
                     {messages} messages in flight"
                )
            }
        }
    }
}
