//! Plots. Each plot is a [`Sheet`]: plain data that is rendered as SVG at two widths, with light and dark colours.
//!
//! | module | responsibility |
//! |---|---|
//! | [`theme`] | colours and sizes, including the dark theme |
//! | `axis`, `sheet` | the building blocks of plots |
//! | `render`, `tips` | SVG rendering and tooltips |
//! | `latency`, `messages`, `convergence`, `coverage` | the plots of a run |

mod axis;
mod convergence;
mod coverage;
mod latency;
mod messages;
mod notes;
mod render;
mod sheet;
pub(crate) mod theme;
mod tips;

pub(crate) use axis::Axis;
pub(crate) use sheet::{Bar, Colour, Lane, Layer, Mark, Moment, Panel, Sheet};

use super::Run;
use super::timeline::{Interval, KINDS, intervals, kind_name};
use crate::settings::{FaultKind, Micros, SECOND};
use crate::trace::Trace;

/// The maximum number of marks in one series. Larger series are sampled.
const MAX_MARKS: usize = 3000;

/// All plots of a run that have something to show.
#[must_use]
pub(crate) fn sheets(run: &Run<'_>) -> Vec<Sheet> {
    let plots = [latency::sheet(run), messages::sheet(run), convergence::sheet(run), coverage::sheet(run)];
    plots.into_iter().flatten().collect()
}

/// Faults as lanes over an axis of seconds. Each kind has a lane, and a bar names the node that is killed or paused.
#[must_use]
pub(crate) fn fault_lanes(trace: &Trace) -> Vec<Lane> {
    let intervals = intervals(trace);
    // A partition's full label names the isolated nodes. For other faults the short label is as informative.
    let label = |i: &Interval| if i.kind == FaultKind::Partition { i.label.clone() } else { i.short.clone() };
    let lane = |kind: FaultKind| Lane {
        name: kind_name(kind).to_owned(),
        colour: fault_colour(kind),
        bars: intervals
            .iter()
            .filter(|interval| interval.kind == kind)
            .map(|i| Bar { from: trace.seconds(i.from_us), to: trace.seconds(i.until_us), label: label(i) })
            .collect(),
    };
    KINDS.into_iter().map(lane).filter(|lane| !lane.bars.is_empty()).collect()
}

/// The colour of a kind of fault.
#[must_use]
pub(crate) const fn fault_colour(kind: FaultKind) -> Colour {
    match kind {
        FaultKind::Partition => Colour::Purple,
        FaultKind::Kill | FaultKind::KillDisk => Colour::Red,
        FaultKind::Pause => Colour::Yellow,
        FaultKind::Loss => Colour::Sky,
        FaultKind::Duplicate => Colour::Green,
        FaultKind::Clock | FaultKind::ClockYears => Colour::Orange,
        FaultKind::Membership => Colour::Blue,
        FaultKind::DiskSlow | FaultKind::DiskStall | FaultKind::DiskFull | FaultKind::DiskFail => Colour::Blue,
    }
}

/// The phases of a run on an axis of seconds: end of the load, heal, final reads.
#[must_use]
pub(crate) fn phases(run: &Run<'_>) -> Vec<Moment> {
    let trace = run.trace;
    let mut moments = vec![(trace.main_until_us, "load ends")];
    if !trace.faults.is_empty() {
        moments.push((trace.healed_us, "healed"));
    }
    if run.settings.workload.is_replicated() {
        moments.push((trace.final_us, "final reads"));
    }

    let shown = moments.into_iter().filter(|(at_us, _)| *at_us > 0 && *at_us <= trace.end_us);
    shown.map(|(at_us, label)| Moment { at: trace.seconds(at_us), label: label.to_owned() }).collect()
}

/// The time of a run, from its start to its end.
#[must_use]
pub(crate) fn time_axis(run: &Run<'_>) -> Axis {
    let last = run.history.ops.iter().map(|op| op.completed_us).max().unwrap_or(0);
    let from = run.trace.seconds(0);
    let to = run.trace.seconds(run.trace.end_us.max(last));
    Axis::linear("seconds since clients started", from, to)
}

/// Microseconds as seconds.
#[must_use]
pub(crate) fn in_seconds(us: Micros) -> f64 {
    us as f64 / SECOND as f64
}

/// At most `max` of the items, evenly spaced. The first item is among them.
pub(super) fn thinned<T: Copy>(items: &[T], max: usize) -> Vec<T> {
    if items.len() <= max {
        return items.to_vec();
    }
    (0..max).map(|i| items[i * items.len() / max]).collect()
}

/// A quantile of sorted values, computed as in the judgement.
fn at_share(sorted: &[f64], share: f64) -> f64 {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last.min((sorted.len() as f64 * share) as usize)).copied().unwrap_or(0.0)
}
