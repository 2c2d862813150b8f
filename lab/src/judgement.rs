//! The result of a run: the verdict, the findings and the statistics.

use serde::Serialize;
use serde::ser::{SerializeMap as _, Serializer};

use crate::settings::Micros;

/// Whether a run is valid. A greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Validity {
    /// All checks passed.
    Valid,
    /// The run could not be judged, for example because no node started or nothing was acknowledged.
    Unknown,
    /// A required property was violated.
    Invalid,
}

/// One finding of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The checker's name, as `--ignore` accepts it, or `exception` for an exception in a node's log.
    pub checker: &'static str,
    /// The severity. `Valid` marks a remark.
    pub validity: Validity,
    /// Whether to show the finding prominently, although it fails no challenge. With the severity `Invalid`, it marks a
    /// rule of the lab in a checker that otherwise applies Maelstrom's rules.
    pub is_warning: bool,
    /// Whether the finding may be a mere consequence of a node failure. Such findings do not affect the verdict.
    pub follows: bool,
    /// A human-readable sentence with the first examples: "3 values were lost: 17 (acknowledged by n3 at 4.21 s), …".
    pub message: String,
}

impl Finding {
    /// The `checker` of the warning that quotes an exception from a node's log.
    pub(crate) const EXCEPTION: &str = "exception";
    /// The `checker` that reports an overloaded machine.
    pub(crate) const MACHINE: &str = "machine";
    /// The `checker` that reports requests that never succeed.
    pub(crate) const ACKNOWLEDGED: &str = "acknowledged";

    /// Whether the finding is a warning for the lab too.
    pub(crate) fn only_warns(&self) -> bool {
        self.is_warning && self.validity == Validity::Valid
    }

    /// Whether Maelstrom also fails a run for this, so that the finding decides a challenge. In JSON, this is the field
    /// `checked_by_maelstrom`.
    #[must_use]
    pub fn is_checked_by_maelstrom(&self) -> bool {
        // Set-full misses a value that only some final reads lack, unless one of those happens to be invoked last.
        // `convergence` is the same rule for every order of these reads.
        const MAELSTROM_CHECKERS: [&str; 10] = [
            "acknowledged",
            "protocol",
            "availability",
            "echo",
            "unique-ids",
            "set-full",
            "convergence",
            "counter",
            "kafka",
            "txn",
        ];

        // On a failure, `is_warning` marks a rule that is stricter than Maelstrom's version of the checker.
        MAELSTROM_CHECKERS.contains(&self.checker) && self.validity != Validity::Valid && !self.is_warning
    }
}

impl Serialize for Finding {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(5 + usize::from(self.follows)))?;
        map.serialize_entry("checker", self.checker)?;
        map.serialize_entry("validity", &self.validity)?;
        map.serialize_entry("is_warning", &self.only_warns())?;
        map.serialize_entry("checked_by_maelstrom", &self.is_checked_by_maelstrom())?;
        if self.follows {
            map.serialize_entry("follows", &true)?;
        }
        map.serialize_entry("message", &self.message)?;
        map.end()
    }
}

/// Minimum, quantiles and maximum of a latency in milliseconds: `sorted[min(n - 1, floor(n · q))]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Quantiles {
    /// The number of samples.
    pub count: usize,
    /// Smallest.
    pub min: f64,
    /// Median.
    pub median: f64,
    /// 95 %.
    pub p95: f64,
    /// 99 %.
    pub p99: f64,
    /// Largest.
    pub max: f64,
}

/// Operations of one kind.
#[derive(Clone, Debug, Serialize)]
pub struct OpCount {
    /// `broadcast`, `read`, …
    pub kind: String,
    /// Acknowledged.
    pub ok: usize,
    /// Definitely failed.
    pub fail: usize,
    /// Outcome unknown.
    pub info: usize,
    /// From invocation to acknowledgement, milliseconds.
    pub latency: Quantiles,
}

/// An element that was slow to reach all nodes, or never did.
#[derive(Clone, Debug, Serialize)]
pub struct Slow {
    /// The value.
    pub value: i64,
    /// The node that acknowledged it.
    pub node: usize,
    /// The time of the acknowledgement.
    pub acknowledged_us: Micros,
    /// The time until the last node had the value; `None` if that was never observed.
    pub latency_ms: Option<f64>,
    /// The last node to get it.
    pub last_node: usize,
}

/// The statistics of Maelstrom's set-full checker, and some that it does not measure.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SetFigures {
    /// Adds invoked.
    pub attempted: usize,
    /// Adds acknowledged.
    pub acknowledged: usize,
    /// Elements with a stable latency.
    pub stable: usize,
    /// Elements that were known, and are missing from a later read.
    pub lost: Vec<i64>,
    /// Elements that are neither stable nor lost.
    pub never_read: Vec<i64>,
    /// Stable elements that some read missed after they were known.
    pub stale: usize,
    /// Elements lost because the only node that stored them was killed before sending them. They are counted
    /// separately.
    pub died_unsent: Vec<i64>,
    /// Elements lost because the only node that stored them was killed before any message with them arrived. They are
    /// counted separately.
    pub died_undelivered: Vec<i64>,
    /// Stable latency as Maelstrom computes it.
    pub stable_latency_ms: Quantiles,
    /// From the acknowledgement until the last node had the value, from arrivals. Infinite (in JSON `null`) for values that were
    /// not seen to reach every node.
    pub true_latency_ms: Quantiles,
    /// Acknowledged values that were not seen to reach every node.
    pub incomplete: usize,
}

/// Statistics of membership changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct MemberFigures {
    /// New nodes that became members.
    pub joined: usize,
    /// Members that left when they were asked to.
    pub left: usize,
    /// Members that died permanently and were removed.
    pub removed: usize,
    /// Members that died permanently and were replaced by a process with the same name.
    pub replaced: usize,
    /// Requests retried at the end, because they were lost with the process that had accepted them.
    pub repeated: usize,
    /// The number of mutually unaware groups into which the nodes had split at the end.
    pub parts: usize,
    /// The member count at the start and after each change, as (seconds since the clients started, members).
    pub over_time: Vec<(f64, usize)>,
}

/// All results of a run, from which it is reported. `results.json` is its serialized form.
#[derive(Clone, Debug, Serialize)]
pub struct Judgement {
    /// The worst of the findings that are not ignored.
    pub validity: Validity,
    /// The findings, worst first.
    pub findings: Vec<Finding>,
    /// Checkers that ran and found nothing.
    pub passed: Vec<&'static str>,
    /// Operations by kind.
    pub operations: Vec<OpCount>,
    /// The total number of operations, including final reads.
    pub invocations: usize,
    /// Messages between nodes per operation, as Maelstrom counts: up to the end of the run.
    pub messages_per_op: f64,
    /// Bytes of messages between nodes per operation.
    pub bytes_per_op: f64,
    /// Share of all messages that the busiest node sent.
    pub busiest_node_share: f64,
    /// The most messages that one node sent within one second.
    pub worst_second: u64,
    /// Most messages that one node sent to one peer within one second.
    pub worst_link_second: u64,
    /// The most bytes of peer messages delivered to one node.
    pub delivered_bytes_max: u64,
    /// In simulation: the encoded size of the first live node's final state.
    pub state_bytes: u64,
    /// Set statistics, for the set workloads.
    pub set: Option<SetFigures>,
    /// Membership statistics, if the membership changed.
    pub members: Option<MemberFigures>,
    /// Acknowledged reads in the main phase.
    pub reads: usize,
    /// The number of these reads that missed a change acknowledged before their invocation.
    pub stale_reads: usize,
    /// The time of the last message between nodes, counted from the last operation or the heal, whichever was later.
    /// `None` if there was no later message.
    pub last_message_ms: Option<f64>,
    /// In simulation: the time until all nodes had the same state, from the last operation or the heal, whichever was
    /// later.
    pub converged_ms: Option<f64>,
    /// For each heal of a partition that was not followed by the next one too soon: milliseconds until every value
    /// acknowledged before it was at every node. Infinite (in JSON `null`) if that was never seen.
    pub catch_up_ms: Vec<f64>,
    /// The total number of healed partitions.
    pub heals: usize,
    /// Values that took longest.
    pub slowest: Vec<Slow>,
}

impl Judgement {
    /// Messages between nodes per acknowledged value, as `gossip_stats` counts. Not finite if there is no such value.
    pub(crate) fn messages_per_broadcast(&self) -> f64 {
        let messages = self.messages_per_op * self.invocations as f64;
        let broadcasts = self.set.as_ref().map_or(0, |set| set.acknowledged);
        messages / broadcasts as f64
    }
}
