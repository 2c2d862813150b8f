//! Cached totals of named counters. They are updated whenever a part changes, so the cost of a read does not depend on
//! the number of writers.

use crate::id::Value;
use crate::storage::{Buf, Storage};

/// Maximum number of cached totals.
const TOTALS_MAX: usize = 4_096;

/// Two hashes that identify a counter's name. The first is keyed, so peers cannot compute it.
pub(super) type Name = [u64; 2];

pub(super) fn name(text: &str, secret: u64) -> Name {
    [Value::Text(text).keyed_hash(secret), Value::Text(text).hash()]
}

#[derive(Clone, Copy, Debug)]
struct Total {
    name: Name,
    sum: i128,
    parts: u32,
    /// Whether an offset has changed since the counter's first part was stored.
    has_had_offset: bool,
}

/// The result of looking up a counter's total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Sum(i128),
    /// The counter does not exist.
    Absent,
    /// The total is not cached, so the caller must add up the parts.
    Unknown,
}

#[derive(Clone)]
pub(super) struct Totals<S: Storage> {
    /// Sorted by name.
    totals: S::PerKey<Total>,
    /// The number of parts whose counters did not fit. While it is nonzero no counter is added, because its total could
    /// miss one of those parts.
    uncached_parts: u32,
}

impl<S: Storage> Totals<S> {
    /// Creates a table for a store with capacity for `keys` keys.
    pub(super) fn new(keys: usize) -> Self {
        Self { totals: S::PerKey::with_limit(keys.min(TOTALS_MAX)), uncached_parts: 0 }
    }

    fn find(&self, name: Name) -> Result<usize, usize> {
        self.totals.binary_search_by_key(&name, |total| total.name)
    }

    /// Returns the index of a counter's total, or `None` if the total cannot be cached.
    #[inline]
    fn find_or_insert(&mut self, name: Name) -> Option<usize> {
        match self.find(name) {
            Ok(at) => Some(at),
            Err(_) if self.uncached_parts > 0 => None,
            Err(at) => {
                self.totals.push(Total { name, sum: 0, parts: 0, has_had_offset: false }).ok()?;
                self.totals[at..].rotate_right(1);
                Some(at)
            }
        }
    }

    /// O(log counters).
    pub(super) fn get(&self, name: Name) -> Known {
        match self.find(name).ok().and_then(|at| self.totals.get(at)) {
            Some(total) => Known::Sum(total.sum),
            None if self.uncached_parts == 0 => Known::Absent,
            None => Known::Unknown,
        }
    }

    /// Whether a counter has a cached total that offsets have affected.
    pub(super) fn has_had_offset(&self, name: Name) -> bool {
        self.find(name).ok().and_then(|at| self.totals.get(at)).is_some_and(|total| total.has_had_offset)
    }

    /// Records that an offset of a counter was written or deleted. Call it after [`Totals::note`].
    pub(super) fn note_offset(&mut self, name: Name) {
        if let Some(total) = self.find(name).ok().and_then(|at| self.totals.get_mut(at)) {
            total.has_had_offset = true;
        }
    }

    /// Records that a part was added, changed or removed. O(log counters), or O(counters) for a counter's first and
    /// last part.
    pub(super) fn note(&mut self, name: Name, before: Option<i128>, after: Option<i128>) {
        let recount = |parts: u32| (parts + u32::from(after.is_some())).saturating_sub(before.is_some().into());
        let Some(at) = self.find_or_insert(name) else {
            self.uncached_parts = recount(self.uncached_parts);
            return;
        };

        let total = &mut self.totals[at];
        total.sum += after.unwrap_or(0) - before.unwrap_or(0);
        total.parts = recount(total.parts);

        if total.parts == 0 {
            self.totals[at..].rotate_left(1);
            self.totals.truncate(self.totals.len() - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Heap;

    #[test]
    fn no_total_is_added_while_uncached_parts_exist() {
        let [a, b, c] = [[3, 0], [1, 0], [2, 0]];
        let mut totals = Totals::<Heap>::new(2);

        totals.note(a, None, Some(i64::MAX.into()));
        totals.note(a, None, Some(1));
        totals.note(b, None, Some(5));
        totals.note(b, Some(5), Some(0));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Sum(0), Known::Absent]);

        totals.note(c, None, Some(7));
        totals.note(b, Some(0), None);
        // The table has space now, but the total would miss the first part.
        totals.note(c, None, Some(8));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Unknown, Known::Unknown]);

        totals.note(c, Some(7), None);
        totals.note(c, Some(8), None);
        totals.note(c, None, Some(9));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Absent, Known::Sum(9)]);
    }
}
