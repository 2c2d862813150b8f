//! Runs a bench with probes, collects what it observed, and compares that with what the nodes report.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::bench::{Bench, Probe, Sample, Steering};
use crate::check::NOT_SUPPORTED;
use crate::check::view::View;
use crate::diagnostic::{Diagnostic, Example};
use crate::history::History;
use crate::judge::judge_view;
use crate::judgement::{Judgement, Validity};
use crate::report::text::printable;
use crate::report::{Run, sequence};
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
    /// Where the diagram opens if the run has no failure, and no values that the lab can follow.
    pub slowest_write: Option<Example>,
    samples: Vec<Sample>,
}

/// The lab's value of a figure, and how far a node's value may be from it.
pub(super) struct Measurement {
    value: f64,
    tolerance: f64,
}

impl Measurement {
    pub(super) fn exact(value: f64) -> Self {
        Self { value, tolerance: 0.0 }
    }
}

/// How far a reported field is from the lab's measurement.
pub(super) struct Deviation {
    pub field: &'static str,
    /// The reported value minus the lab's; NaN if none is reported.
    pub error: f64,
    pub tolerance: f64,
}

/// Ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Wrong,
    Missing,
    Right,
}

impl Deviation {
    fn grade(&self) -> Grade {
        if self.error.is_nan() {
            Grade::Missing
        } else if self.error.abs() > self.tolerance {
            Grade::Wrong
        } else {
            Grade::Right
        }
    }
}

/// The names of the fields in which a node reports its cost.
pub(super) struct CostFields {
    pub writes: &'static str,
    pub messages: &'static str,
    pub ratio: &'static str,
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
    let run = run_one_request(settings, driver, Micros::MAX, kind, fields)?;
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
    let run = run_one_request(settings, driver, 0, kind, fields.clone())?;
    if !run.samples(kind).all(is_rejected) {
        return Ok(());
    }
    let Some(mistake) = run.mistake() else { return Ok(()) };

    // Any other error comes from a handler that exists, so its author knows the request and the reply.
    let needed = format!("this experiment needs a node that answers `{kind}`. {mistake}");
    if run.samples(kind).any(|sample| sample.reply["code"].as_i64().is_some_and(|code| code != NOT_SUPPORTED)) {
        return Err(needed);
    }

    let mut request = json!({"type": kind, "msg_id": 1});
    for (key, value) in fields.as_object().into_iter().flatten() {
        request[key] = value.clone();
    }
    Err(format!("{needed}\nRequest: {request}\nReply:   {reply}"))
}

/// A run that consists of one request.
fn run_one_request(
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

const TEMPORARILY_UNAVAILABLE: i64 = 11;

fn is_rejected(Sample { reply, .. }: &Sample) -> bool {
    reply["type"] == "error" && reply["code"] != NO_SUCH_KEY
}

/// States whether the figures in the nodes' replies to `kind` are right.
pub(super) fn audit(kind: &str, figures: &[Deviation]) -> String {
    // A field that occurs several times gets its worst grade.
    let mut grades = BTreeMap::new();
    for figure in figures {
        let worst = grades.entry(figure.field).or_insert(Grade::Right);
        *worst = figure.grade().min(*worst);
    }

    let mut results = Vec::new();
    for (grade, result) in [
        (Grade::Wrong, "differs from the lab's measurement in"),
        (Grade::Missing, "does not report"),
        (Grade::Right, "is right in"),
    ] {
        let fields: Vec<&str> = grades.keys().copied().filter(|field| grades[field] == grade).collect();
        if !fields.is_empty() {
            results.push(format!("{result} {}", fields.join(", ")));
        }
    }
    format!("The nodes' {kind} {}.", results.join("; it "))
}

impl Observation {
    /// Fails if the nodes do not start.
    pub(super) fn new(bench: Bench, probes: impl Iterator<Item = Probe>, driver: Driver<'_>) -> Result<Self, String> {
        Self::steered(bench, probes, None, driver)
    }

    /// Like [`Observation::new`], but `steering` sets the fields of the polls.
    pub(super) fn steered(
        mut bench: Bench,
        probes: impl Iterator<Item = Probe>,
        steering: Option<Box<dyn Steering>>,
        driver: Driver<'_>,
    ) -> Result<Self, String> {
        let samples = bench.probe(probes.collect(), steering);
        let (settings, history, trace) = driver(bench)?;

        let mut view = View::new(&settings, &history, &trace);
        view.has_recovery_option = false;
        let judgement = judge_view(&view);
        let run =
            Self { settings, history, trace, judgement, slowest_write: None, samples: samples.try_iter().collect() };

        let has_started = run.trace.main_until_us != 0;
        if !has_started && let Some(mistake) = run.mistake() {
            return Err(mistake);
        }
        Ok(run)
    }

    /// The worst failure that a checker has found.
    pub(super) fn failure(&self) -> Option<&Diagnostic> {
        // A run that consists of probes has no operations to judge.
        let is_judged = |diagnostic: &&Diagnostic| diagnostic.checker == "protocol" || !self.history.ops.is_empty();
        self.findings().filter(is_judged).find(|diagnostic| diagnostic.validity != Validity::Valid)
    }

    /// Whether every failure can follow from values that did not reach all nodes.
    pub(super) fn has_only_missing_values(&self) -> bool {
        let mut failures = self.findings().filter(|finding| finding.validity != Validity::Valid);
        failures.all(|failure| match failure.checker {
            "set-full" | "convergence" => true,
            "final-state" => failure.rule != Diagnostic::SILENT_NODES,
            _ => false,
        })
    }

    /// The worst thing that the nodes did wrong, if any.
    pub(super) fn mistake(&self) -> Option<String> {
        // A node may reject the final probes, and put off a `read`, as one does that has yet to learn the workload.
        let is_put_off =
            |sample: &Sample| sample.probe.kind == "read" && sample.reply["code"] == TEMPORARILY_UNAVAILABLE;
        let may_reject = |sample: &Sample| sample.probe.at_us == Micros::MAX || is_put_off(sample);
        let rejected = self.samples.iter().find(|sample| is_rejected(sample) && !may_reject(sample));
        let rejected = rejected
            .map(|Sample { probe, reply, .. }| format!("n{} rejected {}: {}.", probe.node, probe.kind, reply["text"]));
        self.failure().map(Diagnostic::scoped).or(rejected).map(|text| printable(&text))
    }

    /// For [`audit`], compares a field of each node with the lab's figure and tolerance, where the lab has one.
    pub(super) fn compare(
        &self,
        kind: &'static str,
        field: &'static str,
        measured: impl Fn(usize) -> Option<Measurement>,
    ) -> Vec<Deviation> {
        let compare = |(node, reported): (usize, f64)| {
            let Measurement { value, tolerance } = measured(node)?;
            Some(Deviation { field, error: reported - value, tolerance })
        };
        self.reported(kind, field).enumerate().filter_map(compare).collect()
    }

    /// Compares the fields in which each node reports its writes, its messages and their ratio.
    pub(super) fn compare_cost(
        &self,
        kind: &'static str,
        fields: &CostFields,
        writes: impl Fn(usize) -> usize,
    ) -> Vec<Deviation> {
        let mut sent = vec![0.0; self.settings.seats() + Service::ALL.len()];
        for message in &self.trace.messages {
            sent[message.from as usize] += 1.0;
        }
        let sent_per = |node: usize, count: f64| {
            let tolerance = MESSAGE_TOLERANCE * sent[node] / count + ROUNDING_TOLERANCE;
            (count > 0.0).then(|| Measurement { value: sent[node] / count, tolerance })
        };

        let mut figures = self.compare(kind, fields.writes, |node| Some(Measurement::exact(writes(node) as f64)));
        figures.extend(self.compare(kind, fields.messages, |node| sent_per(node, 1.0)));
        figures.extend(self.compare(kind, fields.ratio, |node| sent_per(node, writes(node) as f64)));
        figures
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.findings().filter(|finding| finding.is_warning).map(Diagnostic::scoped).collect()
    }

    fn findings(&self) -> impl Iterator<Item = &Diagnostic> {
        let is_ignored = |finding: &Diagnostic| self.settings.ignore.iter().any(|name| name == finding.checker);
        self.judgement.findings.iter().filter(move |finding| !finding.follows && !is_ignored(finding))
    }

    /// The section of a page with the run's sequence diagram.
    pub(super) fn diagram(&self) -> String {
        sequence::section(&self.run(), self.failure(), self.slowest_write.as_ref())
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
