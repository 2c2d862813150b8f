//! Starts the nodes. Processes that start together compete for the CPU, so if their replies to `init` are late, all but
//! one are suspended. Each then resumes in turn, with the full timeout.

use super::{Action, Bench, INIT_TIMEOUT_US, Stage};
use crate::settings::{Micros, SECOND};
use crate::trace::Violation;

/// Limits the `init` requests in flight, so that a cluster of 10,000 nodes does not start at the same instant.
const MAX_CONCURRENT_INITS: usize = 64;
const LATE_INIT_US: Micros = 2 * SECOND;

impl Bench {
    pub(super) fn start_nodes(&mut self) {
        if self.stage != Stage::Starting || self.abort.is_some() {
            return;
        }

        if self.now >= LATE_INIT_US {
            self.start_in_turn();
        }
        while self.next_init < self.settings.nodes && self.next_init - self.cluster.up_count() < MAX_CONCURRENT_INITS {
            self.start_node(self.next_init);
            self.next_init += 1;
        }
    }

    fn start_in_turn(&mut self) {
        let late = self.clients.awaiting_init();
        let Some((first, others)) = late.split_first() else { return };
        if self.suspended.is_none() {
            self.suspended = Some(others.iter().copied().collect());
            for &node in others {
                self.actions.push_back(Action::Pause(node));
                self.cluster.pause(node, self.now);
                self.clients.set_deadlines(node, Micros::MAX);
            }
        }
        self.resume_start(*first);
    }

    /// Resumes a node if it is waiting for its turn.
    pub(super) fn resume_start(&mut self, node: usize) {
        let Some(suspended) = &mut self.suspended else { return };
        let was_waiting = suspended.remove(&node);
        if was_waiting {
            self.actions.push_back(Action::Resume(node));
            self.cluster.resume(node, self.now);
            self.clients.set_deadlines(node, self.now + INIT_TIMEOUT_US);
        }
    }

    /// Aborts the run. If no node has started, the suspended ones count as failed too.
    pub(super) fn handle_init_timeout(&mut self, node: usize) {
        let why =
            "no `init_ok` arrived within 10 s. The reply must be one line on stdout, and each line must be flushed";
        self.complain(node, Violation::NoInit, why.to_owned());

        let suspended = self.suspended.take().unwrap_or_default();
        if self.cluster.up_count() == 0 {
            for other in suspended {
                self.complain(other, Violation::NoInit, why.to_owned());
            }
        }

        self.abort.get_or_insert_with(|| format!("n{node} did not answer init within 10 s"));
    }
}
