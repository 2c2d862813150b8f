//! Divides the memory that the data leaves below the [ceiling](Memory::ceiling).
//!
//! Data comes first. Messages between nodes, the running command and the buffers of clients each have a minimum with
//! which a value of the largest size gets through, and grow into what is left. The indexes of collections use whatever is
//! idle, and are dropped when it is needed.
//!
//! A full store leaves less than the sum of these minimums. Messages and changes on their way to the disk return their
//! memory soon, so the other uses then take turns with them.
//!
//! The allocator keeps the memory of small objects, and the store cannot reuse it. Scripts, indexes, lists and the
//! history of watches therefore share one allowance that fits beside a full store, even while the store is empty.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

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
/// The copies of a staged change besides that in the batch: in the staging buffer, and in the index of uncommitted changes.
const STAGED_COPIES: usize = 2;
/// What that index takes for each change, besides its key and value.
const STAGED_ITEM_BYTES: usize = 128;
/// The copies that merging, logging or rendering an entry makes. They cannot be refused.
const TRANSIENT_COPIES: usize = 2;
/// The copies that a write with a disk makes of a binary value, rounded up.
pub(super) const WRITE_COPIES: usize = 5;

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
    /// The parts of `data` that consist of small objects: the history of watches, and the names for lists.
    changelog: usize,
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
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only the Redis front end has jobs"))]
pub(crate) struct Workspace {
    pub(crate) bytes: usize,
    /// How much of it may consist of small objects.
    pub(crate) object_bytes: usize,
    /// Whether messages or the disk currently occupy a part of the minimum.
    pub(crate) is_reduced: bool,
}

/// The limits that follow from a [`Usage`], in bytes.
#[derive(Clone, Copy, Debug)]
struct Shares {
    /// The size of each pool, and what it guarantees to each direction.
    clients: (usize, usize),
    peers: (usize, usize),
    /// What is [withheld](crate::memory::pool::Pool::withhold) from the clients and from the peers.
    withheld: (usize, usize),
    workspace: Workspace,
    indexes: usize,
    /// For the history from which watches resume.
    changelog: usize,
}

impl Shares {
    fn of(memory: &Memory, usage: Usage) -> Self {
        let (value, entry) = (memory.value_bytes_max(), usage.largest_entry.max(MIB));
        let pool_max = (memory.bytes / 4).max(16 * MIB);
        let kept = (CODE_BYTES + usage.unexplained).saturating_sub(FIXED_BYTES);
        let overhead = FIXED_BYTES + kept + memory.bytes / 64;
        let spare = memory.ceiling().saturating_sub(overhead + usage.data);
        let (workspace_min, message) = (WRITE_COPIES * value + 4 * MIB, base64_len(entry) + 2 * MIB);
        let peers_min = if usage.has_peers { 2 * message } else { 0 };
        let rest = spare.saturating_sub(workspace_min + peers_min);
        // A request and a reply still fit if the allocator keeps a lot.
        let clients_min = 3 * value + 2 * MIB - kept.saturating_sub(memory.bytes / 12).min(value);
        let clients = rest.min(pool_max).max(clients_min);
        let peers = 2 * message + (rest.saturating_sub(clients) / 2).min(pool_max);
        let (transient, in_flight) = (TRANSIENT_COPIES * base64_len(usage.largest_entry), usage.staged + usage.peers);
        let idle = spare.saturating_sub(transient + usage.clients + usage.staged + usage.peers.max(peers_min));
        let free = spare.saturating_sub(transient + usage.clients + in_flight);
        // Ordinary traffic is part of the fixed memory.
        let excess = |bytes: usize| bytes.saturating_sub(2 * MIB);
        let floor = workspace_min.saturating_sub(excess(in_flight)).max(2 * MIB);
        let (workspace, allowance) = (idle.max(floor), (memory.bytes / 4).min(OBJECT_BYTES).max(memory.bytes / 8));
        let objects_beside = |others: usize| allowance - (usage.changelog + usage.lists + others).min(allowance / 2);
        // The clients' pool includes subscriptions.
        let object_bytes = objects_beside(excess(usage.clients));
        let history = memory.buffer_bytes();
        Self {
            // An import has its value in base64.
            clients: (clients, (clients / 5).clamp(value, base64_len(value)) + MIB / 4),
            peers: (peers, message),
            withheld: (
                clients.saturating_sub(usage.clients + free.max(MIB)).min(excess(in_flight)),
                peers.saturating_sub(usage.peers + free.max(2 * MIB)).min(excess(usage.staged)),
            ),
            workspace: Workspace { bytes: workspace, object_bytes, is_reduced: workspace < workspace_min },
            // A write that is not a Redis command cannot wait for indexes to be dropped.
            indexes: idle
                .saturating_sub(WRITE_COPIES * entry)
                .max((floor / 4 * 3).saturating_sub(transient))
                .min(objects_beside(0)),
            changelog: (rest / 4)
                .min((allowance / 2).saturating_sub(usage.indexes + usage.lists))
                .clamp(history / 4, history),
        }
    }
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
    /// When the process was measured, the known uses at that time, and the rest.
    measurement: (Instant, usize, usize),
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
            measurement: (Instant::now(), 0, 0),
        }
    }

    /// See [`Usage::unexplained`].
    fn unexplained(&mut self, known: usize) -> usize {
        let (now, (measured_at, known_then, _)) = (Instant::now(), self.measurement);
        if known.abs_diff(known_then) >= MEASURE_STEP_BYTES || now >= measured_at + MEASURE_INTERVAL {
            self.measurement = (now, known, (self.allocated_bytes)().unwrap_or(0).saturating_sub(known));
        }
        self.measurement.2
    }
}

impl Replica {
    /// Adapts all limits to the current use. O(1), unless it drops indexes.
    pub(super) fn rebalance(&mut self) {
        let Some((member, memory)) = self.node.member_mut().zip(self.status.memory.as_ref()) else { return };
        let (pools, (store, largest_entry)) = (&self.status.pools, member.store().map.footprint());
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
        usage.unexplained = self.balance.unexplained(known);
        // Most of this is not allocated yet. It makes the next large write wait until dead entries have been evicted.
        usage.staged += STAGED_COPIES * member.purge_backlog();
        let Shares { clients, peers, withheld, workspace, indexes, changelog } = Shares::of(memory, usage);
        pools.clients.resize(clients.0, clients.1);
        pools.peers.resize(peers.0, peers.1);
        pools.clients.withhold(withheld.0);
        pools.peers.withhold(withheld.1);
        pools.entry_bytes.store(base64_len(largest_entry), Relaxed);
        self.keyspace.changelog().set_max_bytes(changelog);
        member.limit_indexes(indexes);
        let indexed = member.store().map.order_bytes();
        let lent = pools.clients.free().saturating_sub(indexes.saturating_sub(indexed)).min(indexed);
        pools.clients.lend(lent);
        (self.balance.workspace, self.balance.has_lent) = (workspace, lent > 0);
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
        let has_excess = pool.has_excess();
        if std::mem::replace(&mut self.balance.had_excess, has_excess)
            && has_excess
            && let clients @ 1.. = pool.revoke_excess()
        {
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
        assert_eq!(limits(Usage::default()), [128, 128, 64]);
        assert_eq!(limits(Usage { indexes: 100 * MIB, changelog: 16 * MIB, ..Usage::default() }), [112, 112, 16]);
        assert_eq!(limits(Usage { lists: 10 * MIB, clients: 22 * MIB, ..Usage::default() }), [98, 118, 54]);
    }

    #[test]
    fn a_full_node_hands_out_no_memory_that_is_in_flight_or_kept_by_the_allocator() {
        let memory = Memory::derive(MemoryOptions::default(), &mut { Heap::LIMITS });
        let full = Usage { data: 900 * MIB, largest_entry: 32 * MIB, has_peers: true, ..Usage::default() };
        let shares = |usage| Shares::of(&memory, usage);
        assert!(!shares(full).workspace.is_reduced && shares(full).withheld == (0, 0));

        let busy = shares(Usage { staged: 129 * MIB, peers: 86 * MIB, ..full });
        assert!(busy.workspace.is_reduced && busy.indexes == 0);
        for granted in [busy.workspace.bytes, busy.clients.0 - busy.withheld.0] {
            assert!(FIXED_BYTES + (900 + 129 + 86 + 85) * MIB + granted <= memory.ceiling());
        }

        let mut balance = Balance::new(|| Some(900 * MIB));
        let half = Usage { data: 500 * MIB, ..full };
        let fragmented = shares(Usage { unexplained: balance.unexplained(half.data), ..half });
        assert!(fragmented.workspace.bytes + 390 * MIB < shares(half).workspace.bytes);
    }
}
