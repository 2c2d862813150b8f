//! Sensors on a radio that reaches only their neighbours, with frames of 222 bytes and 20 % loss.

use std::collections::BTreeMap;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, Now, Value};

use crate::support::{Rng, for_seeds, sample};

const FRAME_BYTES: usize = 222;
const LOSS_PER_MILLE: u64 = 200;
const MINUTE_MS: u64 = 60_000;

struct Frame {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

struct Radio {
    /// By sender and listener.
    in_range: Vec<Vec<bool>>,
    overhears: bool,
    ids: Vec<String>,
    nodes: Vec<Member<Heap>>,
    /// By arrival time, frame number and listener.
    air: BTreeMap<(u64, u64, usize), Frame>,
    frames: u64,
    ms: u64,
    rng: Rng,
}

impl Radio {
    fn new(nodes: usize, in_range: fn(usize, usize) -> bool, overhears: bool, seed: u64) -> Self {
        let in_range = (0..nodes).map(|from| (0..nodes).map(|to| in_range(from, to)).collect()).collect();
        let (ids, rng) = ((0..nodes).map(|at| format!("s{at:02}")).collect(), Rng(seed));
        let mut radio =
            Self { in_range, overhears, ids, nodes: Vec::new(), air: BTreeMap::new(), frames: 0, ms: 0, rng };
        radio.nodes = (0..nodes).map(|at| radio.boot(at, 1)).collect();
        radio
    }

    fn now(&self) -> Now {
        Now::monotonic_ms(self.ms)
    }

    fn boot(&mut self, at: usize, incarnation: u64) -> Member<Heap> {
        let config = Config { incarnation, seed: self.rng.next(), ..Config::default() };
        let limits = Limits {
            nodes: 25,
            rows: 100,
            known_peers: 25,
            values: 64,
            keys: 32,
            rumors: 8,
            id_bytes: 3,
            ..Limits::LEAST
        };
        Member::join_with_limits(config, limits, &self.ids[at], self.ids.iter().map(String::as_str), self.now())
            .unwrap()
    }

    fn update(&mut self, at: usize, change: Change<'_>) {
        let now = self.now();
        self.nodes[at].update(now, change).unwrap();
        self.transmit(at);
    }

    fn transmit(&mut self, from: usize) {
        let (now, mut bytes) = (self.now(), Vec::new());
        while let Some(to) = self.nodes[from].poll_compact(now, FRAME_BYTES, &mut bytes).unwrap() {
            self.frames += 1;
            for at in (0..self.nodes.len()).filter(|at| *at != from && self.in_range[from][*at]) {
                if (self.overhears || at == to.at()) && !self.rng.chance(LOSS_PER_MILLE) {
                    let arrival = self.ms + 10 + self.rng.below(20);
                    self.air.insert((arrival, self.frames, at), Frame { from, to: to.at(), bytes: bytes.clone() });
                }
            }
            bytes.clear();
        }
    }

    fn run_for_ms(&mut self, ms: u64) {
        let end = self.ms + ms;
        loop {
            let due = |at: usize| Some((self.nodes[at].poll_timeout()?.at.as_micros().div_ceil(1_000), true, at));
            let arrival = self.air.keys().next().map(|&(ms, _, at)| (ms, false, at));
            let next = (0..self.nodes.len()).filter_map(due).chain(arrival).min();
            let Some((ms, is_timer, at)) = next.filter(|next| next.0 <= end) else { break };
            self.ms = self.ms.max(ms);
            let now = self.now();
            if is_timer {
                self.nodes[at].handle_timeout(now);
            } else {
                let Frame { from, to, bytes } = self.air.pop_first().unwrap().1;
                let handle = if to == at { Member::handle_compact } else { Member::handle_overheard };
                handle(&mut self.nodes[at], now, &self.ids[from], &bytes).unwrap();
            }
            self.transmit(at);
        }
        self.ms = end;
    }

    /// Writes a node's own key and runs for a minute. Returns the time until the first `alive` nodes had it.
    fn reading(&mut self, number: usize, alive: usize) -> u64 {
        let ([key, value], start) = ([number % alive, number].map(|int| Value::Int(int as i64)), self.ms);
        self.update(number % alive, Change::Write { key, value });
        let has = |node: &Member<Heap>| node.store().map.get(key).is_some_and(|found| found.0 == value);
        while self.ms < start + MINUTE_MS && !self.nodes[..alive].iter().all(has) {
            self.run_for_ms(100);
        }
        let elapsed = self.ms - start;
        self.run_for_ms(MINUTE_MS - elapsed);
        elapsed
    }

    fn assert_quiet_after(&mut self, ms: u64) {
        self.run_for_ms(ms);
        for (at, node) in self.nodes.iter().enumerate() {
            assert_eq!(node.digest(), self.nodes[0].digest(), "node {at}");
            assert!(node.is_settled() && node.poll_timeout().is_none(), "node {at} should be quiet at {} ms", self.ms);
        }
    }

    /// Replaces a node's links with a two-way link to `neighbour` and up to two one-way links in each direction.
    fn place(&mut self, at: usize, neighbour: usize) {
        let nodes = self.nodes.len();
        for other in 0..nodes {
            (self.in_range[at][other], self.in_range[other][at]) = (other == neighbour, other == neighbour);
        }
        for _ in 0..self.rng.below(3) {
            self.in_range[at][self.rng.below(nodes as u64) as usize] = true;
            self.in_range[self.rng.below(nodes as u64) as usize][at] = true;
        }
    }

    /// Adds random two-way links until those connect all nodes.
    fn connect(&mut self) {
        let (mut reached, mut rest) = (vec![0], Vec::from_iter(1..self.nodes.len()));
        while !rest.is_empty() {
            let is_linked = |a: &usize| reached.iter().any(|b| self.in_range[*a][*b] && self.in_range[*b][*a]);
            if let Some(at) = rest.iter().position(is_linked) {
                reached.push(rest.swap_remove(at));
            } else {
                let [a, b] = [&reached, &rest].map(|side| side[self.rng.below(side.len() as u64) as usize]);
                (self.in_range[a][b], self.in_range[b][a]) = (true, true);
            }
        }
    }
}

struct Layout {
    name: &'static str,
    nodes: usize,
    in_range: fn(usize, usize) -> bool,
    /// Without and with overhearing: the frames per reading, and the 95th percentile of its delay in seconds.
    limits: [(u64, u64); 2],
}

const LAYOUTS: [Layout; 4] = [
    Layout { name: "8 in range", nodes: 8, in_range: |_, _| true, limits: [(50, 3), (28, 1)] },
    Layout { name: "star of 8", nodes: 8, in_range: |a, b| a == 0 || b == 0, limits: [(150, 13), (42, 4)] },
    Layout { name: "line of 8", nodes: 8, in_range: |a, b| a.abs_diff(b) == 1, limits: [(195, 10), (160, 8)] },
    Layout {
        name: "5 × 5 grid",
        nodes: 25,
        in_range: |a, b| (a / 5).abs_diff(b / 5) + (a % 5).abs_diff(b % 5) == 1,
        limits: [(520, 20), (220, 2)],
    },
];

/// Runs 20 readings per seed, with the last `dead` nodes down from the first reading on. Returns the frames
/// that the others send per reading, and the sorted delays.
fn measure(layout: &Layout, overhears: bool, dead: usize) -> (u64, Vec<u64>) {
    let (mut frames, mut delays, alive) = (0, Vec::new(), layout.nodes - dead);
    for seed in 0..sample(10) {
        println!("seed {seed}");
        let mut radio = Radio::new(layout.nodes, layout.in_range, overhears, seed);
        radio.assert_quiet_after(10 * MINUTE_MS);
        radio.nodes.truncate(alive);
        let before = radio.frames;
        delays.extend((0..20).map(|number| radio.reading(number, alive)));
        frames += radio.frames - before;
        if dead == 0 {
            radio.assert_quiet_after(30 * MINUTE_MS);
        }
    }
    delays.sort_unstable();
    (frames / delays.len() as u64, delays)
}

/// `testing/campaigns/simulation/layouts.py` publishes the lines that this test prints.
#[test]
#[ignore = "slow; the gate runs it"]
fn a_reading_is_cheap_and_quick_in_each_layout() {
    for layout in &LAYOUTS {
        for (overhears, (frames_max, p95_max_s)) in [false, true].into_iter().zip(layout.limits) {
            let [(frames, delays), (frames_with_dead, delays_with_dead)] =
                [0, 1].map(|dead| measure(layout, overhears, dead));
            let p95 = |delays: &[u64]| delays[delays.len() * 95 / 100];
            let (name, median, max) = (layout.name, delays[delays.len() / 2], delays[delays.len() - 1]);
            println!("layout;{name};{overhears};{frames};{frames_with_dead};{median};{};{max}", p95(&delays));
            assert!(frames <= frames_max && p95(&delays).max(p95(&delays_with_dead)) <= 1_000 * p95_max_s);
        }
    }
}

#[test]
fn random_layouts_converge_and_go_quiet_despite_one_way_links_restarts_and_moves() {
    let seeds = std::env::var("RUMORMILL_SEEDS").map_or(sample(40), |seeds| seeds.parse().unwrap());
    for_seeds(seeds, |seed| {
        let mut rng = Rng(seed);
        let nodes = 3 + rng.below(23) as usize;
        let mut radio = Radio::new(nodes, |_, _| false, seed % 2 == 1, seed);
        (1..nodes).for_each(|at| radio.place(at, rng.below(at as u64) as usize));
        // The values whose writer has not restarted since.
        let mut kept = Vec::new();
        for step in 0..20 {
            let (at, key, value) = (rng.below(nodes as u64) as usize, Value::Int(step % 3), Value::Int(step));
            match rng.below(8) {
                0 => {
                    radio.nodes[at] = radio.boot(at, radio.nodes[at].incarnation() + 1);
                    kept.retain(|(writer, _)| *writer != at);
                }
                1 | 2 => radio.place(at, rng.below(nodes as u64) as usize),
                3 => radio.update(at, Change::Add(1)),
                4 => radio.update(at, Change::Write { key, value }),
                5 => radio.update(at, Change::Delete { key }),
                _ => {
                    radio.update(at, Change::Broadcast(value));
                    kept.push((at, value));
                }
            }
            radio.connect();
            radio.run_for_ms(rng.below([500, 10_000, 2 * MINUTE_MS][seed as usize % 3]));
        }
        radio.assert_quiet_after(30 * MINUTE_MS);
        assert!(kept.iter().all(|(_, value)| radio.nodes[0].store().set.contains(*value)));
    });
}

#[test]
fn an_overheard_change_is_used_only_if_no_gap_or_skip_precedes_it() {
    for keys in [[1, 2], [1, 1]] {
        let mut radio = Radio::new(3, |a, b| a + b == 1, false, 0);
        let [first, second] = keys.map(|key| Change::Write { key: Value::Int(key), value: Value::Int(0) });
        radio.update(0, first);
        radio.run_for_ms(MINUTE_MS);
        let (now, mut bytes) = (radio.now(), Vec::new());
        radio.nodes[0].update(now, second).unwrap();
        radio.nodes[0].copy_now(2);
        // The first peer is sent only the second change. The other peer is sent both dots.
        let mut stored = [None; 2];
        while let Some(to) = radio.nodes[0].poll_compact(now, FRAME_BYTES, &mut bytes).unwrap() {
            let mut listener = radio.boot(3 - to.at(), 1);
            listener.handle_overheard(now, "s00", &std::mem::take(&mut bytes)).unwrap();
            assert_ne!(listener.next_peer(), Some(radio.nodes[0].me()), "the request should not be answered");
            stored[to.at() - 1] = Some(listener.stats().entries_applied > 0);
        }
        assert_eq!(stored, [Some(false), Some(keys[0] != keys[1])]);
    }
}
