//! The seeds of randomized tests.

use std::hash::{BuildHasher as _, RandomState};

/// Prints each seed. `RUMORMILL_SEED` and `RUMORMILL_SEEDS` set the first one and their number.
pub(crate) fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("RUMORMILL_SEED").unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    (first..first + number("RUMORMILL_SEEDS").unwrap_or(count)).inspect(|seed| println!("RUMORMILL_SEED={seed}"))
}
