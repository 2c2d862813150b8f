//! Which fanout and interval are best?

use serde_json::json;

use super::answer::{Answer, row};
use super::kv::partitioned;
use super::observation::{Driver, Observation, supports};
use crate::bench::Bench;
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet};
use crate::report::text::{ms, ms_or_none, ratio};
use crate::settings::{Planned, Scheduled, Settings, Tuning};
use crate::studies::sweep::{Cell, Condition, Point, Sweep};
use crate::trace::log::MAX_LOGGED_BYTES;

pub(crate) const FANOUTS: [u8; 4] = [1, 2, 3, 6];
pub(crate) const INTERVALS_MS: [u32; 3] = [50, 100, 200];

/// Measures each setting with and without a partition, on nodes that receive it through `configure`.
pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    if !supports(settings, driver, "configure", json!({"fanout": 1, "gossip_interval_ms": 200}))? {
        return Err("this experiment needs a node that answers `configure`, which has the integers `fanout` and \
                    `gossip_interval_ms`, with `configure_ok`"
            .to_owned());
    }

    let mut points = Vec::new();
    let mut warnings = Vec::new();
    let mut runs = Vec::new();
    let mut bytes = 0;
    for (fanout, interval_ms) in FANOUTS.into_iter().flat_map(|fanout| INTERVALS_MS.map(|ms| (fanout, ms))) {
        for (condition, mut settings) in
            [(Condition::Calm, settings.clone()), (Condition::Partition, partitioned(settings))]
        {
            let tuning = Tuning { fanout: Some(fanout.into()), interval_ms: Some(interval_ms), strategy: None };
            settings.faults.schedule.insert(0, Scheduled { at_us: 0, what: Planned::Configure(None, tuning) });
            let mut bench = Bench::new(settings);
            bench.end_when_converged();
            let run = Observation::new(bench, std::iter::empty(), driver)?;

            let cell = Cell { strategy: "rumor".to_owned(), fanout, interval_ms, condition };
            warnings.extend(run.warnings().into_iter().map(|warning| cell.labelled(&warning)));
            let name = format!("{}, {condition:?}", cell.label()).to_lowercase();
            points.push(Point::of_run(cell, &run.run()));

            bytes += run.trace.net.peer_bytes as usize;
            if bytes <= MAX_LOGGED_BYTES {
                runs.push((name, run));
            } else {
                warnings.push(format!("The messages of {name} are only in its .tsv file, because the report is full."));
            }
        }
    }

    let sweep = Sweep { settings: settings.clone(), seeds: 1, command: String::new(), points, counter: None };
    Ok(Answer { runs, ..answer(&sweep, warnings) })
}

/// Summarizes a sweep of one strategy, with and without partitions.
pub(crate) fn answer(sweep: &Sweep, mut warnings: Vec<String>) -> Answer {
    warnings.extend(sweep.points.iter().find_map(|point| {
        let (_, reason) = point.first_invalid.as_ref()?;
        Some(point.cell.labelled(reason))
    }));

    let cost = |point: &Point| ratio(point.messages_per_op.mean);
    let limit = format!("under {MESSAGES_PER_OP_LIMIT}");
    let mut table = vec![row(&["fanout/ms", "calm: msgs/op", "latency", "partitioned: msgs/op", "catch-up", &limit])];
    for (calm, split) in points(sweep, Condition::Calm).zip(points(sweep, Condition::Partition)) {
        let median = ms_or_none(latency_ms(calm));
        let catch_up = ms_or_none(latency_ms(split));
        let kept = if sweep.keeps_limit(calm) {
            "yes"
        } else if calm.valid < calm.runs || split.valid < split.runs {
            "invalid"
        } else {
            "no"
        };
        table.push(row(&[&calm.cell.label(), &cost(calm), &median, &cost(split), &catch_up, kept]));
    }

    let best = |figure: fn(&Point) -> f64| {
        let kept = points(sweep, Condition::Calm).filter(|point| sweep.keeps_limit(point));
        let point = kept.min_by(|a, b| figure(a).total_cmp(&figure(b)))?;
        let cell = &point.cell;
        let latency = ms_or_none(latency_ms(point));
        Some(format!("fanout {} every {} ms ({latency}, {} msgs/op)", cell.fanout, cell.interval_ms, cost(point)))
    };
    let fastest = best(|point| latency_ms(point).unwrap_or(f64::INFINITY));
    let cheapest = best(|point| point.messages_per_op.mean);
    let passed = fastest.is_some();
    let verdict = match fastest.zip(cheapest) {
        Some((fastest, cheapest)) => {
            format!("Of the settings that stay {limit}, the fastest is {fastest}, and the cheapest is {cheapest}.")
        }
        None => format!(
            "None of these settings delivers every value and stays {limit} messages per operation. Batch the values \
             of an interval into one message, and resend those that a peer has missed."
        ),
    };

    let reason = format!(
        "A node that batches sends fanout messages per interval, so its cost grows with fanout / interval. More peers \
         mean fewer hops, and a shorter interval means less waiting at each. Every hop still takes {} on the network, \
         so each doubling of the cost saves less time.",
        ms(sweep.settings.latency_us as f64 / 1e3)
    );
    let sheets = vec![sheet(sweep, Condition::Calm), sheet(sweep, Condition::Partition)];
    Answer { table, verdict, reason, audits: Vec::new(), warnings, passed, sheets, runs: Vec::new() }
}

fn points(sweep: &Sweep, condition: Condition) -> impl Iterator<Item = &Point> {
    sweep.of(condition).map(|(_, point)| point)
}

/// The median latency. With partitions, that would mostly measure their length, so it is the slowest catch-up instead.
fn latency_ms(point: &Point) -> Option<f64> {
    match point.cell.condition {
        Condition::Calm => point.median_ms(),
        Condition::Partition => point.max_ms(),
    }
}

fn sheet(sweep: &Sweep, condition: Condition) -> Sheet {
    let (name, title, label) = match condition {
        Condition::Calm => ("fanout", "Messages against latency", "median latency, ms"),
        Condition::Partition => ("fanout-partitioned", "Messages against catch-up", "catch-up after a heal, ms"),
    };
    let points: Vec<&Point> = points(sweep, condition).collect();
    let position = |point: &Point| Some((latency_ms(point).filter(|ms| ms.is_finite())?, point.messages_per_op.mean));
    let (latencies, mut costs): (Vec<f64>, Vec<f64>) = points.iter().copied().filter_map(position).unzip();
    costs.push(MESSAGES_PER_OP_LIMIT);

    // The settings differ by factors, so linear axes would crowd most of them into one corner.
    let axis = |label, values: &[f64]| {
        let bound = |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick).unwrap_or(1.0).max(0.1);
        Axis::log(label, bound(f64::min) / 1.4, bound(f64::max) * 1.4)
    };

    let mut panel =
        Panel::new(axis("messages per operation", &costs)).height(340).threshold(MESSAGES_PER_OP_LIMIT, "limit");
    for (series, colour) in points.chunk_by(|a, b| a.cell.fanout == b.cell.fanout).zip(Colour::SERIES) {
        let mut marks = Vec::new();
        for (point, (x, y)) in series.iter().filter_map(|point| Some((point, position(point)?))) {
            marks.push((x, y));
            panel = panel.note(x, y, &point.cell.label());
        }
        panel = panel.layer(Layer::marks(marks, colour).large().named(&format!("fanout {}", series[0].cell.fanout)));
    }

    Sheet::new(name, title, axis(label, &latencies))
        .caption("One mark per setting, labelled fanout/interval in ms. Lower and further left is better.")
        .panel(panel)
}
