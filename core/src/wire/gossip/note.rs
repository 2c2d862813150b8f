//! Notes: items of a chunk that annotate the items after them and take no dot. The plain map has only
//! [`Note::Remaining`].

use super::super::chunks::RawEntry;
use crate::causality::{Arg, Entry};

/// An annotation on the items that follow it in a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The next entry expires after this many milliseconds.
    Remaining(u64),
    /// Skips of this chunk up to this dot may hide deletions whose tombstones the sender no longer stores.
    Horizon(u64),
    /// The sender does not know whether the dots of the next skip are dead.
    Hole,
}

const REMAINING: i64 = 1;
const HORIZON: i64 = 2;
const HOLE: i64 = 3;

impl Note {
    /// Encodes the note as an entry. Its tag is reserved, so it cannot be mistaken for an entry of a data type.
    pub(super) fn entry(self) -> Entry<'static> {
        let (kind, number) = match self {
            Self::Remaining(ms) => (REMAINING, ms),
            Self::Horizon(seq) => (HORIZON, seq),
            Self::Hole => (HOLE, 0),
        };
        Entry::two(Entry::NOTHING.tag, [Arg::Int(kind), Arg::unsigned(number)])
    }

    /// The note that an item encodes; `None` for an ordinary entry.
    #[must_use]
    pub fn of(raw: &RawEntry<'_>) -> Option<Self> {
        let [kind, number] = raw.integer_pair(Entry::NOTHING.tag)?;
        let number = u64::try_from(number).ok()?;
        match kind {
            REMAINING => Some(Self::Remaining(number)),
            HORIZON => Some(Self::Horizon(number)),
            HOLE => Some(Self::Hole),
            _ => None,
        }
    }
}
