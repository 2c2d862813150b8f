//! Repeats the requests with which a node checks that its disk is not an old copy. The journal limits that wait.

use super::backoff::check_pause_ms;
use crate::gossip::{Cause, Gossip, Timer};
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Gossip<S> {
    /// Schedules a repetition of the requests that are being sent now, so that a lost message does not pass for a peer
    /// that is down.
    pub(crate) fn expect_answers(&mut self, now: Instant) {
        self.recovery_requests = self.recovery_requests.saturating_add(1);
        self.shared.timers.set(Timer::Recovery, now.plus_ms(check_pause_ms(self.recovery_requests)));
    }

    /// Asks the peers that have not been heard, if that is due. Stops permanently unless the journal `is_waiting`.
    pub(crate) fn ask_again(&mut self, is_waiting: bool, now: Instant) {
        if !is_waiting {
            self.shared.timers.stop(Timer::Recovery);
        } else if self.shared.timers.is_expired(Timer::Recovery, now) {
            self.request_digests(Cause::Recovery, |gossip, peer| !gossip.has_heard(peer));
            self.expect_answers(now);
        }
    }
}
