//! The format of an entry in a page.
//!
//! ```text
//! form: 2 bits, tag: 6 bits | length of the name + 1 | length of the rest | name | rest
//! rest: row | sequence number | timestamp | number | value, or the era of a tombstone
//! ```
//!
//! All numbers are varints. The timestamp is relative to that of the generation. Zeros fill the unused end of a page.

extern crate alloc;

use alloc::vec::Vec;
use core::ops::Range;

use crate::causality::{Dot, RowId};
use crate::replicated::raw::Raw;
use crate::replicated::typed_entry::GenerationId;

pub(super) const TAG_BITS: u32 = 6;
pub(super) const TAG_MASK: u32 = (1 << TAG_BITS) - 1;

const TOMBSTONE: u8 = 0;
const INT: u8 = 1;
const TEXT: u8 = 2;
const BINARY: u8 = 3;

/// A decoded entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    /// Refers to the entry until the map changes.
    pub(crate) at: u32,
    pub(crate) id: GenerationId,
    /// What the entry's key has after the key of the head. Empty for a head or a root.
    pub(crate) name: &'a [u8],
    /// With its TTL. `None` for a tombstone.
    pub(crate) value: Option<Raw<'a>>,
    pub(crate) stamp_us: u64,
    pub(crate) dot: Dot,
    /// Orders the members of a generation, and all tombstones, by their arrival on this node.
    pub(crate) number: u64,
    /// The era of a tombstone.
    pub(crate) era: u32,
}

#[inline]
fn put(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

#[inline]
fn take(bytes: &mut &[u8]) -> u64 {
    let (mut number, mut shift) = (0, 0);
    while let [byte, rest @ ..] = *bytes {
        (number, shift, *bytes) = (number | u64::from(byte & 0x7f).wrapping_shl(shift), shift + 7, rest);
        if *byte < 0x80 {
            break;
        }
    }
    number
}

const fn varint_len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

const fn zigzag(int: i64) -> u64 {
    (int << 1 ^ int >> 63).cast_unsigned()
}

const fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

impl Record<'_> {
    /// Appends the record. Its tag is the lowest bits of `at`.
    #[inline]
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        let (form, last) = match self.value {
            None => (TOMBSTONE, Some(self.era.into())),
            Some(Raw::Int(int)) => (INT, Some(zigzag(int))),
            Some(Raw::Text(_)) => (TEXT, None),
            Some(Raw::Binary { .. }) => (BINARY, None),
        };
        let delta = zigzag(self.stamp_us.wrapping_sub(self.id.stamp_us).cast_signed());
        let numbers = || [self.dot.row.0.into(), self.dot.seq, delta, self.number].into_iter().chain(last);
        bytes.push(form << TAG_BITS | (self.at & TAG_MASK) as u8);
        put(bytes, self.name.len() as u64 + 1);
        put(bytes, (numbers().map(varint_len).sum::<usize>() + self.value.map_or(0, Raw::len)) as u64);
        bytes.extend_from_slice(self.name);
        numbers().for_each(|number| put(bytes, number));
        self.value.into_iter().flat_map(Raw::pieces).for_each(|piece| bytes.extend_from_slice(piece));
    }
}

/// A record whose rest is not decoded yet.
#[derive(Clone)]
pub(super) struct Frame<'a> {
    /// Its bytes in the page.
    pub(super) range: Range<usize>,
    header: u8,
    pub(super) name: &'a [u8],
    rest: &'a [u8],
}

/// The records of a page, of which the first is at `start`.
#[inline]
pub(super) fn frames(page: &[u8], mut start: usize) -> impl Iterator<Item = Frame<'_>> {
    core::iter::from_fn(move || {
        let (&header, mut bytes) = page.get(start..)?.split_first()?;
        let (name_len, rest_len) = (take(&mut bytes).checked_sub(1)?, take(&mut bytes));
        let (name, bytes) = bytes.split_at_checked(name_len as usize)?;
        let (rest, bytes) = bytes.split_at_checked(rest_len as usize)?;
        let end = page.len() - bytes.len();
        Some(Frame { range: core::mem::replace(&mut start, end)..end, header, name, rest })
    })
}

impl<'a> Frame<'a> {
    /// Identifies the record in its page.
    #[inline]
    pub(super) fn tag(&self) -> u32 {
        u32::from(self.header) & TAG_MASK
    }

    #[inline]
    pub(super) fn has_value(&self) -> bool {
        self.header >> TAG_BITS != TOMBSTONE
    }

    #[inline]
    pub(super) fn decode(&self, page: u32, id: GenerationId) -> Record<'a> {
        let mut rest = self.rest;
        let dot = Dot { row: RowId(take(&mut rest) as u32), seq: take(&mut rest) };
        let (stamp_us, number) = (id.stamp_us.wrapping_add_signed(unzigzag(take(&mut rest))), take(&mut rest));
        let (value, era) = match self.header >> TAG_BITS {
            TOMBSTONE => (None, take(&mut rest) as u32),
            INT => (Some(Raw::Int(unzigzag(take(&mut rest)))), 0),
            TEXT => (Some(Raw::Text(rest)), 0),
            _ => (Some(Raw::binary(rest)), 0),
        };
        Record { at: page | self.tag(), id, name: self.name, value, stamp_us, dot, number, era }
    }
}
