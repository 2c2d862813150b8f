//! The election of the Redis primary under random crashes, pauses and partitions.

use rumormill_cluster::front_end::Count;
use rumormill_cluster::test_support::nodes::key;
use rumormill_cluster::test_support::{Op, PrimaryMode};
use rumormill_core::typed::Key;

use super::world::{Disks, NAMES, STEPS_PER_SECOND, World};
use crate::tests::seeds::seeds;

impl World {
    /// Injects a random fault, or repairs some.
    fn inject_fault(&mut self) {
        let size = self.processes.len();
        let random_node = self.below(size);
        // Half of the faults hit a primary, if there is one.
        let hits_primary = !self.primaries().is_empty() && self.below(2) == 0;
        let at = if hits_primary { self.primaries()[0] } else { random_node };

        match self.below(7) {
            0 => self.crash(at),
            1 => self.pause(at),
            2 => {
                // The node is cut off with a third of the others.
                let mut group = Vec::new();
                for (other, name) in NAMES[..size].iter().enumerate() {
                    if other == at || self.below(3) == 0 {
                        group.push(key(name));
                    }
                }
                self.cluster.network.partition([group].into_iter());
            }
            3 => self.cluster.network.partition(std::iter::empty()),
            _ => self.revive_first(size),
        }
    }

    /// How often a process has been elected, or `None` if the node is down.
    fn elections_won(&self, at: usize) -> Option<u64> {
        self.processes[at].as_ref().map(|process| process.node.counts.get(Count::PrimaryElected))
    }

    /// Takes a step, in which only a member of a majority may start to serve.
    fn advance_and_check(&mut self) {
        let size = self.processes.len();
        let won_before: Vec<_> = (0..size).map(|at| self.elections_won(at)).collect();
        let groups: Vec<_> = NAMES[..size].iter().map(|name| self.cluster.network.group_of(key(name))).collect();

        // The primaries write, so that each hand-over has changes to wait for.
        if self.step.is_multiple_of(10) {
            for at in self.primaries() {
                self.submit(at, Op::SetInteger { key: Key::new(0, b"written"), value: self.step as i64, ttl_ms: None });
            }
        }
        self.advance();

        for at in 0..size {
            let was_elected = won_before[at] < self.elections_won(at);
            if was_elected && self.mode == PrimaryMode::Majority {
                let reached = groups.iter().filter(|group| group.is_some() && **group == groups[at]).count();
                assert!(reached > size / 2, "{} should not start serving in a minority", NAMES[at]);
            }
        }
    }

    /// Whether all nodes are ready members that are connected to each other.
    fn is_connected(&self) -> bool {
        self.processes.iter().flatten().all(|process| {
            let members = process.node.handle.status().members();
            members.iter().filter(|member| member.is_ready()).count() == self.processes.len()
        })
    }

    fn heal_and_expect_one_primary(&mut self) {
        self.cluster.network.partition(std::iter::empty());
        self.revive_first(self.processes.len());

        // A connection can return after a backoff of 15 s, and a node that has lost its data must be admitted again.
        let deadline = self.step + 120 * STEPS_PER_SECOND;
        let mut connected_steps = 0;
        while connected_steps < 10 * STEPS_PER_SECOND {
            assert!(self.step < deadline, "the cluster should reconnect before the deadline");
            self.advance_and_check();
            connected_steps = if self.is_connected() { connected_steps + 1 } else { 0 };
        }

        let [primary] = self.primaries()[..] else { panic!("expected one primary, found {:?}", self.primaries()) };
        for process in self.processes.iter().flatten() {
            let status = process.node.handle.status().process();
            assert_eq!(status.election.primary.as_ref().map(|known| &*known.name), Ok(NAMES[primary]));
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_minority_never_starts_to_serve_and_one_primary_is_elected() {
    for seed in seeds(3) {
        let size = 3 + (seed / 3 % 3) as usize;
        let mut world = World::new(size, Disks::Off, seed);
        world.mode = if seed % 3 == 0 { PrimaryMode::Any } else { PrimaryMode::Majority };
        world.configure = |config| config.expected_members = config.seeds.len();
        world.heal_and_expect_one_primary();

        // A minute with a fault about every two seconds.
        for _ in 0..60 * STEPS_PER_SECOND {
            if world.below(40) == 0 {
                world.inject_fault();
            }
            world.advance_and_check();
        }

        world.heal_and_expect_one_primary();
    }
}
