//! Rate-limited logging of input lines that cannot be answered.

use std::time::Instant;

/// Number of lines logged before the rate limit applies.
const BURST: u32 = 10;

/// Rate-limits the log of rejected lines, and counts the suppressed ones.
#[derive(Debug)]
pub struct RateLimit {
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
    pub fn rejected(&mut self, why: &dyn std::fmt::Debug, line: &[u8]) {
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
        let suppressed = std::mem::take(&mut self.suppressed);
        // Escaping keeps untrusted input from injecting log lines or terminal control sequences.
        let shown = line[..line.len().min(160)].escape_ascii();
        tracing::warn!(?why, suppressed, line = %shown, "line not answered");
    }
}
