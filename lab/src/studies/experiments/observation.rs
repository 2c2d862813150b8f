//! Runs a bench with probes, collects what it observed, and compares that with what the nodes report.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::bench::{Bench, Probe, Sample};
use crate::check::view::View;
use crate::diagnostic::{Diagnosis, Diagnostic};
use crate::history::History;
use crate::judge::diagnose;
use crate::judgement::{Judgement, Validity};
use crate::report::Run;
use crate::report::text::printable;
use crate::settings::{FaultPlan, Micros, SECOND, Service, Settings};
use crate::trace::Trace;

/// The time between two polls of any nodes. Each of five nodes is thus polled every 10 ms.
const POLL_INTERVAL_US: Micros = 2_000;
/// Polling ends this long after the load, even if the run continues.
const MAX_POLLED_RECOVERY_US: Micros = 120 * SECOND;
/// Bounds the width of a node's figure in a table.
const MAX_REPORTED: f64 = 1e15;
/// The error code for a key without a value.
pub(super) const NO_SUCH_KEY: u64 = 20;

/// A node's count of its messages may be off by this fraction, because it can send more before it is asked.
const MESSAGE_TOLERANCE: f64 = 0.02;
/// A node may round a ratio to one decimal.
const ROUNDING_TOLERANCE: f64 = 0.05;

/// Runs a bench to completion, with real or simulated nodes.
pub(crate) type Driver<'a> = &'a dyn Fn(Bench) -> Result<(Settings, History, Trace), String>;

/// A completed run.
pub(super) struct Observation {
    pub settings: Settings,
    pub history: History,
    pub trace: Trace,
    pub judgement: Judgement,
    diagnostics: Vec<Diagnostic>,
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
    let run = briefly(settings, driver, Micros::MAX, kind, fields)?;
    Ok(run.samples(kind).any(|sample| sample.reply["type"] == format!("{kind}_ok")))
}

/// Fails unless the node answers a request that the experiment needs. The error shows the request, and `reply`.
pub(super) fn require(
    settings: &Settings,
    driver: Driver<'_>,
    kind: &'static str,
    fields: &Value,
    reply: &str,
) -> Result<(), String> {
    let run = briefly(settings, driver, 0, kind, fields.clone())?;
    let Some(mistake) = run.mistake().filter(|_| run.samples(kind).all(is_rejected)) else { return Ok(()) };

    let mut request = json!({"type": kind, "msg_id": 1});
    for (key, value) in fields.as_object().into_iter().flatten() {
        request[key] = value.clone();
    }
    Err(format!("this experiment needs a node that answers `{kind}`. {mistake}\nRequest: {request}\nReply:   {reply}"))
}

/// A run that consists of one request.
fn briefly(
    settings: &Settings,
    driver: Driver<'_>,
    at_us: Micros,
    kind: &'static str,
    fields: Value,
) -> Result<Observation, String> {
    let brief = Settings {
        time_limit_us: SECOND / 5,
        recovery_us: 0,
        keys: 0,
        faults: FaultPlan::default(),
        ..settings.clone()
    };
    let probe = Probe { at_us, node: 0, is_poll: false, kind, fields };
    Observation::new(Bench::repeating(brief, Vec::new()), std::iter::once(probe), driver)
}

fn is_rejected(Sample { reply, .. }: &Sample) -> bool {
    reply["type"] == "error" && reply["code"] != NO_SUCH_KEY
}

/// States whether the figures in the nodes' replies to `kind` are right. Each figure is its field, the difference
/// between the nodes' value and the lab's, which is NaN if they report none, and the tolerance.
pub(super) fn audit(kind: &str, figures: &[(&str, f64, f64)]) -> String {
    // A field that occurs several times gets its worst result.
    let mut ranks = BTreeMap::new();
    for (field, error, tolerance) in figures {
        let rank = if error.abs() > *tolerance { 0 } else { 2 - usize::from(error.is_nan()) };
        ranks.entry(*field).and_modify(|worst| *worst = rank.min(*worst)).or_insert(rank);
    }
    let results = ["differs from the lab's measurement in", "does not report", "is right in"].into_iter().enumerate();
    let results = results.filter_map(|(rank, result)| {
        let fields: Vec<&str> = ranks.keys().copied().filter(|field| ranks[field] == rank).collect();
        (!fields.is_empty()).then(|| format!("{result} {}", fields.join(", ")))
    });
    format!("The nodes' {kind} {}.", results.collect::<Vec<_>>().join("; it "))
}

impl Observation {
    /// Fails if the nodes do not start.
    pub(super) fn new(
        mut bench: Bench,
        probes: impl Iterator<Item = Probe>,
        driver: Driver<'_>,
    ) -> Result<Self, String> {
        let samples = bench.probe(probes.collect());
        let (settings, history, trace) = driver(bench)?;
        let mut view = View::new(&settings, &history, &trace);
        view.has_recovery_option = false;
        let Diagnosis { judgement, diagnostics } = diagnose(&view);
        let this = Self { settings, history, trace, judgement, diagnostics, samples: samples.try_iter().collect() };
        this.mistake().filter(|_| this.trace.main_until_us == 0).map_or(Ok(this), Err)
    }

    /// The worst failure that a checker has found.
    pub(super) fn failure(&self) -> Option<&Diagnostic> {
        // A run that consists of probes has no operations to judge.
        let is_judged = |found: &&Diagnostic| found.checker == "protocol" || !self.history.ops.is_empty();
        self.findings().filter(is_judged).find(|found| found.validity != Validity::Valid)
    }

    /// The worst thing that the nodes did wrong, if any.
    pub(super) fn mistake(&self) -> Option<String> {
        let rejected = self.samples.iter().find(|sample| sample.probe.at_us != Micros::MAX && is_rejected(sample));
        let rejected = rejected
            .map(|Sample { probe, reply, .. }| format!("n{} rejected {}: {}.", probe.node, probe.kind, reply["text"]));
        self.failure().map(Diagnostic::scoped).or(rejected).map(|text| printable(&text))
    }

    /// For [`audit`], compares a field of each node with the lab's figure and tolerance, where the lab has one.
    pub(super) fn compare(
        &self,
        kind: &'static str,
        field: &'static str,
        measured: impl Fn(usize) -> Option<(f64, f64)>,
    ) -> Vec<(&'static str, f64, f64)> {
        let compare =
            |(node, reported): (usize, f64)| measured(node).map(|(lab, tolerance)| (field, reported - lab, tolerance));
        self.reported(kind, field).enumerate().filter_map(compare).collect()
    }

    /// Compares the fields in which each node reports its writes, its messages and their ratio.
    pub(super) fn compare_cost(
        &self,
        kind: &'static str,
        fields: [&'static str; 3],
        writes: impl Fn(usize) -> usize,
    ) -> Vec<(&'static str, f64, f64)> {
        let mut sent = vec![0.0; self.settings.seats() + Service::ALL.len()];
        self.trace.messages.iter().for_each(|message| sent[message.from as usize] += 1.0);
        let per = |node: usize, count: f64| {
            (count > 0.0).then(|| (sent[node] / count, MESSAGE_TOLERANCE * sent[node] / count + ROUNDING_TOLERANCE))
        };
        [
            self.compare(kind, fields[0], |node| Some((writes(node) as f64, 0.0))),
            self.compare(kind, fields[1], |node| per(node, 1.0)),
            self.compare(kind, fields[2], |node| per(node, writes(node) as f64)),
        ]
        .concat()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.findings().filter(|finding| finding.only_warns()).map(Diagnostic::scoped).collect()
    }

    fn findings(&self) -> impl Iterator<Item = &Diagnostic> {
        let is_ignored = |finding: &Diagnostic| self.settings.ignore.iter().any(|name| name == finding.checker);
        self.diagnostics.iter().filter(move |finding| !finding.follows && !is_ignored(finding))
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
