//! How fast do the nodes agree after random increments?

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use serde_json::Value;

use super::answer::{Answer, row};
use super::bounds::{BOUND_NOTE, Bounds};
use super::observation::{
    Deviation, Driver, Measurement, Observation, audit, elapsed_ms, final_probes, operation_times, poll_round_ms, polls,
};
use super::slowest::Slowest;
use crate::bench::{Bench, Sample};
use crate::history::{Call, Op};
use crate::recording::Request;
use crate::report::plot::{Axis, Colour, Layer, Moment, Panel, Sheet, in_seconds};
use crate::report::text::{grouped, ms, plural, ratio};
use crate::settings::{Micros, Settings};

const LIMIT_MS: f64 = 1_000.0;
const MAX_DELTA: i64 = 10;
/// The plot starts this long before the last increment.
const PLOT_LEAD_MS: f64 = 500.0;

/// The times are from the last increment.
pub(super) struct Figures {
    pub increments: usize,
    total: i64,
    last_increment_us: Micros,
    /// Until every node returned the total.
    pub observed: Bounds,
    /// Until every node knew that all others had its increments.
    pub reported_ms: f64,
}

pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    let mut run = observe(settings, operation_times(settings), driver)?;
    run.slowest_write = slowest_increment(&run).and_then(|slowest| slowest.example(&run));
    let figures = Figures::of(&run);
    let passed = figures.observed.max_ms < LIMIT_MS;

    let error = |value: f64| (value - figures.total as f64).abs();
    let furthest = run.reported("gossip_status", "local_value").max_by(|a, b| error(*a).total_cmp(&error(*b)));
    let furthest = furthest.unwrap_or(f64::NAN);

    let delay_ms = settings.latency_us as f64 / 1e3;
    let sent = run.trace.messages.partition_point(|message| message.sent_us <= figures.last_increment_us);
    let per_second = sent as f64 / settings.nodes as f64 / in_seconds(settings.time_limit_us);
    let remedy = " To agree sooner, gossip more often or to more peers; the built-in node has --gossip-interval-ms \
                  and --fanout. No setting beats the network's delay.";

    Ok(Answer {
        table: vec![
            row(&["", "lab", "nodes (gossip_status)"]),
            row(&["final value", &grouped(figures.total as f64), &grouped(furthest)]),
            row(&["convergence after the last increment", &figures.observed.to_string(), &ms(figures.reported_ms)]),
        ],
        verdict: format!(
            "The nodes agreed {} after the last of {}, {} the limit of {}.{}",
            figures.observed,
            plural(figures.increments, "increment"),
            if passed { "within" } else { "over" },
            ms(LIMIT_MS),
            if passed { "" } else { remedy },
        ),
        reason: format!(
            "The nodes agree once the last increments have reached all of them. At each hop, an increment waits for \
             the next message and then travels for {}. Each node sent {} messages per second, which determines that \
             wait.",
            ms(delay_ms),
            ratio(per_second)
        ),
        audits: audit_gossip_status(&run, &figures),
        warnings: run.warnings(),
        passed,
        sheets: vec![sheet(&run, &figures)],
        runs: vec![("calm".to_owned(), run)],
    }
    .checked())
}

pub(super) fn audit_gossip_status(run: &Observation, figures: &Figures) -> Vec<String> {
    let reads = reads_by_node(run);
    let last_read = |node: usize| reads[node].last()?.reply["value"].as_f64().map(Measurement::exact);
    let mut audited = run.compare("gossip_status", "local_value", last_read);

    // No node can know of convergence before it happens, which the lab sees up to one round of polls late.
    let late_ms = figures.reported_ms - figures.observed.max_ms;
    // The news has to travel back, which may take as long again.
    let tolerance = if late_ms < 0.0 { 2.0 * poll_round_ms(&run.settings) } else { figures.observed.max_ms };
    if figures.observed.max_ms.is_finite() {
        audited.push(Deviation { field: "convergence_ms", error: late_ms, tolerance });
    }

    let mut audits =
        vec![audit("gossip_status", &audited), "The lab cannot observe gossip_rounds and peers_synced.".to_owned()];
    if late_ms > 0.0 {
        audits.push("A node's time also includes the wait for acknowledgements.".to_owned());
    }
    if figures.observed.is_coarse() {
        audits.push(BOUND_NOTE.to_owned());
    }
    audits
}

/// Makes an increment at each of these times.
pub(super) fn observe(
    settings: &Settings,
    times: impl Iterator<Item = Micros>,
    driver: Driver<'_>,
) -> Result<Observation, String> {
    let mut rng = XorShiftRng::seed_from_u64(settings.seed);
    let mut increments = Vec::new();
    for at_us in times {
        let node = rng.random_range(0..settings.nodes);
        let delta = rng.random_range(1..=MAX_DELTA);
        increments.push(Request { at_us, client: node, node, call: Call::Increment(delta) });
    }

    let bench = Bench::repeating(settings.clone(), increments);
    let probes = polls(settings, "read", Value::Null).chain(final_probes(settings, "gossip_status"));
    Observation::new(bench, probes, driver)
}

impl Figures {
    pub(super) fn of(run: &Observation) -> Self {
        let mut increments = 0;
        let mut total = 0;
        let mut last_by_node = vec![0; run.settings.nodes];
        for Op { call, node, completed_us, .. } in run.history.ops.iter().filter(|op| op.answer().is_some()) {
            if let Call::Increment(delta) = call {
                increments += 1;
                total += delta;
                last_by_node[*node] = *completed_us;
            }
        }
        let last_increment_us = last_by_node.iter().copied().max().unwrap_or(0);

        let mut observed = Bounds::exact(0.0);
        for polls in reads_by_node(run) {
            let incomplete = polls.iter().take_while(|poll| poll.reply["value"] != total).count();
            if let Some(poll) = polls[..incomplete].last() {
                observed.min_ms = observed.min_ms.max(elapsed_ms(last_increment_us, Some(poll.sent_us)));
            }
            let complete_us = polls.get(incomplete).map(|poll| poll.answered_us);
            observed.max_ms = observed.max_ms.max(elapsed_ms(last_increment_us, complete_us));
        }

        // Each node measures from its own last increment.
        let reported = run.reported("gossip_status", "convergence_ms").zip(last_by_node);
        let reported = reported.map(|(ms, last_us)| ms - elapsed_ms(last_us, Some(last_increment_us)));

        let reported_ms = reported.fold(f64::NAN, f64::max);
        Self { increments, total, last_increment_us, observed, reported_ms }
    }
}

/// The increment after which it took longest until every node returned at least the sum of the increments so far.
fn slowest_increment(run: &Observation) -> Option<Slowest<'_>> {
    let reads = reads_by_node(run);
    let mut sum = 0;
    let mut candidates = Vec::new();
    for op in run.history.ops.iter().filter(|op| op.answer().is_some()) {
        let Call::Increment(delta) = op.call else { continue };
        sum += delta;

        let first_with_sum = |node: usize| {
            let later = &reads[node][reads[node].partition_point(|poll| poll.sent_us < op.completed_us)..];
            later.iter().copied().find(|poll| poll.reply["value"].as_i64() >= Some(sum))
        };
        let polls: Option<Vec<&Sample>> = (0..reads.len()).map(first_with_sum).collect();
        let last = polls?.into_iter().max_by_key(|poll| poll.answered_us)?;
        candidates.push((op, sum, last));
    }

    let (op, sum, poll) = candidates.into_iter().max_by_key(|(op, _, poll)| poll.answered_us - op.completed_us)?;
    let text = format!(
        "The slowest write raised the total to {} at n{}, and n{} returned at least that after {}.",
        grouped(sum as f64),
        op.node,
        poll.probe.node,
        ms(elapsed_ms(op.completed_us, Some(poll.answered_us)))
    );
    Some(Slowest { kind: "add", node: op.node, sent_us: op.invoked_us, poll, text })
}

fn reads_by_node(run: &Observation) -> Vec<Vec<&Sample>> {
    let mut nodes = vec![Vec::new(); run.settings.nodes];
    for sample in run.samples("read") {
        nodes[sample.probe.node].push(sample);
    }
    nodes
}

fn sheet(run: &Observation, figures: &Figures) -> Sheet {
    let latest_ms = figures.reported_ms.max(figures.observed.max_ms).min(run.settings.recovery_us as f64 / 1e3);
    let until_ms = 1.1 * latest_ms.max(LIMIT_MS);

    let point = |poll: &&Sample| {
        let at_ms = (poll.answered_us as f64 - figures.last_increment_us as f64) / 1e3;
        let missing = figures.total.saturating_sub(poll.reply["value"].as_i64()?);
        (-PLOT_LEAD_MS..=until_ms).contains(&at_ms).then_some((at_ms, missing as f64))
    };
    let lines: Vec<Vec<_>> = reads_by_node(run).iter().map(|polls| polls.iter().filter_map(point).collect()).collect();
    let highest = lines.iter().flatten().map(|(_, missing)| *missing).fold(1.0, f64::max);
    let layers = lines.iter().zip(Colour::SERIES.into_iter().cycle()).map(|(line, colour)| Layer::steps(line, colour));

    let moments = [
        (0.0, "last increment"),
        (figures.observed.max_ms, "equal"),
        (figures.reported_ms, "known"),
        (LIMIT_MS, "limit"),
    ];
    let moments = moments.into_iter().filter(|(at, _)| *at <= until_ms);
    Sheet::new("counter", "The counter converges", Axis::linear("ms after the last increment", -PLOT_LEAD_MS, until_ms))
        .caption(
            "One line per node; each step is an increment or a gossip message. The nodes are equal when all lines \
             reach zero, and know it once they have heard from each other.",
        )
        .moments(moments.map(|(at, label)| Moment { at, label: label.to_owned() }).collect())
        .panel(layers.fold(Panel::new(Axis::up_to("distance from the final value", highest)), Panel::layer))
}
