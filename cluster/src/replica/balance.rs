//! Divides the memory that the data leaves below the [ceiling](Memory::ceiling).
//!
//! Data comes first. Messages between nodes, the running command and the buffers of clients each have a minimum with
//! which a value of the largest size gets through, and grow into what is left. The indexes of collections use whatever is
//! idle, and are dropped when it is needed.

use std::sync::atomic::Ordering::Relaxed;

use super::Replica;
use crate::memory::Memory;

const MIB: usize = 1 << 20;
/// Code, stacks, and the buffers that the network and the disk always have.
const FIXED_BYTES: usize = 20 * MIB;
/// The copies that a write with a disk makes of a binary value, rounded up.
const WRITE_COPIES: usize = 5;

fn base64_len(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

/// What a node currently uses, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The store, and everything else that cannot be refused or dropped.
    data: usize,
    largest_entry: usize,
    clients: usize,
    peers: usize,
    has_peers: bool,
}

/// The limits that follow from a [`Usage`], in bytes.
#[derive(Clone, Copy, Debug)]
struct Shares {
    /// The size of each pool, and what it guarantees to each direction.
    clients: (usize, usize),
    peers: (usize, usize),
    /// For the running command and the indexes together.
    workspace: usize,
    indexes: usize,
    /// For the history from which watches resume.
    changelog: usize,
}

impl Shares {
    fn of(memory: &Memory, usage: Usage) -> Self {
        let (value, entry) = (memory.value_bytes_max(), usage.largest_entry.max(MIB));
        let pool_max = (memory.bytes / 4).max(16 * MIB);
        // The allocator wastes some memory.
        let spare = memory.ceiling().saturating_sub(FIXED_BYTES + memory.bytes / 64 + usage.data);
        let (workspace_min, message) = (WRITE_COPIES * value + 4 * MIB, base64_len(entry) + 2 * MIB);
        let peers_min = if usage.has_peers { 2 * message } else { 0 };
        let rest = spare.saturating_sub(workspace_min + peers_min);
        let clients = rest.min(pool_max).max(3 * value + 2 * MIB);
        let peers = 2 * message + (rest.saturating_sub(clients) / 2).min(pool_max);
        let idle = spare.saturating_sub(usage.clients + usage.peers.max(peers_min));
        Self {
            clients: (clients, value + MIB / 4),
            peers: (peers, message),
            workspace: idle.max(workspace_min),
            // Merging and logging a peer's entry cannot wait for indexes to be dropped.
            indexes: idle.saturating_sub(WRITE_COPIES * entry).max(workspace_min / 4 * 3),
            changelog: (rest / 4).clamp(memory.buffer_bytes() / 4, memory.buffer_bytes()),
        }
    }
}

/// See the [module](self).
pub(super) struct Balance {
    /// See [`Shares::workspace`].
    pub(super) workspace: usize,
    /// Whether indexes occupy a part of the clients' pool.
    pub(super) has_lent: bool,
    /// What is measured only once per tick.
    measured_bytes: usize,
    /// Whether the clients exceeded their pool at the last tick.
    had_excess: bool,
}

impl Balance {
    pub(super) const UNLIMITED: Self =
        Self { workspace: usize::MAX, has_lent: false, measured_bytes: 0, had_excess: false };
}

impl Replica {
    /// Adapts all limits to the current use. O(1), unless it drops indexes.
    pub(super) fn rebalance(&mut self) {
        let Some((member, memory)) = self.node.member_mut().zip(self.status.memory.as_ref()) else { return };
        let (pools, (store, largest_entry)) = (&self.status.pools, member.store().map.footprint());
        let usage = Usage {
            data: store
                + self.balance.measured_bytes
                + self.keyspace.changelog().bytes()
                + self.held.bytes()
                + pools.upload.used(),
            largest_entry,
            clients: pools.clients.used(),
            peers: pools.peers.used(),
            has_peers: self.outbox.peers().len() > 0,
        };
        let Shares { clients, peers, workspace, indexes, changelog } = Shares::of(memory, usage);
        pools.clients.resize(clients.0, clients.1);
        pools.peers.resize(peers.0, peers.1);
        pools.entry_bytes.store(base64_len(largest_entry), Relaxed);
        self.keyspace.changelog().set_max_bytes(changelog);
        member.limit_indexes(indexes);
        let indexed = member.store().map.order_bytes();
        let lent = pools.clients.free().saturating_sub(indexes.saturating_sub(indexed)).min(indexed);
        pools.clients.lend(lent);
        (self.balance.workspace, self.balance.has_lent) = (workspace, lent > 0);
    }

    /// Disconnects the clients that keep memory which data has needed since the last tick.
    pub(super) fn reclaim_memory(&mut self) {
        self.balance.measured_bytes =
            self.keyspace.lists().memory() + self.evictor.memory() + self.messenger.queued_bytes();
        let pool = &self.status.pools.clients;
        let has_excess = pool.has_excess();
        if std::mem::replace(&mut self.balance.had_excess, has_excess)
            && has_excess
            && let clients @ 1.. = pool.revoke_excess()
        {
            tracing::warn!(
                "disconnected {clients} clients with unread replies or unfinished requests, because data needs their \
                 memory; raise --max-memory"
            );
        }
    }
}
