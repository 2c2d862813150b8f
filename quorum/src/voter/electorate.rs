//! Which rules are in force, and whose votes a claim needs: when voters are founded, and when they are dissolved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::replicated::Status as Membership;
use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, ServiceApi as _};

use super::Voter;
use super::fence::departure_of;
use crate::ballot::{Ballot, Claim, PrimaryMode, Standing, Voters};
use crate::election::Mandate;
use crate::record::Record;
use crate::roster::{FullDisks, Kinds};
use crate::rule::Rule;
use crate::time::InstantExt as _;

/// How long an operator's removal may take to change the membership.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that is no voter becomes ready after this long without a primary. An orchestrator that starts nodes in order
/// would otherwise never start the voters.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest ballots of the linked members.
pub(super) type Ballots = BTreeMap<Arc<str>, Arc<Ballot>>;

/// Why no primary may be elected, as far as an operator can change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advice {
    /// See [`Surroundings::awaits_second_member`](crate::Surroundings::awaits_second_member).
    AwaitsSecondMember,
    SilentSeeds,
    UnreachableVoters(Vec<Arc<str>>),
}

/// An operator's removal of a voter at this node.
#[derive(Debug)]
struct Removal {
    name: Arc<str>,
    storage: u64,
    /// The family of the latest voters that did not include this one.
    absent_from: Option<u64>,
    at: Instant,
}

impl Removal {
    /// Whether the current `voters` still include the removed one. If their family has been without it, the name has
    /// joined again, which this node may not know yet. A peer can bring voters of another family at any time.
    fn applies_to(&mut self, voters: &Voters) -> bool {
        if voters.storage_of(&self.name) != Some(self.storage) {
            self.absent_from = Some(voters.family);
        }
        self.absent_from != Some(voters.family)
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Electorate {
    pub(super) standing: Standing,
    /// Whether a member is transient, as it has last said. A member that is down has no ballot.
    pub(super) is_transient: Kinds,
    /// Until this node may be ready: when it last saw a primary, or was not ready anyway.
    pub(super) awaits_admission: Option<Instant>,
    /// This node is empty and alone. It is ready, so that an orchestrator starts the next node, but makes no claim.
    awaits_second_member: bool,
    latest_removal: Option<Removal>,
}

impl Electorate {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            standing: Standing::default(),
            is_transient: Kinds::new(),
            awaits_admission: Some(now),
            awaits_second_member: false,
            latest_removal: None,
        }
    }
}

impl<R> Voter<R> {
    /// Call it when an operator removes a member at this node.
    pub fn note_removal(&mut self, name: &str, now: Instant) {
        if let Some(storage) = self.record.voters.storage_of(name) {
            let removal = Removal { name: name.into(), storage, absent_from: None, at: now };
            self.elector.electorate.latest_removal = Some(removal);
        }
    }

    /// Adopts the newest voters from the ballots, dissolves them if necessary, and updates this node's standing.
    pub(super) fn update_electorate(&mut self, member: &Member<Heap>, now: Instant) {
        for standing in self.elector.ballots.values().filter_map(|ballot| ballot.standing.as_ref()) {
            self.record.merge(&Record { voters: Arc::clone(&standing.voters), ..Record::default() });
        }
        let is_voter = self.record.voters.includes(&self.config.name, self.saver.storage);
        if Rule::Dissolution.is_on() {
            self.dissolve_if_due(is_voter, member, now);
        }

        self.elector.electorate.standing = self.standing();
        self.update_kinds();
        self.update_admission(is_voter, now);
    }

    /// Rule *Dissolution*.
    fn dissolve_if_due(&mut self, is_voter: bool, member: &Member<Heap>, now: Instant) {
        let (me, members) = (&self.config.name, &self.replica.members);
        let (voters, ballots) = (&self.record.voters, &self.elector.ballots);

        let storage_of =
            |name: &str| if name == &**me { Some(self.saver.storage) } else { ballots.get(name)?.storage() };
        let removal = &mut self.elector.electorate.latest_removal;
        removal.take_if(|removal| now.since(removal.at) >= REMOVAL_TIMEOUT);
        let has_removed_voter = removal.as_mut().is_some_and(|it| it.applies_to(voters) && !members.contains(&it.name));
        let is_quorum_lost = has_removed_voter && !voters.has_quorum(|name| members.contains(name), storage_of);

        // Each of two voters stores every acknowledged write, and the one that has left has no quorum without this one.
        let is_last_voter = is_voter
            && voters.old.len().max(voters.new.len()) == 2
            && voters.names().all(|name| name == me || departure_of(member, name).is_some());
        if is_quorum_lost && !is_last_voter {
            tracing::warn!("most voters were removed, so the members found new ones; Redis writes may be missing");
        }

        // No member could have a write confirmed any more. The members are a quorum, so no other side has a primary.
        let is_mode_off = |name: &Arc<str>| match ballots.get(name) {
            Some(ballot) => ballot.standing.as_ref().is_some_and(|standing| standing.never_leads),
            None => name == me && self.config.mode != PrimaryMode::Majority,
        };
        // A node that is joining learns the voters from a ballot, but the members one by one. Those that it has yet to
        // learn of may have the mode `majority`.
        let is_out = |name: &str| {
            let status = member.index_of(name).and_then(|node| member.replica().store.members.status(node));
            status == Some(Membership::Out)
        };
        let knows_all_members =
            !self.replica.is_catching_up && voters.names().all(|name| members.contains(name) || is_out(name));
        let is_abandoned = knows_all_members
            && members.iter().all(is_mode_off)
            && voters.has_quorum(|name| members.contains(name), |_| None);

        if voters.are_founded() && (is_quorum_lost || is_last_voter || is_abandoned) {
            let voters = Arc::new(Voters::dissolved(self.record.term));
            self.record.merge(&Record { voters, ..Record::default() });
            // The next round would end the term too, but clients would be disconnected until the step after that.
            self.role.step_down();
        }
    }

    fn standing(&self) -> Standing {
        let is_disk_full = self.replica.is_disk_full || self.surroundings.is_disk_short;
        let never_leads = self.config.mode != PrimaryMode::Majority;

        // Beside a primary, each round would change the ballot.
        let serves = |(name, ballot): (&Arc<str>, &Arc<Ballot>)| ballot.claim_of(name).is_some_and(Claim::is_elected);
        let has_primary = self.elector.ballots.iter().any(serves) || matches!(self.mandate(), Mandate::Serving { .. });

        Standing {
            storage: self.saver.storage,
            term: self.record.term,
            voters: Arc::clone(&self.record.voters),
            is_incomplete: self.follower.is_torn() || self.replica.is_full || is_disk_full,
            is_disk_full,
            has_disk: self.saver.has_disk,
            sync_s: self.disk.sync_s,
            confirmed: self.follower.confirmed.filter(|_| !has_primary).map(Into::into),
            base: self.lineage.descent().base,
            never_leads,
            is_transient: Some(never_leads && (self.config.is_embedded || !self.config.has_disk)),
        }
    }

    /// Notes which members are transient, and has that saved for the voters.
    fn update_kinds(&mut self) {
        let Electorate { standing, is_transient: kinds, .. } = &mut self.elector.electorate;
        let others = self.elector.ballots.iter().filter_map(|(name, ballot)| Some((name, ballot.standing.as_ref()?)));
        let standings = others.chain([(&self.config.name, &*standing)]);
        kinds.extend(standings.filter_map(|(name, own)| Some((Arc::clone(name), own.is_transient?))));

        // This process may not have heard every voter.
        for (name, is_transient) in self.saver.kinds.iter() {
            kinds.entry(Arc::clone(name)).or_insert(*is_transient);
        }

        let with_kind = |name: &Arc<str>| Some((Arc::clone(name), *kinds.get(name)?));
        let of_voters: Kinds = self.record.voters.names().filter_map(with_kind).collect();
        // Each poll compares the kinds with the saved ones, which is quick while they share their allocation.
        if of_voters != *self.saver.kinds {
            self.saver.kinds = Arc::new(of_voters);
        }
        kinds.retain(|name, _| self.replica.members.contains(name));
    }

    fn update_admission(&mut self, is_voter: bool, now: Instant) {
        // The wait for admission starts when there is a cluster.
        let electorate = &mut self.elector.electorate;
        if electorate.awaits_second_member {
            electorate.awaits_admission = Some(now);
        }
        electorate.awaits_second_member = self.surroundings.awaits_second_member;

        let may_be_ready = is_voter || (electorate.awaits_second_member && !self.surroundings.is_joining);
        self.elector.electorate.awaits_admission = if may_be_ready { None } else { self.admission_wait(now) };
    }

    /// The next value of `awaits_admission` for a node that is no voter.
    fn admission_wait(&self, now: Instant) -> Option<Instant> {
        let since = self.elector.electorate.awaits_admission?;
        let ballots = &self.elector.ballots;

        // A primary that confirms nothing admits no voters.
        let has_primary = ballots.values().any(|ballot| ballot.follows.is_some());
        let has_unconfirmed_claim =
            ballots.iter().any(|(name, ballot)| ballot.is_unconfirmed && ballot.claim_of(name).is_some());
        if has_unconfirmed_claim {
            return None;
        }

        let since = if has_primary || !self.surroundings.has_joined { now } else { since };
        (now.since(since) < ADMISSION_TIMEOUT).then_some(since)
    }

    /// Rule *Bootstrap*: whether this node may have lost its data, and the cluster that has it may be behind its silent
    /// seeds, or be unable to dial it. Even a majority of the seeds can have lost their data together.
    pub(super) fn awaits_cluster(&self) -> bool {
        let is_alone = self.surroundings.is_seeking_cluster || self.surroundings.awaits_second_member;
        (is_alone || self.awaits_seeds()) && Rule::Bootstrap.is_on()
    }

    pub(super) fn awaits_seeds(&self) -> bool {
        // A data directory can have members but no voters.
        let has_had_cluster = self.record.voters.rank != (0, 0) || self.config.has_peers;
        !has_had_cluster && self.surroundings.silent_seeds > 0
    }

    pub(super) fn full_disks(&self) -> FullDisks {
        let own = &self.elector.electorate.standing;
        let standing_of = |name: &str| {
            if name == &*self.config.name { Some(own) } else { self.elector.ballots.get(name)?.standing.as_ref() }
        };
        let is_full = |name: &str| standing_of(name).is_some_and(|standing| standing.is_disk_full);
        let has_space = |name: &str| standing_of(name).is_some_and(|standing| !standing.is_disk_full);
        let storage_of = |name: &str| standing_of(name).map(|standing| standing.storage);

        let names: BTreeSet<_> = own.voters.names().filter(|name| is_full(name)).cloned().collect();
        FullDisks { block_writes: !names.is_empty() && !own.voters.has_quorum(has_space, storage_of), names }
    }

    pub(super) fn advice(&self) -> Option<Advice> {
        if self.surroundings.awaits_second_member {
            return Some(Advice::AwaitsSecondMember);
        }
        if self.awaits_seeds() {
            return Some(Advice::SilentSeeds);
        }

        let voters = self.record.voters.or_founders(&self.replica.members);
        let is_unreachable = |name: &&Arc<str>| **name != self.config.name && !self.elector.ballots.contains_key(*name);
        let unreachable: Vec<_> = voters.names().filter(is_unreachable).cloned().collect();
        (!unreachable.is_empty()).then_some(Advice::UnreachableVoters(unreachable))
    }
}

#[cfg(test)]
mod tests {
    use rumormill_core::Now;

    use super::*;
    use crate::saver::Loaded;
    use crate::surroundings::{Peer, ReplicaState, Surroundings};
    use crate::voter::Config;

    /// Whether `a` keeps the voters `all` if it knows the members `a`, `b` and `c`, none of which has the mode.
    fn keeps_voters(all: &[&str]) -> bool {
        let now = Now::monotonic_ms(0);
        let known = ["a", "b", "c"];
        let mut member = Member::join(rumormill_core::Config::default(), "a", known, now).unwrap();
        let config = Config {
            name: "a".into(),
            mode: PrimaryMode::Off,
            endpoint: None,
            is_embedded: true,
            has_disk: false,
            has_peers: true,
            value_bytes_max: 1 << 20,
            seed: 1,
        };
        let mut voter = Voter::<()>::new(config, Loaded::default(), now.at);
        voter.set_replica(ReplicaState { members: Arc::new(known.map(Arc::from).into()), ..ReplicaState::default() });

        let set: BTreeMap<_, _> = all.iter().map(|name| (Arc::from(*name), 1)).collect();
        let voters = Arc::new(Voters { rank: (1, 1), old: set.clone(), new: set, family: 1 });
        let standing = Standing { voters, never_leads: true, ..Standing::default() };
        let ballot = Some(Arc::new(Ballot { standing: Some(standing), ..Ballot::default() }));
        let peer = Peer { is_connected: true, is_linked: true, ballot, ..Peer::default() };
        let peers = ["b", "c"].map(|name| (name.into(), peer.clone())).into();
        voter.handle_surroundings(Surroundings { peers, ..Surroundings::default() }, &mut member, now);
        voter.record.voters.are_founded()
    }

    #[test]
    fn a_node_that_knows_only_some_members_does_not_dissolve_the_voters() {
        assert!(keeps_voters(&["a", "b", "c", "d", "e"]), "`d` and `e` may have the mode `majority`");
        assert!(!keeps_voters(&["a", "b", "c"]));
    }
}
