//! Rate-limited reports of lines that cannot be answered: a burst of ten, then one per second.

use rumormill_core::{Instant, Now, Rejected};

use crate::board::host;

/// The number of reports before the rate limit applies.
const BURST: u32 = 10;

/// A rate limiter for reports.
pub(crate) struct Report {
    allowed: u32,
    refilled_at: Instant,
}

impl Default for Report {
    fn default() -> Self {
        Self { allowed: BURST, refilled_at: Instant::ZERO }
    }
}

impl Report {
    /// Reports a line that got no reply.
    pub(crate) fn rejected(&mut self, why: Rejected, now: Now) {
        self.log(why.reason(), now);
    }

    /// Reports a line that exceeded the buffer.
    pub(crate) fn too_long(&mut self, now: Now) {
        self.log("too long", now);
    }

    fn log(&mut self, why: &str, now: Now) {
        if now.at.ms_since(self.refilled_at) >= 1_000 {
            self.refilled_at = now.at;
            self.allowed = self.allowed.max(1);
        }

        if self.allowed > 0 {
            self.allowed -= 1;
            host::log("line not answered: ");
            host::log(why);
            host::log("\n");
        }
    }
}
