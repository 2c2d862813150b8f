//! How much the long tests run. `RUMORMILL_FULL` selects the sizes of a campaign.

use std::ops::Range;

pub(crate) fn is_full() -> bool {
    std::env::var_os("RUMORMILL_FULL").is_some()
}

/// A fifth of `count` seeds, or all in a campaign.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    0..if is_full() { count } else { count.div_ceil(5) }
}
