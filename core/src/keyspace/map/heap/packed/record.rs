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
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::raw::Raw;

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
    /// Where a packed entry starts and ends in its page.
    pub(crate) span: (u32, u32),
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

/// Writes a varint at an offset, and returns its end.
#[inline(always)]
fn put(bytes: &mut [u8], mut at: usize, mut number: u64) -> usize {
    while number >= 0x80 {
        bytes[at] = number as u8 | 0x80;
        at += 1;
        number >>= 7;
    }
    bytes[at] = number as u8;
    at + 1
}

/// Splits off a varint.
#[inline(always)]
fn take(bytes: &mut &[u8]) -> u64 {
    let Some(&first) = bytes.split_off_first() else { return 0 };
    let mut number = u64::from(first);
    let mut shift = 0;
    let mut last = first;
    while last >= 0x80
        && let Some(&byte) = bytes.split_off_first()
    {
        shift += 7;
        last = byte;
        // Subtracting 1 clears the continuation bit of the previous byte.
        number = number.wrapping_add(u64::from(byte).wrapping_sub(1).wrapping_shl(shift));
    }
    number
}

const fn varint_len(number: u64) -> usize {
    // The same as `ilog2 / 7 + 1`, without the division.
    ((number | 1).ilog2() as usize * 9 + 73) / 64
}

const fn zigzag(int: i64) -> u64 {
    (int << 1 ^ int >> 63).cast_unsigned()
}

const fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

impl<'a> Record<'a> {
    /// A record that is not stored yet.
    #[inline(always)]
    pub(crate) fn new(id: GenerationId, name: &'a [u8], value: Option<Raw<'a>>, stamp_us: u64, dot: Dot) -> Self {
        Self { at: 0, span: (0, 0), id, name, value, stamp_us, dot, number: 0, era: 0 }
    }

    /// Appends the record. Its tag is the lowest bits of `at`.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        self.encode_into(|len| {
            let start = bytes.len();
            bytes.resize(start + len, 0);
            bytes.get_mut(start..)
        });
    }

    /// Writes the record to the bytes that `place` returns for its length. Returns whether there were any.
    #[inline(always)]
    pub(super) fn encode_into<'p>(&self, place: impl FnOnce(usize) -> Option<&'p mut [u8]>) -> bool {
        let (form, value_varint) = match self.value {
            None => (TOMBSTONE, Some(self.era.into())),
            Some(Raw::Int(int)) => (INT, Some(zigzag(int))),
            Some(Raw::Text(_)) => (TEXT, None),
            Some(Raw::Binary { .. }) => (BINARY, None),
        };
        let delta = zigzag(self.stamp_us.wrapping_sub(self.id.stamp_us).cast_signed());
        let numbers = [self.dot.row.0.into(), self.dot.seq, delta, self.number];

        let name_len = self.name.len();
        let value_len = value_varint.map_or_else(|| self.value.map_or(0, Raw::len), varint_len);
        let rest_len = numbers.into_iter().map(varint_len).sum::<usize>() + value_len;
        let header_len = 1 + varint_len(name_len as u64 + 1) + varint_len(rest_len as u64);
        let Some(bytes) = place(header_len + name_len + rest_len) else { return false };

        bytes[0] = form << TAG_BITS | (self.at & TAG_MASK) as u8;
        let mut at = put(bytes, 1, name_len as u64 + 1);
        at = put(bytes, at, rest_len as u64);
        bytes[at..at + name_len].copy_from_slice(self.name);
        at += name_len;

        for number in numbers {
            at = put(bytes, at, number);
        }
        if let Some(number) = value_varint {
            put(bytes, at, number);
        } else if let Some(value) = self.value {
            value.copy_to(&mut bytes[at..]);
        }
        true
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
#[inline(always)]
pub(super) fn frames(page: &[u8], start: usize) -> Frames<'_> {
    Frames { page_len: page.len(), rest: page.get(start..).unwrap_or(&[]) }
}

/// Splits off the lengths of a record's name and rest.
#[inline(never)]
fn long_lengths(mut bytes: &[u8]) -> Option<(u32, u32, &[u8])> {
    let name_len = take(&mut bytes).checked_sub(1)? as u32;
    let rest_len = take(&mut bytes) as u32;
    Some((name_len, rest_len, bytes))
}

pub(super) struct Frames<'a> {
    page_len: usize,
    rest: &'a [u8],
}

impl<'a> Iterator for Frames<'a> {
    type Item = Frame<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Frame<'a>> {
        // Both lengths mostly take one byte. A zero in place of the first one is the unused end of the page.
        let (&[header, name, rest], bytes) = self.rest.split_first_chunk()?;
        let (name_len, rest_len, bytes) = if name | rest < 0x80 {
            (u32::from(name).checked_sub(1)?, rest.into(), bytes)
        } else {
            long_lengths(&self.rest[1..])?
        };

        let (record, later) = bytes.split_at_checked(name_len as usize + rest_len as usize)?;
        let (name, rest) = record.split_at_checked(name_len as usize)?;
        let range = self.page_len - self.rest.len()..self.page_len - later.len();
        self.rest = later;
        Some(Frame { range, header, name, rest })
    }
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

    #[inline(always)]
    pub(super) fn decode(&self, page: u32, id: GenerationId) -> Record<'a> {
        let mut rest = self.rest;
        let row = RowId(take(&mut rest) as u32);
        let seq = take(&mut rest);
        let delta_us = unzigzag(take(&mut rest));
        let number = take(&mut rest);
        let (value, era) = match self.header >> TAG_BITS {
            TOMBSTONE => (None, take(&mut rest) as u32),
            INT => (Some(Raw::Int(unzigzag(take(&mut rest)))), 0),
            TEXT => (Some(Raw::Text(rest)), 0),
            _ => (Some(Raw::binary(rest)), 0),
        };

        let dot = Dot { row, seq };
        let stamp_us = id.stamp_us.wrapping_add_signed(delta_us);
        let span = (self.range.start as u32, self.range.end as u32);
        Record { at: page | self.tag(), span, id, name: self.name, value, stamp_us, dot, number, era }
    }
}
