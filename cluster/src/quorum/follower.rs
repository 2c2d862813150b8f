//! Every member's side of a term, including the leader's: it votes, and confirms rounds once they are durable.

use std::collections::VecDeque;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, Unconfirmed};

use super::record::{Record, random_id};
use super::wire::{Answer, Request, Round, Vote, frontiers, push, stores};
use crate::protocol::ballot::Frontiers;

/// With this many rounds in a queue, a new one replaces the last.
const QUEUED_ROUNDS_MAX: usize = 64;
/// A member is behind once a round has taken this long to arrive, and until one takes less than half as long.
const BEHIND_US: u64 = 5_000_000;
const SAMPLE_INTERVAL_US: u64 = 500_000;

/// The row in which the latest primary writes.
#[derive(Debug)]
struct Source {
    name: Arc<str>,
    epoch: u64,
    frontier: u64,
    /// The highest frontier that any member has reported.
    reported: u64,
    /// See [`Round::confirmed`].
    confirmed: Option<u64>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Follower {
    pub(super) leader: Arc<str>,
    term: u64,
    answer: Answer,
    /// The answer is sent even if no further round is durable.
    pub(super) is_due: bool,
    /// Until the first round: what this node stored when it voted.
    voted: Option<Frontiers>,
    /// The rounds whose changes are still arriving, with their ids.
    arriving: VecDeque<(u64, Round)>,
    /// The rounds that wait for the disk: a ticket, and the next value of [`Answer::stored`].
    saving: VecDeque<(u64, (u64, u64))>,
    source: Option<Source>,
    /// The id and the frontiers of the round whose arrival is being timed.
    sample: (u64, Frontiers),
    /// See [`BEHIND_US`].
    pub(super) is_behind: bool,
    /// The latest value of [`Member::received_holes`].
    received_holes: u64,
    /// The term and the id of the latest durable round. This node has every write that was acknowledged up to it.
    pub(super) confirmed: Option<(u64, u64)>,
}

impl Follower {
    /// Whether a transfer from the latest primary may have ended halfway. Gossip skips an entry that a later one has
    /// superseded, so such a node can have neither, although its frontier covers the first.
    pub(super) fn is_torn(&self) -> bool {
        self.source.as_ref().is_none_or(|source| source.frontier < source.reported)
    }

    /// The changes that the latest primary had not got confirmed. This outlasts its term, for its successor's sake.
    pub(super) fn unconfirmed(&self, member: &Member<Heap>, bytes_max: impl Fn() -> usize) -> Option<Unconfirmed> {
        let source = self.source.as_ref()?;
        let node = member.replica().causality.members.find(&source.name)?;
        Some(Unconfirmed { node, epoch: source.epoch, after: source.confirmed?, bytes: None, bytes_max: bytes_max() })
    }

    /// Returns a refusal if this node has seen a later term, or has already voted in this one.
    pub(super) fn receive(
        &mut self,
        from: &Arc<str>,
        request: Request,
        record: &mut Record,
        member: &mut Member<Heap>,
    ) -> Option<Answer> {
        let Request { claim, id, record: Record { term, .. }, .. } = request;
        let is_new = claim != self.answer.claim;
        if term < record.term || term == record.term && is_new && request.round.is_none() {
            return Some(Answer { claim, refusal: Some(record.term), ..Answer::default() });
        }
        record.merge(&request.record);
        if is_new {
            let (leader, answer) = (Arc::clone(from), Answer { claim, ..Answer::default() });
            *self =
                Self { leader, term, answer, source: self.source.take(), confirmed: self.confirmed, ..Self::default() };
        }
        // An idle member answers once, with its confirmation. One that is behind shows that it is alive.
        self.is_due |= request.round.is_none() || !self.arriving.is_empty() || !self.saving.is_empty();
        self.answer.heard = id;
        let Some(round) = request.round else {
            self.voted.get_or_insert_with(|| frontiers(member, true));
            push(member, from);
            return None;
        };
        if self.source.as_ref().is_none_or(|source| (&source.name, source.epoch) != (from, round.epoch)) {
            self.source =
                Some(Source { name: Arc::clone(from), epoch: round.epoch, frontier: 0, reported: 0, confirmed: None });
        }
        self.source.iter_mut().for_each(|source| source.confirmed = round.confirmed);
        self.voted = None;
        let age_us = id.saturating_sub(self.sample.0);
        if age_us >= SAMPLE_INTERVAL_US && stores(member, &self.sample.1) {
            self.sample = (id, round.frontiers.clone());
            self.is_behind &= age_us >= BEHIND_US / 2;
        } else {
            self.is_behind |= age_us >= BEHIND_US;
        }
        self.answer.challenge.take_if(|challenge| round.challenges.contains(challenge));
        if self.answer.challenge.is_some() {
            self.is_due = true;
            return None;
        }
        self.arriving.truncate(QUEUED_ROUNDS_MAX - 1);
        self.arriving.push_back((id, round));
        None
    }

    /// Asks the disk to save the rounds that have arrived. Call it after each message of gossip.
    pub(super) fn observe(&mut self, member: &mut Member<Heap>, now: Now, has_caught_up: impl Fn() -> bool) {
        // A torn member has relayed its gaps. Only a round that starts later is sure to include what has superseded them.
        if std::mem::replace(&mut self.received_holes, member.received_holes()) != self.received_holes {
            (self.answer.challenge, self.is_due) = (Some(random_id()), true);
            self.arriving.clear();
        }
        let (Some(source), causality) = (&mut self.source, &member.replica().causality) else { return };
        if let Some(row) = causality.members.find(&source.name).and_then(|at| causality.rows.find(at, source.epoch)) {
            source.frontier = causality.rows.get(row).frontier;
            source.reported = source.reported.max(member.highest_reported(row));
        }
        let (frontier, is_torn) = (source.frontier, self.is_torn());
        while let Some((id, round)) = self.arriving.pop_front_if(|(_, round)| {
            !is_torn && round.seq <= frontier && stores(member, &round.frontiers) && has_caught_up()
        }) {
            self.saving.truncate(QUEUED_ROUNDS_MAX - 1);
            self.saving.push_back((member.save_now(now), (id, round.seq)));
        }
    }

    /// The answer to send, if any. `saved` is the durable part of `record`.
    pub(super) fn answer(&mut self, record: &Record, saved: &Record, member: &Member<Heap>) -> Option<Answer> {
        while let Some((_, stored)) = self.saving.pop_front_if(|(ticket, _)| member.is_saved(*ticket)) {
            (self.answer.stored, self.confirmed, self.is_due) = (stored, Some((self.term, stored.0)), true);
        }
        if self.term == 0 || record.term != self.term || saved.term != self.term || !std::mem::take(&mut self.is_due) {
            return None;
        }
        let vote = self.voted.clone().map(|frontiers| Vote {
            record: record.clone(),
            frontiers,
            digest: member.digest().short(),
            confirmed: self.confirmed,
        });
        Some(Answer { ceiling_us: saved.ceiling_us, rank: saved.voters.rank, vote, ..self.answer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;

    #[test]
    fn after_a_relayed_gap_only_a_later_round_is_confirmed() {
        let now = Clock::system().now();
        let mut member = Member::<Heap>::join(rumormill_core::Config::default(), "n1", ["n1"], now).unwrap();
        let (mut follower, mut record, mut answer) = (Follower::default(), Record::default(), Answer::default());
        for (id, has_gap, is_later, confirmed) in
            [(1, false, false, 1), (2, true, false, 1), (3, false, false, 1), (4, false, true, 4)]
        {
            let round = Round { challenges: Vec::from_iter(answer.challenge.filter(|_| is_later)), ..Round::default() };
            let request = Request { claim: 1, id, record: Record { term: 1, ..Record::default() }, round: Some(round) };
            follower.receive(&"n2".into(), request, &mut record, &mut member);
            follower.received_holes += u64::from(has_gap);
            follower.observe(&mut member, now, || true);
            answer = follower.answer(&record, &record, &member).unwrap();
            assert_eq!(answer.stored.0, confirmed);
        }
    }

    #[test]
    fn votes_are_unique_per_term_saved_first_and_fence_earlier_terms() {
        let now = Clock::system().now();
        let mut member = Member::<Heap>::join(rumormill_core::Config::default(), "n1", ["n1"], now).unwrap();
        let (mut follower, mut record) = (Follower::default(), Record::default());
        for (term, claim, is_round, refusal) in [
            (2, 1, false, None),
            (2, 1, false, None),
            (2, 2, false, Some(2)),
            (2, 2, true, None),
            (3, 3, false, None),
            (2, 2, true, Some(3)),
        ] {
            let round = is_round.then(Round::default);
            let request = Request { claim, id: 1, record: Record { term, ..Record::default() }, round };
            let refused = follower.receive(&"n2".into(), request, &mut record, &mut member);
            follower.observe(&mut member, now, || true);
            assert_eq!(refused.and_then(|answer| answer.refusal), refusal);
            assert_eq!(follower.answer(&record, &Record::default(), &member), None);
            assert_eq!(follower.answer(&record, &record, &member).is_some(), refusal.is_none());
        }
    }
}
