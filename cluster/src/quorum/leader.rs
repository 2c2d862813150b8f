//! The claimant's side of a term: it collects votes, has its writes confirmed in rounds, and changes the voters.
//!
//! All times are microseconds on the core's monotonic clock, except for timestamps and their ceiling.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, Ticket, Unconfirmed};
use tokio::sync::{oneshot, watch};

use super::record::{Record, random_id};
use super::window::{Mark, Window};
use super::wire::{Answer, Request, Round, frontiers, push, stores};
use crate::protocol::ballot::{VoterSet, Voters};
use crate::status::Names;

/// A term ends after this long without progress.
pub(super) const STALL_TIMEOUT_US: u64 = 4_000_000;
/// Each unconfirmed change extends that time up to a limit, because members merge a transaction in one step.
const EXTENSION_PER_CHANGE_US: u64 = 100;
const EXTENSION_MAX_US: u64 = 30_000_000;
const HEARTBEAT_INTERVAL_US: u64 = 500_000;
const RETRY_INTERVAL_US: u64 = 50_000;
/// While a round is in flight, further writes wait for half of its usual time, and at least this long, to share the
/// next one.
const BATCH_INTERVAL_US: u64 = 2_000;
/// A full member that has been behind for this long is not expected to catch up.
const FULL_TIMEOUT_US: u64 = 2_000_000;
/// Writes that no Redis client waits for start a round once they fill this much of the window.
const ROUND_PERCENT: u64 = 25;
/// How far a new ceiling is ahead of the clock. It is renewed halfway.
const CEILING_MARGIN_US: u64 = 4_000_000;
/// The timestamps that are reserved for one command or transaction.
const COMMAND_STAMPS: u64 = 1_000_000;
/// The ceiling is not renewed after this long without a write, so that idle disks stay idle.
const IDLE_TIMEOUT_US: u64 = 60_000_000;
/// Members that have shut down cleanly stay voters unless this many others remain. Two voters tolerate no failure.
const REMAINING_VOTERS_MIN: usize = 3;

/// The replies of one batch of commands. Each connection has a bounded number.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) change: Ticket,
    pub(super) only_deletes: bool,
    pub(super) reply: oneshot::Sender<()>,
}

/// The connected voters whose disks are full.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullDisks {
    pub(crate) names: BTreeSet<Arc<str>>,
    /// The other connected voters are no quorum.
    pub(crate) block_writes: bool,
}

/// The membership, as the election sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    pub(crate) members: Names,
    pub(crate) departed: Names,
    /// The connected members that follow the claim, including this node.
    pub(crate) followers: BTreeSet<Arc<str>>,
    pub(crate) full_disks: FullDisks,
}

/// See the [module](self).
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct Leader {
    pub(super) term: u64,
    claim: u64,
    pub(super) roster: Roster,
    answers: BTreeMap<Arc<str>, Answer>,
    /// The voters whose frontiers this node has reached, by storage, and whether it also has the entries behind them.
    merged: BTreeMap<u64, bool>,
    window: Window,
    /// The latest change that a round has included.
    sent_seq: u64,
    has_taken_over: bool,
    /// Full stores prevent the take-over, or full stores or disks any confirmation.
    pub(super) is_blocked: bool,
    /// The voters in force, and the lowest id of a request that was sent under them.
    voters: Arc<Voters>,
    voters_since: u64,
    /// The ceiling of the earlier terms, and the confirmed one of this term.
    floor_us: u64,
    ceiling_us: u64,
    awaits_ceiling: bool,
    /// The ids of the latest request, of the latest round that something waits for, and of the latest confirmed one.
    last: u64,
    awaited: u64,
    confirmed: u64,
    /// The record has changed since the latest request.
    is_urgent: bool,
    started_at: u64,
    sent_at: u64,
    written_at: u64,
    progress_at: u64,
    transmitted_at: u64,
    round_trip_us: u64,
    /// See [`EXTENSION_PER_CHANGE_US`].
    extension_us: u64,
    /// The batches that no round includes yet, and the others with the id of their round.
    pub(super) unsent: VecDeque<Waiter>,
    sent: VecDeque<(u64, Waiter)>,
    /// For `WAIT`: the sequence number that each other member has confirmed.
    pub(super) copies: watch::Sender<Vec<u64>>,
}

fn latest(member: &Member<Heap>) -> Mark {
    Mark { seq: member.latest_change(), bytes: member.written_bytes() }
}

fn own_epoch(member: &Member<Heap>) -> u64 {
    member.replica().own_row().map_or(0, |row| member.replica().causality.rows.get(row).epoch)
}

impl Leader {
    pub(super) fn new(term: u64, window: Window, now: u64) -> Self {
        Self { term, window, claim: random_id(), is_urgent: true, started_at: now, written_at: now, ..Self::default() }
    }

    pub(super) fn set_roster(&mut self, roster: Roster) {
        if self.has_taken_over && roster.full_disks.block_writes != self.roster.full_disks.block_writes {
            self.is_blocked = roster.full_disks.block_writes;
        }
        self.roster = roster;
    }

    pub(super) fn serves(&self) -> bool {
        self.has_taken_over || self.is_blocked
    }

    pub(super) fn holds_replies(&self) -> bool {
        !self.unsent.is_empty() || !self.sent.is_empty()
    }

    fn is_confirming(&self) -> bool {
        self.has_taken_over && !self.is_blocked
    }

    pub(super) fn is_window_full(&self, member: &Member<Heap>) -> bool {
        self.is_confirming() && self.window.percent_used(latest(member)) >= 100
    }

    fn is_window_filling(&self, member: &Member<Heap>) -> bool {
        member.replica().own_seq() > self.sent_seq
            && self.is_confirming()
            && self.window.percent_used(latest(member)) >= ROUND_PERCENT
    }

    /// Accounts for the latest changes, and returns those that have to travel together.
    pub(super) fn unconfirmed(&mut self, member: &Member<Heap>) -> Option<Unconfirmed> {
        if !self.is_confirming() {
            self.window.confirm(member.latest_change());
        }
        self.window.record(latest(member));
        self.is_confirming().then(|| Unconfirmed {
            node: member.me(),
            epoch: own_epoch(member),
            after: self.window.confirmed(),
            bytes: Some(self.window.bytes(latest(member))),
            bytes_max: usize::MAX,
        })
    }

    /// Whether a command may take its timestamps now.
    pub(super) fn admit(&mut self, record: &mut Record, member: &mut Member<Heap>, now: Now) -> bool {
        self.written_at = now.at.as_micros();
        self.awaits_ceiling = !self.renew_ceiling(record, member, now) && !self.is_blocked;
        !self.awaits_ceiling
    }

    /// Returns whether the clock is below the confirmed ceiling. A sole voter needs none, because it has no successor.
    fn renew_ceiling(&mut self, record: &mut Record, member: &mut Member<Heap>, now: Now) -> bool {
        let clock_us = member.raise_clock(now, Some(self.floor_us));
        if self.voters.names().all(|name| **name == *member.id(member.me())) {
            return true;
        }
        if record.ceiling_us < clock_us.saturating_add(CEILING_MARGIN_US / 2) {
            (record.ceiling_us, self.is_urgent) = (clock_us.saturating_add(CEILING_MARGIN_US), true);
        }
        clock_us.saturating_add(COMMAND_STAMPS) <= self.ceiling_us
    }

    /// When the next request is due.
    pub(super) fn due_at(&self, member: &Member<Heap>) -> u64 {
        let has_writes = self.unsent.front().is_some_and(|waiter| member.is_durable(waiter.change) != Ok(false))
            || self.is_window_filling(member);
        let is_waiting = !self.is_blocked && (self.confirmed < self.awaited || self.awaits_ceiling);
        self.sent_at
            + match (has_writes, is_waiting) {
                _ if self.is_urgent => 0,
                (true, false) => 0,
                (true, true) => (self.round_trip_us / 2).clamp(BATCH_INTERVAL_US, RETRY_INTERVAL_US),
                (false, true) => RETRY_INTERVAL_US,
                (false, false) => HEARTBEAT_INTERVAL_US,
            }
    }

    /// Builds the next request, and pushes the changes that it asks about.
    pub(super) fn request(&mut self, record: &mut Record, member: &mut Member<Heap>, now: Now) -> Request {
        (self.sent_at, self.last) = (now.at.as_micros(), now.at.as_micros().max(self.last + 1));
        if self.has_taken_over && self.sent_at < self.written_at + IDLE_TIMEOUT_US {
            self.awaits_ceiling &= !self.renew_ceiling(record, member, now);
        }
        if std::mem::take(&mut self.is_urgent) || self.is_window_filling(member) {
            self.awaited = self.last;
        }
        while let Some(waiter) = self.unsent.pop_front_if(|waiter| member.is_durable(waiter.change) != Ok(false)) {
            self.sent.push_back((self.last, waiter));
            self.awaited = self.last;
        }
        let mut voters = Arc::default();
        for name in &self.roster.followers {
            let answer = self.answers.get(name);
            if answer.is_none_or(|answer| answer.stored.0 < self.awaited) {
                push(member, name);
            }
            if answer.is_none_or(|answer| answer.rank != record.voters.rank) {
                voters = Arc::clone(&record.voters);
            }
        }
        self.sent_seq = member.replica().own_seq();
        let round = self.has_taken_over.then(|| Round {
            epoch: own_epoch(member),
            seq: self.sent_seq,
            confirmed: self.is_confirming().then(|| self.window.confirmed()),
            challenges: self.answers.values().filter_map(|answer| answer.challenge).collect(),
            frontiers: frontiers(member, false),
        });
        Request { claim: self.claim, id: self.last, record: Record { term: self.term, voters, ..*record }, round }
    }

    pub(super) fn receive(&mut self, from: Arc<str>, answer: Answer, record: &mut Record) {
        if answer.claim != self.claim {
            return;
        }
        // A member that has voted for another claim to this term still confirms the rounds of the winner.
        if let Some(term) = answer.refusal.filter(|term| *term > self.term || !self.has_taken_over) {
            record.term = record.term.max(term).max(self.term.saturating_add(1));
        }
        answer.vote.iter().filter(|_| !self.has_taken_over).for_each(|vote| record.merge(&vote.record));
        self.answers.insert(from, answer);
    }

    /// The highest value that a quorum of `voters` has reached in its answers.
    fn reached(&self, voters: &Voters, value: impl Fn(&str, &Answer) -> u64) -> u64 {
        voters.reached(|name| self.answers.get(name).map(|answer| (Some(answer.storage), value(name, answer))))
    }

    /// Acts on the answers. `is_transmitting` means that requests may be queued behind a long transfer.
    ///
    /// # Errors
    /// Why the term has ended.
    pub(super) fn advance(
        &mut self,
        record: &mut Record,
        member: &mut Member<Heap>,
        now: Now,
        is_transmitting: bool,
    ) -> Result<(), &'static str> {
        let has_other_voters = record.voters != self.voters;
        if record.term > self.term || has_other_voters && record.voters.rank.0 >= self.term {
            return Err("a member has seen a later term");
        }
        if has_other_voters {
            self.adopt(record);
        }
        let (voters, confirmed) = (self.voters.or_founders(&self.roster.members), self.confirmed);
        if self.has_taken_over {
            self.confirm(record, member);
        } else {
            self.take_over(&voters, record, member, now);
        }
        let now = now.at.as_micros();
        while let Some((id, waiter)) = self.sent.pop_front_if(|(id, _)| *id <= self.confirmed || self.is_blocked) {
            self.round_trip_us = now.saturating_sub(id);
            if id <= self.confirmed || waiter.only_deletes && !self.roster.full_disks.block_writes {
                // The connection may have closed.
                let _ = waiter.reply.send(());
            }
        }
        if is_transmitting {
            self.transmitted_at = now;
        }
        if !self.awaits_ceiling && (self.sent.is_empty() || self.confirmed > confirmed) {
            self.progress_at = now;
        }
        let heard_at = self.reached(&voters, |_, answer| answer.heard).max(self.transmitted_at);
        // If a voter fails while another one's disk is full, the failure detector has to report that first.
        let progress_at = self.progress_at + if self.roster.full_disks.names.is_empty() { 0 } else { STALL_TIMEOUT_US };
        let deadline = heard_at.min(progress_at).max(self.started_at).max(self.transmitted_at) + STALL_TIMEOUT_US;
        let unconfirmed = member.latest_change().saturating_sub(self.window.confirmed());
        let extension_us = if self.confirmed > 0 { unconfirmed.saturating_mul(EXTENSION_PER_CHANGE_US) } else { 0 };
        // The changes can be confirmed before the ceiling is.
        self.extension_us = if now < deadline { extension_us } else { extension_us.max(self.extension_us) };
        let is_stalled = now >= deadline + self.extension_us.min(EXTENSION_MAX_US);
        if is_stalled { Err("no quorum has confirmed anything for 4 s") } else { Ok(()) }
    }

    /// An answer to an earlier request does not count from now on. It may come from storage that was replaced since.
    fn adopt(&mut self, record: &Record) {
        (self.voters, self.voters_since, self.is_urgent) = (Arc::clone(&record.voters), self.last + 1, true);
    }

    fn issue(&mut self, record: &mut Record, version: u64, old: VoterSet, new: VoterSet) {
        record.voters = Arc::new(Voters { rank: (self.term, version), old, new });
        self.adopt(record);
    }

    fn take_over(&mut self, voters: &Voters, record: &mut Record, member: &mut Member<Heap>, now: Now) {
        let Some(own) = self.answers.get(member.id(member.me())) else { return };
        let confirmed = own.vote.as_ref().and_then(|vote| vote.confirmed);
        for (name, answer) in &self.answers {
            let vote = answer.vote.as_ref().filter(|vote| stores(member, &vote.frontiers));
            let Some((vote, voter)) = vote.zip(member.replica().causality.members.find(name)) else { continue };
            // Frontiers alone prove nothing after a torn transfer.
            let was_merged = self.merged.get(&answer.storage).copied();
            let is_merged = was_merged == Some(true)
                || voter == member.me()
                || vote.digest == member.digest().short()
                || vote.confirmed.is_some() && vote.confirmed <= confirmed
                || member.repair_from(now, voter, was_merged.is_none());
            self.merged.insert(answer.storage, is_merged);
        }
        let has_votes = |counts: &dyn Fn(&Answer) -> bool| {
            self.reached(voters, |_, it| if counts(it) { it.heard } else { 0 }) >= self.voters_since.max(1)
        };
        let is_full = own.is_full
            && now.at.as_micros() >= self.started_at + FULL_TIMEOUT_US
            && has_votes(&|it| it.vote.is_some());
        self.has_taken_over = has_votes(&|it| self.merged.get(&it.storage) == Some(&true));
        (self.is_blocked, self.floor_us) = ((self.is_blocked || is_full) && !self.has_taken_over, record.ceiling_us);
        if !self.has_taken_over {
            return;
        }
        let Voters { mut old, mut new, .. } = voters.clone();
        if self.voters.new.is_empty() {
            new.iter_mut().for_each(|(name, id)| *id = self.answers.get(name).map_or(0, |answer| answer.storage));
            old.clone_from(&new);
        }
        // A cluster thus outranks an empty node that has founded alone in the same term.
        self.issue(record, new.len() as u64, old, new);
    }

    fn confirm(&mut self, record: &mut Record, member: &Member<Heap>) {
        let (voters, since) = (Arc::clone(&self.voters), self.voters_since);
        let is_current = |answer: &Answer| answer.rank == voters.rank && answer.stored.0 >= since;
        let stored = self.reached(&voters, |_, it| if is_current(it) { it.stored.0 } else { 0 });
        let ceiling_us = self.reached(&voters, |_, it| if is_current(it) { it.ceiling_us } else { 0 });
        (self.confirmed, self.ceiling_us) = (self.confirmed.max(stored), self.ceiling_us.max(ceiling_us));
        self.window.confirm(self.reached(&voters, |_, it| if is_current(it) { it.stored.1 } else { 0 }));
        let is_recent = |id: u64| self.last.saturating_sub(id) < FULL_TIMEOUT_US;
        let disks = &self.roster.full_disks;
        let is_stuck =
            |name: &str, it: &Answer| (it.is_full || disks.names.contains(name)) && !is_recent(it.stored.0.max(since));
        self.is_blocked = disks.block_writes
            || self.answers.values().any(|answer| answer.is_full)
                && is_recent(self.reached(&voters, |_, it| it.heard))
                && !is_recent(self.reached(&voters, |name, it| if is_stuck(name, it) { 0 } else { it.heard }));
        self.awaits_ceiling &= !self.is_blocked;
        let others = self.answers.iter().filter(|(name, it)| ***name != *member.id(member.me()) && it.stored.0 > 0);
        self.copies.send_replace(others.map(|(_, answer)| answer.stored.1).collect());
        if stored == 0 {
            return;
        }
        if voters.old != voters.new {
            tracing::info!("the voters are {}", voters.new.keys().cloned().collect::<Vec<_>>().join(", "));
            return self.issue(record, voters.rank.1 + 1, voters.new.clone(), voters.new.clone());
        }
        let Roster { members, departed, followers, .. } = &self.roster;
        self.answers.retain(|name, _| members.contains(name));
        let active = |name: &str| self.answers.get(name).filter(|it| followers.contains(name) && is_current(it));
        let id = |name: &str| active(name).map(|answer| answer.storage).or_else(|| voters.new.get(name).copied());
        let mut new: VoterSet = members.iter().filter_map(|name| Some((Arc::clone(name), id(name)?))).collect();
        if new.keys().filter(|name| !departed.contains(*name)).count() >= REMAINING_VOTERS_MIN {
            new.retain(|name, _| !departed.contains(name));
        }
        if new != voters.new && 2 * new.keys().filter(|name| active(name).is_some()).count() > new.len() {
            self.issue(record, voters.rank.1 + 1, voters.new.clone(), new);
        }
    }
}
