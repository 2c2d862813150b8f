//! Decides which local changes a node could lose because it has just started: see
//! [`UpdateError::NotCaughtUp`](crate::UpdateError::NotCaughtUp). Requests of clients are not checked, because the
//! programs that serve them have a wall clock, and number their starts.

use super::Engine;
use crate::gossip::Reached;
use crate::replicated::{Change, LwwMap, Product, Replicated};
use crate::time::Now;

/// What a node may have forgotten in its start, until it has caught up with its peers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartRisk {
    None,
    /// Without a wall clock, its timestamps may be below those of older values.
    Clock,
    /// An earlier start may have used the same dots, so peers would take any change for one that they have.
    Incarnation,
}

/// How a change depends on its timestamp.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The change merges with all others.
    Merge,
    Write,
    Delete,
}

impl Effect {
    #[inline(always)]
    pub(crate) fn of(change: &Change<'_>) -> Self {
        match change {
            Change::Write { .. } => Self::Write,
            Change::Delete { .. } => Self::Delete,
            Change::Broadcast(_) | Change::Add(_) | Change::Entry(_) => Self::Merge,
        }
    }
}

impl<S: Product> Engine<S> {
    const HAS_MAP: bool = <LwwMap<S> as Replicated<S>>::IS_THERE;

    /// The risk of a start, once the members are known. `continues_log` is set if the node continues a logged epoch.
    #[inline(always)]
    pub(super) fn assess_start(&self, continues_log: bool) -> StartRisk {
        let is_alone = self.replica.causality.members.listed() == 1;
        let is_unnumbered = self.config.incarnation == 0 && self.journal.is_none();
        // The boards of a new fleet have nobody to catch up with, and each knows only that its own start is the first.
        let is_first = self.config.incarnation <= 1 && !continues_log;

        if is_alone {
            StartRisk::None
        } else if is_unnumbered {
            StartRisk::Incarnation
        } else if is_first || !Self::HAS_MAP {
            StartRisk::None
        } else {
            StartRisk::Clock
        }
    }

    /// Called before a local change. Where possible, keeps it from the peers until they have reported their values, so
    /// that a write can still get a later timestamp. That holds for any change, because the first one publishes the row.
    #[inline(always)]
    pub(crate) fn withhold_early_changes(&mut self, now: Now) {
        if self.may_be_behind_in_time(now) {
            self.make_row_tentative();
        }
    }

    /// Whether a change could be lost if this node accepted it now.
    #[inline(always)]
    pub(crate) fn could_lose(&self, effect: Effect, now: Now) -> bool {
        if self.start_risk == StartRisk::Incarnation {
            return true;
        }
        if effect == Effect::Merge || !self.may_be_behind_in_time(now) {
            return false;
        }

        let is_withheld = self.gossip.is_restarting();
        let is_reordered_later = is_withheld && effect == Effect::Write;
        // The program has given up on its peers. What they have written is then concurrent, as in any partition, but
        // this node's own earlier values are not.
        let beats_own_values = is_withheld || self.journal.is_some();
        let is_partitioned = beats_own_values && self.gossip.is_wait_unanswered();
        !is_reordered_later && !is_partitioned
    }

    /// Called when polling ends. The timestamps of the peers that were reached have advanced this node's clock.
    #[inline(always)]
    pub(crate) fn end_clock_risk(&mut self, reached: Reached) {
        if Self::HAS_MAP && self.start_risk == StartRisk::Clock && !matches!(reached, Reached::Nobody) {
            self.start_risk = StartRisk::None;
        }
    }

    #[inline(always)]
    fn may_be_behind_in_time(&self, now: Now) -> bool {
        Self::HAS_MAP
            && self.start_risk == StartRisk::Clock
            && now.wall_us.is_none()
            && !self.gossip.has_any_equal_report()
    }
}
