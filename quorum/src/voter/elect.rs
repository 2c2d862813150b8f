//! One step of the election: feeds [`crate::election`] with the peers' ballots, and applies the result.
//!
//! Every node takes part, because every member's vote counts. It sets no timer until it has the option, or sees a claim
//! or voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _};

use super::departure::Departure;
use super::electorate::{Advice, Ballots, Electorate};
use super::suspension::{RESUME_DELAY, Watchdog};
use super::{Config, Event, Role, Voter};
use crate::ballot::{Ballot, Endpoint, Frontiers, PrimaryMode};
use crate::election::{Election, Link, Mandate, View, WAIT_TIMEOUT, Withdrawal};
use crate::leader::Leader;
use crate::roster::{FullDisks, Roster};
use crate::surroundings::{Phase, Readiness, Surroundings};
use crate::time::InstantExt as _;
use crate::window::Window;
use crate::wire::{Body, Rows, frontiers, push, stores};

/// How long a primary that resigns can take to withdraw, if it was just suspended too.
pub const HAND_OVER_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_add(RESUME_DELAY);
const TICK: Duration = Duration::from_millis(250);
/// The tick while this node waits for changes, whose arrival does not change its surroundings.
const FAST_TICK: Duration = Duration::from_millis(10);
/// How often offered changes are sent. The relay would take up to a second.
const PUSH_INTERVAL: Duration = Duration::from_millis(50);
/// A node offers at most this many rows: those that have changed last.
const OFFERED_ROWS_MAX: usize = 256;

/// The member that executes Redis commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    pub name: Arc<str>,
    /// The term.
    pub since: u64,
    pub endpoint: Endpoint,
    /// See [`Ballot::serves_requests`].
    pub serves_requests: bool,
}

/// What keeps a node from confirming writes, so that it must not be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impediment {
    DiskStalled,
    /// The primary has not made the node a voter yet.
    NoVoter,
    /// The node cannot keep up with the primary.
    Behind,
}

/// The result of a step of the election.
#[derive(Clone, Debug)]
pub struct Report {
    /// For all peers.
    pub ballot: Ballot,
    /// The linked member that executes commands, which may be this node. A primary that is handing over does not.
    pub primary: Option<Primary>,
    /// Between two terms of this node, there is a report in which this is false.
    pub is_primary: bool,
    pub withdrawal: Option<Withdrawal>,
    pub impediment: Option<Impediment>,
    /// What an operator can do if no primary is elected.
    pub advice: Option<Advice>,
    /// The voters whose full disks leave no quorum. Empty if writes can be confirmed.
    pub full_disks: BTreeSet<Arc<str>>,
}

/// The state that only the election uses.
#[derive(Debug)]
pub(super) struct Elector {
    pub(super) election: Election,
    pub(super) electorate: Electorate,
    pub(super) departure: Departure,
    pub(super) ballots: Ballots,
    pub(super) watchdog: Watchdog,
    pub(super) is_primary: bool,
    started_at: Instant,
    /// An operator has moved the primary, so this node is not eligible until then, or until another one serves.
    stands_aside_until: Instant,
    next_push: Instant,
    next_step: Option<Instant>,
}

impl Elector {
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        Self {
            election: Election::new(Arc::clone(&config.name), config.mode, config.endpoint.clone()),
            electorate: Electorate::new(now),
            departure: Departure::Staying,
            ballots: Ballots::new(),
            watchdog: Watchdog::starting_at(now),
            is_primary: false,
            started_at: now,
            stands_aside_until: now,
            next_push: now,
            next_step: Some(now),
        }
    }

    /// Whether this node is about to receive or deliver offered changes.
    fn is_waiting(&self, now: Instant) -> bool {
        let Election { ballot, waits_since, .. } = &self.election;
        let Some(claim) = &ballot.follows else { return false };
        let is_handing_over = self.ballots.get(&claim.name).is_some_and(|primary| primary.offered.is_some());
        let is_recent = now.since(self.started_at) < *waits_since + WAIT_TIMEOUT;
        is_handing_over || (is_recent && (!claim.is_elected() || ballot.offered.is_some()))
    }

    /// Sends the changes that this node offers to the members that are missing them, if it is time to.
    fn push_offer(&mut self, me: &str, member: &mut Member<Heap>, now: Instant) {
        let ballot = &self.election.ballot;
        let Some(claim) = &ballot.follows else { return };
        if ballot.offered.is_none() || now < self.next_push {
            return;
        }
        self.next_push = now.after(PUSH_INTERVAL);

        // A follower offers its changes to its claimant, and a primary to all members.
        if *claim.name != *me {
            return push(member, &claim.name);
        }
        for (name, _) in self.ballots.iter().filter(|(_, ballot)| !ballot.has_received) {
            push(member, name);
        }
    }

    fn links(&self, member: &Member<Heap>) -> Vec<Link> {
        let link = |(name, ballot): (&Arc<str>, &Arc<Ballot>)| Link {
            name: Arc::clone(name),
            ballot: Arc::clone(ballot),
            is_received: ballot.offered.as_ref().is_some_and(|offered| stores(member, offered)),
        };
        self.ballots.iter().map(link).collect()
    }

    /// See [`Report::primary`].
    fn primary(&self) -> Option<Primary> {
        let own = &self.election.ballot;
        let claim = own.follows.as_ref().filter(|claim| claim.is_elected())?;
        let ballot = if self.is_primary {
            own
        } else {
            self.ballots.get(&claim.name).filter(|primary| primary.offered.is_none())?
        };
        let endpoint = ballot.endpoint.clone().unwrap_or_default();
        let serves_requests = ballot.serves_requests;
        Some(Primary { name: Arc::clone(&claim.name), since: claim.since, endpoint, serves_requests })
    }
}

/// The version vector, including this node's changes that are not durable yet. All members store the dormant rows.
fn stored(member: &Member<Heap>) -> Frontiers {
    let own_row = member.own_row().map(|row| row.hash);
    let others = frontiers(member, Rows::Awake).into_iter().filter(|(row, _)| Some(*row) != own_row);
    let own = own_row.map(|row| (row, member.latest_change())).filter(|(_, latest)| *latest > 0);
    own.into_iter().chain(others).take(OFFERED_ROWS_MAX).collect()
}

impl<R> Voter<R> {
    /// When [`Voter::handle_surroundings`] is due even if nothing has changed.
    pub fn election_due(&self) -> Option<Instant> {
        self.elector.next_step
    }

    /// Takes a step of the election. Call it when the surroundings or the [replica](Voter::set_replica) have changed,
    /// and at [`Voter::election_due`].
    pub fn handle_surroundings(&mut self, surroundings: Surroundings, member: &mut Member<Heap>, now: Now) {
        self.surroundings = surroundings;
        self.collect_ballots();
        self.release_promise();
        if !self.is_involved() {
            self.elector.next_step = None;
            return;
        }

        if self.elector.watchdog.resumes_at(now.at).is_none() {
            self.step_election(member, now);
        }

        let tick = if self.elector.is_waiting(now.at) { FAST_TICK } else { TICK };
        self.elector.next_step = Some(self.elector.watchdog.resumes_at(now.at).unwrap_or(now.at.after(tick)));
    }

    fn collect_ballots(&mut self) {
        let peers = self.surroundings.peers.iter();
        let linked = peers.filter(|(name, peer)| peer.is_linked && self.replica.members.contains(*name));
        let ballots = linked.filter_map(|(name, peer)| {
            let ballot = peer.ballot.as_ref()?;
            // A connection that replaces another one must not interrupt the vote.
            let ballot = if ballot.is_omitted { self.elector.ballots.get(name)? } else { ballot };
            Some((Arc::clone(name), Arc::clone(ballot)))
        });
        self.elector.ballots = ballots.collect();
    }

    /// Whether this node has the option, or sees a claim or voters.
    fn is_involved(&self) -> bool {
        let shows_election = |ballot: &Ballot| {
            ballot.follows.is_some() || ballot.standing.as_ref().is_some_and(|standing| standing.voters.family != 0)
        };
        self.config.mode != PrimaryMode::Off
            || self.has_voters()
            || shows_election(&self.elector.election.ballot)
            || self.elector.ballots.values().any(|ballot| shows_election(ballot))
    }

    /// Applies the rules once, and passes the result to the driver and to the terms.
    fn step_election(&mut self, member: &mut Member<Heap>, now: Now) {
        self.elector.election.ballot.leave = self.check_departure(member, now.at);
        self.elector.push_offer(&self.config.name, member, now.at);
        self.update_electorate(member, now.at);

        let is_claimant = self.elector.election.ballot.claim_of(&self.config.name).is_some();
        self.elector.watchdog =
            if is_claimant { self.elector.watchdog.renewed(now.at) } else { Watchdog::starting_at(now.at) };
        if !self.elector.watchdog.is_valid(now.at) {
            return;
        }

        let full_disks = self.full_disks();
        let view = self.view(&full_disks, member, now);
        let Elector { election, electorate, is_primary, .. } = &mut self.elector;
        election.ballot.standing = Some(electorate.standing.clone());
        election.ballot.is_unconfirmed = self.config.mode == PrimaryMode::Any;
        election.ballot.serves_requests =
            self.surroundings.serves_requests && self.config.mode == PrimaryMode::Majority;
        let withdrawal = election.step(&view);
        *is_primary = election.term().is_some() && view.mandate != Mandate::Pending;

        let report = self.report(withdrawal, &full_disks, now.at);
        if report.primary.as_ref().is_some_and(|primary| primary.name != self.config.name) {
            self.elector.stands_aside_until = now.at;
        }
        self.events.push_back(Event::Election(Box::new(report)));

        if self.confirms() {
            let roster = self.roster(view.links, full_disks);
            self.lead(self.elector.election.chosen_term(), roster, member, now);
        }
    }

    /// Whether this node, as the primary, has its writes confirmed.
    fn confirms(&self) -> bool {
        self.config.mode == PrimaryMode::Majority
    }

    pub(super) fn mandate(&self) -> Mandate {
        match &self.role {
            Role::Leader(leader) if leader.serves() => Mandate::Serving { holds_replies: leader.holds_replies() },
            Role::Leader(_) | Role::Follower => Mandate::Pending,
            Role::Deposed { .. } => Mandate::Lost,
        }
    }

    fn view(&self, full_disks: &FullDisks, member: &Member<Heap>, now: Now) -> View {
        let members = &self.replica.members;
        let links = self.elector.links(member);
        let is_ready = self.is_ready(full_disks, now.at);
        View {
            is_linked_to_all: links.len() + 1 >= members.len() && (members.len() > 1 || is_ready),
            voters: self.confirms().then(|| self.elector.electorate.standing.voters.or_founders(members)),
            mandate: if self.confirms() { self.mandate() } else { Mandate::Serving { holds_replies: false } },
            links,
            stored: stored(member),
            majority: self.surroundings.majority,
            is_ready,
            is_resigning: self.surroundings.phase == Phase::Resigning,
            uptime: now.at.since(self.elector.started_at),
            wall_us: now.wall_us.unwrap_or(0),
        }
    }

    /// Whether this node could serve as the primary.
    fn is_ready(&self, full_disks: &FullDisks, now: Instant) -> bool {
        if now < self.elector.stands_aside_until {
            return false;
        }
        let readiness = self.surroundings.readiness;
        if !self.confirms() {
            return readiness == Readiness::Ready;
        }

        // No successor could write either, and a node with a full disk can serve reads.
        let is_excused = readiness == Readiness::DiskFull && full_disks.block_writes;
        (readiness == Readiness::Ready || is_excused) && !self.is_disk_stalled(now) && !self.awaits_cluster()
    }

    fn report(&self, withdrawal: Option<Withdrawal>, full_disks: &FullDisks, now: Instant) -> Report {
        let primary = self.elector.primary();

        // A full node has its own rules for readiness.
        let is_behind = self.follower.is_behind && !self.replica.is_full;
        let impediment = if self.confirms() && self.is_disk_stalled(now) {
            Some(Impediment::DiskStalled)
        } else if self.confirms() && self.elector.electorate.awaits_admission.is_some() {
            Some(Impediment::NoVoter)
        } else if is_behind && primary.is_some() {
            Some(Impediment::Behind)
        } else {
            None
        };

        let is_blocked = self.confirms() && full_disks.block_writes;
        Report {
            ballot: self.elector.election.ballot.clone(),
            primary,
            is_primary: self.elector.is_primary,
            withdrawal,
            impediment,
            advice: if self.confirms() { self.advice() } else { None },
            full_disks: if is_blocked { full_disks.names.clone() } else { BTreeSet::new() },
        }
    }

    fn roster(&self, links: Vec<Link>, full_disks: FullDisks) -> Roster {
        let claim = self.elector.election.ballot.follows.as_ref();
        let followers = links.into_iter().filter(|link| claim.is_some_and(|claim| link.ballot.supports(claim)));
        Roster {
            members: Arc::clone(&self.replica.members),
            departed: Arc::clone(&self.surroundings.departed),
            followers: followers.map(|link| link.name).chain([Arc::clone(&self.config.name)]).collect(),
            is_transient: self.elector.electorate.is_transient.clone(),
            full_disks,
            with_disks: self.members_with_disks(),
            sync_us: self.slowest_sync_us(),
        }
    }

    /// Asks the primary to hand its role over. The request can be lost, and has no effect without a successor.
    pub fn request_failover(&mut self, member: &mut Member<Heap>, now: Instant) {
        if let Some(Primary { name, since, .. }) = self.elector.primary() {
            self.deliver(name, Body::StepAside { term: since }, member, now);
        }
    }

    /// A late request must not end a later term.
    pub(super) fn step_aside(&mut self, term: u64, now: Instant) {
        if self.elector.election.term().is_some_and(|claim| claim.since == term) {
            self.elector.stands_aside_until = now.after(2 * HAND_OVER_TIMEOUT);
            self.elector.next_step = Some(now);
        }
    }

    /// Sets the term that this node leads.
    fn lead(&mut self, term: Option<u64>, roster: Roster, member: &mut Member<Heap>, now: Now) {
        if self.role.term() != term {
            // The previous term's floor has widened the limit on how far the clock may be ahead of the wall clock.
            // Without this call, the configured limit would not apply again. The next term sets its own floor.
            member.raise_clock(now, None);

            self.role = match term {
                Some(term) => {
                    let window = Window::new(self.config.value_bytes_max);
                    Role::Leader(Box::new(Leader::new(term, window, &mut self.random, now.at.as_micros())))
                }
                None => Role::Follower,
            };
        }

        if let Role::Leader(leader) = &mut self.role {
            leader.set_roster(roster);
        }
    }
}
