//! Random faults that aim at the primary, and at members that are fetching their data again.

use std::time::Duration;

use rumormill_cluster::test_support::log::Log;
use rumormill_cluster::test_support::nodes::key;

use super::super::world::{Disks, NAMES, STEPS_PER_SECOND, World};
use super::history::History;
use super::{DISCARD, RESTORE, fill};
use crate::tests::faults::disks::{log_bytes, set_quota};
use crate::tests::seeds::seeds;

/// With this many bytes per second, a fetch takes about four seconds.
const SLOW: u64 = 20_000;
const FAST: u64 = 10_000_000;

/// Chooses the faults of one run.
struct Nemesis {
    /// The number of nodes that should be running.
    size: usize,
    /// No node has lost its storage since all were voters, which is the condition of the guarantee.
    may_lose: bool,
    was_refetching: [bool; NAMES.len()],
}

impl World {
    /// Whether a node has stored a round of the term that it claims, and does not serve yet.
    fn is_taking_over(&self, at: usize) -> bool {
        let Some(process) = &self.processes[at] else { return false };
        let ballot = &process.node.handle.status().process().election.ballot;
        let claim = ballot.claim_of(NAMES[at]).filter(|claim| !claim.is_elected());
        claim.zip(ballot.standing.as_ref()).is_some_and(|(claim, standing)| standing.base == claim.since)
    }
}

impl Nemesis {
    /// Crashes a node. Without a disk, or with `wipes`, that loses its storage.
    fn crash(&mut self, world: &mut World, at: usize, wipes: bool) {
        if world.folder.is_some() && !wipes {
            world.crash(at);
        } else if std::mem::take(&mut self.may_lose) {
            world.wipe(at);
        }
    }

    fn crash_all(&mut self, world: &mut World) {
        for at in 0..self.size {
            self.crash(world, at, false);
        }
    }

    fn fill_disk(world: &World, at: usize) {
        if let Some(folder) = world.directory(at).filter(|folder| folder.exists()) {
            set_quota(&folder, log_bytes(&folder));
        }
    }

    /// The primary, or else a random node.
    fn target(&self, world: &mut World) -> usize {
        let random_node = world.below(self.size);
        world.primaries().last().copied().unwrap_or(random_node)
    }

    /// Cuts off the primary, and half of the time a follower with it. The clients go on sending commands.
    fn isolate_primary(&self, world: &mut World) -> usize {
        let at = self.target(world);
        let side = [at, if world.below(2) == 0 { at } else { world.below(self.size) }];
        world.block(|from, to| side.contains(&from) != side.contains(&to));
        at
    }

    fn disturb(&mut self, world: &mut World, history: &mut History) {
        let at = world.below(self.size);
        // One bit for each direction between the five nodes.
        let links = world.below(1 << 25);

        let fault = world.below(12);
        tracing::info!(world.step, fault, at, self.may_lose);
        match fault {
            0..=2 => drop(self.isolate_primary(world)),
            3 | 4 => {
                let primary = self.isolate_primary(world);
                for _ in 0..10 {
                    history.step(world);
                }
                if fault == 3 { self.crash(world, primary, false) } else { world.pause(primary) }
            }
            5 => world.block(|from, to| links >> (5 * from + to) & 1 == 1),
            6 => self.crash(world, at, false),
            7 => world.cluster.network.set_bandwidth(key(NAMES[at]), SLOW),
            8 => Self::fill_disk(world, at),
            9 if self.size < NAMES.len() => {
                world.revive(self.size);
                self.size += 1;
            }
            9 | 10 if self.size > 3 && self.may_lose && world.is_settled() && world.is_running(self.size - 1) => {
                self.may_lose = false;
                self.size -= 1;
                world.leave_and_stop(self.size);
            }
            _ => {}
        }
    }

    /// Hits half of the fetches directly after their start.
    fn disturb_fetches(&mut self, world: &mut World) {
        for (at, name) in NAMES.into_iter().enumerate() {
            let is_refetching = world.is_refetching(at);
            let has_started = is_refetching && !self.was_refetching[at];
            self.was_refetching[at] = is_refetching;
            if !has_started {
                continue;
            }

            let target = self.target(world);
            let fault = world.below(12);
            tracing::info!(world.step, fault, at, target, "during a fetch");
            match fault {
                0 => self.crash(world, at, false),
                1 => self.crash_all(world),
                2 => self.crash(world, target, true),
                3 => Self::fill_disk(world, at),
                4 => drop(self.isolate_primary(world)),
                5 => world.cluster.network.set_bandwidth(key(name), SLOW),
                _ => {}
            }
        }
    }

    /// Sometimes hits a claimant that has taken over, and whose term no majority is known to store.
    fn disturb_take_overs(&mut self, world: &mut World) {
        let Some(at) = (0..NAMES.len()).find(|at| world.is_taking_over(*at)) else { return };
        let other = world.below(self.size);

        let fault = world.below(12);
        if fault < 4 {
            tracing::info!(world.step, fault, at, other, "during a take-over");
        }
        match fault {
            0 => self.crash(world, at, false),
            // The other node may be the former primary.
            1 | 2 => world.block(|from, to| [at, other].contains(&from) != [at, other].contains(&to)),
            3 => {
                world.heal(self.size);
                Self::fill_disk(world, other);
            }
            _ => {}
        }
    }

    /// Restores the network, and starts the nodes. With `is_thorough`, it also repairs slow links and full disks.
    fn heal(&self, world: &mut World, is_thorough: bool) {
        world.heal(self.size);
        if !is_thorough {
            return;
        }

        world.set_all_bandwidths(FAST);
        for folder in (0..NAMES.len()).filter_map(|at| world.directory(at)).filter(|folder| folder.exists()) {
            set_quota(&folder, u64::MAX);
        }
    }

    /// Runs the clients for a random time below `seconds`.
    fn run(&mut self, world: &mut World, history: &mut History, seconds: u64) {
        for _ in 0..world.below((seconds * STEPS_PER_SECOND) as usize) {
            history.step(world);
            self.disturb_fetches(world);
            self.disturb_take_overs(world);
            self.may_lose |= world.processes.iter().flatten().count() == self.size && world.is_settled();
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn random_faults_lose_no_acknowledged_write_and_bring_back_no_late_command() {
    for seed in seeds(6) {
        let log = Log::capture();
        // Any four consecutive seeds cover both sizes, with and without disks.
        let size = if seed.is_multiple_of(2) { 3 } else { 5 };
        let disks = if seed % 4 < 2 { Disks::On } else { Disks::Off };
        let mut world = World::new(NAMES.len(), disks, seed);
        // In one of three runs, the last two nodes are transient members.
        world.first_instance = if seed.is_multiple_of(3) { 3 } else { NAMES.len() };
        let mut world = world.start(size);
        let mut history = History::default();
        let mut nemesis = Nemesis { size, may_lose: true, was_refetching: Default::default() };
        fill(&mut world, 0);
        let latency_ms = [0, 20, 70][world.below(3)];
        world.cluster.network.set_latency(Duration::from_millis(latency_ms));

        // A failover takes a little over 4 s, so the pauses end in every phase of it.
        for _ in 0..8 {
            for _ in 0..=world.below(2) {
                nemesis.disturb(&mut world, &mut history);
                nemesis.run(&mut world, &mut history, 9);
            }
            let is_thorough = world.below(2) == 0;
            nemesis.heal(&mut world, is_thorough);
            nemesis.run(&mut world, &mut history, 6);
        }

        nemesis.heal(&mut world, true);
        world.run(5);
        world.settle();
        let dropped = history.check_end(&mut world);
        println!("{} discards, {} restores, {dropped} dropped commands", log.count(DISCARD), log.count(RESTORE));
    }
}
