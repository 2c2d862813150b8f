//! Checks that overhearing loses no change, and makes no claim of agreement or of copies false.
//!
//! The first byte chooses the number of diskless sensors. Each further three bytes are a step: a change, a timer, a
//! restart, or any earlier frame arriving at any node. Node 0 is a gateway that stays on. A sensor restarts only when
//! it reports that the gateway has its state, so the final state is known exactly.

mod sensor;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use sensor::Sensor;

const IDS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
const STEPS_MAX: usize = 200;

/// The set, the counter and the keys of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    set: BTreeSet<i64>,
    counter: i128,
    keys: BTreeMap<i64, i64>,
}

#[derive(Clone, Copy)]
enum Input<'a> {
    Broadcast(i64),
    Add,
    Write(i64, i64),
    Delete(i64),
    Timer,
    Receive(&'a str, &'a [u8]),
    Overhear(&'a str, &'a [u8]),
}

/// # Panics
/// If an invariant is violated.
pub fn check(script: &[u8]) {
    let Some((size, steps)) = script.split_first() else { return };
    let ids = &IDS[..[3, 3, 4, 10][usize::from(size % 4)]];
    let mut world = World { nodes: (0..ids.len()).map(|at| Sensor::boot(at, ids, 1, 0)).collect(), ..World::default() };
    world.incarnations = vec![1; ids.len()];
    world.held = (0..ids.len()).map(|at| HeldState { node: at, incarnation: 1, sum: world.nodes[at].sum() }).collect();

    for (number, &[kind, at, argument]) in (0..).zip(steps.as_chunks().0).take(STEPS_MAX) {
        let at = usize::from(at) % ids.len();
        world.ms += 2;
        match kind % 16 {
            0..=3 => world.change(at, argument, number),
            4 if at > 0 && world.nodes[at].agreeing(0).is_some() => world.restart(at),
            // Nobody overhears, and the node receives nothing.
            4 | 5 => world.run(20 * u64::from(argument), |to, listener| to == listener && to != at),
            // Everybody overhears, and the node misses the frames that are addressed to it.
            6 => world.run(20 * u64::from(argument), |to, listener| to != at || listener != at),
            7 | 8 => {
                world.ms = world.ms.max(world.nodes[at].due_ms().unwrap_or(0));
                world.input(at, Input::Timer);
            }
            // The frames in flight are lost.
            9 => world.in_flight_from = world.frames.len(),
            kind => {
                let age = usize::from(if kind == 10 { argument } else { argument % 8 });
                if let Some(frame) = world.frames.len().checked_sub(age + 1) {
                    world.deliver(frame, at);
                }
            }
        }
    }

    world.run(3_600_000, |_, _| true);
    for (at, node) in world.nodes.iter().enumerate() {
        assert_eq!(node.contents(), world.expected, "node {at}");
        assert_eq!(node.due_ms(), None, "node {at} should be quiet");
        assert!((0..ids.len()).all(|peer| peer == at || node.agreeing(peer).is_some()), "node {at} should be settled");
    }
}

#[derive(Clone)]
struct Frame {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

/// A state that a node has had.
#[derive(PartialEq, Eq, Hash)]
struct HeldState {
    node: usize,
    incarnation: u64,
    sum: (u64, u64),
}

/// The nodes that have had a value of the set.
struct Holders {
    writer: usize,
    bitmap: u16,
}

#[derive(Default)]
struct World {
    nodes: Vec<Sensor>,
    incarnations: Vec<u64>,
    ms: u64,
    /// All frames so far. Those from `in_flight_from` on are in flight.
    frames: Vec<Frame>,
    in_flight_from: usize,
    held: HashSet<HeldState>,
    /// Only for the values whose writer has not restarted.
    holders: BTreeMap<i64, Holders>,
    expected: Contents,
}

impl World {
    /// Each key has one writer, so that its last change wins.
    fn change(&mut self, at: usize, choice: u8, number: i64) {
        let key = 2 * at as i64 + i64::from(choice / 4 % 2);
        let input = match choice % 4 {
            0 => {
                self.expected.set.insert(number);
                self.holders.insert(number, Holders { writer: at, bitmap: 0 });
                Input::Broadcast(number)
            }
            // The counter changes what all messages carry, so it is rarer.
            1 if choice < 64 => {
                self.expected.counter += 1;
                Input::Add
            }
            1 | 2 => {
                self.expected.keys.insert(key, number);
                Input::Write(key, number)
            }
            _ => {
                self.expected.keys.remove(&key);
                Input::Delete(key)
            }
        };
        self.input(at, input);
    }

    fn restart(&mut self, at: usize) {
        self.incarnations[at] += 1;
        self.nodes[at] = Sensor::boot(at, &IDS[..self.nodes.len()], self.incarnations[at], self.ms);
        self.holders.retain(|_, holders| holders.writer != at);
        self.input(at, Input::Timer);

        // From its fourth start on, a sensor continues a row, which is safe only if it reaches its peers.
        if self.incarnations[at] > 3 {
            self.run(15_000, |_, _| true);
        }
    }

    fn deliver(&mut self, frame: usize, at: usize) {
        let Frame { from, to, bytes } = self.frames[frame].clone();
        if at == from {
            return;
        }

        let input = if at == to { Input::Receive(IDS[from], &bytes) } else { Input::Overhear(IDS[from], &bytes) };
        self.input(at, input);
    }

    /// Runs the timers, and passes each frame in flight to the listeners for which `hears(recipient, listener)` is true.
    fn run(&mut self, ms: u64, hears: impl Fn(usize, usize) -> bool) {
        let end_ms = self.ms + ms;
        let nodes = 0..self.nodes.len();
        loop {
            assert!(self.frames.len() < 1_000_000, "the nodes should not answer each other forever");
            if let Some(&Frame { to, .. }) = self.frames.get(self.in_flight_from) {
                for listener in nodes.clone().filter(|listener| hears(to, *listener)) {
                    self.deliver(self.in_flight_from, listener);
                }
                self.in_flight_from += 1;
                continue;
            }

            let next = nodes.clone().filter_map(|at| Some((self.nodes[at].due_ms()?, at))).min();
            let Some((due, at)) = next.filter(|(due, _)| *due <= end_ms) else { return };
            self.ms = self.ms.max(due);
            self.input(at, Input::Timer);
        }
    }

    /// Passes an input to a node, and checks what the node then claims.
    fn input(&mut self, at: usize, input: Input<'_>) {
        let node = &mut self.nodes[at];
        let sent = node.handle(self.ms, input);
        self.frames.extend(sent.into_iter().map(|(to, bytes)| Frame { from: at, to, bytes }));

        let sum = node.sum();
        let is_new_state = self.held.insert(HeldState { node: at, incarnation: self.incarnations[at], sum });
        if is_new_state {
            for value in node.contents().set {
                self.holders.entry(value).and_modify(|holders| holders.bitmap |= 1 << at);
            }
        }

        for peer in 0..self.incarnations.len() {
            let Some(incarnation) = node.agreeing(peer) else { continue };
            let claim = HeldState { node: peer, incarnation, sum };
            assert!(self.held.contains(&claim), "node {peer} has never had the state of node {at}");
        }

        let copies = node.reported_copies();
        for (value, holders) in self.holders.iter().filter(|(_, holders)| holders.writer == at) {
            assert!(copies <= holders.bitmap.count_ones() as usize, "{value} has fewer than {copies} copies");
        }
    }
}
