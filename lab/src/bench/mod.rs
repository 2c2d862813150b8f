//! A run as a state machine without I/O. Its inputs are the time and the nodes' output; its outputs are lines to
//! deliver, nodes to kill, and the next timeout. The driver decides whether time is virtual or real.
//!
//! # Contract
//!
//! After each input ([`Bench::handle_line`], [`Bench::handle_exit`], [`Bench::handle_timeout`]) the driver executes the
//! actions from [`Bench::poll_action`] until it returns `None`, and calls [`Bench::handle_timeout`] at the time from
//! [`Bench::poll_timeout`]. Once [`Bench::is_done`], [`Bench::finish`] returns the history and the trace. The same
//! inputs produce the same actions, byte for byte.
//!
//! # Phases of a run
//!
//! startup (`init`, `topology`) → load and faults → operations in flight complete → all faults are healed and killed
//! nodes restart → recovery time → final reads by clients → the lab inspects every node.

mod clients;
mod cluster;
mod delivery;
mod early_end;
mod faults;
mod holdings;
mod id;
mod legends;
mod lines;
mod notes;
mod numbers;
mod observe;
mod operator;
mod probes;
mod reply;
mod services;
mod stages;
mod startup;
#[cfg(test)]
mod tests;
mod tombstones;
mod topology;

use std::collections::{BTreeSet, HashMap, VecDeque};

use rumormill_sim::{Arrival, Network, Traffic};

use crate::fault::{self, Nemesis};
use crate::history::{Call, History, Outcome};
use crate::net;
use crate::recording::Request;
use crate::settings::{ClockChange, DiskState, Micros, SECOND, Scheduled, Settings};
use crate::trace::log::Party;
use crate::trace::{Circumstance, Complaint, Trace, Violation};
use crate::workload::Fields;

use clients::{Clients, Invocation, Purpose, Sent};
use cluster::Cluster;
use early_end::{EarlyEnd, StopRule};
use holdings::Carried;
use numbers::Numbers;
use operator::Operator;
use probes::Probes;
use services::Services;

pub(crate) use probes::{Probe, Sample, Steering};
pub(crate) use reply::is_message;

/// The timeout for the reply to `init`, as in Maelstrom.
pub(crate) const INIT_TIMEOUT_US: Micros = 10 * SECOND;
/// The number of complaints kept per kind and node. Further ones are only counted.
const MAX_COMPLAINTS_PER_KIND: usize = 100;
/// A complaint quotes at most this many bytes of a line.
const MAX_EXCERPT_BYTES: usize = 300;

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Starts a node's process, with empty memory and with its disk if it has one.
    Start(usize),
    /// Kills the process. The driver must drop any of its output that has not been passed to the bench yet.
    Kill(usize),
    /// Erases the disk of a dead node.
    LoseDisk(usize),
    /// Copies the disk of a dead node.
    Backup(usize),
    /// Replaces the disk of a dead node with its latest copy.
    Restore(usize),
    /// Changes the behaviour of a node's disk. Only a simulation supports this.
    Disk(usize, DiskState),
    /// Suspends the process until [`Action::Resume`].
    Pause(usize),
    /// Resumes a suspended process.
    Resume(usize),
    /// Skews or corrects a node's wall clock.
    Clock(usize, ClockChange),
    /// Delivers a line, given without its newline, to a node.
    Deliver(usize, Vec<u8>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Starting,
    Load,
    Draining,
    Healing,
    Quiet,
    /// Each member is asked for its member list.
    Views,
    FinalReads,
    Inspection,
    Done,
}

/// The payload of a message from a client or node.
#[derive(Clone, Debug)]
struct Payload {
    line: Vec<u8>,
    carried: Option<std::sync::Arc<Carried>>,
    /// For a message between nodes, its index in the trace.
    message: Option<usize>,
    /// Its index in the log.
    logged: Option<usize>,
    /// The process that a client is connected to. The connection closes when that process exits.
    incarnation: Option<usize>,
}

/// Live statistics for a progress bar.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The completed fraction of the run, 0 to 1.
    pub share: f64,
    /// The current phase.
    pub stage: &'static str,
    /// Operations invoked.
    pub invoked: usize,
    /// Operations acknowledged.
    pub acknowledged: usize,
    /// Messages between nodes.
    pub messages: u64,
    /// Protocol violations.
    pub complaints: u64,
}

/// A run.
#[derive(Debug)]
pub(crate) struct Bench {
    settings: Settings,
    now: Micros,
    stage: Stage,
    stage_until: Micros,
    network: Network<Payload>,
    clients: Clients,
    cluster: Cluster,
    numbers: Numbers,
    legends: legends::Legends,
    services: Services,
    /// The messages that wait for each node's next process. See [`Bench::start_as_in_maelstrom`].
    backlogs: Option<Vec<Vec<Arrival<Payload>>>>,
    nemesis: Option<Nemesis>,
    operator: Operator,
    probes: Option<Probes>,
    early_end: EarlyEnd,
    stop_rules: Vec<StopRule>,
    keeps_messages: bool,
    /// Once `init` has been late, the nodes that wait for their turn to start.
    suspended: Option<BTreeSet<usize>>,
    actions: VecDeque<Action>,
    trace: Trace,
    /// The number of complaints per node and kind.
    complaints: HashMap<(usize, Violation), usize>,
    next_init: usize,
    /// Whether the preload requests have been sent to the first node.
    is_preloaded: bool,
    /// The reason for aborting the run.
    abort: Option<String>,
}

impl Bench {
    /// Creates a run. Calling [`Bench::handle_timeout`] at time 0 starts it.
    #[must_use]
    pub(crate) fn new(mut settings: Settings) -> Self {
        let newcomers = fault::newcomers(&settings.faults, settings.nodes);
        settings.faults.newcomers = newcomers.max(settings.faults.newcomers);
        Self {
            now: 0,
            stage: Stage::Starting,
            stage_until: 0,
            network: net::network(&settings),
            clients: Clients::new(&settings),
            cluster: Cluster::new(&settings),
            numbers: Numbers::new(settings.has_far_clocks() || settings.workload.deletes_what_it_saw()),
            legends: legends::Legends::default(),
            services: Services::new(settings.seed),
            backlogs: None,
            nemesis: None,
            operator: Operator::new(&settings),
            probes: None,
            early_end: EarlyEnd::Off,
            stop_rules: Vec::new(),
            keeps_messages: false,
            suspended: None,
            actions: VecDeque::new(),
            trace: Trace::default(),
            complaints: HashMap::new(),
            next_init: 0,
            is_preloaded: false,
            abort: None,
            settings,
        }
    }

    /// Creates a run whose clients make exactly these requests, which must be in time order. The faults come from the
    /// settings.
    #[must_use]
    pub(crate) fn repeating(settings: Settings, requests: Vec<Request>) -> Self {
        let mut bench = Self::new(settings);
        bench.clients.repeat(requests);
        bench.trace.journeys.is_replay = true;
        bench
    }

    /// The settings of the run.
    #[must_use]
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether the run is over.
    #[must_use]
    pub(crate) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// The reason why the run was aborted, if it was.
    #[must_use]
    pub(crate) fn aborted(&self) -> Option<&str> {
        self.abort.as_deref()
    }

    /// When the clients started. Reports give times relative to this moment.
    #[must_use]
    pub(crate) fn began_us(&self) -> Option<Micros> {
        (self.stage != Stage::Starting).then_some(self.trace.main_from_us)
    }

    /// Returns live statistics.
    #[must_use]
    pub(crate) fn progress(&self) -> Progress {
        let planned_end_us = self.trace.main_from_us + self.settings.time_limit_us + self.settings.recovery_us;
        let elapsed = self.now as f64 / planned_end_us as f64;
        let (share, stage) = match self.stage {
            Stage::Starting => (0.0, "starting"),
            Stage::Load => (elapsed, "load"),
            Stage::Draining => (elapsed, "waiting for replies"),
            Stage::Healing => (elapsed, "healing"),
            Stage::Quiet => (elapsed, "quiet time"),
            Stage::Views | Stage::FinalReads => (1.0, "final reads"),
            Stage::Inspection => (1.0, "inspection"),
            Stage::Done => (1.0, "done"),
        };
        Progress {
            share: share.min(1.0),
            stage,
            invoked: self.clients.history.ops.len(),
            acknowledged: self.clients.acknowledged,
            messages: self.network.counts().sent,
            complaints: self.trace.complaints_total,
        }
    }

    /// The operations so far.
    #[must_use]
    pub(crate) fn history(&self) -> &History {
        &self.clients.history
    }

    /// Returns the next action for the driver.
    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.cluster.settle(self.now);
        let action = self.actions.pop_front();
        if let Some(Action::Deliver(to, _)) = &action {
            self.cluster.pop_delivery(*to);
            self.operator.pop_delivery(*to);
        }
        action
    }

    /// The deadline for calling [`Bench::handle_timeout`]; `None` when the run is over.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Micros> {
        if self.is_done() {
            return None;
        }

        let by_stage = match self.stage {
            Stage::Starting => (self.next_init == 0).then_some(0),
            Stage::Load => {
                let nemesis = self.nemesis.as_ref().and_then(Nemesis::poll_timeout);
                let next_op = self.clients.next_op();
                let operator = self.operator.poll_timeout(self.stage);
                [Some(self.stage_until), nemesis, next_op, operator].into_iter().flatten().min()
            }
            Stage::Quiet => Some(self.stage_until),
            Stage::Draining | Stage::Healing => self.operator.poll_timeout(self.stage),
            Stage::FinalReads => self.clients.next_final_read_us(),
            Stage::Views | Stage::Inspection | Stage::Done => None,
        };

        let deadline = self.clients.next_deadline();
        let follow_up = self.clients.next_follow_up_us();
        [by_stage, self.network.poll_timeout(), deadline, follow_up, self.next_probe_us()].into_iter().flatten().min()
    }

    /// Runs everything that is due. An early call has no effect.
    pub(crate) fn handle_timeout(&mut self, now: Micros) {
        self.cluster.settle(self.now);
        self.now = self.now.max(now);

        self.start_nodes();
        self.expire_requests();
        self.run_nemesis();
        self.run_operator();

        while let Some(follow_up) = self.clients.poll_follow_up(self.now) {
            self.invoke(follow_up);
        }
        self.run_clients();
        self.run_probes();
        self.check_convergence();
        self.run_final_reads();

        self.advance();
        self.deliver();
    }

    /// Stops the load now. The run continues as if its time limit had been reached.
    pub(crate) fn stop_clients(&mut self, now: Micros) {
        if self.stage == Stage::Load && now < self.stage_until {
            self.now = self.now.max(now);
            self.end_load_at(self.now);
        }
    }

    /// Moves the time limit, also in the settings that the run's recording gets.
    fn end_load_at(&mut self, end: Micros) {
        self.stage_until = end;
        self.settings.time_limit_us = end - self.trace.main_from_us;
    }

    /// Aborts the run. Phases that did not happen cannot be judged.
    pub(crate) fn interrupt(&mut self, now: Micros) {
        self.stop_clients(now);
        self.now = self.now.max(now);
        self.abort.get_or_insert_with(|| "interrupted".to_owned());

        let trace = &mut self.trace;
        for time in [&mut trace.main_until_us, &mut trace.healed_us, &mut trace.final_us] {
            if *time == 0 {
                *time = self.now;
            }
        }
        trace.is_cut_short = true;
        self.stage = Stage::Done;
    }

    /// Records that a process exited on its own; `how` describes the exit.
    pub(crate) fn handle_exit(&mut self, now: Micros, node: usize, how: &str) {
        self.cluster.settle(self.now);
        self.now = self.now.max(now);
        if self.is_done() || self.cluster.is_down(node) {
            return;
        }

        if self.is_measured() {
            self.clients.lose_node(self.now, node, "the process exited");
        } else if self.cluster.is_disk_failing(node) {
            self.exited_on_disk_failure(node);
        } else {
            self.complain(node, Violation::Exit, how.to_owned());
            self.note_process_gone(node, "the process exited");
            self.abort.get_or_insert_with(|| format!("{} ended: {how}", self.settings.id(node)));
        }
        self.advance();
    }

    /// The running nodes that have not answered their latest requests.
    #[must_use]
    pub(crate) fn silent(&self) -> Vec<usize> {
        (0..self.settings.seats()).filter(|node| self.cluster.silent_since(*node).is_some()).collect()
    }

    /// Records the driver's diagnosis of why a node does not answer.
    pub(crate) fn note_silence(&mut self, node: usize, why: &str) {
        let not_up = |complaint: &&mut Complaint| complaint.node == node && complaint.what == Violation::NoInit;
        if let Some(complaint) = self.trace.complaints.iter_mut().find(not_up) {
            why.clone_into(&mut complaint.detail);
            return;
        }

        let Some(at_us) = self.cluster.silent_since(node) else { return };
        self.complain(node, Violation::Silent, why.to_owned());
        if let Some(complaint) = self.trace.complaints.last_mut() {
            complaint.at_us = at_us;
        }
        self.trace.complaints.sort_by_key(|complaint| complaint.at_us);
    }

    /// Ends the run and returns its observations. Operations still in flight keep an unknown outcome.
    #[must_use]
    pub(crate) fn finish(mut self) -> (Settings, History, Trace) {
        self.cluster.settle(self.now);
        self.trace.end_us = self.now;
        self.drop_backlogs();

        self.trace.net = net::counts(self.network.counts());
        let by_node =
            |of: fn(&Traffic) -> u64| self.network.traffic()[..self.settings.seats()].iter().map(of).collect();
        self.trace.sent_bytes = by_node(|node| node.sent_bytes);
        self.trace.delivered = by_node(|node| node.delivered);
        self.trace.delivered_bytes = by_node(|node| node.delivered_bytes);

        self.note_in_flight();
        self.trace.arrivals = self.cluster.holdings.take_arrivals();
        self.clients.close(self.now);
        (self.settings, self.clients.history, self.trace)
    }

    fn start_node(&mut self, node: usize) {
        self.cluster.start(node);
        self.operator.note_start(node, self.now);
        self.actions.push_back(Action::Start(node));
        let line = self.clients.init(self.now, node, self.operator.choose_list(node), &self.settings);
        self.send_request(node, line);
    }

    /// Returns the request's index in the log.
    fn send_request(&mut self, node: usize, line: Vec<u8>) -> Option<usize> {
        let (client, body) = self.clients.latest_request(&line);
        let logged = self.log(Party::Client(client), Party::Server(node), body);
        self.network.send_from_client(
            self.now,
            node,
            Payload { line, carried: None, message: None, logged, incarnation: Some(self.cluster.incarnation(node)) },
        );
        logged
    }

    fn expire_requests(&mut self) {
        while let Some(Sent { node, what, sent_us, .. }) = self.clients.poll_timed_out(self.now) {
            let was_suspended = self.cluster.was_suspended_since(node, sent_us);
            if !was_suspended && !self.is_measured() {
                self.cluster.note_timeout(node, sent_us);
            }

            match what {
                // The lab itself suspended the node, so it retries.
                Purpose::Init if was_suspended => {
                    let line = self.clients.init(self.now, node, self.operator.choose_list(node), &self.settings);
                    self.send_request(node, line);
                }
                Purpose::Init => self.handle_init_timeout(node),
                // A process drops its queued input after a long suspension.
                Purpose::Topology if was_suspended => {
                    let line = self.clients.topology(self.now, node, &self.settings);
                    self.send_request(node, line);
                }
                Purpose::Topology => {
                    self.complain(node, Violation::NoTopology, "no reply within 10 s".to_owned());
                    self.cluster.set_up(node);
                }
                // A node that the lab suspended cannot answer in time.
                Purpose::Lab(_) if was_suspended => {}
                Purpose::Lab(kind) => {
                    self.complain(node, Violation::Silent, format!("no {kind}_ok within 10 s"));
                }
                Purpose::Probe(index) => self.handle_probe_timeout(index),
                Purpose::Convergence => {}
                // The operator retries.
                Purpose::Operator(_) | Purpose::Op(_) => {}
            }
        }
    }

    fn run_nemesis(&mut self) {
        while self.stage == Stage::Load
            && let Some(nemesis) = &mut self.nemesis
            && let Some(fault) = nemesis.poll(self.now)
        {
            let at_us = self.now - self.trace.main_from_us;
            self.trace.schedule.push(Scheduled { at_us, what: fault.exact() });
            self.apply(fault);
        }
    }

    fn run_clients(&mut self) {
        // A driver that wakes up after the time limit must not cost a replay its last operations.
        let is_late = self.stage == Stage::Load && self.now >= self.stage_until;
        if is_late && self.clients.next_replayed_op().is_some_and(|due| due < self.stage_until) {
            self.end_load_at(self.now + 1);
        }

        while self.stage == Stage::Load && self.now < self.stage_until {
            let Some(invocation) = self.clients.generate(self.now, &self.settings) else { return };
            self.invoke(invocation);
        }
    }

    fn invoke(&mut self, invocation: Invocation) {
        let node = invocation.node;
        let is_up = self.cluster.is_up(node);
        if let Call::Add(value) = invocation.call {
            self.cluster.holdings.watch(value, self.clients.history.ops.len(), node);
        }

        if let Some(line) = self.clients.invoke(self.now, invocation, is_up, &self.settings) {
            let logged = self.send_request(node, line);
            self.log_op(logged, self.clients.history.ops.len() - 1);
        }
    }

    fn complain(&mut self, node: usize, what: Violation, detail: String) {
        self.complain_in(Circumstance::Ordinary, node, what, detail);
    }

    /// Complains that a node has not answered one of the lab's own requests as it should. `detail` describes a reply
    /// that is not a well-formed error.
    fn complain_of_reply(&mut self, node: usize, what: Violation, request: &str, reply: &Fields<'_>, detail: String) {
        match reply::rejection(request, reply) {
            Some(rejection) => self.complain_in(Circumstance::Rejection, node, what, rejection),
            None => self.complain(node, what, detail),
        }
    }

    fn complain_in(&mut self, circumstance: Circumstance, node: usize, what: Violation, detail: String) {
        if self.is_measured() {
            return;
        }

        self.trace.complaints_total += 1;
        let kept = self.complaints.entry((node, what)).or_default();
        *kept += 1;
        if *kept <= MAX_COMPLAINTS_PER_KIND {
            self.trace.complaints.push(Complaint { at_us: self.now, node, what, detail, circumstance });
        }
    }

    /// Records what an acknowledged operation reveals about its node's state. The same process has already returned the
    /// first `known` values of a list.
    fn learn(&mut self, op: usize, known: usize) {
        let record = &self.clients.history.ops[op];
        let Outcome::Ok { answer } = &record.outcome else { return };
        self.cluster.holdings.note_acknowledged(record, answer, known, self.now);
        if let crate::history::Answer::Total(total) = answer {
            self.trace.totals.push((self.now, record.node, *total));
        }
    }
}
