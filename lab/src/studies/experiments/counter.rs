//! How fast do the nodes agree after random increments?

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use serde_json::Value;

use super::answer::{Answer, row};
use super::observation::{Driver, Observation, elapsed_ms, final_probes, operation_times, polls};
use crate::bench::{Bench, Sample};
use crate::history::{Call, Op};
use crate::recording::Request;
use crate::report::plot::{Axis, Colour, Layer, Moment, Panel, Sheet};
use crate::report::text::{grouped, ms, plural};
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
    pub observed_ms: f64,
    /// Until every node knew that all others had its increments.
    pub reported_ms: f64,
}

pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    let run = observe(settings, driver)?;
    let figures = Figures::of(&run);
    let passed = figures.observed_ms < LIMIT_MS;
    let lowest = run.reported("gossip_status", "local_value").fold(f64::INFINITY, f64::min);
    Ok(Answer {
        table: vec![
            row(&["", "lab", "nodes (gossip_status)"]),
            row(&["final value", &grouped(figures.total as f64), &grouped(lowest)]),
            row(&["convergence after the last increment", &ms(figures.observed_ms), &ms(figures.reported_ms)]),
        ],
        verdict: format!(
            "The nodes agreed {} after the last of {}, {} the limit of {}.",
            ms(figures.observed_ms),
            plural(figures.increments, "increment"),
            if passed { "within" } else { "over" },
            ms(LIMIT_MS),
        ),
        passed,
        sheets: vec![sheet(&run, &figures)],
    })
}

pub(super) fn observe(settings: &Settings, driver: Driver<'_>) -> Result<Observation, String> {
    let mut rng = XorShiftRng::seed_from_u64(settings.seed);
    let increment = |at_us| {
        let node = rng.random_range(0..settings.nodes);
        Request { at_us, client: node, node, call: Call::Increment(rng.random_range(1..=MAX_DELTA)) }
    };
    let bench = Bench::repeating(settings.clone(), operation_times(settings).map(increment).collect());
    let probes = polls(settings, "read", Value::Null).chain(final_probes(settings, "gossip_status"));
    Observation::new(bench, probes, driver)?.valid()
}

impl Figures {
    pub(super) fn of(run: &Observation) -> Self {
        let (mut increments, mut total, mut last_by_node) = (0, 0, vec![0; run.settings.nodes]);
        for Op { call, node, completed_us, .. } in run.history.ops.iter().filter(|op| op.answer().is_some()) {
            if let Call::Increment(delta) = call {
                (increments, total, last_by_node[*node]) = (increments + 1, total + delta, *completed_us);
            }
        }
        let last_increment_us = last_by_node.iter().copied().max().unwrap_or(0);
        let observed = reads_by_node(run).into_iter().map(|polls| {
            let complete = polls.iter().find(|poll| poll.reply["value"] == total);
            elapsed_ms(last_increment_us, complete.map(|poll| poll.answered_us))
        });
        // Each node measures from its own last increment.
        let reported = run.samples("gossip_status").map(|Sample { probe, reply, .. }| {
            let known_us = reply["convergence_ms"].as_u64().map(|ms| last_by_node[probe.node] + ms * 1_000);
            elapsed_ms(last_increment_us, known_us)
        });
        let (observed_ms, reported_ms) = (observed.fold(0.0, f64::max), reported.fold(0.0, f64::max));
        Self { increments, total, last_increment_us, observed_ms, reported_ms }
    }
}

fn reads_by_node(run: &Observation) -> Vec<Vec<&Sample>> {
    let mut nodes = vec![Vec::new(); run.settings.nodes];
    run.samples("read").for_each(|sample| nodes[sample.probe.node].push(sample));
    nodes
}

fn sheet(run: &Observation, figures: &Figures) -> Sheet {
    let until_ms = 1.1 * figures.reported_ms.max(LIMIT_MS);
    let point = |poll: &&Sample| {
        let at_ms = (poll.answered_us as f64 - figures.last_increment_us as f64) / 1e3;
        let missing = figures.total - poll.reply["value"].as_i64()?;
        (-PLOT_LEAD_MS..=until_ms).contains(&at_ms).then_some((at_ms, missing as f64))
    };
    let lines: Vec<Vec<_>> = reads_by_node(run).iter().map(|polls| polls.iter().filter_map(point).collect()).collect();
    let highest = lines.iter().flatten().map(|(_, missing)| *missing).fold(1.0, f64::max);
    let layers = lines.iter().zip(Colour::SERIES.into_iter().cycle()).map(|(line, colour)| Layer::steps(line, colour));
    let moments =
        [(0.0, "last increment"), (figures.observed_ms, "equal"), (figures.reported_ms, "known"), (LIMIT_MS, "limit")];
    let moments = moments.into_iter().filter(|(at, _)| *at <= until_ms);
    Sheet::new("counter", "The counter converges", Axis::linear("ms after the last increment", -PLOT_LEAD_MS, until_ms))
        .caption(
            "One line per node; each step is an increment or a gossip message. The nodes are equal when all lines \
             reach zero, and know it once they have heard from each other.",
        )
        .moments(moments.map(|(at, label)| Moment { at, label: label.to_owned() }).collect())
        .panel(layers.fold(Panel::new(Axis::up_to("distance from the final value", highest)), Panel::layer))
}
