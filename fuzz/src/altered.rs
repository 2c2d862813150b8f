//! One faulty member and one correct member. The first node's messages are altered in transit to the second node;
//! afterwards the two communicate normally.
//!
//! The second node may reject any altered message. Whatever was sent, [`Exchange::end`] then checks these invariants:
//!
//! 1. No table and no message exceeds its limit, and the receiver accepts every message.
//! 2. Each node stores every set value that was added at that node: no message removes an entry.
//! 3. Both nodes have the same state, unless an altered message claimed a *frontier* that the first node had not
//!    reached (`claims.rs`). An altered message may carry forged entries, which the second node treats like any other
//!    change. It merges and forwards them, and the first node merges them too. Merging is a join, so both nodes end
//!    with the join of their states. A forged entry in one of the first node's rows makes that node abandon the row and
//!    start a new epoch. All other false information about the first node (digest, agreement, incarnation, requests,
//!    ordinals) is corrected by its later messages: each carries its digest, and its version vector if the digests
//!    differ.
//!
//! After a false frontier, each node may permanently miss entries of the other, because a node is not sent entries that
//! it is believed to store. core/tests/it/faults/attacks.rs tests this attack.
//!
//! In the keyspace the digest omits the values of string keys. After an alteration, the third invariant therefore
//! ignores different values under an equal string key and timestamp.
//!
//! The third invariant applies only if no node rejected an entry because a table was full. The nodes need not *know*
//! that their states are equal: after some attacks, a node distrusts a peer's agreement until the peer restarts. The
//! two therefore need not be settled or silent. The false claim that all members have a node's state causes divergence
//! only when a third node is unreachable; with two nodes, the subject of the claim knows that it is false and keeps
//! sending.

mod claims;
mod script;

use std::collections::{BTreeSet, VecDeque};

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, Options, Protocol, Transmit, Value};
use rumormill_sim::{Delay, Fate, Links, Micros, Network, Nodes, State};

use crate::edit::Edit;
use claims::claims_more_than;
use script::{Setup, Step, steps};

/// The maximum number of steps run per script.
const STEPS_MAX: usize = 64;
/// The maximum duration of the phase in which messages are altered, in milliseconds.
const ALTERED_MS_MAX: u64 = 600_000;
/// Without faults, two nodes converge within this time. It is long because bumps above forged incarnations back off up
/// to five minutes.
const CONVERGENCE_TIMEOUT_US: Micros = 1_800 * 1_000_000;
/// A run with permanently divergent nodes stops after this many messages, when their states no longer change.
const FORGED_MESSAGES_MAX: u64 = 500;
/// The one-way network delay.
const DELAY_US: Micros = 10_000;
/// The initial incarnation and epoch of both nodes.
const INCARNATION: u64 = 7;
const IDS: [&str; 2] = ["n1", "n2"];
const FIRST: usize = 0;
const SECOND: usize = 1;

/// Enough capacity for every entry in a script's messages, unless the script is mostly entries or selects small tables.
const LIMITS: Limits = Limits {
    nodes: 2,
    rows: 64,
    known_peers: 2,
    values: 512,
    set_text_bytes: 4_096,
    dense_values: 64,
    keys: 32,
    text_bytes: 16,
    store_text_bytes: 4_096,
    id_bytes: 8,
    rumors: 16,
    events: 0,
    payload_bytes: 64,
    staged_bytes: 0,
    held_replies: 0,
    changing_members: 1,
    clients: 1,
    relay: 1,
};

/// Checks one script.
///
/// # Panics
/// If an invariant is violated.
pub fn check(script: &[u8]) {
    let setup = Setup::of(script);
    let mut exchange = Exchange::new(&setup);
    for step in steps(script).take(STEPS_MAX) {
        exchange.step(step);
    }
    exchange.end();
}

struct Exchange {
    nodes: Nodes<Member<Heap>>,
    network: Network<Vec<u8>>,
    limits: Limits,
    protocol: Protocol,
    now_us: Micros,
    /// The edits for the first node's next messages.
    edits: VecDeque<Vec<Edit>>,
    /// The first node's sent messages, before any edits.
    history: Vec<Vec<u8>>,
    /// Whether an altered message claimed a frontier that the first node had not reached.
    forged: bool,
    /// The set values added at each node.
    added: [BTreeSet<String>; 2],
    /// Whether the first node's messages are still being altered.
    is_altered: bool,
    /// Whether a message was delivered with other content than it was sent with.
    has_changed_message: bool,
}

impl Exchange {
    fn new(setup: &Setup) -> Self {
        let limits = if setup.small { Limits { values: 8, keys: 2, rows: 8, ..LIMITS } } else { LIMITS };
        let config = Config { strategy: setup.strategy, incarnation: INCARNATION, ..Config::default() };
        let mut options = Options::new(config);
        options.limits = Some(limits);
        options.protocol = setup.protocol;
        options.config.max_message_bytes = options.min_message_bytes(&limits) + setup.message_bytes;

        let mut exchange = Self {
            nodes: Nodes::new(2),
            network: Network::new(2, Links { delay: Delay::Constant(DELAY_US), ..Links::default() }, 0),
            limits,
            protocol: setup.protocol,
            now_us: 0,
            edits: VecDeque::new(),
            history: Vec::new(),
            forged: false,
            added: Default::default(),
            is_altered: true,
            has_changed_message: false,
        };

        for at in [FIRST, SECOND] {
            options.config.seed = at as u64;
            let member = Member::join_with_options(options, IDS[at], IDS, exchange.nodes.clock(0, at));
            exchange.nodes.start(at, member.expect("the options are valid for two nodes"));
            exchange.drain(at);
        }
        exchange
    }

    fn step(&mut self, step: Step<'_>) {
        match step {
            Step::Change(at, change) => self.update(at, change),
            Step::Execute(at, operation) => {
                // The operation may be invalid, or the store full.
                self.nodes.with(self.now_us, at, |node, now| node.execute(now, operation).is_ok());
                self.drain(at);
            }
            Step::Pass(ms) => {
                let until_us = (self.now_us + ms * 1_000).min(ALTERED_MS_MAX * 1_000);
                self.run_until(until_us);
            }
            Step::Edit(edit) => match self.edits.back_mut() {
                Some(edits) => edits.push(edit),
                None => self.edits.push_back(vec![edit]),
            },
            Step::NextMessage => self.edits.push_back(Vec::new()),
        }
    }

    fn update(&mut self, at: usize, change: Change<'_>) {
        let done = self.nodes.with(self.now_us, at, |node, now| node.update(now, change));
        if let (Some(Ok(_)), Change::Broadcast(value)) = (done, change) {
            self.added[at].insert(format!("{value:?}"));
        }
        self.drain(at);
    }

    fn run_until(&mut self, until_us: Micros) {
        while self.run_next_event(until_us) {}
        self.now_us = self.now_us.max(until_us);
    }

    /// Returns false if no event is due by `until_us`.
    fn run_next_event(&mut self, until_us: Micros) -> bool {
        let arrival = self.network.poll_timeout();
        let timer = self.nodes.poll_timeout();
        let next = [arrival, timer.map(|(due, _)| due)].into_iter().flatten().min();
        let Some(due) = next.filter(|due| *due <= until_us) else { return false };
        self.now_us = self.now_us.max(due);

        if let Some(arrived) = self.network.poll(self.now_us) {
            trace(self.now_us, arrived.to, &arrived.payload);
            let fate = self.nodes.handle_line(self.now_us, arrived.to, &arrived.payload);
            let may_refuse = self.is_altered && arrived.to == SECOND;
            assert!(may_refuse || fate == Fate::Taken, "{fate:?}: {}", arrived.payload.escape_ascii());
            self.drain(arrived.to);
        } else if let Some((_, at)) = timer {
            self.nodes.handle_timeout(self.now_us, at);
            self.drain(at);
        }
        true
    }

    /// Sends a node's pending messages and checks its tables.
    fn drain(&mut self, at: usize) {
        let mut line = Vec::new();
        while let Some(sent) = self.nodes.poll_transmit(self.now_us, at, &mut line) {
            match sent {
                // An edit turned the peer's message into a client request. Nodes ignore replies.
                Transmit::Reply => {}
                Transmit::Gossip(_) => self.send(at, &line),
            }
        }

        let node = self.node(at);
        let store = node.store();
        let rows = node.replica().causality.rows.len();
        // The plain map has headroom for the entries of peers.
        let keys_max = if self.protocol == Protocol::PlainMap { 5 * self.limits.keys } else { self.limits.keys };
        assert!(store.set.len() <= self.limits.values && store.map.len() <= keys_max);
        // In the keyspace the row table grows.
        assert!(rows <= self.limits.rows || self.protocol == Protocol::Keyspace);
    }

    fn send(&mut self, from: usize, line: &[u8]) {
        let max = self.node(from).config().max_message_bytes;
        assert!(line.len() <= max, "{} bytes, {max} are allowed: {}", line.len(), line.escape_ascii());

        let line = line.trim_ascii_end().to_vec();
        let sent = if self.is_altered && from == FIRST { self.alter(line) } else { Some(line) };
        if let Some(line) = sent {
            self.network.send(self.now_us, from, 1 - from, line.len() + 1, line);
        }
    }

    /// Applies the next edits to a message of the first node. Returns `None` if they drop it.
    fn alter(&mut self, line: Vec<u8>) -> Option<Vec<u8>> {
        let edits = self.edits.pop_front().unwrap_or_default();
        let altered = edits.iter().try_fold(line.clone(), |line, edit| edit.apply(line, &self.history));
        self.history.push(line);
        let altered = altered?;
        self.has_changed_message |= !self.history.contains(&altered);

        let causality = &self.node(FIRST).replica().causality;
        let reached = |name: &str| causality.find_row(name).map_or(0, |row| causality.rows.get(row).frontier);
        self.forged |= claims_more_than(&altered, reached);
        Some(altered)
    }

    /// Runs both nodes without faults, then checks the invariants in the module documentation.
    fn end(mut self) {
        // Messages in flight may have been altered, so deliver them under the old rules.
        self.edits.clear();
        self.run_until(self.now_us + DELAY_US);
        self.is_altered = false;

        let until_us = self.now_us + CONVERGENCE_TIMEOUT_US;
        let sent_before = self.network.counts().sent;
        // A key expires at slightly different times on the two nodes, and leaves a digest only when a timer fires.
        while self.node(FIRST).digest() != self.node(SECOND).digest() || self.state(FIRST) != self.state(SECOND) {
            if self.is_full() {
                return;
            }
            let gives_up = self.forged && self.network.counts().sent > sent_before + FORGED_MESSAGES_MAX;
            if gives_up || !self.run_next_event(until_us) {
                assert!(self.forged, "the nodes diverged: {}", self.difference());
                break;
            }
        }

        let [first, second] = [FIRST, SECOND].map(|at| self.state(at));
        let is_equal = self.node(FIRST).digest() == self.node(SECOND).digest();
        assert!(!is_equal || first == second, "equal digests but different states: {}", self.difference());
        for (at, state) in [&first, &second].into_iter().enumerate() {
            assert!(
                self.added[at].is_subset(&state.set),
                "missing some of {:?}: {}",
                self.added[at],
                self.difference()
            );
        }
    }

    /// The part of a node's state on which the nodes must agree.
    fn state(&self, at: usize) -> State {
        let mut state = State::of(self.node(at));
        if self.has_changed_message && self.node(at).protocol() == Protocol::Keyspace {
            for (key, (value, _)) in &mut state.map {
                if key.starts_with("Text(") {
                    value.clear();
                }
            }
        }
        state
    }

    /// Whether a full table rejected an entry, so that the nodes cannot converge.
    fn is_full(&self) -> bool {
        let refused = |(_, node): (usize, &Member<Heap>)| node.stats().refused_full + node.stats().refused_rows > 0;
        self.nodes.iter().any(refused)
    }

    fn difference(&self) -> String {
        let [first, second] = [FIRST, SECOND].map(|at| self.node(at));
        let states = State::of(second).against(&State::of(first));
        format!(
            "{states}\n{:?}\n{:?}\n{:?}\n{:?}\nafter {} ms",
            State::of(first),
            State::of(second),
            first.stats(),
            second.stats(),
            self.now_us / 1_000
        )
    }

    fn node(&self, at: usize) -> &Member<Heap> {
        self.nodes.get(at).expect("neither node is ever stopped")
    }
}

/// Prints each delivered message if `RUMORMILL_TRACE` is set, for debugging a fuzzer finding.
fn trace(now_us: Micros, to: usize, line: &[u8]) {
    if std::env::var_os("RUMORMILL_TRACE").is_some() {
        eprintln!("{} ms, {}: {}", now_us / 1_000, IDS[to], line.escape_ascii());
    }
}

/// Parses a set or map value of a script: an integer if possible, otherwise a string.
fn value(text: &str) -> Value<'_> {
    text.parse().map_or(Value::Text(text), Value::Int)
}

#[cfg(test)]
mod tests {
    use rumormill_sim::EPOCH_US;

    use super::*;

    #[test]
    fn only_a_string_key_in_the_keyspace_keeps_an_altered_value_until_it_is_written_again() {
        for (level, key, keeps_it) in [(2, "k", true), (2, "5", false), (0, "k", false)] {
            // One of the numbers in the message is the value.
            let differs = |number: usize, rewrite: &str| {
                let script = format!("!v{level}\n~60000\n#{number},0\na{key}:9\n~60000\n{rewrite}\n~60000");
                let mut exchange = Exchange::new(&Setup::of(script.as_bytes()));
                steps(script.as_bytes()).for_each(|step| exchange.step(step));
                let differs = State::of(exchange.node(FIRST)) != State::of(exchange.node(SECOND));
                exchange.end();
                differs
            };
            let found: Vec<_> = (0..16).filter(|number| differs(*number, "")).collect();
            assert_eq!(!found.is_empty(), keeps_it, "level {level}, key {key}");
            assert!(!found.into_iter().any(|number| differs(number, "ak:9")));
        }
    }

    #[test]
    fn a_script_uses_the_wall_clock_of_the_simulator() {
        let exchange = Exchange::new(&Setup::of(b""));
        assert_eq!(exchange.nodes.clock(0, FIRST).wall_us, Some(EPOCH_US));
        assert_eq!(exchange.node(FIRST).incarnation(), INCARNATION);
    }
}
