//! Proves how old a write with a TTL is, if it precedes this process.
//!
//! The plain map measures TTLs on monotonic clocks, and neither its messages nor its log have a remaining time. Without
//! this module, a key would never expire if all members restarted more often than its TTL.
//!
//! A write's timestamp is a reading of its writer's wall clock, so only the writer can compare it with the present. An
//! expiry is a deletion on all members, and one clock that has jumped must not cause that. The writer therefore counts
//! only the time that another member's clock confirms. That reading is the member's incarnation, which the programs take
//! from the wall clock at each start. If no other member has restarted, none confirms anything, and none has to: its own
//! measure of the TTL is still running.
//!
//! If the writer is gone, the other members do the same in its place. They subtract the maximum clock skew.

use super::Engine;
use crate::causality::RowId;
use crate::id::NodeIndex;
use crate::replicated::Product;
use crate::storage::INCARNATIONS_COUNTED;

/// A member that this process has never heard is gone after this many messages to it.
const GONE_AFTER_MESSAGES: u8 = 8;

/// What the clocks show about the writes of one row. Both times are comparable with their timestamps.
#[derive(Clone, Copy)]
pub(super) struct Evidence {
    /// This time has certainly passed.
    pub(super) proven_us: u64,
    /// The most that `proven_us` can become, as the process learns more about the members.
    pub(super) possible_us: u64,
}

impl Evidence {
    pub(super) const NONE: Self = Self { proven_us: 0, possible_us: 0 };
}

impl<S: Product> Engine<S> {
    /// `clock_us` is this node's wall clock. O(members).
    pub(super) fn evidence_of_age(&self, row: RowId, clock_us: u64) -> Evidence {
        let members = &self.replica.causality.members;
        let row = self.replica.causality.rows.get(row);
        let is_own = row.node == members.me();

        // A node that counts its starts may have no wall clock, and its timestamps then say nothing about the time.
        if !is_own && (row.epoch <= INCARNATIONS_COUNTED || self.has_heard(row.node)) {
            return Evidence::NONE;
        }
        let skew_us = if is_own { 0 } else { self.config.max_clock_ahead_ms.saturating_mul(1_000) };

        let others = members.ranks().iter().filter(|node| *node != members.me() && *node != row.node);
        let confirmed_us = others.map(|node| self.start_of(node)).max().unwrap_or(u64::MAX);
        let is_responsible = is_own || self.is_gone(row.node);
        let proven_us = if is_responsible { clock_us.min(confirmed_us) } else { 0 };

        Evidence { proven_us: proven_us.saturating_sub(skew_us), possible_us: clock_us.saturating_sub(skew_us) }
    }

    /// A member's wall clock at its latest start, or 0 if that is unknown.
    fn start_of(&self, member: NodeIndex) -> u64 {
        self.gossip.incarnation_of(member).filter(|number| *number > INCARNATIONS_COUNTED).unwrap_or(0)
    }

    fn has_heard(&self, node: NodeIndex) -> bool {
        let (_, heard_at) = self.gossip.last_heard(node);
        heard_at.is_some()
    }

    fn is_gone(&self, node: NodeIndex) -> bool {
        let (unanswered, _) = self.gossip.last_heard(node);
        !self.replica.causality.members.ranks().contains(node) || unanswered >= GONE_AFTER_MESSAGES
    }
}
