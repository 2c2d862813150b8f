//! The totals of counters by name. They follow each change of a part, so that a read costs the same however many nodes have counted.

use crate::id::Value;
use crate::storage::{Buf, Storage};

/// The most counters whose totals are kept.
const TOTALS_MAX: usize = 4_096;

/// Two hashes that stand for the name of a counter. Peers cannot compute the first one.
pub(super) type Name = [u64; 2];

pub(super) fn name(text: &str, secret: u64) -> Name {
    [Value::Text(text).keyed_hash(secret), Value::Text(text).hash()]
}

#[derive(Clone, Copy, Debug)]
struct Total {
    name: Name,
    sum: i128,
    parts: u32,
}

/// What the table knows of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Sum(i128),
    /// Nobody has counted.
    Absent,
    /// There were too many counters: its parts have to be added up.
    Unknown,
}

/// See the module.
#[derive(Clone)]
pub(super) struct Totals<S: Storage> {
    /// In the order of the names.
    totals: S::PerKey<Total>,
    /// The parts of counters that found no room. While there are any, no counter is added: it might have one of them.
    outside: u32,
}

impl<S: Storage> Totals<S> {
    /// A table for a store with room for so many keys.
    pub(super) fn new(keys: usize) -> Self {
        Self { totals: S::PerKey::with_limit(keys.min(TOTALS_MAX)), outside: 0 }
    }

    fn find(&self, name: Name) -> Result<usize, usize> {
        self.totals.binary_search_by_key(&name, |total| total.name)
    }

    /// O(log counters).
    pub(super) fn get(&self, name: Name) -> Known {
        match self.find(name).ok().and_then(|at| self.totals.get(at)) {
            Some(total) => Known::Sum(total.sum),
            None if self.outside == 0 => Known::Absent,
            None => Known::Unknown,
        }
    }

    /// A part of a counter has changed, come or gone. O(log counters), and O(counters) for its first and its last part.
    pub(super) fn note(&mut self, name: Name, before: Option<i128>, after: Option<i128>) {
        let moved = |parts: u32| (parts + u32::from(after.is_some())).saturating_sub(before.is_some().into());
        let at = match self.find(name) {
            Ok(at) => at,
            Err(at) if self.outside == 0 && self.totals.push(Total { name, sum: 0, parts: 0 }).is_ok() => {
                self.totals[at..].rotate_right(1);
                at
            }
            Err(_) => return self.outside = moved(self.outside),
        };
        let total = &mut self.totals[at];
        total.sum += after.unwrap_or(0) - before.unwrap_or(0);
        total.parts = moved(total.parts);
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
    fn a_counter_that_found_no_room_has_no_total_until_all_such_parts_are_gone() {
        let [a, b, c] = [[3, 0], [1, 0], [2, 0]];
        let mut totals = Totals::<Heap>::new(2);
        totals.note(a, None, Some(i64::MAX.into()));
        totals.note(a, None, Some(1));
        totals.note(b, None, Some(5));
        totals.note(b, Some(5), Some(0));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Sum(0), Known::Absent]);
        totals.note(c, None, Some(7));
        totals.note(b, Some(0), None);
        // There is room now, but the first part would be missing.
        totals.note(c, None, Some(8));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Unknown, Known::Unknown]);
        totals.note(c, Some(7), None);
        totals.note(c, Some(8), None);
        totals.note(c, None, Some(9));
        assert_eq!([a, b, c].map(|name| totals.get(name)), [Known::Sum(1 << 63), Known::Absent, Known::Sum(9)]);
    }
}
