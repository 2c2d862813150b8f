//! Decides whether a voter may leave the cluster (rule *Leaving*).
//!
//! The answers of a former member do not count, and a change of the voters needs a quorum of the old ones. The other
//! voters therefore have to be a quorum on their own. This module only approves a leave; the core carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, ServiceApi as _};

use super::{Event, Voter};
use crate::ballot::Leave;
use crate::rule::Rule;
use crate::surroundings::{LeaveRequest, Phase};
use crate::time::InstantExt as _;
use crate::wire::push;

/// A voter counts only if it responds this long after the request. By then, nodes that ask at the same time know of
/// each other.
const NOTICE_PERIOD: Duration = Duration::from_millis(200);
/// How long the requester may take to start an approved leave.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub(super) enum Departure {
    Staying,
    Requested { at: Instant },
    Approved { requested_at: Instant, at: Instant },
}

impl<R> Voter<R> {
    /// Answers a request to leave, and returns what this node's ballot has to announce.
    pub(super) fn check_departure(&mut self, member: &mut Member<Heap>, now: Instant) -> Option<Leave> {
        let departure = self.elector.departure;
        let is_approved = matches!(departure, Departure::Approved { at, .. } if now.since(at) < APPROVAL_TIMEOUT);
        if is_approved || member.replica().is_retired() {
            self.events.push_back(Event::Leave(Ok(())));
            return Some(Leave::Approved);
        }

        let requested_at = match (self.surroundings.leave, departure) {
            (LeaveRequest::Absent, _) => return None,
            (LeaveRequest::New, _) | (LeaveRequest::Waiting, Departure::Staying) => now,
            (LeaveRequest::Waiting, Departure::Requested { at } | Departure::Approved { requested_at: at, .. }) => at,
        };
        let responsive = self.probe(member, requested_at.after(NOTICE_PERIOD), now);
        let verdict = if Rule::Leaving.is_on() { self.check_remaining(&responsive) } else { Ok(()) };

        let (departure, leave) = match verdict {
            Ok(()) => (Departure::Approved { requested_at, at: now }, Leave::Approved),
            Err(_) => (Departure::Requested { at: requested_at }, Leave::Requested),
        };
        self.elector.departure = departure;
        self.events.push_back(Event::Leave(verdict));
        Some(leave)
    }

    /// Returns the members that were heard after `since`, and asks the others to respond. The failure detector would
    /// take seconds to report a member that has just crashed.
    fn probe(&self, member: &mut Member<Heap>, since: Instant, now: Instant) -> BTreeSet<Arc<str>> {
        let has_responded = |name: &Arc<str>| {
            let node = member.index_of(name);
            let heard_ms = node.and_then(|node| member.standing(node, now).heard_ms);
            node == Some(member.me()) || heard_ms.is_some_and(|ms| Duration::from_millis(ms) < now.since(since))
        };
        let (responsive, silent): (BTreeSet<_>, _) = self.replica.members.iter().cloned().partition(has_responded);
        for name in &silent {
            push(member, name);
        }
        responsive
    }

    /// Checks that writes can be confirmed without this node. The error names the members at fault and the remedies.
    fn check_remaining(&self, responsive: &BTreeSet<Arc<str>>) -> Result<(), String> {
        let (me, voters) = (&self.config.name, &self.elector.electorate.standing.voters);
        let others: BTreeSet<_> = voters.names().chain(&*self.replica.members).filter(|name| *name != me).collect();
        let obstacles: BTreeMap<&str, _> = others
            .into_iter()
            .filter_map(|name| Some((&**name, self.obstacle(name, responsive.contains(name))?)))
            .collect();

        let remains = |name: &str| name != &**me && !obstacles.contains_key(name);
        let has_quorum = voters.has_quorum(remains, |_| None);
        // The last of two voters bootstraps again, which needs all members.
        if has_quorum || (voters.names().count() == 2 && obstacles.is_empty()) {
            return Ok(());
        }

        let causes: Vec<_> = obstacles.iter().map(|(name, why)| format!("{name} {why}")).collect();
        Err(if causes.is_empty() { "the voters are changing (retry shortly)".into() } else { causes.join("; ") })
    }

    /// Why a node cannot be relied on to confirm writes, with the remedy.
    fn obstacle(&self, name: &str, has_responded: bool) -> Option<String> {
        let broken = |cause: &str, remedy: &str| {
            Some(format!("{cause} ({remedy}, or drop it with `rumormill-net ctl remove {name}`)"))
        };
        let ballot = self.elector.ballots.get(name);
        let Some((ballot, standing)) = ballot.and_then(|ballot| Some((ballot, ballot.standing.as_ref()?))) else {
            return broken("is unreachable", "start it");
        };

        let voters = &self.elector.electorate.standing.voters;
        let peer = self.surroundings.peers.get(name);
        // A library member votes even if its application is not ready. So does a node that drains together with this
        // one.
        let must_be_ready = ballot.endpoint.is_some() && self.surroundings.phase == Phase::Serving;
        let is_spare = standing.is_transient == Some(true) && !voters.names().any(|voter| **voter == *name);
        let leaves_first =
            ballot.leave == Some(Leave::Approved) || (ballot.leave.is_some() && name < &*self.config.name);

        if leaves_first {
            Some("is leaving too (retry once it has left)".into())
        } else if standing.is_disk_full {
            broken("has a full disk", "free some space there")
        } else if peer.is_some_and(|peer| peer.is_full) {
            broken("has a full store", "delete keys or raise its capacity")
        } else if !has_responded {
            broken("does not respond", "restart it")
        } else if !voters.includes(name, standing.storage) && !is_spare {
            Some("is not a voter yet (retry once it is ready)".into())
        } else if must_be_ready && !peer.is_some_and(|peer| peer.is_ready) {
            broken("is not ready", "fix what its /ready reports")
        } else {
            None
        }
    }
}
