//! Sensors on a radio that reaches only their neighbours, with frames of 222 bytes and 20 % loss.

use std::assert_matches;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, NodeIndex, Now, Standing, UpdateError, Value};
use rumormill_sim::{Cluster, Delay, Links, Speaker};

use crate::support::{Rng, Silence, for_lossy_seeds, reseed, sample, seeds};

const FRAME_BYTES: usize = 222;
pub(crate) const MINUTE_MS: u64 = 60_000;
const LIMITS: Limits =
    Limits { nodes: 25, rows: 100, known_peers: 25, values: 64, keys: 32, rumors: 8, id_bytes: 3, ..Limits::LEAST };

pub(crate) type Radio = Cluster<Speaker<Heap>>;

/// Which frames a node reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hearing {
    /// Only those that are addressed to it.
    Addressed,
    /// Also those that its neighbours send to others.
    Overhearing,
}

/// Starts nodes without wall clocks. `in_range` says whether the frames of one node reach another.
pub(crate) fn radio(nodes: usize, in_range: fn(usize, usize) -> bool, hearing: Hearing, seed: u64) -> Radio {
    let links = Links { delay: Delay::Uniform { least_us: 10_000, most_us: 30_000 }, loss: 0.2, ..Links::default() };
    let mut radio = Radio::vacant((0..nodes).map(|at| format!("s{at:02}")), links, reseed(seed));
    if hearing == Hearing::Overhearing {
        radio.let_nodes_overhear();
    }

    for at in 0..nodes {
        for to in (0..nodes).filter(|to| !in_range(at, *to)) {
            radio.cuts_mut().add(at, to);
        }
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

/// Changes a key, unless the node refuses that because it has not caught up since its start.
fn try_overwrite(radio: &mut Radio, at: usize, change: Change<'_>) {
    let result = radio.with(at, |node, now| node.update(now, change));
    assert_matches!(result, Ok(_) | Err(UpdateError::NotCaughtUp));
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
    let mut reached = vec![0];
    let mut rest = Vec::from_iter(1..radio.len());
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
    addressed: Target,
    overhearing: Target,
}

/// The maximum cost of a reading.
#[derive(Clone, Copy)]
struct Target {
    frames: u64,
    frames_with_one_down: u64,
    /// The 95th percentile of the delay.
    p95_s: u64,
}

const LAYOUTS: [Layout; 4] = [
    Layout {
        name: "8 in range",
        nodes: 8,
        in_range: |_, _| true,
        addressed: Target { frames: 50, frames_with_one_down: 80, p95_s: 3 },
        overhearing: Target { frames: 22, frames_with_one_down: 55, p95_s: 1 },
    },
    Layout {
        name: "star of 8",
        nodes: 8,
        in_range: |a, b| a == 0 || b == 0,
        addressed: Target { frames: 60, frames_with_one_down: 90, p95_s: 8 },
        overhearing: Target { frames: 42, frames_with_one_down: 75, p95_s: 4 },
    },
    Layout {
        name: "line of 8",
        nodes: 8,
        in_range: line,
        addressed: Target { frames: 70, frames_with_one_down: 105, p95_s: 8 },
        overhearing: Target { frames: 68, frames_with_one_down: 102, p95_s: 8 },
    },
    Layout {
        name: "5 × 5 grid",
        nodes: 25,
        in_range: |a, b| (a / 5).abs_diff(b / 5) + (a % 5).abs_diff(b % 5) == 1,
        addressed: Target { frames: 290, frames_with_one_down: 420, p95_s: 25 },
        overhearing: Target { frames: 175, frames_with_one_down: 335, p95_s: 2 },
    },
];

/// Runs 20 readings per seed, with the last `dead` nodes down from the first reading on. Returns the frames
/// that the others send per reading, and the sorted delays.
fn measure(layout: &Layout, hearing: Hearing, dead: usize) -> (u64, Vec<u64>) {
    let mut frames = 0;
    let mut delays = Vec::new();
    let alive = layout.nodes - dead;
    for seed in seeds(10) {
        let mut radio = radio(layout.nodes, layout.in_range, hearing, seed);
        assert_quiet_after(&mut radio, 30 * MINUTE_MS);
        for at in alive..layout.nodes {
            radio.crash(at);
        }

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
        for (hearing, target) in [(Hearing::Addressed, layout.addressed), (Hearing::Overhearing, layout.overhearing)] {
            for (dead, frames_max) in [(0, target.frames), (1, target.frames_with_one_down)] {
                let (frames, delays) = measure(layout, hearing, dead);
                let p95_ms = delays[delays.len() * 95 / 100];
                let case = format!("{}, {dead} down, {hearing:?}", layout.name);
                assert!(frames <= frames_max && p95_ms <= 1_000 * target.p95_s, "{case}: {frames} frames, {p95_ms} ms");
            }
        }
    }
}

/// Whether all nodes have the data, and only a probe can bring the rest of the agreement: each node that could learn
/// more of it from a linked peer takes that peer for distant. A node probes one distant peer about every 30 seconds, so
/// a few lost probes to the right one take more than half an hour.
fn waits_only_for_probes(radio: &mut Radio) -> bool {
    let members = 0..radio.len();
    let mut standings = Vec::new();
    for at in members.clone() {
        let read = |node: &mut Speaker<Heap>, now: Now| -> Vec<Standing> {
            members.clone().map(|peer| node.standing(NodeIndex(peer as u32), now.at)).collect()
        };
        standings.push(radio.with(at, read));
    }

    let cuts = radio.cuts_mut();
    let pairs = members.clone().flat_map(|at| members.clone().map(move |peer| (at, peer)));
    let links = pairs.filter(|(at, peer)| !cuts.is_cut(*at, *peer) && !cuts.is_cut(*peer, *at));
    let knows_more = |peer: usize, at: usize| {
        standings[peer].iter().zip(&standings[at]).any(|(theirs, own)| theirs.agrees && !own.agrees)
    };
    let sources: Vec<_> = links.filter(|(at, peer)| knows_more(*peer, *at)).collect();

    let are_all_distant = sources.iter().all(|(at, peer)| is_distant(standings[*at][*peer]));
    radio.is_converged() && !sources.is_empty() && are_all_distant
}

/// The rule of `gossip/peers/link.rs`: a link takes four unanswered messages per step, and two steps if it has worked.
fn is_distant(peer: Standing) -> bool {
    peer.unanswered >= if peer.heard_ms.is_some() { 8 } else { 4 }
}

/// The longest time until a node has probed each distant peer. One probe in three takes the peer that has waited
/// longest, and the pause is 30 s with a jitter of a quarter.
fn probe_round_ms(radio: &Radio) -> u64 {
    3 * radio.len() as u64 * 37_500
}

/// Starts a line of three, and restarts its last node while that is cut off for `ms`.
fn line_with_restarted_end(ms: u64) -> Radio {
    let mut radio = radio(3, line, Hearing::Addressed, 0);
    assert_quiet_after(&mut radio, 30 * MINUTE_MS);

    radio.partition(&[2]);
    boot(&mut radio, 2);
    radio.run_for_ms(ms);
    link(&mut radio, 1, 2);
    radio
}

#[test]
fn only_a_node_that_has_the_data_and_no_better_informed_neighbour_may_wait_for_a_probe() {
    let mut lost = line_with_restarted_end(10 * MINUTE_MS);
    assert!(waits_only_for_probes(&mut lost));

    update(&mut lost, 0, Change::Add(1));
    assert!(!waits_only_for_probes(&mut lost), "missing data should not be excused");

    let mut in_range = line_with_restarted_end(0);
    assert!(!waits_only_for_probes(&mut in_range), "a peer that is not distant should not be excused");
}

#[test]
fn random_layouts_converge_and_go_quiet_despite_one_way_links_restarts_and_moves() {
    for_lossy_seeds(sample(40), |seed| {
        let mut rng = Rng::new(seed);
        let nodes = 3 + rng.below(23) as usize;
        let hearing = if seed % 2 == 1 { Hearing::Overhearing } else { Hearing::Addressed };
        let mut radio = radio(nodes, |_, _| false, hearing, seed);
        for at in 1..nodes {
            place(&mut radio, at, rng.below(at as u64) as usize, &mut rng);
        }

        // The values whose writer has not restarted since.
        let mut kept = Vec::new();

        for step in 0..20 {
            let at = rng.below(nodes as u64) as usize;
            let key = Value::Int(step % 3);
            let value = Value::Int(step);
            match rng.below(8) {
                0 => {
                    boot(&mut radio, at);
                    kept.retain(|(writer, _)| *writer != at);
                }
                1 | 2 => place(&mut radio, at, rng.below(nodes as u64) as usize, &mut rng),
                3 => update(&mut radio, at, Change::Add(1)),
                4 => try_overwrite(&mut radio, at, Change::Write { key, value }),
                5 => try_overwrite(&mut radio, at, Change::Delete { key }),
                _ => {
                    update(&mut radio, at, Change::Broadcast(value));
                    kept.push((at, value));
                }
            }
            connect(&mut radio, &mut rng);
            radio.run_for_ms(rng.below([500, 10_000, 2 * MINUTE_MS][seed as usize % 3]));
        }

        radio.run_for_ms(30 * MINUTE_MS);
        let silence = if waits_only_for_probes(&mut radio) { Silence::AfterLossEnded } else { Silence::DespiteLoss };
        if silence == Silence::AfterLossEnded {
            radio.links_mut().loss = 0.0;
            radio.run_for_ms(probe_round_ms(&radio));
        }

        assert_quiet_after(&mut radio, 0);
        assert!(kept.iter().all(|(_, value)| radio.node(0).store().set.contains(*value)));
        silence
    });
}

#[test]
fn an_overheard_change_is_used_only_if_no_gap_or_skip_precedes_it() {
    for keys in [[1, 2], [1, 1]] {
        let mut radio = radio(3, |a, b| a + b == 1, Hearing::Addressed, 0);
        let [first, second] = keys.map(|key| Change::Write { key: Value::Int(key), value: Value::Int(0) });
        update(&mut radio, 0, first);
        radio.run_for_ms(MINUTE_MS);

        // The first peer is sent only the second change. The other peer is sent both dots.
        let ids = ["s00", "s01", "s02"];
        let mut stored = [None; 2];
        let mut bytes = Vec::new();
        radio.with(0, |sender, now| {
            sender.update(now, second).unwrap();
            sender.copy_now(2);
            while let Some(to) = sender.poll_compact(now, FRAME_BYTES, &mut bytes).unwrap() {
                let mut listener =
                    Member::<Heap>::join_with_limits(*sender.config(), LIMITS, ids[3 - to.at()], ids, now).unwrap();
                listener.handle_overheard(now, "s00", &bytes).unwrap();
                bytes.clear();
                assert_ne!(listener.next_peer(), Some(sender.me()), "the request should not be answered");
                stored[to.at() - 1] = Some(listener.stats().entries_applied > 0);
            }
        });

        assert_eq!(stored, [Some(false), Some(keys[0] != keys[1])]);
    }
}
