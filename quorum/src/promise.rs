//! Lets a primary answer reads without a round trip (rule *Promise*).
//!
//! Each member that accepts a request promises to vote for no successor for a while. The promises of a quorum are the
//! leader's *lease*.

use std::time::Duration;

use rumormill_core::Instant;

use crate::time::InstantExt as _;

/// Counts from the arrival of a request. It is shorter than the failure detector's timeout, so it delays no failover.
const PROMISE: Duration = Duration::from_millis(1_500);
/// Counts from the sending of a request. It ends first even if a follower's clock runs 20 % faster than the leader's.
pub(crate) const LEASE_US: u64 = 1_250_000;

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    pub(crate) term: u64,
    until: Instant,
}

impl Promise {
    pub(crate) fn new(term: u64, now: Instant) -> Self {
        Self { term, until: now.after(PROMISE) }
    }

    pub(crate) fn forbids_vote(self, term: u64, now: Instant) -> bool {
        term > self.term && now < self.until
    }
}
