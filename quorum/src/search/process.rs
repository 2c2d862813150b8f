//! A process with a real core and a real [`Voter`]. It drives them in the same order as the replica task does.

mod clients;
mod membership;
mod replacement;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, Now, ServiceApi as _};
use rumormill_sim::{Condition, Micros, Written};

use super::assertions::{Assertions, Subject, frontiers};
use super::directory::Directory;
use super::history::WriteId;
use super::network::{Frontiers, Metadata, Packet, Payload, Tail};
use super::outside::{Milestone, Outside};
use super::setup::{Clock, MS, NAMES, SEATS, SECOND, Seat, seat_of};
use crate::ballot::{PrimaryMode, Voters};
use crate::stamp::LineId;
use crate::{Config, Event, Peer, Phase, Readiness, ReplicaState, Report, Surroundings, Traffic, Transmit, Voter};
use clients::Uncommitted;
use membership::{CatchUp, Leaving, Readmission};

/// The period of housekeeping.
const TICK_US: Micros = 500 * MS;

/// A connection to a peer, as this process sees it.
#[derive(Clone, Default)]
pub(super) struct Link {
    /// `None` once it has closed.
    pub(super) connection: Option<u64>,
    pub(super) metadata: Metadata,
}

/// What the log has said about a process.
#[derive(Default, PartialEq)]
struct Logged {
    line: Option<LineId>,
    has_old_replica: bool,
    /// The term that the process leads, and whether it has taken over.
    led: Option<(u64, bool)>,
    voters: Arc<Voters>,
}

pub(super) struct Process {
    pub(super) seat: Seat,
    pub(super) started_us: Micros,
    clock: Clock,
    /// The incarnation of the latest core.
    incarnation: u64,
    node: Node<Heap>,
    /// The old replica of a diskless node, for as long as it counts.
    aside: Option<Node<Heap>>,
    pub(super) voter: Voter<WriteId>,

    /// `None` without a disk.
    pub(super) directory: Option<Directory>,
    /// What the batch in flight makes durable, at most.
    logging: Frontiers,
    is_disk_full: bool,
    /// The disk has rejected a batch, and is still full.
    is_disk_short: bool,

    pub(super) links: [Link; SEATS],
    pub(super) metadata: Metadata,
    replica: ReplicaState,
    pub(super) report: Option<Report>,
    has_new_status: bool,
    has_reached_all: bool,

    /// The node may be a cluster by itself. Any other one asks to join while it is alone.
    pub(super) is_origin: bool,
    catch_up: CatchUp,
    /// The wiped members that are being removed and admitted again.
    readmissions: BTreeMap<Seat, Readmission>,
    leaving: Leaving,
    pub(super) phase: Phase,
    /// The node has got its first line while it was empty, so it cannot have been without one and had data.
    pub(super) has_started_in_line: bool,

    /// The highest change of each row that the process had before its first round from the writer of that row.
    accepted_early: Frontiers,

    uncommitted: VecDeque<Uncommitted>,
    /// The latest term in which a command has read all keys.
    read_in: Option<LineId>,
    /// The end of the latest pause that has outlasted the limit of rule *Suspension*.
    pub(super) resumed_us: Option<Micros>,

    logged: Logged,
    next_tick_us: Micros,
    /// When the next step is due without an input.
    pub(super) wake_us: Micros,
}

/// Borrows only the fields that it needs.
macro_rules! subject {
    ($process:expr, $now:expr) => {
        Subject { seat: $process.seat, voter: &$process.voter, member: $process.node.member().unwrap(), now: $now }
    };
}
use subject;

/// Creates a cluster of one, and loads the log, which adds the other members.
fn build_core(seat: Seat, incarnation: u64, directory: Option<&mut Directory>, outside: &mut Outside) -> Node<Heap> {
    let (name, now) = (NAMES[seat], outside.setup.clocks[seat].read(outside.now_us));
    let mut node = Node::with_options(outside.setup.core_options(seat, incarnation, outside.dice.roll())).unwrap();
    let Some(directory) = directory else {
        node.join(name, [name], now).unwrap();
        return node;
    };

    let mut recovery = node.recover(name, [name]).unwrap();
    for (number, batch) in directory.log().batches() {
        recovery.read(number, batch).unwrap();
    }
    recovery.finish(now).unwrap();
    outside.assertions.note_logged(seat, frontiers(seat, node.member().unwrap()));
    node
}

impl Process {
    pub(super) fn start(seat: Seat, mut directory: Option<Directory>, outside: &mut Outside) -> Self {
        let clock = outside.setup.clocks[seat];
        let now = clock.read(outside.now_us);
        let incarnation = now.wall_us.unwrap();
        let node = build_core(seat, incarnation, directory.as_mut(), outside);

        let is_embedded = seat >= outside.setup.first_library;
        let config = Config {
            name: NAMES[seat].into(),
            mode: if is_embedded { PrimaryMode::Off } else { PrimaryMode::Majority },
            endpoint: None,
            is_embedded,
            has_disk: directory.is_some(),
            has_peers: node.member().unwrap().members().count() > 1,
            value_bytes_max: 1 << 20,
            seed: outside.dice.roll(),
        };
        let loaded = directory.as_ref().map_or_default(|directory| directory.record.clone());
        let is_new_storage = loaded.storage.is_none();
        outside.assertions.note_saved(seat, &loaded.saved.record);
        let line = loaded.saved.descent.line_id();

        let mut process = Self {
            seat,
            started_us: outside.now_us,
            clock,
            incarnation,
            node,
            aside: None,
            voter: Voter::new(config, loaded, now.at),
            directory,
            logging: Frontiers::new(),
            is_disk_full: false,
            is_disk_short: false,
            links: Default::default(),
            metadata: Metadata::default(),
            replica: ReplicaState::default(),
            report: None,
            has_new_status: true,
            has_reached_all: false,
            is_origin: false,
            catch_up: CatchUp::after_start(outside.now_us),
            readmissions: BTreeMap::new(),
            leaving: Leaving::No,
            phase: Phase::Serving,
            has_started_in_line: false,
            accepted_early: Frontiers::new(),
            uncommitted: VecDeque::new(),
            read_in: None,
            resumed_us: None,
            logged: Logged { line, ..Logged::default() },
            next_tick_us: outside.now_us,
            wake_us: outside.now_us,
        };
        process.update_status(outside);
        outside.assertions.note_start(subject!(process, now), is_new_storage);
        process
    }

    pub(super) fn member(&self) -> &Member<Heap> {
        self.node.member().unwrap()
    }

    fn member_mut(&mut self) -> &mut Member<Heap> {
        self.node.member_mut().unwrap()
    }

    pub(super) fn request_failover(&mut self, outside: &mut Outside) {
        let now = self.now(outside).at;
        self.voter.request_failover(self.node.member_mut().unwrap(), now);
    }

    pub(super) fn now(&self, outside: &Outside) -> Now {
        self.clock.read(outside.now_us)
    }

    pub(super) fn is_primary(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_primary)
    }

    /// When a timer or the disk is due next.
    pub(super) fn next_deadline(&self) -> Micros {
        self.directory.as_ref().and_then(Directory::next_deadline).map_or(self.wake_us, |due| due.min(self.wake_us))
    }

    pub(super) fn send(&self, to: Seat, payload: Payload, outside: &mut Outside) {
        if let Some(connection) = self.links[to].connection {
            let packet = Packet { from: self.seat, to, connection, payload };
            outside.network.send(packet, &mut outside.dice, outside.now_us);
        }
    }

    pub(super) fn set_connection(&mut self, peer: Seat, connection: Option<u64>) {
        self.links[peer] = Link { connection, ..Link::default() };
        self.has_new_status = true;
        self.wake_us = 0;

        let member = self.member_mut();
        if let Some(peer) = member.index_of(NAMES[peer]).filter(|_| connection.is_some()) {
            member.copy_now_to(peer);
        }
    }

    /// A peer counts as connected once its first metadata has arrived, which is part of the handshake.
    fn is_connected(&self, peer: Seat) -> bool {
        self.links[peer].metadata.revision > 0
    }

    pub(super) fn handle_packet(&mut self, Packet { from, connection, payload, .. }: Packet, outside: &mut Outside) {
        if self.links[from].connection != Some(connection) {
            return;
        }

        let now = self.now(outside);
        match payload {
            Payload::Gossip { bytes, tail } => self.handle_gossip(from, &bytes, tail, outside),
            Payload::Quorum(message) => {
                self.voter.handle_message(NAMES[from].into(), message, self.node.member_mut().unwrap(), now.at);
            }
            Payload::Metadata(metadata) if metadata.revision > self.links[from].metadata.revision => {
                self.links[from].metadata = metadata;
                self.has_new_status = true;
            }
            Payload::Metadata(_) => {}
            Payload::Join { incarnation } => self.admit(from, incarnation, now),
        }
    }

    fn handle_gossip(&mut self, from: Seat, bytes: &[u8], tail: Tail, outside: &mut Outside) {
        let now = self.now(outside);
        let had_line = self.voter.lineage.line().is_some();
        let gossip = self.voter.screen_gossip(&NAMES[from].into(), bytes, self.node.member_mut().unwrap(), now.at);
        self.has_started_in_line |= !had_line && self.voter.lineage.line().is_some();
        let Some(gossip) = gossip else { return };
        outside.heed(self.seat, Assertions::check_merge(subject!(self, now), from, bytes, self.directory.as_ref()));

        let before = match tail {
            Tail::Own { epoch, .. } => self.frontier(from, epoch),
            Tail::Relayed | Tail::Unknown(_) => 0,
        };
        // The core rejects the gossip of a node that is no member here.
        let _ = self.node.handle_compact(now, NAMES[from], gossip);

        let member = self.node.member().unwrap();
        let known = self.voter.unconfirmed(member).map(|known| (member.id(known.node), known.epoch));
        for row in member.all_rows() {
            let writer = member.id(row.node);
            if !writer.is_empty() && known != Some((writer, row.epoch)) {
                self.accepted_early.insert((seat_of(writer), row.epoch), row.highest());
            }
        }

        match tail {
            // Before its first round from that leader, a member without a line accepts a part that follows a gap. A
            // newcomer receives the row only up to its membership entry.
            Tail::Own { epoch, latest, .. } if known != Some((NAMES[from], epoch)) => {
                self.note_split(&[((from, epoch), latest)].into(), outside);
            }
            Tail::Own { epoch, confirmed, .. } => {
                // A message that fills the gap moves the frontier over that part, but has not delivered it.
                let early = self.accepted_early.get(&(from, epoch)).copied().unwrap_or(0);
                let received = before.max(confirmed).max(early) + 1..=self.frontier(from, epoch);
                if !received.is_empty() {
                    let checked = Assertions::check_tail(subject!(self, now), &outside.history, from, epoch, received);
                    outside.heed(self.seat, checked);
                }
            }
            Tail::Relayed => {}
            Tail::Unknown(senders) => self.note_split(&senders, outside),
        }
    }

    fn frontier(&self, writer: Seat, epoch: u64) -> u64 {
        self.member().row_of(NAMES[writer], epoch).map_or(0, |row| self.member().frontier(row))
    }

    /// Handles the timers and the writes to the disk that are due.
    pub(super) fn handle_timeout(&mut self, outside: &mut Outside) {
        let now = self.now(outside);
        if self.node.poll_timeout().is_some_and(|wakeup| wakeup.at <= now.at) {
            self.node.handle_timeout(now);
        }

        let Some(directory) = &mut self.directory else { return };
        if let Some((number, written)) = directory.log().poll(outside.now_us) {
            self.is_disk_full = written == Written::NoRoom;
            self.is_disk_short = self.is_disk_full;
            if self.is_disk_full {
                self.node.handle_disk_full(now, number);
            } else {
                self.node.handle_persisted(now, number);
                outside.assertions.note_logged(self.seat, std::mem::take(&mut self.logging));
            }
            self.voter.note_logged(now.at);
        }
        if directory.poll_saved(outside.now_us) {
            outside.assertions.note_saved(self.seat, &directory.record.saved.record);
            self.voter.handle_saved(now.at);
        }
    }

    /// Does everything that follows from an input.
    pub(super) fn flush(&mut self, outside: &mut Outside) {
        let now = self.now(outside);
        if outside.now_us >= self.next_tick_us {
            self.next_tick_us = outside.now_us + TICK_US;
            self.tend_membership(outside);
            self.member().assert_invariants();
            let checked = outside.assertions.check_replica(subject!(self, now), &outside.history);
            outside.heed(self.seat, checked);
        }
        self.acknowledge_writes(outside);

        self.poll_voter(now, outside);
        self.transmit(now, outside);
        self.start_disk_writes(now, outside);
        self.continue_readmissions(now);
        self.log_changes(outside);
        let is_replaced = self.replace_if_due(outside);
        self.update_status(outside);

        let timers =
            [self.voter.core_timeout(self.member()), self.voter.poll_timeout(self.member()), self.voter.election_due()];
        let due_us =
            timers.into_iter().flatten().map(|at| self.clock.true_time(at)).fold(self.next_tick_us, Micros::min);
        self.wake_us = if is_replaced || self.has_new_status { outside.now_us } else { due_us };
    }

    fn poll_voter(&mut self, now: Now, outside: &mut Outside) {
        if self.has_new_status || self.voter.election_due().is_some_and(|due| due <= now.at) {
            self.has_new_status = false;
            self.has_reached_all |= self
                .replica
                .members
                .iter()
                .map(|name| seat_of(name))
                .all(|seat| seat == self.seat || self.is_connected(seat));
            let surroundings = self.surroundings(outside);
            self.voter.handle_surroundings(surroundings, self.node.member_mut().unwrap(), now);
        }

        let checked = outside.assertions.check_inputs(subject!(self, now), &outside.history);
        outside.heed(self.seat, checked);
        let traffic = Traffic { network_us: Some(outside.setup.delay_us * 3 / 2), ..Traffic::default() };
        self.voter.advance(traffic, self.node.member_mut().unwrap(), now);
        if self.directory.is_none() {
            outside.assertions.note_logged(self.seat, frontiers(self.seat, self.member()));
            outside.assertions.note_saved(self.seat, &self.voter.saver.saved.record);
        }
        let checked = outside.assertions.check_step(subject!(self, now), &outside.history);
        outside.heed(self.seat, checked);
        let checked = outside.assertions.check_lease(subject!(self, now), self.clock, outside.now_us);
        outside.heed(self.seat, checked);

        while let Some(Transmit { to, message }) = self.voter.poll_transmit() {
            let checked = outside.assertions.check_message(subject!(self, now), &message);
            outside.heed(self.seat, checked);
            // Before its first request, a member addresses its asks to the empty name.
            for name in to.iter().filter(|name| !name.is_empty()) {
                self.send(seat_of(name), Payload::Quorum(message.clone()), outside);
            }
        }
        while let Some(event) = self.voter.poll_event() {
            match event {
                Event::Reply(id) => self.reply(id, outside),
                Event::Election(report) => self.handle_report(*report, outside),
                Event::Leave(verdict) => self.handle_verdict(verdict, outside),
            }
        }
    }

    fn handle_report(&mut self, report: Report, outside: &mut Outside) {
        // The fastest clock gains 2 %.
        let may_be_settled = self.has_reached_all || outside.now_us >= self.started_us + 5 * SECOND * 98 / 100;
        let subject = subject!(self, self.now(outside));
        outside.heed(
            self.seat,
            Assertions::check_report(subject, &report, |seat| self.is_connected(seat), may_be_settled),
        );

        if report.is_primary != self.is_primary() {
            outside.note(self.seat, if report.is_primary { "is the primary" } else { "stops serving" });
        }
        self.has_new_status |= *self.metadata.ballot != report.ballot;
        self.report = Some(report);
    }

    fn transmit(&mut self, now: Now, outside: &mut Outside) {
        let mut bytes = Vec::new();
        while let Some(to) = self.node.poll_compact(now, outside.setup.message_bytes, &mut bytes).unwrap() {
            let member = self.member();
            match self.voter.stamp(member.id(to), member) {
                Some(stamp) => stamp.prepend_to(&mut bytes),
                None if self.voter.lineage.line().is_none() => self.note_carried(outside),
                None => {}
            }

            let tail = match self.voter.unconfirmed(member) {
                // Only a leader knows their size.
                Some(own) if own.bytes.is_some() => {
                    Tail::Own { epoch: own.epoch, confirmed: own.after, latest: member.replica().own_seq() }
                }
                Some(_) => Tail::Relayed,
                None => Tail::Unknown(frontiers(self.seat, member)),
            };
            self.send(seat_of(member.id(to)), Payload::Gossip { bytes: std::mem::take(&mut bytes), tail }, outside);
        }
    }

    fn start_disk_writes(&mut self, now: Now, outside: &mut Outside) {
        let Some(directory) = &mut self.directory else { return };
        if let Some(save) = self.voter.poll_save(now.at) {
            directory.start_save(save, &mut outside.dice, outside.now_us);
        }

        if directory.log().is_busy() || !self.voter.may_write_log() {
            return;
        }
        let mut bytes = Vec::new();
        if let Some(batch) = self.node.poll_persist(now, &mut bytes).unwrap() {
            outside.heed(self.seat, Assertions::check_batch(subject!(self, now), directory));
            directory.log().write(outside.now_us, batch, &bytes);
            self.logging = frontiers(self.seat, self.node.member().unwrap());
            self.voter.note_log_write(now.at);
        }
    }

    fn is_alone(&self) -> bool {
        self.replica.members.len() == 1
    }

    fn has_joined(&self) -> bool {
        !self.replica.is_catching_up && !self.voter.is_refetching() && !self.member().replica().is_retired()
    }

    fn readiness(&self) -> Readiness {
        if !self.has_joined() || self.phase != Phase::Serving {
            Readiness::NotReady
        } else if self.is_disk_full {
            Readiness::DiskFull
        } else {
            Readiness::Ready
        }
    }

    fn surroundings(&self, outside: &Outside) -> Surroundings {
        let peer = |seat: Seat| {
            let Metadata { ballot, is_ready, .. } = &self.links[seat].metadata;
            let ballot = Some(Arc::clone(ballot));
            (
                NAMES[seat].into(),
                Peer { is_connected: true, is_linked: true, is_ready: *is_ready, is_full: false, ballot },
            )
        };
        let is_still_full = self.directory.as_ref().is_some_and(|directory| directory.condition() == Condition::Full);
        Surroundings {
            peers: (0..SEATS).filter(|seat| self.is_connected(*seat)).map(peer).collect(),
            majority: self.replica.members.len() / 2 + 1,
            readiness: self.readiness(),
            phase: self.phase,
            leave: self.leaving.request(outside.now_us),
            is_disk_short: self.is_disk_short && is_still_full,
            has_joined: self.has_joined(),
            is_seeking_cluster: self.is_alone() && !self.is_origin,
            awaits_second_member: self.is_alone() && self.voter.record.voters.rank == (0, 0) && self.is_origin,
            ..Surroundings::default()
        }
    }

    /// Passes the state of the replica to the voter, and that of the process to the peers.
    fn update_status(&mut self, outside: &mut Outside) {
        let has_same_members = self.replica.members.iter().map(|name| &**name).eq(self.member().members());
        if !has_same_members {
            if self.is_alone() && !self.is_origin {
                self.catch_up = CatchUp::after_join(outside.now_us);
            }
            self.replica.members = Arc::new(self.member().members().map(Arc::from).collect());
        }

        let is_catching_up = !self.update_catch_up(outside);
        let before = (self.replica.is_catching_up, self.replica.is_disk_full);
        if !has_same_members || before != (is_catching_up, self.is_disk_full) {
            self.replica.is_catching_up = is_catching_up;
            self.replica.is_disk_full = self.is_disk_full;
            self.voter.set_replica(self.replica.clone());
            self.has_new_status = true;
        }

        let new_ballot = self.report.as_ref().map(|report| &report.ballot).filter(|it| **it != *self.metadata.ballot);
        let has_impediment = self.report.as_ref().is_some_and(|report| report.impediment.is_some());
        let metadata = Metadata {
            revision: self.metadata.revision,
            ballot: new_ballot.map_or_else(|| Arc::clone(&self.metadata.ballot), |ballot| Arc::new(ballot.clone())),
            is_ready: self.readiness() == Readiness::Ready && !has_impediment,
            is_catching_up,
            admits_nodes: self.has_joined() && (self.is_origin || !self.is_alone()),
        };
        if metadata != self.metadata || metadata.revision == 0 {
            self.metadata = Metadata { revision: metadata.revision + 1, ..metadata };
            self.has_new_status = true;
            for peer in 0..SEATS {
                self.send(peer, Payload::Metadata(self.metadata.clone()), outside);
            }
        }
    }

    fn log_changes(&mut self, outside: &mut Outside) {
        let current = Logged {
            line: self.voter.lineage.line().map(|line| line.id),
            has_old_replica: self.voter.has_old_replica(),
            led: self.voter.role.leader().map(|leader| (leader.term, leader.has_taken_over())),
            voters: Arc::clone(&self.voter.record.voters),
        };
        let before = std::mem::replace(&mut self.logged, current);
        let Logged { line, has_old_replica, led, voters } = &self.logged;

        match (before.led, *led) {
            (before, current) if before == current => {}
            (_, Some((term, false))) => outside.note(self.seat, format_args!("asks for votes in term {term}")),
            (_, Some((term, true))) => {
                outside.note(self.seat, format_args!("takes over in term {term}"));
                outside.milestones.push((Milestone::TakeOver, self.seat));
            }
            (_, None) => outside.note(self.seat, "stops leading"),
        }

        let has_issued = led.is_some_and(|(term, _)| term == voters.term()) || !voters.are_founded();
        if has_issued && (&voters.old, &voters.new) != (&before.voters.old, &before.voters.new) {
            let [old, new] = [&voters.old, &voters.new].map(|set| Vec::from_iter(set.keys().cloned()).join(" "));
            let text = match () {
                () if !voters.are_founded() => "has no voters".into(),
                () if voters.old == voters.new => format!("issues the voters {new}"),
                () => format!("issues the joint voters {old} and {new}"),
            };
            outside.note(self.seat, text);
        }

        if *line != before.line {
            outside.note(self.seat, line.map_or("has no line".into(), |line| format!("is in line {}", line.term)));
        }
        if line.is_some() && before.line.is_none() {
            outside.milestones.push((Milestone::FirstLine, self.seat));
        }
        if before.has_old_replica && !has_old_replica {
            outside.note(self.seat, "drops its old replica");
        }
    }
}
