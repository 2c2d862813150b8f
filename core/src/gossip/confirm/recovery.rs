//! Repeats the requests with which a node checks that its disk is not an old copy. The journal limits that wait.

use crate::gossip::{Cause, Gossip, NEVER};
use crate::storage::Storage;
use crate::time::Instant;

/// Several requests fit into the journal's wait, so that a lost message does not pass for a peer that is down.
const RETRY_INTERVAL_MS: u64 = 200;

impl<S: Storage> Gossip<S> {
    /// Schedules a repetition of the requests that are being sent now.
    pub(crate) fn expect_answers(&mut self, now: Instant) {
        self.ask_again_at = now.plus_ms(RETRY_INTERVAL_MS);
        self.set_wake();
    }

    /// Asks the peers that have not been heard, if that is due. Stops permanently unless the journal `is_waiting`.
    pub(crate) fn ask_again(&mut self, is_waiting: bool, now: Instant) {
        if self.ask_again_at == NEVER {
            return;
        }
        if !is_waiting {
            self.ask_again_at = NEVER;
            self.set_wake();
        } else if self.ask_again_at <= now {
            self.request_digests(Cause::Recovery, |gossip, peer| gossip.last_heard(peer).1.is_none());
            self.expect_answers(now);
        }
    }
}
