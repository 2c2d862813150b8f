//! Axes: positions of values and ticks.

use crate::report::text::grouped;

/// An axis of numbers, linear or logarithmic.
#[derive(Clone, Debug)]
pub(crate) struct Axis {
    /// The quantity on the axis with its unit: "latency, ms".
    pub label: String,
    from: f64,
    to: f64,
    log: bool,
    /// Whether values below the start are clamped to it, which the first tick indicates.
    below: bool,
}

impl Axis {
    /// A linear axis. An empty range becomes one of length 1.
    #[must_use]
    pub(crate) fn linear(label: &str, from: f64, to: f64) -> Self {
        let to = if to > from { to } else { from + 1.0 };
        Self { label: label.to_owned(), from, to, log: false, below: false }
    }

    /// A linear axis from 0 to a little above the largest value.
    #[must_use]
    pub(crate) fn up_to(label: &str, largest: f64) -> Self {
        Self::linear(label, 0.0, if largest > 0.0 { largest * 1.06 } else { 1.0 })
    }

    /// A logarithmic axis. Values below `from`, including zero, are drawn at its start.
    ///
    /// # Panics
    /// If `from` is not positive.
    #[must_use]
    pub(crate) fn log(label: &str, from: f64, to: f64) -> Self {
        assert!(from > 0.0, "a logarithmic axis must start above 0");
        let to = if to > from { to } else { from * 10.0 };
        Self { label: label.to_owned(), from, to, log: true, below: false }
    }

    /// An axis that fits these values. It is logarithmic if a linear axis would crowd most values near 0. A logarithmic
    /// axis starts at `min`, and smaller values are drawn there.
    #[must_use]
    pub(crate) fn fitting(label: &str, values: &[f64], min: f64) -> Self {
        let mut sorted: Vec<f64> = values.iter().copied().filter(|value| value.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let largest = sorted.last().copied().unwrap_or(0.0);
        let middle = sorted.get(sorted.len() / 2).copied().unwrap_or(0.0);

        if largest > 20.0 * middle.max(min) {
            let smallest = sorted.first().copied().unwrap_or(min);
            let from = if smallest < min { min } else { 10f64.powf(smallest.log10().floor()) };
            Self { below: smallest < from, ..Self::log(label, from, largest * 1.3) }
        } else {
            Self::up_to(label, largest)
        }
    }

    /// Whether the axis is logarithmic.
    #[must_use]
    pub(crate) const fn is_log(&self) -> bool {
        self.log
    }

    /// The lower bound.
    #[must_use]
    pub(crate) const fn from(&self) -> f64 {
        self.from
    }

    /// The upper bound.
    #[must_use]
    pub(crate) const fn to(&self) -> f64 {
        self.to
    }

    /// The position of a value, clamped to the range from 0 at the start to 1 at the end.
    #[must_use]
    pub(crate) fn share(&self, value: f64) -> f64 {
        let share = if self.log {
            (value.max(self.from).ln() - self.from.ln()) / (self.to.ln() - self.from.ln())
        } else {
            (value - self.from) / (self.to - self.from)
        };
        if share.is_nan() { 0.0 } else { share.clamp(0.0, 1.0) }
    }

    /// Returns at most about `max` ticks at round values, with their labels.
    #[must_use]
    pub(crate) fn ticks(&self, max: usize) -> Vec<(f64, String)> {
        if self.log { self.log_ticks(max) } else { self.linear_ticks(max) }
    }

    fn linear_ticks(&self, max: usize) -> Vec<(f64, String)> {
        let least_step = (self.to - self.from) / max.max(1) as f64;
        let power = 10f64.powf(least_step.log10().floor());
        let step = [1.0, 2.0, 5.0, 10.0].into_iter().map(|m| m * power).find(|s| *s >= least_step * 0.999);
        let step = step.unwrap_or(least_step);

        let decimals = usize::try_from(-step.log10().floor() as i64).unwrap_or(0);
        let first = (self.from / step - 1e-9).ceil() as i64;
        let last = (self.to / step + 1e-9).floor() as i64;
        (first..=last).map(|i| i as f64 * step).map(|value| (value, label(value, decimals))).collect()
    }

    fn log_ticks(&self, max: usize) -> Vec<(f64, String)> {
        let first = self.from.log10().floor() as i32;
        let last = self.to.log10().ceil() as i32;
        let decades = (last - first).unsigned_abs() as usize;
        // A short axis could otherwise have a single tick.
        let is_short = self.to < 50.0 * self.from;
        let multiples: &[f64] = if is_short || decades * 3 <= max { &[1.0, 2.0, 5.0] } else { &[1.0] };
        let every = decades.div_ceil(max.max(1)).max(1);

        let mut ticks = Vec::new();
        for exponent in (first..=last).step_by(every) {
            for multiple in multiples {
                let value = multiple * 10f64.powi(exponent);
                if value >= self.from * 0.999 && value <= self.to * 1.001 {
                    ticks.push((value, label(value, usize::try_from(-exponent).unwrap_or(0))));
                }
            }
        }

        if self.below
            && let Some((value, label)) = ticks.first_mut()
            && *value <= self.from * 1.001
        {
            label.insert_str(0, "≤ ");
        }
        ticks
    }
}

fn label(value: f64, decimals: usize) -> String {
    if decimals == 0 { grouped(value) } else { format!("{value:.decimals$}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis, max: usize) -> Vec<String> {
        axis.ticks(max).into_iter().map(|(_, label)| label).collect()
    }

    #[test]
    fn ticks_are_at_round_values() {
        assert_eq!(labels(&Axis::linear("s", 0.0, 31.0), 8), ["0", "5", "10", "15", "20", "25", "30"]);
        assert_eq!(labels(&Axis::linear("s", 0.0, 0.9), 5), ["0.0", "0.2", "0.4", "0.6", "0.8"]);
        assert_eq!(labels(&Axis::linear("n", -40.0, 25.0), 5), ["-40", "-20", "0", "20"]);
        assert_eq!(labels(&Axis::log("ms", 0.1, 6000.0), 6), ["0.1", "1", "10", "100", "1,000"]);
        assert_eq!(labels(&Axis::log("ms", 1.0, 30.0), 8), ["1", "2", "5", "10", "20"]);
        assert_eq!(labels(&Axis::up_to("n", 0.0), 4), ["0.0", "0.5", "1.0"]);
    }

    #[test]
    fn axis_is_logarithmic_only_for_skewed_values() {
        assert!(!Axis::fitting("ms", &[100.0, 200.0, 900.0], 0.1).is_log());
        assert!(Axis::fitting("ms", &[0.5, 0.6, 0.7, 5000.0], 0.1).is_log());
        assert_eq!(labels(&Axis::fitting("ms", &[0.0, 0.0, 0.0, 5000.0], 0.1), 5)[0], "≤ 0.1");
        assert_eq!(labels(&Axis::fitting("ms", &[3.0, 3.0, 3.0, 5000.0], 0.1), 5)[0], "1");
        assert!(!Axis::fitting("ms", &[], 0.1).is_log());
        assert!(!Axis::fitting("ms", &[0.0, 0.0], 0.1).is_log());
    }

    #[test]
    fn out_of_range_values_are_clamped() {
        let axis = Axis::log("ms", 1.0, 100.0);
        assert_eq!([0.0, 1.0, 10.0, 100.0, 1e9].map(|v| axis.share(v)), [0.0, 0.0, 0.5, 1.0, 1.0]);
    }
}
