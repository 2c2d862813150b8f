//! What does a partition do to the key-value store?
//!
//! Writes and reads are probes, because `bench_write` does not return the timestamp that the workload's checkers need.
//! Each write's value is its number, so a higher value is a newer one. The lab polls with `txn`, which `bench_stats`
//! does not count as a read. A node without `txn` is polled with `kv_read`, one key at a time, and gets strings as keys
//! and values.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use serde_json::{Value, json};

use super::answer::{Answer, row};
use super::observation::{
    CostFields, Deviation, Driver, Measurement, NO_SUCH_KEY, Observation, audit, elapsed_ms, final_probes,
    operation_times, polls, require, supports,
};
use super::slowest::Slowest;
use crate::bench::{Bench, Probe, Sample};
use crate::check::figures::quantiles;
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet, fault_lanes, in_seconds};
use crate::report::text::{ms, percent, ratio, share};
use crate::settings::{Planned, Scheduled, Settings};

const KEYS: usize = 20;
/// How far the nodes' estimates may be from the lab's figures.
const MEDIAN_TOLERANCE_MS: f64 = 1_000.0;
const MAX_TOLERANCE_MS: f64 = 1_500.0;
const STALE_TOLERANCE: f64 = 0.15;

/// The figures of a run, according to the lab or to the nodes.
#[derive(Debug)]
pub(super) struct Figures {
    /// The median and the longest time from a write until convergence.
    pub median_ms: f64,
    pub max_ms: f64,
    pub messages_per_write: f64,
    pub stale_share: f64,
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
    let written = json!({"type": "bench_write_ok", "in_reply_to": 1}).to_string();
    require(settings, driver, "bench_write", &json!({"key": zero, "value": zero}), &written)?;

    let found = json!({"type": "kv_read_ok", "in_reply_to": 1, "value": zero});
    let missing = json!({"type": "error", "in_reply_to": 1, "code": NO_SUCH_KEY});
    require(
        settings,
        driver,
        "kv_read",
        &json!({"key": zero}),
        &format!("{found}\nIf the key has no value: {missing}"),
    )?;

    let mut runs = [observe(settings, has_txn, driver)?, observe(&partitioned(settings), has_txn, driver)?];
    for run in &mut runs {
        run.slowest_write = slowest_write(run).and_then(|slowest| slowest.example(run));
    }

    let columns = runs.each_ref().map(|run| Compared { lab: Figures::observed(run), nodes: Figures::reported(run) });
    let [Compared { lab: calm, .. }, Compared { lab: split, .. }] = &columns;
    let passed = calm.max_ms.is_finite() && split.max_ms.is_finite();

    let line = |name: &str, cell: fn(&Figures) -> String| {
        let cells = columns.iter().flat_map(|run| [cell(&run.lab), cell(&run.nodes)]);
        std::iter::once(name.to_owned()).chain(cells).collect()
    };
    Ok(Answer {
        table: vec![
            row(&["", "calm: lab", "calm: nodes", "split: lab", "split: nodes"]),
            line("convergence, median (bench_stats)", |figures| ms(figures.median_ms)),
            line("convergence, max (bench_stats)", |figures| ms(figures.max_ms)),
            line("messages per write (bench_report)", |figures| ratio(figures.messages_per_write)),
            line("stale reads (bench_stats)", |figures| percent(figures.stale_share)),
        ],
        verdict: format!(
            "{}With the partition, {} of the reads were stale instead of {}, and the slowest write took {} to converge{}. \
             Every write was accepted, {}.",
            if passed { "" } else { "No. " },
            percent(split.stale_share),
            percent(calm.stale_share),
            if split.max_ms.is_finite() { ms(split.max_ms) } else { "longer than the run".to_owned() },
            if calm.max_ms.is_finite() { format!(" instead of {}", ms(calm.max_ms)) } else { String::new() },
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
        add("convergence_ms_median", nodes.median_ms - lab.median_ms, MEDIAN_TOLERANCE_MS);
        add("convergence_ms_max", nodes.max_ms - lab.max_ms, MAX_TOLERANCE_MS);
        if has_txn {
            add("stale_reads", nodes.stale_share - lab.stale_share, STALE_TOLERANCE);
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
            if lab.max_ms.is_finite() {
                figures.extend(run.compare(kind, "keys_stored", |_| Some(Measurement::exact(keys))));
            }
        }
    }

    let mut audits = vec![audit("bench_stats", &stats), audit("bench_report", &report)];
    if !has_txn {
        audits.push(
            "Without txn, the lab polls with kv_read: its times are coarser, and it cannot check stale_reads.".into(),
        );
    }
    audits
}

/// Splits the cluster in halves, except for the first and the last tenth of the load.
pub(super) fn partitioned(settings: &Settings) -> Settings {
    let at = |tenths: u64, what| Scheduled { at_us: tenths * settings.time_limit_us / 10, what };
    let mut split = settings.clone();
    split.faults.schedule = vec![at(1, Planned::Isolate((0..settings.nodes / 2).collect())), at(9, Planned::Heal)];
    split
}

pub(super) fn observe(settings: &Settings, has_txn: bool, driver: Driver<'_>) -> Result<Observation, String> {
    let mut rng = XorShiftRng::seed_from_u64(settings.seed);
    let encode = |number| encode(number, has_txn);
    let mut operations = Vec::new();
    for (index, at_us) in operation_times(settings).enumerate() {
        let node = rng.random_range(0..settings.nodes);
        let key = encode(rng.random_range(0..KEYS));
        let (kind, fields) = match index % 2 {
            0 => ("bench_write", json!({"key": key, "value": encode(index)})),
            _ => ("kv_read", json!({"key": key})),
        };
        operations.push(Probe { at_us, node, is_poll: false, kind, fields });
    }

    let read_all = json!({"txn": (0..KEYS).map(|key| json!(["r", key, null])).collect::<Vec<_>>()});
    let reports = ["bench_report", "bench_stats"].into_iter().flat_map(|kind| final_probes(settings, kind));
    let polls = polls(settings, "txn", read_all).enumerate().map(|(turn, poll)| {
        if has_txn {
            return poll;
        }
        let round = turn / settings.nodes;
        Probe { kind: "kv_read", fields: json!({"key": encode(round % KEYS)}), ..poll }
    });
    let probes = operations.into_iter().chain(polls).chain(reports);

    // The workload gets no keys, because the nodes would count its final reads.
    Observation::new(Bench::repeating(Settings { keys: 0, ..settings.clone() }, Vec::new()), probes, driver)
}

impl Figures {
    pub(super) fn observed(run: &Observation) -> Self {
        let times = quantiles(convergence(run).into_iter().map(|(_, ms)| ms).collect());
        Self {
            median_ms: times.median,
            max_ms: times.max,
            messages_per_write: run.trace.net.peer_sent as f64 / times.count as f64,
            stale_share: stale_share(&reads(run)),
        }
    }

    pub(super) fn reported(run: &Observation) -> Self {
        let total = |kind, field| run.reported(kind, field).sum::<f64>();
        // A node without writes reports 0.
        let times = |field| {
            let times = quantiles(run.reported("bench_stats", field).filter(|ms| *ms > 0.0).collect());
            let is_reported_by_all = !total("bench_stats", field).is_nan();
            is_reported_by_all.then_some(times)
        };
        Self {
            median_ms: times("convergence_ms_median").map_or(f64::NAN, |times| times.median),
            max_ms: times("convergence_ms_max").map_or(f64::NAN, |times| times.max),
            messages_per_write: total("bench_report", "total_gossip_msgs") / total("bench_report", "total_writes"),
            stale_share: total("bench_stats", "stale_reads") / total("bench_stats", "reads"),
        }
    }
}

fn encode(number: usize, has_txn: bool) -> Value {
    if has_txn { json!(number) } else { json!(number.to_string()) }
}

fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn key(operation: &Sample) -> usize {
    number(&operation.probe.fields["key"]).unwrap_or(0) as usize
}

/// The value that a poll returned for a key, if it read that key.
fn polled(poll: &Sample, wanted: usize) -> Option<&Value> {
    match poll.probe.kind {
        "txn" => Some(&poll.reply["txn"][wanted]),
        _ => (key(poll) == wanted).then(|| &poll.reply["value"]),
    }
}

/// A write, with the polls that show its convergence.
struct Converged<'a> {
    write: &'a Sample,
    /// The first round of one poll per node, after the write, that found its key equal everywhere. Empty if none did.
    round: Vec<&'a Sample>,
}

impl Converged<'_> {
    fn milliseconds(&self) -> f64 {
        elapsed_ms(self.write.answered_us, self.round.iter().map(|poll| poll.answered_us).max())
    }
}

/// Each write's time in seconds, and the milliseconds until all nodes returned the same value for its key.
fn convergence(run: &Observation) -> Vec<(f64, f64)> {
    let point = |converged: Converged<'_>| (run.trace.seconds(converged.write.answered_us), converged.milliseconds());
    converged_writes(run).into_iter().map(point).collect()
}

/// The write that took longest, of those that converged.
fn slowest_write(run: &Observation) -> Option<Slowest<'_>> {
    let converged = converged_writes(run).into_iter().filter(|converged| !converged.round.is_empty());
    let slowest = converged.max_by(|a, b| a.milliseconds().total_cmp(&b.milliseconds()))?;
    let Converged { write, ref round } = slowest;

    // The last node is the one that returned another value most recently.
    let key = key(write);
    let agreed = polled(round[0], key);
    let differs = |poll: &&Sample| {
        poll.probe.is_poll
            && poll.sent_us < round[0].sent_us
            && polled(poll, key).is_some_and(|value| Some(value) != agreed)
    };
    let outdated = run.samples(round[0].probe.kind).filter(differs).last();
    let poll = round.iter().find(|poll| outdated.is_none_or(|outdated| outdated.probe.node == poll.probe.node))?;

    let text = format!(
        "The slowest write went to key {key} at n{}. All nodes agreed on that key after {}, and n{} was the last.",
        write.probe.node,
        ms(slowest.milliseconds()),
        poll.probe.node
    );
    Some(Slowest { kind: "bench_write", node: write.probe.node, sent_us: write.sent_us, poll, text })
}

fn converged_writes(run: &Observation) -> Vec<Converged<'_>> {
    let mut polls: Vec<&Sample> =
        run.samples("txn").chain(run.samples("kv_read")).filter(|sample| sample.probe.is_poll).collect();
    polls.sort_by_key(|poll| poll.probe.at_us);

    // For each key, the rounds of one poll per node that found it equal everywhere.
    let equal: [Vec<&[&Sample]>; KEYS] = std::array::from_fn(|key| {
        let is_equal = |round: &&[&Sample]| {
            polled(round[0], key).is_some_and(|first| round.iter().all(|poll| polled(poll, key) == Some(first)))
        };
        polls.chunks_exact(run.settings.nodes).filter(is_equal).collect()
    });

    let mut writes = Vec::new();
    for write in run.samples("bench_write") {
        let rounds = &equal[key(write)];
        let round = rounds.get(rounds.partition_point(|round| round[0].sent_us <= write.answered_us));
        writes.push(Converged { write, round: round.map_or_default(|round| round.to_vec()) });
    }
    writes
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
            newest[key(write)] = number(&write.probe.fields["value"]);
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
        let mut writes = convergence(run);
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
        "Top: one mark per write. A key that is written during the partition converges only after the heal. \
             Bottom: the reads in each second that missed an acknowledged write.",
    )
    .lanes(fault_lanes(&split.trace))
    .panel(marks.into_iter().fold(Panel::new(Axis::up_to("convergence of a write, ms", slowest)), Panel::layer))
    .panel(stale)
}
