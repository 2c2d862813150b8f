//! Runs a bench with probes, and collects what it observed.

use serde_json::Value;

use crate::bench::{Bench, Probe, Sample};
use crate::history::History;
use crate::judge::judge;
use crate::judgement::{Judgement, Validity};
use crate::report::{self, Run};
use crate::settings::{Micros, SECOND, Settings};
use crate::trace::Trace;

/// The time between two polls of any nodes. Each of five nodes is thus polled every 10 ms.
const POLL_INTERVAL_US: Micros = 2_000;
/// Polling ends this long after the load, even if the run continues.
const MAX_POLLED_RECOVERY_US: Micros = 120 * SECOND;
/// The error code for a key without a value.
const NO_SUCH_KEY: u64 = 20;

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
    (0..settings.nodes).map(move |node| Probe { at_us: Micros::MAX, node, kind, fields: Value::Null })
}

/// The same request to each node in turn, during the load and the recovery time.
pub(super) fn polls(settings: &Settings, kind: &'static str, fields: Value) -> impl Iterator<Item = Probe> {
    let until_us = settings.time_limit_us + settings.recovery_us.min(MAX_POLLED_RECOVERY_US);
    let turns = (0..until_us / POLL_INTERVAL_US).zip((0..settings.nodes).cycle());
    turns.map(move |(turn, node)| Probe { at_us: turn * POLL_INTERVAL_US, node, kind, fields: fields.clone() })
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

impl Observation {
    /// Fails if a node violates the protocol or rejects a probe.
    pub(super) fn new(
        mut bench: Bench,
        probes: impl Iterator<Item = Probe>,
        driver: Driver<'_>,
    ) -> Result<Self, String> {
        let samples = bench.probe(probes.collect());
        let (settings, history, trace) = driver(bench)?;
        let judgement = judge(&settings, &history, &trace);
        let this = Self { settings, history, trace, judgement, samples: samples.try_iter().collect() };
        if !this.trace.complaints.is_empty() {
            return Err(report::headline(&this.run()));
        }
        match this.samples.iter().find(|Sample { reply, .. }| reply["type"] == "error" && reply["code"] != NO_SUCH_KEY)
        {
            Some(Sample { probe, reply, .. }) => {
                Err(format!("n{} rejected {}: {}", probe.node, probe.kind, reply["text"]))
            }
            None => Ok(this),
        }
    }

    /// Fails unless the checkers accept the operations, because the figures of a broken run mean nothing.
    pub(super) fn valid(self) -> Result<Self, String> {
        if self.judgement.validity == Validity::Valid { Ok(self) } else { Err(report::headline(&self.run())) }
    }

    pub(super) fn run(&self) -> Run<'_> {
        let Self { settings, history, trace, judgement, .. } = self;
        Run { settings, tuning: None, program: "rumormill", command: "", history, trace, judgement }
    }

    /// The samples of one kind of request, in the order of their replies.
    pub(super) fn samples(&self, kind: &'static str) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| sample.probe.kind == kind)
    }

    /// A numeric field of each reply to one kind of request.
    pub(super) fn reported(&self, kind: &'static str, field: &'static str) -> impl Iterator<Item = f64> {
        self.samples(kind).map(move |sample| sample.reply[field].as_f64().unwrap_or(f64::NAN))
    }
}
