//! Parses command-line values: durations with optional units, and node names.

use crate::settings::SECOND;

const UNITS: [(&str, f64); 5] = [("us", 1.0), ("ms", 1e3), ("min", 6e7), ("h", 3.6e9), ("s", SECOND as f64)];

/// A time in seconds: `10`, `10s` or `500ms`.
pub(super) fn seconds(text: &str) -> Result<f64, String> {
    time(text, SECOND as f64).ok_or_else(|| "expected a number of seconds, such as 10, 10s or 500ms".to_owned())
}

/// A time in milliseconds: `100`, `100ms` or `0.1s`.
pub(super) fn millis(text: &str) -> Result<f64, String> {
    time(text, 1e3).ok_or_else(|| "expected a number of milliseconds, such as 100, 100ms or 0.1s".to_owned())
}

/// Parses the name of a node in a cluster of `nodes` nodes: `n12` is 12.
pub(super) fn node_number(name: &str, nodes: usize) -> Option<usize> {
    let number = name.trim().strip_prefix('n')?.parse::<usize>().ok()?;
    (number < nodes).then_some(number)
}

/// Parses a duration with an optional unit. `default_unit` is the unit of the result and of a bare number, in
/// microseconds.
fn time(text: &str, default_unit: f64) -> Option<f64> {
    let text = text.trim();
    let (number, unit) =
        UNITS.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit))).unwrap_or((text, default_unit));
    Some(number.trim_end().parse::<f64>().ok()? * unit / default_unit)
}

/// A fraction: `0.1` or `10%`.
pub(super) fn share(text: &str) -> Result<f64, String> {
    let (number, unit) = text.trim().strip_suffix('%').map_or((text, 1.0), |number| (number, 100.0));
    number
        .trim()
        .parse::<f64>()
        .map(|number| number / unit)
        .map_err(|_| "expected a fraction, such as 0.1 or 10%".to_owned())
}

/// Operations per second: `100`.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let number = text.trim().trim_end_matches("/s").trim_end_matches("Hz");
    number.parse().map_err(|_| "expected a number of operations per second, such as 100".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_an_optional_unit() {
        for (text, as_seconds) in [("10", 10.0), ("10s", 10.0), ("500ms", 0.5), ("2 min", 120.0), ("-5", -5.0)] {
            assert_eq!(seconds(text), Ok(as_seconds), "{text}");
        }
        for (text, as_millis) in [("100", 100.0), ("100ms", 100.0), ("0.1s", 100.0), ("250us", 0.25)] {
            assert_eq!(millis(text), Ok(as_millis), "{text}");
        }
        assert_eq!((share("10%"), rate("50/s")), (Ok(0.1), Ok(50.0)));
        for text in ["", "ms", "fast", "10 s s"] {
            assert!(seconds(text).is_err() && millis(text).is_err(), "{text}");
        }
    }
}
