//! The election of the Redis primary under random crashes, pauses and partitions.

use rumormill_core::typed::Key;

use super::world::{NAMES, STEPS_PER_SECOND, World};
use super::{Cluster, key, until};
use crate::counts::Count;
use crate::protocol::ballot::PrimaryMode;
use crate::replica::Op;
use crate::test_support::log::Log;
use crate::test_support::seeds::seeds;

impl World {
    fn fault(&mut self) {
        let (size, at) = (self.processes.len(), self.below(self.processes.len()));
        // Half of the faults hit a primary.
        let at = self.primaries().first().copied().filter(|_| self.below(2) == 0).unwrap_or(at);
        match self.below(7) {
            0 => self.crash(at),
            1 => self.pause(at),
            2 => {
                let group = (0..size).filter(|other| *other == at || self.below(3) == 0).map(|it| key(NAMES[it]));
                let group = group.collect();
                self.cluster.network.partition([group].into_iter());
            }
            3 => self.cluster.network.partition(std::iter::empty()),
            _ => (0..size).for_each(|at| self.revive(at)),
        }
    }

    /// Takes a step, in which only a member of a majority may start to serve.
    fn advance_and_check(&mut self) {
        let terms = |world: &Self| -> Vec<_> {
            world.processes.iter().map(|it| it.as_ref().map(|it| it.node.counts.get(Count::PrimaryElected))).collect()
        };
        let (size, before) = (self.processes.len(), terms(self));
        let groups: Vec<_> = NAMES[..size].iter().map(|name| self.cluster.network.group_of(key(name))).collect();
        for at in self.primaries().into_iter().filter(|_| self.step.is_multiple_of(10)) {
            let op = Op::SetInteger { key: Key::new(0, b"written"), value: self.step as i64, ttl_ms: None };
            drop(self.node(at).handle.try_submit(op));
        }
        self.advance();
        for at in (0..size).filter(|at| before[*at] < terms(self)[*at] && self.mode == PrimaryMode::Majority) {
            let reached = groups.iter().filter(|group| group.is_some() && **group == groups[at]).count();
            assert!(reached > size / 2, "{} should not start serving in a minority", NAMES[at]);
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
        (0..self.processes.len()).for_each(|at| self.revive(at));
        // A connection can return after a backoff of 15 s, and a node that has lost its data must be admitted again.
        let (deadline, mut connected) = (self.step + 120 * STEPS_PER_SECOND, 0);
        while connected < 10 * STEPS_PER_SECOND {
            assert!(self.step < deadline, "the cluster should reconnect before the deadline");
            self.advance_and_check();
            connected = if self.is_connected() { connected + 1 } else { 0 };
        }
        let [primary] = self.primaries()[..] else { panic!("expected one primary, found {:?}", self.primaries()) };
        for process in self.processes.iter().flatten() {
            assert_eq!(
                process.node.handle.status().process().election.primary.as_ref().map(|it| &*it.name),
                Ok(NAMES[primary])
            );
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_minority_never_starts_to_serve_and_one_primary_is_elected() {
    for seed in seeds(3) {
        let mut world = World::new(3 + (seed / 3 % 3) as usize, false, seed);
        world.mode = if seed % 3 == 0 { PrimaryMode::Any } else { PrimaryMode::Majority };
        world.configure = |config| config.expected_members = config.seeds.len();
        world.heal_and_expect_one_primary();
        for _ in 0..60 * STEPS_PER_SECOND {
            if world.below(40) == 0 {
                world.fault();
            }
            world.advance_and_check();
        }
        world.heal_and_expect_one_primary();
    }
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_primary_warns_of_no_hand_over_only_after_a_write() {
    const WARNING: &str = "without a complete hand-over";
    let log = Log::capture();
    for (mode, writes, warnings) in [(PrimaryMode::Any, 0, 0), (PrimaryMode::Majority, 1, 0), (PrimaryMode::Any, 1, 1)]
    {
        let cluster = Cluster::default();
        let first = cluster.start_with("n1", &[], |config| config.primary_mode = mode);
        let second = cluster.start("n2", &["n1"]);
        until("n2 follows n1", async || second.counts.has_primary() && first.counts.is_primary()).await;
        first.counts.add(Count::RedisWrite, writes);
        cluster.network.kill(key("n2"));
        first.stop().await;
        assert_eq!(log.count(WARNING), warnings);
    }
}
