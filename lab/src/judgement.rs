//! The result of a run: the verdict, the findings and the statistics.

use serde::Serialize;

use crate::settings::Micros;

pub(crate) use crate::diagnostic::{Diagnostic, Validity};

/// Minimum, quantiles and maximum of a latency in milliseconds: `sorted[min(n - 1, floor(n · q))]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Quantiles {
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
pub(crate) struct OpCount {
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
pub(crate) struct Slow {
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
pub(crate) struct SetFigures {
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
pub(crate) struct MemberFigures {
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
pub(crate) struct Judgement {
    /// The worst of the findings that are not ignored.
    pub validity: Validity,
    /// The findings, worst first.
    pub findings: Vec<Diagnostic>,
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
    /// Adds a warning directly after the failures. It does not change the verdict.
    pub(crate) fn warn(&mut self, checker: &'static str, symptom: String) -> &mut Diagnostic {
        let is_failure = |found: &&Diagnostic| found.validity != Validity::Valid && !found.follows;
        let at = self.findings.iter().take_while(is_failure).count();

        let warning = Diagnostic { checker, is_warning: true, ..Diagnostic::new(checker, Validity::Valid, symptom) };
        self.findings.insert_mut(at, warning)
    }

    /// Messages between nodes per acknowledged value, as `gossip_stats` counts. Not finite if there is no such value.
    pub(crate) fn messages_per_broadcast(&self) -> f64 {
        let messages = self.messages_per_op * self.invocations as f64;
        let broadcasts = self.set.as_ref().map_or(0, |set| set.acknowledged);
        messages / broadcasts as f64
    }
}
