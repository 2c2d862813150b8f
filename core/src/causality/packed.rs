//! The packed form of an entry: bytes in which a node keeps its changes for a disk.
//!
//! `tag | shape | arguments`. The shape has the number of arguments in its two highest bits, and two bits for the kind of
//! each argument, the lowest ones for the first. Integers are varints (LEB128), signed ones in zigzag order; a string is its
//! length and its bytes. `docs/records.md` specifies this form together with the records that hold it.

use super::{Arg, Entry, Tag};

const INT: u8 = 0;
const BIG: u8 = 1;
const TEXT: u8 = 2;
const ROW: u8 = 3;
/// Bits for the kind of an argument.
const KIND_BITS: usize = 2;
/// The place of the number of arguments.
const COUNT_AT: u32 = 6;
/// The longest varint of 64 bits.
pub const VARINT_MAX: usize = 10;
/// Tag, shape and three integers.
const SHORT: usize = 2 + Entry::ARGS_MAX * VARINT_MAX;

/// Bytes that are gathered before they are put somewhere: most entries are put at once.
struct Gathered {
    bytes: [u8; SHORT],
    len: usize,
}

impl Gathered {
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

/// A number as a varint, and how many bytes of the array it takes.
#[must_use]
pub fn varint(mut number: u64) -> ([u8; VARINT_MAX], usize) {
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

/// Hands the packed form of an entry to `put`, in one piece or several. `put` says whether it took a piece; the result says
/// whether it took all of them.
#[inline]
pub fn pack(entry: &Entry<'_>, mut put: impl FnMut(&[u8]) -> bool) -> bool {
    let args = entry.args();
    let kinds = args.iter().rev().fold(0, |kinds, arg| kinds << KIND_BITS | kind(arg));
    let mut gathered = Gathered { bytes: [0; SHORT], len: 0 };
    gathered.push(entry.tag.0);
    gathered.push((args.len() as u8) << COUNT_AT | kinds);
    for arg in args {
        let taken = match *arg {
            Arg::Int(int) => {
                gathered.varint(((int << 1) ^ (int >> 63)).cast_unsigned());
                true
            }
            Arg::Big(big) => {
                gathered.varint(big);
                true
            }
            Arg::Text(text) => gathered.text(text, &mut put),
            Arg::Row { node, incarnation } => {
                let taken = gathered.text(node, &mut put);
                gathered.varint(incarnation);
                taken
            }
        };
        if !taken {
            return false;
        }
    }
    gathered.flush(&mut put)
}

const fn kind(arg: &Arg<'_>) -> u8 {
    match arg {
        Arg::Int(_) => INT,
        Arg::Big(_) => BIG,
        Arg::Text(_) => TEXT,
        Arg::Row { .. } => ROW,
    }
}

/// Reads packed entries and numbers, one after the other. Each function gives `None` where the bytes are not what it reads.
#[derive(Clone, Copy, Debug)]
pub struct Unpacker<'b> {
    rest: &'b [u8],
}

impl<'b> Unpacker<'b> {
    /// Reads these bytes.
    #[must_use]
    pub const fn new(bytes: &'b [u8]) -> Self {
        Self { rest: bytes }
    }

    /// How many bytes are left.
    #[must_use]
    pub const fn left(&self) -> usize {
        self.rest.len()
    }

    /// The next byte. It is not taken.
    #[must_use]
    pub fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    /// Takes the next byte.
    #[inline]
    pub fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*byte)
    }

    /// Takes a varint.
    #[inline]
    pub fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for at in 0..VARINT_MAX as u32 {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            number |= bits.checked_shl(7 * at).filter(|shifted| shifted >> (7 * at) == bits)?;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// Takes a string.
    #[inline]
    pub fn text(&mut self) -> Option<&'b str> {
        let len = usize::try_from(self.varint()?).ok()?;
        let (text, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        core::str::from_utf8(text).ok()
    }

    /// Takes an entry.
    #[inline]
    pub fn entry(&mut self) -> Option<Entry<'b>> {
        let (tag, shape) = (Tag(self.byte()?), self.byte()?);
        let mut args = [Arg::Int(0); Entry::ARGS_MAX];
        let count = usize::from(shape >> COUNT_AT);
        for (at, arg) in args.get_mut(..count)?.iter_mut().enumerate() {
            *arg = match shape >> (KIND_BITS * at) & ROW {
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
        fn an_entry_is_unpacked_as_it_was_packed(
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
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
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
    fn a_piece_that_is_not_taken_ends_it() {
        let entry = Entry::bare(Arg::Text("abc"));
        for taken in 0..3 {
            let mut left = taken;
            let done = pack(&entry, |_| {
                left -= 1;
                left >= 0
            });
            assert!(!done, "{taken} of 3 pieces");
        }
    }

    #[test]
    fn a_number_that_is_too_long_is_refused() {
        let mut bytes = [0xff; VARINT_MAX];
        bytes[VARINT_MAX - 1] = 1;
        assert_eq!(Unpacker::new(&bytes).varint(), Some(u64::MAX));
        bytes[VARINT_MAX - 1] = 2;
        assert_eq!(Unpacker::new(&bytes).varint(), None);
        assert_eq!(Unpacker::new(&[0x80; 20]).varint(), None);
    }
}
