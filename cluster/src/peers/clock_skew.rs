//! Detects a local wall clock that disagrees with most members. Replication works regardless, but of two concurrent writes
//! to a key, the one from the faster clock wins.

use std::time::Duration;

const TOLERANCE_S: i64 = 60;

/// Seconds by which the local clock, now at `wall_us`, is ahead of a peer's clock that showed `sample_us` `age` ago. Later
/// jumps of the peer's clock are not visible.
fn ahead_s(wall_us: u64, sample_us: u64, age: Duration) -> i64 {
    (i128::from(wall_us) - i128::from(sample_us) - age.as_micros() as i128).div_euclid(1_000_000) as i64
}

/// Seconds by which the local clock is ahead of most of the samples; 0 within the tolerance.
pub(super) fn ahead_of_most_s(wall_us: u64, samples: impl Iterator<Item = (u64, Duration)>) -> i64 {
    most(samples.map(|(sample_us, age)| ahead_s(wall_us, sample_us, age)).collect())
}

fn most(mut ahead: Vec<i64>) -> i64 {
    ahead.sort_unstable();
    let middle = |at: usize| ahead.get(at).copied().unwrap_or(0);
    match (middle(ahead.len().saturating_sub(1) / 2), middle(ahead.len() / 2)) {
        (low, _) if low > TOLERANCE_S => low,
        (_, high) if high < -TOLERANCE_S => high,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_wrong_if_it_differs_from_more_than_half_of_the_others() {
        for (ahead, expected) in [
            (vec![], 0),
            (vec![600], 600),
            (vec![-60, 60], 0),
            (vec![600, 0], 0),
            (vec![601, 600], 600),
            (vec![0, -600, -601], -600),
            (vec![600, -600], 0),
            (vec![0, 0, 600, 600], 0),
            (vec![0, 600, 600, 600], 600),
        ] {
            assert_eq!(most(ahead.clone()), expected, "{ahead:?}");
        }
    }

    #[test]
    fn a_jump_of_this_clock_shows_and_time_that_passes_does_not() {
        assert_eq!(ahead_s(8_000_000, 5_000_000, Duration::from_secs(3)), 0);
        assert_eq!(ahead_s(3_608_000_000, 5_000_000, Duration::from_secs(3)), 3_600);
        assert_eq!(ahead_s(0, 5_000_000, Duration::from_secs(95)), -100);
    }
}
