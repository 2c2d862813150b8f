//! A chart of when each node was up, paused or down during the run.

use super::Run;
use super::facts::at;
use super::plot::{Axis, Colour, fault_colour, time_axis};
use super::svg::{Anchor, Pen, SMALL, Svg, width};
use super::text::{count, plural};
use super::timeline::Interval;
use crate::settings::{FaultKind, Micros};
use crate::trace::{FaultChange, FaultEvent, Step};

const MAX_NODES: usize = 60;

/// If a node was down or paused more often than this, the individual periods have no labels.
const MAX_LABELLED_OUTAGES: usize = 40;

const ROW: f64 = 20.0;
const RIGHT: f64 = 16.0;

/// Draws the uptime of the nodes that were killed or paused, at desktop and phone width, with a caption. `None` if all
/// nodes were always up.
pub(super) fn uptime_chart(run: &Run<'_>, faults: &[Interval]) -> Option<([String; 2], String)> {
    let shown = [FaultKind::Kill, FaultKind::KillDisk, FaultKind::Pause, FaultKind::Membership];
    let is_shown = |fault: &&Interval| shown.contains(&fault.kind);
    let faults: Vec<&Interval> = faults.iter().filter(is_shown).collect();
    let mut nodes: Vec<usize> = faults.iter().filter_map(|fault| fault.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() {
        return None;
    }
    let up = run.settings.nodes.saturating_sub(nodes.len());
    let left_out = nodes.len().saturating_sub(MAX_NODES);
    nodes.truncate(MAX_NODES);
    let mut caption = "Each line shows a node's uptime, with gaps where its process was down or paused.".to_owned();
    if run.judgement.members.is_some() {
        caption.push_str(" It starts when the node was started to join, and ends when the node left or was removed.");
    }
    if up > 0 {
        let others =
            if up == 1 { "The other node was".to_owned() } else { format!("The other {} nodes were", count(up)) };
        caption.push_str(&format!(" {others} up all the time."));
    }
    if left_out > 0 {
        caption.push_str(&format!(" {} that were killed or paused are omitted.", plural(left_out, "node")));
    }
    let pictures =
        [("wide", 960.0), ("narrow", 390.0)].map(|(class, width)| picture(run, &nodes, &faults, class, width));
    Some((pictures, caption))
}

fn picture(run: &Run<'_>, nodes: &[usize], faults: &[&Interval], class: &str, whole: f64) -> String {
    let axis = time_axis(run);
    let left = nodes.iter().map(|node| width(&format!("n{node}"), SMALL)).fold(0.0, f64::max) + 14.0;
    let x = |at_us: Micros| left + axis.share(run.trace.seconds(at_us)) * (whole - RIGHT - left);
    let bottom = 4.0 + ROW * nodes.len() as f64;
    let mut svg = Svg::default();
    ticks(&mut svg, &axis, (left, whole), bottom);
    for (row, node) in nodes.iter().enumerate() {
        let y = 4.0 + ROW * (row as f64 + 0.5);
        svg.text((left - 8.0, y), &format!("n{node}"), SMALL, Colour::Ink, Anchor::End);
        let (started, gone) = span(run, *node);
        let from = started.map_or(left, &x);
        let until = gone.map_or(whole - RIGHT, &x);
        svg.line((from, y), (until.max(from), y), Pen::new(Colour::Green, 4.0));
        let mine: Vec<&Interval> = faults.iter().copied().filter(|fault| fault.node == Some(*node)).collect();
        if mine.len() > MAX_LABELLED_OUTAGES {
            many(&mut svg, &mine, y, &x);
            continue;
        }
        for fault in mine {
            let (from, to) = (x(fault.from_us), x(fault.until_us).max(x(fault.from_us) + 1.5));
            let (what, was) = match fault.kind {
                FaultKind::Pause => ("paused", "was paused"),
                FaultKind::Membership => change(run, *node, fault.from_us),
                _ => ("dead", "was dead"),
            };
            let title = format!("n{node} {was} from {} to {}", at(run, fault.from_us), at(run, fault.until_us));
            svg.with_tooltip(&title, |svg| {
                svg.area((from, y - 7.0), (to, y + 7.0), (Colour::Paper, 1.0));
                svg.area((from, y - 7.0), (to, y + 7.0), (fault_colour(fault.kind), 0.35));
            });
            if width(what, SMALL) < to - from - 6.0 {
                svg.text_on_area((from + 4.0, y), what);
            }
        }
    }
    svg.inline(class, (whole, bottom + 40.0), "Node uptime")
}

/// When a node was started, if it joined later, and when it stopped being a member.
fn span(run: &Run<'_>, node: usize) -> (Option<Micros>, Option<Micros>) {
    let (mut started, mut gone) = (None, None);
    for event in &run.trace.faults {
        let FaultChange::Member { node: other, step } = event.what else { continue };
        match step {
            Step::Starts if other == node => started = Some(event.at_us),
            Step::Left | Step::Removed if other == node => gone = Some(event.at_us),
            Step::Starts | Step::Joined | Step::Leaves | Step::Left | Step::Dies | Step::Removed => {}
        }
    }
    (started, gone)
}

/// A node's state during a membership change, as a label and as a phrase for the tooltip.
fn change(run: &Run<'_>, node: usize, from_us: Micros) -> (&'static str, &'static str) {
    let is_first = |event: &&FaultEvent| event.at_us == from_us;
    let step = |event: &FaultEvent| {
        let FaultChange::Member { node: other, step } = event.what else { return None };
        Some(step).filter(|_| other == node)
    };
    let mut steps = run.trace.faults.iter().filter(is_first).filter_map(step);
    match steps.next_back() {
        Some(Step::Leaves) => ("leaving", "was leaving"),
        Some(Step::Dies) => ("dead", "was dead and not removed"),
        Some(Step::Starts | Step::Joined | Step::Left | Step::Removed) | None => ("joining", "was joining"),
    }
}

/// Draws the outages of a node that has too many to label.
fn many(svg: &mut Svg, faults: &[&Interval], y: f64, x: &impl Fn(Micros) -> f64) {
    for kind in [FaultKind::Kill, FaultKind::KillDisk, FaultKind::Pause, FaultKind::Membership] {
        let segments: Vec<(f64, f64)> = faults
            .iter()
            .filter(|fault| fault.kind == kind)
            .map(|fault| (x(fault.from_us), x(fault.until_us).max(x(fault.from_us) + 0.5)))
            .collect();
        svg.segments(&segments, y, Pen::new(Colour::Paper, 14.0));
        svg.segments(&segments, y, Pen::new(fault_colour(kind), 14.0).faint(0.35));
    }
}

fn ticks(svg: &mut Svg, axis: &Axis, (left, whole): (f64, f64), bottom: f64) {
    for (value, label) in axis.ticks((whole / 70.0) as usize) {
        let x = left + axis.share(value) * (whole - RIGHT - left);
        svg.line((x, 4.0), (x, bottom), Pen::new(Colour::Grid, 1.0));
        let half = width(&label, SMALL) / 2.0;
        svg.text((x.min(whole - half - 2.0), bottom + 11.0), &label, SMALL, Colour::Muted, Anchor::Middle);
    }
    svg.text((whole - RIGHT, bottom + 29.0), &axis.label, SMALL, Colour::Ink, Anchor::End);
}
