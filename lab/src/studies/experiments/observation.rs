//! Runs a bench with probes, collects what it observed, and compares that with what the nodes report.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::bench::{Bench, Probe, Sample};
use crate::history::History;
use crate::judge::judge;
use crate::judgement::{Finding, Judgement, Validity};
use crate::report::Run;
use crate::report::text::printable;
use crate::settings::{FaultPlan, Micros, SECOND, Settings};
use crate::trace::{Misdeed, Trace};

/// The time between two polls of any nodes. Each of five nodes is thus polled every 10 ms.
const POLL_INTERVAL_US: Micros = 2_000;
/// Polling ends this long after the load, even if the run continues.
const MAX_POLLED_RECOVERY_US: Micros = 120 * SECOND;
/// Bounds the width of a node's figure in a table.
const MAX_REPORTED: f64 = 1e15;
/// The error code for a key without a value.
const NO_SUCH_KEY: u64 = 20;

/// A node's count of its messages may be off by this fraction, because it can send more before it is asked.
pub(super) const MESSAGE_TOLERANCE: f64 = 0.02;

/// Runs a bench to completion, with real or simulated nodes.
pub(crate) type Driver<'a> = &'a dyn Fn(Bench) -> Result<(Settings, History, Trace), String>;

/// A completed run.
pub(super) struct Observation {
    pub settings: Settings,
    pub history: History,
    pub trace: Trace,
    pub judgement: Judgement,
    samples: Vec<Sample>,
}

/// One request to each node at the end of the run.
pub(super) fn final_probes(settings: &Settings, kind: &'static str) -> impl Iterator<Item = Probe> {
    (0..settings.nodes).map(move |node| Probe { at_us: Micros::MAX, node, is_poll: false, kind, fields: Value::Null })
}

/// The same request to each node in turn, during the load and the recovery time.
pub(super) fn polls(settings: &Settings, kind: &'static str, fields: Value) -> impl Iterator<Item = Probe> {
    let until_us = settings.time_limit_us + settings.recovery_us.min(MAX_POLLED_RECOVERY_US);
    let turns = (0..until_us / POLL_INTERVAL_US).zip((0..settings.nodes).cycle());
    turns.map(move |(turn, node)| Probe {
        at_us: turn * POLL_INTERVAL_US,
        node,
        is_poll: true,
        kind,
        fields: fields.clone(),
    })
}

/// The time between two polls of the same node.
pub(super) fn poll_round_ms(settings: &Settings) -> f64 {
    (settings.nodes as u64 * POLL_INTERVAL_US) as f64 / 1e3
}

/// The evenly spaced times of the operations that the rate and the time limit ask for.
pub(super) fn operation_times(settings: &Settings) -> impl Iterator<Item = Micros> {
    let count = (settings.rate * settings.time_limit_us as f64 / SECOND as f64).round() as u64;
    (0..count).map(move |index| index * settings.time_limit_us / count)
}

/// The milliseconds from one time to another: 0 if that is earlier, and infinite if there is none.
pub(super) fn elapsed_ms(from_us: Micros, until_us: Option<Micros>) -> f64 {
    until_us.map_or(f64::INFINITY, |until_us| until_us.saturating_sub(from_us) as f64 / 1e3)
}

/// Whether the node implements a request. A separate run finds out, because an unknown request may crash a node.
pub(super) fn supports(
    settings: &Settings,
    driver: Driver<'_>,
    kind: &'static str,
    fields: Value,
) -> Result<bool, String> {
    let brief = Settings { time_limit_us: 1, recovery_us: 0, keys: 0, ..settings.clone() };
    let bench = Bench::repeating(Settings { nodes: 2, concurrency: 2, faults: FaultPlan::default(), ..brief }, vec![]);
    let run = Observation::new(
        bench,
        std::iter::once(Probe { at_us: Micros::MAX, node: 0, is_poll: false, kind, fields }),
        driver,
    )?;
    Ok(run.samples(kind).any(|sample| sample.reply["type"] == format!("{kind}_ok")))
}

/// States whether the figures in the nodes' replies to `kind` are right. Each figure is its field, the difference
/// between the nodes' value and the lab's, which is NaN if they report none, and the tolerance.
pub(super) fn audit(kind: &str, figures: &[(&str, f64, f64)]) -> String {
    let fields = |select: fn(f64, f64) -> bool| {
        let selected = figures.iter().filter(|(_, error, tolerance)| select(error.abs(), *tolerance));
        selected.map(|(field, ..)| *field).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
    };
    let (wrong, missing) = (fields(|error, tolerance| error > tolerance), fields(|error, _| error.is_nan()));
    match (wrong.is_empty(), missing.is_empty()) {
        (false, _) => format!("The nodes' {kind} differs from the lab's measurement in {wrong}."),
        (true, false) => format!("The nodes do not report {missing} in {kind}."),
        (true, true) => format!("The nodes' {kind} is right, within the lab's tolerance."),
    }
}

impl Observation {
    /// Fails if a node violates the protocol or rejects a probe other than the final ones.
    pub(super) fn new(
        mut bench: Bench,
        probes: impl Iterator<Item = Probe>,
        driver: Driver<'_>,
    ) -> Result<Self, String> {
        let samples = bench.probe(probes.collect());
        let (settings, history, trace) = driver(bench)?;
        let judgement = judge(&settings, &history, &trace);
        let this = Self { settings, history, trace, judgement, samples: samples.try_iter().collect() };
        if this.trace.complaints.iter().any(|complaint| complaint.what != Misdeed::TooEarly) {
            return Err(this.failure());
        }
        let mut required = this.samples.iter().filter(|sample| sample.probe.at_us != Micros::MAX);
        match required.find(|Sample { reply, .. }| reply["type"] == "error" && reply["code"] != NO_SUCH_KEY) {
            Some(Sample { probe, reply, .. }) => {
                Err(format!("n{} rejected {}: {}", probe.node, probe.kind, reply["text"]))
            }
            None => Ok(this),
        }
    }

    /// Fails unless the checkers accept the operations, because the figures of a broken run mean nothing.
    pub(super) fn valid(self) -> Result<Self, String> {
        if self.judgement.validity == Validity::Valid { Ok(self) } else { Err(self.failure()) }
    }

    /// The worst finding, followed by the warnings, which may name its cause.
    fn failure(&self) -> String {
        let worst = self.findings().take(1).map(|worst| format!("the run is not valid. {}", worst.message));
        worst.chain(self.warnings()).map(|line| printable(&line)).collect::<Vec<_>>().join("\nWarning: ")
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.findings().filter(|finding| finding.is_warning).map(|finding| finding.message.clone()).collect()
    }

    fn findings(&self) -> impl Iterator<Item = &Finding> {
        let is_ignored = |finding: &Finding| self.settings.ignore.iter().any(|name| name == finding.checker);
        self.judgement.findings.iter().filter(move |finding| !finding.follows && !is_ignored(finding))
    }

    pub(super) fn run(&self) -> Run<'_> {
        let Self { settings, history, trace, judgement, .. } = self;
        Run { settings, tuning: None, program: "rumormill", command: "", history, trace, judgement }
    }

    /// The samples of one kind of request, in the order of their replies.
    pub(super) fn samples(&self, kind: &'static str) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| sample.probe.kind == kind)
    }

    /// A numeric field of each node's reply to a final probe; NaN where it is missing.
    pub(super) fn reported(&self, kind: &'static str, field: &'static str) -> impl Iterator<Item = f64> {
        let reported = move |node| self.samples(kind).find(|sample| sample.probe.node == node)?.reply[field].as_f64();
        (0..self.settings.nodes)
            .map(move |node| reported(node).map_or(f64::NAN, |value| value.clamp(-MAX_REPORTED, MAX_REPORTED)))
    }
}
