//! Selects the best points of a sweep for common goals.

use serde::Serialize;

use super::floors::{GLOMERS, Limits, is_standard};
use super::{Condition, Point, Sweep};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::text::{ms, ms_or_none, percent, ratio};

/// A question, and the point that answers it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Spot {
    /// "cheapest inside 3e's limits"
    pub question: String,
    /// The index of the point. `None` if no point answers the question.
    pub point: Option<usize>,
    /// The figures of the point, or why there is none.
    pub answer: String,
}

/// The sweet spots of a sweep.
#[must_use]
pub(crate) fn spots(sweep: &Sweep) -> Vec<Spot> {
    let mut spots = Vec::new();
    if is_standard(&sweep.settings) && sweep.of(Condition::Calm).next().is_some() {
        spots.extend(GLOMERS.iter().map(|limits| cheapest_inside(sweep, limits)));
    }
    spots.extend(cheapest(sweep, Condition::Calm, "fewest messages"));

    let calm = |get: fn(&Point) -> Option<f64>| least(sweep, Condition::Calm, get);
    let partitioned = |get: fn(&Point) -> Option<f64>| least(sweep, Condition::Partition, get);
    let mut add = |question: &str, found: Option<(usize, f64)>, figure: fn(f64) -> String| {
        if let Some((at, value)) = found {
            let answer = format!("{} for {}", figure(value), format_cost(&sweep.points[at]));
            spots.push(Spot { question: question.to_owned(), point: Some(at), answer });
        }
    };

    if sweep.points.iter().any(|point| point.true_max_ms.is_some()) {
        add("lowest median latency", calm(Point::median_ms), ms);
        add("lowest maximum latency", calm(Point::max_ms), ms);
    } else {
        add("fastest convergence after the load, worst case", calm(Point::max_ms), ms);
        add("fastest convergence after load and heal, worst case", partitioned(Point::max_ms), ms);
    }
    if sweep.points.iter().any(|point| point.lacking.is_some()) {
        add("freshest reads", calm(|point| point.lacking.map(|spread| spread.mean)), format_missed);
        add(
            "freshest reads under partition",
            partitioned(|point| point.lacking.map(|spread| spread.mean)),
            format_missed,
        );
    } else {
        add("fewest stale reads", calm(|point| point.stale_share.map(|spread| spread.mean)), percent);
        add(
            "fewest stale reads under partition",
            partitioned(|point| point.stale_share.map(|spread| spread.mean)),
            percent,
        );
    }
    add(
        "fastest catch-up after a heal, worst case",
        partitioned(|point| point.catch_up_ms.map(|spread| spread.max)),
        ms,
    );

    spots.extend(cheapest(sweep, Condition::Partition, "fewest messages under partition"));
    if !sweep.points.iter().any(|point| sweep.keeps_limit(point)) {
        let question = format!("valid and under {MESSAGES_PER_OP_LIMIT} msgs/op in every run");
        spots.push(Spot { question, point: None, answer: "none of these settings".to_owned() });
    }
    spots
}

/// The point of a condition with the fewest messages, with its latencies.
fn cheapest(sweep: &Sweep, condition: Condition, question: &str) -> Option<Spot> {
    let (at, _) = least(sweep, condition, |point| Some(point.messages_per_op.mean))?;
    let point = &sweep.points[at];

    let is_catch_up = condition == Condition::Partition && point.stable_max_ms.is_some();
    let worst = if is_catch_up { "catch-up after a heal" } else { "max" };
    let median = ms_or_none(point.median_ms());
    let max = ms_or_none(point.max_ms());
    let answer = format!("{}, median {median}, {worst} {max}", format_cost(point));
    Some(Spot { question: question.to_owned(), point: Some(at), answer })
}

fn format_cost(point: &Point) -> String {
    format!("{} msgs/op", ratio(point.messages_per_op.mean))
}

/// Formats the mean number of values that a read missed.
fn format_missed(values: f64) -> String {
    format!("{} values missing in a read", ratio(values))
}

/// The point of a condition with the smallest statistic. Ties go to the point with fewer messages. Only settings
/// that keep the message limit qualify.
fn least(sweep: &Sweep, condition: Condition, get: fn(&Point) -> Option<f64>) -> Option<(usize, f64)> {
    sweep
        .of(condition)
        .filter(|(_, point)| sweep.keeps_limit(point))
        .filter_map(|(at, point)| Some((at, get(point)?)))
        .min_by(|(a, x), (b, y)| {
            let cost = |at: usize| sweep.points[at].messages_per_op.mean;
            x.total_cmp(y).then(cost(*a).total_cmp(&cost(*b)))
        })
}

/// Whether every run of a point meets the limits.
pub(super) fn meets(point: &Point, limits: &Limits) -> bool {
    let below = |spread: Option<super::Spread>, limit: f64| spread.is_some_and(|spread| spread.max < limit);
    point.valid == point.runs
        && point.messages_per_op.max < limits.messages_per_op
        && below(point.stable_median_ms, limits.median_ms)
        && below(point.stable_max_ms, limits.max_ms)
}

fn cheapest_inside(sweep: &Sweep, limits: &Limits) -> Spot {
    let question = format!("cheapest inside {}'s limits", limits.name);
    let cost = |point: &Point| point.messages_per_op.mean;
    let kept = sweep.of(Condition::Calm).filter(|(_, point)| meets(point, limits));
    if let Some((at, point)) = kept.min_by(|(_, a), (_, b)| cost(a).total_cmp(&cost(b))) {
        let median = point.stable_median_ms.map(|spread| spread.max);
        let max = point.stable_max_ms.map(|spread| spread.max);
        let answer = format!(
            "{} msgs/op, stable median {}, max {} in the worst of {} runs",
            ratio(cost(point)),
            ms(median.unwrap_or_default()),
            ms(max.unwrap_or_default()),
            point.runs
        );
        return Spot { question, point: Some(at), answer };
    }

    // Report the point whose worst statistic is closest to its limit.
    let miss = |point: &Point| -> Option<f64> {
        let parts = [
            point.messages_per_op.max / limits.messages_per_op,
            point.stable_median_ms?.max / limits.median_ms,
            point.stable_max_ms?.max / limits.max_ms,
        ];
        parts.into_iter().reduce(f64::max)
    };
    let nearest = sweep.of(Condition::Calm).filter_map(|(_, point)| Some((point, miss(point)?)));
    let answer = match nearest.min_by(|(_, a), (_, b)| a.total_cmp(b)) {
        None => "none of these points".to_owned(),
        Some((point, _)) => format!(
            "none of these points in every run; nearest is {} with {} msgs/op, stable median {}, max {}",
            point.cell.label(),
            ratio(point.messages_per_op.max),
            ms(point.stable_median_ms.map_or(f64::NAN, |spread| spread.max)),
            ms(point.stable_max_ms.map_or(f64::NAN, |spread| spread.max)),
        ),
    };
    Spot { question, point: None, answer }
}
