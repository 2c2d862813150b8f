//! Discards the input that accumulated while the process was suspended.
//!
//! The backlog can exceed the pipe's capacity, in which case the rest is still in the blocked writer.

use std::time::Duration;

/// A pipe with this many bytes counts as full, so its writer may be blocked with more stale lines.
const FULL_PIPE_BYTES: u64 = 60 << 10;
/// If the writer of a full pipe pauses for this long, the lines that it writes afterwards count as new.
const REFILL_TIMEOUT: Duration = Duration::from_millis(10);
/// Bounds the discarding when the writer never pauses.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(100);

/// The reading end of a pipe, and a clock.
pub(crate) trait Pipe {
    /// The time since the discarding started.
    fn elapsed(&self) -> Duration;
    /// Blocks until input is readable or the timeout expires.
    fn wait(&mut self, timeout: Duration);
    /// The number of bytes that can be read without blocking.
    fn readable(&self) -> u64;
    /// Discards up to `bytes` bytes and returns the number of lines in them, or `None` if the read fails.
    fn discard(&mut self, bytes: u64) -> Option<u64>;
}

/// Discards the backlog and returns the number of lines. A read error is left for the next regular read to report.
pub(crate) fn discard(pipe: &mut impl Pipe) -> u64 {
    let mut lines = 0;
    let mut was_full = false;

    while let readable @ 1.. = pipe.readable() {
        let Some(discarded) = pipe.discard(readable) else { break };
        lines += discarded;
        was_full |= readable >= FULL_PIPE_BYTES;

        if pipe.elapsed() >= DISCARD_TIMEOUT {
            break;
        }
        if was_full {
            pipe.wait(REFILL_TIMEOUT);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE_BYTES: u64 = 64;
    const CAPACITY_LINES: u64 = 1_024;

    /// A pipe in virtual time whose writer needs `delay` to refill it.
    struct Simulated {
        buffered: u64,
        unwritten: u64,
        delay: Duration,
        now: Duration,
    }

    impl Pipe for Simulated {
        fn elapsed(&self) -> Duration {
            self.now
        }

        fn wait(&mut self, timeout: Duration) {
            self.now += self.delay.min(timeout);
            if self.delay <= timeout {
                self.buffered = self.unwritten.min(CAPACITY_LINES);
                self.unwritten -= self.buffered;
            }
        }

        fn readable(&self) -> u64 {
            self.buffered * LINE_BYTES
        }

        fn discard(&mut self, bytes: u64) -> Option<u64> {
            self.buffered -= bytes / LINE_BYTES;
            Some(bytes / LINE_BYTES)
        }
    }

    fn discarded(buffered: u64, unwritten: u64, delay_ms: u64) -> u64 {
        discard(&mut Simulated { buffered, unwritten, delay: Duration::from_millis(delay_ms), now: Duration::ZERO })
    }

    #[test]
    fn a_backlog_larger_than_the_pipe_is_discarded_to_its_end() {
        assert_eq!(discarded(CAPACITY_LINES, 4_000, 1), CAPACITY_LINES + 4_000);
    }

    #[test]
    fn lines_written_after_a_pause_are_new() {
        assert_eq!(discarded(CAPACITY_LINES, 4_000, 11), CAPACITY_LINES);
    }

    #[test]
    fn lines_written_to_a_pipe_that_was_not_full_are_new() {
        assert_eq!(discarded(3, 4_000, 1), 3);
    }

    #[test]
    fn discarding_stops_at_the_timeout_if_the_writer_never_pauses() {
        assert_eq!(discarded(CAPACITY_LINES, u64::MAX, 10), 11 * CAPACITY_LINES);
    }
}
