//! The packed encoding of an entry, used for changes that are written to disk.
//!
//! The layout is `tag | shape | arguments`. The two highest bits of the shape byte are the number of arguments. The
//! other bits give the kind of each argument, two bits each, starting at the lowest. Integers are varints (LEB128),
//! zigzag-encoded if signed; strings are length-prefixed. `docs/internals/storage.md` specifies this encoding and the records
//! that contain it.

use super::{Arg, Entry, Tag};

const INT: u8 = 0;
const BIG: u8 = 1;
const TEXT: u8 = 2;
const ROW: u8 = 3;
/// Bits for the kind of an argument.
const KIND_BITS: usize = 2;
const KIND_MASK: u8 = (1 << KIND_BITS) - 1;
/// Bit offset of the argument count in the shape byte.
const COUNT_SHIFT: u32 = 6;
/// Maximum length of a 64-bit varint, in bytes.
pub const VARINT_MAX: usize = 10;
/// Enough bytes for the tag, the shape and three integers.
const BUFFER_BYTES: usize = 2 + Entry::ARGS_MAX * VARINT_MAX;

/// Buffers small writes, so that most entries are emitted in a single call.
struct Buffer {
    bytes: [u8; BUFFER_BYTES],
    len: usize,
}

impl Buffer {
    fn push(&mut self, byte: u8) {
        if let Some(place) = self.bytes.get_mut(self.len) {
            *place = byte;
            self.len += 1;
        }
    }

    fn varint(&mut self, number: u64) {
        let (bytes, len) = varint(number);
        bytes.iter().take(len).for_each(|byte| self.push(*byte));
    }

    fn flush(&mut self, put: &mut impl FnMut(&[u8]) -> bool) -> bool {
        let len = core::mem::take(&mut self.len);
        put(self.bytes.get(..len).unwrap_or(&[]))
    }

    fn text(&mut self, text: &str, put: &mut impl FnMut(&[u8]) -> bool) -> bool {
        self.varint(text.len() as u64);
        self.flush(put) && put(text.as_bytes())
    }
}

/// Encodes a varint. Returns the buffer and the number of bytes used.
#[must_use]
pub(crate) fn varint(mut number: u64) -> ([u8; VARINT_MAX], usize) {
    let mut bytes = [0; VARINT_MAX];
    let mut len = 0;
    for byte in &mut bytes {
        *byte = number as u8 & 0x7f;
        number >>= 7;
        len += 1;
        if number == 0 {
            break;
        }
        *byte |= 0x80;
    }
    (bytes, len)
}

/// Passes the packed entry to `put` in one or more pieces. `put` returns whether it accepted a piece. Returns whether
/// all pieces were accepted.
#[inline]
pub fn pack(entry: &Entry<'_>, mut put: impl FnMut(&[u8]) -> bool) -> bool {
    let args = entry.args();
    let kinds = args.iter().rev().fold(0, |kinds, arg| kinds << KIND_BITS | kind(arg));
    let mut buffer = Buffer { bytes: [0; BUFFER_BYTES], len: 0 };
    buffer.push(entry.tag.0);
    buffer.push((args.len() as u8) << COUNT_SHIFT | kinds);

    for arg in args {
        let taken = match *arg {
            Arg::Int(int) => {
                buffer.varint(((int << 1) ^ (int >> 63)).cast_unsigned());
                true
            }
            Arg::Big(big) => {
                buffer.varint(big);
                true
            }
            Arg::Text(text) => buffer.text(text, &mut put),
            Arg::Row { node, incarnation } => {
                let taken = buffer.text(node, &mut put);
                buffer.varint(incarnation);
                taken
            }
        };
        if !taken {
            return false;
        }
    }

    buffer.flush(&mut put)
}

const fn kind(arg: &Arg<'_>) -> u8 {
    match arg {
        Arg::Int(_) => INT,
        Arg::Big(_) => BIG,
        Arg::Text(_) => TEXT,
        Arg::Row { .. } => ROW,
    }
}

/// Decodes packed entries and numbers in sequence. Each method returns `None` on malformed input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unpacker<'b> {
    rest: &'b [u8],
}

impl<'b> Unpacker<'b> {
    /// Creates a decoder over `bytes`.
    #[must_use]
    pub(crate) const fn new(bytes: &'b [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The number of unread bytes.
    #[must_use]
    pub(crate) const fn left(&self) -> usize {
        self.rest.len()
    }

    /// Returns the next byte without consuming it.
    #[must_use]
    pub(crate) fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    /// Reads one byte.
    #[inline]
    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*byte)
    }

    /// Reads a varint.
    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for at in 0..VARINT_MAX as u32 {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            // Rejects a number that has more than 64 bits.
            number |= bits.checked_shl(7 * at).filter(|shifted| shifted >> (7 * at) == bits)?;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// Reads a length-prefixed string.
    #[inline]
    pub(crate) fn text(&mut self) -> Option<&'b str> {
        let len = usize::try_from(self.varint()?).ok()?;
        let (text, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        core::str::from_utf8(text).ok()
    }

    /// Reads an entry.
    #[inline]
    pub(crate) fn entry(&mut self) -> Option<Entry<'b>> {
        let tag = Tag(self.byte()?);
        let shape = self.byte()?;

        let mut args = [Arg::Int(0); Entry::ARGS_MAX];
        let count = usize::from(shape >> COUNT_SHIFT);
        for (at, arg) in args.get_mut(..count)?.iter_mut().enumerate() {
            *arg = match (shape >> (KIND_BITS * at)) & KIND_MASK {
                INT => {
                    let packed = self.varint()?;
                    Arg::Int((packed >> 1).cast_signed() ^ -((packed & 1).cast_signed()))
                }
                BIG => Arg::Big(self.varint()?),
                TEXT => Arg::Text(self.text()?),
                _ => Arg::Row { node: self.text()?, incarnation: self.varint()? },
            };
        }
        Entry::new(tag, args.get(..count)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::vec::Vec;

    fn packed(entry: &Entry<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        assert!(pack(entry, |piece| {
            bytes.extend_from_slice(piece);
            true
        }));
        bytes
    }

    proptest! {
        #[test]
        fn entries_round_trip(
            tag in prop::sample::select(&b"pnwx"[..]),
            args in prop::collection::vec((0_u8..4, any::<i64>(), 0_u32..64, ".{0,40}"), 1..=3),
            behind in prop::collection::vec(any::<u8>(), 0..3),
        ) {
            let args: Vec<Arg<'_>> = args.iter().map(|(kind, int, shift, text)| match kind {
                0 => Arg::Int(int >> shift),
                1 => Arg::Big(int.cast_unsigned() >> shift),
                2 => Arg::Text(text),
                _ => Arg::Row { node: text, incarnation: int.cast_unsigned() >> shift },
            }).collect();
            for tag in [Tag(tag), Tag::BARE] {
                let Some(entry) = Entry::new(tag, &args) else { continue };
                let mut bytes = packed(&entry);
                bytes.extend_from_slice(&behind);
                let mut unpacker = Unpacker::new(&bytes);
                prop_assert_eq!(unpacker.entry(), Some(entry));
                prop_assert_eq!(unpacker.left(), behind.len());
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let mut unpacker = Unpacker::new(&bytes);
            while unpacker.entry().is_some() {}
            let mut unpacker = Unpacker::new(&bytes);
            while unpacker.varint().is_some() {}
        }
    }

    #[test]
    fn a_value_that_is_a_small_integer_takes_few_bytes() {
        assert_eq!(packed(&Entry::bare(Arg::Int(42))), [0, 1 << 6, 84]);
        assert_eq!(packed(&Entry::bare(Arg::Int(1_000_000))).len(), 5);
    }

    #[test]
    fn packing_stops_at_a_rejected_piece() {
        let entry = Entry::bare(Arg::Text("abc"));
        for taken in 0..3 {
            let mut left = taken;
            let done = pack(&entry, |_| {
                left -= 1;
                left >= 0
            });
            assert!(!done, "packing should fail if only {taken} of 3 pieces are accepted");
        }
    }

    #[test]
    fn an_overlong_number_is_rejected() {
        let mut bytes = [0xff; VARINT_MAX];
        bytes[VARINT_MAX - 1] = 1;
        assert_eq!(Unpacker::new(&bytes).varint(), Some(u64::MAX));
        bytes[VARINT_MAX - 1] = 2;
        assert_eq!(Unpacker::new(&bytes).varint(), None);
        assert_eq!(Unpacker::new(&[0x80; 20]).varint(), None);
    }
}
