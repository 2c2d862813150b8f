//! Logs rejected lines and problems of the node, each once or at a limited rate.

use std::io;

use rumormill_core::data_type::Application;
use rumormill_core::{Member, Node, Now, Rejected, Skipped};

use crate::first_line::{EXAMPLE, explain, without_mark};
use crate::report::RateLimit;

/// What has been logged so far.
pub(crate) struct Warnings {
    limit: RateLimit,
    /// The incarnation that was logged last.
    incarnation: u64,
    /// Whether the hint for an invalid first line has been logged.
    has_logged_hint: bool,
    /// Whether the hint to pass `--workload` has been logged.
    has_logged_guess: bool,
}

impl Warnings {
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { limit: RateLimit::default(), incarnation, has_logged_hint: false, has_logged_guess: false }
    }

    /// Logs a rejected line. Before `init`, retries without a byte order mark and logs a hint for the user.
    #[cold]
    pub(crate) fn rejected(&mut self, node: &mut Node<impl Application>, now: Now, mut why: Rejected, mut line: &[u8]) {
        if node.member().is_none() {
            if let Some(rest) = without_mark(line) {
                match node.handle_line(now, rest) {
                    Ok(_) => return,
                    Err(other) => (why, line) = (other, rest),
                }
            }
            // This is normal after a restart, and anti-entropy recovers the data.
            if why == Rejected::Stranger {
                return tracing::info!("dropped a peer's message that arrived before init");
            }
            if !std::mem::replace(&mut self.has_logged_hint, true) {
                tracing::warn!("{}. Example: {EXAMPLE}", explain(&why, line));
            }
        }
        self.limit.rejected(&why, line);
    }

    pub(crate) fn too_long(&mut self, node: &mut Node<impl Application>) {
        node.skipped(Skipped::TooLong, 1);
        self.limit.rejected(&Skipped::TooLong, b"");
    }

    /// Logs each full table once, and the first `read` whose workload was unknown.
    pub(crate) fn log_refusals(&mut self, node: &mut Node<impl Application>) {
        if !self.has_logged_guess && node.member().is_some_and(Member::has_guessed_workload) {
            self.has_logged_guess = true;
            tracing::warn!(
                "a read arrived before the workload was known, and was answered as in broadcast. Other workloads need \
                 --workload g-counter, pn-counter or g-set, or the variable RUMORMILL_WORKLOAD"
            );
        }
        while let Some(bound) = node.poll_refusal() {
            tracing::warn!("refused, capacity exceeded (logged only once): {bound}");
        }
    }

    /// Logs a warning if the node had to bump its incarnation.
    ///
    /// # Errors
    /// The incarnation is at its maximum, so the process must exit.
    pub(crate) fn log_incarnation(&mut self, node: &Node<impl Application>) -> io::Result<()> {
        if node.is_name_used_up() {
            return Err(io::Error::other(
                "a peer has seen this node id with the maximum incarnation, so peers would ignore this process; \
                 give the node another id",
            ));
        }
        let incarnation = node.incarnation();
        if incarnation != self.incarnation {
            tracing::warn!(
                incarnation,
                before = self.incarnation,
                "peers know a higher incarnation of this node; check for a clock set back or a duplicate node id"
            );
            self.incarnation = incarnation;
        }
        Ok(())
    }
}
