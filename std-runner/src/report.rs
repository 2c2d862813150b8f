//! Rate-limited logging of input lines that cannot be answered.

use std::fmt::Display;
use std::time::Instant;

/// Number of lines logged before the rate limit applies.
const BURST: u32 = 10;
/// How much of a line is logged.
const SHOWN_BYTES: usize = 160;

/// Rate-limits the log of rejected lines, and counts the suppressed ones.
#[derive(Debug)]
pub(crate) struct RateLimit {
    allowed: u32,
    second: Instant,
    suppressed: u64,
}

impl Default for RateLimit {
    fn default() -> Self {
        Self { allowed: BURST, second: Instant::now(), suppressed: 0 }
    }
}

impl RateLimit {
    /// Logs a rejected line, subject to the limit: a burst of ten, then one per second.
    pub(crate) fn log(&mut self, explanation: impl Display, line: &[u8]) {
        let now = Instant::now();
        if now.duration_since(self.second).as_secs() >= 1 {
            self.second = now;
            self.allowed = self.allowed.max(1);
        }

        if self.allowed == 0 {
            self.suppressed += 1;
            return;
        }
        self.allowed -= 1;

        // Escaping keeps untrusted input from injecting log lines or terminal control sequences.
        let shown = line[..line.len().min(SHOWN_BYTES)].escape_ascii();
        tracing::warn!(
            suppressed = (self.suppressed > 0).then_some(self.suppressed),
            line = (!line.is_empty()).then_some(display(shown)),
            "line not answered: {explanation}."
        );
        self.suppressed = 0;
    }
}
