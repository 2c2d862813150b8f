//! Nodes join, leave, crash, restart and are removed at random.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;

use super::*;
use crate::support::{assert_rare, reseed, sample, seeds};

/// The number of nodes that may ever exist.
const SEATS: usize = 12;

/// A cluster with random membership changes, and its expected final state.
struct Churn {
    cluster: Sim,
    config: Config,
    /// The member list with which each node was started.
    lists: BTreeMap<usize, Vec<String>>,
    rng: XorShiftRng,
    /// The running members, the leaving members, and the indices without a member.
    running: BTreeSet<usize>,
    leaving: BTreeSet<usize>,
    free: BTreeSet<usize>,
    /// The last value that was written or added.
    next: i64,
    /// Each added value, with the index of the node that added it.
    added: Vec<(i64, usize)>,
    /// Each addition to the counter, with the index of the node that made it.
    counted: Vec<(i64, usize)>,
    /// The last change of each key, and the node that made it.
    keys: BTreeMap<i64, (Option<i64>, usize)>,
    /// The indices of killed processes, whose unsent changes are lost.
    killed: BTreeSet<usize>,
    /// The indices of departed nodes, each with the number of kills before it left. A node killed later may have had
    /// the only copy of the data that it handed over.
    left: BTreeMap<usize, usize>,
    /// The node that wrote each value of a key.
    writers: BTreeMap<i64, usize>,
    /// Newcomers that some members did not know yet when a member that knew them lost its state, and that member.
    forgotten: BTreeSet<usize>,
    /// Whether the write of such a newcomer has survived its deletion, which is a documented limit.
    has_excused_key: bool,
}

impl Churn {
    fn new(seed: u64, config: Config) -> Self {
        let mut rng = XorShiftRng::seed_from_u64(reseed(seed));
        let founders = rng.random_range(3..6);
        let cluster = cluster(SEATS, founders, config, seed);
        let list = cluster.ids()[..founders].to_vec();

        Self {
            cluster,
            config,
            lists: (0..founders).map(|at| (at, list.clone())).collect(),
            rng,
            running: (0..founders).collect(),
            leaving: BTreeSet::new(),
            free: (founders..SEATS).collect(),
            next: 0,
            added: Vec::new(),
            counted: Vec::new(),
            keys: BTreeMap::new(),
            killed: BTreeSet::new(),
            left: BTreeMap::new(),
            writers: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            has_excused_key: false,
        }
    }

    fn one_of(&mut self, of: &BTreeSet<usize>) -> Option<usize> {
        of.iter().copied().nth(self.rng.random_range(0..of.len().max(1)))
    }

    /// Picks a node that has joined; a lone node does not know yet that it is a member.
    fn sponsor(&mut self) -> Option<usize> {
        let joined = self.running.iter().copied().filter(|at| members(&self.cluster, *at).len() > 1).collect();
        self.one_of(&joined)
    }

    fn change(&mut self) {
        let Some(at) = self.sponsor() else { return };

        self.next += 1;
        let next = self.next;
        let key = self.rng.random_range(0..6);
        let change = match self.rng.random_range(0..5) {
            0 | 1 => Change::Broadcast(Value::Int(next)),
            2 => Change::Add(next),
            3 => Change::Write { key: Value::Int(key), value: Value::Int(next) },
            _ => Change::Delete { key: Value::Int(key) },
        };

        let made = self.cluster.with(at, |node, now| node.member_mut().unwrap().update(now, change));
        if made.is_err() {
            return;
        }

        if let Change::Write { .. } | Change::Delete { .. } = change {
            println!("{} ms: n{at}: {change:?}", self.cluster.now_us() / 1_000);
        }
        match change {
            Change::Broadcast(_) => self.added.push((next, at)),
            Change::Add(_) => self.counted.push((next, at)),
            Change::Write { .. } => {
                self.keys.insert(key, (Some(next), at));
                self.writers.insert(next, at);
            }
            _ => _ = self.keys.insert(key, (None, at)),
        }
    }

    fn join(&mut self) {
        let free = self.free.clone();
        let (Some(sponsor), Some(at)) = (self.sponsor(), self.one_of(&free)) else { return };

        let id = self.cluster.ids()[at].clone();
        start_alone(&mut self.cluster, at, self.config);
        self.lists.insert(at, vec![id.clone()]);

        println!("{} ms: n{sponsor} joins n{at}", self.cluster.now_us() / 1_000);
        let reply = ask(&mut self.cluster, sponsor, json!({"type": "join", "node_id": id}));
        assert!(self.config.durable || reply["type"] == "join_ok", "{reply}");

        self.free.remove(&at);
        self.running.insert(at);
    }

    fn leave(&mut self) {
        if self.running.len() < 4 {
            return;
        }
        let Some(at) = self.one_of(&self.running.clone()) else { return };

        let reply = ask(&mut self.cluster, at, json!({"type": "leave"}));
        if reply["type"] != "error" {
            println!("{} ms: n{at} leaves", self.cluster.now_us() / 1_000);
            self.running.remove(&at);
            self.leaving.insert(at);
        }
    }

    /// Stops the nodes that have left.
    fn stop_departed(&mut self) {
        for at in self.leaving.clone() {
            if members(&self.cluster, at).len() == 1 {
                self.cluster.crash(at);
                self.leaving.remove(&at);
                self.left.insert(at, self.killed.len());
            }
        }
    }

    /// Kills a process. Then either an operator removes the node, or it restarts.
    fn kill(&mut self) {
        if self.running.len() < 4 {
            return;
        }
        let Some(at) = self.one_of(&self.running.clone()) else { return };
        self.running.remove(&at);
        let Some(other) = self.sponsor() else {
            self.running.insert(at);
            return;
        };

        if self.config.durable {
            // Only acknowledged changes have to survive, and those are on disk. After a restart, a change also waits
            // up to a second for the peers' answers.
            self.cluster.run_for_ms(5 * DISK_MS);
            let is_saved = |cluster: &Sim| cluster.node(at).member().unwrap().replica().staged() == 0;
            if !is_saved(&self.cluster) {
                let has_saved = run_until(&mut self.cluster, DISK_MS, 2_000, is_saved);
                assert!(has_saved, "n{at} should have saved its changes\n{}", self.cluster.summary());
            }
        }

        let is_removed = self.rng.random_range(0..2) == 0;
        if is_removed || !self.config.durable {
            self.note_forgotten(at);
        }

        self.cluster.crash(at);
        if is_removed {
            self.killed.insert(at);
            let id = self.cluster.ids()[at].clone();
            println!("{} ms: n{at} dies, and n{other} removes it", self.cluster.now_us() / 1_000);
            let reply = ask(&mut self.cluster, other, json!({"type": "remove", "node_id": id}));
            assert!(self.config.durable || reply["type"] == "remove_ok", "{reply}");
        } else {
            println!("{} ms: n{at} dies and starts again", self.cluster.now_us() / 1_000);
            self.restart(at, other);
        }
    }

    /// Records the newcomers that `dying` knows and some other member does not.
    fn note_forgotten(&mut self, dying: usize) {
        let lists = |at: usize, other: usize| members(&self.cluster, at).contains(&self.cluster.ids()[other]);
        let has_joined = |at: &&usize| members(&self.cluster, **at).len() > 1;
        for &newcomer in self.running.iter().chain(&self.leaving) {
            if lists(dying, newcomer) && self.running.iter().filter(has_joined).any(|at| !lists(*at, newcomer)) {
                self.forgotten.extend([newcomer, dying]);
            }
        }
    }

    /// Restarts a member. Without a disk it has lost its state and knows one contact.
    fn restart(&mut self, at: usize, contact: usize) {
        if !self.config.durable {
            self.killed.insert(at);
            self.lists.insert(at, [at, contact].map(|at| self.cluster.ids()[at].clone()).to_vec());
        }
        start(&mut self.cluster, at, &self.lists[&at], self.config);
        self.running.insert(at);
    }

    fn step(&mut self) {
        match self.rng.random_range(0..20) {
            0 | 1 => self.join(),
            2 => self.leave(),
            3 => self.kill(),
            4 => {
                let side: Vec<usize> = (0..SEATS).filter(|_| self.rng.random_range(0..3) == 0).collect();
                self.cluster.partition(&side);
            }
            5 | 6 => self.cluster.heal(),
            7 => self.cluster.links_mut().loss = [0.0, 0.1, 0.3][self.rng.random_range(0..3_usize)],
            _ => self.change(),
        }

        let pause = self.rng.random_range(0..800);
        self.cluster.run_for_ms(pause);
        self.stop_departed();
    }

    /// Ends all faults, and checks the final state.
    fn finish(&mut self) {
        self.finish_departures();
        let was_apart = self.repeat_lost_requests();
        for at in &self.running {
            println!("in the end n{at} has the members {:?}", members(&self.cluster, *at));
        }
        self.cluster.converge(120_000);
        self.cluster.fall_silent(120_000);

        self.assert_membership();
        self.assert_set_and_counter();
        // While a node was not a member, the others purged tombstones without waiting for it.
        if !was_apart {
            self.has_excused_key = self.assert_keys();
        }
    }

    fn finish_departures(&mut self) {
        self.cluster.heal();
        self.cluster.links_mut().loss = 0.0;

        for _ in 0..300 {
            self.cluster.run_for_ms(1_000);
            self.stop_departed();
            if self.leaving.is_empty() {
                break;
            }
        }

        // A restarted node whose only contact has died cannot hand over its data.
        let stranded = std::mem::take(&mut self.leaving);
        for at in stranded {
            let known = members(&self.cluster, at);
            let is_known = |at: &usize| known.contains(&self.cluster.ids()[*at]);
            assert!(!self.running.iter().any(is_known), "n{at} should have left\n{}", self.cluster.summary());
            println!("n{at} is alone, and dies");
            self.cluster.crash(at);
            self.killed.insert(at);
        }
    }

    /// A join or removal can be lost with a killed process. An operator would notice and repeat it. Returns whether a
    /// join had to be repeated.
    fn repeat_lost_requests(&mut self) -> bool {
        let wanted = self.running_ids();
        let mut was_apart = false;
        for _ in 0..5 {
            self.cluster.run_for_ms(40_000);
            let known = |at: &usize| members(&self.cluster, *at).iter().filter(|id| wanted.contains(*id)).count();
            let Some(operator) = self.running.iter().copied().max_by_key(known) else { break };
            let found: BTreeSet<String> = members(&self.cluster, operator).into_iter().collect();

            for at in self.running.clone() {
                if !members(&self.cluster, at).contains(&self.cluster.ids()[operator]) {
                    println!("n{at} has to start again with n{operator}");
                    self.restart(at, operator);
                }
            }

            for (request, ids) in [("join", &wanted - &found), ("remove", &found - &wanted)] {
                for id in ids {
                    was_apart |= request == "join";
                    println!("n{operator} has to {request} {id} again");
                    let reply = ask(&mut self.cluster, operator, json!({"type": request, "node_id": id}));
                    assert!(self.config.durable || reply["type"] == format!("{request}_ok"), "{reply}");
                }
            }
        }
        was_apart
    }

    fn running_ids(&self) -> BTreeSet<String> {
        self.running.iter().map(|at| self.cluster.ids()[*at].clone()).collect()
    }

    /// Whether a node's changes must have survived: it was never killed, and no node was killed after it had left.
    fn is_safe(&self, at: usize) -> bool {
        !self.killed.contains(&at) && self.left.get(&at).is_none_or(|kills| *kills == self.killed.len())
    }

    fn first_member(&self) -> &rumormill_core::Member<Heap> {
        self.cluster.node(*self.running.first().unwrap()).member().unwrap()
    }

    fn assert_membership(&self) {
        let ids = self.running_ids();
        for at in self.running.clone() {
            assert!(
                members(&self.cluster, at).into_iter().eq(ids.iter().cloned()),
                "n{at}: {:?} instead of {ids:?}",
                members(&self.cluster, at)
            );
            let member = self.cluster.node(at).member().unwrap();
            assert_eq!(member.stats().tombstones, 0, "n{at}");
        }
    }

    fn assert_set_and_counter(&self) {
        let member = self.first_member();
        for (value, at) in self.added.iter().filter(|(_, at)| self.is_safe(*at)) {
            assert!(member.store().set.contains(Value::Int(*value)), "{value} of n{at} is lost");
        }

        let sure: i128 = self.counted.iter().filter(|(_, at)| self.is_safe(*at)).map(|(add, _)| i128::from(*add)).sum();
        let all: i128 = self.counted.iter().map(|(add, _)| i128::from(*add)).sum();
        let counted = member.store().counter.value();
        assert!((sure..=all).contains(&counted), "{counted} counted, {sure} to {all} expected");
    }

    /// Returns whether a forgotten newcomer has kept a deleted key alive, which is a documented limit.
    fn assert_keys(&self) -> bool {
        let member = self.first_member();
        let mut is_limit_met = false;
        for (key, (value, _)) in self.keys.iter().filter(|(_, (_, at))| self.is_safe(*at)) {
            let found = member.store().map.get(Value::Int(*key)).map(|(value, _)| value);
            if let (None, Some(Value::Int(old))) = (value, found)
                && self.forgotten.contains(&self.writers[&old])
            {
                is_limit_met = true;
                continue;
            }
            assert_eq!(found, value.map(Value::Int), "key {key}");
        }
        is_limit_met
    }
}

fn churn(config: Config) {
    let mut excused = Vec::new();
    for seed in seeds(sample(100)) {
        for strategy in Strategy::ALL {
            println!("seed {seed}, {strategy:?}");
            let mut churn = Churn::new(seed, Config { strategy, ..config });
            for _ in 0..60 {
                churn.step();
            }
            churn.finish();

            if !churn.forgotten.is_empty() {
                excused.push(churn.has_excused_key);
            }
        }
    }

    assert_rare("a forgotten newcomer keeps a deleted key alive", 0.008, excused);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn churn_loses_nothing_and_members_converge() {
    churn(Config::default());
}

#[test]
#[ignore = "slow; the gate runs it"]
fn churn_with_disks_and_crashes_loses_nothing() {
    churn(Config { durable: true, ..Config::default() });
}
