//! Tooltips for the points of a plot: transparent areas with a title, drawn on top of everything else.

use std::fmt::Write;

use super::theme::FINE;
use crate::report::text::escape;

type Pixel = (i32, i32);

/// The diameter of the hover area around a point.
const AROUND: i32 = 12 * FINE;

/// Renders the tooltips for points, and for rectangles given by two corners. Insert them just before the end of the
/// SVG.
pub(super) fn elements(points: &[(Pixel, &str)], rectangles: &[([Pixel; 2], String)]) -> String {
    let mut out = String::new();
    // Writing to a string cannot fail.
    if !rectangles.is_empty() {
        out.push_str("<g fill=\"none\" pointer-events=\"all\">\n");
        for ([(left, top), (right, bottom)], text) in rectangles {
            let width = (right - left).max(FINE);
            let height = (bottom - top).max(FINE);
            let text = escape(text);
            let _ = write!(out, "<rect x=\"{left}\" y=\"{top}\" width=\"{width}\" height=\"{height}\">");
            let _ = writeln!(out, "<title>{text}</title></rect>");
        }
        out.push_str("</g>\n");
    }

    if !points.is_empty() {
        let _ = writeln!(out, "<g stroke-width=\"{AROUND}\" stroke-linecap=\"round\" pointer-events=\"stroke\">");
        for ((x, y), text) in points {
            let _ = writeln!(out, "<path d=\"M{x} {y}h0\"><title>{}</title></path>", escape(text));
        }
        out.push_str("</g>\n");
    }
    out
}
