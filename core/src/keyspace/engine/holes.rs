//! A dot that a node drops without confirmation is not dead. `docs/internals/deletion.md` has the
//! rules.
//!
//! Such a dot is a *hole*. A node never reports a hole as dead, and asks the members whether it is.
//!
//! | addition | where |
//! |---|---|
//! | evictions and skips open holes | this module, `keyspace/map/holes.rs` |
//! | the inquiry, with the probes `Holes` and `Fates` | `inquiry` |
//! | unreachable members get no entries, and a confirmation lists them | `outages` |
//! | `Note::Hole` in a chunk | `engine/send.rs`, `engine/merge.rs` |
//! | record version 3 | `keyspace/journal.rs` |

use super::peers::Repair;
use super::{BATCH_SIZE, Context, Engine, NEVER, SkipKind};
use crate::causality::{Range, Row};
use crate::id::NodeIndex;
use crate::keyspace::journal::closing;
use crate::keyspace::map::Holes;
use crate::replicated::Product;
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

/// The skips of the message that is being read. They become holes if the message leaves this node behind its sender.
#[derive(Clone)]
pub(super) struct Skips<S: Storage> {
    ranges: S::PerKey<Range>,
}

impl<S: Storage> Skips<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { ranges: S::PerKey::with_limit(limits.keys) }
    }
}

impl<S: Product> Context<'_, S> {
    pub(super) fn has_unlisted_holes(&self) -> bool {
        self.replica.store.map.keyspace_holes().is_some_and(Holes::has_unlisted)
    }

    pub(super) fn relist_holes(&mut self) {
        if let Some(holes) = self.replica.store.map.keyspace_holes_mut() {
            holes.relist();
        }
    }

    /// Closes the holes at the start of a range, and returns the last dot of that part. Returns `None` if the next log
    /// batch has no space to record that.
    pub(super) fn close_holes(&mut self, range: Range) -> Option<u64> {
        let holes = self.replica.store.map.keyspace_holes_mut()?;
        let range = holes.first_step(range);
        if let Some(journal) = &mut self.journal {
            let is_logged = journal.log_purge(&closing(&self.replica.causality, range));
            if !is_logged {
                return None;
            }

            // A purge record alone causes no batch, and a restart would reopen the holes.
            journal.touched(range.row, u64::MAX, self.now);
        }

        holes.close(range);
        Some(range.last)
    }

    /// Records dots that were not marked before a skip.
    fn record_skipped(&mut self, range: Range, kind: SkipKind) {
        let Some(holes) = self.replica.store.map.keyspace_holes_mut() else { return };

        // An ordinary skip waits for the end of its message, which usually brings the successors. If the list is full,
        // the skip becomes a hole, because its dots would otherwise count as dead without that check.
        if kind == SkipKind::Dead {
            let is_waiting = self.state.skips.ranges.push(range).is_ok();
            if is_waiting {
                return;
            }
        }
        holes.open(range, None);
    }

    fn first_dead_hole(&self) -> Option<Range> {
        self.replica.store.map.keyspace_holes()?.first_dead(!self.gossip.has_peers())
    }

    /// Closes a batch of the holes that are known to be dead.
    pub(super) fn close_dead_holes(&mut self) {
        for _ in 0..BATCH_SIZE {
            let Some(range) = self.first_dead_hole() else { break };
            let closed = self.close_holes(range);
            if closed.is_none() {
                break;
            }
        }
    }

    pub(super) fn next_closing(&self) -> Instant {
        if self.first_dead_hole().is_some() && !self.is_log_full() { self.now } else { NEVER }
    }

    /// Leaves the skipped holes to an inquiry, because catching up with their senders may not bring the successors.
    pub(super) fn distrust_skips(&mut self) {
        if let Some(holes) = self.replica.store.map.keyspace_holes_mut() {
            holes.distrust_skipped();
        }
        for peer in self.state.peers.all_mut() {
            peer.has_skipped = false;
        }
    }
}

impl<S: Product> Engine<S> {
    /// Records the dots that a skip has just marked. `before` is their row before the skip.
    pub(in crate::keyspace) fn record_keyspace_skip(
        &mut self,
        before: &Row,
        skip: Range,
        kind: SkipKind,
        now: Instant,
    ) {
        let Some(mut cx) = self.context(now) else { return };
        let last = skip.last.min(cx.replica.causality.rows.get(skip.row).highest());
        let mut after = skip.after.max(before.frontier);

        // Dots beyond the frontier that were marked earlier are not part of the skip: a hole there could bring back a
        // deleted entry. The loop visits the gaps between them, and `last + 1` stands for the end of the last gap.
        for marked in before.beyond().filter(|seq| *seq > skip.after && *seq <= last).chain([last + 1]) {
            let gap = Range { after, last: marked - 1, ..skip };
            if gap.after < gap.last {
                cx.record_skipped(gap, kind);
            }
            after = marked;
        }

        if kind == SkipKind::Hole {
            // The hole may be the successor of an earlier skip. Catching up would then close that skip's holes although
            // this node stores neither version of the key.
            cx.distrust_skips();
            cx.state.received_holes += 1;
        }
    }

    /// See [`ServiceApi::received_holes`](crate::ServiceApi::received_holes).
    pub(in crate::keyspace) fn received_holes(&self) -> u64 {
        self.keyspace.as_deref().map_or(0, |state| state.received_holes)
    }

    /// See [`ServiceApi::awaits_successors_from`](crate::ServiceApi::awaits_successors_from).
    pub(in crate::keyspace) fn awaits_successors_from(&self, member: NodeIndex) -> bool {
        self.keyspace.as_deref().and_then(|state| state.peers.get(member)).is_some_and(|peer| peer.has_skipped)
    }

    /// See [`ServiceApi::repair_from`](crate::ServiceApi::repair_from).
    pub(in crate::keyspace) fn repair_from(&mut self, member: NodeIndex, starts: bool, now: Instant) -> bool {
        // The plain map has no holes and no passes, so there is nothing to do.
        let Some(mut cx) = self.context(now) else { return true };
        let has_holes = cx.replica.store.map.keyspace_holes().is_some();
        let needs_resync = cx.needs_resync();

        // A node that is not a peer cannot be asked, so nothing shows that this node has its changes.
        let Some(peer) = cx.state.peers.get_mut(member) else { return false };

        // An earlier repair may predate the changes that the caller needs.
        if starts {
            peer.repair = None;
        }

        // Waiting: the pass brings the member's deletions, and the inquiry its writes.
        if let Some(Repair { task, inquiry }) = peer.repair {
            return peer.resync.completed >= task && (!has_holes || peer.answered_inquiry >= inquiry);
        }

        // Done without a repair: this node has dropped no write, and missed no deletion.
        if !has_holes && !needs_resync {
            return true;
        }

        // Starting: a running pass or inquiry may be past the entries in question, so only the next ones count. That
        // inquiry has to list all holes, because the member may have received their entries since it was last asked.
        cx.state.resync.add_task(&mut peer.resync, now);
        peer.repair = Some(Repair { task: peer.resync.due, inquiry: cx.state.inquiry.next_number() });
        cx.state.inquiry.relist_at = now;
        cx.relist_holes();
        cx.schedule();
        false
    }

    /// Called when a message shows that this node has all dots of its sender, and so the successors of its skips.
    #[inline]
    pub(crate) fn trust_keyspace_skips(&mut self, from: NodeIndex, now: Instant) {
        let Some(cx) = self.context(now) else { return };
        cx.state.skips.ranges.clear();

        let Some(sender) = cx.state.peers.get_mut(from) else { return };
        if !sender.has_skipped {
            return;
        }
        sender.has_skipped = false;

        // The holes do not record who has skipped them, so they wait for all such peers.
        let has_caught_up_with_all = cx.state.peers.all().iter().all(|peer| !peer.has_skipped);
        if has_caught_up_with_all && let Some(holes) = cx.replica.store.map.keyspace_holes_mut() {
            holes.trust_skipped();
        }
    }

    /// Opens holes for the skips of a message that [`Engine::trust_keyspace_skips`] has not accepted.
    ///
    /// The sender may be lost before it has sent the successors. If the skipped dots counted as dead, a resync pass
    /// with this node could then remove the last copies of those keys.
    #[inline]
    pub(crate) fn end_keyspace_skips(&mut self, from: NodeIndex, now: Instant) {
        let Some(cx) = self.context(now).filter(|cx| !cx.state.skips.ranges.is_empty()) else { return };
        if let Some(holes) = cx.replica.store.map.keyspace_holes_mut() {
            for skip in cx.state.skips.ranges.iter() {
                holes.open_skipped(*skip);
            }
            match cx.state.peers.get_mut(from) {
                Some(sender) => sender.has_skipped = true,
                // Nothing would record that this node has yet to catch up with the sender.
                None => holes.distrust_skipped(),
            }
        }
        cx.state.skips.ranges.clear();
    }
}
