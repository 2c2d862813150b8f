//! A time that the lab measures by polling, and so knows only to lie between two polls.

use std::fmt;

use crate::report::text::ms;

/// The upper bound stands for the time itself if it is at most this many times the lower one.
const MAX_PLAIN_RATIO: f64 = 1.25;

/// Explains the sign with which [`Bounds`] marks an upper bound.
pub(super) const BOUND_NOTE: &str =
    "A time with ≤ is an upper bound: the lab's polls are too far apart to measure it within 25 %.";

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// Until the last poll that found the nodes not yet converged.
    pub min_ms: f64,
    /// Until the poll that found them converged; infinite if none did.
    pub max_ms: f64,
}

impl Bounds {
    pub(super) const NEVER: Self = Self { min_ms: f64::INFINITY, max_ms: f64::INFINITY };

    pub(super) fn exact(time_ms: f64) -> Self {
        Self { min_ms: time_ms, max_ms: time_ms }
    }

    /// Whether the time between polls may be a large part of the upper bound.
    pub(super) fn is_coarse(self) -> bool {
        self.max_ms.is_finite() && self.max_ms > MAX_PLAIN_RATIO * self.min_ms
    }

    /// How far a time lies outside the bounds: negative below them, and NaN for NaN.
    pub(super) fn error_of(self, time_ms: f64) -> f64 {
        if time_ms < self.min_ms {
            time_ms - self.min_ms
        } else if time_ms <= self.max_ms {
            0.0
        } else {
            time_ms - self.max_ms
        }
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_coarse() { "≤ " } else { "" }, ms(self.max_ms))
    }
}
