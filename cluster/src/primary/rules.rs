//! The rules of the election, without I/O. `docs/internals/primary.md` lists them under the same numbers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::ballot::{Ballot, Claim, Endpoint, Frontiers, Level, PrimaryMode, Voters};
use crate::quorum::Mandate;

/// How long a candidate or a primary that hands over waits for all linked members.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this uptime, the failure detectors of all members have dropped the previous process.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// With `any`, this uptime replaces the majority.
const ALONE_TIME: Duration = Duration::from_secs(10);

/// A linked member that votes.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) name: Arc<str>,
    pub(super) ballot: Arc<Ballot>,
    /// This node stores everything that the member has offered.
    pub(super) is_received: bool,
}

/// What a node knows in one step.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) links: Vec<Link>,
    pub(super) stored: Frontiers,
    pub(super) majority: usize,
    /// If writes are confirmed, these replace the majority.
    pub(super) voters: Option<Arc<Voters>>,
    pub(super) mandate: Mandate,
    pub(super) is_ready: bool,
    pub(super) is_resigning: bool,
    pub(super) is_linked_to_all: bool,
    pub(super) uptime: Duration,
    pub(super) wall_us: u64,
}

/// Why a primary has withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Withdrawal {
    HandedOver,
    /// The hand-over has timed out, or no member was linked.
    Unconfirmed,
    Deposed,
}

/// One node's state in the election.
#[derive(Debug)]
pub(super) struct Election {
    name: Arc<str>,
    mode: PrimaryMode,
    pub(super) ballot: Ballot,
    /// The primary has stopped executing, and is handing over.
    is_frozen: bool,
    /// The uptime at which the node began to follow its claim, or to hand over.
    pub(super) waits_since: Duration,
    highest_term: u64,
    /// The claim has had enough followers to ask them for their votes.
    is_chosen: bool,
}

impl Election {
    pub(super) fn new(name: Arc<str>, mode: PrimaryMode, endpoint: Option<Endpoint>) -> Self {
        let ballot = Ballot { endpoint, ..Ballot::default() };
        Self { name, mode, ballot, is_frozen: false, waits_since: Duration::ZERO, highest_term: 0, is_chosen: false }
    }

    /// The claim under which this node may execute commands.
    pub(super) fn term(&self) -> Option<&Claim> {
        self.ballot.claim_of(&self.name).filter(|claim| claim.is_elected() && !self.is_frozen)
    }

    /// The term for which this node may collect votes and confirmations.
    pub(super) fn chosen_term(&self) -> Option<u64> {
        self.ballot.claim_of(&self.name).filter(|_| self.is_chosen).map(|claim| claim.since)
    }

    /// Whether the ballots that satisfy `counts` are enough. This node's own is passed as received.
    fn is_majority(&self, view: &View, counts: impl Fn(&Ballot, bool) -> bool) -> bool {
        let links = view.links.iter().map(|link| (&*link.name, &*link.ballot, link.is_received));
        let all =
            links.chain([(&*self.name, &self.ballot, true)]).filter(|(_, it, is_received)| counts(it, *is_received));
        let storages: HashMap<_, _> = all.map(|(name, ballot, _)| (name, ballot.storage())).collect();
        let is_quorum = |voters: &Voters| voters.reached(|name| Some((*storages.get(name)?, 1))) > 0;
        view.voters.as_deref().map_or(storages.len() >= view.majority, is_quorum)
    }

    /// If a member is torn or full, only the one with the latest confirmation is sure to have all acknowledged writes.
    fn has_better_successor(&self, view: &View) -> bool {
        let rank = |ballot: &Ballot| ballot.standing.as_ref().map(|it| (it.confirmed, !it.is_incomplete));
        let ballots = || view.links.iter().map(|link| &*link.ballot);
        ballots().chain([&self.ballot]).filter_map(rank).any(|(_, is_complete)| !is_complete)
            && ballots().any(|ballot| ballot.is_eligible && rank(ballot) > rank(&self.ballot))
    }

    /// Applies the rules once. A step that ends a term neither follows nor offers, so whatever the node offers later
    /// includes all writes of the term.
    pub(super) fn step(&mut self, view: &View) -> Option<Withdrawal> {
        self.retract_rolled_back(view);
        for ballot in view.links.iter().map(|link| &*link.ballot).chain([&self.ballot]) {
            let (claimed, voted) =
                (ballot.follows.as_ref().map(|it| it.since), ballot.standing.as_ref().map(|it| it.term));
            self.highest_term = self.highest_term.max(claimed.max(voted).unwrap_or(0));
        }
        // Rule 1.
        let has_majority = self.is_majority(view, |_, _| true);
        self.ballot.is_eligible = view.is_ready
            && (view.voters.is_none() || self.is_chosen || !self.has_better_successor(view))
            && match self.mode {
                PrimaryMode::Off => false,
                PrimaryMode::Majority => has_majority,
                PrimaryMode::Any => has_majority || view.uptime >= ALONE_TIME,
            };
        self.ballot.is_settled |= view.is_linked_to_all || view.uptime >= SETTLE_TIME;
        let Some(claim) = self.ballot.claim_of(&self.name).cloned() else {
            self.follow(view);
            self.claim(view);
            return None;
        };
        let was_elected = claim.is_elected();
        let withdrawal = self.lead(claim, view)?;
        (self.ballot.follows, self.ballot.offered, self.is_frozen, self.is_chosen) = (None, None, false, false);
        was_elected.then_some(withdrawal)
    }

    /// Lowers the offer to what the node still stores. It included staged changes, and nobody can receive those that
    /// were rolled back.
    fn retract_rolled_back(&mut self, view: &View) {
        let Some(offered) = &mut self.ballot.offered else { return };
        let stored: HashMap<_, _> = view.stored.iter().copied().collect();
        *offered = offered.iter().filter_map(|(row, offer)| Some((*row, *offer.min(stored.get(row)?)))).collect();
    }

    /// Rule 2.
    fn claim(&mut self, view: &View) {
        let defers = |link: &Link| link.ballot.follows.is_some() || link.ballot.is_eligible && link.name < self.name;
        if self.ballot.is_eligible && !view.links.iter().any(defers) {
            let earliest = if view.voters.is_some() { 0 } else { view.wall_us };
            let (since, name) = (earliest.max(self.highest_term.saturating_add(1)), Arc::clone(&self.name));
            (self.ballot.follows, self.waits_since) =
                (Some(Claim { level: Level::Candidate, since, name }), view.uptime);
        }
    }

    /// Rule 3.
    fn follow(&mut self, view: &View) {
        let claims = || view.links.iter().filter_map(|link| Some((link.ballot.claim_of(&link.name)?, link)));
        let (standing, best) =
            (claims().find(|(claim, _)| self.ballot.supports(claim)), claims().max_by_key(|(claim, _)| *claim));
        let chosen = best.filter(|(best, _)| best.is_elected()).or(standing).or(best);
        if chosen.is_some_and(|(claim, _)| !self.ballot.supports(claim)) {
            (self.ballot.offered, self.waits_since) = (Some(view.stored.clone()), view.uptime);
        }
        if chosen.is_none_or(|(claim, _)| claim.is_elected()) {
            self.ballot.offered = None;
        }
        self.ballot.has_received = chosen.is_some_and(|(_, claimant)| claimant.is_received);
        self.ballot.follows = chosen.map(|(claim, _)| claim.clone());
    }

    /// Rules 4 and 5.
    fn lead(&mut self, mut claim: Claim, view: &View) -> Option<Withdrawal> {
        let is_late = view.uptime >= self.waits_since + WAIT_TIMEOUT;
        // With voters, the term collects the changes of a quorum. Another member may have the rest of a transaction.
        let is_synced =
            |ballot: &Ballot, is_received| ballot.supports(&claim) && (is_received || view.voters.is_some());
        self.is_chosen |= self.ballot.is_eligible
            && (is_late || view.links.iter().all(|link| link.ballot.supports(&claim) && link.is_received))
            && (self.mode == PrimaryMode::Any
                || self.is_majority(view, |ballot, is_received| ballot.is_settled && is_synced(ballot, is_received)));
        if claim.is_elected() || self.is_chosen && matches!(view.mandate, Mandate::Serving { .. }) {
            let has_majority = self.is_majority(view, |ballot, _| ballot.supports(&claim));
            claim.level = if has_majority { Level::Majority } else { Level::Minority };
        }
        let mut followed = view.links.iter().filter_map(|link| link.ballot.follows.as_ref());
        let is_deposed = followed.any(|other| *other > claim && other.name != self.name)
            || view.mandate == Mandate::Lost
            || claim.level == Level::Minority && self.mode == PrimaryMode::Majority
            || claim.level == Level::Candidate && !self.ballot.is_eligible;
        let is_elected = claim.is_elected();
        self.ballot.follows = Some(claim);
        if is_deposed { Some(Withdrawal::Deposed) } else { is_elected.then(|| self.hand_over(view, is_late)).flatten() }
    }

    /// Rule 6.
    fn hand_over(&mut self, view: &View, is_late: bool) -> Option<Withdrawal> {
        if !self.is_frozen {
            let has_successor = view.links.iter().any(|link| link.ballot.is_eligible);
            self.is_frozen = view.is_resigning || !view.is_ready && has_successor;
            if self.is_frozen {
                self.waits_since = view.uptime;
            }
            return None;
        }
        self.ballot.offered.get_or_insert_with(|| view.stored.clone());
        let claim = self.ballot.follows.as_ref()?;
        if view.mandate != (Mandate::Serving { holds_replies: true })
            && view.links.iter().all(|link| link.ballot.supports(claim) && link.ballot.has_received)
        {
            return Some(if view.links.is_empty() { Withdrawal::Unconfirmed } else { Withdrawal::HandedOver });
        }
        is_late.then_some(Withdrawal::Unconfirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ballot::{Standing, VoterSet};

    /// Three members that exchange their ballots instantly, and store each other's changes unless `lags` is set.
    struct Trio {
        nodes: [Election; 3],
        views: [View; 3],
        cut: Vec<(usize, usize)>,
        lags: bool,
    }

    fn node(at: usize) -> Election {
        Election::new(format!("n{at}").into(), PrimaryMode::Majority, None)
    }

    impl Trio {
        fn new() -> Self {
            let view = View {
                majority: 2,
                mandate: Mandate::Serving { holds_replies: false },
                is_ready: true,
                uptime: Duration::from_mins(1),
                ..View::default()
            };
            let views = [view.clone(), view.clone(), view];
            Self { nodes: [0, 1, 2].map(node), views, cut: Vec::new(), lags: false }
        }

        /// Returns the nodes that execute afterwards, and the withdrawals.
        fn run(&mut self, seconds: u64) -> (Vec<usize>, Vec<Withdrawal>) {
            let mut withdrawals = Vec::new();
            for at in (0..3).cycle().take(30 * seconds as usize) {
                let others =
                    (0..3).filter(|other| *other != at && !self.cut.contains(&(at.min(*other), at.max(*other))));
                let stores = |offered: &Frontiers| offered.iter().all(|row| self.views[at].stored.contains(row));
                let link = |Election { name, ballot, .. }: &Election| Link {
                    name: Arc::clone(name),
                    is_received: ballot.offered.as_ref().is_some_and(stores) && !self.lags,
                    ballot: ballot.clone().into(),
                };
                self.views[at].links = others.map(|other| link(&self.nodes[other])).collect();
                self.views[at].uptime += Duration::from_millis(100);
                withdrawals.extend(self.nodes[at].step(&self.views[at]));
            }
            ((0..3).filter(|at| self.nodes[*at].term().is_some()).collect(), withdrawals)
        }
    }

    #[test]
    fn a_candidate_serves_only_when_it_stores_the_changes_of_its_followers() {
        let mut trio = Trio { lags: true, ..Trio::new() };
        assert!(trio.run(20).0.is_empty());
        trio.lags = false;
        assert_eq!(trio.run(1).0, [0]);
    }

    #[test]
    fn a_primary_withdraws_permanently_once_its_changes_are_replicated() {
        let mut trio = Trio::new();
        assert_eq!(trio.run(1).0, [0]);
        (trio.lags, trio.views[0].is_ready) = (true, false);
        assert_eq!(trio.run(4), (vec![], vec![]));
        trio.lags = false;
        assert_eq!(trio.run(1), (vec![1], vec![Withdrawal::HandedOver]));
        trio.views[0].is_ready = true;
        assert_eq!(trio.run(20), (vec![1], vec![]));
        (trio.lags, trio.views[1].is_ready) = (true, false);
        assert_eq!(trio.run(6).1, [Withdrawal::Unconfirmed]);
    }

    #[test]
    fn after_a_torn_transfer_the_latest_confirmation_wins() {
        for (is_incomplete, successor) in [(false, 1), (true, 2)] {
            let mut trio = Trio::new();
            assert_eq!(trio.run(1).0, [0]);
            let set: VoterSet = trio.nodes.iter().map(|node| (Arc::clone(&node.name), 1)).collect();
            for at in 0..3 {
                let confirmed = Some((1, at as u64));
                trio.nodes[at].ballot.standing =
                    Some(Standing { storage: 1, is_incomplete, confirmed, ..Standing::default() });
                trio.views[at].voters = Some(Arc::new(Voters { rank: (1, 1), old: set.clone(), new: set.clone() }));
            }
            trio.cut = vec![(0, 1), (0, 2)];
            assert_eq!(trio.run(1).0, [successor]);
        }
    }

    #[test]
    fn one_broken_link_changes_nothing_and_an_isolated_primary_withdraws() {
        let mut trio = Trio::new();
        trio.run(1);
        trio.cut = vec![(0, 2)];
        assert_eq!(trio.run(20), (vec![0], vec![]));
        trio.cut.push((0, 1));
        assert_eq!(trio.run(1), (vec![1], vec![Withdrawal::Deposed]));
    }

    #[test]
    fn a_restarted_neighbour_waits_out_the_lease_of_its_previous_process() {
        let mut trio = Trio::new();
        trio.run(1);
        (trio.nodes[1], trio.views[1].uptime) = (node(1), Duration::ZERO);
        trio.cut = vec![(0, 1), (0, 2)];
        assert!(trio.run(4).0.is_empty());
        assert_eq!(trio.run(2).0, [1]);
    }

    #[test]
    fn nobody_waits_for_an_offered_change_that_was_rolled_back() {
        // The follower's row keeps an earlier change, or becomes empty.
        for durable in [vec![(7, 4)], vec![]] {
            let mut trio = Trio { cut: vec![(0, 2), (1, 2)], ..Trio::new() };
            (trio.views[0].stored, trio.views[1].stored) = (durable.clone(), vec![(7, 5)]);
            assert!(trio.run(20).0.is_empty());
            trio.views[1].stored.clone_from(&durable);
            assert_eq!(trio.run(1).0, [0]);

            trio.views[0].stored.push((8, 1));
            trio.views[0].is_resigning = true;
            assert_eq!(trio.run(1), (vec![], vec![]));
            (trio.views[0].stored, trio.views[0].is_ready) = (durable, false);
            assert_eq!(trio.run(1).1, [Withdrawal::HandedOver]);
        }
    }
}
