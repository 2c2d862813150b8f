//! The claimant's side of a term: it has its writes confirmed in rounds, and changes the voters. Before that, it
//! [takes over](take_over) from the earlier terms.
//!
//! All times are microseconds on the core's monotonic clock, except for timestamps and their ceiling.
//! [`Rule`] states the rules that the comments name.

mod pacing;
mod take_over;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, ServiceApi as _, Ticket, Unconfirmed};

use self::take_over::Merge;
use crate::asks::Asks;
use crate::ballot::{Progress, VoterSet, Voters};
use crate::line::{Line, Writer};
use crate::promise::LEASE_US;
use crate::random::Random;
use crate::record::Record;
use crate::roster::Roster;
use crate::rule::Rule;
use crate::unconfirmed::{OtherChanges, OwnChanges};
use crate::window::{Mark, Window};
use crate::wire::{Answer, Request, Round, Rows, frontiers, push};

/// A term ends after this long without progress.
pub(crate) const STALL_TIMEOUT_US: u64 = 4_000_000;
/// Slow disks extend that time by this many syncs. A vote or a ceiling takes two, and may wait for two earlier ones.
pub(crate) const SYNCS_PER_STEP: u64 = 4;
/// Each unconfirmed change extends that time up to a limit, because members merge a transaction in one step.
const EXTENSION_PER_CHANGE_US: u64 = 100;
const EXTENSION_MAX_US: u64 = 30_000_000;
/// A full member that has been behind for this long is not expected to catch up.
const FULL_TIMEOUT_US: u64 = 2_000_000;
/// Writes that no client of the primary waits for start a round once they fill this much of the window.
const ROUND_PERCENT: u64 = 25;
/// How far a new ceiling is ahead of the clock. It is renewed halfway.
const CEILING_MARGIN_US: u64 = 4_000_000;
/// The timestamps that are reserved for one command or transaction. The ceiling is checked only before it starts, so
/// without this reserve its later changes could pass the ceiling, and win against a successor's writes.
const COMMAND_STAMPS: u64 = 1_000_000;
/// The ceiling is not renewed after this long without a write, so that idle disks stay idle.
const IDLE_TIMEOUT_US: u64 = 60_000_000;

/// What a batch of commands may have done. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    Reads,
    Deletes,
    Writes,
}

/// What a leader has to know about the connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Requests may be queued behind a long transfer.
    pub is_transmitting: bool,
    /// A client is waiting for [`Voter::copies`](crate::Voter::copies).
    pub awaits_copies: bool,
    /// Further commands have arrived, and should share the next round.
    pub is_gathering: bool,
    /// The longest round trip of the network to a member, in microseconds.
    pub network_us: Option<u64>,
}

/// The replies of one batch of commands. Each connection has a bounded number.
#[derive(Debug)]
pub(crate) struct Waiter<R> {
    pub(crate) change: Ticket,
    pub(crate) effect: Effect,
    pub(crate) reply: R,
}

impl<R> Waiter<R> {
    /// Whether the batch is neither durable on this node nor rolled back.
    fn awaits_disk(&self, member: &Member<Heap>) -> bool {
        member.is_durable(self.change) == Ok(false)
    }
}

/// The line that the leader's own replica is in.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnLine {
    pub(crate) term: Option<u64>,
    pub(crate) is_saved: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Leader<R> {
    pub(crate) term: u64,
    /// See [`Request::claim`].
    pub(crate) claim: u64,
    /// The family of the voters, if this term founds them.
    new_family: u64,
    pub(crate) traffic: Traffic,
    pub(crate) roster: Roster,
    /// The latest answer of each member, including this node.
    pub(crate) answers: BTreeMap<Arc<str>, Answer>,

    /// The progress of the take-over, by the id of each voter's storage. A member that returns with other storage has
    /// another state, which has to be merged again.
    merges: BTreeMap<u64, Merge>,
    /// This node's latest change before the claim, which may not have been durable then.
    earlier_seq: Option<u64>,
    /// See [`Request::best_base`].
    best_base: Option<u64>,
    pub(crate) own_line: OwnLine,
    /// The line of this term, from the take-over on.
    pub(crate) line: Option<Line>,
    /// Full stores prevent the take-over, or full stores or disks any confirmation.
    pub(crate) is_blocked: bool,

    /// The voters in force.
    voters: Arc<Voters>,
    /// The lowest id of a request that was sent under these voters.
    voters_since: u64,

    /// The ceiling of the earlier terms.
    floor_us: u64,
    /// The confirmed ceiling of this term.
    ceiling_us: u64,
    /// A command is waiting for a higher ceiling.
    awaits_ceiling: bool,

    window: Window,
    pub(crate) own_changes: OwnChanges,
    other_changes: OtherChanges,
    /// The latest own change that a round has confirmed.
    confirmed_seq: u64,
    /// The end of the lease.
    pub(crate) leased_until: u64,
    /// The latest change that a round has included.
    sent_seq: u64,
    /// The id of the latest request. Ids are also times; see [`Request::id`].
    latest_id: u64,
    /// The latest round that something waits for.
    awaited_id: u64,
    /// The latest round that a quorum stores.
    confirmed_id: u64,
    /// The record has changed since the latest request.
    is_urgent: bool,

    started_at: u64,
    sent_at: u64,
    /// When a request was last sent to all followers.
    broadcast_at: u64,
    /// When a command last asked to write.
    written_at: u64,
    /// When a round was last confirmed, or no write was waiting.
    progress_at: u64,
    /// When a long transfer was last in flight.
    transmitted_at: u64,
    round_trip_us: u64,
    /// The batches that were waiting when a round was last confirmed, and when that was.
    busy_batches: usize,
    released_at: u64,
    /// See [`EXTENSION_PER_CHANGE_US`].
    extension_us: u64,

    /// The batches that no round includes yet.
    pub(crate) unsent: VecDeque<Waiter<R>>,
    /// The other batches, each with the id of its round.
    sent: VecDeque<(u64, Waiter<R>)>,
    /// The replies that may leave.
    pub(crate) released: Vec<R>,
    pub(crate) asks: Asks,
    /// For `WAIT`: the sequence number that each other member has confirmed.
    pub(crate) copies: Vec<u64>,
}

fn latest_mark(member: &Member<Heap>) -> Mark {
    Mark { seq: member.latest_change(), bytes: member.written_bytes() }
}

impl<R> Leader<R> {
    pub(crate) fn new(term: u64, window: Window, random: &mut Random, now: u64) -> Self {
        Self {
            term,
            claim: random.id(),
            new_family: random.id(),
            traffic: Traffic::default(),
            roster: Roster::default(),
            answers: BTreeMap::new(),
            merges: BTreeMap::new(),
            earlier_seq: None,
            best_base: None,
            own_line: OwnLine::default(),
            line: None,
            is_blocked: false,
            voters: Arc::default(),
            voters_since: 0,
            floor_us: 0,
            ceiling_us: 0,
            awaits_ceiling: false,
            window,
            own_changes: OwnChanges::new(),
            other_changes: OtherChanges::default(),
            confirmed_seq: 0,
            leased_until: 0,
            sent_seq: 0,
            latest_id: 0,
            awaited_id: 0,
            confirmed_id: 0,
            is_urgent: true,
            started_at: now,
            sent_at: 0,
            broadcast_at: 0,
            written_at: now,
            progress_at: 0,
            transmitted_at: 0,
            round_trip_us: 0,
            busy_batches: 0,
            released_at: 0,
            extension_us: 0,
            unsent: VecDeque::new(),
            sent: VecDeque::new(),
            released: Vec::new(),
            asks: Asks::default(),
            copies: Vec::new(),
        }
    }

    pub(crate) fn set_roster(&mut self, roster: Roster) {
        self.asks.retain(&roster.members);
        if self.has_taken_over() && roster.full_disks.block_writes != self.roster.full_disks.block_writes {
            self.is_blocked = roster.full_disks.block_writes;
        }
        self.roster = roster;
    }

    pub(crate) fn has_taken_over(&self) -> bool {
        self.line.is_some()
    }

    /// The row of this term's commands, once a quorum stores a round.
    fn writer(&self) -> Option<&Writer> {
        self.line.as_ref()?.primary.as_ref()
    }

    /// Rule *Best base*: until a round is confirmed, a later claimant may continue from an earlier term, with commands
    /// that this node is missing. Not even a read may show their absence before that. The commands of this term also
    /// need a saved line, or nothing would mark them as late after a crash.
    pub(crate) fn serves(&self) -> bool {
        let is_in_line = self.own_line.term == Some(self.term) && self.own_line.is_saved;
        (self.writer().is_some() && is_in_line) || self.is_blocked
    }

    /// Whether this node has left the row of its term. Other members would not recognize its commands there.
    fn has_new_epoch(&self, member: &Member<Heap>) -> bool {
        self.writer().is_some_and(|writer| writer.epoch != member.own_epoch())
    }

    /// The followers that may be in an earlier line.
    pub(crate) fn unsealed(&self) -> Vec<Arc<str>> {
        let is_unsealed = |answer: &Answer| answer.line.is_some_and(|term| term < self.term);
        let followers = self.roster.followers.iter().filter(|_| self.has_taken_over());
        followers.filter(|name| self.answers.get(*name).is_none_or(is_unsealed)).cloned().collect()
    }

    /// Removes the asks that a quorum has confirmed, and returns their members and ids.
    pub(crate) fn take_confirmed_asks(&mut self) -> Vec<(Arc<str>, u64)> {
        self.asks.take_confirmed(self.confirmed_id)
    }

    pub(crate) fn holds_replies(&self) -> bool {
        !self.unsent.is_empty() || !self.sent.is_empty()
    }

    fn is_confirming(&self) -> bool {
        self.has_taken_over() && !self.is_blocked
    }

    /// Whether rounds confirm writes, and every quorum without this node includes a disk.
    pub(crate) fn may_overlap_syncs(&self, me: &str) -> bool {
        let is_volatile = |name: &&Arc<str>| ***name != *me && !self.roster.with_disks.contains(*name);
        let needs_disk = |set: &VoterSet| 2 * set.keys().filter(is_volatile).count() <= set.len();
        self.is_confirming() && needs_disk(&self.voters.old) && needs_disk(&self.voters.new)
    }

    pub(crate) fn is_window_full(&self, member: &Member<Heap>) -> bool {
        self.is_confirming() && self.window.percent_used(latest_mark(member)) >= 100
    }

    /// Whether writes that no round includes yet need one, although no reply waits for them. Without such rounds, other
    /// front ends would fill the window and then pause until the next heartbeat.
    fn is_window_filling(&self, member: &Member<Heap>) -> bool {
        member.replica().own_seq() > self.sent_seq
            && self.is_confirming()
            && self.window.percent_used(latest_mark(member)) >= ROUND_PERCENT
    }

    /// Accounts for the latest changes.
    pub(crate) fn update_window(&mut self, member: &Member<Heap>) {
        // No round confirms these changes. If they stayed in the window, it could be full from the start, with more
        // changes than one message can carry.
        if !self.is_confirming() {
            self.window.confirm(member.latest_change());
        }
        self.window.record(latest_mark(member));
        self.own_changes.note_latest(member.latest_change());
    }

    /// Whether a quorum stores this node's changes up to `seq`.
    pub(crate) fn is_confirmed(&self, seq: u64) -> bool {
        seq <= self.confirmed_seq
    }

    /// Rule *Read index*: whether a read that has seen this node's changes up to `seq` needs no round.
    pub(crate) fn may_answer_read(&self, seq: u64, member: &Member<Heap>, now: u64) -> bool {
        let is_confirmed = self.is_confirmed(seq) && self.other_changes.are_confirmed(self.confirmed_id, member);
        (is_confirmed && now < self.leased_until) || self.is_blocked || !Rule::ReadIndex.is_on()
    }

    /// The changes that have to travel together.
    pub(crate) fn unconfirmed(&self, member: &Member<Heap>) -> Option<Unconfirmed> {
        self.is_confirming().then(|| Unconfirmed {
            node: member.me(),
            epoch: member.own_epoch(),
            after: self.window.confirmed(),
            bytes: Some(self.window.bytes(latest_mark(member))),
            bytes_max: usize::MAX,
        })
    }

    /// Prepares for a command, and returns whether it may take its timestamps now.
    pub(crate) fn prepare_command(&mut self, record: &mut Record, member: &mut Member<Heap>, now: Now) -> bool {
        if self.has_new_epoch(member) {
            return false;
        }
        self.written_at = now.at.as_micros();
        let is_below_ceiling = self.renew_ceiling(record, member, now);

        // A blocked leader may never get a higher ceiling, and the deletions that unblock it must not wait for one.
        self.awaits_ceiling = !is_below_ceiling && !self.is_blocked;
        !self.awaits_ceiling
    }

    /// Rule *Ceiling*: lifts the clock above the earlier terms, and asks for a higher ceiling in time. Returns whether
    /// a command's timestamps fit below the confirmed ceiling.
    fn renew_ceiling(&mut self, record: &mut Record, member: &mut Member<Heap>, now: Now) -> bool {
        if !Rule::Ceiling.is_on() {
            return true;
        }
        let clock_us = member.raise_clock(now, Some(self.floor_us));

        // A sole voter needs no ceiling, because it has no successor.
        if self.voters.names().all(|name| **name == *member.id(member.me())) {
            return true;
        }

        // Slow disks would otherwise confirm each ceiling only after the clock has passed it.
        let margin_us = CEILING_MARGIN_US + 2 * SYNCS_PER_STEP * self.roster.sync_us;
        if record.ceiling_us < clock_us.saturating_add(margin_us / 2) {
            record.ceiling_us = clock_us.saturating_add(margin_us);
            self.is_urgent = true;
        }
        clock_us.saturating_add(COMMAND_STAMPS) <= self.ceiling_us
    }

    fn has_asks(&self) -> bool {
        self.is_confirming() && self.asks.need_round()
    }

    /// Builds the next request, and pushes the changes that it asks about. Also returns who has to get it.
    pub(crate) fn build_request(
        &mut self,
        record: &mut Record,
        member: &mut Member<Heap>,
        now: Now,
    ) -> (Request, Vec<Arc<str>>) {
        self.sent_at = now.at.as_micros();

        // Two requests within one microsecond need different ids. Otherwise a confirmation of the first would release
        // the replies of the second.
        let id = self.sent_at.max(self.latest_id + 1);
        self.latest_id = id;

        if self.has_taken_over() && self.sent_at < self.written_at + IDLE_TIMEOUT_US {
            let is_below_ceiling = self.renew_ceiling(record, member, now);
            if is_below_ceiling {
                self.awaits_ceiling = false;
            }
        }

        let receivers = self.choose_receivers(member.id(member.me()));
        if self.is_urgent || self.is_window_filling(member) {
            self.awaited_id = id;
        }
        self.is_urgent = false;

        if self.has_asks() {
            self.asks.include_in_round(id);
            self.awaited_id = id;
        }

        // Rule *Confirmation*: the round covers only durable changes, so the other batches wait for a later one.
        // Otherwise this round would release their replies before any member stores their writes.
        while let Some(waiter) = self.unsent.pop_front_if(|waiter| !waiter.awaits_disk(member)) {
            self.sent.push_back((id, waiter));
            self.awaited_id = id;
        }

        // Changes and voters are sent only while a follower may be missing them.
        let mut voters = Arc::default();
        for name in &receivers {
            let answer = self.answers.get(name);
            if answer.is_none_or(|answer| answer.stored.id < self.awaited_id) {
                push(member, name);
            }
            if answer.is_none_or(|answer| answer.rank != record.voters.rank) {
                voters = Arc::clone(&record.voters);
            }
        }

        self.sent_seq = member.replica().own_seq();
        if self.has_taken_over() {
            self.other_changes.include_in_round(id, member);
        }
        let round = self.has_taken_over().then(|| Round {
            epoch: member.own_epoch(),
            seq: self.sent_seq,
            confirmed: self.is_confirming().then(|| self.window.confirmed()),
            challenges: self.answers.values().filter_map(|answer| answer.challenge).collect(),
            line: self.line.clone(),
            frontiers: frontiers(member, Rows::Awake),
            may_be_stale: self.sent_at >= self.leased_until,
        });
        let record = Record { term: self.term, voters, ..*record };
        (Request { claim: self.claim, id, record, round, best_base: self.best_base }, receivers)
    }

    pub(crate) fn receive(&mut self, from: Arc<str>, answer: Answer, record: &mut Record) {
        // A late answer to an earlier claim is no vote in this term, and its ids may come from the clock of an earlier
        // process, so it could confirm rounds that its sender has never received.
        if answer.claim != self.claim {
            return;
        }

        // A refusal raises the term, which makes `advance` end this one. But a member that has voted for another claim
        // to this term still confirms the rounds of the winner.
        if let Some(term) = answer.refusal
            && (term > self.term || !self.has_taken_over())
        {
            record.term = record.term.max(term).max(self.term.saturating_add(1));
        }

        // Rules *Leader completeness* and *Ceiling*: the votes report the newest voters and the highest ceiling.
        if let Some(vote) = &answer.vote
            && !self.has_taken_over()
        {
            record.merge(&vote.record);
        }
        self.answers.insert(from, answer);
    }

    /// The highest value that a quorum of `voters` has reached in its answers.
    fn reached(&self, voters: &Voters, value: impl Fn(&str, &Answer) -> u64) -> u64 {
        voters.reached(|name| {
            let answer = self.answers.get(name)?;
            Some(Progress { storage: Some(answer.storage), value: value(name, answer) })
        })
    }

    /// Whether a member has saved the voters in force, and stores a round that was sent under them.
    ///
    /// Rule *Joint consensus* needs both. A member that has not saved the voters can forget them in a restart, and help
    /// to elect a successor by the old voters alone, who may be missing what the new ones have confirmed.
    fn is_current(&self, answer: &Answer) -> bool {
        answer.rank == self.voters.rank && answer.stored.id >= self.voters_since
    }

    /// The highest value that a quorum has confirmed under the voters in force, or 0.
    fn confirmed_by_quorum(&self, value: impl Fn(&Answer) -> u64) -> u64 {
        self.reached(&self.voters, |_, answer| if self.is_current(answer) { value(answer) } else { 0 })
    }

    /// Whether the answers that satisfy `counts` are a quorum, and respond to requests under the voters in force.
    fn has_quorum(&self, voters: &Voters, counts: impl Fn(&Answer) -> bool) -> bool {
        // The id 0 stands for no answer, so it must not count while `voters_since` is still 0.
        let heard_id = self.reached(voters, |_, answer| if counts(answer) { answer.heard } else { 0 });
        heard_id >= self.voters_since.max(1)
    }

    /// Acts on the answers.
    ///
    /// # Errors
    /// Why the term has ended.
    pub(crate) fn advance(
        &mut self,
        record: &mut Record,
        member: &mut Member<Heap>,
        now: Now,
    ) -> Result<(), &'static str> {
        // Rule *Stale term*. Voters of this term that this leader has not issued end it too. Either another claimant
        // has won the term, or the voters were dissolved, and new ones need not overlap with this leader's quorums.
        let has_other_voters = record.voters != self.voters;
        if record.term > self.term || (has_other_voters && record.voters.term() >= self.term) {
            return Err("a member has seen a later term");
        }
        if self.has_new_epoch(member) {
            return Err("it has started a new epoch");
        }
        if has_other_voters {
            self.adopt_voters(record);
        }

        let voters = self.voters.or_founders(&self.roster.members);
        let previously_confirmed_id = self.confirmed_id;
        if self.has_taken_over() {
            self.count_confirmations(record, member);
        } else {
            self.try_take_over(&voters, record, member, now);
        }

        let now = now.at.as_micros();
        self.release_replies(now);

        if self.traffic.is_transmitting {
            self.transmitted_at = now;
        }

        // Answers alone are no progress: a quorum that responds but confirms nothing would keep clients waiting
        // forever.
        if !self.awaits_ceiling && (self.sent.is_empty() || self.confirmed_id > previously_confirmed_id) {
            self.progress_at = now;
        }
        self.check_progress(&voters, member, now)
    }

    /// Rule *Confirmation*: releases the replies of the confirmed rounds. A blocked leader also drops the other
    /// waiters, which makes their batches fail, except for reads, and for deletions from a full store.
    fn release_replies(&mut self, now: u64) {
        let batches = self.sent.len() + self.unsent.len();
        while let Some((id, waiter)) = self.sent.pop_front_if(|(id, _)| *id <= self.confirmed_id || self.is_blocked) {
            self.busy_batches = batches;
            self.released_at = now;
            // The id of a round is also the time at which it was sent.
            self.round_trip_us = now.saturating_sub(id);

            let is_confirmed = id <= self.confirmed_id;
            let frees_space = waiter.effect == Effect::Deletes && !self.roster.full_disks.block_writes;
            if is_confirmed || frees_space || waiter.effect == Effect::Reads {
                self.released.push(waiter.reply);
            }
        }
    }

    /// Fails if no quorum has answered, or a waiting write has made no progress, for too long. Updates `extension_us`.
    fn check_progress(&mut self, voters: &Voters, member: &Member<Heap>, now: u64) -> Result<(), &'static str> {
        // A sole member waits for its disk, because no other could do better.
        if self.roster.members.len() == 1 && voters.names().all(|name| self.roster.members.contains(name)) {
            return Ok(());
        }

        // The id of a request is also the time at which it was sent.
        let silent_since = self.reached(voters, |_, answer| answer.heard);

        // If a voter fails while another one's disk is full, the failure detector has to report that first.
        let grace_us = if self.roster.full_disks.names.is_empty() { 0 } else { STALL_TIMEOUT_US };
        let unconfirmed_since = self.progress_at + grace_us;

        // Either cause ends the term, but neither counts from before the term or the last long transfer. Otherwise a
        // value that takes longer than the timeout to send would end every term.
        let earliest = self.started_at.max(self.transmitted_at);
        let stalled_since = silent_since.min(unconfirmed_since).max(earliest);
        let deadline = stalled_since + STALL_TIMEOUT_US + SYNCS_PER_STEP * self.roster.sync_us;

        let unconfirmed = member.latest_change().saturating_sub(self.window.confirmed());
        let extension_us = if self.confirmed_id > 0 { unconfirmed.saturating_mul(EXTENSION_PER_CHANGE_US) } else { 0 };
        // An extension in use does not shrink, because the changes can be confirmed before the ceiling is.
        self.extension_us = if now < deadline { extension_us } else { extension_us.max(self.extension_us) };

        let is_stalled = now >= deadline + self.extension_us.min(EXTENSION_MAX_US);
        if is_stalled { Err("no quorum has confirmed anything for at least 4 s") } else { Ok(()) }
    }

    /// An answer to an earlier request does not count from now on. It may come from storage that was replaced since.
    fn adopt_voters(&mut self, record: &Record) {
        self.voters = Arc::clone(&record.voters);
        self.voters_since = self.latest_id + 1;
        self.leased_until = 0;
        self.is_urgent = true;
    }

    fn issue_voters(&mut self, record: &mut Record, version: u64, old: VoterSet, new: VoterSet) {
        let family = self.line.as_ref().map_or(0, |line| line.id.family);
        record.voters = Arc::new(Voters { rank: (self.term, version), old, new, family });
        self.adopt_voters(record);
    }

    /// Advances the confirmed round, the ceiling and the window to what a quorum has saved.
    fn count_confirmations(&mut self, record: &mut Record, member: &Member<Heap>) {
        // After a change of the voters, no answer counts until the next round. What was confirmed before stays so.
        let stored_id = self.confirmed_by_quorum(|answer| answer.stored.id);
        self.confirmed_id = self.confirmed_id.max(stored_id);
        self.ceiling_us = self.ceiling_us.max(self.confirmed_by_quorum(|answer| answer.ceiling_us));
        self.confirmed_seq = self.confirmed_seq.max(self.confirmed_by_quorum(|answer| answer.stored.seq));
        self.window.confirm(self.confirmed_seq);

        // The id of a request is also the time at which it was sent.
        let promised_at = self.confirmed_by_quorum(|answer| if answer.promises { answer.heard } else { 0 });
        self.leased_until = if promised_at > 0 { promised_at + LEASE_US } else { 0 };

        self.is_blocked = self.roster.full_disks.block_writes || self.is_blocked_by_full_stores();
        if self.is_blocked {
            self.awaits_ceiling = false;
        }

        let me = member.id(member.me());
        if let Some(line) = self.line.as_mut().filter(|line| line.primary.is_none() && stored_id > 0) {
            line.primary = Some(Writer { name: me.into(), epoch: member.own_epoch() });
            self.is_urgent = true;
        }

        let others = self.answers.iter().filter(|(name, answer)| ***name != *me && answer.stored.id > 0);
        self.copies.clear();
        self.copies.extend(others.map(|(_, answer)| answer.stored.seq));

        // Rule *Joint consensus*: each step waits until a quorum has confirmed the previous one. Otherwise the old and
        // the new voters could each elect a primary without the other.
        if stored_id > 0 {
            self.change_voters(record);
        }
    }

    /// Whether a quorum answers, but only with members that are full and have stopped confirming.
    fn is_blocked_by_full_stores(&self) -> bool {
        if !self.answers.values().any(|answer| answer.is_full) {
            return false;
        }

        let is_recent = |id: u64| self.latest_id.saturating_sub(id) < FULL_TIMEOUT_US;
        let heard_unless_stuck = |name: &str, answer: &Answer| {
            let is_full = answer.is_full || self.roster.full_disks.names.contains(name);
            let is_stuck = is_full && !is_recent(answer.stored.id.max(self.voters_since));
            if is_stuck { 0 } else { answer.heard }
        };
        let quorum_answers = is_recent(self.reached(&self.voters, |_, answer| answer.heard));
        quorum_answers && !is_recent(self.reached(&self.voters, heard_unless_stuck))
    }

    /// Completes a change of the voters, or starts one if the membership differs from them.
    fn change_voters(&mut self, record: &mut Record) {
        let voters = Arc::clone(&self.voters);
        if voters.old != voters.new {
            tracing::info!("the voters are {}", voters.new.keys().cloned().collect::<Vec<_>>().join(", "));
            self.issue_voters(record, voters.version() + 1, voters.new.clone(), voters.new.clone());
            return;
        }

        let Roster { members, followers, .. } = &self.roster;
        self.answers.retain(|name, _| members.contains(name));

        // An active member votes with its current storage. Any other one stays a voter if it is one. New storage counts
        // only after it has confirmed a round, because until then it may be missing acknowledged writes.
        let active_storage = |name: &str| {
            let answer = self.answers.get(name)?;
            let is_active = followers.contains(name) && self.is_current(answer);
            is_active.then_some(answer.storage)
        };
        let storage_of = |name: &str| active_storage(name).or_else(|| voters.new.get(name).copied());
        let mut new: VoterSet = members.iter().filter_map(|name| Some((Arc::clone(name), storage_of(name)?))).collect();
        self.roster.select_voters(&mut new, &voters.new, |name| active_storage(name).is_some());
        if new == voters.new {
            return;
        }

        // Without an active majority of the new voters, no further round would be confirmed.
        let active = new.keys().filter(|name| active_storage(name).is_some()).count();
        if 2 * active > new.len() {
            let old = if Rule::JointConsensus.is_on() { voters.new.clone() } else { new.clone() };
            self.issue_voters(record, voters.version() + 1, old, new);
        }
    }
}
