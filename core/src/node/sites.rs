//! The round-trip times from which a member derives its site.

use super::Member;
use crate::client::Application;
use crate::time::Now;

/// # Sites
impl<S: Application> Member<S> {
    /// Reports the shortest round-trip time to each peer, in microseconds. `round_trip_us` receives a member's id, and
    /// may return `None` to keep the previous value. Call this periodically: the values are discarded before gossip has
    /// started and when the strategy changes. O(members).
    ///
    /// Peers less than 10 ms away are in this node's site. If there are other sites, strategy `relay` with an
    /// [adaptive interval](crate::Options::adaptive_interval) uses one relay per site. Otherwise, and on fixed storage,
    /// the call has no effect.
    pub fn set_round_trips(&mut self, now: Now, round_trip_us: impl Fn(&str) -> Option<u64>) {
        self.engine.begin_input(now);

        let members = &self.engine.replica.causality.members;
        self.engine.gossip.set_round_trips(|peer| round_trip_us(members.id(peer)), now.at);

        self.run_due_timers(now);
    }
}
