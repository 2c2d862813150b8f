//! Plots convergence: for tracked values, the time each took to reach all nodes; for counters, the total at each
//! replica.

use super::{
    Axis, Colour, Layer, MAX_MARKS, Mark, Moment, Panel, Sheet, at_share, fault_lanes, phases, thinned, time_axis,
};
use crate::history::{Call, Outcome};
use crate::report::Run;
use crate::report::text::{count, ms};
use crate::trace::NEVER;

/// The number of values on each side in the moving median.
const WINDOW: usize = 15;

/// The maximum number of replicas drawn.
const MAX_REPLICAS: usize = 25;

/// The maximum number of points per replica.
const MAX_STEPS: usize = 400;

/// The plot. `None` if the run has neither tracked values nor totals.
pub(super) fn sheet(run: &Run<'_>) -> Option<Sheet> {
    let sheet = if run.trace.totals.is_empty() { set(run)? } else { counter(run) };
    let mut moments = phases(run);
    if let Some(at_us) = run.trace.converged_us {
        moments.push(Moment { at: run.trace.seconds(at_us), label: "all equal".to_owned() });
    }
    Some(sheet.lanes(fault_lanes(run.trace)).moments(moments))
}

/// An acknowledged value that was tracked.
#[derive(Clone, Copy)]
struct Tracked {
    value: i64,
    /// The node that acknowledged it.
    node: usize,
    /// The time of the acknowledgement, in seconds.
    at: f64,
    /// The milliseconds until the last node had it, if that was observed.
    latency: Option<f64>,
    /// The last node to receive it.
    last: usize,
}

impl Tracked {
    fn tip(&self) -> String {
        let Self { value, node, at, last, .. } = self;
        let until = self.latency.map_or("not seen at".to_owned(), |latency| format!("{} until", ms(latency)));
        format!("{value} from n{node} at {at:.2} s: {until} n{last}")
    }
}

fn tracked(run: &Run<'_>) -> Vec<Tracked> {
    let mut values = Vec::new();
    for op in run.history.counted() {
        let (Call::Add(value), Outcome::Ok { .. }) = (&op.call, &op.outcome) else { continue };
        let arrivals = run.trace.arrivals.get(value).into_iter().flatten().enumerate();
        let Some((last, at_us)) = arrivals.max_by_key(|(_, at_us)| **at_us) else { continue };
        let latency = (*at_us != NEVER).then(|| at_us.saturating_sub(op.completed_us) as f64 / 1000.0);
        values.push(Tracked { value: *value, node: op.node, at: run.trace.seconds(op.completed_us), latency, last });
    }
    values.sort_by(|a, b| a.at.total_cmp(&b.at));
    values
}

fn set(run: &Run<'_>) -> Option<Sheet> {
    let values = tracked(run);
    if values.is_empty() {
        return None;
    }

    let (arrived, missing): (Vec<Tracked>, Vec<Tracked>) =
        values.into_iter().partition(|tracked| tracked.latency.is_some());
    let point = |tracked: &Tracked| (tracked.at, tracked.latency.unwrap_or_default());
    let latencies: Vec<f64> = arrived.iter().filter_map(|tracked| tracked.latency).collect();
    let axis = Axis::fitting("until the last node has it, ms", &latencies, 1.0);
    let top = axis.to();
    let missing = thinned(&missing, MAX_MARKS);

    let mut caption =
        "One mark per value, at the time of its acknowledgement: higher marks took longer to reach the last node. \
         The line is the moving median of 31 values."
            .to_owned();
    if !missing.is_empty() {
        caption.push_str(" Crosses at the top were not seen to reach every node.");
    }
    let drawn = thinned(&arrived, MAX_MARKS);
    if drawn.len() < arrived.len() {
        caption.push_str(&format!(" {} of {} marks are shown.", count(drawn.len()), count(arrived.len())));
    }

    let crosses = missing.iter().map(|tracked| (tracked.at, top)).collect();
    let median = running_median(&arrived.iter().map(point).collect::<Vec<_>>());
    let tips = drawn.iter().chain(&missing).map(|value| (value.at, value.latency.unwrap_or(top), value.tip()));
    let panel = Panel::new(axis)
        .tips(tips)
        .layer(
            Layer::marks(drawn.iter().map(point).collect(), Colour::Blue)
                .opacity(0.55)
                .named("a value, until the last node has it"),
        )
        .layer(Layer::line(median, Colour::Orange).large().named("running median"))
        .layer(Layer::marks(crosses, Colour::Red).shaped(Mark::Cross).large().named("not seen at every node"));
    Some(Sheet::new("convergence", "Time for values to reach all nodes", time_axis(run)).caption(&caption).panel(panel))
}

fn running_median(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let median = |i: usize| {
        let window = &points[i.saturating_sub(WINDOW)..points.len().min(i + WINDOW + 1)];
        let mut values: Vec<f64> = window.iter().map(|(_, value)| *value).collect();
        values.sort_by(f64::total_cmp);
        (points[i].0, at_share(&values, 0.5))
    };
    thinned(&(0..points.len()).collect::<Vec<_>>(), 4 * MAX_STEPS).into_iter().map(median).collect()
}

fn counter(run: &Run<'_>) -> Sheet {
    let replicas = replicas(run);
    let acknowledged = acknowledged(run);
    let all = replicas.iter().flatten().chain(&acknowledged).map(|(_, value)| *value);
    let low = all.clone().fold(0.0, f64::min);
    let high = all.fold(0.0, f64::max);
    let margin = (high - low).max(1.0) * 0.06;
    let from = if low < 0.0 { low - margin } else { 0.0 };
    let mut panel = Panel::new(Axis::linear("value of the counter", from, high + margin));

    let drawn = thinned(&replicas.iter().collect::<Vec<_>>(), MAX_REPLICAS);
    let mut caption =
        "Each thin line is the value at one replica, and the dashed line is the sum of acknowledged increments. \
         Lines separate where replicas diverge, and should coincide at the end."
            .to_owned();
    if drawn.len() < replicas.len() {
        caption.push_str(&format!(" {} of {} replicas are shown.", drawn.len(), count(replicas.len())));
    }

    for points in drawn {
        panel = panel.layer(Layer::steps(&spaced(points), Colour::Blue).small().opacity(0.6).named("a replica"));
    }
    panel = panel.tips(thinned(&run.trace.totals, MAX_MARKS / 2).into_iter().map(|(at_us, node, total)| {
        let at = run.trace.seconds(at_us);
        (at, total as f64, format!("n{node} had {total} at {at:.2} s"))
    }));
    panel = panel.layer(Layer::steps(&spaced(&acknowledged), Colour::Orange).dashed().named("total acknowledged"));
    Sheet::new("convergence", "Value of the counter at every replica", time_axis(run)).caption(&caption).panel(panel)
}

/// The value over time at each observed node, extended to the end of the run.
fn replicas(run: &Run<'_>) -> Vec<Vec<(f64, f64)>> {
    let nodes = run.trace.totals.iter().map(|(_, node, _)| node + 1).max().unwrap_or(0);
    let mut replicas = vec![Vec::new(); nodes];
    for (at_us, node, value) in &run.trace.totals {
        replicas[*node].push((run.trace.seconds(*at_us), *value as f64));
    }
    replicas.retain(|points| !points.is_empty());

    for points in &mut replicas {
        if let Some((at, value)) = points.last().copied() {
            points.push((at.max(run.trace.seconds(run.trace.end_us)), value));
        }
    }
    replicas
}

/// Sum of acknowledged increments over time.
fn acknowledged(run: &Run<'_>) -> Vec<(f64, f64)> {
    let mut steps = Vec::new();
    for op in run.history.counted() {
        if let (Call::Increment(delta), Outcome::Ok { .. }) = (&op.call, &op.outcome) {
            steps.push((op.completed_us, *delta));
        }
    }
    steps.sort_unstable();

    let mut sum = 0i64;
    let mut points = Vec::new();
    for (at_us, delta) in steps {
        sum = sum.saturating_add(delta);
        points.push((run.trace.seconds(at_us), sum as f64));
    }
    if !points.is_empty() {
        points.push((run.trace.seconds(run.trace.end_us), sum as f64));
    }
    points
}

/// Downsamples changes by keeping only the last in each short period, so that the value after each period is exact.
fn spaced(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let (Some(first), Some(last)) = (points.first(), points.last()) else { return Vec::new() };
    let width = (last.0 - first.0) / MAX_STEPS as f64;
    let place = |at: f64| if width > 0.0 { ((at - first.0) / width) as usize } else { 0 };

    let mut kept = vec![*first];
    for (i, point) in points.iter().enumerate().skip(1) {
        if points.get(i + 1).is_none_or(|next| place(next.0) != place(point.0)) {
            kept.push(*point);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downsampling_keeps_the_final_value() {
        let mut points: Vec<(f64, f64)> = (0..5000).map(|i| (f64::from(i) * 0.004, f64::from(i))).collect();
        points.push((31.0, 4999.0));

        let kept = spaced(&points);

        assert!(kept.len() <= MAX_STEPS + 2, "{}", kept.len());
        assert_eq!(kept[kept.len() - 2..], [(4999.0 * 0.004, 4999.0), (31.0, 4999.0)]);
    }
}
