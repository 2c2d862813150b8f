//! Nodes in primary mode that crash, pause and restart in simulated time.
//!
//! Each process has its own runtime with a paused clock. A crash drops the runtime, and a pause stops driving it.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_core::storage::{Heap, Storage as _};
use rumormill_store::node::Disk;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep_until};

use super::{Cluster, Node, key};
use crate::clock::Clock;
use crate::config::Config;
use crate::protocol::ballot::PrimaryMode;
use crate::redis::tests::Port;

pub(super) const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const STEP: Duration = Duration::from_millis(50);
pub(super) const STEPS_PER_SECOND: u64 = 20;
/// The in-memory network has no failure detector, so the test closes silent connections after this time.
const DETECTION_STEPS: u64 = 4 * STEPS_PER_SECOND;

pub(super) struct Process {
    pub(super) node: Node,
    pub(super) port: Port,
    pub(super) runtime: Runtime,
    /// The step at which the process was paused.
    paused_at: Option<u64>,
}

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) mode: PrimaryMode,
    pub(super) configure: fn(&mut Config),
    pub(super) processes: Vec<Option<Process>>,
    pub(super) folder: Option<PathBuf>,
    pub(super) clock_offsets_s: [i64; NAMES.len()],
    /// Later than the real time, so that every runtime can advance to it.
    origin: Instant,
    pub(super) step: u64,
    blocked_at: Option<u64>,
    random: u64,
}

impl Drop for World {
    fn drop(&mut self) {
        for Process { node, .. } in self.processes.drain(..).flatten().filter(|_| std::thread::panicking()) {
            let (status, readiness) = (node.handle.status(), node.handle.status().readiness());
            println!("{}: {readiness:?} {:?} {:?}", status.name, node.members(), status.process().election.ballot);
        }
        let _ = self.folder.as_ref().map(std::fs::remove_dir_all);
    }
}

impl World {
    /// No process runs yet. All `size` nodes are seeds.
    pub(super) fn new(size: usize, has_disks: bool, seed: u64) -> Self {
        // A simulated crash loses no written data, so real syncs would only take time.
        let parent = if Path::new("/dev/shm").is_dir() { "/dev/shm".into() } else { std::env::temp_dir() };
        Self {
            cluster: Cluster::default(),
            mode: PrimaryMode::Majority,
            configure: |_| {},
            processes: (0..size).map(|_| None).collect(),
            folder: has_disks.then(|| parent.join(format!("rumormill-world-{}", RandomState::new().hash_one(0)))),
            clock_offsets_s: Default::default(),
            origin: Instant::now() + Duration::from_hours(1),
            step: 0,
            blocked_at: None,
            random: seed,
        }
    }

    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    fn now(&self) -> Instant {
        self.origin + STEP * self.step as u32
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        &self.processes[at].as_ref().unwrap().node
    }

    /// Starts or resumes a process.
    pub(super) fn revive(&mut self, at: usize) {
        let (now, size) = (self.now(), self.processes.len());
        let catch_up = async { advance(now.saturating_duration_since(Instant::now())).await };
        self.cluster.network.heal(key(NAMES[at]));
        if let Some(process) = &mut self.processes[at] {
            process.paused_at = None;
            return process.runtime.block_on(catch_up);
        }
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let wall_us = 1_800_000_000_000_000 + self.step * STEP.as_micros() as u64;
        let wall_us = wall_us.saturating_add_signed(self.clock_offsets_s[at] * 1_000_000);
        let (port, node) = runtime.block_on(async {
            catch_up.await;
            let node = self.cluster.start_with(NAMES[at], &NAMES[..size], |config| {
                (config.core.feature_level, config.core.limits) = (2, Some(Heap::LIMITS));
                (config.core.config.incarnation, config.core.config.gossip_interval_ms) = (wall_us, Some(350));
                (config.clock, config.primary_mode) = (Clock::simulated(wall_us), self.mode);
                config.disk = Disk::new(self.folder.clone());
                (self.configure)(config);
            });
            (Port::open(node.handle.clone()), node)
        });
        self.processes[at] = Some(Process { node, port, runtime, paused_at: None });
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.cluster.network.kill(key(NAMES[at]));
        self.processes[at] = None;
    }

    pub(super) fn pause(&mut self, at: usize) {
        self.processes[at].iter_mut().for_each(|it| it.paused_at = it.paused_at.or(Some(self.step)));
    }

    /// Silently blocks the directions that `is_blocked` selects, and no others.
    pub(super) fn block(&mut self, mut is_blocked: impl FnMut(usize, usize) -> bool) {
        let pairs = (0..NAMES.len()).flat_map(|from| (0..NAMES.len()).map(move |to| (from, to)));
        let blocked = pairs.filter(|(from, to)| from != to && is_blocked(*from, *to));
        let keys = NAMES.map(key);
        self.cluster.network.block(blocked.map(|(from, to)| (keys[from], keys[to])));
        self.blocked_at = Some(self.step);
    }

    pub(super) fn advance(&mut self) {
        self.step += 1;
        let (now, step, network) = (self.now(), self.step, &self.cluster.network);
        if self.blocked_at.is_some_and(|since| step == since + DETECTION_STEPS) {
            network.partition(std::iter::empty());
        }
        for (slot, name) in self.processes.iter_mut().zip(NAMES) {
            slot.take_if(|process| process.node.handle.status().has_stopped());
            let Some(process) = slot else { continue };
            let _span = tracing::info_span!("node", name, step).entered();
            match process.paused_at {
                Some(since) if step == since + DETECTION_STEPS => network.cut_off(key(name)),
                Some(_) => {}
                None => process.runtime.block_on(async { sleep_until(now).await }),
            }
        }
    }

    pub(super) fn primaries(&self) -> Vec<usize> {
        let serves = |process: &Process| process.node.handle.status().process().election.term_ended.is_some();
        (0..self.processes.len()).filter(|at| self.processes[*at].as_ref().is_some_and(serves)).collect()
    }

    /// Starts nodes, and waits until all running nodes are the voters.
    #[track_caller]
    pub(super) fn restart(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|at| self.revive(at));
        self.until(120, Self::is_settled);
    }

    #[track_caller]
    pub(super) fn until(&mut self, seconds: u64, holds: impl Fn(&Self) -> bool) {
        let deadline = self.step + seconds * STEPS_PER_SECOND;
        while !holds(self) {
            assert!(self.step < deadline, "the condition should hold within {seconds} s");
            self.advance();
        }
    }

    pub(super) fn run(&mut self, seconds: u64) {
        (0..seconds * STEPS_PER_SECOND).for_each(|_| self.advance());
    }

    pub(super) fn is_ready(&self, at: usize) -> bool {
        self.node(at).handle.status().readiness().is_ok()
    }

    /// Whether all running nodes are ready, reach a primary, and know that they are the voters.
    pub(super) fn is_settled(&self) -> bool {
        let nodes = || self.processes.iter().flatten().map(|process| process.node.handle.status());
        let standings = nodes().map(|it| it.process().election.ballot.standing.clone());
        let Some(standings) = standings.collect::<Option<Vec<_>>>() else { return false };
        self.primaries().len() == 1
            && nodes().zip(&standings).all(|(status, it)| {
                status.readiness().is_ok()
                    && status.primary().is_some()
                    && it.voters == standings[0].voters
                    && it.voters.includes(&status.name, it.storage)
                    && it.voters.names().count() == standings.len()
            })
    }

    pub(super) fn send(&self, at: usize, command: &str) -> Option<JoinHandle<String>> {
        self.processes[at].as_ref().map(|process| process.runtime.spawn(process.port.clone().ask(command.into())))
    }

    /// Repeats a command while the connection closes without a reply.
    #[track_caller]
    pub(super) fn ask(&mut self, at: usize, command: &str) -> String {
        for _ in 0..3 {
            let reply = self.send(at, command).unwrap();
            self.until(20, |_| reply.is_finished());
            if let Some(reply) = reply.now_or_never().and_then(Result::ok).filter(|reply| !reply.is_empty()) {
                return reply;
            }
        }
        panic!("{command} should have received a reply")
    }
}
