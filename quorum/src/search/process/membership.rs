//! Joining, catching up and leaving: a small model of what the peer manager and the replica task do.

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, ServiceApi as _};
use rumormill_sim::Micros;

use super::{Process, subject};
use crate::LeaveRequest;
use crate::search::assertions::Subject;
use crate::search::network::Payload;
use crate::search::outside::Outside;
use crate::search::setup::{NAMES, SEATS, SECOND, Seat, seat_of};

/// How long a node waits for connections to all members, and for any connection.
const CONNECT_TIMEOUT_US: Micros = 3 * SECOND;
const ISOLATION_TIMEOUT_US: Micros = 30 * SECOND;
const LEAVE_APPROVAL_TIMEOUT_US: Micros = 4 * SECOND;

#[derive(Clone, Copy)]
pub(super) enum CatchUp {
    /// A newcomer has no earlier copy of the cluster's data.
    Behind {
        since_us: Micros,
        is_newcomer: bool,
    },
    Done,
}

impl CatchUp {
    pub(super) fn after_start(now_us: Micros) -> Self {
        Self::Behind { since_us: now_us, is_newcomer: false }
    }

    pub(super) fn after_join(now_us: Micros) -> Self {
        Self::Behind { since_us: now_us, is_newcomer: true }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leaving {
    No,
    Requested { at_us: Micros, is_answered: bool },
    Approved,
}

impl Leaving {
    pub(super) fn request(self, now_us: Micros) -> LeaveRequest {
        match self {
            Self::Requested { at_us, .. } if now_us >= at_us + LEAVE_APPROVAL_TIMEOUT_US => LeaveRequest::Absent,
            Self::Requested { is_answered: false, .. } => LeaveRequest::New,
            Self::Requested { is_answered: true, .. } => LeaveRequest::Waiting,
            Self::No | Self::Approved => LeaveRequest::Absent,
        }
    }
}

/// The step of a readmission that is waiting for the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readmission {
    Removing,
    Admitting,
}

impl Process {
    /// Returns whether the node has the data of the connected members, and those are enough.
    pub(super) fn update_catch_up(&mut self, outside: &Outside) -> bool {
        let CatchUp::Behind { since_us, is_newcomer } = self.catch_up else { return true };
        let (member, now) = (self.member(), self.now(outside));
        let others = || member.members().map(seat_of).filter(|seat| *seat != self.seat);
        let connected = || others().filter(|seat| self.is_connected(*seat));

        let has_data_of = |seat: Seat| {
            let peer = member.index_of(NAMES[seat]).unwrap();
            member.standing(peer, now.at).agrees
                || member.has_caught_up_with(peer)
                || self.voter.is_ahead_of(NAMES[seat])
        };
        let waited_us = outside.now_us - since_us;
        let vouches = |seat: Seat| {
            let peer = &self.links[seat].metadata;
            peer.is_ready || (waited_us >= CONNECT_TIMEOUT_US && !(is_newcomer && peer.is_catching_up))
        };
        let has_witnesses = connected().count() == others().count() || connected().any(vouches);
        let gives_up = waited_us >= ISOLATION_TIMEOUT_US && !is_newcomer;

        let is_done = connected().all(has_data_of) && (has_witnesses || gives_up);
        if is_done {
            self.catch_up = CatchUp::Done;
        }
        is_done
    }

    /// Repeats the requests that are due. Call it on each tick.
    pub(super) fn tend_membership(&mut self, outside: &mut Outside) {
        let now = self.now(outside);
        let is_retired = self.member().replica().is_retired();
        let seeds: Vec<_> = (0..SEATS).filter(|seat| self.links[*seat].metadata.admits_nodes).collect();
        if self.is_alone() && !self.is_origin && !is_retired && !seeds.is_empty() {
            let seed = outside.dice.pick(&seeds);
            self.send(seed, Payload::Join { incarnation: self.member().incarnation() }, outside);
        }

        // Most members only talk to their relay, and catching up needs the digest of each.
        if self.replica.is_catching_up {
            let member = self.member_mut();
            for peer in Vec::from_iter(member.member_indices()) {
                member.copy_now_to(peer);
            }
        }

        // A full disk can reject the leave, and a discard forgets it.
        if self.leaving == Leaving::Approved && !is_retired && !self.voter.is_refetching() {
            let _ = self.member_mut().leave(now);
        }
    }

    /// A member that asks to join in a later incarnation has lost its data, and is removed first. A node that is not
    /// admitted asks again.
    pub(super) fn admit(&mut self, peer: Seat, incarnation: u64, now: Now) {
        let is_member = self.replica.members.contains(NAMES[peer]);
        let member = self.node.member_mut().unwrap();
        let known = member.index_of(NAMES[peer]).and_then(|node| member.standing(node, now.at).session);
        if !is_member || known.is_none_or(|known| known >= incarnation) {
            let _ = member.add_incarnation(now, NAMES[peer], incarnation);
        } else if !self.readmissions.contains_key(&peer) && member.expel(now, NAMES[peer]).is_ok() {
            self.readmissions.insert(peer, Readmission::Removing);
        }
    }

    pub(super) fn continue_readmissions(&mut self, now: Now) {
        let member = self.node.member_mut().unwrap();
        if self.is_disk_full {
            self.readmissions.clear();
        }
        for (peer, mut step) in std::mem::take(&mut self.readmissions) {
            let is_member = |member: &Member<Heap>| member.members().any(|name| name == NAMES[peer]);
            if step == Readmission::Removing && !is_member(member) {
                let Ok(()) = member.add_member(now, NAMES[peer]) else { continue };
                step = Readmission::Admitting;
            }

            if step == Readmission::Admitting && is_member(member) {
                // This notifies the peer. The relay alone may not reach its entry before the next request removes it.
                let _ = member.add_member(now, NAMES[peer]);
            } else {
                self.readmissions.insert(peer, step);
            }
        }
    }

    /// As `ctl remove`. Returns whether the core has accepted it.
    pub(in crate::search) fn remove(&mut self, peer: Seat, outside: &Outside) -> bool {
        let now = self.now(outside);
        self.voter.note_removal(NAMES[peer], now.at);
        self.member_mut().expel(now, NAMES[peer]).is_ok()
    }

    pub(in crate::search) fn request_leave(&mut self, outside: &Outside) {
        let is_voter = self.voter.record.voters.names().any(|name| **name == *NAMES[self.seat]);
        self.leaving =
            if is_voter { Leaving::Requested { at_us: outside.now_us, is_answered: false } } else { Leaving::Approved };
    }

    /// Whether the node is leaving, or waits for the approval.
    pub(in crate::search) fn is_leaving(&self, now_us: Micros) -> bool {
        self.leaving == Leaving::Approved
            || self.leaving.request(now_us) != LeaveRequest::Absent
            || self.member().replica().is_retired()
    }

    pub(in crate::search) fn has_left(&self) -> bool {
        self.member().replica().is_retired() && self.is_alone()
    }

    pub(super) fn handle_verdict(&mut self, verdict: Result<(), String>, outside: &mut Outside) {
        let Leaving::Requested { at_us, is_answered } = self.leaving else { return };
        if let Err(why) = verdict {
            if !is_answered && let Some((cause, _)) = why.split_once(" (") {
                outside.note(self.seat, format_args!("may not leave yet: {cause}"));
            }
            self.leaving = Leaving::Requested { at_us, is_answered: true };
            return;
        }

        outside.note(self.seat, "may leave");
        self.leaving = Leaving::Approved;
        self.next_tick_us = outside.now_us;

        // A message of a node that has crashed can still be on its way.
        let (now, alive_us, late_us) = (self.now(outside), outside.alive_us, outside.network.latest_delay_us());
        let checked = outside.assertions.check_leave(subject!(self, now), |seat| alive_us[seat] + late_us >= at_us);
        outside.heed(self.seat, checked);
    }
}
