//! Which rules are in force, and whose votes a claim needs: when voters are founded, and when they are dissolved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::Member;
use rumormill_core::replicated::{Status as Membership, evicted_incarnation};
use rumormill_core::storage::Heap;
use tokio::time::Instant;

use crate::protocol::ballot::{Ballot, Claim, Standing, Voters};
use crate::quorum::{FullDisks, Mandate, Quorum};
use crate::status::{Peer, Status};

/// How long an operator's removal may take to change the membership.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that is no voter becomes ready after this long without a primary. An orchestrator that starts nodes in order
/// would otherwise never start the voters.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest ballots of the linked members.
pub(super) type Ballots = BTreeMap<Arc<str>, Arc<Ballot>>;

/// See the [module](self).
#[derive(Clone, Debug)]
pub(super) struct Electorate {
    pub(super) standing: Standing,
    /// The rules of version 0.1.3 are in force, which confirm nothing.
    pub(super) is_unconfirmed: bool,
    /// This node has been a member since before there were voters.
    predates_voters: bool,
    /// Until this node may be ready: when it last saw a primary, or was not ready anyway.
    pub(super) awaits_admission: Option<Instant>,
}

impl Electorate {
    pub(super) fn new(status: &Status) -> Self {
        // The members in a data directory may run any version.
        let has_peers = status.replica().members.len() > 1;
        let (standing, awaits_admission) = (Standing::default(), Some(Instant::now()));
        Self { standing, is_unconfirmed: has_peers, predates_voters: has_peers, awaits_admission }
    }

    pub(super) fn update(&mut self, ballots: &Ballots, status: &Status, quorum: &mut Quorum, member: &Member<Heap>) {
        ballots.values().filter_map(|it| it.standing.as_ref()).for_each(|it| quorum.adopt(Arc::clone(&it.voters)));
        let (Standing { storage, term, voters, .. }, me) = (quorum.standing(), &status.name);
        let members = Arc::clone(&status.replica().members);
        let is_old = |peer: &Peer| peer.is_connected && !peer.metadata.as_ref().is_some_and(|it| it.confirms_writes);
        let has_old = status.peers().peers.iter().any(|(name, peer)| members.contains(name) && is_old(peer));
        // Founding needs every member, so the earlier rules last until all are connected.
        let was_unconfirmed = self.is_unconfirmed || ballots.values().any(|ballot| ballot.is_unconfirmed);
        self.is_unconfirmed = has_old || voters.new.is_empty() && was_unconfirmed && ballots.len() + 1 < members.len();
        self.predates_voters |= self.is_unconfirmed;

        let storage_of = |name: &str| if name == &**me { Some(storage) } else { ballots.get(name)?.storage() };
        let is_removal = quorum.removal.as_ref().is_some_and(|(name, at)| {
            at.elapsed() < REMOVAL_TIMEOUT && !members.contains(name) && voters.names().any(|voter| voter == name)
        });
        let is_lost = is_removal && voters.reached(|name| members.contains(name).then(|| (storage_of(name), 1))) == 0;
        // Each of two voters stores every acknowledged write, and the one that has left has no quorum without this one.
        let is_last = voters.includes(me, storage)
            && voters.old.len().max(voters.new.len()) == 2
            && voters.names().all(|name| name == me || has_left(member, name));
        if is_lost && !is_last {
            tracing::warn!("most voters were removed, so the members found new ones; Redis writes may be missing");
        }
        if !voters.new.is_empty() && (has_old || is_lost || is_last) {
            quorum.adopt(Arc::new(Voters { rank: (term, u64::MAX), ..Voters::default() }));
        }
        if is_last {
            // The next round would end the term too, but clients would be disconnected until the step after that.
            quorum.give_up_term();
        }
        self.standing = quorum.standing();
        // Otherwise each round would change the ballot.
        let is_served = ballots.iter().any(|(name, it)| it.claim_of(name).is_some_and(Claim::is_elected));
        self.standing.confirmed.take_if(|_| is_served || matches!(quorum.mandate(), Mandate::Serving { .. }));

        let has_primary = ballots.values().any(|ballot| ballot.follows.is_some());
        let since = self.awaits_admission.filter(|_| !has_old && !voters.includes(me, storage));
        let admits_nobody = ballots.iter().any(|(name, it)| it.is_unconfirmed && it.claim_of(name).is_some());
        let since = since.filter(|_| !(admits_nobody || self.is_unconfirmed && has_primary));
        let since = since.map(|since| if has_primary || status.joined().is_err() { Instant::now() } else { since });
        self.awaits_admission = since.filter(|since| since.elapsed() < ADMISSION_TIMEOUT);
    }

    /// Whether this node may have lost its data, and the cluster that has it may be behind its silent seeds.
    pub(super) fn awaits_seeds(&self, ballots: &Ballots, status: &Status) -> bool {
        self.standing.voters.rank == (0, 0) && !self.predates_voters && status.peers().silent_seeds > ballots.len() + 1
    }

    pub(super) fn full_disks(&self, ballots: &Ballots, me: &str) -> FullDisks {
        let standing =
            |name: &str| if name == me { Some(&self.standing) } else { ballots.get(name)?.standing.as_ref() };
        let voters = &self.standing.voters;
        let names: BTreeSet<_> =
            voters.names().filter(|name| standing(name).is_some_and(|it| it.is_disk_full)).cloned().collect();
        let has_space = |name: &str| standing(name).map(|it| (Some(it.storage), u64::from(!it.is_disk_full)));
        FullDisks { block_writes: !names.is_empty() && voters.reached(has_space) == 0, names }
    }

    /// What an operator can do if no primary is elected.
    pub(super) fn advice(&self, ballots: &Ballots, status: &Status) -> Option<String> {
        if self.awaits_seeds(ballots, status) {
            return Some("most addresses of --join do not answer; start those nodes, or correct the list".into());
        }
        let voters = self.standing.voters.or_founders(&status.replica().members);
        let missing = voters.names().filter(|name| **name != status.name && !ballots.contains_key(*name));
        let missing = missing.cloned().collect::<Vec<_>>().join(", ");
        let advice = format!(
            "it does not reach the voters {missing}. If they are permanently gone, run `rumormill-net ctl remove NAME` \
             for each; the latest writes may then be missing"
        );
        (!missing.is_empty()).then_some(advice)
    }
}

/// Whether a node has left or was removed. Eviction does not count, because both sides of a partition can evict.
fn has_left(member: &Member<Heap>, name: &str) -> bool {
    let number = member.replica().causality.members.find(name).map(|at| member.replica().store.members.number(at));
    number
        .is_some_and(|number| Membership::of(number) == Some(Membership::Out) && evicted_incarnation(number).is_none())
}
