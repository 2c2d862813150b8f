//! Tracks which tables have been full. Each table is reported to the driver once, so that it can be logged.

use crate::replicated::Bound;
use crate::storage::Limits;

/// The tables that have been full, one bit each.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FullTables {
    seen: u8,
    reported: u8,
    /// The first error message from the custom data type, which counts as a single table.
    own: Option<&'static &'static str>,
}

impl FullTables {
    /// Records that a table is full.
    #[inline]
    pub(crate) fn note(&mut self, bound: Bound) {
        if let Bound::Own(text) = bound {
            self.own.get_or_insert(text);
        }
        self.seen |= bit(bound);
    }

    /// Returns the next full table that has not been reported yet.
    pub(crate) fn pop(&mut self, limits: &Limits) -> Option<Bound> {
        if self.seen == self.reported {
            return None;
        }

        let unreported = self.seen & !self.reported;
        let tables = all(limits, self.own.unwrap_or(&""));
        let next = tables.into_iter().find(|bound| unreported & bit(*bound) != 0);
        self.reported |= next.map_or(0, bit);
        next
    }
}

const fn bit(bound: Bound) -> u8 {
    match bound {
        Bound::Values(_) => 1,
        Bound::SetText(_) => 2,
        Bound::Keys(_) => 4,
        Bound::Nodes(_) => 8,
        Bound::Rows(_) => 16,
        Bound::StoreText(_) => 32,
        Bound::Own(_) => 64,
        Bound::NotThere => 128,
        // The driver already knows when its disk is full.
        Bound::Disk(_) => 0,
    }
}

/// The bounds of all tracked tables.
fn all(limits: &Limits, own: &'static &'static str) -> [Bound; 8] {
    [
        Bound::Values(limits.values),
        Bound::SetText(limits.set_text_bytes),
        Bound::Keys(limits.keys),
        Bound::Nodes(limits.nodes),
        Bound::Rows(limits.rows),
        Bound::StoreText(limits.store_text_bytes),
        Bound::Own(own),
        Bound::NotThere,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Storage as _, Tiny};

    #[test]
    fn each_full_table_is_reported_once() {
        let mut tables = FullTables::default();
        assert_eq!(tables.pop(&Tiny::LIMITS), None);
        for bound in all(&Tiny::LIMITS, &"full").into_iter().rev() {
            tables.note(bound);
            tables.note(bound);
            assert_eq!(tables.pop(&Tiny::LIMITS), Some(bound));
            tables.note(bound);
            assert_eq!(tables.pop(&Tiny::LIMITS), None);
        }
    }

    #[test]
    fn several_full_tables_are_reported_one_by_one() {
        let mut tables = FullTables::default();
        all(&Tiny::LIMITS, &"full").into_iter().for_each(|bound| tables.note(bound));
        let reported: std::vec::Vec<Bound> = core::iter::from_fn(|| tables.pop(&Tiny::LIMITS)).collect();
        assert_eq!(reported, all(&Tiny::LIMITS, &"full"));
    }
}
