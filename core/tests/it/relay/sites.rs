//! Strategy `relay` across sites that are 40 ms apart, in simulated time.

use std::ops::{Deref, DerefMut};

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Options, ServiceApi as _, Strategy, Value};
use rumormill_sim::{Delay, Links};

use crate::support::{CALM, Rng, Sim, for_seeds, limits, operate, sample};

const LOCAL_US: u64 = 200;
const LINK_US: u64 = 40_000;
const LAN: Links = Links { delay: Delay::Constant(LOCAL_US), ..CALM };
/// The length of the measured values. Headers are small in comparison, so bytes count copies.
const VALUE_BYTES: usize = 4_000;
const KEYS: u64 = 256;

const TWO: &[usize] = &[0, 0, 0, 1, 1, 1];
const THREE: &[usize] = &[0, 1, 2, 0, 1, 2, 0, 1, 2];

struct Sites {
    sim: Sim,
    /// The site of each node.
    site_of: Vec<usize>,
    /// The nodes that neither write nor count as receivers.
    down: Vec<usize>,
    writes: u64,
}

impl Deref for Sites {
    type Target = Sim;

    fn deref(&self) -> &Sim {
        &self.sim
    }
}

impl DerefMut for Sites {
    fn deref_mut(&mut self) -> &mut Sim {
        &mut self.sim
    }
}

/// The result of [`Sites::load`].
#[derive(Debug, Default)]
struct Seen {
    /// The longest time until a write reached a node in its own site.
    near_ms: u64,
    /// The same for the other sites. A write that has not arrived counts with its age at the end.
    far_ms: u64,
    /// How often a value was sent between sites, per other site.
    copies: f64,
}

/// A write that has not reached node `to` yet.
struct PendingWrite {
    from: usize,
    to: usize,
    seq: u64,
    written_at_ms: u64,
}

impl Sites {
    /// A converged cluster whose nodes have not measured any round trips.
    fn unmeasured(of: &[usize], seed: u64, interval_ms: Option<u32>) -> Self {
        let config = Config { strategy: Strategy::Relay, gossip_interval_ms: interval_ms, ..Config::default() };
        let mut options = Options::new(config);
        options.keeps_tombstones = false;
        options.limits = Some(Limits {
            keys: 2 * KEYS as usize,
            text_bytes: VALUE_BYTES,
            store_text_bytes: 4 << 20,
            rows: 256,
            ..limits(of.len())
        });
        options.adaptive_interval = true;

        let mut sim = Sim::with_options(of.len(), seed, LAN, options);
        for (from, to) in (0..of.len()).flat_map(|from| (0..of.len()).map(move |to| (from, to))) {
            sim.set_extra_delay(from, to, if of[from] == of[to] { 0 } else { LINK_US });
        }
        sim.keep_log();

        for at in 0..of.len() {
            sim.ask(at, r#""type":"read""#);
        }
        sim.fall_silent(30_000);
        Self { sim, site_of: of.to_vec(), down: Vec::new(), writes: 0 }
    }

    /// A converged cluster in which all nodes know the true round trips.
    fn new(of: &[usize]) -> Self {
        let mut sites = Self::unmeasured(of, 1, None);
        for at in 0..of.len() {
            sites.measure(at);
        }

        sites.load(20, 1_000);
        sites.fall_silent(30_000);
        sites
    }

    /// Reports the true round trips to a node.
    fn measure(&mut self, at: usize) {
        let of = self.site_of.clone();
        self.report(at, |peer| of[peer] == of[at]);
    }

    /// Reports short round trips for the near peers to a node, and long ones for the others.
    fn report(&mut self, at: usize, is_near: impl Fn(usize) -> bool) {
        let round_trip_us = |id: &str| Some(2 * (LOCAL_US + if is_near(id[1..].parse().ok()?) { 0 } else { LINK_US }));
        self.with(at, |node, now| node.set_round_trips(now, round_trip_us));
    }

    fn up(&self) -> Vec<usize> {
        (0..self.len()).filter(|at| !self.down.contains(at)).collect()
    }

    fn isolate(&mut self, at: usize) {
        self.partition(&[at]);
        self.down.push(at);
    }

    fn load(&mut self, per_second: u64, ms: u64) -> Seen {
        self.load_from(&self.up(), per_second, ms)
    }

    /// Writes on the `writers` in turn for `ms` milliseconds, and then runs for another 200.
    fn load_from(&mut self, writers: &[usize], per_second: u64, ms: u64) -> Seen {
        let start_us = self.now_us();
        let logged = self.log().len();
        let mut seen = Seen::default();
        let mut written = 0;
        let mut pending = Vec::new();

        for tick in 0..ms + 200 {
            while tick < ms && written * 1_000 <= tick * per_second {
                let from = writers[written as usize % writers.len()];
                let seq = self.write(from);
                written += 1;
                pending.extend(self.up().into_iter().map(|to| PendingWrite { from, to, seq, written_at_ms: tick }));
            }
            self.run_until(start_us + (tick + 1) * 1_000);

            for write in &pending {
                let longest_ms = if self.crosses(write.from, write.to) { &mut seen.far_ms } else { &mut seen.near_ms };
                *longest_ms = (tick + 1 - write.written_at_ms).max(*longest_ms);
            }
            pending.retain(|write| self.frontier(write.to, write.from) < write.seq);
        }

        let crossing = self.log()[logged..].iter().filter(|sent| self.crosses(sent.from, sent.to));
        let crossed_bytes: usize = crossing.map(|sent| sent.bytes).sum();
        let other_sites = (self.count() - 1).max(1);
        seen.copies = crossed_bytes as f64 / (written as usize * VALUE_BYTES * other_sites) as f64;
        eprintln!("sites {:?}, down {:?}, {per_second}/s on {writers:?}: {seen:?}", self.site_of, self.down);
        seen
    }

    /// Overwrites the next key, and returns the sequence number of the change.
    fn write(&mut self, at: usize) -> u64 {
        self.writes += 1;
        let text = "x".repeat(VALUE_BYTES);
        let change = Change::Write { key: Value::Int((self.writes % KEYS) as i64), value: Value::Text(&text) };
        self.with(at, |node, now| node.update(now, change)).unwrap().unwrap().seq
    }

    fn crosses(&self, from: usize, to: usize) -> bool {
        self.site_of[from] != self.site_of[to]
    }

    /// The number of sites.
    fn count(&self) -> usize {
        self.site_of.iter().max().unwrap() + 1
    }

    fn assert_recovers(&mut self) {
        self.heal();
        self.down.clear();
        self.converge(60_000);
        self.fall_silent(120_000);
        self.assert_equal_states();

        // An interim relay flushes to its former children until they acknowledge a flush.
        self.load(100, 300);
        let seen = self.load(100, 500);
        self.assert_local(&seen);
    }

    /// Asserts that writes stayed in their site, and crossed each link once. With three sites, a write between two of
    /// them passes through the root's site.
    #[track_caller]
    fn assert_local(&self, seen: &Seen) {
        let far_ms = if self.count() >= 3 { 110 } else { 65 };
        assert!(seen.near_ms <= 10 && seen.far_ms <= far_ms && seen.copies <= 1.3, "{seen:?}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_write_stays_in_its_site_and_crosses_each_link_once() {
    for of in [TWO, &[1, 0, 1, 0, 0, 1, 1], THREE] {
        let mut sites = Sites::new(of);
        for (per_second, ms) in [(20, 2_000), (100, 1_000), (500, 1_000)] {
            let seen = sites.load(per_second, ms);
            sites.assert_local(&seen);
        }
    }
}

#[test]
fn without_round_trips_a_write_travels_through_the_other_site() {
    let seen = Sites::unmeasured(TWO, 1, None).load(100, 1_000);
    assert!(seen.near_ms >= 80 && seen.copies >= 2.5, "{seen:?}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn writes_in_one_direction_keep_flowing_and_cross_once() {
    for writer in [0, 1, 3, 4] {
        let mut sites = Sites::new(TWO);
        // The initial send window is too small for this rate.
        let seen = sites.load_from(&[writer], 300, 700);
        assert!(seen.near_ms <= 10 && seen.far_ms <= 400, "n{writer}: {seen:?}");

        let seen = sites.load_from(&[writer], 300, 700);
        sites.assert_local(&seen);
    }
}

#[test]
fn a_root_that_is_alone_in_its_site_hands_over_to_a_larger_site() {
    let mut sites = Sites::new(&[0, 1, 1, 1]);
    sites.load(100, 2_000);

    let seen = sites.load(100, 1_000);
    sites.assert_local(&seen);
}

#[test]
fn uniform_latency_and_fixed_intervals_are_unaffected() {
    for (of, interval_ms) in [(&[0, 0, 0, 0], None), (&[0, 1, 2, 3], None), (&[0, 0, 1, 1], Some(100))] {
        let [without, with] = [false, true].map(|measures| {
            let mut sites = Sites::unmeasured(of, 1, interval_ms);
            if measures {
                for at in 0..of.len() {
                    sites.measure(at);
                }
            }
            sites.load(100, 1_000);
            sites.fall_silent(30_000);
            sites.fingerprint()
        });

        assert_eq!(without, with, "{of:?}");
    }
}

#[test]
fn convergence_is_detected_without_an_audit() {
    for of in [TWO, THREE] {
        let mut sites = Sites::new(of);
        for writer in 0..of.len() {
            sites.load_from(&[writer], 1, 1);
            let last_message_ms = sites.fall_silent(30_000);
            assert!(last_message_ms <= 500, "n{writer}: {last_message_ms} ms");
            assert!(sites.nodes().all(rumormill_core::Member::is_settled));
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_loss_of_a_relay_delays_writes_briefly() {
    for (of, relay) in [(TWO, 0), (TWO, 3), (THREE, 0), (THREE, 1)] {
        let mut sites = Sites::new(of);
        sites.isolate(relay);

        let seen = sites.load(100, 2_000);
        assert!(seen.near_ms <= 500 && seen.far_ms <= 1_000, "n{relay}: {seen:?}");

        let seen = sites.load(100, 2_000);
        assert!(seen.near_ms <= 10 && seen.far_ms <= 110 && seen.copies <= 1.5, "n{relay}: {seen:?}");
        sites.assert_recovers();
    }
}

#[test]
fn an_idle_site_is_served_after_the_loss_of_its_relay() {
    let mut sites = Sites::new(TWO);
    sites.isolate(3);

    let seen = sites.load_from(&[1], 100, 3_000);
    assert!(seen.near_ms <= 10 && seen.far_ms <= 2_000, "{seen:?}");
    sites.assert_recovers();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_loss_of_the_link_does_not_delay_writes_within_a_site() {
    for (of, side) in [(TWO, [3, 4, 5]), (THREE, [0, 3, 6]), (THREE, [2, 5, 8])] {
        let mut sites = Sites::new(of);
        sites.partition(&side);

        let seen = sites.load(50, 5_000);
        assert!(seen.near_ms <= 10, "{side:?}: {seen:?}");

        sites.heal();
        let converged_ms = sites.converge(60_000);
        assert!(converged_ms <= 3_000, "{side:?}: {converged_ms} ms");
        sites.assert_recovers();
    }
}

#[test]
fn the_audit_reaches_a_node_that_its_relay_does_not_serve() {
    // n5 writes nothing, so it does not notice the partition. The restarted n3 does not know its children.
    let partition = |sites: &mut Sites| {
        for peer in [3, 4] {
            sites.cuts_mut().add(peer, 5);
            sites.cuts_mut().add(5, peer);
        }
    };

    for fault in [partition, |sites: &mut Sites| sites.restart(3, None)] {
        let mut sites = Sites::new(TWO);
        fault(&mut sites);

        let seen = sites.load_from(&[1], 20, 7_000);
        assert!(seen.far_ms <= 5_000, "{seen:?}");
    }
}

#[test]
fn nodes_with_and_without_sites_share_a_cluster() {
    for ignoring in [&[0][..], &[3], &[4], &[0, 1, 2], &[3, 4, 5], &[1, 3, 5]] {
        let mut sites = Sites::unmeasured(TWO, 1, None);
        for at in (0..TWO.len()).filter(|at| !ignoring.contains(at)) {
            sites.measure(at);
        }

        let seen = sites.load(50, 2_000);
        assert!(seen.near_ms.max(seen.far_ms) <= 300, "{ignoring:?}: {seen:?}");

        sites.fall_silent(30_000);
        sites.assert_equal_states();
    }
}

#[test]
fn tombstones_are_purged_across_sites() {
    let mut sites = Sites::new(THREE);
    sites.with(7, |node, now| node.update(now, Change::Delete { key: Value::Int(1) })).unwrap();
    assert_eq!(sites.node(7).store().map.tombstones(), 1);

    sites.fall_silent(60_000);
    assert!(sites.nodes().all(|node| node.store().map.tombstones() == 0));
}

/// Two or three sites of random sizes.
fn random_sites(rng: &mut Rng, seed: u64) -> Sites {
    let of: Vec<usize> = (0..4 + rng.below(6)).map(|_| rng.below(2 + seed % 2) as usize).collect();
    Sites::unmeasured(&of, seed, None)
}

/// Makes a node classify each peer at random.
fn mislead(sites: &mut Sites, rng: &mut Rng, at: usize) {
    let near = rng.next();
    sites.report(at, |peer| near >> peer & 1 == 1);
}

#[test]
fn nodes_that_disagree_about_sites_still_receive_every_write() {
    for_seeds(sample(8), |seed| {
        let mut rng = Rng::new(seed);
        let mut sites = random_sites(&mut rng, seed);
        for at in 0..sites.len() {
            mislead(&mut sites, &mut rng, at);
        }

        let writer = rng.below(sites.len() as u64) as usize;
        let seen = sites.load_from(&[writer], 20, 2_000);
        assert!(seen.near_ms.max(seen.far_ms) <= 1_000, "{seen:?}");

        sites.fall_silent(30_000);
        sites.assert_equal_states();
    });
}

#[test]
fn sites_converge_despite_faults_and_wrong_round_trips() {
    for_seeds(sample(8), |seed| {
        let mut rng = Rng::new(seed);
        let mut sites = random_sites(&mut rng, seed);
        for at in 0..sites.len() {
            sites.measure(at);
        }

        let delay = Delay::Uniform { least_us: 100, most_us: 5_000 };
        *sites.links_mut() = Links { delay, loss: 0.1, duplicates: 0.05, ..LAN };

        for op in 0..150 {
            sites.run_for_ms(rng.below(100));
            operate(&mut sites, &mut rng, op);

            let at = rng.below(sites.len() as u64) as usize;
            let site: Vec<usize> = (0..sites.len()).filter(|peer| sites.site_of[*peer] == sites.site_of[at]).collect();
            match rng.below(50) {
                0 => sites.partition_or_mute(&site, &mut rng, 250),
                1 => sites.partition_or_mute(&[at], &mut rng, 250),
                2 | 3 => sites.heal(),
                4 => sites.restart(at, None),
                5..=7 => mislead(&mut sites, &mut rng, at),
                8..=20 => sites.measure(at),
                _ => {}
            }
        }

        sites.heal();
        sites.converge(120_000);
        sites.fall_silent(600_000);
        sites.assert_equal_states();
        assert!(sites.nodes().all(rumormill_core::Member::is_settled));
    });
}
