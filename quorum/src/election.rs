//! The rules of the election. `docs/internals/service.md` lists them under the same numbers.
//! [`Rule`] states the safety rules, which have names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ballot::{Ballot, Claim, Endpoint, Frontiers, Level, PrimaryMode, Voters};

use crate::rule::Rule;

/// How long a candidate or a primary that hands over waits for all linked members.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this uptime, the failure detectors of all members have dropped the previous process.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// With `any`, this uptime replaces the majority.
const ALONE_TIME: Duration = Duration::from_secs(10);

/// The progress of this node in the term that it leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mandate {
    /// The node leads no term, or has not taken over yet.
    #[default]
    Pending,
    Serving {
        /// Some replies are waiting for their confirmation.
        holds_replies: bool,
    },
    /// The term has ended, and the election has yet to withdraw the claim.
    Lost,
}

/// A linked member that votes.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) name: Arc<str>,
    pub(crate) ballot: Arc<Ballot>,
    /// This node stores everything that the member has offered.
    pub(crate) is_received: bool,
}

/// The part of a [`Link`] that is counted. This node has one too.
struct Participant<'a> {
    name: &'a str,
    ballot: &'a Ballot,
    is_received: bool,
}

/// What a node knows in one step.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) links: Vec<Link>,
    pub(crate) stored: Frontiers,
    pub(crate) majority: usize,
    /// If writes are confirmed, these replace the majority.
    pub(crate) voters: Option<Arc<Voters>>,
    pub(crate) mandate: Mandate,
    pub(crate) is_ready: bool,
    pub(crate) is_resigning: bool,
    pub(crate) is_linked_to_all: bool,
    pub(crate) uptime: Duration,
    pub(crate) wall_us: u64,
}

impl View {
    fn ballots(&self) -> impl Iterator<Item = &Ballot> {
        self.links.iter().map(|link| &*link.ballot)
    }
}

/// Why a primary has withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    HandedOver,
    /// The hand-over has timed out, or no member was linked.
    Unconfirmed,
    Deposed,
}

/// How far this node's own claim has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node makes no claim, or too few members follow it.
    Unchosen,
    /// The claim has had enough followers to ask them for their votes, as after Raft's pre-vote.
    Chosen,
    /// The primary has stopped executing.
    HandingOver,
}

/// One node's state in the election.
#[derive(Debug)]
pub(crate) struct Election {
    name: Arc<str>,
    mode: PrimaryMode,
    pub(crate) ballot: Ballot,
    stage: Stage,
    /// The uptime at which the node began to follow its claim, or to hand over.
    pub(crate) waits_since: Duration,
    highest_term: u64,
}

impl Election {
    pub(crate) fn new(name: Arc<str>, mode: PrimaryMode, endpoint: Option<Endpoint>) -> Self {
        let ballot = Ballot { endpoint, ..Ballot::default() };
        Self { name, mode, ballot, stage: Stage::Unchosen, waits_since: Duration::ZERO, highest_term: 0 }
    }

    /// The claim under which this node may execute commands.
    pub(crate) fn term(&self) -> Option<&Claim> {
        self.ballot.claim_of(&self.name).filter(|claim| claim.is_elected() && self.stage == Stage::Chosen)
    }

    /// The term for which this node may collect votes and confirmations.
    pub(crate) fn chosen_term(&self) -> Option<u64> {
        let claim = self.ballot.claim_of(&self.name)?;
        (self.stage != Stage::Unchosen).then_some(claim.since)
    }

    /// Whether enough members satisfy `counts`, among the linked ones and this node.
    fn is_majority(&self, view: &View, counts: impl Fn(&Participant<'_>) -> bool) -> bool {
        let own = Participant { name: &self.name, ballot: &self.ballot, is_received: true };
        let linked = view.links.iter().map(|link| Participant {
            name: &link.name,
            ballot: &link.ballot,
            is_received: link.is_received,
        });
        let counted: BTreeMap<_, _> =
            linked.chain([own]).filter(counts).map(|member| (member.name, member.ballot)).collect();

        match &view.voters {
            Some(voters) => voters.has_quorum(|name| counted.contains_key(name), |name| counted.get(name)?.storage()),
            None => counted.len() >= view.majority,
        }
    }

    /// If a member is torn or full, only the one with the latest confirmation is sure to have all acknowledged writes.
    fn has_better_successor(&self, view: &View) -> bool {
        let is_incomplete = |ballot: &Ballot| ballot.standing.as_ref().is_some_and(|standing| standing.is_incomplete);
        let rank = |ballot: &Ballot| {
            ballot.standing.as_ref().map(|standing| (standing.confirmed_round(), !standing.is_incomplete))
        };
        let is_better = |ballot: &Ballot| ballot.is_eligible && rank(ballot) > rank(&self.ballot);

        view.ballots().chain([&self.ballot]).any(is_incomplete) && view.ballots().any(is_better)
    }

    /// Applies the rules once.
    pub(crate) fn step(&mut self, view: &View) -> Option<Withdrawal> {
        self.retract_rolled_back(view);
        for ballot in view.ballots().chain([&self.ballot]) {
            let claimed = ballot.follows.as_ref().map_or(0, |claim| claim.since);
            let voted = ballot.standing.as_ref().map_or(0, |standing| standing.term);
            self.highest_term = self.highest_term.max(claimed).max(voted);
        }
        self.ballot.is_eligible = self.is_eligible(view);
        self.ballot.is_settled |= view.is_linked_to_all || view.uptime >= SETTLE_TIME || !Rule::SettledVotes.is_on();

        let Some(claim) = self.ballot.claim_of(&self.name).cloned() else {
            self.follow(view);
            self.claim(view);
            return None;
        };

        let was_elected = claim.is_elected();
        let withdrawal = self.lead(claim, view)?;

        self.ballot.follows = None;
        self.ballot.offered = None;
        self.stage = Stage::Unchosen;
        was_elected.then_some(withdrawal)
    }

    /// Lowers the offer to what the node still stores. It included staged changes, and nobody can receive those that
    /// were rolled back.
    fn retract_rolled_back(&mut self, view: &View) {
        let Some(offered) = &mut self.ballot.offered else { return };
        let stored: BTreeMap<_, _> = view.stored.iter().copied().collect();
        *offered = offered.iter().filter_map(|(row, offer)| Some((*row, *offer.min(stored.get(row)?)))).collect();
    }

    /// Rule 1, eligibility.
    fn is_eligible(&self, view: &View) -> bool {
        if !view.is_ready {
            return false;
        }
        if view.voters.is_some() && self.stage == Stage::Unchosen && self.has_better_successor(view) {
            return false;
        }

        let reaches_majority = self.is_majority(view, |_| true);
        match self.mode {
            PrimaryMode::Off => false,
            PrimaryMode::Majority => reaches_majority,
            PrimaryMode::Any => reaches_majority || view.uptime >= ALONE_TIME,
        }
    }

    /// Rule 2: claims a new term, unless a linked member follows a claim, or is eligible and has a lower name.
    fn claim(&mut self, view: &View) {
        let has_priority =
            |link: &Link| link.ballot.follows.is_some() || (link.ballot.is_eligible && link.name < self.name);
        if !self.ballot.is_eligible || view.links.iter().any(has_priority) {
            return;
        }

        let earliest = if view.voters.is_some() { 0 } else { view.wall_us };
        let since = earliest.max(self.highest_term.saturating_add(1));
        self.ballot.follows = Some(Claim { level: Level::Candidate, since, name: Arc::clone(&self.name) });
        self.waits_since = view.uptime;
    }

    /// Rule 3: follows the best claim, but leaves the current one only for a claimant that already serves.
    fn follow(&mut self, view: &View) {
        let claims = || view.links.iter().filter_map(|link| Some((link.ballot.claim_of(&link.name)?, link)));
        let current = claims().find(|(claim, _)| self.ballot.supports(claim));
        let best = claims().max_by_key(|(claim, _)| *claim);
        let chosen = if best.is_some_and(|(claim, _)| claim.is_elected()) { best } else { current.or(best) };

        // A new claimant is offered this node's changes until it is elected.
        if chosen.is_some_and(|(claim, _)| !self.ballot.supports(claim)) {
            self.ballot.offered = Some(view.stored.clone());
            self.waits_since = view.uptime;
        }
        if chosen.is_none_or(|(claim, _)| claim.is_elected()) {
            self.ballot.offered = None;
        }

        self.ballot.has_received = chosen.is_some_and(|(_, claimant)| claimant.is_received);
        self.ballot.follows = chosen.map(|(claim, _)| claim.clone());
    }

    /// Advances this node's own claim. Returns the reason if the node has to withdraw it.
    fn lead(&mut self, mut claim: Claim, view: &View) -> Option<Withdrawal> {
        if self.stage == Stage::Unchosen && self.has_enough_followers(&claim, view) {
            self.stage = Stage::Chosen;
        }

        let has_taken_over = self.stage != Stage::Unchosen && matches!(view.mandate, Mandate::Serving { .. });
        if claim.is_elected() || has_taken_over {
            let has_majority = self.is_majority(view, |member| member.ballot.supports(&claim));
            claim.level = if has_majority { Level::Majority } else { Level::Minority };
        }

        let is_deposed = self.is_deposed(&claim, view);
        let is_elected = claim.is_elected();
        self.ballot.follows = Some(claim);
        if is_deposed {
            return Some(Withdrawal::Deposed);
        }
        if is_elected { self.hand_over(view) } else { None }
    }

    /// Whether the wait for all linked members is over.
    fn has_timed_out(&self, view: &View) -> bool {
        view.uptime >= self.waits_since + WAIT_TIMEOUT
    }

    /// Rule 4: whether a candidate may proceed.
    fn has_enough_followers(&self, claim: &Claim, view: &View) -> bool {
        let has_all = view.links.iter().all(|link| link.ballot.supports(claim) && link.is_received);
        // Any member may have the rest of a transaction.
        let awaits_members = !has_all && !self.has_timed_out(view);
        if !self.ballot.is_eligible || awaits_members {
            return false;
        }

        let counts = |member: &Participant<'_>| {
            // With voters, the take-over collects the changes of a quorum.
            let is_synced = member.is_received || view.voters.is_some();
            // Rule *Settled votes*.
            member.ballot.is_settled && member.ballot.supports(claim) && is_synced
        };
        self.mode == PrimaryMode::Any || self.is_majority(view, counts)
    }

    /// Rule 5: whether a claimant has to withdraw.
    fn is_deposed(&self, claim: &Claim, view: &View) -> bool {
        let mut followed = view.ballots().filter_map(|ballot| ballot.follows.as_ref());
        let is_outranked = followed.any(|other| other > claim && other.name != self.name);
        // Rule *Check quorum*.
        let has_lost_majority =
            claim.level == Level::Minority && self.mode == PrimaryMode::Majority && Rule::CheckQuorum.is_on();
        let is_ineligible_candidate = claim.level == Level::Candidate && !self.ballot.is_eligible;

        is_outranked || view.mandate == Mandate::Lost || has_lost_majority || is_ineligible_candidate
    }

    /// Rule 6: a primary that resigns or is not ready stops executing, and withdraws once the others store its writes.
    fn hand_over(&mut self, view: &View) -> Option<Withdrawal> {
        if self.stage != Stage::HandingOver {
            let has_successor = view.ballots().any(|ballot| ballot.is_eligible);
            if view.is_resigning || (!view.is_ready && has_successor) {
                self.stage = Stage::HandingOver;
                self.waits_since = view.uptime;
                // The gate closes in this step, so the offer has all commands of the term.
                self.ballot.offered = Some(view.stored.clone());
            }
            return None;
        }

        let claim = self.ballot.follows.as_ref()?;
        let holds_replies = view.mandate == Mandate::Serving { holds_replies: true };
        let is_delivered = view.ballots().all(|ballot| ballot.supports(claim) && ballot.has_received);
        if is_delivered && !holds_replies {
            return Some(if view.links.is_empty() { Withdrawal::Unconfirmed } else { Withdrawal::HandedOver });
        }
        self.has_timed_out(view).then_some(Withdrawal::Unconfirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ballot::{ConfirmedRound, Standing, VoterSet};

    /// Three members that exchange their ballots instantly, and store each other's changes unless `lags` is set.
    struct Trio {
        nodes: [Election; 3],
        views: [View; 3],
        /// The broken links, each with its lower end first.
        cut: Vec<(usize, usize)>,
        lags: bool,
    }

    /// The result of [`Trio::run`].
    #[derive(Debug, Default, PartialEq)]
    struct Outcome {
        /// The nodes that execute commands afterwards.
        serving: Vec<usize>,
        withdrawals: Vec<Withdrawal>,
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

        /// Lets the nodes take turns, each with ten steps per second.
        fn run(&mut self, seconds: u64) -> Outcome {
            let mut withdrawals = Vec::new();
            for _ in 0..10 * seconds {
                for at in 0..3 {
                    self.views[at].links = self.links_of(at);
                    self.views[at].uptime += Duration::from_millis(100);
                    let withdrawal = self.nodes[at].step(&self.views[at]);
                    withdrawals.extend(withdrawal);
                }
            }

            let serving = (0..3).filter(|at| self.nodes[*at].term().is_some()).collect();
            Outcome { serving, withdrawals }
        }

        fn links_of(&self, at: usize) -> Vec<Link> {
            let is_linked = |other: &usize| *other != at && !self.cut.contains(&(at.min(*other), at.max(*other)));
            let stores = |offered: &Frontiers| offered.iter().all(|row| self.views[at].stored.contains(row));
            let link = |Election { name, ballot, .. }: &Election| Link {
                name: Arc::clone(name),
                is_received: ballot.offered.as_ref().is_some_and(stores) && !self.lags,
                ballot: ballot.clone().into(),
            };
            (0..3).filter(is_linked).map(|other| link(&self.nodes[other])).collect()
        }
    }

    #[test]
    fn a_candidate_serves_only_when_it_stores_the_changes_of_its_followers() {
        let mut trio = Trio { lags: true, ..Trio::new() };
        assert!(trio.run(20).serving.is_empty());

        trio.lags = false;
        assert_eq!(trio.run(1).serving, [0]);
    }

    #[test]
    fn a_primary_withdraws_permanently_once_its_changes_are_replicated() {
        let mut trio = Trio::new();
        assert_eq!(trio.run(1).serving, [0]);

        // The primary stops executing, but keeps its claim while the others are missing its changes.
        trio.lags = true;
        trio.views[0].is_ready = false;
        assert_eq!(trio.run(WAIT_TIMEOUT.as_secs() - 1), Outcome::default());

        trio.lags = false;
        assert_eq!(trio.run(1), Outcome { serving: vec![1], withdrawals: vec![Withdrawal::HandedOver] });

        // It does not displace its successor.
        trio.views[0].is_ready = true;
        assert_eq!(trio.run(20), Outcome { serving: vec![1], withdrawals: vec![] });

        // A hand-over that cannot complete times out.
        trio.lags = true;
        trio.views[1].is_ready = false;
        assert_eq!(trio.run(WAIT_TIMEOUT.as_secs() + 1).withdrawals, [Withdrawal::Unconfirmed]);
    }

    #[test]
    fn after_a_torn_transfer_the_latest_confirmation_wins() {
        // Node 1 has the lower name, and node 2 has confirmed the latest round.
        for (is_incomplete, successor) in [(false, 1), (true, 2)] {
            let mut trio = Trio::new();
            assert_eq!(trio.run(1).serving, [0]);

            let set: VoterSet = trio.nodes.iter().map(|node| (Arc::clone(&node.name), 1)).collect();
            for at in 0..3 {
                let confirmed = Some(ConfirmedRound { term: 1, id: at as u64 }.into());
                trio.nodes[at].ballot.standing =
                    Some(Standing { storage: 1, is_incomplete, confirmed, ..Standing::default() });
                trio.views[at].voters =
                    Some(Arc::new(Voters { rank: (1, 1), old: set.clone(), new: set.clone(), family: 1 }));
            }

            trio.cut = vec![(0, 1), (0, 2)];
            assert_eq!(trio.run(1).serving, [successor]);
        }
    }

    #[test]
    fn one_broken_link_changes_nothing_and_an_isolated_primary_withdraws() {
        let mut trio = Trio::new();
        trio.run(1);

        trio.cut = vec![(0, 2)];
        assert_eq!(trio.run(20), Outcome { serving: vec![0], withdrawals: vec![] });

        trio.cut.push((0, 1));
        assert_eq!(trio.run(1), Outcome { serving: vec![1], withdrawals: vec![Withdrawal::Deposed] });
    }

    #[test]
    fn a_restarted_neighbour_waits_out_the_lease_of_its_previous_process() {
        let mut trio = Trio::new();
        trio.run(1);

        // Node 1 restarts, and its new process cannot reach the primary.
        trio.nodes[1] = node(1);
        trio.views[1].uptime = Duration::ZERO;
        trio.cut = vec![(0, 1), (0, 2)];

        assert!(trio.run(SETTLE_TIME.as_secs() - 1).serving.is_empty());
        assert_eq!(trio.run(2).serving, [1]);
    }

    #[test]
    fn nobody_waits_for_an_offered_change_that_was_rolled_back() {
        const FOLLOWERS_ROW: u64 = 7;
        const PRIMARYS_ROW: u64 = 8;

        // The follower's row keeps an earlier change, or becomes empty.
        for durable in [vec![(FOLLOWERS_ROW, 4)], vec![]] {
            // The candidate needs its only follower, which offers a staged change and then rolls it back.
            let mut trio = Trio { cut: vec![(0, 2), (1, 2)], ..Trio::new() };
            trio.views[0].stored.clone_from(&durable);
            trio.views[1].stored = vec![(FOLLOWERS_ROW, 5)];
            assert!(trio.run(20).serving.is_empty());
            trio.views[1].stored.clone_from(&durable);
            assert_eq!(trio.run(1).serving, [0]);

            // The same happens to the offer of a primary that hands over.
            trio.views[0].stored.push((PRIMARYS_ROW, 1));
            trio.views[0].is_resigning = true;
            assert_eq!(trio.run(1), Outcome::default());
            trio.views[0].stored = durable;
            trio.views[0].is_ready = false;
            assert_eq!(trio.run(1).withdrawals, [Withdrawal::HandedOver]);
        }
    }
}
