//! The invariants at the end of a script, after both nodes have communicated without faults.

use rumormill_sim::{Joined as _, Machine as _, State};

use super::world::World;
use rumormill_core::data_type::Application;

/// The maximum number of timer wakeups until two nodes converge. With eight members, six of them down, it takes a few
/// dozen.
const WAKEUPS_MAX: usize = 2_000;
/// After this long without changes, nodes that cannot converge must have backed off.
const BACKOFF_MS: u64 = 60_000;
/// The following period, in which messages are counted.
const MEASURED_MS: u64 = 30_000;
/// The maximum message rate in that period. It allows for occasional bursts.
const PER_SECOND_MAX: u64 = 8;

impl<S: Application> World<S> {
    /// Checks that the two nodes converge unless a line was forged or a table was full. Without other members, they
    /// must also detect convergence and go quiet. In every case they must back off.
    pub(super) fn converge(mut self) {
        // Stop losing messages and limiting their size.
        self.setup.lost = 0;
        self.sink_bytes = usize::MAX;
        self.settle();
        if self.setup.uninitialised {
            return;
        }

        for _ in 0..WAKEUPS_MAX {
            if self.forged || self.is_refusing() {
                return self.check_backoff();
            }

            let equal = self.first.node.digest() == self.second.node.digest();
            if equal && self.setup.nodes > 2 {
                return self.check_equal_states();
            }
            if !self.run_next_timer() {
                assert!(equal, "quiescent nodes should have converged");
                assert!(self.first.node.is_settled() && self.second.node.is_settled());
                return self.check_equal_states();
            }
        }
        panic!("{:?}\n{:?}\nno convergence", self.first.node.stats(), self.second.node.stats());
    }

    /// Whether a peer's entry did not fit or was deferred.
    fn is_refusing(&self) -> bool {
        [self.first.node.stats(), self.second.node.stats()]
            .iter()
            .any(|stats| stats.refused_full + stats.refused_rows + stats.refused_clock_ahead > 0)
    }

    /// Checks that two nodes that can never converge back off.
    fn check_backoff(mut self) {
        let started_us = self.now_us;
        while self.now_us < started_us + BACKOFF_MS * 1_000 {
            if !self.run_next_timer() {
                return;
            }
        }

        let sent_before = self.sent;
        let backed_off_us = self.now_us;
        while self.now_us < backed_off_us + MEASURED_MS * 1_000 {
            if !self.run_next_timer() {
                return;
            }
        }

        let messages = self.sent - sent_before;
        let seconds = (self.now_us - backed_off_us) / 1_000_000;
        assert!(messages <= PER_SECOND_MAX * seconds, "{messages} messages in {seconds} s");
    }

    /// Checks that the states are equal, not just their digests.
    fn check_equal_states(&self) {
        assert_eq!(State::of(self.first.node.joined()), State::of(self.second.node.joined()));
    }
}
