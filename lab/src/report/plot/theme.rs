//! The colours and sizes of all plots, including the dark theme.
//!
//! Plots are drawn in the light colours, each of which has a single purpose. For a dark background, the style sheet
//! from [`dark_rules`] selects elements by their light colour and replaces it. The same SVG therefore works standalone,
//! inside a page, and in a viewer without CSS.

use std::fmt::Write;

/// Canvas units per pixel at the default size. SVG coordinates are integers, and whole pixels are too coarse.
pub(crate) const FINE: i32 = 2;

/// Width of the canvas for a desktop page.
pub(crate) const WIDE: i32 = 960 * FINE;

/// The canvas width for a phone: the same font size at less than half the width.
pub(crate) const NARROW: i32 = 390 * FINE;

/// The font size.
pub(crate) const TEXT: i32 = 13 * FINE;

/// A colour, named by its purpose. The series colours are distinguishable with red-green colour blindness (after Okabe
/// and Ito), and no plot relies on colour alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Colour {
    /// Text and lines that matter most.
    Ink,
    /// Labels of axes.
    Muted,
    /// Lines of the grid.
    Grid,
    /// First series.
    Blue,
    /// Second series.
    Orange,
    /// Third series.
    Green,
    /// Fourth series.
    Purple,
    /// Fifth series.
    Yellow,
    /// Sixth series.
    Sky,
    /// Failures.
    Red,
    /// Background of a plot that stands alone.
    Paper,
}

impl Colour {
    /// All colours.
    pub(crate) const ALL: [Self; 11] = [
        Self::Ink,
        Self::Muted,
        Self::Grid,
        Self::Blue,
        Self::Orange,
        Self::Green,
        Self::Purple,
        Self::Yellow,
        Self::Sky,
        Self::Red,
        Self::Paper,
    ];

    /// The colours of series, in turn.
    pub(crate) const SERIES: [Self; 6] = [Self::Blue, Self::Orange, Self::Green, Self::Purple, Self::Yellow, Self::Sky];

    /// The colour on a light background, as 0xRRGGBB.
    #[must_use]
    pub(crate) const fn light(self) -> u32 {
        match self {
            Self::Ink => 0x1f_26_2e,
            Self::Muted => 0x57_60_6a,
            Self::Grid => 0xe1_e5_ea,
            Self::Blue => 0x00_72_b2,
            Self::Orange => 0xd5_5e_00,
            Self::Green => 0x00_8a_66,
            Self::Purple => 0xa8_4f_8c,
            Self::Yellow => 0xb0_78_00,
            Self::Sky => 0x2f_95_c9,
            Self::Red => 0xb4_23_18,
            Self::Paper => 0xff_ff_ff,
        }
    }

    /// The colour on a dark background, as 0xRRGGBB.
    #[must_use]
    pub(crate) const fn dark(self) -> u32 {
        match self {
            Self::Ink => 0xe8_ec_f0,
            Self::Muted => 0xa3_ad_b8,
            Self::Grid => 0x34_3b_44,
            Self::Blue => 0x58_b4_f0,
            Self::Orange => 0xff_8f_47,
            Self::Green => 0x35_c9_9a,
            Self::Purple => 0xe0_93_c6,
            Self::Yellow => 0xf0_bf_3a,
            Self::Sky => 0x8f_d0_f5,
            Self::Red => 0xff_7b_6e,
            Self::Paper => 0x16_1b_21,
        }
    }

    /// The light colour in SVG notation, such as `#1F262E`.
    #[must_use]
    pub(crate) fn hex(self) -> String {
        format!("#{:06X}", self.light())
    }
}

/// CSS rules that recolour plots for a dark background. They belong inside `@media (prefers-color-scheme: dark)`.
#[must_use]
pub(crate) fn dark_rules() -> String {
    let mut rules = String::new();
    for colour in Colour::ALL {
        let light = colour.hex();
        let dark = colour.dark();
        // Writing to a string cannot fail.
        let _ = write!(rules, "svg [fill='{light}']{{fill:#{dark:06x}}}svg [stroke='{light}']{{stroke:#{dark:06x}}}");
    }
    rules
}

/// Estimates the width of a string in canvas units. No font is measured, so leave a margin.
#[must_use]
pub(crate) fn text_width(text: &str) -> i32 {
    (text.chars().count() as f64 * f64::from(TEXT) * 0.56).ceil() as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Relative luminance as defined by WCAG 2.
    fn luminance(colour: u32) -> f64 {
        let channel = |shift: u32| {
            let c = f64::from((colour >> shift) & 0xff) / 255.0;
            if c <= 0.04045 { c / 12.92 } else { ((c + 0.055) / 1.055).powf(2.4) }
        };
        0.2126 * channel(16) + 0.7152 * channel(8) + 0.0722 * channel(0)
    }

    fn contrast(a: u32, b: u32) -> f64 {
        let a = luminance(a);
        let b = luminance(b);
        (a.max(b) + 0.05) / (a.min(b) + 0.05)
    }

    #[test]
    fn colours_are_distinct_and_contrast_in_both_themes() {
        for (i, colour) in Colour::ALL.into_iter().enumerate() {
            assert!(Colour::ALL[..i].iter().all(|other| other.light() != colour.light()), "{colour:?}");

            // WCAG 2 requires a contrast of 4.5 for text, and 3 for graphics.
            let min = match colour {
                Colour::Ink | Colour::Muted => 4.5,
                Colour::Grid | Colour::Paper => continue,
                _ => 3.0,
            };
            assert!(contrast(colour.light(), Colour::Paper.light()) >= min, "{colour:?} on white");
            assert!(contrast(colour.dark(), Colour::Paper.dark()) >= min, "{colour:?} on black");
        }
    }
}
