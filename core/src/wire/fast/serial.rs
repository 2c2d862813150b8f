//! A message counter that is stored preformatted.

use super::super::encode::Out;
use super::super::short::Short;
use crate::output::Sink;

/// A monotonic counter that also stores its decimal text, because an increment usually changes only one digit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Serial {
    number: u64,
    text: Short<{ Serial::DIGITS }>,
}

impl Default for Serial {
    fn default() -> Self {
        let mut serial = Self { number: 0, text: Short::default() };
        serial.reformat();
        serial
    }
}

impl Serial {
    /// The number of digits in `u64::MAX`.
    const DIGITS: usize = 20;

    /// The current value.
    #[must_use]
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// The current value in decimal.
    #[inline]
    pub(super) fn text(&self) -> &Short<{ Serial::DIGITS }> {
        &self.text
    }

    /// Writes the number.
    #[inline]
    pub(crate) fn write<W: Sink>(&self, out: &mut Out<'_, W>) {
        out.short(self.text.bytes());
    }

    /// Increments the counter, wrapping to 0. O(digits) at worst, amortized O(1).
    #[inline]
    pub(crate) fn advance(&mut self) {
        self.number = self.number.wrapping_add(1);
        if self.number > 0 {
            let len = self.text.len();
            for digit in self.text.block.get_mut(..len).unwrap_or(&mut []).iter_mut().rev() {
                if *digit < b'9' {
                    *digit += 1;
                    return;
                }
                *digit = b'0';
            }
        }
        // All digits were 9, or the counter wrapped, so the length changes.
        self.reformat();
    }

    #[cold]
    fn reformat(&mut self) {
        self.text.clear();
        let mut out = Out::new(&mut self.text);
        out.unsigned(self.number);
        // Cannot fail: the buffer fits any `u64`.
        let _ = out.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_matches_the_standard_library() {
        let mut serial = Serial::default();
        for number in 0..12_345_u64 {
            assert_eq!((serial.number(), serial.text().bytes()), (number, std::format!("{number}").as_bytes()));
            serial.advance();
        }
        let mut last = Serial { number: u64::MAX - 1, ..serial };
        last.reformat();
        last.advance();
        assert_eq!(last.text().bytes(), std::format!("{}", u64::MAX).as_bytes());
        last.advance();
        assert_eq!((last.number(), last.text().bytes()), (0, &b"0"[..]));
    }
}
