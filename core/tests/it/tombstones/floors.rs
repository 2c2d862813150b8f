//! A deletion never removes another key, even if the membership has changed since its tombstone was purged.
//!
//! Each case must end with all keys, and loses some without [`Rule::LateOnly`]. Random runs search for further cases.

use std::collections::BTreeMap;

use rumormill_core::gossip::Rule;
use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Dot, Member, Strategy, Value};
use rumormill_sim::{Cluster, Delay, Links};

use crate::support::{Rng, reseed, seeds};

const KEYS: i64 = 100;
const USUAL: Delay = Delay::Uniform { least_us: 1_000, most_us: 60_000 };
const LATE: Delay = Delay::Uniform { least_us: 1_000, most_us: 30_000_000 };

/// A simulated cluster of up to five diskless nodes.
struct World {
    sim: Cluster<Member<Heap>>,
    strategy: Strategy,
    without: &'static [Rule],
}

impl World {
    fn new(seed: u64, strategy: Strategy, without: &'static [Rule]) -> Self {
        let links = Links { delay: USUAL, ..Links::default() };
        let mut sim = Cluster::vacant((0..5).map(|at| format!("n{at}")), links, reseed(seed));
        sim.let_members_change();
        Self { sim, strategy, without }
    }

    /// Starts a node that knows these members.
    fn start(&mut self, at: usize, list: &[usize]) {
        let ids: Vec<String> = list.iter().map(|at| format!("n{at}")).collect();
        let config = Config { strategy: self.strategy, ..Config::default() };
        self.sim.start(at, |seat| {
            Member::join(seat.config(config), seat.id, ids.iter().map(String::as_str), seat.now).unwrap()
        });
        self.sim.with(at, |node, _| {
            for rule in self.without {
                node.switch_off(*rule);
            }
        });
    }

    /// Starts a node alone, and others that join it.
    fn cluster(&mut self, list: &[usize]) {
        for at in list {
            self.start(*at, &[*at]);
            if *at != list[0] {
                self.join(list[0], *at);
            }
            self.run_for_s(1);
        }
    }

    fn run_for_s(&mut self, s: u64) {
        self.sim.run_for_ms(s * 1_000);
    }

    /// Returns `None` if the node rejects the write because it was removed.
    fn write(&mut self, at: usize, key: i64) -> Option<Dot> {
        let change = Change::Write { key: Value::Int(key), value: Value::Int(0) };
        self.sim.with(at, |node, now| node.update(now, change)).ok().flatten()
    }

    fn delete(&mut self, at: usize, key: i64) -> Option<Dot> {
        self.sim.with(at, |node, now| node.update(now, Change::Delete { key: Value::Int(key) })).ok().flatten()
    }

    fn write_all(&mut self, at: usize) {
        for key in 0..KEYS {
            self.write(at, key).expect("the node is a member");
        }
        self.run_for_s(5);
    }

    /// Writes and deletes a key. This node's cluster purges the tombstone and keeps a floor.
    fn purge_a_deletion(&mut self, at: usize) {
        self.write(at, -1).expect("the node is a member");
        self.delete(at, -1).expect("the node is a member");
        self.run_for_s(20);

        let map = &self.sim.node(at).store().map;
        assert!(map.tombstones() == 0);
        assert!(map.watermark().stamp_us > 0);
    }

    /// Asks a member to admit a node. A removed member refuses.
    fn join(&mut self, at: usize, other: usize) {
        let _ = self.sim.with(at, |node, now| node.admit(now, &format!("n{other}")));
    }

    fn remove(&mut self, at: usize, other: usize) {
        let _ = self.sim.with(at, |node, now| node.expel(now, &format!("n{other}")));
    }
}

/// Whether all nodes end with all keys, with both strategies and several seeds.
fn keeps_all(case: fn(&mut World), without: &'static [Rule]) -> bool {
    let run = |strategy, seed| {
        let mut world = World::new(seed, strategy, without);
        case(&mut world);
        world.run_for_s(60);

        assert!(world.sim.is_converged(), "{strategy:?}, seed {seed}: {}", world.sim.summary());
        let maps = || world.sim.nodes().map(|node| &node.store().map);
        assert!(maps().all(|map| map.tombstones() == 0), "{strategy:?}, seed {seed}");
        (0..KEYS).all(|key| maps().all(|map| map.get(Value::Int(key)).is_some()))
    };

    // Without a rule, only some orders of messages lose a key. The search ends with the first.
    let seeds = if without.is_empty() { 5 } else { 100 };
    (0..seeds).all(|seed| Strategy::ALL.into_iter().all(|strategy| run(strategy, seed)))
}

fn needs_the_rule(case: fn(&mut World)) {
    assert!(keeps_all(case, &[]));
    assert!(!keeps_all(case, &[Rule::LateOnly]));
}

#[test]
fn a_lone_node_joins() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1, 2]);
        world.write_all(0);

        world.sim.partition(&[0]);
        world.start(0, &[0]);
        world.purge_a_deletion(0);

        world.sim.heal();
        world.join(1, 0);
    });
}

#[test]
fn two_of_five_nodes_are_partitioned() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1, 2, 3, 4]);
        world.write_all(0);

        world.sim.partition(&[0, 1]);
        world.cluster(&[0, 1]);
        world.purge_a_deletion(0);

        world.sim.heal();
        world.join(2, 0);
        world.join(2, 1);
    });
}

#[test]
fn two_clusters_merge() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1]);
        world.cluster(&[2, 3]);
        world.write_all(0);

        world.start(0, &[0]);
        world.join(1, 0);
        world.run_for_s(20);
        world.purge_a_deletion(2);

        world.join(3, 1);
        world.join(3, 0);
    });
}

#[test]
fn removed_members_return() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1, 2, 3, 4]);

        world.sim.partition(&[3, 4]);
        world.write_all(3);
        world.start(3, &[3]);
        world.join(4, 3);
        world.run_for_s(5);

        world.remove(0, 3);
        world.remove(0, 4);
        world.purge_a_deletion(0);

        world.sim.heal();
        world.join(0, 4);
        world.join(0, 3);
    });
}

#[test]
fn a_floor_propagates() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1, 2, 3, 4]);

        world.sim.partition(&[3, 4]);
        world.write_all(3);
        world.start(3, &[3]);
        world.join(4, 3);
        world.run_for_s(5);

        world.sim.partition(&[0]);
        world.start(0, &[0]);
        world.purge_a_deletion(0);

        world.sim.heal();
        world.sim.partition(&[3, 4]);
        // n1 and n2 have never seen a deletion.
        world.join(1, 0);
        world.run_for_s(30);
        world.sim.heal();
    });
}

#[test]
fn a_clock_lags_with_stable_membership() {
    needs_the_rule(|world| {
        world.cluster(&[0, 1, 2]);
        world.purge_a_deletion(0);

        world.sim.set_clock(2, Some(-60_000_000));
        world.sim.partition(&[0]);
        world.start(2, &[0, 1, 2]);
        world.write_all(2);

        world.start(2, &[0, 1, 2]);
        world.sim.heal();
    });
}

/// The last write of a key.
struct Write {
    key: i64,
    stamp_us: u64,
    /// The dot of the write.
    author: String,
    epoch: u64,
    seq: u64,
    /// Whether any node stored this write, and whether any node stored a value of the key, before time advanced.
    was_held: bool,
    was_there: bool,
    /// Whether this write, or an earlier one of the key that is lost, has replaced a value on some node.
    has_replaced: bool,
    /// Whether another node has written the key with the same timestamp.
    has_tie: bool,
    /// Whether the write was once deleted on all nodes, and some node still knows that.
    is_gone: bool,
}

impl Write {
    fn is_there_at(&self, node: &Member<Heap>) -> bool {
        node.store().map.get(Value::Int(self.key)).is_some()
    }

    fn is_held_by(&self, node: &Member<Heap>) -> bool {
        node.store().map.get(Value::Int(self.key)).is_some_and(|(_, stamp_us)| stamp_us == self.stamp_us)
    }

    /// Whether a node has seen the write, or a newer one, and does not store it.
    fn is_gone_at(&self, node: &Member<Heap>) -> bool {
        let causality = &node.replica().causality;
        let row = causality.members.find(&self.author).and_then(|node| causality.rows.find(node, self.epoch));
        row.is_some_and(|row| causality.rows.get(row).contains(self.seq)) && !self.is_held_by(node)
    }
}

/// A random run. Clients constantly write keys, and delete only the negative ones. Meanwhile links are partitioned,
/// nodes restart alone or with the full member list, nodes and clusters join, members are removed, and messages are
/// delayed.
struct Run {
    world: World,
    rng: Rng,
    /// The largest key so far.
    last: i64,
    writes: BTreeMap<i64, Write>,
}

impl Run {
    /// A random node.
    fn at(&mut self) -> usize {
        self.rng.below(5) as usize
    }

    fn clients(&mut self) {
        for _ in 0..self.rng.below(8) {
            let at = self.at();
            let deleted = -1 - self.rng.below(10) as i64;
            match self.rng.below(4) {
                0 => _ = self.world.delete(at, deleted),
                1 => self.write(at, deleted),
                _ => {
                    // Half of the keys are new.
                    let key = self.rng.below(2 * self.last as u64 + 2) as i64;
                    if key > self.last {
                        self.last += 1;
                    }
                    self.write(at, key.min(self.last));
                }
            }
        }
    }

    fn write(&mut self, at: usize, key: i64) {
        let had_value = self.world.sim.node(at).store().map.get(Value::Int(key)).is_some();
        let is_lost = |write: &Write| !self.world.sim.nodes().any(|node| write.is_held_by(node));
        let follows_lost_replacement = self.writes.get(&key).is_some_and(|last| last.has_replaced && is_lost(last));

        let Some(dot) = self.world.write(at, key) else { return };
        let node = self.world.sim.node(at);
        let (author, epoch) = node.replica().causality.name(dot.row);
        let (_, stamp_us) = node.store().map.get(Value::Int(key)).unwrap();

        if let Some(before) = self.writes.get_mut(&key) {
            before.has_tie |= before.stamp_us == stamp_us;
        }

        // Of two concurrent writes, the later one wins.
        if key < 0 || self.writes.get(&key).is_none_or(|before| before.stamp_us < stamp_us) {
            let write = Write {
                key,
                stamp_us,
                author: author.to_owned(),
                epoch,
                seq: dot.seq,
                was_held: false,
                was_there: false,
                has_replaced: had_value || follows_lost_replacement,
                has_tie: false,
                is_gone: false,
            };
            self.writes.insert(key, write);
        }
    }

    fn fault(&mut self) {
        let at = self.at();
        let other = self.at();
        match self.rng.below(12) {
            0 | 1 => {
                let behind_us = self.rng.below(2) * self.rng.below(30_000_000);
                self.world.sim.set_clock(at, Some(-(behind_us as i64)));
                let list = if self.rng.chance(700) { vec![at] } else { (0..5).collect() };
                self.world.start(at, &list);
            }
            2 | 3 => {
                let side: Vec<usize> = (0..5).filter(|_| self.rng.chance(500)).collect();
                self.world.sim.heal();
                self.world.sim.partition(&side);
            }
            4 | 5 => self.world.sim.heal(),
            6 | 7 => self.world.join(at, other),
            8 => self.world.remove(at, other),
            9 => {
                *self.world.sim.links_mut() = Links { delay: LATE, duplicates: 1.0, ..Links::default() };
                self.clients();
                self.world.sim.run_for_ms(200);
                *self.world.sim.links_mut() = Links { delay: USUAL, ..Links::default() };
            }
            _ => {}
        }
    }

    /// Advances time without crashes. An undeleted key must stay on some node, and a deletion seen by all nodes must
    /// not be undone.
    fn pass(&mut self, ms: u64) -> Result<(), String> {
        let Self { world: World { sim, .. }, writes, .. } = self;
        for write in writes.values_mut() {
            write.was_held = sim.nodes().any(|node| write.is_held_by(node));
            write.was_there = sim.nodes().any(|node| write.is_there_at(node));
            write.is_gone &= sim.nodes().any(|node| write.is_gone_at(node));
        }

        let nodes_with_older_value = |write: &Write| -> Vec<usize> {
            (0..sim.len()).filter(|at| write.is_there_at(sim.node(*at)) && !write.is_held_by(sim.node(*at))).collect()
        };
        let outdated: Vec<_> = writes.values().map(nodes_with_older_value).collect();

        sim.run_for_ms(ms);

        for (write, outdated) in writes.values_mut().zip(outdated) {
            write.has_replaced |= outdated.iter().any(|at| write.is_held_by(sim.node(*at)));

            let key = write.key;
            let now_ms = sim.now_us() / 1_000;
            let is_write_lost = key >= 0 && write.was_held && !sim.nodes().any(|node| write.is_held_by(node));
            let is_key_lost = key >= 0 && write.was_there && !sim.nodes().any(|node| write.is_there_at(node));

            // docs/internals/level-0.md#deletion has both limits.
            if is_write_lost {
                if !write.has_tie {
                    return Err(format!("key {key} is lost at {now_ms} ms"));
                }
                println!("Documented limit: a write of key {key} is deleted again with one of the same timestamp");
            } else if is_key_lost {
                if !write.has_replaced {
                    return Err(format!("all values of key {key} are lost at {now_ms} ms"));
                }
                println!("Documented limit: a value of key {key} is lost with the write that replaced it");
            }

            if write.is_gone && !sim.nodes().any(|node| write.is_gone_at(node)) {
                return Err(format!("key {key} is back at {now_ms} ms"));
            }
            write.is_gone |= sim.nodes().all(|node| write.is_gone_at(node));
        }
        Ok(())
    }

    /// Ends the faults and joins all nodes, as an operator would.
    fn end(&mut self) -> Result<(), String> {
        self.world.sim.heal();
        let is_whole = |run: &Self| run.world.sim.nodes().all(|node| node.members().count() == 5);
        for _ in 0..10 {
            if is_whole(self) {
                break;
            }
            // Ask every node, because one side may have removed nodes that the other side has readmitted.
            for at in 0..5 {
                for other in 0..5 {
                    self.world.join(at, other);
                }
            }
            self.pass(30_000)?;
        }

        self.pass(120_000)?;
        let sim = &self.world.sim;
        if !sim.is_converged() || !is_whole(self) {
            return Err(format!("nodes differ: {}", sim.summary()));
        }
        if sim.nodes().any(|node| node.store().map.tombstones() > 0) {
            return Err("tombstones stay".into());
        }
        Ok(())
    }
}

fn random_run(seed: u64, strategy: Strategy, without: &'static [Rule]) -> Result<(), String> {
    let mut run =
        Run { world: World::new(seed, strategy, without), rng: Rng::new(seed), last: 0, writes: BTreeMap::new() };
    run.world.cluster(&[0, 1, 2, 3, 4]);

    for _ in 0..40 {
        run.clients();
        run.fault();
        let ms = run.rng.pick(&[10, 100, 1_000, 10_000]);
        run.pass(ms)?;
    }
    run.end()
}

/// Returns up to `max` failing random runs.
fn failures(without: &'static [Rule], max: usize) -> Vec<String> {
    let runs = seeds(20).flat_map(|seed| Strategy::ALL.map(|strategy| (seed, strategy)));
    let failures: Vec<String> = runs
        .filter_map(|(seed, strategy)| {
            let why = random_run(seed, strategy, without).err()?;
            Some(format!("seed {seed}, {strategy:?}: {why}"))
        })
        .take(max)
        .collect();
    println!("without {without:?}: {failures:#?}");
    failures
}

#[test]
#[ignore = "slow; the gate runs it"]
fn random_runs_neither_lose_nor_revive_keys() {
    let failures = failures(&[], usize::MAX);
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn without_the_rule_random_runs_lose_keys() {
    assert!(!failures(&[Rule::LateOnly], 1).is_empty());
}
