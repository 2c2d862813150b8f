//! Logs rejected lines and problems of the node, each once or at a limited rate.

use std::io;

use rumormill_core::data_type::Application;
use rumormill_core::{Malformed, Node, Rejected, Skipped};

use crate::explanation::{EXAMPLE, TOO_LONG, explain};
use crate::report::RateLimit;

/// What has been logged so far.
pub(crate) struct Warnings {
    limit: RateLimit,
    /// The incarnation that was logged last.
    incarnation: u64,
    /// Whether the example of a first line has been logged.
    has_logged_example: bool,
    /// Whether a peer with the other protocol has been logged.
    has_logged_split: bool,
}

impl Warnings {
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { limit: RateLimit::default(), incarnation, has_logged_example: false, has_logged_split: false }
    }

    /// Logs a rejected line. Before `init`, also logs an example for the user.
    #[cold]
    pub(crate) fn handle_rejected(&mut self, node: &Node<impl Application>, why: Rejected, line: &[u8]) {
        // The rate limit could hide this one, and the default level of warnings understates a split cluster.
        if why == Rejected::OtherProtocol && !self.has_logged_split {
            self.has_logged_split = true;
            tracing::error!("a peer's message was rejected: {}", explain(why, line));
            return;
        }
        if node.member().is_some() {
            self.log_rejection(why, line);
            return;
        }

        if why == Rejected::Stranger {
            // This is normal after a restart, and anti-entropy recovers the data.
            tracing::info!("dropped a peer's message that arrived before init");
        } else {
            self.log_rejection(why, line);
            self.log_example();
        }
    }

    fn log_rejection(&mut self, why: Rejected, line: &[u8]) {
        let explanation = explain(why, line);
        if let Rejected::Malformed(Malformed::Syntax { at }) = why {
            self.limit.log(format_args!("{explanation} (see byte {at})"), line);
        } else {
            self.limit.log(explanation, line);
        }
    }

    fn log_example(&mut self) {
        if !self.has_logged_example {
            self.has_logged_example = true;
            tracing::warn!("the first message must be init. Example: {EXAMPLE}");
        }
    }

    pub(crate) fn report_too_long(&mut self, node: &mut Node<impl Application>) {
        node.skipped(Skipped::TooLong, 1);
        self.limit.log(TOO_LONG, b"");
    }

    /// Logs each full table once.
    pub(crate) fn log_refusals(node: &mut Node<impl Application>) {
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
