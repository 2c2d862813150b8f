//! The statistics of one run, and their aggregate over all runs of a cell.

use serde::{Deserialize, Serialize};

use super::{Cell, Condition};
use crate::diagnostic::Diagnostic;
use crate::history::{Answer, Call, History, Outcome, Phase};
use crate::judgement::{Quantiles, Validity};
use crate::report::{MESSAGES_PER_OP_LIMIT, Run};
use crate::trace::NEVER;

/// The maximum number of points at which a cell's coverage is sampled.
const COVERAGE_PLACES: usize = 200;

/// The statistics of one run.
#[derive(Clone, Debug)]
pub(super) struct Figures {
    seed: u64,
    valid: bool,
    reason: Option<String>,
    pub(super) warnings: Vec<String>,
    pub(super) messages_per_broadcast: f64,
    messages_per_op: f64,
    bytes_per_op: f64,
    true_median_ms: Option<f64>,
    true_max_ms: Option<f64>,
    stable_median_ms: Option<f64>,
    stable_max_ms: Option<f64>,
    stale_share: Option<f64>,
    lacking: Option<f64>,
    catch_up_ms: Option<f64>,
    converged_ms: Option<f64>,
    last_message_ms: Option<f64>,
    /// The milliseconds until the median value reached each number of nodes in [`places`].
    coverage_ms: Vec<Option<f64>>,
}

impl Figures {
    pub(super) fn of(done: &Run<'_>) -> Self {
        let judgement = done.judgement;
        let set = judgement.set.as_ref();
        // The latency of a value that never reached all nodes is unbounded.
        let tracked = set.filter(|set| set.true_latency_ms.count > 0 && set.incomplete == 0);
        let stable = set.map(|set| set.stable_latency_ms).filter(|quantiles: &Quantiles| quantiles.count > 0);

        let valid = judgement.validity == Validity::Valid;
        let worst =
            if valid { None } else { judgement.findings.iter().find(|finding| finding.validity == judgement.validity) };

        Self {
            seed: done.settings.seed,
            valid,
            reason: worst.map(|finding| format!("{}: {}", finding.checker, finding.message())),
            warnings: judgement.findings.iter().filter(|finding| finding.is_warning).map(Diagnostic::message).collect(),
            messages_per_broadcast: judgement.messages_per_broadcast(),
            messages_per_op: judgement.messages_per_op,
            bytes_per_op: judgement.bytes_per_op,
            true_median_ms: tracked.map(|set| set.true_latency_ms.median),
            true_max_ms: tracked.map(|set| set.true_latency_ms.max),
            stable_median_ms: stable.map(|stable| stable.median),
            stable_max_ms: stable.map(|stable| stable.max),
            stale_share: (judgement.reads > 0).then(|| judgement.stale_reads as f64 / judgement.reads as f64),
            lacking: lacking(done.history),
            catch_up_ms: judgement.catch_up_ms.iter().copied().reduce(f64::max),
            converged_ms: judgement.converged_ms,
            last_message_ms: judgement.last_message_ms,
            coverage_ms: coverage(done),
        }
    }
}

/// The node counts at which coverage is sampled: all from 1 to `nodes`, or evenly spaced ones.
pub(super) fn places(nodes: usize) -> Vec<usize> {
    let count = nodes.min(COVERAGE_PLACES);
    (1..=count).map(|i| i * nodes / count).collect()
}

/// For each count in [`places`], the time from acknowledgement until the median value reached that many nodes.
fn coverage(done: &Run<'_>) -> Vec<Option<f64>> {
    let mut delays: Vec<Vec<f64>> = Vec::new();
    for op in done.history.counted() {
        let (Call::Add(value), Outcome::Ok { .. }) = (&op.call, &op.outcome) else { continue };
        let Some(arrivals) = done.trace.arrivals.get(value) else { continue };
        let delay = |at: &u64| {
            if *at == NEVER { f64::INFINITY } else { at.saturating_sub(op.completed_us) as f64 / 1e3 }
        };
        let mut sorted: Vec<f64> = arrivals.iter().map(delay).collect();
        sorted.sort_by(f64::total_cmp);
        delays.push(sorted);
    }
    if delays.is_empty() {
        return Vec::new();
    }

    let median = |place: usize| {
        let mut column: Vec<f64> = delays.iter().filter_map(|sorted| sorted.get(place - 1).copied()).collect();
        column.sort_by(f64::total_cmp);
        column.get(column.len() / 2).copied().filter(|delay| delay.is_finite())
    };
    places(done.settings.nodes).into_iter().map(median).collect()
}

/// The mean number of previously acknowledged values that a main-phase read missed. `None` if there were no reads of a
/// set.
fn lacking(history: &History) -> Option<f64> {
    let mut acknowledged: Vec<(u64, i64)> = Vec::new();
    for op in &history.ops {
        if let (Call::Add(value), Some(_)) = (&op.call, op.answer()) {
            acknowledged.push((op.completed_us, *value));
        }
    }
    acknowledged.sort_unstable();

    let mut reads = 0_usize;
    let mut missed = 0_usize;
    for op in history.ops.iter().filter(|op| op.phase == Phase::Main) {
        let Some(Answer::Elements(shown)) = op.answer() else { continue };
        let before = acknowledged.partition_point(|(at, _)| *at < op.invoked_us);
        let shown: std::collections::HashSet<i64> = shown.with(|shown| shown.iter().copied().collect());
        missed += acknowledged[..before].iter().filter(|(_, value)| !shown.contains(value)).count();
        reads += 1;
    }
    (reads > 0).then(|| missed as f64 / reads as f64)
}

/// A figure over the runs of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Spread {
    /// Mean of the runs.
    pub mean: f64,
    /// The minimum over the runs.
    pub min: f64,
    /// The maximum over the runs.
    pub max: f64,
}

impl Spread {
    /// The mean, minimum and maximum of `figures`. `None` if it is empty.
    #[must_use]
    pub(crate) fn of(figures: &[f64]) -> Option<Self> {
        let min = figures.iter().copied().reduce(f64::min)?;
        let max = figures.iter().copied().reduce(f64::max)?;
        let mean = figures.iter().sum::<f64>() / figures.len() as f64;
        Some(Self { mean: rounded(mean), min: rounded(min), max: rounded(max) })
    }
}

/// Rounds to six decimals. No statistic is more precise, and such a short number round-trips through text.
fn rounded(figure: f64) -> f64 {
    (figure * 1e6).round() / 1e6
}

/// A cell with its figures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// The cell.
    #[serde(flatten)]
    pub cell: Cell,
    /// The number of runs, each with another seed.
    pub runs: usize,
    /// The number of valid runs.
    pub valid: usize,
    /// The first run that is not valid: its seed, and the reason.
    pub first_invalid: Option<(u64, String)>,
    /// Messages between nodes per operation.
    pub messages_per_op: Spread,
    /// Bytes of these messages.
    pub bytes_per_op: Spread,
    /// Median over the values of a run, from the acknowledgement until the last node has it.
    pub true_median_ms: Option<Spread>,
    /// The slowest value of a run. `None` if in some run a value never reached all nodes.
    pub true_max_ms: Option<Spread>,
    /// Median as Maelstrom computes it.
    pub stable_median_ms: Option<Spread>,
    /// Maximum as Maelstrom computes it.
    pub stable_max_ms: Option<Spread>,
    /// The fraction of reads that missed a previously acknowledged change, 0 to 1.
    pub stale_share: Option<Spread>,
    /// For sets: the mean number of previously acknowledged values that a read missed.
    pub lacking: Option<Spread>,
    /// The slowest catch-up of a run: the time from a heal until everything acknowledged before it was at every node.
    pub catch_up_ms: Option<Spread>,
    /// The time from the last operation or heal until all nodes were equal.
    pub converged_ms: Option<Spread>,
    /// The time from the last operation or heal until the last message.
    pub last_message_ms: Option<Spread>,
    /// Milliseconds until the median value reached 1, 2, … nodes, averaged over the runs and sampled at up to 200
    /// evenly spaced counts.
    pub coverage_ms: Vec<Option<f64>>,
    /// Whether no other point of its condition has fewer messages and a smaller median.
    pub front_median: bool,
    /// Whether no other point of its condition has fewer messages and a smaller [`Point::max_ms`].
    pub front_max: bool,
}

impl Point {
    pub(crate) fn of_run(cell: Cell, run: &Run<'_>) -> Self {
        Self::of(cell, &[Figures::of(run)])
    }

    pub(super) fn of(cell: Cell, runs: &[Figures]) -> Self {
        let spread = |get: fn(&Figures) -> Option<f64>| {
            let all: Option<Vec<f64>> = runs.iter().map(get).collect();
            all.and_then(|all| Spread::of(&all))
        };
        // A run without a heal, or one that goes quiet immediately, has no such statistic. Aggregate the other runs.
        let where_any = |get: fn(&Figures) -> Option<f64>| Spread::of(&runs.iter().filter_map(get).collect::<Vec<_>>());
        let none = Spread { mean: 0.0, min: 0.0, max: 0.0 };
        let invalid = runs.iter().find(|run| !run.valid);

        Self {
            cell,
            runs: runs.len(),
            valid: runs.iter().filter(|run| run.valid).count(),
            first_invalid: invalid.map(|run| (run.seed, run.reason.clone().unwrap_or_default())),
            messages_per_op: spread(|run| Some(run.messages_per_op)).unwrap_or(none),
            bytes_per_op: spread(|run| Some(run.bytes_per_op)).unwrap_or(none),
            true_median_ms: spread(|run| run.true_median_ms),
            true_max_ms: spread(|run| run.true_max_ms),
            stable_median_ms: spread(|run| run.stable_median_ms),
            stable_max_ms: spread(|run| run.stable_max_ms),
            stale_share: spread(|run| run.stale_share),
            lacking: spread(|run| run.lacking),
            catch_up_ms: where_any(|run| run.catch_up_ms),
            converged_ms: spread(|run| run.converged_ms),
            last_message_ms: where_any(|run| run.last_message_ms),
            coverage_ms: mean_coverage(runs),
            front_median: false,
            front_max: false,
        }
    }

    /// Whether some run reached the limit on messages per operation.
    pub(crate) fn exceeds_limit(&self) -> bool {
        self.messages_per_op.max >= MESSAGES_PER_OP_LIMIT
    }

    /// The median latency: the true latency or, for workloads without sets, the convergence time.
    #[must_use]
    pub(crate) fn median_ms(&self) -> Option<f64> {
        self.true_median_ms.or(self.converged_without_sets()).map(|spread| spread.mean)
    }

    /// The maximum latency in the worst run. Under partition this is the catch-up time after a heal, because the
    /// slowest value always takes as long as the partition lasts.
    #[must_use]
    pub(crate) fn max_ms(&self) -> Option<f64> {
        let set = match self.cell.condition {
            Condition::Calm => self.true_max_ms,
            Condition::Partition => self.catch_up_ms,
        };
        set.or(self.converged_without_sets()).map(|spread| spread.max)
    }

    /// The convergence time stands in for the latency only in a workload without sets, which has no stable latency.
    fn converged_without_sets(&self) -> Option<Spread> {
        if self.stable_max_ms.is_none() { self.converged_ms } else { None }
    }
}

fn mean_coverage(runs: &[Figures]) -> Vec<Option<f64>> {
    let places = runs.iter().map(|run| run.coverage_ms.len()).max().unwrap_or(0);
    let mean = |place: usize| {
        let all: Option<Vec<f64>> = runs.iter().map(|run| run.coverage_ms.get(place).copied().flatten()).collect();
        all.and_then(|all| Spread::of(&all)).map(|spread| spread.mean)
    };
    (0..places).map(mean).collect()
}
