//! Lays out and draws the nodes, messages and labels of a scene. Labels never overlap; a label that does not fit
//! appears as a tooltip on its line instead.

use super::super::Run;
use super::super::facts::at;
use super::super::plot::{Axis, Colour, fault_colour};
use super::super::svg::{Anchor, Pen, Point, SMALL, Svg, TEXT, width};
use super::super::timeline::{Interval, KINDS, intervals, kind_name};
use super::scene::{Arrow, Part, Reply, Request, Scene};
use super::window::Focus;
use crate::settings::{FaultKind, Micros};
use crate::trace::End;

const WIDTH: f64 = 960.0;
const RIGHT: f64 = 18.0;
const LANE: f64 = 20.0;
const LEGEND: f64 = 22.0;

/// The distance between node lines, depending on the number of nodes.
fn row_height(nodes: usize) -> f64 {
    match nodes {
        0..=4 => 76.0,
        5..=6 => 64.0,
        7..=9 => 54.0,
        _ => 42.0,
    }
}

/// A rectangle: left, top, right, bottom.
type Area = (f64, f64, f64, f64);

pub(super) struct Picture<'a> {
    run: &'a Run<'a>,
    focus: &'a Focus,
    scene: &'a Scene,
    faults: Vec<Interval>,
    svg: Svg,
    left: f64,
    /// The top of the node lines.
    top: f64,
    texts: Vec<Area>,
    crosses: Vec<Area>,
}

impl<'a> Picture<'a> {
    pub(super) fn new(run: &'a Run<'a>, focus: &'a Focus, scene: &'a Scene) -> Self {
        let is_inside = |fault: &Interval| fault.from_us <= focus.until_us && fault.until_us >= focus.from_us;
        let faults: Vec<Interval> = intervals(run.trace).into_iter().filter(is_inside).collect();
        let names = scene.nodes.iter().map(|node| width(&run.settings.id(*node), TEXT));
        let kinds =
            faults.iter().filter(|fault| !is_of_process(fault)).map(|fault| width(kind_name(fault.kind), SMALL));
        let left = names.chain(kinds).fold(0.0, f64::max) + 18.0;
        let mut picture = Self {
            run,
            focus,
            scene,
            faults,
            svg: Svg::default(),
            left,
            top: 0.0,
            texts: Vec::new(),
            crosses: Vec::new(),
        };
        picture.legend();
        picture.lanes();
        picture.axis();
        picture.nodes();
        scene.requests.iter().for_each(|request| picture.request(request));
        scene.arrows.iter().for_each(|arrow| picture.arrow(arrow));
        picture.marks();
        picture.labels();
        picture
    }

    /// Adds a ring as a link target. Returns false if the position is outside the picture.
    pub(super) fn target(&mut self, id: &str, node: usize, at_us: Micros) -> bool {
        let Ok(row) = self.scene.nodes.binary_search(&node) else { return false };
        let is_inside = (self.focus.from_us..=self.focus.until_us).contains(&at_us);
        if is_inside {
            self.svg.target(id, (self.x(at_us), self.y(row)));
        }
        is_inside
    }

    /// The rectangles of the labels beside nodes, messages and requests.
    #[cfg(test)]
    pub(super) fn texts(&self) -> &[Area] {
        &self.texts
    }

    pub(super) fn finish(self) -> (Svg, Point) {
        let height = self.bottom() + 44.0;
        (self.svg, (WIDTH, height))
    }

    /// The x coordinate of a time, which may be outside the picture.
    fn x(&self, at_us: Micros) -> f64 {
        let span_us = (self.focus.until_us - self.focus.from_us).max(1) as f64;
        let share = (at_us as f64 - self.focus.from_us as f64) / span_us;
        self.left + share * (WIDTH - RIGHT - self.left)
    }

    /// The x coordinate of a time, clamped to the picture.
    fn x_inside(&self, at_us: Micros) -> f64 {
        self.x(at_us).clamp(self.left, WIDTH - RIGHT)
    }

    fn y(&self, row: usize) -> f64 {
        self.top + (row as f64 + 0.5) * row_height(self.scene.nodes.len())
    }

    fn bottom(&self) -> f64 {
        self.top + self.scene.nodes.len() as f64 * row_height(self.scene.nodes.len())
    }

    /// Draws the legend for the lines and symbols that occur.
    fn legend(&mut self) {
        let arrows = |wanted: fn(&Arrow) -> bool| self.scene.arrows.iter().any(wanted);
        let requests = |wanted: Reply| self.scene.requests.iter().any(|request| request.reply == wanted);
        let value = self.focus.value.map(|value| value.to_string()).unwrap_or_default();
        let is_tracking = self.focus.value.is_some();
        let written = if self.run.settings.workload.is_replicated() { "write" } else { "request" };
        let keys = [
            (
                is_tracking && arrows(|a| a.part == Part::Delivers),
                Key::Line(pen(Part::Delivers)),
                format!("delivers {value}"),
            ),
            (
                is_tracking && arrows(|a| a.part == Part::Carries),
                Key::Line(pen(Part::Carries)),
                format!("repeats {value}"),
            ),
            (!is_tracking, Key::Line(pen(Part::Carries)), "message".to_owned()),
            (arrows(|a| a.part == Part::Other), Key::Line(pen(Part::Other)), "other message".to_owned()),
            (arrows(|a| is_dropped(a.end)), Key::Cross, "did not arrive".to_owned()),
            (requests(Reply::Written), Key::Bar(Reply::Written), written.to_owned()),
            (requests(Reply::Read), Key::Bar(Reply::Read), "read".to_owned()),
            (requests(Reply::Missing), Key::Bar(Reply::Missing), format!("read without {value}")),
            (requests(Reply::Bad), Key::Bar(Reply::Bad), "failed or unknown".to_owned()),
            (!self.scene.marks.is_empty(), Key::Mark, "violation or other fault".to_owned()),
        ];
        let (mut x, mut y) = (8.0, LEGEND / 2.0);
        for (_, key, text) in keys.into_iter().filter(|(is_there, ..)| *is_there) {
            let needs = 32.0 + width(&text, SMALL) + 14.0;
            if x + needs > WIDTH {
                (x, y) = (8.0, y + LEGEND);
            }
            match key {
                Key::Line(pen) => {
                    self.svg.line((x, y), (x + 22.0, y), pen);
                    self.svg.head((x, y), (x + 26.0, y), 8.0, (pen.colour, pen.opacity));
                }
                Key::Cross => {
                    self.svg.line((x, y), (x + 18.0, y), Pen::new(Colour::Red, 1.2).dashed());
                    self.svg.cross((x + 20.0, y), 4.0, Pen::new(Colour::Red, 2.0));
                }
                Key::Bar(reply) => self.svg.area((x + 6.0, y - 3.0), (x + 26.0, y + 3.0), (colour(reply), 0.9)),
                Key::Mark => self.svg.head((x + 18.0, y + 8.0), (x + 18.0, y - 5.0), 11.0, (Colour::Red, 1.0)),
            }
            self.svg.text((x + 32.0, y), &text, SMALL, Colour::Ink, Anchor::Start);
            x += needs;
        }
        self.top = y + LEGEND / 2.0 + 4.0;
    }

    /// Draws the network faults above the nodes, one lane per kind.
    fn lanes(&mut self) {
        let faults: Vec<Interval> = self.faults.iter().filter(|fault| !is_of_process(fault)).cloned().collect();
        let kinds: Vec<FaultKind> =
            KINDS.into_iter().filter(|kind| faults.iter().any(|fault| fault.kind == *kind)).collect();
        let below = self.top + LANE * kinds.len() as f64;
        let bottom = below + self.scene.nodes.len() as f64 * row_height(self.scene.nodes.len());
        for kind in kinds {
            let middle = self.top + LANE / 2.0;
            self.svg.text((self.left - 8.0, middle), kind_name(kind), SMALL, Colour::Muted, Anchor::End);
            for fault in faults.iter().filter(|fault| fault.kind == kind) {
                let (from, to) = (self.x_inside(fault.from_us), self.x_inside(fault.until_us).max(self.left + 1.0));
                let title = format!(
                    "{}, from {} to {}",
                    fault.label,
                    at(self.run, fault.from_us),
                    at(self.run, fault.until_us)
                );
                self.svg.with_tooltip(&title, |svg| {
                    svg.area((from, middle - 8.0), (to, middle + 8.0), (fault_colour(kind), 0.3));
                });
                self.svg.area((from, below), (to, bottom), (fault_colour(kind), 0.07));
                let texts = [fault.label.as_str(), fault.short.as_str()];
                if let Some(text) = texts.into_iter().find(|text| width(text, SMALL) < to - from - 8.0) {
                    self.svg.text_on_area((from + 5.0, middle), text);
                }
            }
            self.top += LANE;
        }
    }

    fn axis(&mut self) {
        let seconds = |at_us| self.run.trace.seconds(at_us);
        let axis =
            Axis::linear("seconds since clients started", seconds(self.focus.from_us), seconds(self.focus.until_us));
        let (top, bottom) = (self.top, self.bottom());
        for (value, label) in axis.ticks(12) {
            let x = self.left + axis.share(value) * (WIDTH - RIGHT - self.left);
            self.svg.line((x, top), (x, bottom), Pen::new(Colour::Grid, 1.0));
            let half = width(&label, SMALL) / 2.0;
            self.svg.text((x.min(WIDTH - half - 2.0), bottom + 12.0), &label, SMALL, Colour::Muted, Anchor::Middle);
        }
        self.svg.text((WIDTH - RIGHT, bottom + 31.0), &axis.label, SMALL, Colour::Ink, Anchor::End);
    }

    /// Draws the node lines, with the periods in which their processes were not running.
    fn nodes(&mut self) {
        for (row, node) in self.scene.nodes.iter().enumerate() {
            let y = self.y(row);
            self.svg.text((self.left - 8.0, y), &self.run.settings.id(*node), TEXT, Colour::Ink, Anchor::End);
            self.svg.line((self.left, y), (WIDTH - RIGHT, y), Pen::new(Colour::Muted, 1.4));
            for fault in self.faults.iter().filter(|fault| is_of_process(fault) && fault.node == Some(*node)) {
                let (from, to) = (self.x_inside(fault.from_us), self.x_inside(fault.until_us));
                let what = name(fault);
                let (begin, end) = (at(self.run, fault.from_us), at(self.run, fault.until_us));
                let colour = fault_colour(fault.kind);
                self.svg.with_tooltip(&format!("n{node} was {what} from {begin} to {end}"), |svg| {
                    svg.area((from, y - 10.0), (to, y + 10.0), (Colour::Paper, 1.0));
                    svg.area((from, y - 10.0), (to, y + 10.0), (colour, 0.25));
                });
            }
        }
    }

    /// Labels each period in which a process was not running.
    fn names_of_faults(&mut self) {
        let is_shown = |fault: &&Interval| is_of_process(fault);
        for fault in self.faults.iter().filter(is_shown).cloned().collect::<Vec<_>>() {
            let Some(row) = fault.node.and_then(|node| self.scene.nodes.binary_search(&node).ok()) else { continue };
            let (from, to, y) = (self.x_inside(fault.from_us), self.x_inside(fault.until_us), self.y(row));
            let half = width(name(&fault), SMALL) / 2.0 + 3.0;
            let places: Vec<Point> = (0..20).map(|i| (from + half + f64::from(i) * 2.0 * half, y + 1.0)).collect();
            let places: Vec<Point> = places.into_iter().filter(|at| at.0 + half <= to).collect();
            self.label(name(&fault), &places, true);
        }
    }

    fn request(&mut self, request: &Request) {
        let y = self.y(request.row);
        let from = self.x_inside(request.from_us);
        let to = self.x_inside(request.until_us).max(from + 3.0);
        self.svg.with_tooltip(&request.title, |svg| {
            svg.area((from, y - 7.0), (to, y - 2.0), (colour(request.reply), 0.85));
        });
    }

    /// A message's start and end in the picture, and whether its real end is inside the picture.
    fn ends(&self, arrow: &Arrow) -> (Point, Point, bool) {
        let latency_us = self.run.settings.latency_us;
        let (from_y, to_y) = (self.y(arrow.from), self.y(arrow.to));
        let (from, to) = match arrow.ended_us {
            Some(ended_us) => ((self.x(arrow.sent_us), from_y), (self.x(ended_us), to_y)),
            None => {
                // Stop halfway, or slightly earlier if the cross would land on the line of an unrelated node.
                let rows = arrow.from.abs_diff(arrow.to).max(1);
                let share = if rows.is_multiple_of(2) { 0.5 - 0.25 / rows as f64 } else { 0.5 };
                let (sent, due) = (self.x(arrow.sent_us), self.x(arrow.sent_us + latency_us));
                ((sent, from_y), (sent + share * (due - sent), from_y + share * (to_y - from_y)))
            }
        };
        let on_line = |x: f64| {
            let share = if to.0 > from.0 { (x - from.0) / (to.0 - from.0) } else { 0.0 };
            (x, from.1 + share * (to.1 - from.1))
        };
        let (left, right) = (self.left, WIDTH - RIGHT);
        let begin = if from.0 < left { on_line(left) } else { from };
        let is_inside = to.0 <= right;
        (begin, if is_inside { to } else { on_line(right) }, is_inside)
    }

    fn arrow(&mut self, arrow: &Arrow) {
        let (from, to, is_inside) = self.ends(arrow);
        let is_dropped = is_dropped(arrow.end);
        let usual = pen(arrow.part);
        let pen = if is_dropped { Pen { colour: Colour::Red, ..usual }.dashed() } else { usual };
        self.svg.with_tooltip(&arrow.title, |svg| {
            svg.hit_area(from, to, 9.0);
            svg.line(from, to, pen);
            if is_inside && is_dropped {
                svg.cross(to, 4.0, Pen::new(Colour::Red, 2.0));
            } else if is_inside && arrow.ended_us.is_some() {
                svg.head(from, to, if arrow.part == Part::Other { 6.0 } else { 9.0 }, (pen.colour, pen.opacity));
            }
        });
    }

    fn marks(&mut self) {
        for mark in &self.scene.marks {
            let (x, y) = (self.x(mark.at_us), self.y(mark.row));
            self.svg.with_tooltip(&mark.title, |svg| svg.head((x, y + 14.0), (x, y + 2.0), 12.0, (Colour::Red, 1.0)));
        }
    }

    /// Labels requests and messages as far as space allows, the most important first.
    fn labels(&mut self) {
        for arrow in self.scene.arrows.iter().filter(|arrow| is_dropped(arrow.end)) {
            let (_, (x, y), _) = self.ends(arrow);
            self.crosses.push((x - 5.0, y - 5.0, x + 5.0, y + 5.0));
        }
        self.names_of_faults();
        for request in &self.scene.requests {
            let Some(label) = &request.label else { continue };
            let (x, y) = (self.x_inside(request.from_us), self.y(request.row));
            self.label(
                label,
                &[(x + width(label, SMALL) / 2.0, y - 15.0), (x + width(label, SMALL) / 2.0, y + 11.0)],
                false,
            );
        }
        for arrow in self.scene.arrows.iter().rev().filter(|arrow| !arrow.label.is_empty()) {
            let (from, to, _) = self.ends(arrow);
            let along = |share: f64| (from.0 + share * (to.0 - from.0), from.1 + share * (to.1 - from.1));
            self.label(&arrow.label, &[0.5, 0.62, 0.38, 0.74, 0.26, 0.84].map(along), false);
        }
    }

    /// Centres a label on the first position where it covers no other label, no cross, and no node line unless it
    /// belongs on one.
    fn label(&mut self, text: &str, places: &[Point], is_on_line: bool) {
        let half = width(text, SMALL) / 2.0;
        let area = |at: &Point| (at.0 - half - 2.0, at.1 - SMALL * 0.6, at.0 + half + 2.0, at.1 + SMALL * 0.6);
        let lines: Vec<f64> = (0..self.scene.nodes.len()).map(|row| self.y(row)).collect();
        let is_free = |at: &&Point| {
            let mine = area(at);
            let meets = |other: &Area| mine.0 < other.2 && other.0 < mine.2 && mine.1 < other.3 && other.1 < mine.3;
            let is_inside = mine.0 >= self.left && mine.2 <= WIDTH;
            is_inside
                && !self.texts.iter().chain(&self.crosses).any(meets)
                && (is_on_line || !lines.iter().any(|y| mine.1 < *y && *y < mine.3))
        };
        if let Some(at) = places.iter().find(is_free) {
            if is_on_line {
                self.svg.text_on_area((at.0 - half, at.1), text);
            } else {
                self.svg.text(*at, text, SMALL, Colour::Ink, Anchor::Middle);
            }
            self.texts.push(area(at));
        }
    }
}

/// A symbol in the legend.
enum Key {
    Line(Pen),
    Cross,
    Bar(Reply),
    Mark,
}

const fn is_dropped(end: End) -> bool {
    match end {
        End::Cut | End::Lost | End::ToDead => true,
        End::Arrived | End::UnderWay => false,
    }
}

/// Whether a fault affects a node's process. Such faults are drawn on the node's line.
const fn is_of_process(fault: &Interval) -> bool {
    matches!(fault.kind, FaultKind::Kill | FaultKind::KillDisk | FaultKind::Pause)
}

const fn name(fault: &Interval) -> &'static str {
    if matches!(fault.kind, FaultKind::Pause) { "paused" } else { "dead" }
}

const fn pen(part: Part) -> Pen {
    match part {
        Part::Delivers => Pen::new(Colour::Blue, 2.4),
        Part::Carries => Pen::new(Colour::Blue, 1.2),
        Part::Other => Pen::new(Colour::Muted, 1.0).faint(0.45),
    }
}

const fn colour(reply: Reply) -> Colour {
    match reply {
        Reply::Written => Colour::Green,
        Reply::Read => Colour::Sky,
        Reply::Missing => Colour::Red,
        Reply::Bad => Colour::Orange,
    }
}
