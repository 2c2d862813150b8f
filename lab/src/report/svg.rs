//! Writes SVG lines, text and areas for diagrams, in the theme's colours. Diagrams need classes, titles and links,
//! which plotters cannot write. This module does not depend on runs.

use std::fmt::{Arguments, Write};

use super::plot::Colour;
use super::plot::theme;
use super::text::{cut, escape};

/// The font size in pixels.
pub(super) const TEXT: f64 = 13.0;

/// The small font size.
pub(super) const SMALL: f64 = 11.5;

/// A point in pixels, from the top left corner.
pub(super) type Point = (f64, f64);

/// Text alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Start,
    Middle,
    End,
}

/// How a line is drawn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pen {
    pub(super) colour: Colour,
    pub(super) width: f64,
    pub(super) opacity: f64,
    pub(super) is_dashed: bool,
}

impl Pen {
    pub(super) const fn new(colour: Colour, width: f64) -> Self {
        Self { colour, width, opacity: 1.0, is_dashed: false }
    }

    pub(super) const fn dashed(self) -> Self {
        Self { is_dashed: true, ..self }
    }

    pub(super) const fn faint(self, opacity: f64) -> Self {
        Self { opacity, ..self }
    }
}

/// The elements of a picture under construction.
#[derive(Clone, Debug, Default)]
pub(super) struct Svg(String);

impl Svg {
    fn add(&mut self, text: Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = self.0.write_fmt(text);
    }

    pub(super) fn line(&mut self, from: Point, to: Point, pen: Pen) {
        let colour = pen.colour.hex();
        self.add(format_args!("<path d=\"M{:.1} {:.1}L{:.1} {:.1}\"", from.0, from.1, to.0, to.1));
        self.add(format_args!(" stroke=\"{colour}\" stroke-width=\"{}\"", pen.width));
        if pen.is_dashed {
            self.0.push_str(" stroke-dasharray=\"5 4\"");
        }
        if pen.opacity < 1.0 {
            self.add(format_args!(" stroke-opacity=\"{}\"", pen.opacity));
        }
        self.0.push_str("/>\n");
    }

    /// Draws segments of one horizontal line.
    pub(super) fn segments(&mut self, parts: &[(f64, f64)], y: f64, pen: Pen) {
        if parts.is_empty() {
            return;
        }

        self.0.push_str("<path d=\"");
        for (from, to) in parts {
            self.add(format_args!("M{from:.1} {y:.1}H{to:.1}"));
        }
        let Pen { width, opacity, .. } = pen;
        let colour = pen.colour.hex();
        self.add(format_args!("\" stroke=\"{colour}\" stroke-width=\"{width}\" stroke-opacity=\"{opacity}\"/>\n"));
    }

    /// Draws the head of an arrow that comes from `from`.
    pub(super) fn head(&mut self, from: Point, to: Point, size: f64, (colour, opacity): (Colour, f64)) {
        let dx = to.0 - from.0;
        let dy = to.1 - from.1;
        let length = dx.hypot(dy).max(0.1);

        // The base of the head is `size` back along the arrow, with a corner on either side.
        let ux = dx / length * size;
        let uy = dy / length * size;
        let corner = |side: f64| (to.0 - ux + side * uy * 0.45, to.1 - uy - side * ux * 0.45);
        let a = corner(1.0);
        let b = corner(-1.0);

        let colour = colour.hex();
        self.add(format_args!("<path d=\"M{:.1} {:.1}L{:.1} {:.1} {:.1} {:.1}z\"", to.0, to.1, a.0, a.1, b.0, b.1));
        self.add(format_args!(" fill=\"{colour}\" fill-opacity=\"{opacity}\"/>\n"));
    }

    pub(super) fn cross(&mut self, (x, y): Point, size: f64, pen: Pen) {
        self.line((x - size, y - size), (x + size, y + size), pen);
        self.line((x - size, y + size), (x + size, y - size), pen);
    }

    /// Draws a rectangle from its top left to its bottom right corner.
    pub(super) fn area(&mut self, (left, top): Point, (right, bottom): Point, (colour, opacity): (Colour, f64)) {
        let width = (right - left).max(0.0);
        let height = (bottom - top).max(0.0);
        let colour = colour.hex();
        self.add(format_args!("<rect x=\"{left:.1}\" y=\"{top:.1}\" width=\"{width:.1}\""));
        self.add(format_args!(" height=\"{height:.1}\" fill=\"{colour}\" fill-opacity=\"{opacity}\"/>\n"));
    }

    /// Draws vertically centred text, with an outline that keeps lines behind it from touching the letters.
    pub(super) fn text(&mut self, at: Point, text: &str, size: f64, colour: Colour, anchor: Anchor) {
        let paper = Colour::Paper.hex();
        let edge = format!(" stroke=\"{paper}\" stroke-width=\"3\" paint-order=\"stroke\"");
        self.letters(at, text, size, colour, &edge, anchor);
    }

    /// Draws text on a coloured area.
    pub(super) fn text_on_area(&mut self, at: Point, text: &str) {
        self.letters(at, text, SMALL, Colour::Ink, "", Anchor::Start);
    }

    fn letters(&mut self, at: Point, text: &str, size: f64, colour: Colour, edge: &str, anchor: Anchor) {
        let anchor = match anchor {
            Anchor::Start => "",
            Anchor::Middle => " text-anchor=\"middle\"",
            Anchor::End => " text-anchor=\"end\"",
        };

        let colour = colour.hex();
        let text = escape(text);
        self.add(format_args!("<text x=\"{:.1}\" y=\"{:.1}\" font-size=\"{size}\"", at.0, at.1 + size * 0.35));
        self.add(format_args!(" fill=\"{colour}\"{edge}{anchor}>{text}</text>\n"));
    }

    /// Groups whatever `draw` draws under a tooltip.
    pub(super) fn with_tooltip(&mut self, title: &str, draw: impl FnOnce(&mut Self)) {
        self.add(format_args!("<g><title>{}</title>\n", escape(title)));
        draw(self);
        self.0.push_str("</g>\n");
    }

    /// Draws an invisible, wide line that is easy to hover over.
    pub(super) fn hit_area(&mut self, from: Point, to: Point, width: f64) {
        self.add(format_args!("<path d=\"M{:.1} {:.1}L{:.1} {:.1}\"", from.0, from.1, to.0, to.1));
        self.add(format_args!(" stroke-width=\"{width}\" pointer-events=\"stroke\"/>\n"));
    }

    /// Draws a ring as a link target. It is visible only after its link was followed.
    pub(super) fn target(&mut self, id: &str, at: Point) {
        let colour = Colour::Red.hex();
        self.add(format_args!("<circle id=\"{}\" class=\"target\" cx=\"{:.1}\" cy=\"{:.1}\"", escape(id), at.0, at.1));
        self.add(format_args!(
            " r=\"13\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"3\" stroke-opacity=\"0\"/>\n"
        ));
    }

    /// Renders the picture for embedding in a page, which supplies the dark theme.
    pub(super) fn inline(&self, class: &str, (width, height): Point, label: &str) -> String {
        let label = escape(label);
        let body = &self.0;
        format!(
            "<svg class=\"{class}\" viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\" aria-label=\"{label}\">\n{body}</svg>\n"
        )
    }

    /// Renders the picture as a standalone file, with a title, a subtitle and a dark theme.
    pub(super) fn standalone(&self, (width, height): Point, title: &str, sentence: &str) -> String {
        let top = 50.0;
        let rules = theme::dark_rules();
        let mut heading = Self::default();
        heading.area((0.0, -top), (width, height), (Colour::Paper, 1.0));
        heading.text((8.0, 16.0 - top), title, 16.0, Colour::Ink, Anchor::Start);
        heading.text((8.0, 36.0 - top), &cut(sentence, 150), SMALL, Colour::Muted, Anchor::Start);

        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{:.0}\" \
             viewBox=\"0 -{top:.0} {width:.0} {:.0}\">\n<title>{}</title>\n<style>text{{font-family:system-ui,sans-serif}}\
             @media (prefers-color-scheme:dark){{{rules}}}</style>\n{}{}</svg>\n",
            height + top,
            height + top,
            escape(title),
            heading.0,
            self.0,
        )
    }
}

/// Estimates a string's width in pixels. No font is measured, so leave a margin.
pub(super) fn width(text: &str, size: f64) -> f64 {
    text.chars().count() as f64 * size * 0.58
}
