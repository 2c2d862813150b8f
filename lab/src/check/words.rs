//! Formats numbers, times and lists for findings.

pub(crate) use crate::diagnostic::listed as examples;
use crate::settings::Micros;

/// Microseconds as seconds.
pub(crate) fn seconds(us: Micros) -> f64 {
    us as f64 / 1e6
}

/// Microseconds as milliseconds.
pub(crate) fn millis(us: Micros) -> f64 {
    us as f64 / 1e3
}

/// `1 value`, `3 values`
pub(crate) fn count(n: usize, what: &str) -> String {
    if n == 1 { format!("1 {what}") } else { format!("{n} {what}s") }
}

/// `3 values were`
pub(crate) fn were(n: usize, what: &str) -> String {
    format!("{} {}", count(n, what), if n == 1 { "was" } else { "were" })
}
