//! The seen set, which stops a broadcast value from being stored or forwarded twice.
//!
//! It is exact and has a fixed capacity: a full set refuses new values, and never drops old ones. An integer from 0 to
//! [`Limits::dense_values`] takes one bit. Any other value takes a slot in a hash table, which stores only the value's
//! *position* in the list of a `BroadcastSet` (`set.rs`). That list also has the number of values.

use crate::id::Value;
use crate::storage::{Buf, Index, Limits, Storage};

/// The values that a node has seen. Both operations take O(1) and do not allocate.
#[derive(Clone)]
pub(super) struct SeenSet<S: Storage> {
    dense: S::DenseBits,
    sparse: S::ValueIndex,
    /// The secret key of the hashes in `sparse`, so that clients cannot cause collisions.
    key: u64,
}

impl<S: Storage> SeenSet<S> {
    /// Reserves space for [`Limits::values`] values. Call [`SeenSet::init`] before use.
    #[inline(always)]
    pub(super) fn uninit(limits: &Limits) -> Self {
        Self {
            dense: S::DenseBits::with_limit(limits.dense_values.div_ceil(64)),
            sparse: S::ValueIndex::with_limit(limits.values),
            key: 0,
        }
    }

    pub(super) fn init(&mut self, limits: &Limits, key: u64) {
        self.key = key;
        self.dense.fill_to(limits.dense_values.div_ceil(64), 0);
    }

    /// Whether a value was inserted. `value_at` returns the value at a position.
    #[inline(always)]
    pub(super) fn contains<'v>(&self, value: Value<'_>, value_at: impl Fn(u32) -> Value<'v>) -> bool {
        if let Some((at, mask)) = locate_bit(value)
            && let Some(word) = self.dense.get(at)
        {
            return word & mask != 0;
        }

        let hash = value.keyed_hash(self.key);
        self.sparse.find(hash, |position| value_at(position) == value).is_some()
    }

    /// Inserts a new value, which the caller stores at `position`. Returns false if the set is full.
    #[inline(always)]
    pub(super) fn insert<'v>(&mut self, value: Value<'_>, position: u32, value_at: impl Fn(u32) -> Value<'v>) -> bool {
        if let Some((at, mask)) = locate_bit(value)
            && let Some(word) = self.dense.get_mut(at)
        {
            *word |= mask;
            return true;
        }

        let hash = value.keyed_hash(self.key);
        let hash_at = |other| value_at(other).keyed_hash(self.key);
        self.sparse.insert(hash, position, hash_at)
    }

    /// Whether a value belongs in the bitmap.
    #[inline(always)]
    pub(super) fn is_dense(&self, value: Value<'_>) -> bool {
        locate_bit(value).is_some_and(|(at, _)| at < self.dense.len())
    }
}

/// The word and the mask of a non-negative integer in a bitmap.
#[inline(always)]
fn locate_bit(value: Value<'_>) -> Option<(usize, u64)> {
    let Value::Int(int) = value else { return None };
    let bit = usize::try_from(int).ok()?;
    Some((bit / 64, 1 << (bit % 64)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Tiny;

    #[test]
    fn exactly_the_inserted_values_are_seen() {
        let end = Tiny::LIMITS.dense_values as i64;
        let integers = [0, 31, 63, 64, end - 1, end, -1, i64::MAX].map(Value::Int);
        let values = [&integers[..], &[Value::Text("0"), Value::Text("")]].concat();
        let value_at = |position| values[position as usize];
        let mut seen = SeenSet::<Tiny>::uninit(&Tiny::LIMITS);
        seen.init(&Tiny::LIMITS, 7);
        for (position, value) in (0..).zip(&values) {
            assert!(seen.insert(*value, position, value_at));
            for (at, other) in (0..).zip(&values) {
                assert_eq!(seen.contains(*other, value_at), at <= position, "{other:?} after {value:?}");
            }
        }
    }
}
