//! Parses and prints scores as Redis does, which uses `strtod` and `%.17g`.

use core::fmt::NumBuffer;

use crate::error::{Error, Result};
use crate::reply::Replies;

pub(super) const NOT_A_FLOAT: Error = Error::fixed("ERR value is not a valid float");

/// Turns -0 into 0, which `total_cmp` would order differently.
pub(super) fn without_negative_zero(score: f64) -> f64 {
    score + 0.0
}

fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// A score or a weight. A number that overflows or underflows is invalid.
pub(super) fn parse_score(text: &[u8]) -> Result<f64> {
    let score = parse_number(text).ok_or(NOT_A_FLOAT)?;

    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let has_nonzero_digit = mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    let is_out_of_range = has_nonzero_digit && (score.is_infinite() || score == 0.0);
    if is_out_of_range { Err(NOT_A_FLOAT) } else { Ok(score) }
}

/// One end of a range of scores.
#[derive(Clone, Copy)]
pub(super) struct ScoreBound {
    pub(super) score: f64,
    pub(super) is_excluded: bool,
}

impl ScoreBound {
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        let digits = text.trim_prefix(b"(");
        let score = if digits.is_empty() { Some(0.0) } else { parse_number(digits.trim_ascii_start()) };
        let score = score.ok_or(Error::fixed("ERR min or max is not a float"))?;
        Ok(Self { score, is_excluded: text.starts_with(b"(") })
    }

    /// Whether a range that starts here can include a score.
    pub(super) fn is_below(self, score: f64) -> bool {
        if self.is_excluded { self.score < score } else { self.score <= score }
    }

    /// Whether a range that ends here can include a score.
    pub(super) fn is_above(self, score: f64) -> bool {
        if self.is_excluded { self.score > score } else { self.score >= score }
    }
}

/// A score with 17 significant digits, without trailing zeros.
pub(super) fn format_score(score: f64) -> String {
    if score.fract() == 0.0 && score.abs() < 1e17 {
        return (score as i64).format_into(&mut NumBuffer::new()).into();
    }

    let scientific = format!("{score:.16e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    match exponent.parse::<i32>().unwrap_or(0) {
        exponent @ -4..=16 => trimmed(&format!("{score:.*}", (16 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}

impl Replies {
    /// Appends a score, or null.
    pub(super) fn score(&mut self, score: Option<f64>) {
        match score.map(format_score) {
            None => self.null(),
            Some(text) if self.is_resp3 => self.line(b',', text.as_bytes()),
            Some(text) => self.bulk(text.as_bytes()),
        }
    }

    /// Starts a list of members. With `has_pairs`, each member starts with [`Replies::pair`].
    pub(super) fn members(&mut self, len: usize, has_pairs: bool) {
        if has_pairs { self.pairs(len) } else { self.array(len) }
    }

    /// Starts a list of names with their scores or values.
    pub(super) fn pairs(&mut self, len: usize) {
        self.array(if self.is_resp3 { len } else { 2 * len });
    }

    /// Starts a name with its score or value. RESP2 does not nest them.
    pub(super) fn pair(&mut self) {
        if self.is_resp3 {
            self.array(2);
        }
    }

    /// Appends an item of [`Replies::members`].
    pub(super) fn member(&mut self, name: &[u8], score: Option<f64>) {
        if score.is_none() {
            return self.bulk(name);
        }
        self.pair();
        self.bulk(name);
        self.score(score);
    }
}
