//! Plots the fraction of nodes that store a value against the time since its acknowledgement.

use super::{Axis, Colour, Layer, Panel, Sheet, at_share};
use crate::history::{Call, Outcome};
use crate::report::Run;
use crate::settings::Micros;
use crate::trace::NEVER;

/// The number of times at which coverage is sampled.
const STEPS: usize = 160;

/// The maximum number of (value, node) pairs examined. Beyond it, values are sampled.
const MAX_ARRIVALS: usize = 2_000_000;

/// The start of a logarithmic axis, in seconds.
const LEAST: f64 = 0.01;

/// The plot. `None` if no values were tracked, or if there is only one node.
pub(super) fn sheet(run: &Run<'_>) -> Option<Sheet> {
    let values = delays(run);
    if values.is_empty() || run.settings.seats() < 2 {
        return None;
    }

    let mut last: Vec<f64> =
        values.iter().filter_map(|delays| delays.iter().copied().rfind(|d| d.is_finite())).collect();
    last.sort_by(f64::total_cmp);
    let axis = Axis::fitting("seconds since the value was acknowledged", &last, LEAST);
    let axis = if axis.is_log() { Axis::log(&axis.label, LEAST, axis.to()) } else { axis };

    let mut band = Vec::new();
    let mut median = Vec::new();
    for step in 0..=STEPS {
        let share = step as f64 / STEPS as f64;
        let at = if axis.is_log() { axis.from() * (axis.to() / axis.from()).powf(share) } else { axis.to() * share };
        let mut held: Vec<f64> = values.iter().map(|delays| coverage(delays, at)).collect();
        held.sort_by(f64::total_cmp);
        band.push((at, at_share(&held, 0.05), at_share(&held, 0.95)));
        median.push((at, at_share(&held, 0.5)));
    }

    let tip = |(at, share): &(f64, f64)| (*at, *share, format!("after {at:.2} s {share:.0} % of the nodes have it"));
    let tips: Vec<_> = median.iter().map(tip).collect();
    let panel = Panel::new(Axis::linear("nodes that store a value, %", 0.0, 102.0))
        .layer(Layer::band(&band, Colour::Blue).named("5 % to 95 % of all values"))
        .layer(Layer::line(median, Colour::Blue).large().named("median value"))
        .tips(tips);
    let caption = "The line is the fraction of nodes that store the median value, by time since its acknowledgement; the band \
         covers 90 % of the values. Steeper and further left is better.";
    Some(Sheet::new("coverage", "How values spread", axis).caption(caption).panel(panel))
}

/// For each acknowledged value the sorted times in seconds until each node had it. A time is infinite if the value was
/// never seen at the node.
fn delays(run: &Run<'_>) -> Vec<Vec<f64>> {
    let mut values: Vec<(Micros, &Vec<Micros>)> = Vec::new();
    for op in run.history.counted() {
        if let (Call::Add(value), Outcome::Ok { .. }) = (&op.call, &op.outcome)
            && let Some(arrivals) = run.trace.arrivals.get(value)
            && !arrivals.is_empty()
        {
            values.push((op.completed_us, arrivals));
        }
    }

    let seconds = |from: Micros, at: Micros| {
        if at == NEVER { f64::INFINITY } else { super::in_seconds(at.saturating_sub(from)) }
    };
    let sorted = |(from, arrivals): (Micros, &Vec<Micros>)| {
        let mut delays: Vec<f64> = arrivals.iter().map(|at| seconds(from, *at)).collect();
        delays.sort_by(f64::total_cmp);
        delays
    };
    super::thinned(&values, (MAX_ARRIVALS / run.settings.seats().max(1)).max(100)).into_iter().map(sorted).collect()
}

/// The percentage of nodes that store a value `at` seconds after its acknowledgement.
fn coverage(delays: &[f64], at: f64) -> f64 {
    100.0 * delays.partition_point(|delay| *delay <= at) as f64 / delays.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_is_the_percentage_of_nodes_reached() {
        let delays = [0.0, 0.1, 0.2, f64::INFINITY];
        assert_eq!([0.0, 0.15, 9.0].map(|at| coverage(&delays, at)), [25.0, 50.0, 75.0]);
    }
}
