//! What does a partition do to the key-value store?
//!
//! Writes and reads are probes, because `bench_write` does not return the timestamp that the workload's checkers need.
//! Each write's value is its number, so a higher value is a newer one. The lab polls with `txn`, which `bench_stats`
//! does not count as a read. A node without `txn` is polled with `kv_read`, one key at a time, and gets strings as keys
//! and values.

mod convergence;
mod polling;
mod requests;

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use serde_json::{Value, json};

use super::answer::{Answer, row};
use super::bounds::{BOUND_NOTE, Bounds};
use super::observation::{
    CostFields, Deviation, Driver, Measurement, NO_SUCH_KEY, Observation, audit, final_probes, operation_times, polls,
    require, supports,
};
use super::slowest::Slowest;
use crate::bench::{Bench, Probe, Sample, Steering};
use crate::check::figures::quantiles;
use crate::judgement::Quantiles;
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet, fault_lanes, in_seconds};
use crate::report::text::{percent, ratio, share};
use crate::settings::{Micros, Planned, Scheduled, Settings};
use convergence::{Write, writes};
use polling::OutdatedFirst;
use requests::{KEYS, encode, key, number, written};

/// How far the lab's figures may lie outside the bounds that the nodes report.
const MEDIAN_TOLERANCE_MS: f64 = 1_000.0;
const MAX_TOLERANCE_MS: f64 = 1_500.0;
const STALE_TOLERANCE: f64 = 0.15;

/// The figures of a run, according to the lab or to the nodes.
#[derive(Debug)]
pub(super) struct Figures {
    /// The median and the longest time from a write until convergence.
    pub median: Bounds,
    pub max: Bounds,
    pub messages_per_write: f64,
    pub stale_share: f64,
    /// The further share of the reads that may have been stale.
    pub unjudged_share: f64,
}

/// Both views of one run.
struct Compared {
    lab: Figures,
    nodes: Figures,
}

/// A read that is not a poll.
struct Read {
    at_s: f64,
    /// Whether the read missed a write that had been acknowledged before it was sent.
    is_stale: bool,
}

pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    let has_txn = supports(settings, driver, "txn", json!({"txn": [["r", 0, null]]}))?;
    let zero = encode(0, has_txn);
    let acknowledged = json!({"type": "bench_write_ok", "in_reply_to": 1}).to_string();
    require(settings, driver, "bench_write", &json!({"key": zero, "value": zero}), &acknowledged)?;

    let found = json!({"type": "kv_read_ok", "in_reply_to": 1, "value": zero});
    let missing = json!({"type": "error", "in_reply_to": 1, "code": NO_SUCH_KEY});
    require(
        settings,
        driver,
        "kv_read",
        &json!({"key": zero}),
        &format!("{found}\nIf the key has no value: {missing}"),
    )?;

    let observe = |settings: &Settings| observe(settings, operation_times(settings), has_txn, driver);
    let mut runs = [observe(settings)?, observe(&partitioned(settings))?];
    for run in &mut runs {
        run.slowest_write = slowest_write(run).and_then(|slowest| slowest.example(run));
    }

    let columns = runs.each_ref().map(|run| Compared { lab: Figures::observed(run), nodes: Figures::reported(run) });
    let [Compared { lab: calm, .. }, Compared { lab: split, .. }] = &columns;
    let passed = calm.has_converged() && split.has_converged();

    let line = |name: &str, cell: fn(&Figures) -> String| {
        let cells = columns.iter().flat_map(|run| [cell(&run.lab), cell(&run.nodes)]);
        std::iter::once(name.to_owned()).chain(cells).collect()
    };
    Ok(Answer {
        table: vec![
            row(&["", "calm: lab", "calm: nodes", "split: lab", "split: nodes"]),
            line("convergence, median (bench_stats)", |figures| figures.median.to_string()),
            line("convergence, max (bench_stats)", |figures| figures.max.to_string()),
            line("messages per write (bench_report)", |figures| ratio(figures.messages_per_write)),
            line("stale reads (bench_stats)", |figures| percent(figures.stale_share)),
            line("unjudged reads (bench_stats)", |figures| percent(figures.unjudged_share)),
        ],
        verdict: format!(
            "{}With the partition, {} of the reads were stale instead of {}, and the slowest write took {} to converge{}. \
             Every write was accepted, {}.",
            if passed { "" } else { "No. " },
            percent(split.stale_share),
            percent(calm.stale_share),
            if split.has_converged() { split.max.to_string() } else { "longer than the run".to_owned() },
            if calm.has_converged() { format!(" instead of {}", calm.max) } else { String::new() },
            if passed {
                "and the nodes converged"
            } else {
                "but the nodes did not converge. Resend what a peer has missed, and break ties between writes alike on \
                 all nodes"
            },
        ),
        reason: "Both sides of the partition keep accepting writes, but neither receives the other's until the heal. \
                 Until then, a read is stale whenever the newest write to its key went to the other side. On a calm \
                 network, a read is stale only until that write is gossiped."
            .to_owned(),
        audits: audit_reports(&runs, &columns, has_txn),
        warnings: runs.iter().flat_map(Observation::warnings).collect(),
        passed,
        sheets: vec![sheet(&runs)],
        runs: ["calm", "partitioned"].map(str::to_owned).into_iter().zip(runs).collect(),
    }
    .checked())
}

/// Checks the nodes' replies to `bench_stats` and `bench_report` in all runs.
fn audit_reports(runs: &[Observation], columns: &[Compared], has_txn: bool) -> Vec<String> {
    let mut stats = Vec::new();
    let mut report = Vec::new();
    for (run, Compared { lab, nodes }) in runs.iter().zip(columns) {
        let mut add = |field, error, tolerance| stats.push(Deviation { field, error, tolerance });
        add("confirmed_ms_median", error_of_confirmation(lab.median, nodes.median), MEDIAN_TOLERANCE_MS);
        add("confirmed_ms_max", error_of_confirmation(lab.max, nodes.max), MAX_TOLERANCE_MS);
        if has_txn {
            add("stale_reads", nodes.error_of_stale_reads(lab.stale_share), STALE_TOLERANCE);
        }

        let count = |kind, node| run.samples(kind).filter(|sample| sample.probe.node == node).count();
        stats.extend(
            run.compare("bench_stats", "reads", |node| Some(Measurement::exact(count("kv_read", node) as f64))),
        );

        let keys = run.samples("bench_write").map(key).collect::<BTreeSet<_>>().len() as f64;
        let fields = CostFields { writes: "total_writes", messages: "total_gossip_msgs", ratio: "msgs_per_write" };
        for (kind, figures) in [("bench_stats", &mut stats), ("bench_report", &mut report)] {
            figures.extend(run.compare_cost(kind, &fields, |node| count("bench_write", node)));
            // Only nodes that have converged must store every key.
            if lab.has_converged() {
                figures.extend(run.compare(kind, "keys_stored", |_| Some(Measurement::exact(keys))));
            }
        }
    }

    let mut audits = vec![audit("bench_stats", &stats), audit("bench_report", &report)];
    if columns.iter().any(|Compared { nodes, .. }| nodes.max.is_coarse()) {
        audits.push("The nodes' times are upper bounds, because they include the wait for confirmations.".to_owned());
    }
    if !has_txn {
        audits.push("Without txn, the lab polls with kv_read, so it cannot check stale_reads.".to_owned());
    }
    if columns.iter().any(|Compared { lab, .. }| lab.median.is_coarse() || lab.max.is_coarse()) {
        audits.push(BOUND_NOTE.to_owned());
    }
    audits
}

/// A confirmation can follow the convergence by any time, so only an earlier one is wrong. NaN if none is reported.
pub(super) fn error_of_confirmation(convergence: Bounds, confirmed: Bounds) -> f64 {
    convergence.error_of(confirmed.max_ms).clamp(f64::NEG_INFINITY, 0.0)
}

/// Splits the cluster in halves, except for the first and the last tenth of the load.
pub(super) fn partitioned(settings: &Settings) -> Settings {
    let at = |tenths: u64, what| Scheduled { at_us: tenths * settings.time_limit_us / 10, what };
    let mut split = settings.clone();
    split.faults.schedule = vec![at(1, Planned::Isolate((0..settings.nodes / 2).collect())), at(9, Planned::Heal)];
    split
}

/// Alternates between writes and reads at these times.
pub(super) fn observe(
    settings: &Settings,
    times: impl Iterator<Item = Micros>,
    has_txn: bool,
    driver: Driver<'_>,
) -> Result<Observation, String> {
    let mut rng = XorShiftRng::seed_from_u64(settings.seed);
    let encode = |number| encode(number, has_txn);
    let mut operations = Vec::new();
    for (index, at_us) in times.enumerate() {
        let node = rng.random_range(0..settings.nodes);
        let key = encode(rng.random_range(0..KEYS));
        let (kind, fields) = match index % 2 {
            0 => ("bench_write", json!({"key": key, "value": encode(index)})),
            _ => ("kv_read", json!({"key": key})),
        };
        operations.push(Probe { at_us, node, is_poll: false, kind, fields });
    }

    let read_all = json!({"txn": (0..KEYS).map(|key| json!(["r", key, null])).collect::<Vec<_>>()});
    let (polls, steering): (_, Option<Box<dyn Steering>>) = if has_txn {
        (polls(settings, "txn", read_all), None)
    } else {
        (polls(settings, "kv_read", Value::Null), Some(Box::new(OutdatedFirst::new(settings.nodes))))
    };
    let reports = ["bench_report", "bench_stats"].into_iter().flat_map(|kind| final_probes(settings, kind));
    let probes = operations.into_iter().chain(polls).chain(reports);

    // The workload gets no keys, because the nodes would count its final reads.
    let bench = Bench::repeating(Settings { keys: 0, ..settings.clone() }, Vec::new());
    Observation::steered(bench, probes, steering, driver)
}

impl Figures {
    pub(super) fn observed(run: &Observation) -> Self {
        let writes = writes(run);
        let min = quantiles(writes.iter().map(|write| write.time.min_ms).collect());
        let max = quantiles(writes.iter().map(|write| write.time.max_ms).collect());
        Self {
            median: Bounds { min_ms: min.median, max_ms: max.median },
            max: Bounds { min_ms: min.max, max_ms: max.max },
            messages_per_write: run.trace.net.peer_sent as f64 / writes.len() as f64,
            stale_share: stale_share(&reads(run)),
            unjudged_share: 0.0,
        }
    }

    pub(super) fn reported(run: &Observation) -> Self {
        let total = |kind, field| run.reported(kind, field).sum::<f64>();
        // A node without writes reports 0.
        let confirmed = |field, pick: fn(Quantiles) -> f64| {
            let times = quantiles(run.reported("bench_stats", field).filter(|ms| *ms > 0.0).collect());
            let is_reported_by_all = !total("bench_stats", field).is_nan();
            Bounds { min_ms: 0.0, max_ms: if is_reported_by_all { pick(times) } else { f64::NAN } }
        };
        Self {
            median: confirmed("confirmed_ms_median", |times| times.median),
            max: confirmed("confirmed_ms_max", |times| times.max),
            messages_per_write: total("bench_report", "total_gossip_msgs") / total("bench_report", "total_writes"),
            stale_share: total("bench_stats", "stale_reads") / total("bench_stats", "reads"),
            unjudged_share: total("bench_stats", "unjudged_reads") / total("bench_stats", "reads"),
        }
    }

    /// How far the nodes' range of stale reads is from the true share. A node need not report unjudged reads.
    pub(super) fn error_of_stale_reads(&self, true_share: f64) -> f64 {
        let error = self.stale_share - true_share;
        if error < 0.0 { (error + self.unjudged_share.max(0.0)).min(0.0) } else { error }
    }

    fn has_converged(&self) -> bool {
        self.max.max_ms.is_finite()
    }
}

/// The write that took longest, of those that converged.
fn slowest_write(run: &Observation) -> Option<Slowest<'_>> {
    let converged = writes(run).into_iter().filter(|write| write.last_poll.is_some());
    let Write { request, time, last_poll } = converged.max_by(|a, b| a.time.max_ms.total_cmp(&b.time.max_ms))?;
    let poll = last_poll?;

    let text = format!(
        "The slowest write went to key {} at n{}. It converged after {time}, and n{} was the last to show that.",
        key(request),
        request.probe.node,
        poll.probe.node
    );
    Some(Slowest { kind: "bench_write", node: request.probe.node, sent_us: request.sent_us, poll, text })
}

/// The reads in the order in which they were sent.
fn reads(run: &Observation) -> Vec<Read> {
    let mut reads: Vec<&Sample> = run.samples("kv_read").filter(|read| !read.probe.is_poll).collect();
    reads.sort_by_key(|read| read.sent_us);

    let mut writes = run.samples("bench_write").peekable();
    let mut newest = [None; KEYS];
    let mut judged = Vec::new();
    for read in reads {
        while let Some(write) = writes.next_if(|write| write.answered_us < read.sent_us) {
            newest[key(write)] = written(write);
        }
        let is_stale = number(&read.reply["value"]) < newest[key(read)];
        judged.push(Read { at_s: run.trace.seconds(read.sent_us), is_stale });
    }
    judged
}

fn stale_share(reads: &[Read]) -> f64 {
    share(reads.iter().filter(|read| read.is_stale).count(), reads.len())
}

fn sheet([calm, split]: &[Observation; 2]) -> Sheet {
    let end = in_seconds(split.settings.time_limit_us);
    let mut slowest = 1.0;
    let mut marks = Vec::new();
    let mut stale = Panel::new(Axis::linear("stale reads, %", 0.0, 100.0)).height(160);
    for (run, name, colour) in [(calm, "calm", Colour::Blue), (split, "partitioned", Colour::Orange)] {
        let point = |write: &Write<'_>| (run.trace.seconds(write.request.answered_us), write.time.max_ms);
        let mut writes: Vec<_> = writes(run).iter().map(point).collect();
        writes.retain(|(_, ms)| ms.is_finite());
        slowest = writes.iter().map(|(_, ms)| *ms).fold(slowest, f64::max);
        marks.push(Layer::marks(writes, colour).opacity(0.6).named(name));

        let reads = reads(run);
        let seconds = reads.chunk_by(|a, b| a.at_s as u64 == b.at_s as u64);
        let mut shares: Vec<_> = seconds.map(|reads| (reads[0].at_s.floor(), 100.0 * stale_share(reads))).collect();
        shares.extend(shares.last().map(|(_, share)| (end, *share)));
        stale = stale.layer(Layer::steps(&shares, colour));
    }

    Sheet::new(
        "kv",
        "The same operations, calm and partitioned",
        Axis::linear("seconds since clients started", 0.0, end),
    )
    .caption(
        "Top: one mark per write, at the poll that found it converged. A key that is written during the partition \
         converges only after the heal. Bottom: the reads in each second that missed an acknowledged write.",
    )
    .lanes(fault_lanes(&split.trace))
    .panel(marks.into_iter().fold(Panel::new(Axis::up_to("convergence of a write, ms", slowest)), Panel::layer))
    .panel(stale)
}
