//! Parses `--diagram`: a time range, optionally followed by node names.

use super::units::node_number;
use crate::report::Window;
use crate::settings::{Micros, SECOND};

/// The latest time that `--diagram` accepts: one day.
const LAST_S: f64 = 86_400.0;

/// Parses the range that `--diagram` selects.
///
/// # Errors
/// The range is invalid. The message describes the format.
pub(super) fn window(diagram: Option<&str>, nodes: usize) -> Result<Option<Window>, String> {
    let Some(text) = diagram else { return Ok(None) };
    let last = nodes.saturating_sub(1);
    read(text, nodes).map(Some).ok_or_else(|| {
        format!(
            "--diagram must be seconds from 0 to {LAST_S}, and optionally nodes from n0 to n{last}, such as 4.5..6 \
             or 4.5..6,n{last}, not {text}"
        )
    })
}

fn read(text: &str, nodes: usize) -> Option<Window> {
    let mut parts = text.split(',');
    let (from, until) = parts.next()?.split_once("..")?;
    let seconds = |text: &str| text.trim().parse::<f64>().ok().filter(|seconds| (0.0..=LAST_S).contains(seconds));
    let from = seconds(from)?;
    let until = seconds(until)?;
    let nodes = parts.map(|name| node_number(name, nodes)).collect::<Option<Vec<usize>>>()?;

    let us = |seconds: f64| (seconds * SECOND as f64).round() as Micros;
    (us(until) > us(from)).then(|| Window { from_us: us(from), until_us: us(until), nodes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_two_times_and_optional_nodes() {
        let window = |from_us, until_us, nodes: &[usize]| Some(Window { from_us, until_us, nodes: nodes.to_vec() });
        assert_eq!(read("4.5..6", 3), window(4_500_000, 6_000_000, &[]));
        assert_eq!(read("0..0.25,n2, n0", 3), window(0, 250_000, &[2, 0]));
        for wrong in ["", "3", "3..", "6..4.5", "2..2", "-1..2", "1..NaN", "1..2,n3", "1..2,", "1..90000", "1...2"] {
            assert_eq!(read(wrong, 3), None, "{wrong}");
        }
    }
}
