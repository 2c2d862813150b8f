//! Warnings and progress on stderr.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Commands that finish sooner show no progress.
const DELAY: Duration = Duration::from_secs(1);

pub(super) fn warn(text: &str) {
    // stderr may be closed.
    let _ = writeln!(io::stderr(), "warning: {text}");
}

/// A status line that is shown only on a terminal, and erased when it is dropped.
pub(super) struct Progress {
    started: Instant,
    is_shown: bool,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), is_shown: false }
    }

    pub(super) fn show(&mut self, text: &str) {
        if self.started.elapsed() >= DELAY && io::stderr().is_terminal() {
            self.is_shown = true;
            let _ = write!(io::stderr(), "\r{text}\x1b[K");
        }
    }

    /// Makes way for other output.
    pub(super) fn erase(&mut self) {
        if self.is_shown {
            self.is_shown = false;
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}
