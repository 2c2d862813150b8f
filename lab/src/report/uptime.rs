//! A chart of when each node was up, paused or down during the run.

use super::Run;
use super::facts::at;
use super::plot::{Axis, Colour, fault_colour, time_axis};
use super::svg::{Anchor, Pen, SMALL, Svg, width};
use super::text::{count, plural};
use super::timeline::Interval;
use crate::settings::{FaultKind, Micros};
use crate::trace::{FaultChange, Step};

const MAX_NODES: usize = 60;

/// If a node was down or paused more often than this, the individual periods have no labels.
const MAX_LABELLED_OUTAGES: usize = 40;

const ROW: f64 = 20.0;
const RIGHT: f64 = 16.0;
const DEAD: &str = "dead";

/// The chart at desktop and phone width.
pub(super) struct Chart {
    pub(super) wide: String,
    pub(super) narrow: String,
    pub(super) caption: String,
}

/// Draws the uptime of the nodes that were killed or paused. `None` if all nodes were always up.
pub(super) fn uptime_chart(run: &Run<'_>, faults: &[Interval]) -> Option<Chart> {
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

    let wide = picture(run, &nodes, &faults, "wide", 960.0);
    let narrow = picture(run, &nodes, &faults, "narrow", 390.0);
    Some(Chart { wide, narrow, caption })
}

fn picture(run: &Run<'_>, nodes: &[usize], faults: &[&Interval], class: &str, whole: f64) -> String {
    let axis = time_axis(run);
    let left = nodes.iter().map(|node| width(&format!("n{node}"), SMALL)).fold(0.0, f64::max) + 14.0;
    let x = |at_us: Micros| left + axis.share(run.trace.seconds(at_us)) * (whole - RIGHT - left);
    let bottom = 4.0 + ROW * nodes.len() as f64;

    let mut svg = Svg::default();
    draw_ticks(&mut svg, &axis, left, whole, bottom);
    for (row, node) in nodes.iter().enumerate() {
        let y = 4.0 + ROW * (row as f64 + 0.5);
        svg.text((left - 8.0, y), &format!("n{node}"), SMALL, Colour::Ink, Anchor::End);
        let from = last_step_us(run, *node, &[Step::Starts]).map_or(left, &x);
        let until = last_step_us(run, *node, &[Step::Left, Step::Removed]).map_or(whole - RIGHT, &x);
        svg.line((from, y), (until.max(from), y), Pen::new(Colour::Green, 4.0));

        let outages: Vec<&Interval> = faults.iter().copied().filter(|fault| fault.node == Some(*node)).collect();
        if outages.len() > MAX_LABELLED_OUTAGES {
            draw_unlabelled(&mut svg, &outages, y, &x);
            continue;
        }
        for fault in outages {
            let from = x(fault.from_us);
            let to = x(fault.until_us).max(x(fault.from_us) + 1.5);
            let what = state_during(run, *node, fault);
            let remark = if fault.kind == FaultKind::Membership && what == DEAD { " and not removed" } else { "" };
            let title =
                format!("n{node} was {what}{remark} from {} to {}", at(run, fault.from_us), at(run, fault.until_us));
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

/// The steps of a node's membership changes, with their times.
fn steps(run: &Run<'_>, node: usize) -> impl DoubleEndedIterator<Item = (Micros, Step)> {
    run.trace.faults.iter().filter_map(move |event| match event.what {
        FaultChange::Member { node: member, step } if member == node => Some((event.at_us, step)),
        _ => None,
    })
}

fn last_step_us(run: &Run<'_>, node: usize, wanted: &[Step]) -> Option<Micros> {
    steps(run, node).rfind(|(_, step)| wanted.contains(step)).map(|(at_us, _)| at_us)
}

fn state_during(run: &Run<'_>, node: usize, fault: &Interval) -> &'static str {
    match fault.kind {
        FaultKind::Pause => "paused",
        FaultKind::Membership => match steps(run, node).rfind(|(at_us, _)| *at_us == fault.from_us) {
            Some((_, Step::Leaves)) => "leaving",
            Some((_, Step::Dies)) => DEAD,
            _ => "joining",
        },
        _ => DEAD,
    }
}

/// Draws the outages of a node that has too many to label.
fn draw_unlabelled(svg: &mut Svg, faults: &[&Interval], y: f64, x: &impl Fn(Micros) -> f64) {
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

fn draw_ticks(svg: &mut Svg, axis: &Axis, left: f64, whole: f64, bottom: f64) {
    for (value, label) in axis.ticks((whole / 70.0) as usize) {
        let x = left + axis.share(value) * (whole - RIGHT - left);
        svg.line((x, 4.0), (x, bottom), Pen::new(Colour::Grid, 1.0));
        let half = width(&label, SMALL) / 2.0;
        svg.text((x.min(whole - half - 2.0), bottom + 11.0), &label, SMALL, Colour::Muted, Anchor::Middle);
    }
    svg.text((whole - RIGHT, bottom + 29.0), &axis.label, SMALL, Colour::Ink, Anchor::End);
}
