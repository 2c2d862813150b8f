//! The seeds of randomized tests.

use std::hash::{BuildHasher as _, RandomState};

/// Prints each seed. `RUMORMILL_SEED` sets the first one, which is otherwise random.
pub(crate) fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let given = std::env::var("RUMORMILL_SEED").ok().and_then(|text| text.parse().ok());
    let first = given.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    rumormill_sim::seeds::seeds(count).map(move |case| first + case).inspect(|seed| println!("RUMORMILL_SEED={seed}"))
}
