//! The one gate for all requests: whether one may run, and when its reply may leave.
//!
//! A batch of a primary's client passes [`Voter::admit_batch`], each of its commands [`Voter::admit_command`] or
//! [`Voter::note_read`], and then [`Voter::end_batch`]. Any other write passes [`Voter::admit`], and once it is durable
//! [`Voter::hold`].

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _};

use super::{Role, Voter};
use crate::ballot::PrimaryMode;
use crate::holds::HOLD_TIMEOUT;
use crate::leader::{Effect, Leader, Waiter};
use crate::line::Line;
use crate::rule::Rule;
use crate::time::InstantExt as _;

/// What a write does, as far as the gate distinguishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    Data,
    /// It can only free space, which may be what lets a full store confirm writes again.
    Deletion,
    /// It changes the membership, which may be what restores a quorum.
    Membership,
}

/// Why a command may not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It may run once the ceiling has been renewed, or the wait after a suspension is over.
    Later,
    /// This node is not the primary, so its clients have to be disconnected.
    Deposed,
    /// Only deletions run, because full stores prevent confirmations.
    Full,
    /// Nothing runs, because full disks prevent confirmations.
    DisksFull,
    /// This node runs its clients' commands itself. See [`NoMajority`].
    NoMajority,
}

/// The node hears no primary that could have a write confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoMajority;

/// Shows that a write was admitted. Its reply needs it to leave.
#[derive(Debug)]
#[must_use]
pub struct Pass {
    is_exempt: bool,
}

/// What the current batch has done.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// `None` until a command that may write has to wait for a quorum.
    effect: Option<Effect>,
    /// If it has read data on a leader: the latest of this node's changes that it may have seen.
    read_seq: Option<u64>,
    overlaps_syncs: bool,
}

impl<R> Voter<R> {
    /// Whether the cluster has voters that confirm the writes of every interface. A new node has a line before it
    /// learns who they are.
    pub fn has_voters(&self) -> bool {
        self.record.voters.family != 0 || self.lineage.line().is_some()
    }

    /// Whether this node may have to discard its data. A sole voter has no successor, unless it has voted for a member
    /// that is no voter.
    pub(crate) fn holds_replies(&self) -> bool {
        let voters = &self.record.voters;
        let is_sole_voter = || voters.are_founded() && voters.names().all(|name| *name == self.config.name);
        let is_own_term = |line: &Line| {
            line.id.term == self.record.term && line.primary.as_ref().is_some_and(|it| it.name == self.config.name)
        };
        let has_no_successor = || self.replica.members.len() <= 1 || self.lineage.line().is_some_and(is_own_term);
        self.has_voters() && !(is_sole_voter() && has_no_successor())
    }

    /// Whether the replica of this node must not answer for the cluster, so that its clients need the primary.
    pub fn needs_primary(&self) -> bool {
        // The other members may have founded new voters without this node.
        let is_between_voters =
            !self.has_voters() && self.record.voters.rank != (0, 0) && self.replica.members.len() > 1;
        self.holds_replies()
            || (self.config.mode == PrimaryMode::Majority && (is_between_voters || self.awaits_seeds()))
    }

    /// Whether a write would only time out.
    pub fn lacks_majority(&self, now: Instant) -> bool {
        self.holds_replies() && now.since(self.round_at) >= HOLD_TIMEOUT
    }

    /// Rule *Window*: whether all writers have to pause until more changes are confirmed.
    pub fn is_window_full(&self, member: &Member<Heap>) -> bool {
        self.holds.is_full() || self.role.leader().is_some_and(|leader| leader.is_window_full(member))
    }

    /// Whether a write needs no quorum, because it may be what restores one.
    fn is_exempt(&self, kind: WriteKind) -> bool {
        let is_primary_full = || self.surroundings.peers.get(&self.follower.leader).is_some_and(|peer| peer.is_full);
        match kind {
            WriteKind::Data => false,
            WriteKind::Deletion => self.replica.is_full || is_primary_full(),
            WriteKind::Membership => true,
        }
    }

    /// Call it before a write that is no command.
    ///
    /// # Errors
    /// The write must not run.
    pub fn admit(&self, kind: WriteKind, now: Instant) -> Result<Pass, NoMajority> {
        let is_exempt = self.is_exempt(kind);
        if !is_exempt && self.lacks_majority(now) { Err(NoMajority) } else { Ok(Pass { is_exempt }) }
    }

    /// Rule *Hold*: call it once an admitted write is durable. Returns the reply if it may leave now, and otherwise
    /// keeps it until a quorum stores all that this node has committed.
    #[must_use]
    pub fn hold<T: Into<R>>(&mut self, Pass { is_exempt }: Pass, reply: T) -> Option<T> {
        if is_exempt || !self.holds_replies() || !Rule::Hold.is_on() {
            return Some(reply);
        }
        self.holds.push(None, reply.into());
        None
    }

    pub fn has_held_replies(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Whether replies were held since the last [`Voter::advance`], and the next one would ask for them.
    pub fn is_ask_due(&self) -> bool {
        self.holds.is_ask_due()
    }

    /// Whether this node needs a term for its Redis clients, and serves in none.
    pub fn is_deposed(&self) -> bool {
        self.config.mode == PrimaryMode::Majority && !self.role.leader().is_some_and(Leader::serves)
    }

    /// Call it before a batch, even if it only reads. In mode `off`, every node runs its own Redis commands.
    ///
    /// # Errors
    /// [`Refusal::Deposed`] or [`Refusal::Later`].
    pub fn admit_batch(&self, now: Instant) -> Result<(), Refusal> {
        if self.config.mode == PrimaryMode::Off {
            Ok(())
        } else if !self.elector.is_primary || self.is_deposed() {
            Err(Refusal::Deposed)
        } else if !self.elector.watchdog.is_valid(now) {
            Err(Refusal::Later)
        } else {
            Ok(())
        }
    }

    /// Call it before each command that may write. Success makes [`Voter::end_batch`] hold the batch's replies if
    /// the cluster has voters.
    ///
    /// `now` is the command's time, which continues that of its batch. The process may have been suspended since then,
    /// so `read_clock` has to return a new reading.
    ///
    /// # Errors
    /// The command must not run.
    pub fn admit_command(
        &mut self,
        kind: WriteKind,
        member: &mut Member<Heap>,
        now: Now,
        read_clock: impl FnOnce() -> Instant,
    ) -> Result<(), Refusal> {
        if self.config.mode != PrimaryMode::Off {
            self.admit_batch(read_clock())?;
        }

        // Without a leader, the mode is not `majority`.
        let Role::Leader(leader) = &mut self.role else {
            if self.lacks_majority(now.at) {
                return Err(Refusal::NoMajority);
            }
            self.batch.effect = self.holds_replies().then_some(Effect::Writes);
            return Ok(());
        };

        let is_deletion = kind == WriteKind::Deletion;
        if leader.is_blocked && leader.roster.full_disks.block_writes {
            return Err(Refusal::DisksFull);
        }
        if leader.is_blocked && !is_deletion {
            return Err(Refusal::Full);
        }
        let may_take_timestamps = leader.prepare_command(&mut self.record, member, now);
        if !may_take_timestamps {
            return Err(Refusal::Later);
        }

        let effect = if is_deletion { Effect::Deletes } else { Effect::Writes };
        self.batch.effect = self.batch.effect.max(Some(effect));
        Ok(())
    }

    /// Call it after [`Voter::admit_command`] unless the command relies on a rollback. Until the batch ends, the
    /// followers may then save its commands at the same time as this node.
    ///
    /// Only a round releases their replies, and it counts this node once its disk has them.
    pub fn overlap_syncs(&mut self, member: &mut Member<Heap>) {
        let is_safe = |leader: &Leader<R>| leader.may_overlap_syncs(&self.config.name) && self.holds_replies();
        if !self.batch.overlaps_syncs && !self.replica.is_full && self.role.leader().is_some_and(is_safe) {
            self.batch.overlaps_syncs = true;
            // A leader that becomes blocked answers deletions without a round.
            self.batch.effect = Some(Effect::Writes);
            member.skip_staging(true);
        }
    }

    /// Whether replies wait for a round that could start now.
    pub fn is_round_due(&self, member: &Member<Heap>, now: Instant) -> bool {
        self.role.leader().is_some_and(|leader| !leader.unsent.is_empty() && leader.due_at(member) <= now.as_micros())
    }

    /// Reports that this node's changes after `before` concern only these keys, so that reads of other keys need not
    /// wait for them. Without this call, they concern all keys.
    pub fn note_written<'k>(&mut self, before: u64, keys: impl Iterator<Item = &'k [u8]>, member: &Member<Heap>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.own_changes.note(before, member.latest_change(), keys);
        }
    }

    /// Call it for each command that only reads data. Without `keys`, it may read any.
    #[inline]
    pub fn note_read<'k>(&mut self, keys: Option<impl Iterator<Item = &'k [u8]>>, member: &Member<Heap>) {
        let Role::Leader(leader) = &self.role else { return };
        let latest = member.latest_change();
        // The lookup can change nothing if all changes are confirmed, or the batch waits anyway.
        let keys = keys.filter(|_| !leader.is_confirmed(latest) && self.batch.effect.is_none());
        let seq = keys.map_or(latest, |keys| leader.own_changes.latest_of(keys, latest));
        self.batch.read_seq = self.batch.read_seq.max(Some(seq));
    }

    /// Call it after each batch. If its replies have to wait, this calls `reply`, and keeps the result until they may
    /// leave. All its requests must have arrived by `started`.
    pub fn end_batch(
        &mut self,
        has_replies: bool,
        member: &mut Member<Heap>,
        started: Instant,
        reply: impl FnOnce() -> R,
    ) {
        let Batch { effect, read_seq, overlaps_syncs } = std::mem::take(&mut self.batch);
        if overlaps_syncs {
            member.skip_staging(false);
        }
        let Role::Leader(leader) = &mut self.role else {
            if effect.is_some() && has_replies {
                self.holds.push(Some(member.latest_change()), reply());
            }
            return;
        };
        if effect.is_some() {
            self.lineage.note_commands(member.latest_change());
        }

        // Rule *Confirmation*. A write that has changed nothing waits too: its reply, such as the refusal of `SET NX`,
        // may rest on an unconfirmed write, or on a state that a successor has already changed.
        let must_wait = |seq| !leader.may_answer_read(seq, member, started.as_micros());
        let effect = effect.or_else(|| read_seq.is_some_and(must_wait).then_some(Effect::Reads));
        if let Some(effect) = effect.filter(|_| has_replies) {
            leader.unsent.push_back(Waiter { change: member.ticket(), effect, reply: reply() });
        }
    }
}
