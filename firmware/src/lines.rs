//! Splits bytes into lines, using a buffer of one line.

use crate::board::{Byte, Uart};

/// The next part of the input.
pub(crate) enum Next<'a> {
    /// A line, without its newline.
    Line(&'a [u8]),
    /// The end of a line that exceeded the buffer and was skipped.
    TooLong,
    /// No complete line is available yet.
    Nothing,
    /// The end of input.
    End,
}

/// A buffer for the line being read.
pub(crate) struct Lines<const BYTES: usize> {
    line: heapless::Vec<u8, BYTES>,
    /// Whether the line is complete, so that the next byte starts a new one.
    complete: bool,
    too_long: bool,
}

impl<const BYTES: usize> Lines<BYTES> {
    pub(crate) const fn new() -> Self {
        Self { line: heapless::Vec::new(), complete: false, too_long: false }
    }

    /// Reads bytes until a line is complete or none are available.
    pub(crate) fn next(&mut self, uart: &mut Uart) -> Next<'_> {
        loop {
            let byte = uart.read();
            if self.complete && byte != Byte::NoneYet {
                self.complete = false;
                self.line.clear();
                self.too_long = false;
            }

            match byte {
                Byte::NoneYet => return Next::Nothing,
                Byte::Data(b'\n') => break,
                Byte::Data(byte) => {
                    let pushed = self.line.push(byte);
                    self.too_long |= pushed.is_err();
                }
                Byte::End if self.line.is_empty() => return Next::End,
                // The last line has no newline. The next UART read returns the end again.
                Byte::End => break,
            }
        }

        self.complete = true;
        if self.too_long { Next::TooLong } else { Next::Line(&self.line) }
    }
}
