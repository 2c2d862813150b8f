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

#[derive(Debug)]
pub(super) struct Area {
    pub(super) left: f64,
    pub(super) top: f64,
    pub(super) right: f64,
    pub(super) bottom: f64,
}

impl Area {
    fn overlaps(&self, other: &Self) -> bool {
        self.left < other.right && other.left < self.right && self.top < other.bottom && other.top < self.bottom
    }
}

/// The part of a message's line that is inside the picture.
struct Segment {
    from: Point,
    to: Point,
    /// Whether `to` is the real end of the message.
    is_complete: bool,
}

/// Where a label belongs.
#[derive(Clone, Copy, PartialEq)]
enum Placement {
    OnNodeLine,
    BetweenNodeLines,
}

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

        picture.draw_legend();
        picture.draw_lanes();
        picture.draw_axis();
        picture.draw_nodes();
        for request in &scene.requests {
            picture.draw_request(request);
        }
        for arrow in &scene.arrows {
            picture.draw_arrow(arrow);
        }
        picture.draw_marks();
        picture.draw_labels();
        picture
    }

    /// Adds a ring as a link target. Returns false if the position is outside the picture.
    pub(super) fn add_target(&mut self, id: &str, node: usize, at_us: Micros) -> bool {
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

    /// The lines and symbols that occur, each with its meaning.
    fn legend_keys(&self) -> Vec<(Key, String)> {
        let has_arrow = |part| self.scene.arrows.iter().any(|arrow| arrow.part == part);
        let value = self.focus.value.map_or_default(|value| value.to_string());
        let mut keys = Vec::new();

        if self.focus.value.is_none() {
            keys.push((Key::Line(pen(Part::Carries)), "message".to_owned()));
        } else {
            for (part, verb) in [(Part::Delivers, "delivers"), (Part::Carries, "repeats")] {
                if has_arrow(part) {
                    keys.push((Key::Line(pen(part)), format!("{verb} {value}")));
                }
            }
        }
        if has_arrow(Part::Other) {
            keys.push((Key::Line(pen(Part::Other)), "other message".to_owned()));
        }
        if self.scene.arrows.iter().any(|arrow| is_dropped(arrow.end)) {
            keys.push((Key::Cross, "did not arrive".to_owned()));
        }

        for (reply, meaning) in [
            (Reply::Written, if self.run.settings.workload.is_replicated() { "write" } else { "request" }),
            (Reply::Read, "read"),
            (Reply::Missing, format!("read without {value}").as_str()),
            (Reply::Bad, "failed or unknown"),
        ] {
            if self.scene.requests.iter().any(|request| request.reply == reply) {
                keys.push((Key::Bar(reply), meaning.to_owned()));
            }
        }
        if !self.scene.marks.is_empty() {
            keys.push((Key::Mark, "violation or other fault".to_owned()));
        }
        keys
    }

    fn draw_legend(&mut self) {
        let mut x = 8.0;
        let mut y = LEGEND / 2.0;
        for (key, text) in self.legend_keys() {
            let needs = 32.0 + width(&text, SMALL) + 14.0;
            if x + needs > WIDTH {
                x = 8.0;
                y += LEGEND;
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
    fn draw_lanes(&mut self) {
        let faults: Vec<Interval> = self.faults.iter().filter(|fault| !is_of_process(fault)).cloned().collect();
        let kinds: Vec<FaultKind> =
            KINDS.into_iter().filter(|kind| faults.iter().any(|fault| fault.kind == *kind)).collect();
        let below = self.top + LANE * kinds.len() as f64;
        let bottom = below + self.scene.nodes.len() as f64 * row_height(self.scene.nodes.len());

        for kind in kinds {
            let middle = self.top + LANE / 2.0;
            self.svg.text((self.left - 8.0, middle), kind_name(kind), SMALL, Colour::Muted, Anchor::End);
            for fault in faults.iter().filter(|fault| fault.kind == kind) {
                let from = self.x_inside(fault.from_us);
                let to = self.x_inside(fault.until_us).max(self.left + 1.0);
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

    fn draw_axis(&mut self) {
        let seconds = |at_us| self.run.trace.seconds(at_us);
        let axis =
            Axis::linear("seconds since clients started", seconds(self.focus.from_us), seconds(self.focus.until_us));
        let top = self.top;
        let bottom = self.bottom();
        for (value, label) in axis.ticks(12) {
            let x = self.left + axis.share(value) * (WIDTH - RIGHT - self.left);
            self.svg.line((x, top), (x, bottom), Pen::new(Colour::Grid, 1.0));
            let half = width(&label, SMALL) / 2.0;
            self.svg.text((x.min(WIDTH - half - 2.0), bottom + 12.0), &label, SMALL, Colour::Muted, Anchor::Middle);
        }
        self.svg.text((WIDTH - RIGHT, bottom + 31.0), &axis.label, SMALL, Colour::Ink, Anchor::End);
    }

    /// Draws the node lines, with the periods in which their processes were not running.
    fn draw_nodes(&mut self) {
        for (row, node) in self.scene.nodes.iter().enumerate() {
            let y = self.y(row);
            self.svg.text((self.left - 8.0, y), &self.run.settings.id(*node), TEXT, Colour::Ink, Anchor::End);
            self.svg.line((self.left, y), (WIDTH - RIGHT, y), Pen::new(Colour::Muted, 1.4));

            for fault in self.faults.iter().filter(|fault| is_of_process(fault) && fault.node == Some(*node)) {
                let from = self.x_inside(fault.from_us);
                let to = self.x_inside(fault.until_us);
                let what = name(fault);
                let begin = at(self.run, fault.from_us);
                let end = at(self.run, fault.until_us);
                let colour = fault_colour(fault.kind);
                self.svg.with_tooltip(&format!("n{node} was {what} from {begin} to {end}"), |svg| {
                    svg.area((from, y - 10.0), (to, y + 10.0), (Colour::Paper, 1.0));
                    svg.area((from, y - 10.0), (to, y + 10.0), (colour, 0.25));
                });
            }
        }
    }

    /// Labels each period in which a process was not running.
    fn label_outages(&mut self) {
        let is_shown = |fault: &&Interval| is_of_process(fault);
        for fault in self.faults.iter().filter(is_shown).cloned().collect::<Vec<_>>() {
            let Some(row) = fault.node.and_then(|node| self.scene.nodes.binary_search(&node).ok()) else { continue };
            let from = self.x_inside(fault.from_us);
            let to = self.x_inside(fault.until_us);
            let y = self.y(row);

            let half = width(name(&fault), SMALL) / 2.0 + 3.0;
            let places: Vec<Point> = (0..20).map(|i| (from + half + f64::from(i) * 2.0 * half, y + 1.0)).collect();
            let places: Vec<Point> = places.into_iter().filter(|(x, _)| x + half <= to).collect();
            self.label(name(&fault), &places, Placement::OnNodeLine);
        }
    }

    fn draw_request(&mut self, request: &Request) {
        let y = self.y(request.row);
        let from = self.x_inside(request.from_us);
        let to = self.x_inside(request.until_us).max(from + 3.0);
        self.svg.with_tooltip(&request.title, |svg| {
            svg.area((from, y - 7.0), (to, y - 2.0), (colour(request.reply), 0.85));
        });
    }

    fn visible_segment(&self, arrow: &Arrow) -> Segment {
        let latency_us = self.run.settings.latency_us;
        let from_x = self.x(arrow.sent_us);
        let from_y = self.y(arrow.from);
        let receiver_y = self.y(arrow.to);
        let (to_x, to_y) = match arrow.ended_us {
            Some(ended_us) => (self.x(ended_us), receiver_y),
            None => {
                // Stop halfway, or slightly earlier if the cross would land on the line of an unrelated node.
                let rows = arrow.from.abs_diff(arrow.to).max(1);
                let share = if rows.is_multiple_of(2) { 0.5 - 0.25 / rows as f64 } else { 0.5 };
                let due_x = self.x(arrow.sent_us + latency_us);
                (from_x + share * (due_x - from_x), from_y + share * (receiver_y - from_y))
            }
        };

        let on_line = |x: f64| {
            let share = if to_x > from_x { (x - from_x) / (to_x - from_x) } else { 0.0 };
            (x, from_y + share * (to_y - from_y))
        };
        let is_complete = to_x <= WIDTH - RIGHT;
        Segment {
            from: if from_x < self.left { on_line(self.left) } else { (from_x, from_y) },
            to: if is_complete { (to_x, to_y) } else { on_line(WIDTH - RIGHT) },
            is_complete,
        }
    }

    fn draw_arrow(&mut self, arrow: &Arrow) {
        let Segment { from, to, is_complete } = self.visible_segment(arrow);
        let is_dropped = is_dropped(arrow.end);
        let usual = pen(arrow.part);
        let pen = if is_dropped { Pen { colour: Colour::Red, ..usual }.dashed() } else { usual };
        self.svg.with_tooltip(&arrow.title, |svg| {
            svg.hit_area(from, to, 9.0);
            svg.line(from, to, pen);
            if is_complete && is_dropped {
                svg.cross(to, 4.0, Pen::new(Colour::Red, 2.0));
            } else if is_complete && arrow.ended_us.is_some() {
                svg.head(from, to, if arrow.part == Part::Other { 6.0 } else { 9.0 }, (pen.colour, pen.opacity));
            }
        });
    }

    fn draw_marks(&mut self) {
        for mark in &self.scene.marks {
            let x = self.x(mark.at_us);
            let y = self.y(mark.row);
            self.svg.with_tooltip(&mark.title, |svg| svg.head((x, y + 14.0), (x, y + 2.0), 12.0, (Colour::Red, 1.0)));
        }
    }

    /// Labels requests and messages as far as space allows, the most important first.
    fn draw_labels(&mut self) {
        for arrow in self.scene.arrows.iter().filter(|arrow| is_dropped(arrow.end)) {
            let (x, y) = self.visible_segment(arrow).to;
            self.crosses.push(Area { left: x - 5.0, top: y - 5.0, right: x + 5.0, bottom: y + 5.0 });
        }

        self.label_outages();
        for request in &self.scene.requests {
            let Some(label) = &request.label else { continue };
            let x = self.x_inside(request.from_us) + width(label, SMALL) / 2.0;
            let y = self.y(request.row);
            self.label(label, &[(x, y - 15.0), (x, y + 11.0)], Placement::BetweenNodeLines);
        }
        for arrow in self.scene.arrows.iter().rev().filter(|arrow| !arrow.label.is_empty()) {
            let Segment { from, to, .. } = self.visible_segment(arrow);
            let along = |share: f64| (from.0 + share * (to.0 - from.0), from.1 + share * (to.1 - from.1));
            self.label(&arrow.label, &[0.5, 0.62, 0.38, 0.74, 0.26, 0.84].map(along), Placement::BetweenNodeLines);
        }
    }

    /// Centres a label on the first position where it covers no other label, no cross, and no node line unless it
    /// belongs on one.
    fn label(&mut self, text: &str, places: &[Point], placement: Placement) {
        let half = width(text, SMALL) / 2.0;
        let area_at = |x: f64, y: f64| Area {
            left: x - half - 2.0,
            top: y - SMALL * 0.6,
            right: x + half + 2.0,
            bottom: y + SMALL * 0.6,
        };
        let lines: Vec<f64> = (0..self.scene.nodes.len()).map(|row| self.y(row)).collect();
        let is_free = |area: Area| {
            let is_inside = area.left >= self.left && area.right <= WIDTH;
            let covers_other = self.texts.iter().chain(&self.crosses).any(|other| area.overlaps(other));
            let covers_line = lines.iter().any(|y| area.top < *y && *y < area.bottom);
            is_inside && !covers_other && (placement == Placement::OnNodeLine || !covers_line)
        };
        let Some(&(x, y)) = places.iter().find(|&&(x, y)| is_free(area_at(x, y))) else { return };

        match placement {
            Placement::OnNodeLine => self.svg.text_on_area((x - half, y), text),
            Placement::BetweenNodeLines => self.svg.text((x, y), text, SMALL, Colour::Ink, Anchor::Middle),
        }
        self.texts.push(area_at(x, y));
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
