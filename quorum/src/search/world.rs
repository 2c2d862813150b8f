//! Up to five machines in virtual time, and the faults that they can have.

use rumormill_core::ServiceApi as _;
use rumormill_sim::{Condition, Micros};

use super::dice::Dice;
use super::directory::Directory;
use super::history::{Limit, REGISTERS};
use super::network::{Cut, Endpoint, Packet, Payload};
use super::outside::{Milestone, Outside};
use super::process::Process;
use super::setup::{MS, NAMES, SEATS, SECOND, Seat, Setup};
use crate::Phase;

/// How often connections open and close.
const LINK_INTERVAL_US: Micros = 50 * MS;
/// The time that a cluster without faults may take to settle. It covers the 30 s that an isolated node waits.
const SETTLE_TIMEOUT_US: Micros = 90 * SECOND;
/// The limit of rule *Suspension* on the slowest clock, and a margin.
const LONG_PAUSE_US: Micros = 2_100 * MS;
/// More steps at one instant mean that a process asks to be woken without making progress.
const STEPS_PER_INSTANT_MAX: u64 = 1_000;

struct Pause {
    since_us: Micros,
    arrived: Vec<Packet>,
}

#[derive(Default)]
struct Machine {
    /// The machine should be a member.
    is_installed: bool,
    process: Option<Box<Process>>,
    /// The data directory, while no process has it.
    directory: Option<Directory>,
    pause: Option<Pause>,
    /// The process crashes after this many further steps.
    fuse: Option<u64>,
    /// These outlast a process, but not its storage.
    is_origin: bool,
    is_asked_to_leave: bool,
    has_started_in_line: bool,
}

pub(super) struct World {
    pub(super) outside: Outside,
    machines: [Machine; SEATS],
    /// If clients write by themselves: the mean time between two of their turns.
    pub(super) client_interval_us: Option<Micros>,
    next_client_us: Micros,
    next_links_us: Micros,
    steps_at_instant: u64,
}

impl World {
    /// Starts the first nodes. They have yet to form a cluster.
    pub(super) fn new(setup: Setup, dice: Dice) -> Self {
        let size = setup.size;
        let mut world = Self {
            outside: Outside::new(setup, dice),
            machines: Default::default(),
            client_interval_us: None,
            next_client_us: 0,
            next_links_us: 0,
            steps_at_instant: 0,
        };
        world.machines[0].is_origin = true;
        for seat in 0..size {
            world.start(seat);
        }
        world
    }

    pub(super) fn installed(&self) -> Vec<Seat> {
        (0..SEATS).filter(|seat| self.machines[*seat].is_installed).collect()
    }

    pub(super) fn process(&self, seat: Seat) -> Option<&Process> {
        self.machines[seat].process.as_deref()
    }

    fn running(&self, seat: Seat) -> Option<&Process> {
        self.process(seat).filter(|_| self.machines[seat].pause.is_none())
    }

    /// The nodes that consider themselves the primary.
    pub(super) fn primaries(&self) -> Vec<Seat> {
        (0..SEATS).filter(|seat| self.process(*seat).is_some_and(Process::is_primary)).collect()
    }

    /// Starts or resumes the process of a machine.
    pub(super) fn start(&mut self, seat: Seat) {
        let (machine, outside) = (&mut self.machines[seat], &mut self.outside);
        machine.is_installed = true;
        let Some(process) = &mut machine.process else {
            outside.note(seat, "starts");
            let directory =
                machine.directory.take().unwrap_or_else(|| Directory::new(&outside.setup, &mut outside.dice));
            let mut process = Process::start(seat, outside.setup.has_disk(seat).then_some(directory), outside);
            process.is_origin = machine.is_origin;
            process.has_started_in_line = machine.has_started_in_line;
            machine.process = Some(Box::new(process));
            return;
        };

        let Some(Pause { since_us, arrived }) = machine.pause.take() else { return };
        outside.note(seat, "resumes");
        if outside.now_us >= since_us + LONG_PAUSE_US && process.is_primary() {
            process.resumed_us = Some(outside.now_us);
        }

        // A waiting client can come before the messages and the timers.
        if self.client_interval_us.is_some() && outside.dice.one_in(2) {
            self.read(seat);
            self.act(seat, Process::run_command);
        }
        for packet in arrived {
            self.act(seat, |process, outside| process.handle_packet(packet, outside));
        }
    }

    /// Cuts the power. Without a disk, that loses the storage.
    pub(super) fn crash(&mut self, seat: Seat) {
        let machine = &mut self.machines[seat];
        let Some(process) = machine.process.take() else { return };
        self.outside.note(seat, "crashes");
        machine.pause = None;
        machine.fuse = None;
        machine.has_started_in_line = process.has_started_in_line;
        machine.directory = process.directory;
        match &mut machine.directory {
            Some(directory) => directory.cut_power(&mut self.outside.dice),
            None => self.wipe(seat),
        }
    }

    pub(super) fn crash_after(&mut self, seat: Seat, steps: u64) {
        self.machines[seat].fuse = Some(steps);
    }

    pub(super) fn wipe(&mut self, seat: Seat) {
        self.outside.note(seat, "loses its storage");
        self.outside.history.lose_storage(seat);
        self.machines[seat] = Machine { is_installed: self.machines[seat].is_installed, ..Machine::default() };
    }

    pub(super) fn pause(&mut self, seat: Seat) {
        if self.running(seat).is_some() {
            self.outside.note(seat, "pauses");
            self.machines[seat].pause = Some(Pause { since_us: self.outside.now_us, arrived: Vec::new() });
        }
    }

    /// Shuts a process down once it has handed over.
    pub(super) fn resign(&mut self, seat: Seat) {
        self.outside.note(seat, "shuts down");
        self.act(seat, |process, _| process.phase = Phase::Resigning);
    }

    pub(super) fn request_leave(&mut self, seat: Seat) {
        self.machines[seat].is_asked_to_leave = true;
        self.act(seat, |process, outside| process.request_leave(outside));
    }

    /// Wipes a machine permanently, and has an operator remove it at `operator`.
    pub(super) fn remove(&mut self, seat: Seat, operator: Seat) {
        self.wipe(seat);
        let mut is_accepted = false;
        self.act(operator, |process, outside| is_accepted = process.remove(seat, outside));
        self.machines[seat].is_installed = !is_accepted;
    }

    pub(super) fn directory(&mut self, seat: Seat) -> Option<&mut Directory> {
        let machine = &mut self.machines[seat];
        machine.process.as_mut().map_or(machine.directory.as_mut(), |process| process.directory.as_mut())
    }

    pub(super) fn set_disk(&mut self, seat: Seat, condition: Condition) {
        if let Some(directory) = self.directory(seat).filter(|directory| directory.condition() != condition) {
            directory.set_condition(condition);
            self.outside.note(seat, format_args!("has a disk in the condition {condition:?}"));
        }
    }

    /// Sets both directions between each of `side` and each of `others`.
    pub(super) fn cut(&mut self, side: &[Seat], others: &[Seat], cut: Cut) {
        for (&one, &other) in side.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
            self.outside.network.cuts[one][other] = cut;
            self.outside.network.cuts[other][one] = cut;
        }
        for &seat in side {
            let names = Vec::from_iter(others.iter().map(|other| NAMES[*other])).join(" ");
            self.outside.note(seat, format_args!("drops {cut:?} from and to {names}"));
        }
    }

    /// Sets both directions between `side` and all other machines.
    pub(super) fn isolate(&mut self, side: &[Seat], cut: Cut) {
        self.cut(side, &Vec::from_iter((0..SEATS).filter(|seat| !side.contains(seat))), cut);
    }

    /// Repairs the network and the disks, and starts all installed machines.
    pub(super) fn heal(&mut self) {
        self.outside.network.cuts = Default::default();
        for seat in self.installed() {
            self.outside.note(seat, "is healed");
            self.machines[seat].fuse = None;
            self.set_disk(seat, Condition::Works);
            self.start(seat);
        }
    }

    /// Gives a running process an input, and lets it do all that follows.
    pub(super) fn act(&mut self, seat: Seat, input: impl FnOnce(&mut Process, &mut Outside)) {
        let machine = &mut self.machines[seat];
        let Some(process) = machine.process.as_mut().filter(|_| machine.pause.is_none()) else { return };
        input(process, &mut self.outside);
        process.flush(&mut self.outside);

        let has_resigned = process.phase == Phase::Resigning && process.metadata.ballot.claim_of(NAMES[seat]).is_none();
        machine.fuse = machine.fuse.map(|steps| steps.saturating_sub(1));
        if process.has_left() && machine.is_asked_to_leave {
            self.uninstall(seat);
        } else if process.has_left() {
            // A new node can mistake the departure of its predecessor for its own, and joins only after a restart.
            self.wipe(seat);
            self.start(seat);
        } else if has_resigned || machine.fuse == Some(0) {
            self.crash(seat);
        }
    }

    fn uninstall(&mut self, seat: Seat) {
        self.outside.note(seat, "has left");
        self.machines[seat] = Machine::default();
        if let [last] = self.installed()[..] {
            self.machines[last].is_origin = true;
            if let Some(process) = &mut self.machines[last].process {
                process.is_origin = true;
            }
        }
    }

    /// Runs until `is_done`, and returns true; or until the time is up or a check has failed.
    pub(super) fn run_until(&mut self, duration_us: Micros, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let end_us = self.outside.now_us + duration_us;
        while self.outside.violation.is_none() {
            if is_done(self) {
                return true;
            }
            if self.outside.now_us >= end_us {
                break;
            }
            self.step(end_us);
        }
        false
    }

    pub(super) fn run(&mut self, duration_us: Micros) {
        self.run_until(duration_us, |_| false);
    }

    /// Runs until a process reaches a milestone, and returns that process.
    pub(super) fn await_milestone(&mut self, duration_us: Micros, milestone: Milestone) -> Option<Seat> {
        let known = self.outside.milestones.len();
        let find = |world: &Self| world.outside.milestones[known..].iter().find(|(it, _)| *it == milestone).copied();
        self.run_until(duration_us, |world| find(world).is_some());
        find(self).map(|(_, seat)| seat)
    }

    /// Advances to the next event before `end_us`, and handles it.
    fn step(&mut self, end_us: Micros) {
        let timer = (0..SEATS).filter_map(|seat| Some((self.running(seat)?.next_deadline(), seat))).min();
        let arrival_us = self.outside.network.next_arrival();
        let client_us = self.client_interval_us.map(|_| self.next_client_us);
        let times = [timer.map(|(due_us, _)| due_us), arrival_us, client_us, Some(self.next_links_us)];
        let now_us = times.into_iter().flatten().fold(end_us, Micros::min).max(self.outside.now_us);

        self.steps_at_instant = if now_us == self.outside.now_us { self.steps_at_instant + 1 } else { 0 };
        if self.steps_at_instant > STEPS_PER_INSTANT_MAX {
            self.outside.fail("a process keeps waking up without a delay".into());
        }
        self.outside.now_us = now_us;

        if arrival_us.is_some_and(|due_us| due_us <= now_us) {
            self.deliver();
        } else if let Some((_, seat)) = timer.filter(|(due_us, _)| *due_us <= now_us) {
            self.act(seat, Process::handle_timeout);
        } else if self.next_links_us <= now_us {
            self.next_links_us = now_us + LINK_INTERVAL_US;
            self.update_links();
        } else if let Some(interval_us) = self.client_interval_us.filter(|_| self.next_client_us <= now_us) {
            self.next_client_us = now_us + self.outside.dice.below(2 * interval_us);
            self.run_clients();
        }
    }

    fn deliver(&mut self) {
        let Some(packet) = self.outside.network.receive() else { return };

        // A request to join that is overtaken by its sender's departure would admit that node again, and an operator
        // would have to remove it. The departure starts to spread while the machine is still installed.
        let sender = &self.machines[packet.from];
        let is_retired = sender.process.as_ref().is_some_and(|process| process.member().replica().is_retired());
        let is_departing = !sender.is_installed || (sender.is_asked_to_leave && is_retired);
        if matches!(packet.payload, Payload::Join { .. }) && is_departing {
            return;
        }
        match &mut self.machines[packet.to].pause {
            Some(pause) => pause.arrived.push(packet),
            None => self.act(packet.to, |process, outside| process.handle_packet(packet, outside)),
        }
    }

    /// Tells the processes about their connections, and repeats the metadata that a peer is missing.
    fn update_links(&mut self) {
        let endpoints = self.machines.each_ref().map(|machine| {
            Some(Endpoint { process: machine.process.as_ref()?.started_us, is_paused: machine.pause.is_some() })
        });
        self.outside.network.update_connections(&endpoints, self.outside.now_us);

        let pairs = || (0..SEATS).flat_map(|seat| (0..SEATS).map(move |peer| (seat, peer)));
        for (seat, peer) in pairs() {
            let Some(process) = &mut self.machines[seat].process else { continue };
            self.outside.alive_us[seat] = self.outside.now_us;

            // A new process does not inherit the connections of the previous one.
            let connection = self.outside.network.connection(seat, peer, process.started_us);
            if process.links[peer].connection != connection && endpoints[seat].is_some_and(|end| !end.is_paused) {
                process.set_connection(peer, connection);
            }
        }
        for (seat, peer) in pairs() {
            let [Some(sender), Some(receiver)] = [seat, peer].map(|seat| self.machines[seat].process.as_ref()) else {
                continue;
            };
            let are_running = self.machines[seat].pause.is_none() && self.machines[peer].pause.is_none();
            if are_running && receiver.links[seat].metadata.revision < sender.metadata.revision {
                sender.send(peer, Payload::Metadata(sender.metadata.clone()), &mut self.outside);
            }
        }
    }

    /// Reads one register, and sometimes all keys.
    fn read(&mut self, seat: Seat) {
        let dice = &mut self.outside.dice;
        let register = (!dice.one_in(8)).then(|| dice.below(REGISTERS.len() as u64) as usize);
        self.act(seat, |process, outside| process.run_read(register, outside));
    }

    /// Sends a few commands and a read to each primary, and sometimes a write to any node.
    fn run_clients(&mut self) {
        for seat in self.primaries() {
            for _ in 0..self.outside.dice.pick(&[0, 1, 1, 1, 4]) {
                self.act(seat, Process::run_command);
            }
            self.read(seat);
        }

        let seat = self.outside.dice.below(2 * SEATS as u64) as Seat;
        let is_library = seat >= self.outside.setup.first_library;
        // A node of the service refuses writes until it has joined.
        if seat >= SEATS || !(is_library || self.process(seat).is_some_and(|process| process.metadata.admits_nodes)) {
            return;
        }
        let is_command = is_library && self.outside.dice.one_in(2);
        self.act(seat, if is_command { Process::run_command } else { Process::run_write });
    }

    /// Whether the installed machines run, are ready, have one primary, and agree that they are the members and the
    /// voters. Transient members need not vote.
    pub(super) fn is_settled(&self) -> bool {
        let [primary] = self.primaries()[..] else { return false };
        let voters = &self.process(primary).unwrap().voter.record.voters;
        let installed = self.installed();

        let mut votes = 0;
        for &seat in &installed {
            let Some(process) = self.running(seat) else { return false };
            let is_voter = voters.includes(NAMES[seat], process.voter.saver.storage);
            votes += usize::from(is_voter);

            let is_in_term = process.voter.follower.stored_term() == Some(voters.term())
                && process.voter.lineage.term() == Some(voters.term());
            let is_steady = process.metadata.is_ready && !process.is_leaving(self.outside.now_us);
            let agrees = process.voter.record.voters == *voters
                && process.member().members().eq(installed.iter().map(|seat| NAMES[*seat]));
            if !(is_in_term && is_steady && agrees && (is_voter || seat >= self.outside.setup.first_library)) {
                return false;
            }
        }
        votes == voters.names().count()
    }

    /// Fails the run unless the cluster settles.
    pub(super) fn settle(&mut self) {
        self.await_liveness("the cluster does not settle", Self::is_settled);
    }

    fn await_liveness(&mut self, failure: &str, holds: impl Fn(&Self) -> bool) {
        let deadline_us = self.outside.now_us + SETTLE_TIMEOUT_US;
        while self.outside.violation.is_none() && !holds(self) {
            if self.outside.now_us >= deadline_us {
                return self.outside.fail(failure.into());
            }
            self.run(LINK_INTERVAL_US);
        }
    }

    /// Ends all faults, and checks the history. Returns the documented limit that has excused it, if any.
    pub(super) fn finish(&mut self) -> Option<Limit> {
        self.client_interval_us = None;
        self.outside.network.loss_percent = 0;
        self.heal();

        // A process that is still shutting down exits later, and has to be started again.
        let is_resigning = |world: &Self| {
            (0..SEATS).filter_map(|seat| world.process(seat)).any(|process| process.phase == Phase::Resigning)
        };
        if is_resigning(self) {
            self.await_liveness("a process does not shut down", |world| !is_resigning(world));
            self.heal();
        }

        self.await_liveness("the cluster does not settle and converge", |world| {
            let digests = Vec::from_iter((0..SEATS).filter_map(|seat| Some(world.process(seat)?.member().digest())));
            world.is_settled() && digests.iter().all(|digest| *digest == digests[0])
        });
        let &primary = self.primaries().first().filter(|_| self.outside.violation.is_none())?;

        let process = self.process(primary).unwrap();
        let end = self.outside.history.read_state(&process.member().keys(process.now(&self.outside)));
        self.outside.history.check(&end).unwrap_or_else(|why| {
            self.outside.fail(why);
            None
        })
    }

    /// The state of each process, for the report of a failure.
    pub(super) fn describe(&self) -> String {
        let describe = |process: &Process| {
            let members = Vec::from_iter(process.member().members());
            format!("{}: {members:?} {:?}\n    {:?}\n", NAMES[process.seat], process.metadata, process.voter)
        };
        (0..SEATS).filter_map(|seat| self.process(seat)).map(describe).collect()
    }
}
