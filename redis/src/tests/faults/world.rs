//! Nodes in primary mode that crash, pause and restart in simulated time.
//!
//! Each process has its own runtime with a paused clock. A crash drops the runtime, and a pause stops driving it.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_cluster::test_support::nodes::{Cluster, Node, key};
use rumormill_cluster::test_support::{Clock, Config, Op, PrimaryMode, Shutdown};
use rumormill_core::storage::{Heap, Storage as _};
use rumormill_store::node::Disk;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep_until};

use crate::tests::Port;
use crate::tests::faults::disks::is_full;

pub(super) const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const STEP: Duration = Duration::from_millis(50);
pub(super) const STEPS_PER_SECOND: u64 = 20;
/// The true wall time at step 0.
const START_WALL_US: u64 = 1_800_000_000_000_000;
/// The in-memory network has no failure detector, so the test closes silent connections after this time.
const DETECTION_STEPS: u64 = 4 * STEPS_PER_SECOND;

/// Whether the nodes have data directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    On,
    Off,
}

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
    /// The nodes from this one on embed the library, and have no mode.
    pub(super) first_instance: usize,
    /// Adjusts the configuration of each process that starts.
    pub(super) configure: fn(&mut Config),
    /// In the order of [`NAMES`]. `None` while a node is down.
    pub(super) processes: Vec<Option<Process>>,
    pub(super) folder: Option<PathBuf>,
    pub(super) clock_offsets_s: [i64; NAMES.len()],
    /// Later than the real time, so that every runtime can advance to it.
    origin: Instant,
    pub(super) step: u64,
    /// The step of the latest call of [`World::block`].
    blocked_at: Option<u64>,
    random: u64,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for Process { node, .. } in self.processes.iter().flatten() {
                let status = node.handle.status();
                let readiness = status.readiness();
                println!("{}: {readiness:?} {:?} {:?}", status.name, node.members(), status.process().election.ballot);
            }
        }

        // The processes end first, so that none writes to the folder while it is removed.
        self.processes.clear();
        if let Some(folder) = &self.folder {
            let _ = std::fs::remove_dir_all(folder);
        }
    }
}

impl World {
    /// No process runs yet. All `size` nodes are seeds.
    pub(super) fn new(size: usize, disks: Disks, seed: u64) -> Self {
        // A simulated crash loses no written data, so real syncs would only take time.
        let parent = if Path::new("/dev/shm").is_dir() { "/dev/shm".into() } else { std::env::temp_dir() };
        Self {
            cluster: Cluster::default(),
            mode: PrimaryMode::Majority,
            first_instance: NAMES.len(),
            configure: |_| {},
            processes: (0..size).map(|_| None).collect(),
            folder: (disks == Disks::On)
                .then(|| parent.join(format!("rumormill-world-{}", RandomState::new().hash_one(0)))),
            clock_offsets_s: Default::default(),
            origin: Instant::now() + Duration::from_hours(1),
            step: 0,
            blocked_at: None,
            random: seed,
        }
    }

    /// A random number below `limit`, from a linear congruential generator.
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
        let now = self.now();
        let catch_up = async { advance(now.saturating_duration_since(Instant::now())).await };
        self.cluster.network.heal(key(NAMES[at]));

        if let Some(process) = &mut self.processes[at] {
            process.paused_at = None;
            return process.runtime.block_on(catch_up);
        }

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (port, node) = runtime.block_on(async {
            catch_up.await;
            let node = self.start_node(at);
            (Port::open(node.handle.clone()), node)
        });
        self.processes[at] = Some(Process { node, port, runtime, paused_at: None });
    }

    /// Must be called inside the runtime of the new process.
    fn start_node(&self, at: usize) -> Node {
        let true_wall_us = START_WALL_US + self.step * STEP.as_micros() as u64;
        let wall_us = true_wall_us.saturating_add_signed(self.clock_offsets_s[at] * 1_000_000);

        self.cluster.start_with(NAMES[at], &NAMES[..self.processes.len()], |config| {
            config.core.limits = Some(Heap::LIMITS);
            config.core.config.incarnation = wall_us;
            config.core.config.gossip_interval_ms = Some(350);
            config.clock = Clock::simulated(wall_us);
            config.is_embedded = at >= self.first_instance;
            config.primary_mode = if config.is_embedded { PrimaryMode::Off } else { self.mode };
            config.disk = Disk::new(self.folder.clone());
            config.simulates_full_disk = is_full;
            (self.configure)(config);
        })
    }

    /// Starts or resumes the first `size` processes.
    pub(super) fn revive_first(&mut self, size: usize) {
        for at in 0..size {
            self.revive(at);
        }
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.cluster.network.kill(key(NAMES[at]));
        self.processes[at] = None;
    }

    /// Starts `size` of five nodes. The first three are the seeds, and unreachable members are evicted.
    pub(super) fn start(mut self, size: usize) -> Self {
        self.configure = |config| {
            config.seeds.truncate(3);
            config.evict_after = Some(Duration::from_secs(15));
        };
        self.restart(0..size);
        if size >= 3 && self.mode == PrimaryMode::Majority {
            // Real disks decide which node is ready first.
            self.hand_role_to_n1();
        }
        self
    }

    /// Replaces the primary until `n1` has that role.
    pub(super) fn hand_role_to_n1(&mut self) {
        for _ in 0..5 {
            let primary = self.primaries()[0];
            if primary == 0 {
                return;
            }

            self.crash(primary);
            self.until(20, |world| !world.primaries().is_empty());
            self.restart([primary]);
        }
    }

    /// As after SIGTERM with `--forget-after`.
    pub(super) fn terminate(&self, at: usize) {
        self.node(at).supervisor.shut_down(if self.folder.is_some() { Shutdown::Stop } else { Shutdown::Leave });
    }

    pub(super) fn stop(&mut self, at: usize) {
        self.terminate(at);
        self.until(30, |world| world.processes[at].is_none());
    }

    /// Crashes a node, and deletes its data directory.
    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at);
        if let Some(folder) = self.directory(at) {
            let _ = std::fs::remove_dir_all(folder);
        }
    }

    /// Restores the network, starts the first `size` nodes, and resumes all that are paused.
    pub(super) fn heal(&mut self, size: usize) {
        self.block(|_, _| false);
        for at in 0..self.processes.len() {
            if at < size || self.processes[at].is_some() {
                self.revive(at);
            }
        }
    }

    /// As `Node::leave`.
    pub(super) fn leave_and_stop(&self, at: usize) {
        self.node(at).supervisor.shut_down(Shutdown::Leave);
    }

    /// The data directory of a node, if the nodes have disks.
    pub(super) fn directory(&self, at: usize) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.join(NAMES[at]))
    }

    /// Whether a node is neither down nor paused.
    pub(super) fn is_running(&self, at: usize) -> bool {
        self.processes.get(at).and_then(Option::as_ref).is_some_and(|process| process.paused_at.is_none())
    }

    /// Starts a task in the process of a node.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        at: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.processes[at].as_ref().unwrap().runtime.spawn(task)
    }

    pub(super) fn pause(&mut self, at: usize) {
        if let Some(process) = &mut self.processes[at] {
            process.paused_at.get_or_insert(self.step);
        }
    }

    /// Silently blocks the directions that `is_blocked` selects, and no others.
    pub(super) fn block(&mut self, mut is_blocked: impl FnMut(usize, usize) -> bool) {
        let pairs = (0..NAMES.len()).flat_map(|from| (0..NAMES.len()).map(move |to| (from, to)));
        let blocked = pairs.filter(|(from, to)| from != to && is_blocked(*from, *to));
        let keys = NAMES.map(key);
        self.cluster.network.block(blocked.map(|(from, to)| (keys[from], keys[to])));
        self.blocked_at = Some(self.step);
    }

    /// Lets each process that is not paused run for one step.
    pub(super) fn advance(&mut self) {
        self.step += 1;
        let now = self.now();
        let step = self.step;
        let network = &self.cluster.network;

        // A partition without groups only closes the connections that are blocked.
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

    pub(super) fn advance_by(&mut self, steps: u64) {
        for _ in 0..steps {
            self.advance();
        }
    }

    /// Limits the connections of every node.
    pub(super) fn set_all_bandwidths(&self, bytes_per_second: u64) {
        for name in NAMES {
            self.cluster.network.set_bandwidth(key(name), bytes_per_second);
        }
    }

    /// Queues a write as the library does, and does not wait for its result.
    pub(super) fn submit(&self, at: usize, op: Op) {
        drop(self.node(at).handle.try_submit(op));
    }

    /// The processes that consider themselves the primary.
    pub(super) fn primaries(&self) -> Vec<usize> {
        let serves = |process: &Process| process.node.handle.status().process().election.term_ended.is_some();
        (0..self.processes.len()).filter(|at| self.processes[*at].as_ref().is_some_and(serves)).collect()
    }

    /// Starts nodes, and waits until all running nodes are the voters.
    #[track_caller]
    pub(super) fn restart(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for at in nodes {
            self.revive(at);
        }
        self.settle();
    }

    /// Waits until all running nodes are the voters.
    #[track_caller]
    pub(super) fn settle(&mut self) {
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
        self.advance_by(seconds * STEPS_PER_SECOND);
    }

    pub(super) fn is_ready(&self, at: usize) -> bool {
        self.node(at).handle.status().readiness().is_ok()
    }

    /// Whether all running nodes are ready, reach a primary, and know that they are the voters. Transient members
    /// need not vote.
    pub(super) fn is_settled(&self) -> bool {
        let statuses = || self.processes.iter().flatten().map(|process| process.node.handle.status());
        let standings = statuses().map(|status| status.process().election.ballot.standing.clone());
        let Some(standings) = standings.collect::<Option<Vec<_>>>() else { return false };

        let votes = || statuses().zip(&standings).map(|(status, own)| own.voters.includes(&status.name, own.storage));

        self.primaries().len() == 1
            && statuses().zip(&standings).zip(votes()).all(|((status, standing), is_voter)| {
                status.readiness().is_ok()
                    && status.primary().is_some()
                    && standing.voters == standings[0].voters
                    && (is_voter || standing.is_transient == Some(true))
                    && standing.voters.names().count() == votes().filter(|is_voter| *is_voter).count()
            })
    }

    /// Sends Redis commands, one per line, on a new connection. Returns `None` if the node is down.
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
