//! Schedules client calls and matches replies to requests. The data type generates the calls.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::fmt::Write as _;

use rand::RngExt as _;
use rand::SeedableRng as _;
use rand_xorshift::XorShiftRng;

use crate::history::{Call, Doubt, History, Op, Outcome, Phase};
use crate::recording::Request;
use crate::settings::{Micros, SECOND, Settings};
use crate::workload::Calls;

use super::operator::Command;
use super::{INIT_TIMEOUT_US, topology};

/// The client index that the lab itself uses to inspect nodes at the end.
pub(super) const LAB: usize = usize::MAX;

/// The interval between a client's final reads.
const FINAL_READ_INTERVAL_US: Micros = SECOND / 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Init,
    Topology,
    /// A request from the lab itself. The reply's type is this type followed by `_ok`.
    Lab(&'static str),
    /// A request of an experiment, by its index among the probes.
    Probe(usize),
    /// A read that confirms that the nodes have converged.
    Convergence,
    /// A membership request.
    Operator(Command),
    /// An operation, by its index in the history.
    Op(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Waiting,
    Answered,
    TimedOut,
}

/// A request. The `id` of its envelope is its index in the list plus 1.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// Number of the client id: `c<number>`.
    pub client: usize,
    pub node: usize,
    pub what: Purpose,
    pub state: State,
    pub sent_us: Micros,
}

/// An operation that a client is about to invoke.
#[derive(Debug)]
pub(super) struct Invocation {
    pub client: usize,
    pub node: usize,
    pub phase: Phase,
    pub call: Call,
}

/// A client of the workload. It continues under a new id whenever it abandons a request.
#[derive(Clone, Copy, Debug)]
struct Worker {
    /// The number of its current client id.
    id: usize,
    is_busy: bool,
}

#[derive(Debug)]
pub(super) struct Clients {
    pub history: History,
    pub acknowledged: usize,
    /// When the next operation is due, during the load stage.
    pub next_op_us: Micros,
    /// When clients stop, if before the end of the load stage. Faults continue without them.
    pub ends_us: Option<Micros>,
    workers: Vec<Worker>,
    /// The nodes that clients use, assigned round-robin.
    used: Vec<usize>,
    /// The number of workers that are not busy.
    free: usize,
    /// The worker that is tried first for the next operation.
    turn: usize,
    next_id: usize,
    requests: Vec<Sent>,
    /// The indices of each client's requests. As in Maelstrom, each client numbers its own from 1, in `msg_id`.
    by_client: Vec<Vec<usize>>,
    /// Each deadline with the index of its request. A finished request stays until it reaches the front.
    deadlines: BinaryHeap<Reverse<(Micros, usize)>>,
    waiting: usize,
    timeout_us: Micros,
    /// The operations of a replayed run, in time order. `None` if operations are generated randomly.
    recorded: Option<VecDeque<Request>>,
    rng: XorShiftRng,
    calls: Box<dyn Calls>,
    /// The calls that completed operations have triggered, each with its due time.
    follow_ups: VecDeque<(Micros, Invocation)>,
    /// The clients that are still making final reads, each with the time of its next request.
    final_reads: Vec<(Micros, usize)>,
    /// Whether clients repeat their final reads until they have read everything.
    keeps_reading: bool,
    /// The ids of all initial nodes as `init` lists them. Built on first use, because the list can be long.
    all_ids: String,
}

/// Formats node ids as a quoted, comma-separated list.
fn ids(nodes: impl Iterator<Item = usize>) -> String {
    let mut all = String::new();
    for node in nodes {
        let comma = if all.is_empty() { "" } else { "," };
        // Writing to a string cannot fail.
        let _ = write!(all, "{comma}\"n{node}\"");
    }
    all
}

impl Clients {
    pub(super) fn new(settings: &Settings) -> Self {
        let worker = |at| Worker { id: at + 1, is_busy: false };
        Self {
            history: History::default(),
            acknowledged: 0,
            next_op_us: 0,
            ends_us: None,
            workers: (0..settings.concurrency).map(worker).collect(),
            used: (0..settings.nodes).collect(),
            free: settings.concurrency,
            turn: 0,
            next_id: settings.concurrency + 1,
            requests: Vec::new(),
            by_client: Vec::new(),
            deadlines: BinaryHeap::new(),
            waiting: 0,
            timeout_us: settings.timeout_us,
            recorded: None,
            rng: XorShiftRng::seed_from_u64(settings.seed ^ 0x0063_6c69_656e_7473),
            calls: settings.workload.data_type().calls(settings),
            follow_ups: VecDeque::new(),
            final_reads: Vec::new(),
            keeps_reading: false,
            all_ids: String::new(),
        }
    }

    /// Makes the clients replay exactly these operations, which are in time order.
    pub(super) fn repeat(&mut self, requests: Vec<Request>) {
        self.recorded = Some(requests.into());
    }

    /// The node that a client uses.
    pub(super) fn node_of(&self, client: usize) -> usize {
        self.used[client % self.used.len()]
    }

    /// The nodes that clients use.
    pub(super) fn used(&self) -> &[usize] {
        &self.used
    }

    /// Makes a node that has joined available to clients.
    pub(super) fn begin_using(&mut self, node: usize) {
        if !self.used.contains(&node) {
            self.used.push(node);
        }
    }

    /// Stops clients from using a node, unless it is the last one.
    pub(super) fn stop_using(&mut self, node: usize) {
        if self.used.len() > 1 {
            self.used.retain(|used| *used != node);
        }
    }

    /// Whether `c<number>` is, or was, a client.
    pub(super) fn is_client(&self, number: usize) -> bool {
        number < self.next_id
    }

    /// A client's request with this `msg_id`.
    pub(super) fn request(&self, client: usize, msg_id: i64) -> Option<(usize, &Sent)> {
        let position = usize::try_from(msg_id.checked_sub(1)?).ok()?;
        let at = *self.by_client.get(client)?.get(position)?;
        Some((at, self.requests.get(at)?))
    }

    /// The client and the body of the line that was built last.
    pub(super) fn latest_request<'a>(&self, line: &'a [u8]) -> (usize, &'a [u8]) {
        let client = self.requests.last().map_or(0, |sent| sent.client);

        // The body is the envelope's last field, and its only object.
        let fields = &line[1..line.len() - 1];
        let body_start = memchr::memchr(b'{', fields).unwrap_or(0);
        (client, &fields[body_start..])
    }

    /// The nodes that have not answered `init`, in order of asking.
    pub(super) fn awaiting_init(&self) -> Vec<usize> {
        let waiting = self.requests.iter().filter(|sent| sent.what == Purpose::Init && sent.state == State::Waiting);
        waiting.map(|sent| sent.node).collect()
    }

    /// Moves the deadlines of a node's requests.
    pub(super) fn set_deadlines(&mut self, node: usize, new_us: Micros) {
        let moved = |Reverse((us, at)): Reverse<(Micros, usize)>| {
            Reverse((if self.requests[at].node == node { new_us } else { us }, at))
        };
        self.deadlines = self.deadlines.drain().map(moved).collect();
    }

    pub(super) fn in_flight(&self) -> usize {
        self.waiting + self.follow_ups.len()
    }

    /// The number of operations in flight. Requests of the lab itself do not count.
    pub(super) fn ops_in_flight(&self) -> usize {
        let is_op =
            |at: usize| self.requests[at].state == State::Waiting && matches!(self.requests[at].what, Purpose::Op(_));
        self.deadlines.iter().filter(|Reverse((_, at))| is_op(*at)).count() + self.follow_ups.len()
    }

    /// When the next operation can be invoked, in the load stage.
    pub(super) fn next_op(&self) -> Option<Micros> {
        if self.recorded.is_some() {
            return self.next_replayed_op();
        }
        let is_over = self.ends_us.is_some_and(|ends| self.next_op_us >= ends);
        (self.free > 0 && !is_over).then_some(self.next_op_us)
    }

    /// When the next operation of a replay is due.
    pub(super) fn next_replayed_op(&self) -> Option<Micros> {
        // A replay never advances `next_op_us`, so that is still the time at which the clients started.
        self.recorded.as_ref()?.front().map(|next| self.next_op_us + next.at_us)
    }

    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.deadlines.peek().map(|Reverse((at, _))| *at)
    }

    /// Builds an `init` request that lists `members`, or all initial nodes.
    pub(super) fn init(&mut self, now: Micros, node: usize, members: Option<&[usize]>, settings: &Settings) -> Vec<u8> {
        let client = self.open();
        let msg_id = self.register(now, client, node, Purpose::Init, INIT_TIMEOUT_US);

        let id = settings.id(node);
        if self.all_ids.is_empty() {
            self.all_ids = ids(0..settings.nodes);
        }
        let listed = members.map(|members| ids(members.iter().copied()));
        let all = listed.as_ref().unwrap_or(&self.all_ids);
        let body = format!(r#"{{"type":"init","node_id":"{id}","node_ids":[{all}],"msg_id":{msg_id}}}"#);
        line(self.requests.len(), client, &id, &body)
    }

    pub(super) fn topology(&mut self, now: Micros, node: usize, settings: &Settings) -> Vec<u8> {
        let client = self.open();
        let msg_id = self.register(now, client, node, Purpose::Topology, INIT_TIMEOUT_US);
        let neighbours = topology::json(settings, node);
        let body = format!(r#"{{"type":"topology","topology":{neighbours},"msg_id":{msg_id}}}"#);
        line(self.requests.len(), client, &settings.id(node), &body)
    }

    /// Returns the number of a new client. Maelstrom opens one for each `init` and each `topology`, so both requests
    /// always have `msg_id` 1, and some nodes rely on that.
    fn open(&mut self) -> usize {
        self.next_id += 1;
        self.next_id - 1
    }

    /// Builds the requests that preload the first node with values.
    pub(super) fn preload(&mut self, now: Micros, settings: &Settings) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        for (kind, fields) in settings.workload.data_type().preload(settings) {
            lines.push(self.lab_request(now, 0, kind, &fields, settings));
        }
        lines
    }

    /// Builds a request from the lab itself. Each of `fields` is preceded by a comma.
    pub(super) fn lab_request(
        &mut self,
        now: Micros,
        node: usize,
        kind: &'static str,
        fields: &str,
        settings: &Settings,
    ) -> Vec<u8> {
        self.request_of_lab(now, node, kind, fields, Purpose::Lab(kind), settings)
    }

    /// Builds a membership request.
    pub(super) fn operator_request(
        &mut self,
        now: Micros,
        node: usize,
        command: Command,
        settings: &Settings,
    ) -> Vec<u8> {
        self.request_of_lab(now, node, command.kind(), &command.fields(), Purpose::Operator(command), settings)
    }

    pub(super) fn request_of_lab(
        &mut self,
        now: Micros,
        node: usize,
        kind: &str,
        fields: &str,
        what: Purpose,
        settings: &Settings,
    ) -> Vec<u8> {
        let msg_id = self.register(now, 0, node, what, INIT_TIMEOUT_US);
        line(self.requests.len(), 0, &settings.id(node), &format!(r#"{{"type":"{kind}"{fields},"msg_id":{msg_id}}}"#))
    }

    /// The next operation, if one is due and a client is free.
    pub(super) fn generate(&mut self, now: Micros, settings: &Settings) -> Option<Invocation> {
        if self.recorded.is_some() {
            return self.repeat_next(now);
        }
        if self.free == 0 || now < self.next_op_us || self.ends_us.is_some_and(|ends| now >= ends) {
            return None;
        }

        let is_write = self.rng.random::<f64>() < settings.write_share;
        let writers = if settings.writers == 0 { settings.seats() } else { settings.writers };
        let count = self.workers.len();
        let is_eligible = |at: usize| !self.workers[at].is_busy && (!is_write || self.node_of(at) < writers);
        let client = (0..count).map(|step| (self.turn + step) % count).find(|at| is_eligible(*at))?;
        self.turn = (client + 1) % count;

        // The gap to the next operation is uniform in [0, 2 / rate).
        let gap = 2.0 * SECOND as f64 / settings.rate * self.rng.random::<f64>();
        self.next_op_us = now.max(self.next_op_us) + gap as Micros;

        let call = self.calls.draw(client, &mut self.rng, is_write);
        Some(Invocation { client, node: self.node_of(client), phase: Phase::Main, call })
    }

    /// The next replayed operation, if it is due. If its client is still busy because a reply is slower than in the
    /// recorded run, the client continues under a new id.
    fn repeat_next(&mut self, now: Micros) -> Option<Invocation> {
        if self.next_replayed_op()? > now {
            return None;
        }

        let Request { client, node, call, .. } = self.recorded.as_mut()?.pop_front()?;
        self.calls.note(&call);
        if let Some(worker) = self.workers.get_mut(client).filter(|worker| worker.is_busy) {
            worker.id = self.next_id;
            self.next_id += 1;
        }
        Some(Invocation { client, node, phase: Phase::Main, call })
    }

    /// Invokes an operation. If the node is known to be down, the operation fails and `None` is returned.
    pub(super) fn invoke(
        &mut self,
        now: Micros,
        invocation: Invocation,
        is_up: bool,
        settings: &Settings,
    ) -> Option<Vec<u8>> {
        let Invocation { client, node, phase, call } = invocation;
        let index = self.history.ops.len();
        let outcome = if is_up {
            Outcome::Info { why: Doubt::InFlight }
        } else {
            Outcome::Fail { code: -1, text: format!("{} is down", settings.id(node)) }
        };
        let data_type = settings.workload.data_type();
        let kind = data_type.request(&call);
        let fields = data_type.fields(&call, settings.values);
        self.history.ops.push(Op { index, client, node, phase, call, invoked_us: now, completed_us: now, outcome });

        if !is_up {
            return None;
        }

        let id = self.workers.get(client).map_or(0, |worker| worker.id);
        let msg_id = self.register(now, id, node, Purpose::Op(index), self.timeout_us);
        self.reserve(client);

        let body = format!(r#"{{"type":"{kind}"{fields},"msg_id":{msg_id}}}"#);
        Some(line(self.requests.len(), id, &settings.id(node), &body))
    }

    /// Returns the request's `msg_id`.
    fn register(&mut self, now: Micros, client: usize, node: usize, what: Purpose, timeout_us: Micros) -> usize {
        let at = self.requests.len();
        self.requests.push(Sent { client, node, what, state: State::Waiting, sent_us: now });
        self.deadlines.push(Reverse((now + timeout_us, at)));
        self.waiting += 1;

        self.by_client.resize_with(self.next_id, Vec::new);
        self.by_client[client].push(at);
        self.by_client[client].len()
    }

    /// Records that a request was answered.
    pub(super) fn note_answered(&mut self, at: usize) {
        if let Some(worker) = self.worker_with_id(self.requests[at].client) {
            self.release(worker);
        }
        self.end_request(at, State::Answered);
    }

    /// Records the outcome of an operation.
    pub(super) fn complete(&mut self, now: Micros, op: usize, outcome: Outcome) {
        if matches!(outcome, Outcome::Ok { .. }) {
            self.acknowledged += 1;
        }

        // As in Maelstrom, a new client replaces one that has crashed.
        let worker = self.history.ops[op].client;
        if matches!(outcome, Outcome::Info { why: Doubt::ClientCrashed { .. } }) && worker < self.workers.len() {
            self.workers[worker].id = self.open();
        }

        // Delay an operation that was waiting for this client by a microsecond. It then follows everything that nodes
        // do at this instant, as it will in a replay.
        if self.recorded.is_none() && self.free <= 1 {
            self.next_op_us = self.next_op_us.max(now + 1);
        }

        let op = &mut self.history.ops[op];
        op.outcome = outcome;
        op.completed_us = now;

        let Op { client, node, phase, .. } = *op;
        let follow_up = self.calls.ended(op);
        // A recording already contains the follow-up requests.
        let is_recorded = self.recorded.is_some() && phase != Phase::Final;
        if !is_recorded && let Some(call) = follow_up {
            // Run it after everything that nodes do at this instant, as a replay will.
            self.follow_ups.push_back((now + 1, Invocation { client, node, phase, call }));
            self.reserve(client);
        } else if phase == Phase::Final && self.keeps_reading {
            self.final_reads.push((now + FINAL_READ_INTERVAL_US, client));
        }
    }

    fn worker_with_id(&self, id: usize) -> Option<usize> {
        self.workers.iter().position(|worker| worker.id == id)
    }

    /// Marks a client as busy. [`LAB`] has no worker, and is never busy.
    fn reserve(&mut self, client: usize) {
        if let Some(worker) = self.workers.get_mut(client)
            && !worker.is_busy
        {
            worker.is_busy = true;
            self.free -= 1;
        }
    }

    fn release(&mut self, client: usize) {
        if let Some(worker) = self.workers.get_mut(client)
            && worker.is_busy
        {
            worker.is_busy = false;
            self.free += 1;
        }
    }

    /// Returns the next follow-up call, if one is due.
    pub(super) fn poll_follow_up(&mut self, now: Micros) -> Option<Invocation> {
        let (_, invocation) = self.follow_ups.pop_front_if(|(due_us, _)| *due_us <= now)?;
        self.release(invocation.client);
        Some(invocation)
    }

    /// When the next follow-up call is due.
    pub(super) fn next_follow_up_us(&self) -> Option<Micros> {
        self.follow_ups.front().map(|(due_us, _)| *due_us)
    }

    /// Schedules a final read for every client.
    pub(super) fn begin_final_reads(&mut self, now: Micros) {
        self.final_reads = (0..self.workers.len()).map(|client| (now, client)).collect();
    }

    pub(super) fn next_final_read_us(&self) -> Option<Micros> {
        self.final_reads.iter().map(|(due_us, _)| *due_us).min()
    }

    /// Returns the next final read, if one is due. Clients that have read everything are skipped.
    pub(super) fn poll_final_read(&mut self, now: Micros) -> Option<Invocation> {
        while let Some(place) = self.final_reads.iter().position(|(due_us, _)| *due_us <= now) {
            let (_, client) = self.final_reads.remove(place);
            if let Some(call) = self.calls.last(client) {
                self.keeps_reading = true;
                return Some(Invocation { client, node: self.node_of(client), phase: Phase::Final, call });
            }
        }
        None
    }

    pub(super) fn end_final_reads(&mut self) {
        self.final_reads.clear();
    }

    /// Expires and returns the next request that timed out, if any.
    pub(super) fn poll_timed_out(&mut self, now: Micros) -> Option<Sent> {
        loop {
            let Reverse((deadline, at)) = *self.deadlines.peek()?;
            let request = self.requests[at];
            if request.state != State::Waiting {
                self.deadlines.pop();
                continue;
            }
            if deadline > now {
                return None;
            }

            self.deadlines.pop();
            self.abandon(now, at, "no reply in time");
            return Some(request);
        }
    }

    /// Abandons the pending requests of a node that went down.
    pub(super) fn lose_node(&mut self, now: Micros, node: usize, why: &str) {
        // Old deadlines have been removed, so this scan is short.
        let lost: Vec<usize> = self
            .deadlines
            .iter()
            .map(|Reverse((_, at))| *at)
            .filter(|at| self.requests[*at].node == node && self.requests[*at].state == State::Waiting)
            .collect();
        for at in lost {
            self.abandon(now, at, why);
        }
    }

    fn abandon(&mut self, now: Micros, at: usize, why: &str) {
        let request = self.requests[at];
        if let Purpose::Op(op) = request.what {
            self.complete(now, op, Outcome::Info { why: why.into() });
        }

        // The client continues under a new id, so that a late reply can be recognized.
        if let Some(worker) = self.worker_with_id(request.client) {
            self.workers[worker].id = self.open();
            self.release(worker);
        }

        self.end_request(at, State::TimedOut);
    }

    fn end_request(&mut self, at: usize, state: State) {
        self.requests[at].state = state;
        self.waiting -= 1;

        // Remove the deadlines of finished requests from the front, to avoid needless wake-ups.
        while self.deadlines.peek().is_some_and(|Reverse((_, at))| self.requests[*at].state != State::Waiting) {
            self.deadlines.pop();
        }
    }

    /// The calls with which the lab inspects a node at the end. Empty if a client has already read this node.
    pub(super) fn inspection(&self, node: usize, settings: &Settings) -> Vec<Call> {
        let mut read = self.used.iter().take(settings.concurrency);
        let is_read = settings.workload.data_type().final_read().is_some() && read.any(|used| *used == node);
        if is_read { Vec::new() } else { self.calls.inspection() }
    }

    /// Sets the completion time of all operations that are still in flight when the run ends.
    pub(super) fn close(&mut self, now: Micros) {
        for request in &self.requests {
            if request.state == State::Waiting
                && let Purpose::Op(op) = request.what
            {
                self.history.ops[op].completed_us = now;
            }
        }
    }
}

/// Formats a line as Maelstrom does.
fn line(id: usize, client: usize, node: &str, body: &str) -> Vec<u8> {
    format!(r#"{{"id":{id},"src":"c{client}","dest":"{node}","body":{body}}}"#).into_bytes()
}
