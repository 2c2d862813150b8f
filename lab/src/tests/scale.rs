//! How much the long tests run. `RUMORMILL_FULL` selects the sizes of a campaign.

use std::ops::Range;

pub(crate) use rumormill_sim::seeds::is_full;
use rumormill_sim::seeds::sample;

/// A fifth of `count` seeds, or all in a campaign.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    0..sample(count)
}
