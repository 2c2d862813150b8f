//! The user's settings for a run. This module does not depend on how a run is executed.

use clap::ValueEnum;
use rumormill_sim::WallClock;
use serde::Serialize;

mod values;

pub(crate) use values::{ValueKind, value_of};

/// Microseconds since the start of the run, on virtual or on real time.
pub(crate) type Micros = u64;

/// One second.
pub(crate) const SECOND: Micros = 1_000_000;

/// The time between the heal and the final reads in Maelstrom.
pub(crate) const MAELSTROM_RECOVERY_US: Micros = 10 * SECOND;

/// The requests that clients send. Names and messages follow Maelstrom, except for this project's own workloads such as
/// `kv`. Each workload is implemented in the `workload` folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// `broadcast` and `read`, half and half; checked as a set.
    Broadcast,
    /// `add` of an element and `read`, half and half; checked as a set.
    GSet,
    /// `add` of 0 to 4, and `read`.
    GCounter,
    /// `add` of -5 to 4, and `read`.
    PnCounter,
    /// `generate`, which must return unique ids.
    UniqueIds,
    /// `echo`, which must return the same value.
    Echo,
    /// Transactions of reads and writes.
    TxnRwRegister,
    /// `write` and `kv_read`, last writer wins.
    Kv,
    /// `send` to logs, `poll` from offsets, and `commit_offsets`.
    Kafka,
    /// `counter_add` and `counter_read` on a named counter.
    NamedCounter,
    /// `set_add`, `set_remove` and `set_read` on a named set.
    NamedSet,
    /// `kv_write` of keys that expire, and `kv_read`.
    Lease,
    /// `write`, `kv_delete` and `kv_read` of many short-lived keys.
    Churn,
}

/// The distribution of the delay between nodes. Client messages have no delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LatencyDist {
    /// Always the mean.
    #[default]
    Constant,
    /// Uniform between 0 and twice the mean.
    Uniform,
    /// Exponential with this mean.
    Exponential,
}

/// How the network delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum NetworkMode {
    /// As in Maelstrom: a receiver has one message in delivery, and all others wait, including client requests.
    /// Partitions are checked when the receiver dequeues the message.
    #[default]
    Compat,
    /// Messages do not wait for each other. Each arrives when due, unless its link is partitioned when it is sent or
    /// when it arrives.
    Precise,
}

/// The neighbours that the `topology` message assigns. They are only advice: nodes may send to any other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Topology {
    /// A square grid.
    #[default]
    Grid,
    /// A chain.
    Line,
    /// A full mesh.
    Total,
    /// A tree in which each node has up to 2 children.
    #[value(alias = "tree")]
    Tree2,
    /// A tree in which each node has up to 3 children.
    Tree3,
    /// A tree in which each node has up to 4 children.
    Tree4,
}

/// A kind of injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultKind {
    /// The network is partitioned temporarily.
    Partition,
    /// A process is killed and restarted with empty memory. It keeps its disk, if it has one.
    Kill,
    /// A process is suspended temporarily, as by SIGSTOP.
    Pause,
    /// Messages between nodes are lost.
    Loss,
    /// Messages between nodes arrive twice.
    Duplicate,
    /// A process is killed, and its disk is lost as well.
    KillDisk,
    /// In `sim`: a disk temporarily takes up to a second to make a batch durable.
    DiskSlow,
    /// In `sim`: a disk temporarily stalls.
    DiskStall,
    /// In `sim`: a disk is temporarily full.
    DiskFull,
    /// In `sim`: a disk fails on its next write. The process must exit, and is restarted.
    DiskFail,
    /// A node's wall clock is temporarily wrong: it jumps by up to 50 s, stops, or runs at half or double speed.
    Clock,
    /// In `sim`: like `clock`, with jumps of up to 40 years in either direction.
    ClockYears,
    /// New nodes join, members leave, and others die permanently and are removed or replaced.
    Membership,
}

impl FaultKind {
    /// Whether this is a disk malfunction.
    #[must_use]
    pub(crate) fn is_of_disk(self) -> bool {
        matches!(self, Self::DiskSlow | Self::DiskStall | Self::DiskFull | Self::DiskFail)
    }
}

/// A change to a wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClockChange {
    /// The clock jumps by this many microseconds; negative values jump back.
    Jump(i64),
    /// The clock runs at this multiple of real time. At 0 it stops.
    Rate(f64),
    /// The clock is corrected.
    Right,
}

impl ClockChange {
    /// Applies the change to a clock.
    pub(crate) fn apply(self, clock: &mut WallClock, now: Micros) {
        match self {
            Self::Jump(us) => clock.jump(us),
            Self::Rate(rate) => clock.run_at(now, rate),
            Self::Right => clock.put_right(),
        }
    }
}

/// How the disk of a node behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskState {
    /// The disk works normally.
    #[default]
    Works,
    /// A batch takes up to a second to become durable.
    Slow,
    /// The disk completes no writes.
    Stalls,
    /// The disk is full.
    Full,
    /// The next batch fails, and may or may not have been written.
    Fails,
}

/// Jepsen's four kinds of partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PartitionKind {
    /// One node is isolated.
    One,
    /// A majority and the rest.
    Majority,
    /// A third of the nodes, rounded down but at least one, is isolated.
    MinorityThird,
    /// Every node reaches a majority, but no two nodes reach the same one, so reachability is not transitive.
    MajoritiesRing,
}

impl PartitionKind {
    /// All kinds.
    pub(crate) const ALL: [Self; 4] = [Self::One, Self::Majority, Self::MinorityThird, Self::MajoritiesRing];
}

/// Faults of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultPlan {
    /// The kinds of random faults. Each kind has its own timer.
    pub kinds: Vec<FaultKind>,
    /// The mean time between starting and stopping a fault, and vice versa. Gaps are uniform in [0, 2 · interval).
    pub interval_us: Micros,
    /// Partitions block only one direction: messages from the smaller side are lost, and messages to it arrive.
    pub one_way: bool,
    /// Share of messages between nodes that is lost while `loss` is on, 0 to 1.
    pub loss_rate: f64,
    /// The maximum number of nodes killed or paused at the same time.
    pub at_once: usize,
    /// Nodes that are dead when clients stop stay dead.
    pub keep_dead: bool,
    /// The maximum number of nodes that join during the run. They are numbered after the initial nodes.
    pub newcomers: usize,
    /// Faults at given times, in order of time. If there are any, `kinds` is not used.
    pub schedule: Vec<Scheduled>,
}

impl FaultPlan {
    /// Whether the plan has no faults other than the kinds of partition that Maelstrom has.
    pub(crate) fn has_only_partitions(&self) -> bool {
        use Planned::{Heal, Isolate, Partition, Ring};
        !self.one_way
            && self.kinds.iter().all(|kind| *kind == FaultKind::Partition)
            && self.schedule.iter().all(|event| matches!(event.what, Partition(..) | Isolate(_) | Ring(_, None) | Heal))
    }
}

/// A line of a schedule file.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Scheduled {
    /// The time since the clients started.
    pub at_us: Micros,
    /// The event.
    pub what: Planned,
}

/// A fault as a schedule file names it. Nodes are indices into the node ids.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Planned {
    /// A partition of the given kind. If the kind isolates one side, that side contains the victim.
    Partition(PartitionKind, Option<usize>),
    /// These nodes are isolated from the others.
    Isolate(Vec<usize>),
    /// Messages from these nodes to the others are dropped. The other direction is unaffected.
    OneWay(Vec<usize>),
    /// Majorities in a ring: each node reaches its neighbours in this order, which lists every node once. For a one-way
    /// partition, the number determines the direction of each blocked link.
    Ring(Vec<usize>, Option<u64>),
    /// Messages from the first node to the second are dropped. The other direction is unaffected.
    Cut(usize, usize),
    /// All links work again.
    Heal,
    /// A process is killed.
    Kill(usize),
    /// The disk of a killed process is lost.
    LoseDisk(usize),
    /// The disk of a killed process is copied.
    Backup(usize),
    /// The disk of a killed process is replaced by its latest copy.
    Restore(usize),
    /// A killed process is restarted with empty memory.
    Restart(usize),
    /// A process is suspended.
    Pause(usize),
    /// A suspended process is resumed.
    Resume(usize),
    /// Share of messages lost from now on.
    Loss(f64),
    /// Share of messages duplicated from now on.
    Duplicate(f64),
    /// A node's wall clock is skewed or corrected.
    Clock(usize, ClockChange),
    /// The behaviour of a node's disk changes. Only in simulation.
    Disk(usize, DiskState),
    /// One node, or every node, receives a `configure` request.
    Configure(Option<usize>, Tuning),
    /// A new node starts, and a member is asked to admit it: the second node if given, otherwise a random member.
    Join(usize, Option<usize>),
    /// A member is asked to leave. Its process exits once it has left.
    Leave(usize),
    /// A process dies permanently, its disk is lost, and a member is asked to remove the node.
    Remove(usize),
    /// A process dies permanently, its disk is lost, and a new process with the same name replaces it.
    Replace(usize),
}

impl Planned {
    /// Whether the event changes the membership.
    #[must_use]
    pub(crate) fn is_of_members(&self) -> bool {
        matches!(self, Self::Join(..) | Self::Leave(_) | Self::Remove(_) | Self::Replace(_))
    }
}

/// The parameters of a `configure` request.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Tuning {
    /// `fanout`
    pub fanout: Option<u32>,
    /// `gossip_interval_ms`
    pub interval_ms: Option<u32>,
    /// `strategy`: "rumor" or "relay"
    pub strategy: Option<String>,
}

impl Tuning {
    /// The fields of the request, each with a comma before it.
    #[must_use]
    pub(crate) fn fields(&self) -> String {
        let fanout = self.fanout.map(|fanout| format!(r#","fanout":{fanout}"#));
        let interval = self.interval_ms.map(|ms| format!(r#","gossip_interval_ms":{ms}"#));
        let strategy = self.strategy.as_ref().map(|name| format!(r#","strategy":"{name}""#));
        [fanout, interval, strategy].into_iter().flatten().collect()
    }
}

/// The anomalies that transactions must not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Consistency {
    /// No G0 (dirty write).
    ReadUncommitted,
    /// Also no G1a (aborted read), G1b (intermediate read) and G1c (circular information flow).
    #[default]
    ReadCommitted,
}

/// Everything that decides what happens in a run, except for the program under test.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Settings {
    /// The client workload.
    pub workload: Workload,
    /// Number of nodes at the start; they are called `n0`, `n1`, …
    pub nodes: usize,
    /// Operations per second, all clients together.
    pub rate: f64,
    /// How long clients invoke operations.
    pub time_limit_us: Micros,
    /// Mean delay between two nodes.
    pub latency_us: Micros,
    /// The distribution of the delay.
    pub latency_dist: LatencyDist,
    /// How messages are delivered.
    pub network: NetworkMode,
    /// Clients; each has one operation in flight, and client i talks to node i modulo the number of nodes.
    pub concurrency: usize,
    /// The neighbours that nodes are assigned in the `broadcast` workload.
    pub topology: Topology,
    /// The consistency model that transactions are checked against.
    pub consistency: Consistency,
    /// Share of operations that must succeed, 0 to 1; 1 is "total".
    pub availability: Option<f64>,
    /// The longest known interval between the nodes' rounds or flushes. The time allowed for convergence grows with it.
    pub interval_us: Micros,
    /// The shortest known interval between the nodes' rounds.
    pub fastest_interval_us: Micros,
    /// Whether nodes must stop sending once converged. Maelstrom does not require this, so for unknown programs it is
    /// only reported.
    pub falls_silent: bool,
    /// Whether nodes get no `topology`, even if the workload has that request.
    #[serde(skip)]
    pub omits_topology: bool,
    /// The maximum messages per second from one node to one peer; more make a run invalid. `Some(0)` selects the bound
    /// of the built-in node, and `None` disables the check.
    pub storm_above: Option<u64>,
    /// The maximum time until all nodes have a value; a longer one makes a run invalid. `None` for no limit.
    pub max_latency_us: Option<Micros>,
    /// The bandwidth of each link in each direction, in bytes per second; `None` for unlimited.
    pub bandwidth: Option<f64>,
    /// Whether a reply to a client that has timed out mutes the node permanently, as in Maelstrom.
    pub mute_late: bool,
    /// The number of values loaded into the first node before the clients start.
    pub preload: usize,
    /// How values are written on the wire.
    pub values: ValueKind,
    /// When the clients stop, relative to their start; `None` for the time limit. Faults continue until the time limit.
    pub ops_until_us: Option<Micros>,
    /// In simulation: how far the wall clocks of nodes are ahead, or behind, in microseconds.
    pub clocks_us: Vec<(usize, i64)>,
    /// Whether each node has a disk that survives its process. If so, a crash must not lose acknowledged data.
    pub has_disks: bool,
    /// In simulation: the maximum time for a batch to become durable.
    pub disk_us: Micros,
    /// The idle time between the heal and the final reads.
    pub recovery_us: Micros,
    /// The request timeout, after which the outcome is unknown.
    pub timeout_us: Micros,
    /// Share of operations that write, 0 to 1.
    pub write_share: f64,
    /// Share of the writes in `kv` that delete a key, 0 to 1.
    pub delete_share: f64,
    /// Only this many nodes, starting with the first, receive writes. 0 for all.
    pub writers: usize,
    /// Keys in `kv` and `txn-rw-register`.
    pub keys: u64,
    /// The faults of the run.
    pub faults: FaultPlan,
    /// The seed of all random choices of the lab.
    pub seed: u64,
    /// Checkers whose findings do not make a run invalid.
    pub ignore: Vec<String>,
}

/// A service that Maelstrom offers to nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// A sequentially consistent key-value store.
    SeqKv,
    /// A linearizable key-value store.
    LinKv,
    /// A key-value store in which the last writer wins, and reads may go back.
    LwwKv,
    /// A source of timestamps.
    LinTso,
}

impl Service {
    /// All services.
    pub(crate) const ALL: [Self; 4] = [Self::SeqKv, Self::LinKv, Self::LwwKv, Self::LinTso];

    /// The service's id in messages.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::SeqKv => "seq-kv",
            Self::LinKv => "lin-kv",
            Self::LwwKv => "lww-kv",
            Self::LinTso => "lin-tso",
        }
    }
}

impl Settings {
    /// The total number of nodes: the initial ones and those that can join later.
    #[must_use]
    pub(crate) fn seats(&self) -> usize {
        self.nodes + self.faults.newcomers
    }

    /// Whether the nemesis draws faults of this kind. A schedule replaces all random faults.
    fn has_random(&self, kind: FaultKind) -> bool {
        self.faults.schedule.is_empty() && self.faults.kinds.contains(&kind)
    }

    /// Whether nodes join, leave, or are removed or replaced.
    #[must_use]
    pub(crate) fn members_change(&self) -> bool {
        self.has_random(FaultKind::Membership) || self.faults.schedule.iter().any(|event| event.what.is_of_members())
    }

    /// Whether the wall clock of a node can be wrong.
    #[must_use]
    pub(crate) fn has_wrong_clocks(&self) -> bool {
        let planned = self.faults.schedule.iter().any(|event| matches!(event.what, Planned::Clock(..)));
        planned || self.has_random(FaultKind::Clock) || !self.clocks_us.is_empty() || self.has_far_clocks()
    }

    /// Whether a wall clock can be so far off that other nodes reject its timestamps.
    #[must_use]
    pub(crate) fn has_far_clocks(&self) -> bool {
        const FAR_US: u64 = 60_000_000;
        let is_far = |event: &Scheduled| match event.what {
            Planned::Clock(_, ClockChange::Jump(us)) => us.unsigned_abs() > FAR_US,
            _ => false,
        };
        self.has_random(FaultKind::ClockYears)
            || self.faults.schedule.iter().any(is_far)
            || self.clocks_us.iter().any(|(_, us)| us.unsigned_abs() > FAR_US)
    }

    /// The id of a node. Indices after the nodes refer to the services.
    #[must_use]
    pub(crate) fn id(&self, node: usize) -> String {
        match node.checked_sub(self.seats()).and_then(|at| Service::ALL.get(at)) {
            Some(service) => service.name().to_owned(),
            None => format!("n{node}"),
        }
    }

    /// Whether a value is one of those preloaded into the first node.
    #[must_use]
    pub(crate) fn is_preloaded(&self, value: i64) -> bool {
        usize::try_from(value).is_ok_and(|value| value < self.preload)
    }
}

impl Default for FaultPlan {
    fn default() -> Self {
        Self {
            kinds: Vec::new(),
            interval_us: 10 * SECOND,
            one_way: false,
            loss_rate: 0.1,
            at_once: 1,
            keep_dead: false,
            newcomers: 0,
            schedule: Vec::new(),
        }
    }
}

impl Default for Settings {
    /// Broadcast on five nodes at 10 operations per second for 10 s, without delay and faults.
    fn default() -> Self {
        Self {
            workload: Workload::Broadcast,
            nodes: 5,
            rate: 10.0,
            time_limit_us: 10 * SECOND,
            latency_us: 0,
            latency_dist: LatencyDist::Constant,
            network: NetworkMode::Compat,
            concurrency: 5,
            topology: Topology::Grid,
            consistency: Consistency::ReadCommitted,
            availability: None,
            interval_us: 460_000,
            falls_silent: true,
            omits_topology: false,
            fastest_interval_us: 100_000,
            storm_above: None,
            max_latency_us: None,
            bandwidth: None,
            mute_late: false,
            preload: 0,
            values: ValueKind::Int,
            ops_until_us: None,
            clocks_us: Vec::new(),
            has_disks: false,
            disk_us: 10_000,
            recovery_us: 10 * SECOND,
            timeout_us: 5 * SECOND,
            write_share: 0.5,
            delete_share: 0.0,
            writers: 0,
            keys: 10,
            faults: FaultPlan::default(),
            seed: 0,
            ignore: Vec::new(),
        }
    }
}
