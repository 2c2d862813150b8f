//! Keeps the commands that a former primary never answered out of the data of its successors.
//!
//! A log cannot be cut, because a merge has no undo. A member that has such *late commands* therefore discards its
//! replica, and fetches it again. This module decides when; the driver carries it out.
//!
//! A member is in a *line*: the term whose data it exchanges. Its *base* is the latest term of which it has stored a
//! round. A member without a line gossips with everyone, and never discards. [`Rule`] states the
//! rules that the comments name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::causality::Row;
use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _};

use crate::ballot::{Frontiers, Voters};
use crate::line::{Descent, Line};
use crate::rule::Rule;
use crate::stamp::{LineId, Stamp};
use crate::time::InstantExt as _;
use crate::wire::{Rows, Seal, frontiers, stores};

/// A member returns to its old replica once the voters have needed it for this long.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Any change of the primary may be a command.
const UNKNOWN: u64 = u64::MAX;

/// What the driver has to do with its replica.
#[derive(Clone, Debug)]
pub enum Replacement {
    /// Start with an empty replica.
    Discard(Discard),
    /// Return to the replica that was set aside.
    Restore,
}

#[derive(Clone, Debug)]
pub struct Discard {
    line: Line,
    /// The member that has sent the seal. It may have joined during this node's absence.
    pub source: Arc<str>,
}

/// What to do with a message of gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Merge,
    /// The sender is in an earlier line, and needs a seal.
    Earlier,
    /// The sender is in a later line, and has to send a seal.
    Later,
}

/// A new replica that does not count yet. Nothing of this is saved.
#[derive(Debug)]
struct Fetch {
    line: Line,
    /// What the old replica stores.
    old_frontiers: Frontiers,
    /// When the voters could last do without the old replica.
    spared_at: Instant,
}

/// Which replica is in use, and which one counts in votes and after a restart.
#[derive(Debug)]
enum Replica {
    /// The only one, with all that its descent claims.
    Complete,
    /// A new one. The old one is set aside, and counts.
    Fetching(Fetch),
    /// A new one that counts already, but has not stored a round yet.
    Incomplete,
}

/// How a new replica becomes complete while no primary sends rounds. This node may be the only one that can lead.
#[derive(Debug)]
enum Copy {
    /// A member with the base of this line stores these changes.
    Arriving(Frontiers),
    /// The result of [`Member::save_now`].
    Saving(u64),
}

/// What a member knows about its circumstances when it updates its line.
#[derive(Clone, Copy)]
pub(crate) struct Progress<'a> {
    pub(crate) voters: &'a Voters,
    /// The line of the term that this node leads.
    pub(crate) led: Option<&'a Line>,
    /// The term of the latest round that is durable.
    pub(crate) stored_term: Option<u64>,
    /// There is space for the old replica beside the new one.
    pub(crate) can_keep_both: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Lineage {
    /// Describes the replica that counts, which is the old one during a fetch.
    descent: Descent,
    replica: Replica,
    copy: Option<Copy>,
    /// The replica has no command of its line's primary with a higher sequence number. That node's other changes, such
    /// as HTTP writes after a hand-over, may arrive late without harm.
    commands: u64,
    /// The same for the commands that this node has run in its current epoch, in any term.
    own_commands: u64,
    /// The terms that the votes for the latest claim have shown to be without writes.
    void: Range<u64>,
    /// The members that were last heard in an earlier line.
    outdated: BTreeSet<Arc<str>>,
    due: Option<Replacement>,
}

impl Lineage {
    pub(crate) fn new(descent: Descent) -> Self {
        Self {
            descent,
            replica: Replica::Complete,
            copy: None,
            commands: UNKNOWN,
            own_commands: 0,
            void: 0..0,
            outdated: BTreeSet::new(),
            due: None,
        }
    }

    pub(crate) fn descent(&self) -> &Descent {
        &self.descent
    }

    fn fetch(&self) -> Option<&Fetch> {
        if let Replica::Fetching(fetch) = &self.replica { Some(fetch) } else { None }
    }

    /// The line of the replica in use.
    pub(crate) fn line(&self) -> Option<&Line> {
        self.fetch().map(|fetch| &fetch.line).or(self.descent.line.as_ref())
    }

    pub(crate) fn term(&self) -> Option<u64> {
        self.line().map(|line| line.id.term)
    }

    fn set_line(&mut self, line: Line) {
        if self.line().is_some_and(|own| own.id != line.id) {
            self.outdated.clear();
            self.copy = None;
        }
        match &mut self.replica {
            Replica::Fetching(fetch) => fetch.line = line,
            Replica::Complete | Replica::Incomplete => self.descent.line = Some(line),
        }
    }

    /// Moves to a later line, of whose primary this node has no commands yet.
    fn advance_to(&mut self, line: Line) {
        self.set_line(line);
        self.commands = 0;
        self.due.take_if(|due| matches!(due, Replacement::Discard(_)));
    }

    fn precedes(&self, other: LineId) -> bool {
        self.line().is_some_and(|own| own.id.family == other.family && own.id.term < other.term)
    }

    /// Whether the replica in use is new, and has not stored a round yet.
    pub(crate) fn is_incomplete(&self) -> bool {
        !matches!(self.replica, Replica::Complete)
    }

    /// While the old replica is set aside: what it stores.
    pub(crate) fn old_frontiers(&self) -> Option<&Frontiers> {
        self.fetch().map(|fetch| &fetch.old_frontiers)
    }

    pub(crate) fn is_outdated(&self, peer: &str) -> bool {
        self.outdated.contains(peer)
    }

    pub(crate) fn note_outdated(&mut self, peer: &Arc<str>) {
        self.outdated.insert(Arc::clone(peer));
    }

    /// Records that this node's changes up to `seq` may be commands.
    pub(crate) fn note_commands(&mut self, seq: u64) {
        self.own_commands = seq;
        self.commands = self.commands.max(seq);
    }

    pub(crate) fn stamp(&self, member: &Member<Heap>) -> Option<Stamp> {
        Some(Stamp { line: self.line()?.id, commands: self.commands, incarnation: member.incarnation() })
    }

    /// Rule *Cover*: an empty node takes the line of its first gossip. Without one, it could carry late commands from
    /// one line to another.
    pub(crate) fn start_in(&mut self, id: LineId) {
        self.set_line(Line::unconfirmed(id));
    }

    /// Rule *Cover*: a quorum of `line` stores all that this node has acknowledged alone.
    pub(crate) fn cover(&mut self, line: Line) {
        self.descent = Descent { base: line.id.term, line: Some(line) };
        self.commands = UNKNOWN;
    }

    /// Rule *Fence*. Gossip without a stamp, or of another family, may have acknowledged writes that no other member
    /// stores, so it is merged.
    pub(crate) fn screen(&mut self, peer: &str, stamp: Option<Stamp>) -> Verdict {
        self.outdated.remove(peer);
        let commands = match (self.line(), stamp) {
            (Some(own), Some(stamp)) if own.id == stamp.line => stamp.commands,
            (Some(own), Some(stamp)) if own.id.family == stamp.line.family && Rule::Fence.is_on() => {
                return if stamp.line.term < own.id.term { Verdict::Earlier } else { Verdict::Later };
            }
            _ => UNKNOWN,
        };

        self.commands = self.commands.max(commands);
        Verdict::Merge
    }

    /// The line that this node can seal, because it has all the data with which that line has started.
    pub(crate) fn sealable(&self) -> Option<&Line> {
        self.descent.line.as_ref().filter(|line| line.id.term == self.descent.base && self.fetch().is_none())
    }

    /// Rule *Seal*. Returns whether the seal is of a later line, so that all earlier terms have ended.
    pub(crate) fn receive_seal(&mut self, from: &Arc<str>, seal: Seal, member: &Member<Heap>) -> bool {
        // Another member with this node's base need not have all the acknowledged writes of that term.
        let is_own_line = self.line().is_some_and(|own| own.id == seal.line.id);
        let supersedes_old = is_own_line && seal.line.id.term > self.descent.base;
        if supersedes_old && self.is_incomplete() && !matches!(self.copy, Some(Copy::Saving(_))) {
            self.copy = Some(Copy::Arriving(seal.frontiers));
            return false;
        }
        if !self.precedes(seal.line.id) || self.void.contains(&seal.line.id.term) {
            return false;
        }

        if self.has_commands_beyond(&seal.frontiers, member) && Rule::Seal.is_on() {
            self.due = Some(Replacement::Discard(Discard { line: seal.line, source: Arc::clone(from) }));
        } else {
            self.advance_to(seal.line);
        }
        true
    }

    /// Returns the term of this line once the replica durably stores all that a seal of that line has listed, which
    /// includes a round. `is_whole` returns whether no entry is missing that the version vector covers.
    pub(crate) fn poll_copy(
        &mut self,
        member: &mut Member<Heap>,
        now: Now,
        is_whole: impl FnOnce(&Member<Heap>) -> bool,
    ) -> Option<u64> {
        if matches!(self.copy.as_ref()?, Copy::Arriving(sealed) if stores(member, sealed) && is_whole(member)) {
            self.copy = Some(Copy::Saving(member.save_now(now)));
        }
        self.copy.take_if(|copy| matches!(copy, Copy::Saving(ticket) if member.is_saved(*ticket)))?;
        self.term()
    }

    fn has_commands_beyond(&self, sealed: &Frontiers, member: &Member<Heap>) -> bool {
        let sealed: BTreeMap<_, _> = sealed.iter().copied().collect();
        let own_row = member.own_row().map(|row| row.hash);
        let primary = self.line().and_then(|line| line.primary.as_ref());

        let last_command = |row: &Row| match primary {
            // These include the changes that are still waiting for the disk.
            _ if Some(row.hash) == own_row => member.latest_change().min(self.own_commands),
            Some(primary) if primary.writes_in(row, member) => row.highest().min(self.commands),
            // A quorum stores the commands of all earlier primaries, so every later line has them.
            Some(_) => 0,
            None => row.highest(),
        };
        member.all_rows().any(|row| last_command(row) > sealed.get(&row.hash).copied().unwrap_or(0))
    }

    /// Applies what a request that was not refused says about lines. `led` is the line of its round.
    pub(crate) fn follow(&mut self, void: Range<u64>, led: Option<Line>) {
        // Rule *Best base*: a member may have moved to a term that has no writes, and that the claimant does not
        // continue. It goes back, so that its acknowledged writes can be merged.
        if let Some(own) = self.line().map(|line| line.id)
            && void.contains(&own.term)
            && self.descent.base < void.start
        {
            self.set_line(Line::unconfirmed(LineId { term: void.start - 1, ..own }));
            self.commands = UNKNOWN;
        }
        self.due.take_if(|due| matches!(due, Replacement::Discard(discard) if void.contains(&discard.line.id.term)));
        self.void = void;

        // Rounds can be reordered, and a confirmed line stays so.
        if let Some(led) = led.filter(|led| led.primary.is_some() && self.line().is_some_and(|own| own.id == led.id)) {
            self.set_line(led);
        }
    }

    /// Updates the line and the base after any input. Returns whether the new replica has just begun to count.
    pub(crate) fn update(&mut self, progress: Progress<'_>, member: &Member<Heap>) -> bool {
        let Progress { voters, led, stored_term, can_keep_both } = progress;

        // Rule *Family*: new founders, and another cluster, may be missing acknowledged writes.
        let is_foreign = voters.rank != (0, 0) && self.line().is_some_and(|line| line.id.family != voters.family);
        if is_foreign && Rule::Family.is_on() {
            self.leave_family();
            return false;
        }

        if let Some(led) = led.filter(|led| self.precedes(led.id)) {
            self.advance_to(led.clone());
        }

        // An unknown bound would spread to all members, and make every later change of the primary count as a command.
        if let Some(primary) = self.line().and_then(|line| line.primary.as_ref()) {
            self.commands = self.commands.min(primary.highest(member));
        }

        let stored_term = stored_term.filter(|term| Some(*term) == self.term());
        let has_swapped = self.swap_if_due(stored_term.is_some(), can_keep_both);
        if let Some(term) = stored_term {
            self.descent.base = self.descent.base.max(term);
            self.replica = Replica::Complete;
        }
        has_swapped
    }

    /// Rule *Swap*: makes the new replica the one that counts. Returns whether it did.
    fn swap_if_due(&mut self, has_stored_round: bool, can_keep_both: bool) -> bool {
        let Replica::Fetching(Fetch { line, .. }) = &self.replica else { return false };

        // Every quorum of votes includes a member with a confirmed line's data, and no claimant then needs the old
        // replica. The new one claims no base until it has stored a round.
        let may_swap_early = line.primary.is_some() && !can_keep_both;
        if !has_stored_round && !may_swap_early && Rule::Swap.is_on() {
            return false;
        }

        self.descent = Descent { line: Some(line.clone()), base: 0 };
        self.replica = Replica::Incomplete;
        self.due.take_if(|due| matches!(due, Replacement::Restore));
        true
    }

    fn leave_family(&mut self) {
        if self.fetch().is_some() {
            self.due = Some(Replacement::Restore);
        } else {
            *self = Self::new(Descent::default());
        }
    }

    /// Rule *Swap*: asks for the old replica once the voters have needed it for some time. They need it while they
    /// could elect a primary, and none of them has the base of the line that is being fetched, whose term `is_needed`
    /// gets.
    pub(crate) fn restore_if(&mut self, now: Instant, is_needed: impl FnOnce(u64) -> bool) {
        let Replica::Fetching(fetch) = &mut self.replica else { return };
        // After a return to the old replica's own line, a member with that base need not have all of its writes.
        if !is_needed(fetch.line.id.term.max(self.descent.base + 1)) {
            fetch.spared_at = now;
        } else if now.since(fetch.spared_at) >= RESTORE_TIMEOUT {
            self.due = Some(Replacement::Restore);
        }
    }

    pub(crate) fn due(&self) -> Option<&Replacement> {
        self.due.as_ref()
    }

    pub(crate) fn cancel_due(&mut self) {
        self.due = None;
    }

    /// Records that `member` is about to give way to an empty replica.
    pub(crate) fn discard(&mut self, Discard { line, .. }: Discard, member: &Member<Heap>, now: Instant) {
        // A second discard replaces only the new replica.
        let old_frontiers = self.old_frontiers().cloned().unwrap_or_else(|| frontiers(member, Rows::All));
        let fetch = Fetch { line, old_frontiers, spared_at: now };
        *self = Self { replica: Replica::Fetching(fetch), commands: 0, ..Self::new(self.descent.clone()) };
    }

    /// Records that the old replica is in use again.
    pub(crate) fn restore(&mut self) {
        // A replica in memory continues its epoch.
        *self = Self { own_commands: UNKNOWN, void: self.void.clone(), ..Self::new(self.descent.clone()) };
    }
}
