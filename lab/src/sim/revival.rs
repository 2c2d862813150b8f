//! Checks that a node restarted from its disk has the state of the crashed process before it receives any message.

use rumormill_core::causality::{Arg, Dot};
use rumormill_core::replicated::LwwMap;
use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, Protocol};

/// Compares a node that has just recovered from its disk with the crashed one, and describes each violation.
pub(super) fn violations(dead: &Node<Heap>, recovered: &Member<Heap>, protocol: Protocol) -> Vec<String> {
    let Some(dead) = dead.member() else { return Vec::new() };
    let mut broken = Vec::new();
    if recovered.incarnation() <= dead.incarnation() && dead.is_incarnation_saved() {
        broken.push(format!("its incarnation is {} after {}", recovered.incarnation(), dead.incarnation()));
    }

    let before = dead.replica();
    let after = recovered.replica();
    let Some(own) = before.own_row() else { return broken };
    let row = before.causality.rows.get(own);
    // A node that made no change in its epoch may start a new one.
    let Some(kept) = after.causality.rows.find(row.node, row.epoch) else {
        if row.frontier > 0 {
            broken.push(format!("its row has {} changes, and is not on its disk", row.frontier));
        }
        return broken;
    };

    let frontier = after.causality.rows.get(kept).frontier;
    if frontier < row.frontier {
        broken.push(format!("it made {} changes, and its disk has {frontier}", row.frontier));
    }
    // With the keyspace, every start begins a new epoch.
    if protocol == Protocol::PlainMap && frontier > 0 && after.own_row() != Some(kept) {
        broken.push("it writes in a different epoch".to_owned());
    }

    let mut cursor = before.store.seek(own, 0);
    while let Some((seq, entry)) = before.store.next(&mut cursor, &before.causality) {
        // A tombstone with the dot of a write is not this node's change: a peer reported that the write was deleted.
        let is_learned = || {
            let on_disk = after.store.next(&mut after.store.seek(kept, seq - 1), &after.causality);
            on_disk.is_some_and(|(at, write)| at == seq && LwwMap::<Heap>::deletion_of(&write) == Some(entry))
        };

        let dot = Dot { row: kept, seq };
        // Two nodes that remove an element of a named set write the same tombstone. If all members had the other node's,
        // its purge in the log also removes this one.
        let is_purged = || {
            LwwMap::<Heap>::deletion_of(&entry).is_none()
                && after.store.map.may_be_deleted(&after.causality, dot, &entry)
                && entry.args().first().and_then(Arg::as_value).is_some_and(|key| after.store.map.get(key).is_none())
        };

        if !after.store.covers(&after.causality, dot, &entry) && !is_learned() && !is_purged() {
            broken.push(format!("its change {seq} is not on its disk: {entry:?}"));
        }
    }
    broken
}
