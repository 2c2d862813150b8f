//! The latest parts of counters. With them a total follows a change without a sum over all who have ever counted.

use std::collections::HashMap;

/// The most parts that are kept. One more makes all of them forgotten.
const PARTS_MAX: usize = 4_096;

/// What some writers have counted, by the keys of the store.
#[derive(Debug, Default)]
pub(super) struct Parts(HashMap<Box<str>, i64>);

impl Parts {
    /// Notes a part, or that it is gone. Gives by how much it has moved, if it was known and still is there.
    pub(super) fn step(&mut self, key: &str, part: Option<i64>) -> Option<i64> {
        let Some(part) = part else {
            self.0.remove(key);
            return None;
        };
        if let Some(known) = self.0.get_mut(key) {
            return part.checked_sub(std::mem::replace(known, part));
        }
        if self.0.len() == PARTS_MAX {
            self.0.clear();
        }
        self.0.insert(key.into(), part);
        None
    }

    /// Forgets all parts, and gives their memory back.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_parts_are_kept_than_the_bound() {
        let mut parts = Parts::default();
        for key in 0..=PARTS_MAX {
            assert_eq!(parts.step(&key.to_string(), Some(1)), None);
        }
        assert_eq!((parts.0.len(), parts.step(&PARTS_MAX.to_string(), Some(3))), (1, Some(2)));
    }
}
