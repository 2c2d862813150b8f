//! Translates the node's status into the input of the election, and its result back.

use std::sync::Arc;

use rumormill_quorum::ballot::PrimaryMode;
use rumormill_quorum::{Advice, Impediment, LeaveRequest, Peer, Readiness, Report, Surroundings, Withdrawal};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;
use crate::counts::{Count, Counts};
use crate::status::{AWAITS_SECOND_MEMBER, ElectionStatus, NotReady, PeerStatus, Phase, ProcessStatus, Status};

fn describe_impediment(impediment: Impediment) -> &'static str {
    match impediment {
        Impediment::DiskStalled => "a write to the data directory has not completed within 4 s; check the disk",
        Impediment::NoVoter => "the Redis primary has not made this node a voter yet",
        Impediment::Behind => "this node is more than 5 s behind the Redis primary; check its network and CPU",
    }
}

fn describe_advice(advice: Advice) -> String {
    match advice {
        Advice::AwaitsSecondMember => AWAITS_SECOND_MEMBER.into(),
        Advice::SilentSeeds => "an address of --join does not answer, and may have the cluster's data; start that node, or correct the list".into(),
        Advice::UnreachableVoters(names) => format!(
            "it does not reach the voters {}. If they are permanently gone, run `rumormill-net ctl remove NAME` for \
             each; the latest writes may then be missing",
            names.join(", ")
        ),
    }
}

/// See the [module](self).
pub(super) struct Election {
    status: Status,
    process: watch::Sender<ProcessStatus>,
    peer_changes: watch::Receiver<PeerStatus>,
    process_changes: watch::Receiver<ProcessStatus>,
    counts: Arc<Counts>,
    expected_members: usize,
    /// Ends the current term of this node.
    term: Option<watch::Sender<bool>>,
    /// The latest warning about the primary.
    warning: Option<String>,
}

/// A node that stops has no term.
impl Drop for Election {
    fn drop(&mut self) {
        self.end_term();
    }
}

impl Election {
    pub(super) fn new(config: &Config, status: &Status, process: watch::Sender<ProcessStatus>) -> Self {
        if config.primary_mode == PrimaryMode::Majority {
            let impediment = describe_impediment(Impediment::NoVoter);
            process.send_modify(|process| process.election.impediment = Some(impediment));
        }

        Self {
            status: status.clone(),
            process,
            peer_changes: status.watch_peers(),
            process_changes: status.watch_process(),
            counts: Arc::clone(&config.counts),
            expected_members: config.expected_members,
            term: None,
            warning: None,
        }
    }

    /// Waits for a change of the peers or of the process, which includes this node's own ballot. Cancelling the call
    /// loses nothing.
    pub(super) async fn status_changed(&mut self) {
        tokio::select! {
            biased;
            // The peer manager may have exited.
            Ok(()) = self.peer_changes.changed() => {}
            // This cannot fail while `self.process` exists.
            _ = self.process_changes.changed() => {}
        }
    }

    pub(super) fn surroundings(&self, is_disk_short: bool) -> Surroundings {
        let status = &self.status;

        // A join changes several of these fields at once, and the readiness after them. So they are read in one step,
        // and first.
        let known = status.peers().clone();
        let peers = known.peers.iter().map(|(name, peer)| {
            let metadata = peer.metadata.as_ref();
            let peer = Peer {
                is_connected: peer.is_connected,
                is_linked: known.is_linked(name),
                is_ready: peer.is_ready(),
                is_full: metadata.is_some_and(|metadata| metadata.is_full),
                ballot: metadata.and_then(|metadata| metadata.ballot.clone()),
            };
            (Arc::clone(name), peer)
        });

        Surroundings {
            peers: peers.collect(),
            departed: Arc::clone(&known.departed),
            majority: status.majority(self.expected_members),
            readiness: self.readiness(),
            phase: self.phase(),
            leave: self.leave_request(),
            is_disk_short,
            has_joined: status.joined().is_ok(),
            is_joining: known.joining.is_some(),
            is_seeking_cluster: known.is_seeking_cluster,
            awaits_second_member: known.awaits_second_member,
            silent_seeds: known.silent_seeds,
            serves_requests: status.role.requests.get().is_some(),
        }
    }

    fn readiness(&self) -> Readiness {
        let is_ready = |readiness: &Result<(), NotReady>| matches!(readiness, Ok(()) | Err(NotReady::NotVoting(_)));
        match self.status.readiness() {
            Err(NotReady::DiskFull) if is_ready(&self.status.readiness_if_healthy()) => Readiness::DiskFull,
            readiness if is_ready(&readiness) => Readiness::Ready,
            _ => Readiness::NotReady,
        }
    }

    fn phase(&self) -> rumormill_quorum::Phase {
        let process = self.status.process();
        match process.phase {
            _ if process.election.is_resigning => rumormill_quorum::Phase::Resigning,
            Phase::Serving => rumormill_quorum::Phase::Serving,
            Phase::Draining | Phase::Stopping => rumormill_quorum::Phase::Draining,
        }
    }

    fn leave_request(&self) -> LeaveRequest {
        let verdict = &self.status.role.leave;
        if verdict.is_closed() {
            LeaveRequest::Absent
        } else if verdict.borrow().is_none() {
            LeaveRequest::New
        } else {
            LeaveRequest::Waiting
        }
    }

    fn end_term(&mut self) {
        if let Some(term) = self.term.take() {
            term.send_replace(true);
        }
    }

    /// Passes the result of a step to the peers and the front ends.
    pub(super) fn publish(&mut self, report: Report) {
        if !report.is_primary {
            self.end_term();
        } else if self.term.is_none() {
            self.term = Some(watch::Sender::new(false));
            self.counts.one(Count::PrimaryElected);
        }
        if let Some(withdrawal) = report.withdrawal {
            self.count_withdrawal(withdrawal);
        }

        // The first node of every cluster waits for a second one.
        let is_usual = matches!(report.advice, Some(Advice::AwaitsSecondMember));
        let mut warning = None;
        self.process.send_if_modified(|ProcessStatus { election, .. }| {
            let has_changed = self.update(election, report);
            let is_explained = election.is_vacant() && election.advice.is_some() && !is_usual;
            warning = if is_explained { Some(election.describe_vacancy()) } else { election.full_disks.clone() };
            has_changed
        });

        if warning != self.warning
            && let Some(warning) = &warning
        {
            tracing::warn!("{warning}");
        }
        self.warning = warning;
    }

    fn count_withdrawal(&self, withdrawal: Withdrawal) {
        self.counts.one(match withdrawal {
            Withdrawal::HandedOver => Count::PrimaryHandedOver,
            Withdrawal::Unconfirmed => Count::PrimaryUnconfirmed,
            Withdrawal::Deposed => Count::PrimaryDeposed,
        });

        let has_peers = self.status.replica().members.len() > 1;
        let has_written = self.status.role.mode != PrimaryMode::Majority && self.counts.get(Count::RedisWrite) > 0;
        if withdrawal != Withdrawal::HandedOver && has_peers && has_written {
            tracing::warn!(
                "this node has stopped being the Redis primary without a complete hand-over; the next primary may be \
                 missing acknowledged writes until they merge"
            );
        }
    }

    /// Returns whether the subscribers of the status have to wake up. The advice and the full disks wake none.
    fn update(&self, status: &mut ElectionStatus, report: Report) -> bool {
        let Report { ballot, primary, impediment, advice, full_disks, .. } = report;
        status.advice = advice.map(describe_advice);
        status.full_disks = (!full_disks.is_empty()).then(|| {
            let names = Vec::from_iter(full_disks).join(", ");
            format!("no majority can store Redis writes, because the disk is full on {names}; free some space there")
        });

        let has_new_primary = status.primary.as_ref().ok() != primary.as_ref();
        if has_new_primary {
            match (&status.primary, &primary) {
                (_, Some(primary)) => tracing::info!("the Redis primary is {}", primary.name),
                (Ok(previous), None) => tracing::info!("{} is no longer the Redis primary", previous.name),
                (Err(_), None) => {}
            }
            self.counts.add(Count::PrimaryLost, status.primary.is_ok().into());
            self.counts.add(Count::PrimaryFound, primary.is_some().into());
            if primary.is_some() {
                status.last_primary.clone_from(&primary);
            }
            status.primary = primary.ok_or_else(Instant::now);
            status.term_ended = self.term.as_ref().map(watch::Sender::subscribe);
        }

        let has_new_ballot = *status.ballot != ballot;
        if has_new_ballot {
            status.ballot = Arc::new(ballot);
        }

        let impediment = impediment.map(describe_impediment);
        let has_new_impediment = status.impediment != impediment;
        status.impediment = impediment;
        has_new_primary || has_new_ballot || has_new_impediment
    }
}
