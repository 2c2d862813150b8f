//! Bounds how often a test may excuse a documented limit.
//!
//! A fault that has the symptoms of a limit fails no single trial. It shows only as a higher rate of that limit.

use super::are_default;

/// A limit whose true rate is its ceiling fails fewer than this share of a test's runs.
const FALSE_ALARM_RATE: f64 = 1e-6;

/// Asserts that chance explains how many trials have met `limit`, if its rate is at most `ceiling`. Pass one result for
/// each trial that could have met the limit, because other trials would dilute the rate.
///
/// Prints the counts, which `testing/soak` adds up over all runs of the test.
///
/// # Panics
///
/// If the limit is too frequent, or if the default seeds yield so few trials that no result could fail.
#[track_caller]
pub fn assert_rare(limit: &str, ceiling: f64, is_met: impl IntoIterator<Item = bool>) {
    let results: Vec<bool> = is_met.into_iter().collect();
    let trials = results.len();
    let met = results.iter().filter(|is_met| **is_met).count();

    let allowed = most_by_chance(trials, ceiling);
    assert!(met <= allowed, "{met} of {trials} trials meet a limit whose ceiling is {ceiling}: {limit}");
    assert!(allowed < trials || !are_default(), "{trials} trials cannot exceed a ceiling of {ceiling}: {limit}");

    eprintln!("Documented limit: {limit}. Met in {met} of {trials} trials, with a ceiling of {ceiling}.");
}

/// The largest number of `trials` that meet a limit of this rate with a chance of at least [`FALSE_ALARM_RATE`].
fn most_by_chance(trials: usize, rate: f64) -> usize {
    // Sums the binomial distribution from its upper end. Its terms underflow unless they are kept as logarithms.
    let mut ln_chance = trials as f64 * rate.ln();
    let mut chance_of_at_least = 0.0;
    for met in (1..=trials).rev() {
        chance_of_at_least += ln_chance.exp();
        if chance_of_at_least >= FALSE_ALARM_RATE {
            return met;
        }
        ln_chance += (met as f64 / (trials - met + 1) as f64 * (1.0 - rate) / rate).ln();
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chance_explains_one_head_in_each_of_19_tosses_but_not_of_20() {
        // 2^19 is below a million, and 2^20 is above it.
        assert_eq!(most_by_chance(19, 0.5), 19);
        assert_eq!(most_by_chance(20, 0.5), 19);
    }

    #[test]
    fn the_bound_of_many_trials_is_close_to_the_ceiling() {
        // One in a million is 4.75 standard deviations, of 500 each, above the mean.
        assert!((502_370..502_385).contains(&most_by_chance(1_000_000, 0.5)));
    }

    #[test]
    fn a_limit_that_every_trial_meets_fails() {
        let met_always = std::panic::catch_unwind(|| assert_rare("an example", 0.5, [true; 20]));

        assert!(met_always.is_err());
    }

    #[test]
    fn too_few_trials_fail_with_the_default_seeds() {
        let too_few = std::panic::catch_unwind(|| assert_rare("an example", 0.5, [false; 19]));

        assert_eq!(too_few.is_err(), are_default());
    }
}
