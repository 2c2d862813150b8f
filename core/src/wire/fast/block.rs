//! Writes a line that consists of a few short pieces into one fixed-size block.
//!
//! The block is larger than all pieces together, so each piece can be written with fixed-size moves. Surplus bytes from
//! one move are overwritten by the next piece. The compiler omits bounds checks where it can prove that a piece fits.

use super::super::short::Short;
use super::integer::digits;
use super::serial::Serial;

/// Size of a block in bytes: enough for four [`Short`] strings and the literals between them.
const BLOCK: usize = 1_024;

/// Strings up to this length are copied with one move of this many bytes.
const MOVE: usize = 32;

/// Writes a line into a block. Only the length that [`Block::finish`] returns is valid.
pub(crate) struct Block<'b> {
    block: &'b mut [u8; BLOCK],
    len: usize,
    full: bool,
}

opaque_debug!(impl[] Block<'_>, "Block");

impl<'b> Block<'b> {
    /// Places a block at the start of `free`. Returns `None` if `free` is too small.
    #[inline]
    pub(crate) fn within(free: &'b mut [u8]) -> Option<Self> {
        Some(Self { block: free.first_chunk_mut()?, len: 0, full: false })
    }

    /// The length of the line in bytes, or `None` if a piece did not fit.
    #[must_use]
    #[inline]
    pub(crate) fn finish(self) -> Option<usize> {
        (!self.full).then_some(self.len)
    }

    /// Writes a literal that is already JSON-encoded.
    #[inline(always)]
    pub(crate) fn literal<const N: usize>(&mut self, text: &[u8; N]) {
        self.piece(text, N);
    }

    /// Writes a short string that is already JSON-encoded.
    #[inline(always)]
    pub(crate) fn short<const N: usize>(&mut self, text: &Short<N>) {
        match text.block.first_chunk::<MOVE>() {
            Some(start) if text.len() <= MOVE => self.piece(start, text.len()),
            _ => self.piece(&text.block, text.len()),
        }
    }

    /// Writes an integer of up to eight digits. A longer integer makes [`Block::finish`] return `None`.
    #[inline(always)]
    pub(crate) fn unsigned(&mut self, int: u64) {
        match digits(int) {
            Some((digits, count)) => self.piece(&digits, count),
            None => self.full = true,
        }
    }

    /// Writes a message id.
    #[inline(always)]
    pub(crate) fn serial(&mut self, serial: &Serial) {
        self.short(serial.text());
    }

    /// Writes the first `len` bytes of `bytes`.
    #[inline(always)]
    fn piece<const N: usize>(&mut self, bytes: &[u8; N], len: usize) {
        match self.block.get_mut(self.len..).and_then(<[u8]>::first_chunk_mut::<N>) {
            Some(place) => {
                *place = *bytes;
                self.len += len;
            }
            None => self.full = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::integer::EIGHT_DIGITS;
    use super::*;
    use proptest::prelude::*;

    fn short(text: &str) -> Short<128> {
        let mut short = Short::default();
        assert!(short.assign(text.as_bytes()));
        short
    }

    proptest! {
        #[test]
        fn pieces_come_out_in_order(pieces in prop::collection::vec(("[ -~]{0,128}", 0..EIGHT_DIGITS, 0_u32..9), 0..7)) {
            let mut bytes = [0; BLOCK];
            let mut block = Block::within(&mut bytes).unwrap();
            let mut expected = std::string::String::new();
            for (text, int, scale) in pieces {
                let int = int / 10_u64.pow(scale);
                block.short(&short(&text));
                block.literal(b"\", ");
                block.unsigned(int);
                expected += &std::format!("{text}\", {int}");
            }
            let len = block.finish();
            prop_assert_eq!(len.map(|len| &bytes[..len]), Some(expected.as_bytes()));
        }
    }

    #[test]
    fn block_needs_a_large_enough_buffer() {
        assert!(Block::within(&mut [0; BLOCK - 1]).is_none());
    }

    #[test]
    fn long_lines_and_long_integers_fall_back() {
        let mut bytes = [0; BLOCK];
        let mut block = Block::within(&mut bytes).unwrap();
        (0..8).for_each(|_| block.short(&short(&"x".repeat(128))));
        assert_eq!(block.finish(), Some(BLOCK));
        let mut block = Block::within(&mut bytes).unwrap();
        (0..9).for_each(|_| block.short(&short(&"x".repeat(127))));
        assert_eq!(block.finish(), None);
        let mut block = Block::within(&mut bytes).unwrap();
        block.unsigned(EIGHT_DIGITS);
        assert_eq!(block.finish(), None);
    }
}
