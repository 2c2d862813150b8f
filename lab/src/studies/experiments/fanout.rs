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
use crate::studies::sweep::{Cell, Condition, Details, Point, Sweep};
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
    let mut details = Details::default();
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
            details.warnings.extend(run.warnings().into_iter().map(|warning| cell.labelled(&warning)));
            details.messages_per_broadcast.push(run.judgement.messages_per_broadcast());
            let name = format!("{}, {condition:?}", cell.label()).to_lowercase();
            points.push(Point::of_run(cell, &run.run()));

            bytes += run.trace.net.peer_bytes as usize;
            if bytes <= MAX_LOGGED_BYTES {
                runs.push((name, run));
            } else {
                let warning = format!("The messages of {name} are only in its .tsv file, because the report is full.");
                details.warnings.push(warning);
            }
        }
    }

    let sweep = Sweep { settings: settings.clone(), seeds: 1, command: String::new(), points, counter: None };
    Ok(Answer { runs, ..answer(&sweep, details) })
}

/// The results of one fanout and interval.
struct Setting<'a> {
    calm: &'a Point,
    split: &'a Point,
    /// The messages per broadcast of the calm run.
    per_broadcast: f64,
    /// Whether both runs are valid, and stay under the limit as Maelstrom counts: reads are operations too.
    keeps_limit_per_op: bool,
    /// Whether they also stay under it as `gossip_stats` counts.
    keeps_limit_per_broadcast: bool,
}

impl<'a> Setting<'a> {
    fn all(sweep: &'a Sweep, per_broadcast: &[f64]) -> Vec<Self> {
        let setting = |((calm_at, calm), (split_at, split)): ((usize, &'a Point), (usize, &'a Point))| {
            let keeps_limit_per_op = sweep.keeps_limit(calm);
            let is_cheap = [calm_at, split_at].iter().all(|at| per_broadcast[*at] < MESSAGES_PER_OP_LIMIT);
            Self {
                calm,
                split,
                per_broadcast: per_broadcast[calm_at],
                keeps_limit_per_op,
                keeps_limit_per_broadcast: keeps_limit_per_op && is_cheap,
            }
        };
        sweep.of(Condition::Calm).zip(sweep.of(Condition::Partition)).map(setting).collect()
    }

    fn row(&self) -> Vec<String> {
        let Self { calm, split, .. } = self;
        let kept = if self.keeps_limit_per_broadcast {
            "yes"
        } else if self.keeps_limit_per_op {
            "per op"
        } else if calm.valid < calm.runs || split.valid < split.runs {
            "invalid"
        } else {
            "no"
        };

        row(&[
            &calm.cell.label(),
            &ratio(calm.messages_per_op.mean),
            &ratio(self.per_broadcast),
            &ms_or_none(latency_ms(calm)),
            &ratio(split.messages_per_op.mean),
            &ms_or_none(latency_ms(split)),
            kept,
        ])
    }

    fn describe(&self) -> String {
        format!(
            "fanout {} every {} ms ({}, {} msgs/op, {} per broadcast)",
            self.calm.cell.fanout,
            self.calm.cell.interval_ms,
            ms_or_none(latency_ms(self.calm)),
            ratio(self.calm.messages_per_op.mean),
            ratio(self.per_broadcast)
        )
    }
}

/// Names the fastest setting by both ways of counting, and the cheapest. `None` if no setting keeps the limit.
fn recommend(settings: &[Setting<'_>]) -> Option<String> {
    let latency = |setting: &Setting<'_>| latency_ms(setting.calm).unwrap_or(f64::INFINITY);
    let by_latency = |a: &&Setting<'_>, b: &&Setting<'_>| latency(a).total_cmp(&latency(b));
    let kept = || settings.iter().filter(|setting| setting.keeps_limit_per_op);
    let fastest = kept().min_by(by_latency)?;
    let cheapest = kept().min_by(|a, b| a.calm.messages_per_op.mean.total_cmp(&b.calm.messages_per_op.mean))?;

    let per_broadcast = match kept().filter(|setting| setting.keeps_limit_per_broadcast).min_by(by_latency) {
        Some(_) if fastest.keeps_limit_per_broadcast => "the fastest is the same".to_owned(),
        Some(setting) => format!("the fastest is {}", setting.describe()),
        None => "no setting is cheap enough".to_owned(),
    };
    Some(format!(
        "Of the settings that stay under {MESSAGES_PER_OP_LIMIT} messages per operation, the fastest is {}, and the \
         cheapest is {}. Under {MESSAGES_PER_OP_LIMIT} per broadcast, as gossip_stats counts, {per_broadcast}.",
        fastest.describe(),
        cheapest.describe()
    ))
}

/// Summarizes a sweep of one strategy, with and without partitions.
pub(crate) fn answer(sweep: &Sweep, details: Details) -> Answer {
    let Details { mut warnings, messages_per_broadcast } = details;
    warnings.extend(sweep.points.iter().find_map(|point| {
        let (_, reason) = point.first_invalid.as_ref()?;
        Some(point.cell.labelled(reason))
    }));

    let settings = Setting::all(sweep, &messages_per_broadcast);
    let limit = format!("under {MESSAGES_PER_OP_LIMIT}");
    let header = row(&["fanout/ms", "msgs/op", "per broadcast", "latency", "split: msgs/op", "catch-up", &limit]);
    let table = std::iter::once(header).chain(settings.iter().map(Setting::row)).collect();

    let recommendation = recommend(&settings);
    let passed = recommendation.is_some();
    let verdict = recommendation.unwrap_or_else(|| {
        format!(
            "None of these settings delivers every value and stays {limit} messages per operation. Batch the values \
             of an interval into one message, and resend those that a peer has missed."
        )
    });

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
