//! Every member's side of a term, including the leader's: it votes, and confirms rounds once they are durable.
//!
//! [`Rule`] states the rules that the comments name.

use std::collections::VecDeque;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _, Unconfirmed};

use crate::ballot::{ConfirmedRound, Frontiers};
use crate::random::Random;
use crate::record::Record;
use crate::rule::Rule;
use crate::wire::{Answer, Request, Round, Rows, StoredRound, Vote, frontiers, push, stores};

/// With this many rounds in a queue, a new one replaces the last, whose changes it includes. If the oldest gave way
/// instead, a member that stays this far behind would never confirm any.
const QUEUED_ROUNDS_MAX: usize = 64;
/// A member is behind once a round has taken this long to arrive, and until one takes less than half as long.
const BEHIND_US: u64 = 5_000_000;
/// One round is timed per interval, because each sample copies a version vector.
const SAMPLE_INTERVAL_US: u64 = 500_000;

/// The row in which the latest primary writes.
#[derive(Debug)]
struct Source {
    name: Arc<str>,
    epoch: u64,
    /// The term of its latest round.
    term: u64,
    frontier: u64,
    /// The highest frontier that any member has reported.
    reported: u64,
    /// See [`Round::confirmed`].
    confirmed: Option<u64>,
}

/// A round whose changes are still arriving.
#[derive(Debug)]
struct ArrivingRound {
    id: u64,
    received_at: Instant,
    round: Round,
}

/// A round that has arrived, and waits for the disk.
#[derive(Debug)]
struct SavingRound {
    /// The result of [`Member::save_now`].
    ticket: u64,
    round: StoredRound,
}

/// The round whose arrival is being timed.
#[derive(Debug, Default)]
struct Sample {
    id: u64,
    frontiers: Frontiers,
}

/// The repair of the holes that a member had before it followed the current claim.
///
/// Rule *No gaps*: a former primary may have skipped an acknowledged write in favor of a command that no other member
/// has received. The new leader stores that write, but gossip does not send it, because this member's version vector
/// covers it. No transfer is in flight either, so only the hole shows that the write is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Repair {
    #[default]
    Due,
    Running,
    Complete,
}

impl Repair {
    /// Starts or continues the repair. Call it once a round has arrived: the leader then stores all acknowledged
    /// writes, and this member's version vector covers them.
    fn advance(&mut self, leader: &str, member: &mut Member<Heap>, now: Now) {
        let is_needed = member.deletion_stats().holes > 0 && leader != member.id(member.me()) && Rule::NoGaps.is_on();
        if !is_needed {
            *self = Self::Complete;
            return;
        }

        let Some(leader) = member.index_of(leader) else { return };
        let is_complete = member.repair_from(now, leader, *self == Self::Due);
        *self = if is_complete { Self::Complete } else { Self::Running };
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Follower {
    pub(crate) leader: Arc<str>,
    pub(crate) term: u64,
    answer: Answer,
    /// The answer is sent even if no further round is durable.
    pub(crate) is_due: bool,
    /// Until the first round: what this node stored when it voted.
    voted: Option<Frontiers>,
    arriving: VecDeque<ArrivingRound>,
    saving: VecDeque<SavingRound>,
    source: Option<Source>,
    sample: Sample,
    /// See [`BEHIND_US`].
    pub(crate) is_behind: bool,
    /// The latest value of [`Member::received_holes`].
    received_holes: u64,
    repair: Repair,
    /// The latest durable round. This node has every write that was acknowledged up to it.
    pub(crate) confirmed: Option<ConfirmedRound>,
    /// See [`Voter::current_at`](crate::Voter::current_at).
    pub(crate) current_at: Option<Instant>,
}

impl Follower {
    /// Whether a transfer from the latest primary may have ended halfway. Gossip skips an entry that a later one has
    /// superseded, so such a node can have neither, although its frontier covers the first.
    /// A process that has not received a round yet cannot tell, and counts as torn.
    pub(crate) fn is_torn(&self) -> bool {
        self.source.as_ref().is_none_or(|source| source.frontier < source.reported)
    }

    /// Forgets all that describes the replica, which another one has replaced. The vote stands.
    pub(crate) fn forget_replica(&mut self) {
        let answer = Answer { claim: self.answer.claim, heard: self.answer.heard, ..Answer::default() };
        *self = Self { leader: Arc::clone(&self.leader), term: self.term, answer, ..Self::default() };
    }

    /// The term, once one of its rounds is durable.
    pub(crate) fn stored_term(&self) -> Option<u64> {
        (self.answer.stored.id > 0).then_some(self.term)
    }

    /// Whether the latest round that this process has received for its replica is of `term`.
    pub(crate) fn has_received_round_of(&self, term: u64) -> bool {
        self.source.as_ref().is_some_and(|source| source.term == term)
    }

    /// The changes that the latest primary had not got confirmed. This outlasts its term, for its successor's sake.
    pub(crate) fn unconfirmed(&self, member: &Member<Heap>, bytes_max: impl Fn() -> usize) -> Option<Unconfirmed> {
        let source = self.source.as_ref()?;
        let node = member.index_of(&source.name)?;
        Some(Unconfirmed { node, epoch: source.epoch, after: source.confirmed?, bytes: None, bytes_max: bytes_max() })
    }

    /// Returns a refusal if this node has seen a later term, or has already voted in this one.
    pub(crate) fn receive(
        &mut self,
        from: &Arc<str>,
        request: Request,
        record: &mut Record,
        member: &mut Member<Heap>,
        now: Instant,
    ) -> Option<Answer> {
        let Request { claim, id, record: Record { term, .. }, .. } = request;
        let is_new_claim = claim != self.answer.claim;

        // Rules *Stale term* and *One vote*. A round is no request for a vote: its sender has already won the term.
        // Confirming an earlier term would acknowledge writes that the next primary has not collected, and a second
        // vote would let two claimants take over. The saved term does not show who has got the vote, so a member that
        // has restarted refuses all candidates of that term.
        let is_earlier_term = term < record.term && Rule::StaleTerm.is_on();
        let is_second_vote = term == record.term && is_new_claim && request.round.is_none() && Rule::OneVote.is_on();
        if is_earlier_term || is_second_vote {
            return Some(Answer { claim, refusal: Some(record.term), ..Answer::default() });
        }

        record.merge(&request.record);

        // The queued rounds are dropped, because their ids would confirm unrelated rounds of the new leader. The fields
        // that stay describe this node's data, which a new claim does not change, and the take-over needs them.
        if is_new_claim {
            *self = Self {
                leader: Arc::clone(from),
                term,
                answer: Answer { claim, ..Answer::default() },
                source: self.source.take(),
                confirmed: self.confirmed,
                current_at: self.current_at,
                ..Self::default()
            };
        }

        // An idle member answers once, with its confirmation. One that is behind shows that it is alive.
        self.is_due |= request.round.is_none() || !self.arriving.is_empty() || !self.saving.is_empty();
        self.answer.heard = id;

        match request.round {
            Some(round) => self.receive_round(from, id, round, member, now),
            None => {
                // Rule *Leader completeness*: the vote counts once the claimant stores all of this. That includes the
                // dormant rows, in case the claimant has lost its data. The frontiers are those of the first request,
                // or under steady writes the claimant might never reach them.
                self.voted.get_or_insert_with(|| frontiers(member, Rows::All));
                push(member, from);
            }
        }
        None
    }

    fn receive_round(&mut self, from: &Arc<str>, id: u64, round: Round, member: &Member<Heap>, now: Instant) {
        let Round { epoch, confirmed, .. } = round;
        let known = self.source.take().filter(|source| source.name == *from && source.epoch == epoch);
        let (frontier, reported) = known.map_or((0, 0), |source| (source.frontier, source.reported));
        self.source = Some(Source { name: Arc::clone(from), epoch, term: self.term, frontier, reported, confirmed });
        self.voted = None;
        self.measure_lag(id, &round, member);

        // Rule *No gaps*: a round that does not repeat the challenge may have started before it.
        if self.answer.challenge.is_some_and(|challenge| !round.challenges.contains(&challenge)) {
            self.is_due = true;
            return;
        }
        self.answer.challenge = None;

        // In a full queue, this round replaces the last one.
        self.arriving.truncate(QUEUED_ROUNDS_MAX - 1);
        self.arriving.push_back(ArrivingRound { id, received_at: now, round });
    }

    /// Updates `is_behind`. The ids of rounds are times on the leader's clock.
    fn measure_lag(&mut self, id: u64, round: &Round, member: &Member<Heap>) {
        let age_us = id.saturating_sub(self.sample.id);
        if age_us >= SAMPLE_INTERVAL_US && stores(member, &self.sample.frontiers) {
            self.sample = Sample { id, frontiers: round.frontiers.clone() };
            if age_us < BEHIND_US / 2 {
                self.is_behind = false;
            }
        } else if age_us >= BEHIND_US {
            self.is_behind = true;
        }
    }

    /// Saves the rounds that have arrived, and notes those that are durable. Call it after each message of gossip.
    pub(crate) fn observe(
        &mut self,
        member: &mut Member<Heap>,
        random: &mut Random,
        now: Now,
        has_caught_up: impl Fn() -> bool,
    ) {
        self.save_arrived(member, random, now, has_caught_up);

        // Rule *Confirmation*: only durable rounds count. After a crash this member would keep its storage id and its
        // vote, but not the writes.
        let is_durable = |saving: &mut SavingRound| member.is_saved(saving.ticket) || !Rule::Confirmation.is_on();
        while let Some(SavingRound { round, .. }) = self.saving.pop_front_if(is_durable) {
            self.answer.stored = round;
            self.confirmed = Some(ConfirmedRound { term: self.term, id: round.id });
            self.is_due = true;
        }
    }

    fn save_arrived(
        &mut self,
        member: &mut Member<Heap>,
        random: &mut Random,
        now: Now,
        has_caught_up: impl Fn() -> bool,
    ) {
        // Rule *No gaps*: a torn member has relayed its gaps. Only a round that starts later is sure to include what
        // has superseded them.
        let received_holes = member.received_holes();
        if received_holes != self.received_holes && Rule::NoGaps.is_on() {
            self.received_holes = received_holes;
            self.answer.challenge = Some(random.id());
            self.is_due = true;
            self.arriving.clear();
        }

        let Some(source) = &mut self.source else { return };
        if let Some(row) = member.row_of(&source.name, source.epoch) {
            source.frontier = member.frontier(row);
            source.reported = source.reported.max(member.highest_reported(row));
        }
        let frontier = source.frontier;

        // Rule *No gaps*: a torn member's frontiers can cover a write of which it has no version. Its confirmation
        // would count as a copy that does not exist. The leader also passes on the writes of other members.
        if self.arriving.is_empty() {
            return;
        }
        let awaits_successors =
            member.index_of(&self.leader).is_some_and(|leader| member.awaits_successors_from(leader));
        if (self.is_torn() || awaits_successors) && Rule::NoGaps.is_on() {
            return;
        }

        // A round omits the dormant rows, so reaching its frontiers is not enough for a member that is catching up.
        let has_arrived = |ArrivingRound { round, .. }: &ArrivingRound, member: &Member<Heap>| {
            round.seq <= frontier && stores(member, &round.frontiers) && has_caught_up()
        };
        if self.repair != Repair::Complete {
            let has_first_arrived = self.arriving.front().is_some_and(|round| has_arrived(round, member));
            if has_first_arrived {
                self.repair.advance(&self.leader, member, now);
            }
            if self.repair != Repair::Complete {
                return;
            }
        }

        while let Some(arrived) = self.arriving.pop_front_if(|round| has_arrived(round, member)) {
            let ArrivingRound { id, received_at, round } = arrived;
            if !round.may_be_stale {
                self.current_at = Some(received_at);
            }

            let ticket = member.save_now(now);
            self.saving.truncate(QUEUED_ROUNDS_MAX - 1);
            self.saving.push_back(SavingRound { ticket, round: StoredRound { id, seq: round.seq } });
        }
    }

    /// Takes the answer to send, if any. `saved` is the durable part of `record`.
    pub(crate) fn poll_answer(&mut self, record: &Record, saved: &Record, member: &Member<Heap>) -> Option<Answer> {
        // Rule *Stale term*: a round can become durable after this member has learned of a later term, whose claimant
        // does not wait for it. Rule *One vote*: if the term were not saved, this member could vote again after a
        // restart.
        let follows_latest_term = self.term != 0 && (record.term == self.term || !Rule::StaleTerm.is_on());
        let is_term_saved = saved.term >= self.term || !Rule::OneVote.is_on();
        if !follows_latest_term || !is_term_saved || !self.is_due {
            return None;
        }
        self.is_due = false;

        let vote = self.voted.clone().map(|frontiers| Vote {
            record: record.clone(),
            frontiers,
            digest: member.digest().short(),
            confirmed: self.confirmed,
            ..Vote::default()
        });

        // Rules *Ceiling* and *Joint consensus*: the leader acts on these two values, so they have to survive a
        // restart.
        Some(Answer { ceiling_us: saved.ceiling_us, rank: saved.voters.rank, vote, promises: true, ..self.answer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ballot::Voters;

    /// A diskless member that receives requests from `n2`.
    struct Voter {
        follower: Follower,
        record: Record,
        member: Member<Heap>,
        random: Random,
        now: Now,
    }

    impl Voter {
        fn new() -> Self {
            let now = Now::monotonic_ms(0);
            let member = Member::join(rumormill_core::Config::default(), "n1", ["n1"], now).unwrap();
            Self { follower: Follower::default(), record: Record::default(), member, random: Random::new(1), now }
        }

        /// Returns the term in the refusal, if there is one.
        fn receive(&mut self, request: Request) -> Option<u64> {
            self.follower.receive(&"n2".into(), request, &mut self.record, &mut self.member, self.now.at)?.refusal
        }

        fn observe(&mut self) {
            self.follower.observe(&mut self.member, &mut self.random, self.now, || true);
        }

        /// The next answer, once the whole record is saved.
        fn answer(&mut self) -> Option<Answer> {
            self.observe();
            self.follower.poll_answer(&self.record, &self.record, &self.member)
        }
    }

    /// A round of the only claim to term 1.
    fn round(id: u64, challenges: Vec<u64>) -> Request {
        let round = Round { challenges, ..Round::default() };
        Request { claim: 1, id, record: Record { term: 1, ..Record::default() }, round: Some(round), best_base: None }
    }

    /// A claimant's request for a vote.
    fn for_vote(term: u64, claim: u64) -> Request {
        Request { claim, id: 1, record: Record { term, ..Record::default() }, round: None, best_base: None }
    }

    #[test]
    fn a_member_confirms_nothing_until_it_has_caught_up() {
        let mut voter = Voter::new();
        voter.receive(round(5, Vec::new()));

        voter.follower.observe(&mut voter.member, &mut voter.random, voter.now, || false);
        assert_eq!(voter.follower.poll_answer(&voter.record, &voter.record, &voter.member), None);

        assert_eq!(voter.answer().unwrap().stored.id, 5);
    }

    #[test]
    fn a_queued_round_is_not_confirmed_to_the_next_claimant() {
        let mut voter = Voter::new();
        voter.receive(round(500, Vec::new()));

        voter.receive(for_vote(2, 2));

        assert_eq!(voter.answer().unwrap().stored, StoredRound::default());
    }

    #[test]
    fn a_queued_round_is_not_confirmed_once_a_later_term_is_known() {
        let mut voter = Voter::new();
        voter.receive(round(5, Vec::new()));
        let saved = voter.record.clone();

        voter.record.term = 2;
        voter.observe();

        assert_eq!(voter.follower.poll_answer(&voter.record, &saved, &voter.member), None);
    }

    #[test]
    fn an_answer_reports_only_the_saved_ceiling_and_voters() {
        let mut voter = Voter::new();
        voter.receive(for_vote(1, 1));
        let saved = voter.record.clone();

        voter.record.ceiling_us = 1_000;
        voter.record.voters = Arc::new(Voters { rank: (1, 1), ..Voters::default() });
        let answer = voter.follower.poll_answer(&voter.record, &saved, &voter.member).unwrap();

        assert_eq!(answer.ceiling_us, saved.ceiling_us);
        assert_eq!(answer.rank, saved.voters.rank);
    }

    #[test]
    fn a_torn_member_confirms_nothing() {
        let mut voter = Voter::new();
        voter.receive(round(1, Vec::new()));

        // The round has arrived, but a peer has reported a later change of the primary.
        voter.follower.source.as_mut().unwrap().reported = 1;
        assert_eq!(voter.answer(), None);

        voter.follower.source.as_mut().unwrap().frontier = 1;
        assert_eq!(voter.answer().unwrap().stored.id, 1);
    }

    #[test]
    fn after_a_relayed_gap_only_a_later_round_is_confirmed() {
        let mut voter = Voter::new();
        voter.receive(round(1, Vec::new()));
        assert_eq!(voter.answer().unwrap().stored.id, 1);

        // The count of holes changes while a round is queued.
        voter.receive(round(2, Vec::new()));
        voter.follower.received_holes += 1;
        assert_eq!(voter.answer().unwrap().stored.id, 1);

        // This round has started before the leader received the challenge.
        voter.receive(round(3, Vec::new()));
        let answer = voter.answer().unwrap();
        assert_eq!(answer.stored.id, 1);

        voter.receive(round(4, Vec::from_iter(answer.challenge)));
        assert_eq!(voter.answer().unwrap().stored.id, 4);
    }

    #[test]
    fn votes_are_unique_per_term_saved_first_and_fence_earlier_terms() {
        let mut voter = Voter::new();
        let for_confirmation = |term, claim| Request { round: Some(Round::default()), ..for_vote(term, claim) };

        for (case, request, refusal) in [
            ("the first claim", for_vote(2, 1), None),
            ("the same claim again", for_vote(2, 1), None),
            ("a second claim to the term", for_vote(2, 2), Some(2)),
            ("the second claim has won without this vote", for_confirmation(2, 2), None),
            ("a later term", for_vote(3, 3), None),
            ("the winner of the earlier term", for_confirmation(2, 2), Some(3)),
        ] {
            assert_eq!(voter.receive(request), refusal, "{case}");

            voter.observe();
            let before_saving = voter.follower.poll_answer(&voter.record, &Record::default(), &voter.member);
            assert_eq!(before_saving, None, "{case}");
            assert_eq!(voter.answer().is_some(), refusal.is_none(), "{case}");
        }
    }
}
