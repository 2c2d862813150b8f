//! The election of the Redis primary under random crashes, pauses and partitions.
//!
//! Each process has its own runtime with a paused clock. A crash drops the runtime, and a pause stops driving it.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use rumormill_core::storage::{Heap, Storage as _};
use rumormill_core::typed::Key;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep_until};

use super::log::Log;
use super::{Cluster, Node, key, until};
use crate::ballot::PrimaryMode;
use crate::clock::Clock;
use crate::counts::Count;
use crate::replica::Op;

const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const STEP: Duration = Duration::from_millis(50);
const STEPS_PER_SECOND: u64 = 20;
/// The in-memory network has no failure detector, so the test disconnects a paused process after this time.
const DETECTION_STEPS: u64 = 4 * STEPS_PER_SECOND;

struct Process {
    node: Node,
    runtime: Runtime,
    /// The step at which the process was paused.
    paused_at: Option<u64>,
    terms: u64,
    /// The last step in which the process could reach a majority.
    had_majority_at: u64,
}

struct World {
    cluster: Cluster,
    mode: PrimaryMode,
    processes: Vec<Option<Process>>,
    /// Later than the real time, so that every runtime can advance to it.
    origin: Instant,
    step: u64,
    random: u64,
}

impl World {
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    fn now(&self) -> Instant {
        self.origin + STEP * self.step as u32
    }

    /// Starts or resumes a process.
    fn revive(&mut self, at: usize) {
        let (now, size) = (self.now(), self.processes.len());
        let catch_up = async { advance(now.saturating_duration_since(Instant::now())).await };
        self.cluster.network.heal(key(NAMES[at]));
        if let Some(process) = &mut self.processes[at] {
            process.paused_at = None;
            return process.runtime.block_on(catch_up);
        }
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let wall_us = 1_800_000_000_000_000 + self.step * STEP.as_micros() as u64;
        let node = runtime.block_on(async {
            catch_up.await;
            self.cluster.start_with(NAMES[at], &NAMES[..size], |config| {
                (config.core.feature_level, config.core.limits) = (1, Some(Heap::LIMITS));
                (config.core.config.incarnation, config.core.config.gossip_interval_ms) = (wall_us, Some(350));
                (config.clock, config.primary_mode, config.expected_members) =
                    (Clock::simulated(wall_us), self.mode, size);
            })
        });
        self.processes[at] = Some(Process { node, runtime, paused_at: None, terms: 0, had_majority_at: 0 });
    }

    fn fault(&mut self) {
        let (size, at) = (self.processes.len(), self.below(self.processes.len()));
        // Half of the faults hit a primary.
        let at = self.primaries().first().copied().filter(|_| self.below(2) == 0).unwrap_or(at);
        match self.below(7) {
            0 => {
                self.cluster.network.kill(key(NAMES[at]));
                self.processes[at] = None;
            }
            1 => self.processes[at].iter_mut().for_each(|it| it.paused_at = it.paused_at.or(Some(self.step))),
            2 => {
                let group = (0..size).filter(|other| *other == at || self.below(3) == 0).map(|it| key(NAMES[it]));
                let group = group.collect();
                self.cluster.network.partition([group].into_iter());
            }
            3 => self.cluster.network.partition(std::iter::empty()),
            _ => (0..size).for_each(|at| self.revive(at)),
        }
    }

    fn advance(&mut self) {
        self.step += 1;
        let (now, step, size, network) = (self.now(), self.step, self.processes.len(), &self.cluster.network);
        let groups: Vec<_> = NAMES[..size].iter().map(|name| network.group_of(key(name))).collect();
        for (at, process) in self.processes.iter_mut().enumerate() {
            let Some(process) = process else { continue };
            if groups[at].is_some() && groups.iter().filter(|group| **group == groups[at]).count() > size / 2 {
                process.had_majority_at = step;
            }
            match process.paused_at {
                Some(since) if step == since + DETECTION_STEPS => network.cut_off(key(NAMES[at])),
                Some(_) => {}
                None => process.runtime.block_on(async {
                    if process.node.counts.is_primary() && step.is_multiple_of(10) {
                        let key = Key::new(0, b"written");
                        drop(process.node.handle.try_submit(Op::SetInteger { key, value: step as i64, ttl_ms: None }));
                    }
                    sleep_until(now).await;
                }),
            }
            let terms = process.node.counts.get(Count::PrimaryElected);
            if std::mem::replace(&mut process.terms, terms) < terms && self.mode == PrimaryMode::Majority {
                assert_eq!(process.had_majority_at, step, "{} has started to serve in a minority", NAMES[at]);
            }
        }
    }

    fn primaries(&self) -> Vec<usize> {
        let serves = |process: &Process| process.node.handle.status().process().election.term_ended.is_some();
        (0..self.processes.len()).filter(|at| self.processes[*at].as_ref().is_some_and(serves)).collect()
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
            assert!(self.step < deadline, "the cluster has not reconnected");
            self.advance();
            connected = if self.is_connected() { connected + 1 } else { 0 };
        }
        let [primary] = self.primaries()[..] else { panic!("the primaries are {:?}", self.primaries()) };
        for process in self.processes.iter().flatten() {
            assert_eq!(
                process.node.handle.status().process().election.primary.as_ref().map(|it| &*it.name),
                Ok(NAMES[primary])
            );
        }
    }
}

#[test]
fn a_minority_never_starts_to_serve_and_a_connected_cluster_has_one_primary_within_ten_seconds() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("RUMORMILL_SEED").unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    for seed in first..first + number("RUMORMILL_SEEDS").unwrap_or(3) {
        println!("RUMORMILL_SEED={seed}");
        let mut world = World {
            cluster: Cluster::default(),
            mode: if seed % 3 == 0 { PrimaryMode::Any } else { PrimaryMode::Majority },
            processes: (0..3 + seed / 3 % 3).map(|_| None).collect(),
            origin: Instant::now() + Duration::from_hours(1),
            step: 0,
            random: seed,
        };
        world.heal_and_expect_one_primary();
        for _ in 0..60 * STEPS_PER_SECOND {
            if world.below(40) == 0 {
                world.fault();
            }
            world.advance();
        }
        world.heal_and_expect_one_primary();
    }
}

#[tokio::test]
async fn a_deposed_primary_warns_only_if_it_has_executed_a_write() {
    const WARNING: &str = "without a complete hand-over";
    let (log, cluster) = (Log::capture(), Cluster::default());
    let first = cluster.start_with("n1", &[], |config| config.primary_mode = PrimaryMode::Majority);
    until("n1 is the primary", async || first.counts.is_primary()).await;
    // The admission raises the majority before the new member votes.
    let second = cluster.start("n2", &["n1"]);
    until("n2 follows n1", async || second.counts.has_primary() && first.counts.is_primary()).await;
    assert_eq!(log.count(WARNING), 0);

    first.counts.one(Count::RedisWrite);
    cluster.network.kill(key("n2"));
    until("n1 warns", async || log.count(WARNING) == 1).await;
}
