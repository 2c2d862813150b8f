//! Which fanout and interval are best?

use super::answer::{Answer, row};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet};
use crate::report::text::{ms_or_none, ratio};
use crate::studies::sweep::{Condition, Point, Sweep};

/// Summarizes a sweep of one strategy, with and without partitions.
pub(crate) fn answer(sweep: &Sweep) -> Result<Answer, String> {
    if let Some((cell, (seed, why))) =
        sweep.points.iter().find_map(|point| Some((&point.cell, point.first_invalid.as_ref()?)))
    {
        return Err(format!("setting {} is not valid with seed {seed}: {why}", cell.label()));
    }
    let cost = |point: &Point| ratio(point.messages_per_op.mean);
    let limit = format!("under {MESSAGES_PER_OP_LIMIT}");
    let mut table = vec![row(&["fanout/ms", "calm: msgs/op", "latency", "partitioned: msgs/op", "catch-up", &limit])];
    for (calm, split) in points(sweep, Condition::Calm).zip(points(sweep, Condition::Partition)) {
        let [median, catch_up] = [calm, split].map(|point| ms_or_none(latency_ms(point)));
        let kept = if sweep.keeps_limit(calm) { "yes" } else { "no" };
        table.push(row(&[&calm.cell.label(), &cost(calm), &median, &cost(split), &catch_up, kept]));
    }
    let best = |figure: fn(&Point) -> f64| {
        let kept = points(sweep, Condition::Calm).filter(|point| sweep.keeps_limit(point));
        let point = kept.min_by(|a, b| figure(a).total_cmp(&figure(b)))?;
        let (cell, latency) = (&point.cell, ms_or_none(latency_ms(point)));
        Some(format!("fanout {} every {} ms ({latency}, {} msgs/op)", cell.fanout, cell.interval_ms, cost(point)))
    };
    let fastest = best(|point| latency_ms(point).unwrap_or(f64::INFINITY));
    let passed = fastest.is_some();
    let verdict = match fastest.zip(best(|point| point.messages_per_op.mean)) {
        Some((fastest, cheapest)) => {
            format!("Of the settings that stay {limit}, the fastest is {fastest}, and the cheapest is {cheapest}.")
        }
        None => format!("None of these settings stays {limit} messages per operation."),
    };
    Ok(Answer { table, verdict, passed, sheets: vec![sheet(sweep)] })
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

fn sheet(sweep: &Sweep) -> Sheet {
    let position = |point: &Point| Some((latency_ms(point)?, point.messages_per_op.mean));
    let (latencies, mut costs): (Vec<f64>, Vec<f64>) = sweep.points.iter().filter_map(position).unzip();
    costs.push(MESSAGES_PER_OP_LIMIT);
    let axis = |label, values: &[f64]| Axis::up_to(label, values.iter().copied().fold(1.0, f64::max));
    let mut sheet = Sheet::new("fanout", "Messages against latency", axis("ms", &latencies))
        .caption("One mark per setting, labelled fanout/interval in ms. Lower and further left is better.");
    for (condition, label) in [
        (Condition::Calm, "calm: msgs/op against median latency"),
        (Condition::Partition, "partitioned: msgs/op against catch-up"),
    ] {
        let mut panel = Panel::new(axis(label, &costs)).height(220).threshold(MESSAGES_PER_OP_LIMIT, "limit");
        let points: Vec<&Point> = points(sweep, condition).collect();
        for (series, colour) in points.chunk_by(|a, b| a.cell.fanout == b.cell.fanout).zip(Colour::SERIES) {
            let mut line = Vec::new();
            for (point, (x, y)) in series.iter().filter_map(|point| Some((point, position(point)?))) {
                line.push((x, y));
                panel = panel.note(x, y, &point.cell.label());
            }
            let marks = Layer::marks(line.clone(), colour).large().named(&format!("fanout {}", series[0].cell.fanout));
            panel = panel.layer(Layer::line(line, colour).small()).layer(marks);
        }
        sheet = sheet.panel(panel);
    }
    sheet
}
