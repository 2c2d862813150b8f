//! Splits blocks of bytes into lines, with bounded memory.

/// The size of one read, in bytes.
pub(crate) const BLOCK: usize = 128 << 10;

/// The next part of the input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<'a> {
    /// A line, without its newline.
    Line(&'a [u8]),
    /// The end of a line that exceeded the limit and was skipped.
    TooLong,
    /// The end of a line whose start was discarded. [`Lines::discard`] has already counted it.
    Stale,
    /// More bytes are needed.
    More,
}

/// A line buffer. Lines within one block are not copied. The buffer grows for longer lines, up to the line limit; lines
/// beyond the limit are skipped.
#[derive(Debug)]
pub(crate) struct Lines {
    bytes: Vec<u8>,
    /// `start..end` is the input that has been read but not yet returned.
    start: usize,
    end: usize,
    /// Everything before this offset has been searched for a newline.
    searched: usize,
    max_line: usize,
    skipping: Skipping,
}

/// What is being skipped up to the next newline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Skipping {
    #[default]
    Nothing,
    /// The rest of a line that is too long.
    TooLong,
    /// The rest of a line that was discarded.
    Stale,
}

impl Lines {
    /// Creates a buffer for lines of up to `max_line` bytes.
    #[must_use]
    pub(crate) fn new(max_line: usize) -> Self {
        Self { bytes: vec![0; BLOCK], start: 0, end: 0, searched: 0, max_line, skipping: Skipping::Nothing }
    }

    /// Returns free space to read the next block into. Call it after [`Lines::next_line`] returns [`Next::More`].
    pub(crate) fn room(&mut self) -> &mut [u8] {
        if self.start == self.end {
            self.reset();
        } else if self.bytes.len() - self.end < BLOCK / 2 {
            self.compact_or_grow();
        }
        &mut self.bytes[self.end..]
    }

    fn reset(&mut self) {
        self.start = 0;
        self.end = 0;
        self.searched = 0;

        if self.bytes.len() > BLOCK {
            // Release the memory that a long line needed.
            self.bytes = vec![0; BLOCK];
        }
    }

    fn compact_or_grow(&mut self) {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.searched -= self.start;
        self.start = 0;

        if self.end > self.max_line {
            self.skip_too_long();
            self.reset();
        } else if self.bytes.len() - self.end < BLOCK / 2 {
            let len = (self.bytes.len() * 2).min(self.max_line + BLOCK);
            self.bytes.resize(len, 0);
        }
    }

    /// Skips the rest of an oversized line. A line that was already discarded stays counted as discarded.
    fn skip_too_long(&mut self) {
        if self.skipping == Skipping::Nothing {
            self.skipping = Skipping::TooLong;
        }
    }

    /// Discards all buffered input and returns the number of lines in it. An incomplete line is counted, and its
    /// remainder is skipped when it arrives.
    pub(crate) fn discard(&mut self) -> u64 {
        let buffered = &self.bytes[self.start..self.end];
        let mut lines = memchr::memchr_iter(b'\n', buffered).count() as u64;
        let ends_mid_line = buffered.last().is_some_and(|byte| *byte != b'\n');

        // The first newline ends the line that was being skipped. An earlier call has counted a stale one.
        if lines > 0 {
            if self.skipping == Skipping::Stale {
                lines -= 1;
            }
            self.skipping = Skipping::Nothing;
        }

        if ends_mid_line && self.skipping == Skipping::Nothing {
            self.skipping = Skipping::Stale;
            lines += 1;
        }

        self.reset();
        lines
    }

    /// Records that `count` bytes were read into [`Lines::room`].
    pub(crate) fn filled(&mut self, count: usize) {
        self.end += count;
    }

    /// Returns the next buffered line.
    #[inline]
    pub(crate) fn next_line(&mut self) -> Next<'_> {
        let Some(found) = memchr::memchr(b'\n', &self.bytes[self.searched..self.end]) else {
            self.searched = self.end;
            if self.skipping != Skipping::Nothing {
                self.start = self.end;
            }
            return Next::More;
        };

        let start = self.start;
        let end = self.searched + found;
        self.start = end + 1;
        self.searched = end + 1;

        let skipped = std::mem::take(&mut self.skipping);
        match skipped {
            Skipping::Nothing if end - start <= self.max_line => Next::Line(&self.bytes[start..end]),
            Skipping::Nothing | Skipping::TooLong => Next::TooLong,
            Skipping::Stale => Next::Stale,
        }
    }

    /// At end of input, returns the last line if it has no newline.
    pub(crate) fn rest(&mut self) -> Next<'_> {
        let start = self.start;
        let end = self.end;
        self.start = end;

        match self.skipping {
            Skipping::Nothing if start == end => Next::More,
            Skipping::Nothing if end - start <= self.max_line => Next::Line(&self.bytes[start..end]),
            Skipping::Nothing | Skipping::TooLong => Next::TooLong,
            Skipping::Stale => Next::Stale,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds `input` in pieces and collects the lines, with `None` for an oversized one.
    fn lines(input: &[u8], piece: usize, max_line: usize) -> Vec<Option<Vec<u8>>> {
        let mut lines = Lines::new(max_line);
        let mut found = Vec::new();
        let mut rest = input;
        while !rest.is_empty() {
            let free = lines.room();
            let count = piece.min(free.len()).min(rest.len());
            free[..count].copy_from_slice(&rest[..count]);
            lines.filled(count);
            rest = &rest[count..];
            loop {
                match lines.next_line() {
                    Next::Line(line) => found.push(Some(line.to_vec())),
                    Next::TooLong | Next::Stale => found.push(None),
                    Next::More => break,
                }
            }
        }
        match lines.rest() {
            Next::Line(line) => found.push(Some(line.to_vec())),
            Next::TooLong | Next::Stale => found.push(None),
            Next::More => {}
        }
        found
    }

    #[test]
    fn lines_are_intact_for_any_block_size() {
        let mut input = Vec::new();
        let mut expected = Vec::new();
        for len in [0, 1, 5, 100_000, 300_000, 300_001, 700_000, 3, 0, 2] {
            let line = vec![b'x'; len];
            input.extend_from_slice(&line);
            input.push(b'\n');
            expected.push((len <= 300_000).then_some(line));
        }
        input.extend_from_slice(b"last");
        expected.push(Some(b"last".to_vec()));
        for piece in [1_000, 4_096, 65_536, 1 << 20] {
            assert!(lines(&input, piece, 300_000) == expected, "blocks of {piece}");
        }
    }

    /// Puts bytes into the buffer, as a read does.
    fn fill(lines: &mut Lines, bytes: &[u8]) {
        lines.room()[..bytes.len()].copy_from_slice(bytes);
        lines.filled(bytes.len());
    }

    #[test]
    fn discarded_lines_are_counted_and_the_next_is_intact() {
        for (waiting, count, rest, expected) in [
            (&b"a\nb\n"[..], 2, &b"c\n"[..], &[Next::Line(b"c")][..]),
            (b"a\nbeg", 2, b"un\nc\n", &[Next::Stale, Next::Line(b"c")]),
            (b"beg", 1, b"un\nc\n", &[Next::Stale, Next::Line(b"c")]),
            (b"", 0, b"c\n", &[Next::Line(b"c")]),
        ] {
            let mut lines = Lines::new(100);
            fill(&mut lines, waiting);
            assert_eq!(lines.discard(), count, "{}", waiting.escape_ascii());
            fill(&mut lines, rest);
            for next in expected {
                assert_eq!(lines.next_line(), *next, "{}", waiting.escape_ascii());
            }
            assert_eq!(lines.next_line(), Next::More);
        }
    }

    #[test]
    fn a_line_that_is_discarded_in_pieces_counts_once() {
        let mut lines = Lines::new(100);
        for (piece, count) in
            [(&b"x"[..], 1), (b"y", 0), (b"z\nbegun", 1), (b"more", 0), (b"\n", 0), (b"a\nb\n", 2), (b"c", 1)]
        {
            fill(&mut lines, piece);
            assert_eq!(lines.discard(), count, "{}", piece.escape_ascii());
        }
        assert_eq!(lines.rest(), Next::Stale);
    }

    #[test]
    fn memory_is_bounded_by_the_line_limit() {
        let mut lines = Lines::new(1 << 20);
        for _ in 0..1_000 {
            let free = lines.room();
            let count = free.len();
            free.fill(b'[');
            lines.filled(count);
            assert_eq!(lines.next_line(), Next::More);
            assert!(lines.bytes.len() <= (1 << 20) + BLOCK);
        }
        lines.room()[..4].copy_from_slice(b"\n{}\n");
        lines.filled(4);
        assert_eq!(lines.next_line(), Next::TooLong);
        assert_eq!(lines.next_line(), Next::Line(b"{}"));
    }
}
