//! The seeds of randomized tests.

use std::hash::{BuildHasher as _, RandomState};

/// Prints each seed. `RUMORMILL_SEED` sets the first one, which is otherwise random unless the soak's
/// variables select it.
pub(crate) fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let given = std::env::var("RUMORMILL_SEED").ok().and_then(|text| text.parse().ok());
    let random = || RandomState::new().hash_one(0) >> 32;
    let first = given.unwrap_or_else(|| if rumormill_sim::seeds::are_default() { random() } else { 0 });
    rumormill_sim::seeds::seeds(count).map(move |case| first + case).inspect(|seed| println!("RUMORMILL_SEED={seed}"))
}
