//! The start of a term: the claimant merges the states of a quorum of votes, and then takes over.
//!
//! [`Rule`] states the rules that the comments name.

use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, ServiceApi as _};

use super::{FULL_TIMEOUT_US, Leader};
use crate::ballot::{ConfirmedRound, Voters};
use crate::line::Line;
use crate::record::Record;
use crate::rule::Rule;
use crate::stamp::LineId;
use crate::wire::{Answer, stores};

/// How much this node has of a voter's state, once it has reached the frontiers of the vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Merge {
    /// Entries behind those frontiers may be missing.
    Repairing,
    Complete,
}

/// The base of a vote. Rule *Family*: a member of another family has none, so its data always has to be merged.
fn base_of(answer: &Answer, voters: &Voters) -> Option<u64> {
    answer.vote.as_ref()?.base.filter(|base| base.family == voters.family).map(|base| base.term)
}

impl<R> Leader<R> {
    /// Rule *Leader completeness*: starts to serve once this node has merged the states of a quorum of votes.
    pub(super) fn try_take_over(&mut self, voters: &Voters, record: &mut Record, member: &mut Member<Heap>, now: Now) {
        // A command of an earlier term that still waits for this node's disk would appear after the take-over.
        let earlier_seq = *self.earlier_seq.get_or_insert(member.latest_change());
        if member.replica().own_seq() < earlier_seq.min(member.latest_change()) {
            return;
        }

        // This node answers itself once it has saved the term. The decisions below need the contents of that answer.
        let Some(own) = self.answers.get(member.id(member.me())) else { return };
        let is_full = own.is_full;
        let own_confirmed = own.vote.as_ref().and_then(|vote| vote.confirmed);
        self.merge_votes(own_confirmed, member, now);

        // Rule *Ceiling*: the record includes the ceilings of all votes. Every confirmed ceiling was saved by a quorum,
        // which overlaps with the one that has voted, so the floor is at least as high as each of them.
        self.floor_us = record.ceiling_us;

        let best_base = self.find_best_base(voters);
        if !self.has_merged_quorum(voters, best_base) {
            let has_voted = |answer: &Answer| answer.vote.is_some() && base_of(answer, voters) <= Some(best_base);
            self.best_base = self.has_quorum(voters, has_voted).then_some(best_base);

            // A full store rejects the missing entries until keys are deleted, and Redis clients need a primary
            // to delete them. The votes are still required, so that a minority never serves.
            let cannot_merge = is_full && now.at.as_micros() >= self.started_at + FULL_TIMEOUT_US;
            if cannot_merge && self.has_quorum(voters, |answer| answer.vote.is_some()) {
                self.is_blocked = true;
            }
            return;
        }
        self.is_blocked = false;
        self.best_base = None;

        let family = if voters.family == 0 { self.new_family } else { voters.family };
        self.line = Some(Line::unconfirmed(LineId { family, term: self.term }));

        // The voters are issued again under this term. An earlier leader may have issued a change that none of these
        // votes has reported, and it would otherwise outrank the voters that confirm this term's writes.
        let Voters { mut old, mut new, .. } = voters.clone();

        // Founders get the storage with which they have voted.
        if !self.voters.are_founded() {
            for (name, storage) in &mut new {
                *storage = self.answers.get(name).map_or(0, |answer| answer.storage);
            }
            old.clone_from(&new);
        }

        // With this version, a cluster outranks an empty node that has founded alone in the same term.
        let version = new.len() as u64;
        self.issue_voters(record, version, old, new);
    }

    fn is_merged(&self, answer: &Answer) -> bool {
        self.merges.get(&answer.storage) == Some(&Merge::Complete)
    }

    /// Whether nothing can be fetched from a voter at present.
    fn is_apart(&self, answer: &Answer) -> bool {
        let is_in_other_line = self.own_line.term.zip(answer.line).is_some_and(|(own, theirs)| own != theirs);
        is_in_other_line || answer.vote.as_ref().is_some_and(|vote| vote.is_set_aside)
    }

    /// The highest base among the votes, or 0. A voter that has gone before it was merged does not count, because it
    /// may never return.
    fn find_best_base(&self, voters: &Voters) -> u64 {
        let is_present =
            |(name, answer): &(&Arc<str>, &Answer)| self.is_merged(answer) || self.roster.followers.contains(*name);
        self.answers.iter().filter(is_present).filter_map(|(_, answer)| base_of(answer, voters)).max().unwrap_or(0)
    }

    /// Rules *Leader completeness* and *Best base*. A member with the best base has all that was acknowledged in
    /// earlier terms. Once one of them is merged, the votes with a lower base count even if their data is out of reach.
    fn has_merged_quorum(&self, voters: &Voters, best: u64) -> bool {
        if !Rule::BestBase.is_on() {
            return self.has_quorum(voters, |answer| self.is_merged(answer) || self.is_apart(answer));
        }

        let is_in_best_line = self.own_line.term.is_none_or(|term| term == best);
        let is_best = |answer: &Answer| base_of(answer, voters) == Some(best) && self.is_merged(answer);
        let has_best = best == 0 || self.answers.values().any(is_best);

        let is_superseded =
            |answer: &Answer| self.is_apart(answer) && base_of(answer, voters).is_some_and(|base| base < best);
        is_in_best_line && has_best && self.has_quorum(voters, |answer| self.is_merged(answer) || is_superseded(answer))
    }

    /// Updates `merges`, and fetches missing entries. `own_confirmed` is the latest round in this node's own vote.
    fn merge_votes(&mut self, own_confirmed: Option<ConfirmedRound>, member: &mut Member<Heap>, now: Now) {
        for (name, answer) in &self.answers {
            let Some(vote) = answer.vote.as_ref().filter(|_| !self.is_apart(answer)) else { continue };

            if !Rule::LeaderCompleteness.is_on() {
                self.merges.insert(answer.storage, Merge::Complete);
                continue;
            }

            // Rule *Leader completeness*: this voter may be the only one in the quorum that stores an acknowledged
            // write.
            if !stores(member, &vote.frontiers) {
                continue;
            }

            // Entries cannot be fetched from a voter that the core does not know, so its vote does not count yet.
            let Some(voter) = member.index_of(name) else { continue };

            // Frontiers alone prove nothing after a torn transfer. An equal digest does, and so does a confirmed round
            // that is at least as late as the voter's. A complete merge stays so: later writes change both digests, but
            // the vote covers only what came before it.
            let previous = self.merges.get(&answer.storage).copied();
            let mut is_complete = previous == Some(Merge::Complete)
                || voter == member.me()
                || vote.digest == member.digest().short()
                || (vote.confirmed.is_some() && vote.confirmed <= own_confirmed);
            if !is_complete {
                is_complete = member.repair_from(now, voter, previous.is_none());
            }
            self.merges.insert(answer.storage, if is_complete { Merge::Complete } else { Merge::Repairing });
        }
    }
}
