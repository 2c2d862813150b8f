//! The encoding of a leaf. Each name is the length of the prefix that it shares with its predecessor, followed by the
//! rest, so similar names take a few bytes each.

extern crate alloc;

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use super::LEAF_BYTES;
use crate::causality::packed::{Unpacker, VARINT_MAX, varint};
use crate::keyspace::map::load_lines;

/// A name in a leaf. `shared` is always the whole common prefix with the previous name.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) shared: usize,
    rest: &'a [u8],
}

impl<'a> Entry<'a> {
    #[inline(always)]
    pub(super) fn at(leaf: &'a [u8], start: usize) -> Option<Self> {
        // Both lengths mostly take one byte.
        if let &[shared @ ..0x80, len @ ..0x80, ref bytes @ ..] = leaf.get(start..)? {
            let rest = bytes.get(..len.into())?;
            return Some(Self { start, end: start + 2 + rest.len(), shared: shared.into(), rest });
        }

        let mut lengths = Unpacker::new(&leaf[start..]);
        let shared = lengths.varint()? as usize;
        let len = lengths.varint()? as usize;

        let at = leaf.len() - lengths.left();
        Some(Self { start, end: at + len, shared, rest: leaf.get(at..at + len)? })
    }

    pub(super) fn all(leaf: &'a [u8]) -> impl Iterator<Item = Self> {
        core::iter::successors(Self::at(leaf, 0), move |entry| Self::at(leaf, entry.end))
    }

    /// Turns the previous name into this one.
    pub(super) fn decode_into(&self, name: &mut Vec<u8>) {
        name.truncate(self.shared);
        name.extend_from_slice(self.rest);
    }
}

pub(super) type Lengths = heapless::Vec<u8, { 2 * VARINT_MAX }>;

/// The start of an entry: the lengths of its shared prefix and of its rest.
pub(super) fn lengths(shared: usize, rest: usize) -> Lengths {
    let varints = [shared, rest].map(|len| varint(len as u64));
    varints.into_iter().flat_map(|(bytes, count)| bytes.into_iter().take(count)).collect()
}

/// Where a name is, or belongs, in a leaf.
pub(super) struct Position<'a> {
    pub(super) rank: usize,
    /// The length of the common prefix with the last smaller name.
    shared: usize,
    /// The first entry that is not smaller, and the length of its common prefix with the name.
    next: Option<(Entry<'a>, usize)>,
    is_found: bool,
}

impl<'a> Position<'a> {
    pub(super) fn of(leaf: &'a [u8], name: &[u8]) -> Self {
        load_lines(leaf, LEAF_BYTES);

        let mut rank = 0;
        let mut shared = 0;
        let mut at = 0;
        while let Some(entry) = Entry::at(leaf, at) {
            // An entry that shares more with its predecessor than the name does is smaller, like that predecessor.
            if entry.shared < shared {
                return Self { rank, shared, next: Some((entry, entry.shared)), is_found: false };
            }
            if entry.shared == shared {
                let rest = &name[shared..];
                let more = entry.rest.iter().zip(rest).take_while(|(one, other)| one == other).count();
                match entry.rest.get(more).cmp(&rest.get(more)) {
                    Ordering::Less => shared += more,
                    order => return Self { rank, shared, next: Some((entry, shared + more)), is_found: order.is_eq() },
                }
            }

            rank += 1;
            at = entry.end;
        }
        Self { rank, shared, next: None, is_found: false }
    }
}

/// Replaces a range of a leaf by the concatenation of `pieces`.
fn replace(leaf: &mut Vec<u8>, range: Range<usize>, pieces: &[&[u8]]) {
    let old_len = leaf.len();
    let end = range.start + pieces.iter().map(|piece| piece.len()).sum::<usize>();
    let new_len = old_len - range.end + end;
    leaf.reserve_exact(new_len.saturating_sub(old_len));
    leaf.resize(old_len.max(new_len), 0);
    leaf.copy_within(range.end..old_len, end);
    leaf.truncate(new_len);

    let mut at = range.start;
    for piece in pieces {
        leaf[at..at + piece.len()].copy_from_slice(piece);
        at += piece.len();
    }
}

/// Returns whether the name is new.
pub(super) fn insert_into(leaf: &mut Vec<u8>, name: &[u8]) -> bool {
    let Position { shared, next, is_found: false, .. } = Position::of(leaf, name) else { return false };
    let rest = &name[shared..];

    // The next entry gets a new predecessor, with which it may share more.
    let (replaced, next_lengths) = next.map_or((leaf.len()..leaf.len(), Lengths::new()), |(next, shared)| {
        let kept = next.rest.len() - (shared - next.shared);
        (next.start..next.end - kept, lengths(shared, kept))
    });
    replace(leaf, replaced, &[&lengths(shared, rest.len()), rest, &next_lengths]);
    true
}

/// Returns whether the name existed.
pub(super) fn remove_from(leaf: &mut Vec<u8>, name: &[u8]) -> bool {
    let Position { next: Some((entry, _)), is_found: true, .. } = Position::of(leaf, name) else { return false };

    // The next entry takes over the bytes that it has shared only with the removed name.
    if let Some(next) = Entry::at(leaf, entry.end) {
        let shared = entry.shared.min(next.shared);
        let taken_over = &name[shared..next.shared];
        let next_lengths = lengths(shared, taken_over.len() + next.rest.len());
        let replaced = entry.start..next.end - next.rest.len();
        replace(leaf, replaced, &[&next_lengths, taken_over]);
    } else {
        let kept = entry.start;
        leaf.truncate(kept);
    }

    if leaf.capacity() > 2 * leaf.len() {
        leaf.shrink_to_fit();
    }
    true
}
