//! Checks a run against Maelstrom's rules, the limits of the Gossip Glomers and the targets of this project.

use super::text::{grouped, ms, plural, ratio, seconds};
use super::{Run, Tuning};
use crate::diagnostic::Diagnostic;
use crate::history::Call;
use crate::judgement::Validity;
use crate::settings::{FaultKind, LatencyDist, SECOND, Workload};

/// Gossip must send fewer messages per operation than this, with or without faults.
pub(crate) const MESSAGES_PER_OP_LIMIT: f64 = 30.0;

/// Whether a run meets a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Missed,
    /// The limit applies to other settings. The text describes the difference.
    NotComparable(String),
}

/// One statistic compared with its bound.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) is_met: bool,
    /// `median 311 < 400 ms`. The value is rounded up, so that it never looks better than it is.
    pub(super) text: String,
    statistic: Statistic,
}

#[derive(Clone, Copy, Debug)]
enum Statistic {
    /// Messages per operation.
    Cost,
    StableLatency(Latency),
    Other,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Latency {
    pub(super) value_ms: f64,
    pub(super) bound_ms: f64,
}

impl Part {
    pub(super) fn latency(&self) -> Option<Latency> {
        if let Statistic::StableLatency(latency) = self.statistic { Some(latency) } else { None }
    }
}

/// An upper bound on a statistic.
#[derive(Clone, Copy)]
enum Bound {
    Below(f64),
    AtMost(f64),
}

impl Bound {
    fn allows(self, value: f64) -> bool {
        match self {
            Self::Below(limit) => value < limit,
            Self::AtMost(limit) => value <= limit,
        }
    }

    /// The comparison operator between a statistic and this bound.
    const fn sign(self, is_met: bool) -> char {
        match self {
            Self::Below(_) if is_met => '<',
            Self::Below(_) => '≥',
            Self::AtMost(_) if is_met => '≤',
            Self::AtMost(_) => '>',
        }
    }
}

/// The bounds on a broadcast without faults: messages per operation, and stable latencies.
struct Efficiency {
    cost: Bound,
    median_ms: f64,
    max_ms: f64,
}

const GLOMERS_3D: Efficiency = Efficiency { cost: Bound::Below(30.0), median_ms: 400.0, max_ms: 600.0 };
const GLOMERS_3E: Efficiency = Efficiency { cost: Bound::Below(20.0), median_ms: 1000.0, max_ms: 2000.0 };
const RUMOR: Efficiency = Efficiency { cost: Bound::Below(8.0), ..GLOMERS_3E };
const LOW_TRAFFIC: Efficiency = Efficiency { cost: Bound::AtMost(0.38), ..GLOMERS_3E };
const LOW_LATENCY: Efficiency = Efficiency { cost: Bound::AtMost(1.3), ..GLOMERS_3D };

/// A limit evaluated for a run.
#[derive(Clone, Debug)]
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) verdict: Verdict,
    /// The limit's statistics. Empty if the settings differ.
    pub(super) parts: Vec<Part>,
}

impl Limit {
    fn new(name: &'static str, differs: &[String], is_valid: bool, mut parts: Vec<Part>) -> Self {
        if !differs.is_empty() {
            return Self { name, verdict: Verdict::NotComparable(differs.join(", ")), parts: Vec::new() };
        }

        if !is_valid {
            parts.insert(
                0,
                Part { statistic: Statistic::Other, is_met: false, text: "the run is not valid".to_owned() },
            );
        }
        let verdict = if parts.iter().all(|part| part.is_met) { Verdict::Passed } else { Verdict::Missed };
        Self { name, verdict, parts }
    }

    /// The parts of the limit, with missed ones marked, or the difference in settings.
    pub(super) fn details(&self) -> Vec<String> {
        match &self.verdict {
            Verdict::NotComparable(why) => vec![format!("settings differ: {why}")],
            Verdict::Passed | Verdict::Missed => {
                let mark = |part: &Part| if part.is_met { part.text.clone() } else { format!("{} ✗", part.text) };
                self.parts.iter().map(mark).collect()
            }
        }
    }

    pub(super) fn missed_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter(|part| !part.is_met)
    }

    pub(super) fn is_cost_met(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.statistic, Statistic::Cost) && part.is_met)
    }

    pub(super) fn is_not_comparable(&self) -> bool {
        matches!(self.verdict, Verdict::NotComparable(_))
    }

    /// A short label for the verdict.
    pub(super) fn word(&self) -> &'static str {
        match self.verdict {
            Verdict::Passed => "passed",
            Verdict::Missed => "not passed",
            Verdict::NotComparable(_) => "not comparable",
        }
    }
}

/// Evaluates a workload's limits for a run.
type Limits = fn(&Run<'_>) -> Vec<Limit>;

/// The workloads that have limits.
const LIMITS: [(Workload, Limits); 2] = [
    (Workload::Broadcast, broadcast),
    (Workload::PnCounter, |run| if run.tuning.is_some() { vec![counter(run)] } else { Vec::new() }),
];

/// Evaluates all limits for the run's workload. Empty if the run has no operations.
pub(super) fn limits(run: &Run<'_>) -> Vec<Limit> {
    if run.judgement.invocations == 0 {
        return Vec::new();
    }
    let about = LIMITS.iter().filter(|(workload, _)| *workload == run.settings.workload);
    about.flat_map(|(_, limits)| limits(run)).collect()
}

/// Groups the names of the incomparable limits by the difference in settings.
pub(super) fn by_difference(limits: &[Limit]) -> Vec<(String, Vec<&'static str>)> {
    let mut reasons: Vec<(String, Vec<&'static str>)> = Vec::new();
    for limit in limits {
        let Verdict::NotComparable(why) = &limit.verdict else { continue };
        match reasons.iter_mut().find(|(known, _)| known == why) {
            Some((_, names)) => names.push(limit.name),
            None => reasons.push((why.clone(), vec![limit.name])),
        }
    }
    reasons
}

/// A run that is invalid by Maelstrom's rules, or that they cannot judge.
#[derive(Clone, Copy)]
pub(super) struct MaelstromFailure {
    pub(super) validity: Validity,
    pub(super) broken: Broken,
}

/// Why a run is not valid by Maelstrom's rules.
#[derive(Clone, Copy)]
pub(super) enum Broken {
    /// The index of the finding.
    Finding(usize),
    Incomplete,
    /// The number of requests without a valid echo.
    Echo(usize),
}

/// The verdict by Maelstrom's rules alone, which `--ignore` does not relax. `None` if the run is valid.
pub(super) fn maelstrom_failure(run: &Run<'_>) -> Option<MaelstromFailure> {
    let judgement = run.judgement;

    // `is_checked_by_maelstrom` is false for warnings and remarks. The findings are sorted, so the first match is the
    // most important failure.
    if let Some(at) = judgement.findings.iter().position(Diagnostic::is_checked_by_maelstrom) {
        // A node that fails before it can be judged has not passed.
        let finding = &judgement.findings[at];
        let validity = if finding.follows { judgement.validity.max(finding.validity) } else { finding.validity };
        return Some(MaelstromFailure { validity, broken: Broken::Finding(at) });
    }

    let has_failure = judgement.findings.iter().any(|finding| finding.validity != Validity::Valid);
    let is_unexplained = judgement.validity != Validity::Valid && !has_failure;
    if run.trace.is_cut_short || is_unexplained {
        return Some(MaelstromFailure { validity: judgement.validity, broken: Broken::Incomplete });
    }

    let unanswered: usize = judgement.operations.iter().map(|op| op.fail + op.info).sum();
    if run.settings.workload == Workload::Echo && unanswered > 0 {
        return Some(MaelstromFailure { validity: Validity::Invalid, broken: Broken::Echo(unanswered) });
    }
    None
}

fn broadcast(run: &Run<'_>) -> Vec<Limit> {
    let is_valid = run.judgement.validity == Validity::Valid;
    let all_answer = run.history.unanswered_final_reads(|call| *call == Call::Read).is_empty();
    let is_unavailable =
        |finding: &Diagnostic| finding.checker == "availability" && finding.validity != Validity::Valid;
    let is_available = !run.judgement.findings.iter().any(is_unavailable);
    let is_valid_for_challenge = all_answer && is_available && maelstrom_failure(run).is_none();

    let mut differs = differences_from_standard(run);
    differs.extend(other_faults(run, &[]));
    let latency = run.judgement.set.as_ref().map(|set| set.stable_latency_ms).filter(|latency| latency.count > 0);
    let efficiency = |name, bounds: Efficiency, is_valid| {
        let median = stable_latency("median", latency.map(|latency| latency.median), bounds.median_ms);
        let max = stable_latency("max", latency.map(|latency| latency.max), bounds.max_ms);
        Limit::new(name, &differs, is_valid, vec![cost(run, bounds.cost), median, max])
    };

    let mut limits = vec![
        efficiency("Gossip Glomers 3d", GLOMERS_3D, is_valid_for_challenge),
        efficiency("Gossip Glomers 3e", GLOMERS_3E, is_valid_for_challenge),
        Limit::new("message limit", &[], is_valid, vec![cost(run, Bound::Below(MESSAGES_PER_OP_LIMIT))]),
    ];
    match run.tuning {
        None => return limits,
        Some(Tuning::Rumor) => limits.push(efficiency("target: rumor", RUMOR, is_valid)),
        Some(Tuning::LowTraffic) => limits.push(efficiency("target: low traffic", LOW_TRAFFIC, is_valid)),
        Some(Tuning::LowLatency) => {
            limits.push(efficiency("target: low latency", LOW_LATENCY, is_valid));
            limits.push(partitions(run, is_valid));
        }
    }
    limits.push(silence(run, is_valid));
    limits
}

fn partitions(run: &Run<'_>, is_valid: bool) -> Limit {
    let mut differs = differences_from_standard(run);
    differs.extend(other_faults(run, &[FaultKind::Partition]));

    let worst = run.judgement.catch_up_ms.iter().copied().reduce(f64::max).unwrap_or(0.0);
    let caught_up = Part {
        statistic: Statistic::Other,
        is_met: worst <= 1400.0,
        text: format!("caught up {} ≤ 1,400 ms after a heal", ms(worst)),
    };
    Limit::new("target: partitions", &differs, is_valid, vec![cost(run, Bound::AtMost(1.7)), caught_up])
}

fn silence(run: &Run<'_>, is_valid: bool) -> Limit {
    let used = kinds(run);
    let bound_ms = if used.contains(&FaultKind::Loss) {
        15_000.0
    } else if matches!(run.tuning, Some(Tuning::Rumor)) {
        // This strategy waits for some seconds before it exchanges digests.
        10_000.0
    } else if used.contains(&FaultKind::Partition) {
        6_000.0
    } else {
        3_000.0
    };

    let mut differs = differences_from_standard(run);
    let unasked = |kind: &&FaultKind| !matches!(kind, FaultKind::Loss | FaultKind::Partition);
    differs.extend(used.iter().find(unasked).map(|kind| format!("faults: {}", super::timeline::kind_name(*kind))));

    let last_ms = run.judgement.last_message_ms.unwrap_or(0.0);
    let bound = Bound::AtMost(bound_ms);
    let is_met = bound.allows(last_ms);
    let allowed = seconds((bound_ms * 1000.0) as u64);
    let text = format!("last message {} {} {allowed} after the load", ms(last_ms), bound.sign(is_met));
    Limit::new("target: silence", &differs, is_valid, vec![Part { statistic: Statistic::Other, is_met, text }])
}

fn counter(run: &Run<'_>) -> Limit {
    let mut differs = other_node_count(run, 5);
    differs.extend(other_faults(run, &[]));
    if run.judgement.converged_ms.is_none() {
        differs.push("`sim` and `experiment counter` measure convergence".to_owned());
    }

    let converged_ms = run.judgement.converged_ms.unwrap_or(0.0);
    let bound = Bound::Below(1000.0);
    let is_met = bound.allows(converged_ms);
    let text = format!("converged {} {} 1,000 ms after the last add", ms(converged_ms), bound.sign(is_met));
    let is_valid = run.judgement.validity == Validity::Valid;
    Limit::new("target: PN-counter", &differs, is_valid, vec![Part { statistic: Statistic::Other, is_met, text }])
}

/// How the settings, apart from faults, differ from 25 nodes, 100 ms, 100 operations per second and 20 s.
fn differences_from_standard(run: &Run<'_>) -> Vec<String> {
    let settings = run.settings;
    let mut differs = other_node_count(run, 25);
    if settings.latency_us != SECOND / 10 || settings.latency_dist != LatencyDist::Constant {
        differs.push(format!("latency {} instead of 100 ms constant", latency(run)));
    }
    if (settings.rate - 100.0).abs() > 1e-9 {
        differs.push(format!("{} operations per second instead of 100", grouped(settings.rate)));
    }
    if settings.time_limit_us != 20 * SECOND {
        differs.push(format!("{} instead of 20 s", seconds(settings.time_limit_us)));
    }
    if (settings.write_share - 0.5).abs() > 1e-9 || settings.writers != 0 {
        differs.push("a different mix of writes and reads".to_owned());
    }
    differs
}

fn other_node_count(run: &Run<'_>, asked: usize) -> Vec<String> {
    let nodes = run.settings.nodes;
    if nodes == asked { Vec::new() } else { vec![format!("{} instead of {asked}", plural(nodes, "node"))] }
}

/// Describes the mean latency between nodes and its distribution.
pub(super) fn latency(run: &Run<'_>) -> String {
    let spread = match run.settings.latency_dist {
        LatencyDist::Constant => "constant",
        LatencyDist::Uniform => "uniform",
        LatencyDist::Exponential => "exponential",
    };
    format!("{} {spread}", ms(run.settings.latency_us as f64 / 1000.0))
}

/// The kinds of faults that occurred or were planned.
fn kinds(run: &Run<'_>) -> Vec<FaultKind> {
    let seen = super::timeline::intervals(run.trace);
    let used = |kind: &FaultKind| run.settings.faults.kinds.contains(kind) || seen.iter().any(|i| i.kind == *kind);
    super::timeline::KINDS.into_iter().filter(used).collect()
}

/// Describes the run's faults that a limit does not allow, or the required faults that the run is missing.
fn other_faults(run: &Run<'_>, asked: &[FaultKind]) -> Option<String> {
    let used = kinds(run);
    let names = |mut kinds: Vec<FaultKind>, without: &[FaultKind]| {
        kinds.retain(|kind| !without.contains(kind));
        kinds.into_iter().map(super::timeline::kind_name).collect::<Vec<_>>().join(", ")
    };

    let unwanted = names(used.clone(), asked);
    if !unwanted.is_empty() {
        return Some(format!("faults: {unwanted}"));
    }
    let missing = names(asked.to_vec(), &used);
    (!missing.is_empty()).then(|| format!("no {missing}"))
}

fn cost(run: &Run<'_>, bound: Bound) -> Part {
    let (Bound::Below(limit) | Bound::AtMost(limit)) = bound;
    let value = run.judgement.messages_per_op;
    let is_met = bound.allows(value);
    Part {
        statistic: Statistic::Cost,
        is_met,
        text: format!("{} {} {limit} msgs/op", ratio(value), bound.sign(is_met)),
    }
}

/// `value_ms` is `None` if no value was stable, which misses the limit.
fn stable_latency(name: &str, value_ms: Option<f64>, bound_ms: f64) -> Part {
    let bound = Bound::Below(bound_ms);
    let is_met = value_ms.is_some_and(|value| bound.allows(value));
    let value = value_ms.map_or_else(|| super::text::NONE.to_owned(), |value| grouped(value.ceil()));
    Part {
        statistic: Statistic::StableLatency(Latency { value_ms: value_ms.unwrap_or(0.0), bound_ms }),
        is_met,
        text: format!("{name} {value} {} {} ms", bound.sign(is_met), grouped(bound_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    fn named(limits: &[Limit], name: &str) -> Limit {
        limits.iter().find(|limit| limit.name == name).expect("a limit with this name should exist").clone()
    }

    #[test]
    fn glomers_limits_apply_only_to_their_settings() {
        let mut sample = testing::quiet_run();
        let limits_now = limits(&sample.run());
        assert_eq!(named(&limits_now, "Gossip Glomers 3d").verdict, Verdict::Passed);

        sample.judgement.messages_per_op = 31.0;
        let missed = named(&limits(&sample.run()), "Gossip Glomers 3d");
        assert_eq!(missed.verdict, Verdict::Missed);
        assert_eq!(missed.details()[0], "31.0 ≥ 30 msgs/op ✗");

        sample.settings.nodes = 24;
        let limit = named(&limits(&sample.run()), "Gossip Glomers 3d");
        assert_eq!(limit.word(), "not comparable");
        assert_eq!(limit.details(), ["settings differ: 24 nodes instead of 25"]);
    }

    #[test]
    fn message_limit_applies_to_every_broadcast_run() {
        let mut sample = testing::quiet_run();
        sample.settings.rate = 1.0;
        sample.settings.faults.kinds = vec![FaultKind::Partition];
        assert_eq!(named(&limits(&sample.run()), "message limit").verdict, Verdict::Passed);

        sample.judgement.messages_per_op = 49.9;
        assert_eq!(named(&limits(&sample.run()), "message limit").details(), ["49.9 ≥ 30 msgs/op ✗"]);
    }

    #[test]
    fn invalid_run_passes_no_limit() {
        let mut sample = testing::quiet_run();
        sample.judgement.validity = Validity::Invalid;
        assert!(limits(&sample.run()).iter().all(|limit| limit.verdict != Verdict::Passed));
    }
}
