//! Plots the propagation latency of several programs together.

use super::convergence::{Latencies, latencies};
use super::{Axis, Colour, Layer, Panel, Sheet, at_share, thinned};
use crate::report::Side;

/// The maximum number of points in a line.
const MAX_POINTS: usize = 400;

/// Plots the programs' propagation latency. `None` if the workload has no tracked values.
#[must_use]
pub fn comparison(sides: &[Side<'_>]) -> Option<Sheet> {
    let each: Vec<Latencies> = sides.iter().map(|side| latencies(side)).collect();
    // The slowest 1% would compress the rest of the plot.
    let last = each.iter().map(|side| at_share(&side.arrived, 0.99)).reduce(f64::max).filter(|last| *last > 0.0)?;

    let mut panel = Panel::new(Axis::linear("values that every node has, %", 0.0, 100.0));
    for ((side, Latencies { arrived, all }), colour) in sides.iter().zip(&each).zip(Colour::SERIES.into_iter().cycle())
    {
        let share = |at: usize| 100.0 * at as f64 / (*all).max(1) as f64;
        let points: Vec<(f64, f64)> = arrived.iter().enumerate().map(|(at, ms)| (*ms, share(at + 1))).collect();
        let shown = points.partition_point(|(ms, _)| *ms <= last);
        let mut points = [vec![(0.0, 0.0)], thinned(&points[..shown], MAX_POINTS)].concat();
        points.push((last, share(shown)));
        panel = panel.layer(Layer::line(points, colour).named(side.first().map_or("", |run| run.program)));
    }

    let sheet = Sheet::new(
        "comparison",
        "Time for values to reach all nodes",
        Axis::up_to("ms after the acknowledgement", last),
    );
    Some(sheet.caption("Lines further left are faster. Lost values keep a line below 100 %.").panel(panel))
}
