//! Decides which local changes a node could lose because it has just started: see
//! [`UpdateError::NotCaughtUp`](crate::UpdateError::NotCaughtUp). The programs that serve clients have a wall clock and
//! number their starts, so the only requests at risk are removals, which cancel what the node has seen.

use super::Engine;
use crate::gossip::Reached;
use crate::replicated::{Change, LwwMap, Product, Replicated};
use crate::storage::Part as _;
use crate::time::{Instant, Now};

/// For this long after a start without data, a removal needs the data of all peers, because the first to answer may
/// have restarted too. One is enough afterwards, so that a member that stays down blocks nothing.
const ALL_PEERS_WAIT_MS: u64 = 2_000;
/// Refused removals ask all peers at most once in this time, however often their clients retry.
const ASK_INTERVAL_MS: u64 = 500;

/// A start without data.
#[derive(Clone, Copy)]
pub(super) struct EmptyStart {
    at: Instant,
    /// When a removal has last asked the peers for their data.
    asked_at: Option<Instant>,
}

/// What a node may have forgotten in its start, until it has caught up with its peers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartRisk {
    None,
    /// It may be missing older values. Without a plausible wall clock, its timestamps may be below theirs.
    Values,
    /// An earlier start may have used the same dots, so peers would take any change for one that they have.
    Incarnation,
}

/// How a change depends on what the node has received.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The change merges with all others.
    Merge,
    Write,
    Delete,
    /// Cancels the additions to a named counter or set that the node has seen.
    Remove,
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
            StartRisk::Values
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
        if effect == Effect::Remove {
            return self.gossip.is_restarting() || (self.journal.is_none() && self.may_miss_values());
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

    /// Whether a node without a disk would refuse some change.
    pub(crate) fn is_at_risk(&self) -> bool {
        self.start_risk == StartRisk::Incarnation || self.may_miss_values()
    }

    /// Whether a removal from a named counter or set would cancel what the cluster had at this node's start. If not,
    /// asks the peers for it. O(peers) until that holds.
    pub(crate) fn may_remove(&mut self, now: Instant) -> bool {
        let Some(start) = self.empty_start.as_deref().copied() else { return true };

        let is_overdue = now.ms_since(start.at) >= ALL_PEERS_WAIT_MS;
        let has_all = self.is_settled() || self.peers().all(|peer| self.has_caught_up(peer));
        let has_data = has_all || (is_overdue && self.peers().any(|peer| self.has_caught_up(peer)));
        if has_data {
            self.empty_start = None;
        } else if start.asked_at.is_none_or(|at| now.ms_since(at) >= ASK_INTERVAL_MS) {
            self.empty_start = S::Chosen::new(EmptyStart { asked_at: Some(now), ..start });
            self.gossip.ask_all();
        }
        has_data
    }

    /// Records whether this node starts without its data.
    pub(crate) fn set_empty_since(&mut self, since: Option<Instant>) {
        self.empty_start = since.and_then(|at| S::Chosen::new(EmptyStart { at, asked_at: None }));
    }

    /// Called when polling ends. The timestamps of the peers that were reached have advanced this node's clock.
    #[inline(always)]
    pub(crate) fn end_risk_of_values(&mut self, reached: Reached) {
        if Self::HAS_MAP && self.start_risk == StartRisk::Values && !matches!(reached, Reached::Nobody) {
            self.start_risk = StartRisk::None;
        }
    }

    #[inline(always)]
    fn may_be_behind_in_time(&self, now: Now) -> bool {
        self.may_miss_values() && !self.replica.causality.clock.is_plausible(now.wall_us)
    }

    #[inline(always)]
    fn may_miss_values(&self) -> bool {
        Self::HAS_MAP && self.start_risk == StartRisk::Values && !self.gossip.has_any_complete_report()
    }
}
