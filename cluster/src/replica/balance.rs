//! Divides the memory that the data leaves below the [ceiling](Memory::ceiling).
//!
//! Data comes first. Messages between nodes, the running command and the buffers of clients each have a minimum with
//! which a value of the largest size gets through, and grow into what is left. The indexes of collections use whatever
//! is idle, and are dropped when it is needed.
//!
//! A full store leaves less than the sum of these minimums. Messages and changes on their way to the disk return their
//! memory soon, so the other uses then take turns with them.
//!
//! The allocator keeps the memory of small objects, and the store cannot reuse it. Scripts, indexes, lists and the
//! history of watches therefore share one allowance that fits beside a full store, even while the store is empty.
//!
//! The fractions are tuned margins, and no data depends on them. A share that is too large lets the process exceed the
//! ceiling, and one that is too small makes requests wait or fail. `testing/campaigns/service/memory` measures both.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_core::ServiceApi as _;
use tokio::time::Instant;

use super::Replica;
use crate::memory::{DEFAULT_BYTES, Memory};

const MIB: usize = 1 << 20;
/// Code, stacks, and the buffers that the network and the disk always have.
const FIXED_BYTES: usize = 20 * MIB;
/// Small objects may take an eighth of the budget, or a quarter up to this size.
const OBJECT_BYTES: usize = 32 * MIB;
/// The code alone.
const CODE_BYTES: usize = 14 * MIB;
/// The process is measured again after this time, or sooner if the known uses have changed by [`MEASURE_STEP_BYTES`].
const MEASURE_INTERVAL: Duration = Duration::from_millis(50);
const MEASURE_STEP_BYTES: usize = 2 * MIB;
/// The copies of a staged change besides that in the batch: in the staging buffer, and in the index of uncommitted
/// changes.
const STAGED_COPIES: usize = 2;
/// What that index takes for each change, besides its key and value.
const STAGED_ITEM_BYTES: usize = 128;
/// The copies that merging, logging or rendering an entry makes. They cannot be refused.
const TRANSIENT_COPIES: usize = 2;
/// The copies that a write with a disk makes of a binary value, rounded up.
pub(super) const WRITE_COPIES: usize = 5;
/// One part in this many of the budget is a margin for the overhead that grows with the store.
const OVERHEAD_PARTS: usize = 64;
/// The buffers of ordinary traffic, in which no value is large.
const ORDINARY_BYTES: usize = 2 * MIB;

fn base64_len(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

/// What a node currently uses, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The store, and everything else that cannot be refused or dropped.
    data: usize,
    /// What the process has allocated beyond the other figures, such as freed memory that the allocator keeps.
    unexplained: usize,
    /// The history of watches. It is a part of `data` that consists of small objects.
    changelog: usize,
    /// The names for lists, which are another such part.
    lists: usize,
    indexes: usize,
    largest_entry: usize,
    staged: usize,
    clients: usize,
    peers: usize,
    has_peers: bool,
}

/// The memory for the running command and the indexes of collections together, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Workspace {
    pub bytes: usize,
    /// How much of it may consist of small objects.
    pub object_bytes: usize,
    /// Whether messages or the disk currently occupy a part of the minimum.
    pub is_reduced: bool,
}

/// The limits of one pool, in bytes.
#[derive(Clone, Copy, Debug)]
struct PoolShare {
    capacity: usize,
    /// What the pool guarantees to each direction.
    guaranteed: usize,
    /// See [`Pool::withhold`](crate::memory::pool::Pool::withhold).
    withheld: usize,
}

/// The limits that follow from a [`Usage`], in bytes.
#[derive(Clone, Copy, Debug)]
struct Shares {
    clients: PoolShare,
    peers: PoolShare,
    workspace: Workspace,
    indexes: usize,
    /// For the history from which watches resume.
    changelog: usize,
}

impl Shares {
    fn of(memory: &Memory, usage: Usage) -> Self {
        // A client can send the largest allowed value at any time. Messages only have to fit what is stored.
        let value = memory.value_bytes_max();
        let entry = usage.largest_entry.max(MIB);
        let message = base64_len(entry) + ORDINARY_BYTES;

        // Data and the overhead of the process come first, and then the minimums of the running command and the peers.
        // Peers need one message in each direction, or two nodes that send to each other would deadlock.
        let kept_by_allocator = (CODE_BYTES + usage.unexplained).saturating_sub(FIXED_BYTES);
        let overhead = FIXED_BYTES + kept_by_allocator + memory.bytes / OVERHEAD_PARTS;
        let spare = memory.ceiling().saturating_sub(overhead + usage.data);
        let workspace_min = WRITE_COPIES * value + 4 * MIB;
        let peers_min = if usage.has_peers { 2 * message } else { 0 };
        let rest = spare.saturating_sub(workspace_min + peers_min);

        // The clients' minimum fits a request, a reply and one more value of the largest size. That third value gives
        // way once the allocator keeps more than a twelfth of the budget.
        let kept_in_excess = kept_by_allocator.saturating_sub(memory.bytes / 12);
        let clients_min = 3 * value + ORDINARY_BYTES - kept_in_excess.min(value);

        // The pools grow into the rest, the clients' first. The peers get half of what is left, so that the running
        // command and the indexes can grow too.
        let pool_max = (memory.bytes / 4).max(16 * MIB);
        let clients_capacity = rest.min(pool_max).max(clients_min);
        let peers_capacity = 2 * message + (rest.saturating_sub(clients_capacity) / 2).min(pool_max);

        // While messages and staged changes occupy memory, a pool withholds the capacity that is not actually free.
        // It always leaves space for small reservations, and withholds no more than those large uses occupy.
        let transient = TRANSIENT_COPIES * base64_len(usage.largest_entry);
        let in_flight = usage.staged + usage.peers;
        let free = spare.saturating_sub(transient + usage.clients + in_flight);
        let clients = PoolShare {
            capacity: clients_capacity,
            // Each direction fits one value with its command, and in a large pool also an import, which is in base64.
            guaranteed: (clients_capacity / 5).clamp(value, base64_len(value)) + MIB / 4,
            withheld: clients_capacity.saturating_sub(usage.clients + free.max(MIB)).min(above_ordinary(in_flight)),
        };
        let peers = PoolShare {
            capacity: peers_capacity,
            guaranteed: message,
            withheld: peers_capacity
                .saturating_sub(usage.peers + free.max(ORDINARY_BYTES))
                .min(above_ordinary(usage.staged)),
        };

        // Other small objects take at most half of the allowance from each use.
        let allowance = (memory.bytes / 4).min(OBJECT_BYTES).max(memory.bytes / 8);
        let objects_beside = |others: usize| allowance - (usage.changelog + usage.lists + others).min(allowance / 2);

        // The history of watches shrinks with the free memory, but keeps a quarter, so that watches can still resume.
        let history = memory.buffer_bytes();
        let changelog =
            (rest / 4).min((allowance / 2).saturating_sub(usage.indexes + usage.lists)).clamp(history / 4, history);

        // The running command and the indexes share what is idle. The command's minimum yields to large messages and
        // staged changes, but a small command always fits.
        let idle = spare.saturating_sub(transient + usage.clients + usage.staged + usage.peers.max(peers_min));
        let floor = workspace_min.saturating_sub(above_ordinary(in_flight)).max(2 * MIB);
        let workspace_bytes = idle.max(floor);
        let workspace = Workspace {
            bytes: workspace_bytes,
            // The clients' pool includes subscriptions.
            object_bytes: objects_beside(above_ordinary(usage.clients)),
            is_reduced: workspace_bytes < workspace_min,
        };

        // A write that is not a Redis command cannot wait for indexes to be dropped, so its copies stay free. Indexes
        // may still take most of the command's minimum, or a full store would have to scan its collections.
        let indexes = idle
            .saturating_sub(WRITE_COPIES * entry)
            .max((floor / 4 * 3).saturating_sub(transient))
            .min(objects_beside(0));

        Self { clients, peers, workspace, indexes, changelog }
    }
}

/// The bytes beyond ordinary traffic, which is part of the fixed memory.
fn above_ordinary(bytes: usize) -> usize {
    bytes.saturating_sub(ORDINARY_BYTES)
}

/// What the process had allocated at one time, in bytes.
struct Measurement {
    at: Instant,
    known: usize,
    unexplained: usize,
}

/// See the [module](self).
pub(super) struct Balance {
    pub(super) workspace: Workspace,
    /// Since when a write has been waiting for the workspace.
    pub(super) awaited_since: Option<Instant>,
    /// Whether indexes occupy a part of the clients' pool.
    pub(super) has_lent: bool,
    /// What is measured only once per tick.
    measured_bytes: usize,
    list_bytes: usize,
    /// Whether the clients exceeded their pool at the last tick.
    had_excess: bool,
    allocated_bytes: fn() -> Option<usize>,
    measurement: Measurement,
}

impl Balance {
    pub(super) fn new(allocated_bytes: fn() -> Option<usize>) -> Self {
        let workspace = Workspace { bytes: usize::MAX, object_bytes: DEFAULT_BYTES / 8, is_reduced: false };
        Self {
            workspace,
            awaited_since: None,
            has_lent: false,
            measured_bytes: 0,
            list_bytes: 0,
            had_excess: false,
            allocated_bytes,
            measurement: Measurement { at: Instant::now(), known: 0, unexplained: 0 },
        }
    }

    /// See [`Usage::unexplained`].
    fn measure_unexplained(&mut self, known: usize) -> usize {
        let now = Instant::now();
        if known.abs_diff(self.measurement.known) >= MEASURE_STEP_BYTES || now >= self.measurement.at + MEASURE_INTERVAL
        {
            let allocated = (self.allocated_bytes)().unwrap_or(0);
            self.measurement = Measurement { at: now, known, unexplained: allocated.saturating_sub(known) };
        }
        self.measurement.unexplained
    }
}

impl Replica {
    /// Adapts all limits to the current use. O(1), unless it drops indexes.
    pub(super) fn rebalance(&mut self) {
        let Some(member) = self.node.member_mut() else { return };
        let Some(memory) = &self.status.memory else { return };
        let pools = &self.status.pools;

        let (store, largest_entry) = member.store().map.footprint();
        let mut usage = Usage {
            data: store
                + self.balance.measured_bytes
                + self.keyspace.changelog().bytes()
                + self.held.bytes()
                + pools.upload.used(),
            unexplained: 0,
            changelog: self.keyspace.changelog().bytes(),
            lists: self.balance.list_bytes,
            indexes: member.store().map.order_bytes(),
            largest_entry,
            staged: STAGED_COPIES * member.replica().staged_bytes().len()
                + STAGED_ITEM_BYTES * member.replica().staged() as usize
                + self.disk.bytes_in_flight().max(member.replica().staged_bytes().len()),
            clients: pools.clients.used(),
            peers: pools.peers.used(),
            has_peers: self.outbox.peers().len() > 0,
        };
        let known = usage.data + usage.staged + usage.clients + usage.peers + usage.indexes;
        usage.unexplained = self.balance.measure_unexplained(known);
        // Most of this is not allocated yet. It makes the next large write wait until dead entries have been evicted.
        usage.staged += STAGED_COPIES * member.purge_backlog();

        let Shares { clients, peers, workspace, indexes, changelog } = Shares::of(memory, usage);
        pools.clients.resize(clients.capacity, clients.guaranteed);
        pools.peers.resize(peers.capacity, peers.guaranteed);
        pools.clients.withhold(clients.withheld);
        pools.peers.withhold(peers.withheld);
        pools.entry_bytes.store(base64_len(largest_entry), Relaxed);
        self.keyspace.changelog().set_max_bytes(changelog);
        member.limit_indexes(indexes);
        self.balance.workspace = workspace;

        // The indexes may occupy memory that the clients' pool counts as free.
        let indexed = member.store().map.order_bytes();
        let lent = pools.clients.free().saturating_sub(indexes.saturating_sub(indexed)).min(indexed);
        pools.clients.lend(lent);
        self.balance.has_lent = lent > 0;
    }

    /// Drops the published messages that keep memory from clients, and disconnects the clients that keep memory which
    /// data has needed since the last tick.
    pub(super) fn reclaim_memory(&mut self) {
        self.balance.list_bytes = self.keyspace.lists().memory();
        self.balance.measured_bytes = self.balance.list_bytes + self.evictor.memory() + self.messenger.queued_bytes();

        let pool = &self.status.pools.clients;
        if pool.is_tight() {
            self.messenger.drop_stale();
        }

        // The excess has to last for two ticks, so that clients that are about to return their memory stay connected.
        let has_excess = pool.has_excess();
        let had_excess = std::mem::replace(&mut self.balance.had_excess, has_excess);
        if !had_excess || !has_excess {
            return;
        }

        let clients = pool.revoke_excess();
        if clients > 0 {
            let advice = self.status.reword("raise --max-memory");
            tracing::warn!(
                "disconnected {clients} clients with unread replies or unfinished requests, because data needs their \
                 memory; {advice}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use rumormill_core::storage::{Heap, Storage as _};

    use super::*;
    use crate::memory::MemoryOptions;

    #[test]
    fn small_objects_share_one_allowance_on_an_empty_node() {
        let memory = Memory::derive(MemoryOptions::default(), &mut { Heap::LIMITS });
        let limits = |usage| {
            let Shares { workspace, indexes, changelog, .. } = Shares::of(&memory, usage);
            [workspace.object_bytes, indexes, changelog].map(|bytes| bytes / MIB)
        };

        // The allowance is an eighth of the default budget, and the history may take half of it.
        assert_eq!(limits(Usage::default()), [128, 128, 64]);

        // The history, lists and clients beyond their ordinary 2 MiB reduce what the other uses may take.
        assert_eq!(limits(Usage { indexes: 100 * MIB, changelog: 16 * MIB, ..Usage::default() }), [112, 112, 16]);
        assert_eq!(limits(Usage { lists: 10 * MIB, clients: 22 * MIB, ..Usage::default() }), [98, 118, 54]);
    }

    #[test]
    fn a_full_node_hands_out_no_memory_that_is_in_flight_or_kept_by_the_allocator() {
        let memory = Memory::derive(MemoryOptions::default(), &mut { Heap::LIMITS });
        let full = Usage { data: 900 * MIB, largest_entry: 32 * MIB, has_peers: true, ..Usage::default() };
        let shares = |usage| Shares::of(&memory, usage);
        assert!(!shares(full).workspace.is_reduced);
        assert_eq!(shares(full).clients.withheld, 0);
        assert_eq!(shares(full).peers.withheld, 0);

        let busy = shares(Usage { staged: 129 * MIB, peers: 86 * MIB, ..full });
        assert!(busy.workspace.is_reduced);
        assert_eq!(busy.indexes, 0);
        // The data, the staged changes, the messages, and two transient copies of the largest entry in base64.
        let occupied = FIXED_BYTES + (900 + 129 + 86 + 85) * MIB;
        for granted in [busy.workspace.bytes, busy.clients.capacity - busy.clients.withheld] {
            assert!(occupied + granted <= memory.ceiling());
        }

        // The allocator keeps 400 MiB beyond the data, and the workspace shrinks by nearly as much.
        let mut balance = Balance::new(|| Some(900 * MIB));
        let half = Usage { data: 500 * MIB, ..full };
        let fragmented = shares(Usage { unexplained: balance.measure_unexplained(half.data), ..half });
        assert!(fragmented.workspace.bytes + 390 * MIB < shares(half).workspace.bytes);
    }
}
