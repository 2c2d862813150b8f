//! Two nodes, the messages in flight between them, and the execution of script steps.

use std::collections::VecDeque;

use rumormill_core::data_type::Application;
use rumormill_core::storage::Limits;
use rumormill_core::wire::Message;
use rumormill_core::{Config, Instant, Now, Options, config};

use super::pair::Pair;
use crate::script::{Facts, Op, Setup, Side, Step, steps};

/// The maximum number of steps run per script.
const STEPS_MAX: usize = 256;
/// The maximum number of messages in flight. Further ones are dropped.
const IN_FLIGHT_MAX: usize = 64;
/// The maximum number of messages delivered after one step.
const DELIVERIES_MAX: usize = 32;
/// The maximum number of messages that two nodes may exchange while no time passes.
const INSTANT_MESSAGES_MAX: usize = 2_048;
/// Wall time when a script starts, in microseconds.
const START_US: u64 = 1_700_000_000_000_000;
/// Monotonic time when a script starts, in milliseconds.
const START_MS: u64 = 1_000_000;

/// Prints each delivered message if `RUMORMILL_TRACE` is set, for debugging a fuzzer finding.
fn trace(now: Now, to: Side, line: &[u8]) {
    if std::env::var_os("RUMORMILL_TRACE").is_some() {
        eprintln!("{} ms, {to:?}: {}", now.at.as_micros() / 1_000, line.escape_ascii());
    }
}

/// Two nodes and the messages in flight between them.
pub(super) struct World<S: Application> {
    pub(super) setup: Setup,
    /// The member ids, and one non-member id.
    ids: Vec<String>,
    options: Options,
    pub(super) first: Pair<S>,
    pub(super) second: Pair<S>,
    in_flight: VecDeque<(Side, Vec<u8>)>,
    pub(super) sent: u64,
    pub(super) now_us: u64,
    pub(super) sink_bytes: usize,
    /// Whether a line impersonated a peer.
    pub(super) forged: bool,
    restarts: u64,
}

impl<S: Application> World<S> {
    pub(super) fn new(setup: Setup, limits: Limits) -> Self {
        let config = Config {
            workload: setup.workload,
            fanout: setup.fanout,
            gossip_interval_ms: setup.interval_ms,
            incarnation: setup.incarnation,
            seed: setup.seed,
            events: setup.events,
            ..Config::default()
        };
        let mut options = Options::new(config);
        options.limits = Some(limits);
        options.protocol = setup.protocol;
        // Fixed storage has none of these, and its twin on the heap has to behave the same.
        options.keeps_tombstones = S::ADJUSTABLE;
        options.store_headroom = S::ADJUSTABLE;
        options.tailored_lines = S::ADJUSTABLE;
        options.config.max_message_bytes = options.min_message_bytes(&limits) + setup.message_bytes;

        let ids = setup.ids(limits.id_bytes);
        let mut world = Self {
            setup,
            options,
            first: Pair::new(options, &ids[0]),
            second: Pair::new(options, &ids[1]),
            ids,
            in_flight: VecDeque::new(),
            sent: 0,
            now_us: START_MS * 1_000,
            sink_bytes: usize::MAX,
            forged: false,
            restarts: 0,
        };

        let ids = world.members();
        let now = world.now();
        world.second.join(&ids, now);
        if !setup.uninitialised {
            world.first.join(&ids, now);
        }
        world
    }

    fn members(&self) -> Vec<String> {
        self.ids[..self.setup.nodes].to_vec()
    }

    fn now(&self) -> Now {
        let at = Instant::from_micros(self.now_us);
        let wall_us = START_US + self.now_us - START_MS * 1_000;
        Now { at, wall_us: (!self.setup.clockless).then_some(wall_us) }
    }

    fn pair(&mut self, side: Side) -> &mut Pair<S> {
        match side {
            Side::First => &mut self.first,
            Side::Second => &mut self.second,
        }
    }

    pub(super) fn run(mut self, script: &[u8]) {
        for step in steps(script).take(STEPS_MAX) {
            let advances_time = matches!(step, Step::Pass(_) | Step::Wake);
            self.step(step);

            let now = self.now();
            self.first.compare_clocks(now);
            self.second.compare_clocks(now);
            if advances_time || !self.setup.delayed {
                self.deliver();
            }
        }
        self.converge();
    }

    fn step(&mut self, step: Step<'_>) {
        let keeps_sink_bytes = matches!(step, Step::SinkBytes(_));
        match step {
            Step::Line(side, line) => {
                let mut message = Message::new();
                let of_peer = message.decode(line).is_ok() && message.kind.is_some_and(|kind| kind.is_unanswered());
                self.forged |= of_peer;
                self.handle_line(side, line);
            }
            Step::Made(side, Op::Update(change)) => {
                let now = self.now();
                let sink_bytes = self.sink_bytes;
                if self.pair(side).is_initialised() {
                    let gossip = self.pair(side).update(now, &change, sink_bytes);
                    self.send(gossip);
                }
            }
            Step::Made(side, op) => {
                self.forged |= matches!(op, Op::Gossip { .. } | Op::Foreign { .. });
                let line = op.line(&self.facts(side));
                self.handle_line(side, line.as_bytes());
            }
            Step::Pass(ms) => {
                self.now_us += ms * 1_000;
                self.handle_timeout();
            }
            Step::Wake => {
                if let Some(at) = self.next_wakeup() {
                    self.now_us = self.now_us.max(at.as_micros());
                    self.handle_timeout();
                }
            }
            Step::Back(ms) => self.now_us -= (ms * 1_000).min(self.now_us),
            Step::SinkBytes(sink_bytes) => self.sink_bytes = sink_bytes,
            Step::Restart => self.restart(),
        }

        if !keeps_sink_bytes {
            self.sink_bytes = usize::MAX;
        }
    }

    fn facts(&mut self, side: Side) -> Facts {
        let ids = self.ids.clone();
        let incarnation = self.setup.incarnation;
        let node = &self.pair(side).node;
        let sum = rumormill_sim::Machine::digest(node);
        Facts {
            to: side as usize,
            ids,
            incarnation,
            sum: (sum.vector, sum.state),
            view: node.member().map_or(0, |member| member.gossip().view_name()),
            start_us: START_US,
        }
    }

    fn handle_line(&mut self, side: Side, line: &[u8]) {
        let now = self.now();
        let sink_bytes = self.sink_bytes;
        trace(now, side, line);
        let gossip = self.pair(side).handle_line(now, line, sink_bytes);
        self.send(gossip);
    }

    fn handle_timeout(&mut self) {
        let now = self.now();
        let sink_bytes = self.sink_bytes;
        for side in [Side::First, Side::Second] {
            let gossip = self.pair(side).handle_timeout(now, sink_bytes);
            self.send(gossip);
        }
    }

    fn restart(&mut self) {
        self.restarts += 1;
        let incarnation = (self.setup.incarnation + self.restarts).min(config::INCARNATION_MAX);
        self.options.config.incarnation = incarnation;

        self.second = Pair::new(self.options, &self.ids[1]);
        self.second.join(&self.members(), self.now());
    }

    fn next_wakeup(&self) -> Option<Instant> {
        let wakeups = [self.first.node.poll_timeout(), self.second.node.poll_timeout()];
        wakeups.into_iter().flatten().map(|wakeup| wakeup.at).min()
    }

    /// Queues messages, except those for nodes that are not running.
    fn send(&mut self, gossip: Vec<Vec<u8>>) {
        for line in gossip {
            let without_newline = &line[..line.len() - 1];
            let mut message = Message::new();
            if message.decode(without_newline).is_err() {
                continue;
            }
            let side = match message.dest {
                Some(dest) if dest.is(&self.first.me) => Side::First,
                Some(dest) if dest.is(&self.second.me) => Side::Second,
                _ => continue,
            };

            self.sent += 1;
            let lost = self.setup.lost > 0 && self.sent.is_multiple_of(self.setup.lost);
            if !lost && self.in_flight.len() < IN_FLIGHT_MAX {
                self.in_flight.push_back((side, without_newline.to_vec()));
            }
        }
    }

    fn deliver(&mut self) {
        for _ in 0..DELIVERIES_MAX {
            let Some((side, line)) = self.in_flight.pop_front() else { break };
            self.handle_line(side, &line);
        }
    }

    /// Delivers the messages in flight and their responses, without advancing time.
    pub(super) fn settle(&mut self) {
        for _ in 0..INSTANT_MESSAGES_MAX / DELIVERIES_MAX {
            self.deliver();
            if self.in_flight.is_empty() {
                return;
            }
        }
        panic!("after {INSTANT_MESSAGES_MAX} messages the nodes are still sending, and no time has passed");
    }

    /// Runs the next timer and delivers the resulting messages. Returns false if no timer is armed.
    pub(super) fn run_next_timer(&mut self) -> bool {
        let Some(at) = self.next_wakeup() else { return false };
        self.now_us = self.now_us.max(at.as_micros());
        self.handle_timeout();
        self.settle();
        true
    }
}
