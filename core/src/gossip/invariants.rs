//! What has to hold between any two inputs. A debug build checks it whenever a driver asks for the next timeout, and
//! the simulator does so in every build.
//!
//! Most faults of a timer are silent: the node just stops sending, and some other node usually makes up for it.

use super::{Active, Gossip, NEVER, Policy as _, Timer};
use crate::storage::Storage;

impl<S: Storage> Gossip<S> {
    /// Panics if an invariant does not hold. `sum` is this node's short digest. O(1).
    pub(crate) fn assert_invariants(&self, sum: u64, awaits_holders: bool) {
        let timers = &self.shared.timers;
        let peers = &self.shared.peers;
        assert!(
            !self.sending.is_in_burst() || peers.is_waiting(),
            "the receiver of a burst stays queued until its end"
        );

        // A disabled rule may be the one that arms a timer.
        if self.is_out_of_time || !self.shared.rules.follows_all() {
            return;
        }

        let keeps_trying = match &self.policy {
            Active::Rumor(rumor) => {
                rumor.assert_invariants();
                assert!(!timers.is_armed(Timer::Relay), "only the active strategy has timers");
                timers.is_armed(Timer::Exchange)
            }
            Active::Relay(relay) => {
                assert!(
                    !Timer::RUMOR.iter().any(|timer| timers.is_armed(*timer)),
                    "only the active strategy has timers"
                );
                assert_eq!(timers.get(Timer::Relay), relay.own_deadline(), "the table has the deadline of `relay`");
                timers.is_armed(Timer::Relay)
            }
        };

        let has_converged = !self.has_peers() || (self.is_for_digest(sum) && self.agreement().is_complete());
        let will_send = if self.started { keeps_trying } else { timers.is_armed(Timer::AutoStart) };
        assert!(has_converged || will_send, "a node that has not converged has a timer armed");
        assert!(!awaits_holders || timers.next().is_some(), "a leave that waits for its peers has a timer armed");
        assert!(!self.started || !timers.is_armed(Timer::AutoStart), "gossip starts only once");
        assert_eq!(
            timers.get(Timer::Incarnation),
            self.shared.own.due().unwrap_or(NEVER),
            "a pending bump has a timer"
        );

        assert!(self.is_restarting() || !timers.is_armed(Timer::Restart), "the polls end with the restart");
        assert!(
            !self.is_restarting() || timers.is_armed(Timer::Restart) || self.polling.awaits_response(),
            "a restarting node has a timer armed, unless only a response can advance it"
        );
    }
}
