//! One assertion per rule. They see all nodes and their disks, so they notice a broken rule long before a client does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _};
use rumormill_sim::Micros;

use super::directory::Directory;
use super::history::{History, Outcome, Registers, Write, WriteId, assignments, has_marker, registers};
use super::network::Frontiers;
use super::setup::{Clock, MS, NAMES, SEATS, Seat, seat_of};
use crate::ballot::{ConfirmedRound, VoterSet, Voters};
use crate::leader::Leader;
use crate::rule::Rule;
use crate::stamp::{LineId, Stamp};
use crate::wire::Body;
use crate::{Message, Record, Report, Voter};

/// A rule's assertion has failed, for this reason.
pub(super) type Checked = Result<(), (Rule, String)>;

macro_rules! require {
    ($rule:ident, $holds:expr, $($why:tt)*) => {
        if !$holds {
            return Err((Rule::$rule, format!($($why)*)));
        }
    };
}

/// One node at one moment.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) seat: Seat,
    pub(super) voter: &'a Voter<WriteId>,
    pub(super) member: &'a Member<Heap>,
    pub(super) now: Now,
}

impl Subject<'_> {
    fn line(&self) -> Option<LineId> {
        self.voter.lineage.line().map(|line| line.id)
    }

    fn has(&self, id: WriteId) -> bool {
        has_marker(&self.member.keys(self.now), id)
    }

    /// An acknowledged command from before `line` that this node is missing.
    fn missing_command(&self, history: &History, line: LineId) -> Option<WriteId> {
        let earlier = history.commands().filter(|(_, write, term)| write.is_acknowledged() && precedes(*term, line));
        earlier.map(|(id, ..)| id).find(|id| !self.has(*id))
    }
}

fn precedes(earlier: LineId, later: LineId) -> bool {
    earlier.family == later.family && earlier.term < later.term
}

/// Unlike [`Voters::reached`], this knows nothing of storage ids.
fn is_majority(set: &VoterSet, counts: impl Fn(Seat) -> bool) -> bool {
    2 * set.keys().filter(|name| counts(seat_of(name))).count() > set.len()
}

/// Includes the node's own staged changes.
pub(super) fn frontiers(seat: Seat, member: &Member<Heap>) -> Frontiers {
    // The row that stands for departed members has no name.
    let named = member.all_rows().filter(|row| !member.id(row.node).is_empty());
    let rows = named.map(|row| ((seat_of(member.id(row.node)), row.epoch), row.frontier));
    rows.chain([((seat, member.own_epoch()), member.latest_change())]).collect()
}

/// The most that a machine's disk has ever stored. A wipe does not take back what the machine has confirmed.
#[derive(Default)]
struct Durable {
    frontiers: Frontiers,
    record: Record,
}

/// What a process was like after its previous step.
#[derive(Default)]
struct Previous {
    line: Option<LineId>,
    has_old_replica: bool,
    confirmed: Option<ConfirmedRound>,
    /// The term in which it has taken over, and its voters.
    led: Option<(LineId, Arc<Voters>)>,
    /// The term that it leads, and the true time at which its lease ends.
    lease: Option<(LineId, Micros)>,
}

/// A term of which a quorum stores a round.
struct ConfirmedTerm {
    id: LineId,
    /// The commands of earlier terms that it has started without.
    skipped: Vec<WriteId>,
}

#[derive(Default)]
pub(super) struct Assertions {
    durable: [Durable; SEATS],
    previous: [Previous; SEATS],
    /// The storage ids that are new since the founding, and have not stored a round.
    blank: BTreeSet<u64>,
    /// The claim that has each vote, by storage id and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The leader's registers at the start of each round.
    rounds: BTreeMap<ConfirmedRound, Registers>,
    terms: Vec<ConfirmedTerm>,
    /// The family of the voters, unless they have been dissolved.
    family: Option<u64>,
    /// One of two voters has been allowed to leave.
    may_dissolve: bool,
}

impl Assertions {
    pub(super) fn note_start(&mut self, subject: Subject<'_>, is_new_storage: bool) {
        self.previous[subject.seat] = Previous { line: subject.line(), ..Previous::default() };
        if is_new_storage {
            self.blank.insert(subject.voter.saver.storage);
        }
    }

    pub(super) fn note_replacement(&mut self, subject: Subject<'_>) {
        let has_old_replica = subject.voter.has_old_replica();
        self.previous[subject.seat] = Previous { line: subject.line(), has_old_replica, ..Previous::default() };
    }

    pub(super) fn note_logged(&mut self, seat: Seat, frontiers: Frontiers) {
        for (row, seq) in frontiers {
            let highest = self.durable[seat].frontiers.entry(row).or_default();
            *highest = seq.max(*highest);
        }
    }

    pub(super) fn note_saved(&mut self, seat: Seat, record: &Record) {
        self.durable[seat].record.merge(record);
    }

    fn has_logged(&self, seat: Seat, history: &History, id: WriteId) -> bool {
        let write = &history.writes[id];
        self.durable[seat].frontiers.get(&(write.seat, write.receipt.epoch)) >= Some(&write.receipt.seq)
    }

    fn has_second_copy(&self, history: &History, id: WriteId) -> bool {
        (0..SEATS).any(|seat| seat != history.writes[id].seat && self.has_logged(seat, history, id))
    }

    /// Call it before [`Voter::advance`], in which a leader can take over and move on to its own line.
    pub(super) fn check_inputs(&mut self, subject: Subject<'_>, history: &History) -> Checked {
        let previous = std::mem::replace(&mut self.previous[subject.seat].line, subject.line());
        if previous.is_some() || subject.line().is_none() || subject.voter.role.leader().is_some() {
            return Ok(());
        }

        for (id, write) in history.writes.iter().enumerate().filter(|(_, write)| write.seat == subject.seat) {
            let is_only_here = write.outcome == Outcome::AcknowledgedAlone && !self.has_second_copy(history, id);
            require!(Cover, !is_only_here, "it enters a line with the only copy of the acknowledged write {id}");
        }
        Ok(())
    }

    /// Call it after [`Voter::advance`].
    pub(super) fn check_step(&mut self, subject: Subject<'_>, history: &History) -> Checked {
        let Subject { seat, voter, .. } = subject;
        if let Some(leader) = voter.role.leader() {
            self.check_leader(subject, leader, history)?;
        }
        self.check_confirmation(subject)?;
        self.check_voters(subject)?;

        let previous = &mut self.previous[seat];
        let has_swapped = previous.has_old_replica && !voter.has_old_replica();
        previous.has_old_replica = voter.has_old_replica();
        previous.line = subject.line();
        if let Some(line) = subject.line().filter(|line| has_swapped && !self.terms.iter().any(|term| term.id == *line))
            && let Some(id) = subject.missing_command(history, line)
        {
            require!(Swap, false, "it drops its copy of command {id} for a line that no quorum stores");
        }
        Ok(())
    }

    /// Call it after [`Voter::advance`].
    pub(super) fn check_lease(&mut self, subject: Subject<'_>, clock: Clock, now_us: Micros) -> Checked {
        let lease_of = |leader: &Leader<WriteId>| {
            Some((leader.line.as_ref()?.id, clock.true_time(Instant::from_micros(leader.leased_until))))
        };
        let lease = subject.voter.role.leader().and_then(lease_of);
        self.previous[subject.seat].lease = lease;

        let Some((own, _)) = lease else { return Ok(()) };
        for (other, end_us) in self.previous.iter().filter_map(|previous| previous.lease) {
            let overlaps = precedes(other, own) && now_us < end_us;
            require!(Promise, !overlaps, "term {} starts during the lease of term {}", own.term, other.term);
        }
        Ok(())
    }

    /// Call it when a read is answered without a round. `shown` is the latest command whose effect it shows.
    pub(super) fn check_read(&self, subject: Subject<'_>, history: &History, shown: Option<WriteId>) -> Checked {
        let own = subject.line();
        let has_successor = self.terms.iter().any(|later| own.is_some_and(|own| precedes(own, later.id)));
        require!(ReadIndex, !has_successor, "it answers a read although a successor serves");

        let Some(id) = shown.filter(|id| history.writes[*id].term == own) else { return Ok(()) };
        let is_stored = self.has_second_copy(history, id) || !subject.voter.holds_replies();
        let is_safe = is_stored || history.writes[id].is_acknowledged();
        require!(ReadIndex, is_safe, "it shows command {id}, which no other node stores");
        Ok(())
    }

    fn check_voters(&mut self, subject: Subject<'_>) -> Checked {
        let voters = &subject.voter.record.voters;
        if voters.rank == (0, 0) {
            return Ok(());
        }

        // A node that is fetching first returns to its old replica.
        let is_foreign = subject.line().is_some_and(|line| line.family != voters.family);
        require!(Family, !is_foreign || subject.voter.has_old_replica(), "it stays in a line of other voters");

        let newest = self.terms.last().map_or(0, |term| term.id.term);
        if !voters.are_founded() && voters.term() >= newest && self.family.take().is_some() {
            require!(Dissolution, self.may_dissolve, "it dissolves voters that could still change themselves");
            self.may_dissolve = false;
        }
        Ok(())
    }

    fn check_confirmation(&mut self, subject: Subject<'_>) -> Checked {
        let confirmed = subject.voter.follower.confirmed;
        let previous = std::mem::replace(&mut self.previous[subject.seat].confirmed, confirmed);
        let Some(round) = confirmed.filter(|_| confirmed != previous) else { return Ok(()) };
        self.blank.remove(&subject.voter.saver.storage);

        // The last register can be deleted, so its values do not grow.
        let Some([leaders @ .., _]) = self.rounds.get(&round) else { return Ok(()) };
        let own = registers(&subject.member.keys(subject.now));
        let has_all = leaders.iter().zip(own).all(|(leaders, own)| own >= *leaders);
        require!(NoGaps, has_all, "it confirms a round with the registers {leaders:?}, and has {own:?}");
        Ok(())
    }

    fn check_leader(&mut self, subject: Subject<'_>, leader: &Leader<WriteId>, history: &History) -> Checked {
        let Some(line) = &leader.line else { return Ok(()) };
        let voters = &subject.voter.record.voters;
        match self.previous[subject.seat].led.replace((line.id, Arc::clone(voters))) {
            Some((term, before)) if term == line.id => self.check_change(&before, voters)?,
            _ => self.check_take_over(subject, leader, line.id, history)?,
        }

        if line.primary.is_some() && !self.terms.iter().any(|term| term.id == line.id) {
            let previous = self.family.replace(line.id.family);
            if previous != Some(line.id.family) {
                // A diskless node can dissolve the voters and found new ones in one step.
                let is_free = previous.is_none() || self.may_dissolve;
                require!(Bootstrap, is_free, "it founds voters beside those of the cluster");
                self.may_dissolve = false;
                self.blank.clear();
            }

            let earlier = history.commands().filter(|(.., term)| precedes(*term, line.id)).map(|(id, ..)| id);
            self.terms.push(ConfirmedTerm { id: line.id, skipped: earlier.filter(|id| !subject.has(*id)).collect() });
        }
        Ok(())
    }

    fn check_take_over(
        &self,
        subject: Subject<'_>,
        leader: &Leader<WriteId>,
        line: LineId,
        history: &History,
    ) -> Checked {
        let term = line.term;
        let storage_of = |seat: Seat| leader.answers.get(NAMES[seat]).map(|answer| answer.storage);
        let remembers = |seat| storage_of(seat).is_some_and(|storage| !self.blank.contains(&storage));
        for set in [&subject.voter.record.voters.old, &subject.voter.record.voters.new] {
            let has_all = set.keys().all(|name| storage_of(seat_of(name)).is_some());
            require!(Quorum, has_all || is_majority(set, remembers), "term {term} rests on the vote of a wiped node");
        }

        if let Some(origin) = self.previous[subject.seat].line
            && let Some(skipped) = self.terms.iter().find(|it| precedes(origin, it.id) && precedes(it.id, line))
        {
            let (origin, skipped) = (origin.term, skipped.id.term);
            require!(BestBase, false, "term {term} continues term {origin}, although term {skipped} was confirmed");
        }
        if let Some(id) = subject.missing_command(history, line) {
            require!(LeaderCompleteness, false, "term {term} starts without the acknowledged command {id}");
        }
        Ok(())
    }

    fn check_change(&self, before: &Voters, voters: &Voters) -> Checked {
        if before == voters || before.term() != voters.term() || !voters.are_founded() {
            return Ok(());
        }

        let has_saved = |seat: Seat| self.durable[seat].record.voters.rank >= before.rank;
        require!(JointConsensus, voters.old == before.new, "the new voters need no quorum of the previous ones");
        require!(
            JointConsensus,
            is_majority(&before.old, has_saved) && is_majority(&before.new, has_saved),
            "the voters change again before a quorum has saved them"
        );
        Ok(())
    }

    pub(super) fn check_message(&mut self, subject: Subject<'_>, Message(body): &Message) -> Checked {
        match body {
            Body::Request(request) if request.round.is_some() => {
                let round = ConfirmedRound { term: request.record.term, id: request.id };
                self.rounds.insert(round, registers(&subject.member.keys(subject.now)));
            }
            Body::Answer(answer) if answer.refusal.is_none() => {
                let (term, seen) = (subject.voter.follower.term, subject.voter.record.term);
                require!(StaleTerm, term >= seen, "it answers in term {term}, and has seen term {seen}");

                if answer.vote.is_some() {
                    let claim = *self.votes.entry((answer.storage, term)).or_insert(answer.claim);
                    require!(OneVote, claim == answer.claim, "it votes twice in term {term}");
                    let is_saved = self.durable[subject.seat].record.term >= term;
                    require!(OneVote, is_saved, "it votes in term {term}, which a crash would make it forget");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Call it when gossip has passed the fence.
    pub(super) fn check_merge(
        subject: Subject<'_>,
        from: Seat,
        bytes: &[u8],
        directory: Option<&Directory>,
    ) -> Checked {
        // The core merges nothing from a former member.
        let Some(own) = subject.line().filter(|_| subject.member.members().any(|name| name == NAMES[from])) else {
            return Ok(());
        };
        if let (Some(Stamp { line, .. }), _) = Stamp::split(bytes) {
            let is_other = line.family == own.family && line.term != own.term;
            require!(Fence, !is_other, "it merges gossip of line {} into line {}", line.term, own.term);
        }

        let Some(directory) = directory else { return Ok(()) };
        let after_crash = [Some(&directory.record.saved), directory.save.as_ref().map(|(save, _)| &save.saved)];
        for line in after_crash.into_iter().flatten().filter_map(|saved| saved.descent.line_id()) {
            let is_same = Some(line) == subject.voter.lineage.descent().line_id();
            require!(Fence, is_same, "it merges gossip of line {}, and its disk names line {}", own.term, line.term);
        }
        Ok(())
    }

    /// Call it when a batch of the log starts.
    pub(super) fn check_batch(subject: Subject<'_>, directory: &Directory) -> Checked {
        let descent = subject.voter.lineage.descent();
        let has_started_empty = descent.line.is_some() && descent.base == 0;
        let is_unsaved = has_started_empty && directory.record.saved.descent.line.is_none();
        require!(Fence, !is_unsaved, "it logs the data of its first line, which a crash would make it forget");
        Ok(())
    }

    /// Call it after gossip from a leader, with the unconfirmed changes of that leader that it has delivered.
    pub(super) fn check_tail(
        subject: Subject<'_>,
        history: &History,
        leader: Seat,
        epoch: u64,
        received: RangeInclusive<u64>,
    ) -> Checked {
        let is_received = |write: &Write| {
            write.term.is_some()
                && write.outcome != Outcome::Failed
                && (write.seat, write.receipt.epoch) == (leader, epoch)
                && received.contains(&write.receipt.seq)
        };
        let Some(id) = history.writes.iter().rposition(is_received) else { return Ok(()) };

        let [(register, value), _] = assignments(id);
        let is_whole = registers(&subject.member.keys(subject.now))[register] >= value;
        require!(Window, is_whole, "it has only a part of the unconfirmed command {id}");
        Ok(())
    }

    /// Call it for each node from time to time.
    pub(super) fn check_replica(&self, subject: Subject<'_>, history: &History) -> Checked {
        let Some(term) = self.terms.iter().find(|term| Some(term.id) == subject.line()) else { return Ok(()) };

        // A replica has a prefix of a term's commands, so the first one of each term stands for all.
        let mut seen = BTreeSet::new();
        for &id in term.skipped.iter().filter(|id| history.writes[**id].outcome != Outcome::Failed) {
            let write = &history.writes[id];
            let is_first = seen.insert(write.term.map(|term| term.term));
            let is_late = is_first && !write.is_carried && subject.has(id);
            require!(Seal, !is_late, "it has command {id} in line {}, which has started without it", term.id.term);
        }
        Ok(())
    }

    /// Call it when a command has run. `resumed_ago_us` is the time since a long pause.
    pub(super) fn check_command(
        &mut self,
        subject: Subject<'_>,
        history: &History,
        id: WriteId,
        resumed_ago_us: Option<Micros>,
    ) -> Checked {
        let write = &history.writes[id];
        for later in self.terms.iter_mut().filter(|later| write.term.is_some_and(|term| precedes(term, later.id))) {
            later.skipped.push(id);
        }

        require!(
            Suspension,
            resumed_ago_us.is_none_or(|us| us >= 900 * MS),
            "it runs command {id} right after a long pause"
        );

        let voters = &subject.voter.record.voters;
        let is_below = |seat: Seat| write.receipt.stamp_us <= self.durable[seat].record.ceiling_us;
        let is_known = [&voters.old, &voters.new].iter().any(|set| set.len() == 1 || is_majority(set, is_below));
        require!(Ceiling, is_known, "the timestamp of command {id} is above the ceiling that a successor would get");
        Ok(())
    }

    /// Call it when a reply leaves that had to wait for a quorum.
    pub(super) fn check_reply(&self, subject: Subject<'_>, history: &History, id: WriteId) -> Checked {
        if history.writes[id].term.is_none() {
            let is_safe = self.has_second_copy(history, id) || !subject.voter.holds_replies();
            require!(Hold, is_safe, "it acknowledges write {id}, which no other node stores");
            return Ok(());
        }

        // The leader may have begun to add voters in the same step.
        let is_stored = is_majority(&subject.voter.record.voters.old, |seat| self.has_logged(seat, history, id));
        require!(Confirmation, is_stored, "it acknowledges command {id}, which is on no majority of the disks");
        Ok(())
    }

    /// `may_be_settled` is whether the process has reached all members, or has run long enough to be sure.
    pub(super) fn check_report(
        subject: Subject<'_>,
        report: &Report,
        is_connected: impl Fn(Seat) -> bool,
        may_be_settled: bool,
    ) -> Checked {
        let is_early = report.ballot.is_settled && !may_be_settled;
        require!(SettledVotes, !is_early, "it counts for candidates while a primary may count on its previous process");

        if let Some(standing) = report.ballot.standing.as_ref().filter(|_| report.is_primary) {
            let is_reached = |set| is_majority(set, |seat| seat == subject.seat || is_connected(seat));
            let has_quorum = is_reached(&standing.voters.old) && is_reached(&standing.voters.new);
            require!(CheckQuorum, has_quorum, "it stays the primary without connections to a majority");
        }
        Ok(())
    }

    /// Call it when a test removes a quorum of the voters. The random faults never do that.
    pub(super) fn note_removed_quorum(&mut self) {
        self.may_dissolve = true;
    }

    /// Call it when a leave is approved. `has_run` returns whether a node has run at any time since the request.
    pub(super) fn check_leave(&mut self, subject: Subject<'_>, has_run: impl Fn(Seat) -> bool) -> Checked {
        let voters = &subject.voter.record.voters;
        let remains = |seat| seat != subject.seat && has_run(seat);
        let is_pair = voters.names().count() == 2;
        self.may_dissolve |= is_pair;

        let has_quorum = is_majority(&voters.old, remains) && is_majority(&voters.new, remains);
        let has_heir = is_pair && voters.names().any(|name| remains(seat_of(name)));
        require!(Leaving, has_quorum || has_heir, "it leaves, and the other voters that run are no quorum");
        Ok(())
    }
}
