//! Everything that the lab observed apart from the operations: messages, faults, value arrivals and protocol
//! violations.

mod clocks;
mod journeys;
pub(crate) mod levels;
pub(crate) mod log;
pub(crate) mod patterns;
pub(crate) mod repeats;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::settings::{ClockChange, DiskState, Micros, SECOND, Scheduled};

pub(crate) use journeys::{End, Journeys};

/// The arrival time of a value that never arrived.
pub(crate) const NEVER: Micros = Micros::MAX;

/// A protocol violation by a node. Maelstrom does not report all of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Violation {
    /// A line on stdout is not a message: invalid JSON, blank, or without an envelope. Maelstrom stops reading the node
    /// permanently.
    MalformedLine,
    /// The envelope has a key other than `id`, `src`, `dest` and `body`. Maelstrom stops reading the node permanently.
    EnvelopeKey,
    /// `src` is not the node itself.
    WrongSource,
    /// `dest` does not exist. Maelstrom stops reading the node permanently.
    UnknownDestination,
    /// A message to a peer before the first message that follows `init`. It causes only a warning.
    TooEarly,
    /// A reply has a key that it should not have.
    ExtraKey,
    /// A reply has a missing key or a value of the wrong type.
    BadReply,
    /// `topology` was not answered by `topology_ok`.
    NoTopology,
    /// A reply to a client that has timed out. Maelstrom stops reading the node permanently.
    LateReply,
    /// A reply to a request that was never made.
    UnknownRequest,
    /// A second reply to one request.
    SecondReply,
    /// An incarnation or sequence number was reused, or a timestamp went backwards.
    NumberTwice,
    /// The process exited on its own.
    Exit,
    /// No `init_ok` within ten seconds.
    NoInit,
    /// The process is running but no longer replies.
    Silent,
    /// In simulation: the node's state violated an invariant.
    Unsafe,
}

impl Violation {
    /// Whether a single such violation fails a run in Maelstrom. Others at most leave an outcome unknown there.
    pub(crate) fn fails_maelstrom(self) -> bool {
        use Violation::{EnvelopeKey, Exit, LateReply, MalformedLine, NoInit, NoTopology, UnknownDestination};
        matches!(self, MalformedLine | EnvelopeKey | UnknownDestination | NoTopology | LateReply | Exit | NoInit)
    }

    /// Whether a client cannot accept such a line as a reply.
    pub(crate) fn is_malformed(self) -> bool {
        use Violation::{BadReply, EnvelopeKey, ExtraKey, MalformedLine, UnknownDestination, UnknownRequest};
        matches!(self, MalformedLine | EnvelopeKey | UnknownDestination | ExtraKey | BadReply | UnknownRequest)
    }

    /// Whether the process failed. Most later findings are consequences of such a failure.
    #[must_use]
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Exit | Self::NoInit | Self::Silent)
    }
}

/// One protocol violation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Complaint {
    /// The time of the violation.
    pub at_us: Micros,
    /// The node.
    pub node: usize,
    /// The kind of violation.
    pub what: Violation,
    /// Human-readable details: the truncated line and the reason.
    pub detail: String,
    /// Sets the violation apart from others of its kind.
    #[serde(skip)]
    pub circumstance: Circumstance,
}

/// What sets a violation apart from others of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Circumstance {
    /// The kind describes the violation.
    Ordinary,
    /// The node has answered one of the lab's own requests with a well-formed error.
    Rejection,
    /// The lab cannot judge a reply that Maelstrom's client accepts.
    LabOnly,
}

/// A message between nodes.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct PeerMessage {
    /// When it was sent.
    pub sent_us: Micros,
    /// The sender.
    pub from: u32,
    /// The receiver.
    pub to: u32,
    /// The length, including the newline.
    pub bytes: u32,
}

/// A change caused by fault injection.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultEvent {
    /// The time of the change.
    pub at_us: Micros,
    /// The change.
    #[serde(flatten)]
    pub what: FaultChange,
    /// A human-readable description, such as "partition: n3 n7 isolated from the rest".
    pub label: String,
}

/// The kinds of change that fault injection causes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "what", rename_all = "kebab-case")]
pub(crate) enum FaultChange {
    /// The network was partitioned.
    Partition {
        /// The number of blocked directed links.
        cuts: usize,
    },
    /// All links work again.
    Heal,
    /// A process was killed.
    Kill {
        /// The node.
        node: usize,
    },
    /// The disk of a dead process was lost.
    LoseDisk {
        /// The node.
        node: usize,
    },
    /// The behaviour of a disk changed.
    Disk {
        /// The node.
        node: usize,
        /// The new behaviour.
        state: DiskState,
    },
    /// A process was restarted.
    Restart {
        /// The node.
        node: usize,
    },
    /// A process was suspended.
    Pause {
        /// The node.
        node: usize,
    },
    /// A process was resumed.
    Resume {
        /// The node.
        node: usize,
    },
    /// Share of messages lost from now on.
    Loss {
        /// 0 to 1.
        rate: f64,
    },
    /// Share of messages duplicated from now on.
    Duplicate {
        /// 0 to 1.
        rate: f64,
    },
    /// A node's wall clock was skewed or corrected.
    Clock {
        /// The node.
        node: usize,
        /// The change to its clock.
        change: ClockChange,
    },
    /// Nodes were asked to `configure`.
    Configure {
        /// The requested interval, if any.
        interval_ms: Option<u32>,
    },
    /// A node progressed in joining or departing.
    Member {
        /// The node.
        node: usize,
        /// The stage that it reached.
        step: Step,
    },
}

/// The stages of joining and departing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    /// The node's process was started alone, and a member is asked to admit it.
    Starts,
    /// The node lists other members. Clients use it from now on.
    Joined,
    /// The node was asked to leave. Clients stop using it.
    Leaves,
    /// The node lists only itself, and its process exited.
    Left,
    /// The node's process was killed permanently, and its disk is lost.
    Dies,
    /// A member accepted the request to remove the node.
    Removed,
}

/// The member lists that nodes reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Views {
    /// Whether the membership changed during the run, so that there is something to check.
    pub is_judged: bool,
    /// The nodes that must be members at the end.
    pub wanted: BTreeSet<usize>,
    /// The nodes that had not finished joining, leaving or being removed at the end.
    pub unfinished: Vec<usize>,
    /// The members that each of these nodes listed at the end.
    pub listed: BTreeMap<usize, BTreeSet<usize>>,
    /// The groups into which the live nodes had split. No node lists a member of another group, so the groups cannot
    /// reconnect.
    pub parts: Vec<BTreeSet<usize>>,
    /// The leaving nodes that listed no remaining member at the end, so that nobody could confirm their departure.
    pub stranded: Vec<usize>,
    /// Cases in which a node listed a member again after learning of its departure, as (time, node, member).
    pub returned: Vec<(Micros, usize, usize)>,
    /// Requests retried at the end, because they were lost with the process that had accepted them.
    pub repeated: usize,
}

/// The operations that may have been lost with a killed process: acknowledged operations that it stored and that no
/// other live process is known to store. Other nodes may have acknowledged them, and a message in flight may still
/// restore them.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Death {
    /// The time of the kill.
    pub at_us: Micros,
    /// The killed node.
    pub node: usize,
    /// Operations that had not been sent in any message, as indices into the history.
    pub unsent: Vec<usize>,
    /// Operations that had been sent but not delivered to any process that is still running.
    pub undelivered: Vec<usize>,
}

/// Network counters.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct NetCounts {
    /// Messages between nodes, counted when sent.
    pub peer_sent: u64,
    /// Of those, delivered (a duplicate counts again).
    pub peer_delivered: u64,
    /// Dropped by a partition.
    pub cut: u64,
    /// Dropped by `loss`.
    pub lost: u64,
    /// Copies made by `duplicate`.
    pub duplicated: u64,
    /// Dropped because the receiver was down.
    pub to_dead: u64,
    /// Bytes of messages between nodes, counted when sent, newlines included.
    pub peer_bytes: u64,
    /// Messages with a client at one end, `init` and `topology` included.
    pub client: u64,
}

/// The scheduling delay of the lab itself on a busy or suspended machine. It is zero in simulation.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Lateness {
    /// The longest delay.
    pub worst_us: Micros,
    /// When the longest delay occurred.
    pub at_us: Micros,
    /// The sum of all unusually long delays.
    pub sum_us: Micros,
}

/// Everything that the lab observed apart from the operations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trace {
    /// When the clients started. Times in the trace are relative to the start of the run, not to this moment.
    pub main_from_us: Micros,
    /// When the clients stopped.
    pub main_until_us: Micros,
    /// When all faults were healed and the recovery time started.
    pub healed_us: Micros,
    /// When the recovery time ended and the final reads started.
    pub final_us: Micros,
    /// When the run ended.
    pub end_us: Micros,
    /// Whether the run was aborted, so that its final state cannot be judged.
    pub is_cut_short: bool,
    /// Messages between nodes, in order of sending.
    pub messages: Vec<PeerMessage>,
    /// The outcomes and contents of these messages.
    pub journeys: Journeys,
    /// Network counters.
    pub net: NetCounts,
    /// Bytes of messages between nodes by sender, counted when sent.
    pub sent_bytes: Vec<u64>,
    /// Messages between nodes by receiver, counted when delivered.
    pub delivered: Vec<u64>,
    /// Bytes of messages between nodes by receiver, counted when delivered.
    pub delivered_bytes: Vec<u64>,
    /// In simulation: the encoded size of the first live node's final state.
    pub state_bytes: u64,
    /// Faults in order of time.
    pub faults: Vec<FaultEvent>,
    /// A schedule that exactly reproduces the faults of the load phase. Times are relative to [`Trace::main_from_us`].
    pub schedule: Vec<Scheduled>,
    /// Kills that may have lost operations.
    pub deaths: Vec<Death>,
    /// Protocol violations in time order, limited to the first hundred per kind and node.
    pub complaints: Vec<Complaint>,
    /// The total number of violations, including those not kept.
    pub complaints_total: u64,
    /// For each added value, when each node was first observed to have it: the node acknowledged it, received it in a
    /// message, or returned it in a read. [`NEVER`] if that was not observed.
    pub arrivals: BTreeMap<i64, Vec<Micros>>,
    /// Every observed change of a node's counter. Reads reveal changes; a simulation observes all of them.
    pub totals: Vec<(Micros, usize, i64)>,
    /// The member lists that nodes reported.
    pub views: Views,
    /// The scheduling delay of the lab itself.
    pub lateness: Lateness,
    /// In simulation: when the live nodes last converged after having differed.
    pub converged_us: Option<Micros>,
    /// In simulation: the nodes whose final state differs from the first node's, each with the difference. Empty if all
    /// agree, and for real processes.
    pub diverged: Vec<String>,
}

impl Trace {
    /// Whether the network has passed on a logged message.
    pub(crate) fn was_delivered(&self, entry: &log::Logged) -> bool {
        entry.message.is_none_or(|message| matches!(self.journeys.end(message), Some((End::Arrived, _))))
    }

    /// Converts a time to seconds since the clients started, as reports show it. Earlier times are negative.
    #[must_use]
    pub(crate) fn seconds(&self, at_us: Micros) -> f64 {
        (at_us as f64 - self.main_from_us as f64) / SECOND as f64
    }
}
