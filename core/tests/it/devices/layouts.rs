//! Sensors on a radio that reaches only their neighbours, with frames of 222 bytes and 20 % loss.

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, Value};
use rumormill_sim::{Cluster, Delay, Links, Speaker};

use crate::support::{Rng, for_seeds, reseed, sample, seeds};

const FRAME_BYTES: usize = 222;
pub(crate) const MINUTE_MS: u64 = 60_000;
const LIMITS: Limits =
    Limits { nodes: 25, rows: 100, known_peers: 25, values: 64, keys: 32, rumors: 8, id_bytes: 3, ..Limits::LEAST };

pub(crate) type Radio = Cluster<Speaker<Heap>>;

pub(crate) fn radio(nodes: usize, in_range: fn(usize, usize) -> bool, overhears: bool, seed: u64) -> Radio {
    let links = Links { delay: Delay::Uniform { least_us: 10_000, most_us: 30_000 }, loss: 0.2, ..Links::default() };
    let mut radio = Radio::vacant((0..nodes).map(|at| format!("s{at:02}")), links, reseed(seed));
    if overhears {
        radio.let_nodes_overhear();
    }
    for at in 0..nodes {
        (0..nodes).filter(|to| !in_range(at, *to)).for_each(|to| radio.cuts_mut().add(at, to));
        radio.set_clock(at, None);
        boot(&mut radio, at);
    }
    radio
}

pub(crate) fn boot(radio: &mut Radio, at: usize) {
    radio.start(at, |seat| Speaker::new(seat.member_with(Config::default(), LIMITS), |_| true, FRAME_BYTES));
}

pub(crate) fn update(radio: &mut Radio, at: usize, change: Change<'_>) {
    radio.with(at, |node, now| node.update(now, change)).unwrap();
}

/// Makes a change and runs for a minute. Returns the time until all running nodes had the change, in steps of 100 ms.
fn reading(radio: &mut Radio, at: usize, change: Change<'_>) -> u64 {
    update(radio, at, change);
    let mut elapsed_ms = 0;
    while elapsed_ms < MINUTE_MS && !radio.nodes().all(|node| node.digest().state == radio.node(at).digest().state) {
        radio.run_for_ms(100);
        elapsed_ms += 100;
    }
    radio.run_for_ms(MINUTE_MS - elapsed_ms);
    elapsed_ms
}

fn assert_quiet_after(radio: &mut Radio, ms: u64) {
    radio.run_for_ms(ms);
    let is_quiet = radio.is_silent() && radio.nodes().all(|node| node.is_settled());
    assert!(is_quiet && radio.is_converged(), "the cluster should be quiet {}", radio.summary());
}

pub(crate) fn link(radio: &mut Radio, a: usize, b: usize) {
    radio.cuts_mut().remove(a, b);
    radio.cuts_mut().remove(b, a);
}

/// Replaces a node's links with a two-way link to `neighbour` and up to two one-way links in each direction.
fn place(radio: &mut Radio, at: usize, neighbour: usize, rng: &mut Rng) {
    let nodes = radio.len() as u64;
    radio.partition(&[at]);
    link(radio, at, neighbour);
    for _ in 0..rng.below(3) {
        radio.cuts_mut().remove(at, rng.below(nodes) as usize);
        radio.cuts_mut().remove(rng.below(nodes) as usize, at);
    }
}

/// Adds random two-way links until those connect all nodes.
fn connect(radio: &mut Radio, rng: &mut Rng) {
    let (mut reached, mut rest) = (vec![0], Vec::from_iter(1..radio.len()));
    while !rest.is_empty() {
        let cuts = radio.cuts_mut();
        let is_linked = |a: &usize| reached.iter().any(|b| !cuts.is_cut(*a, *b) && !cuts.is_cut(*b, *a));
        if let Some(at) = rest.iter().position(is_linked) {
            reached.push(rest.swap_remove(at));
        } else {
            let [a, b] = [&reached, &rest].map(|side| side[rng.below(side.len() as u64) as usize]);
            link(radio, a, b);
        }
    }
}

pub(crate) fn line(a: usize, b: usize) -> bool {
    a.abs_diff(b) == 1
}

struct Layout {
    name: &'static str,
    nodes: usize,
    in_range: fn(usize, usize) -> bool,
    /// Without and with overhearing: the frames per reading with all members and with one down, and the 95th percentile
    /// of its delay in seconds.
    limits: [([u64; 2], u64); 2],
}

const LAYOUTS: [Layout; 4] = [
    Layout { name: "8 in range", nodes: 8, in_range: |_, _| true, limits: [([50, 80], 3), ([22, 55], 1)] },
    Layout { name: "star of 8", nodes: 8, in_range: |a, b| a == 0 || b == 0, limits: [([60, 90], 8), ([42, 75], 4)] },
    Layout { name: "line of 8", nodes: 8, in_range: line, limits: [([70, 105], 8), ([68, 102], 8)] },
    Layout {
        name: "5 × 5 grid",
        nodes: 25,
        in_range: |a, b| (a / 5).abs_diff(b / 5) + (a % 5).abs_diff(b % 5) == 1,
        limits: [([290, 420], 25), ([175, 335], 2)],
    },
];

/// Runs 20 readings per seed, with the last `dead` nodes down from the first reading on. Returns the frames
/// that the others send per reading, and the sorted delays.
fn measure(layout: &Layout, overhears: bool, dead: usize) -> (u64, Vec<u64>) {
    let (mut frames, mut delays, alive) = (0, Vec::new(), layout.nodes - dead);
    for seed in seeds(10) {
        let mut radio = radio(layout.nodes, layout.in_range, overhears, seed);
        assert_quiet_after(&mut radio, 30 * MINUTE_MS);
        (alive..layout.nodes).for_each(|at| radio.crash(at));
        let before = radio.counts().sent;
        for number in 0..20 {
            let [key, value] = [number % alive, number].map(|int| Value::Int(int as i64));
            delays.push(reading(&mut radio, number % alive, Change::Write { key, value }));
        }
        frames += radio.counts().sent - before;
        if dead == 0 {
            assert_quiet_after(&mut radio, 30 * MINUTE_MS);
        }
    }
    delays.sort_unstable();
    (frames / delays.len() as u64, delays)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_reading_is_cheap_and_quick_in_each_layout() {
    for layout in &LAYOUTS {
        for (overhears, (frames_max, p95_max_s)) in [false, true].into_iter().zip(layout.limits) {
            for (dead, frames_max) in frames_max.into_iter().enumerate() {
                let (frames, delays) = measure(layout, overhears, dead);
                let p95_ms = delays[delays.len() * 95 / 100];
                let case = format!("{}, {dead} down, overhearing {overhears}", layout.name);
                assert!(frames <= frames_max && p95_ms <= 1_000 * p95_max_s, "{case}: {frames} frames, {p95_ms} ms");
            }
        }
    }
}

#[test]
fn random_layouts_converge_and_go_quiet_despite_one_way_links_restarts_and_moves() {
    for_seeds(sample(40), |seed| {
        let mut rng = Rng::new(seed);
        let nodes = 3 + rng.below(23) as usize;
        let mut radio = radio(nodes, |_, _| false, seed % 2 == 1, seed);
        (1..nodes).for_each(|at| place(&mut radio, at, rng.below(at as u64) as usize, &mut rng));
        // The values whose writer has not restarted since.
        let mut kept = Vec::new();
        for step in 0..20 {
            let (at, key, value) = (rng.below(nodes as u64) as usize, Value::Int(step % 3), Value::Int(step));
            match rng.below(8) {
                0 => {
                    boot(&mut radio, at);
                    kept.retain(|(writer, _)| *writer != at);
                }
                1 | 2 => place(&mut radio, at, rng.below(nodes as u64) as usize, &mut rng),
                3 => update(&mut radio, at, Change::Add(1)),
                4 => update(&mut radio, at, Change::Write { key, value }),
                5 => update(&mut radio, at, Change::Delete { key }),
                _ => {
                    update(&mut radio, at, Change::Broadcast(value));
                    kept.push((at, value));
                }
            }
            connect(&mut radio, &mut rng);
            radio.run_for_ms(rng.below([500, 10_000, 2 * MINUTE_MS][seed as usize % 3]));
        }
        assert_quiet_after(&mut radio, 30 * MINUTE_MS);
        assert!(kept.iter().all(|(_, value)| radio.node(0).store().set.contains(*value)));
    });
}

#[test]
fn an_overheard_change_is_used_only_if_no_gap_or_skip_precedes_it() {
    for keys in [[1, 2], [1, 1]] {
        let mut radio = radio(3, |a, b| a + b == 1, false, 0);
        let [first, second] = keys.map(|key| Change::Write { key: Value::Int(key), value: Value::Int(0) });
        update(&mut radio, 0, first);
        radio.run_for_ms(MINUTE_MS);
        // The first peer is sent only the second change. The other peer is sent both dots.
        let (ids, mut stored, mut bytes) = (["s00", "s01", "s02"], [None; 2], Vec::new());
        radio.with(0, |sender, now| {
            sender.update(now, second).unwrap();
            sender.copy_now(2);
            while let Some(to) = sender.poll_compact(now, FRAME_BYTES, &mut bytes).unwrap() {
                let mut listener =
                    Member::<Heap>::join_with_limits(*sender.config(), LIMITS, ids[3 - to.at()], ids, now).unwrap();
                listener.handle_overheard(now, "s00", &std::mem::take(&mut bytes)).unwrap();
                assert_ne!(listener.next_peer(), Some(sender.me()), "the request should not be answered");
                stored[to.at() - 1] = Some(listener.stats().entries_applied > 0);
            }
        });
        assert_eq!(stored, [Some(false), Some(keys[0] != keys[1])]);
    }
}
