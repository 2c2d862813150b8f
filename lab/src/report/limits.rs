//! Checks a run against Maelstrom's rules, the limits of the Gossip Glomers and the targets of this project.

use super::text::{grouped, ms, plural, ratio, seconds};
use super::{Run, Tuning};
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
    /// For a stable latency: its value and its bound.
    pub(super) latency_ms: Option<(f64, f64)>,
}

/// A limit evaluated for a run.
#[derive(Clone, Debug)]
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) verdict: Verdict,
    /// The limit's statistics. Empty if the settings differ.
    pub(super) parts: Vec<Part>,
}

impl Limit {
    fn new(name: &'static str, differs: &[String], valid: bool, mut parts: Vec<Part>) -> Self {
        if !differs.is_empty() {
            return Self { name, verdict: Verdict::NotComparable(differs.join(", ")), parts: Vec::new() };
        }
        if !valid {
            parts.insert(0, Part { latency_ms: None, is_met: false, text: "the run is not valid".to_owned() });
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
    (Workload::PnCounter, |run| run.tuning.map(|_| counter(run)).into_iter().collect()),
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

/// Why a run is not valid by Maelstrom's rules.
pub(super) enum Broken {
    /// The index of the finding.
    Finding(usize),
    Incomplete,
    /// The number of requests without a valid echo.
    Echo(usize),
}

/// The verdict by Maelstrom's rules alone, which `--ignore` does not relax. `None` if the run is valid.
pub(super) fn maelstrom_failure(run: &Run<'_>) -> Option<(Validity, Broken)> {
    let judgement = run.judgement;
    let failures = || judgement.findings.iter().filter(|finding| finding.validity != Validity::Valid);
    let unanswered: usize = judgement.operations.iter().map(|op| op.fail + op.info).sum();
    if let Some((at, finding)) =
        judgement.findings.iter().enumerate().find(|(_, finding)| finding.is_checked_by_maelstrom())
    {
        // A node that fails before it can be judged has not passed.
        let validity = if finding.follows { judgement.validity.max(finding.validity) } else { finding.validity };
        Some((validity, Broken::Finding(at)))
    } else if run.trace.is_cut_short || judgement.validity != Validity::Valid && failures().next().is_none() {
        Some((judgement.validity, Broken::Incomplete))
    } else if run.settings.workload == Workload::Echo && unanswered > 0 {
        Some((Validity::Invalid, Broken::Echo(unanswered)))
    } else {
        None
    }
}

fn broadcast(run: &Run<'_>) -> Vec<Limit> {
    let valid = run.judgement.validity == Validity::Valid;
    let mut quiet = standard(run);
    let mut cut = quiet.clone();
    quiet.extend(other_faults(run, &[]));
    cut.extend(other_faults(run, &[FaultKind::Partition]));
    let all_answer = run.history.unanswered_final_reads(|call| *call == Call::Read).is_empty();
    let timed = |name: &'static str, messages: (f64, bool), median, max| {
        let valid =
            if name.starts_with("Gossip Glomers") { all_answer && maelstrom_failure(run).is_none() } else { valid };
        let parts = vec![cost(run, messages), stable(run, "median", median), stable(run, "max", max)];
        Limit::new(name, &quiet, valid, parts)
    };
    let mut limits = vec![
        timed("Gossip Glomers 3d", (30.0, false), 400.0, 600.0),
        timed("Gossip Glomers 3e", (20.0, false), 1000.0, 2000.0),
        Limit::new("message limit", &[], valid, vec![cost(run, (MESSAGES_PER_OP_LIMIT, false))]),
    ];
    match run.tuning {
        None => return limits,
        Some(Tuning::Rumor) => limits.push(timed("target: rumor", (8.0, false), 1000.0, 2000.0)),
        Some(Tuning::LowTraffic) => limits.push(timed("target: low traffic", (0.38, true), 1000.0, 2000.0)),
        Some(Tuning::LowLatency) => {
            limits.push(timed("target: low latency", (1.3, true), 400.0, 600.0));
            limits.push(partitions(run, &cut, valid));
        }
    }
    limits.push(silence(run, valid));
    limits
}

fn partitions(run: &Run<'_>, differs: &[String], valid: bool) -> Limit {
    let worst = run.judgement.catch_up_ms.iter().copied().reduce(f64::max).unwrap_or(0.0);
    let caught_up = Part {
        latency_ms: None,
        is_met: worst <= 1400.0,
        text: format!("caught up {} ≤ 1,400 ms after a heal", ms(worst)),
    };
    Limit::new("target: partitions", differs, valid, vec![cost(run, (1.7, true)), caught_up])
}

fn silence(run: &Run<'_>, valid: bool) -> Limit {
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
    let mut differs = standard(run);
    let unasked = |kind: &&FaultKind| !matches!(kind, FaultKind::Loss | FaultKind::Partition);
    differs.extend(used.iter().find(unasked).map(|kind| format!("faults: {}", super::timeline::kind_name(*kind))));
    let last = run.judgement.last_message_ms.unwrap_or(0.0);
    let is_met = last <= bound_ms;
    let bound = seconds((bound_ms * 1000.0) as u64);
    let text = format!("last message {} {} {bound} after the load", ms(last), sign(is_met, true));
    Limit::new("target: silence", &differs, valid, vec![Part { latency_ms: None, is_met, text }])
}

fn counter(run: &Run<'_>) -> Limit {
    let mut differs = nodes(run, 5);
    differs.extend(other_faults(run, &[]));
    if run.judgement.converged_ms.is_none() {
        differs.push("`sim` and `experiment counter` measure convergence".to_owned());
    }
    let converged = run.judgement.converged_ms.unwrap_or(0.0);
    let is_met = converged < 1000.0;
    let text = format!("converged {} {} 1,000 ms after the last add", ms(converged), sign(is_met, false));
    let valid = run.judgement.validity == Validity::Valid;
    Limit::new("target: PN-counter", &differs, valid, vec![Part { latency_ms: None, is_met, text }])
}

/// How the settings, apart from faults, differ from 25 nodes, 100 ms, 100 operations per second and 20 s.
fn standard(run: &Run<'_>) -> Vec<String> {
    let s = run.settings;
    let mut differs = nodes(run, 25);
    if s.latency_us != SECOND / 10 || s.latency_dist != LatencyDist::Constant {
        differs.push(format!("latency {} instead of 100 ms constant", latency(run)));
    }
    if (s.rate - 100.0).abs() > 1e-9 {
        differs.push(format!("{} operations per second instead of 100", grouped(s.rate)));
    }
    if s.time_limit_us != 20 * SECOND {
        differs.push(format!("{} instead of 20 s", seconds(s.time_limit_us)));
    }
    if (s.write_share - 0.5).abs() > 1e-9 || s.writers != 0 {
        differs.push("a different mix of writes and reads".to_owned());
    }
    differs
}

fn nodes(run: &Run<'_>, asked: usize) -> Vec<String> {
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
    let (more, missing) = (names(used.clone(), asked), names(asked.to_vec(), &used));
    match (more.is_empty(), missing.is_empty()) {
        (true, true) => None,
        (true, false) => Some(format!("no {missing}")),
        (false, _) => Some(format!("faults: {more}")),
    }
}

fn cost(run: &Run<'_>, (limit, or_equal): (f64, bool)) -> Part {
    let value = run.judgement.messages_per_op;
    let is_met = value < limit || or_equal && value <= limit;
    let sign = sign(is_met, or_equal);
    Part { latency_ms: None, is_met, text: format!("{} {sign} {} msgs/op", ratio(value), bound(limit)) }
}

fn stable(run: &Run<'_>, what: &str, limit: f64) -> Part {
    let latency = run.judgement.set.as_ref().map(|set| set.stable_latency_ms).unwrap_or_default();
    let value = if what == "max" { latency.max } else { latency.median };
    let (is_met, latency_ms) = (latency.count > 0 && value < limit, Some((value, limit)));
    let value = if latency.count > 0 { grouped(value.ceil()) } else { super::text::NONE.to_owned() };
    Part { latency_ms, is_met, text: format!("{what} {value} {} {} ms", sign(is_met, false), grouped(limit)) }
}

/// The comparison operator between a statistic and its bound.
const fn sign(is_met: bool, or_equal: bool) -> char {
    match (is_met, or_equal) {
        (true, true) => '≤',
        (true, false) => '<',
        (false, true) => '>',
        (false, false) => '≥',
    }
}

fn bound(limit: f64) -> String {
    if limit.fract() == 0.0 { format!("{limit:.0}") } else { format!("{limit}") }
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
        (sample.settings.rate, sample.settings.faults.kinds) = (1.0, vec![FaultKind::Partition]);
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
