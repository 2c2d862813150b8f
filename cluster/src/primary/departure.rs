//! Decides whether a voter may leave the cluster (rule *Leaving*).
//!
//! The answers of a former member do not count, and a change of the voters needs a quorum of the old ones. The other
//! voters therefore have to be a quorum on their own. This module only approves a leave; the core carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::ServiceApi as _;
use rumormill_quorum::ballot::{Leave, Voters};
use tokio::time::Instant;

use super::electorate::Ballots;
use crate::handle::Handle;
use crate::quorum::push;
use crate::replica::Queue;
use crate::status::{Peer, Phase, Status};

/// A voter counts only if it responds this long after the request. By then, nodes that ask at the same time know of
/// each other.
const NOTICE_PERIOD: Duration = Duration::from_millis(200);
/// How long the requester may take to start an approved leave.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Departure {
    requested_at: Option<Instant>,
    approved_at: Option<Instant>,
}

impl Departure {
    /// Answers the callers of [`Status::approve_leave`], and returns what this node's ballot has to announce.
    pub(super) async fn step(&mut self, handle: &Handle, voters: &Voters, ballots: &Ballots) -> Option<Leave> {
        let status = handle.status();
        let verdict = &status.role.leave;
        if status.replica().is_retired || self.approved_at.is_some_and(|at| at.elapsed() < APPROVAL_TIMEOUT) {
            verdict.send_replace(Some(Ok(())));
            return Some(Leave::Approved);
        }
        let has_requester = !verdict.is_closed();
        if !has_requester {
            return None;
        }

        if verdict.borrow().is_none() {
            self.requested_at = Some(Instant::now());
        }
        let responsive = probe(handle, self.requested_at? + NOTICE_PERIOD).await;
        let result = check(status, voters, ballots, &responsive);
        self.approved_at = result.is_ok().then(Instant::now);
        verdict.send_replace(Some(result));
        Some(if self.approved_at.is_some() { Leave::Approved } else { Leave::Requested })
    }
}

/// Returns the members that were heard after `since`, and asks the others to respond. The failure detector would take
/// seconds to report a member that has just crashed.
async fn probe(handle: &Handle, since: Instant) -> BTreeSet<Arc<str>> {
    let names = Arc::clone(&handle.status().replica().members);
    let responsive = handle.run(Queue::Reads, move |member, _, now| {
        let has_responded = |name: &Arc<str>| {
            let node = member.index_of(name);
            let heard_ms = node.and_then(|node| member.standing(node, now.at).heard_ms);
            node == Some(member.me()) || heard_ms.is_some_and(|ms| Duration::from_millis(ms) < since.elapsed())
        };
        let (responsive, silent): (BTreeSet<_>, _) = names.iter().cloned().partition(has_responded);
        for name in &silent {
            push(member, name);
        }
        responsive
    });
    responsive.await.unwrap_or_default()
}

/// Checks that writes can be confirmed without this node. The error names the members at fault and the remedies.
fn check(status: &Status, voters: &Voters, ballots: &Ballots, responsive: &BTreeSet<Arc<str>>) -> Result<(), String> {
    let members = Arc::clone(&status.replica().members);
    let others: BTreeSet<_> = voters.names().chain(&*members).filter(|name| **name != status.name).collect();
    let obstacles: BTreeMap<&str, _> = others
        .into_iter()
        .filter_map(|name| Some((&**name, obstacle(name, status, voters, ballots, responsive.contains(name))?)))
        .collect();

    let remains = |name: &str| name != &*status.name && !obstacles.contains_key(name);
    let has_quorum = voters.has_quorum(remains, |_| None);
    // The last of two voters bootstraps again, which needs all members.
    if has_quorum || (voters.names().count() == 2 && obstacles.is_empty()) {
        return Ok(());
    }

    let causes: Vec<_> = obstacles.iter().map(|(name, why)| format!("{name} {why}")).collect();
    Err(if causes.is_empty() { "the voters are changing (retry shortly)".into() } else { causes.join("; ") })
}

/// Why a node cannot be relied on to confirm writes, with the remedy.
fn obstacle(name: &str, status: &Status, voters: &Voters, ballots: &Ballots, has_responded: bool) -> Option<String> {
    let broken = |cause: &str, remedy: &str| {
        Some(format!("{cause} ({remedy}, or drop it with `rumormill-net ctl remove {name}`)"))
    };
    let Some((ballot, standing)) = ballots.get(name).and_then(|ballot| Some((ballot, ballot.standing.as_ref()?)))
    else {
        return broken("is unreachable", "start it");
    };
    let peer = status.peers().peers.get(name).cloned();
    // A library member votes even if its application is not ready. So does a node that drains together with this one.
    let must_be_ready = ballot.endpoint.is_some() && status.process().phase == Phase::Serving;
    let is_spare = standing.is_transient == Some(true) && !voters.names().any(|voter| **voter == *name);
    let leaves_first = ballot.leave == Some(Leave::Approved) || (ballot.leave.is_some() && name < &*status.name);

    if leaves_first {
        Some("is leaving too (retry once it has left)".into())
    } else if standing.is_disk_full {
        broken("has a full disk", "free some space there")
    } else if peer.as_ref().and_then(|peer| peer.metadata.as_ref()).is_some_and(|metadata| metadata.is_full) {
        broken("has a full store", "delete keys or raise its capacity")
    } else if !has_responded {
        broken("does not respond", "restart it")
    } else if !voters.includes(name, standing.storage) && !is_spare {
        Some("is not a voter yet (retry once it is ready)".into())
    } else if must_be_ready && !peer.as_ref().is_some_and(Peer::is_ready) {
        broken("is not ready", "fix what its /ready reports")
    } else {
        None
    }
}
