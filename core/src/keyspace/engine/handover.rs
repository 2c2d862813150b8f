//! Hands deletions over before the record of them leaves with this node.
//!
//! A peer with the same vector, or even the same digest, may not know of a deletion whose tombstone was evicted:
//!
//! - It still stores the value, and has yet to resynchronize.
//! - It has only a hole, which a returning member would fill.
//! - It has never seen the value's dot, which is beyond a gap in its row.
//!
//! The departing node therefore repeats a request, which lists the dead dots beyond gaps. The peer makes them holes,
//! repairs itself from the sender, and responds once the result is durable. The request is a `Holdings` probe with the
//! flag `full`.

use super::ranges::{RangeWriter, visit_ranges};
use super::{Context, Engine, KeyspaceState, SkipKind};
use crate::causality::{Dot, Range};
use crate::gossip::DotRange;
use crate::header::ProbeKind;
use crate::id::NodeIndex;
use crate::output::Sink;
use crate::replicated::Product;
use crate::storage::Storage;
use crate::time::Instant;
use crate::wire::gossip::{Form, Lists};

const REQUEST_INTERVAL_MS: u64 = 100;
/// How many new dots one request marks. Its repetitions mark the rest.
const MARKS_MAX: usize = 16;

/// This node's request to a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentRequest {
    pub(super) id: u32,
    pub(super) is_answered: bool,
    repeat_at: Instant,
}

/// A peer's request to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedRequest {
    id: u32,
    /// Once the repair is complete: the log's ticket for its result.
    ticket: Option<u64>,
}

impl<S: Storage> KeyspaceState<S> {
    /// Discards the responses so far, because there is more to hand over.
    pub(crate) fn restart_keyspace_handover(&mut self) {
        for peer in self.peers.all_mut() {
            peer.sent_handover = None;
        }
    }

    /// Whether a peer that has all of this node's dots also knows which are dead. Asks the peer until it does.
    pub(crate) fn hand_over_keyspace_deletions(&mut self, to: NodeIndex, incarnation: u64, now: Instant) -> bool {
        let Some(peer) = self.peers.get_mut(to) else { return false };
        let request = match &mut peer.sent_handover {
            Some(request) => request,
            unsent => {
                let id = self.outbox.next_id(incarnation);
                unsent.insert(SentRequest { id, is_answered: false, repeat_at: now })
            }
        };
        if request.is_answered {
            return true;
        }

        if request.repeat_at <= now {
            request.repeat_at = now.plus_ms(REQUEST_INTERVAL_MS);
            self.outbox.push(to, ProbeKind::Holdings, request.id);
        }
        self.wake_at = self.wake_at.min(request.repeat_at);
        self.handover_at = self.handover_at.min(request.repeat_at);
        false
    }
}

impl<S: Product> Context<'_, S> {
    /// Whether `id` is that of this node's handover request to `peer`.
    pub(super) fn is_handover(&self, peer: NodeIndex, id: u32) -> bool {
        self.state.peers.get(peer).and_then(|peer| peer.sent_handover).is_some_and(|request| request.id == id)
    }

    /// Lists the dead dots that no version vector shows. The peer would otherwise accept their entries as new.
    pub(super) fn write_dead_beyond_gaps<W: Sink, F: Form>(&self, ranges: &mut RangeWriter<'_, '_, '_, S, W, F>) {
        let causality = &self.replica.causality;
        let store = &self.replica.store;
        let is_dead = |dot: &Dot| {
            store.map.slot_of(*dot).is_none()
                && store.map.first_keyspace_hole(Range::of(*dot)).is_none()
                && store.applied(*dot, causality).is_none()
        };

        let dots = causality.rows.iter().flat_map(|(row, state)| state.beyond().map(move |seq| Dot { row, seq }));
        for dot in dots.filter(is_dead) {
            if !ranges.push(Range::of(dot)) {
                break;
            }
        }
    }

    pub(super) fn handle_handover_response(&mut self, from: NodeIndex) {
        if let Some(request) = self.state.peers.get_mut(from).and_then(|peer| peer.sent_handover.as_mut()) {
            request.is_answered = true;
            self.state.handover_at = self.now;
        }
    }
}

impl<S: Product> Engine<S> {
    /// Whether a deletion that only this node knows would be lost when it stops.
    pub(crate) fn must_hand_over_keyspace_deletions(&self) -> bool {
        self.uses_keyspace() && (self.journal.is_none() || self.is_leaving())
    }

    /// See [`ServiceApi::has_handed_deletions_to`](crate::ServiceApi::has_handed_deletions_to).
    pub(in crate::keyspace) fn has_handed_deletions_to(&self, peer: NodeIndex) -> bool {
        let request = self.keyspace.as_deref().and_then(|state| state.peers.get(peer)?.sent_handover);
        !self.must_hand_over_keyspace_deletions() || request.is_some_and(|request| request.is_answered)
    }

    /// Handles the request of a departing peer, or a repetition of it.
    #[cold]
    pub(super) fn handle_handover<'m>(&mut self, from: NodeIndex, id: u32, lists: &impl Lists<'m>, now: Instant) {
        // New holes need a new repair, so the request then counts as a new one.
        let has_marked = self.mark_as_holes(from, lists, now);
        let request = self.keyspace.as_deref().and_then(|state| state.peers.get(from)?.received_handover);
        let request = request.filter(|request| request.id == id && !has_marked);

        let mut ticket = request.and_then(|request| request.ticket);
        if ticket.is_none() {
            let is_new = request.is_none();
            let is_repaired = self.repair_from(from, is_new, now);
            if is_repaired {
                ticket = match self.journal.as_deref_mut() {
                    Some(journal) => Some(journal.save_now(now)),
                    None => Some(0),
                };
            }
        }

        let Some(cx) = self.context(now) else { return };
        if let Some(peer) = cx.state.peers.get_mut(from) {
            peer.received_handover = Some(ReceivedRequest { id, ticket });
        }

        // The sender exits on this response. If the repair were not durable, a crash of this node would restore the
        // deleted values, and no member would know of their deletion. Until then, the sender repeats its request.
        let is_durable = ticket.is_some_and(|ticket| cx.journal.is_none_or(|journal| journal.has_saved(ticket)));
        if is_durable {
            cx.state.outbox.push(from, ProbeKind::Dead, id);
        }
    }

    /// Treats the listed dots like skipped holes of the sender. Returns whether any was new.
    fn mark_as_holes<'m>(&mut self, from: NodeIndex, lists: &impl Lists<'m>, now: Instant) -> bool {
        let causality = &self.replica.causality;
        let mut unseen = heapless::Vec::<Dot, MARKS_MAX>::new();
        visit_ranges(causality, lists, |Range { row, last: seq, .. }| {
            if causality.rows.get(row).contains(seq) {
                return true;
            }
            unseen.push(Dot { row, seq }).is_ok()
        });

        let mut has_marked = false;
        for dot in unseen {
            let before = *self.replica.causality.rows.get(dot.row);
            let range = Range::of(dot);
            let outcome = self.replica.skip(dot.row, range.after, range.last, range.last);
            if outcome.is_news() {
                self.record_keyspace_skip(&before, range, SkipKind::Hole, now);

                // The dot may be a deletion whose tombstone is gone, and this node may still store the deleted value.
                self.resync_after_missed_deletion(from, dot, now);
                self.mark_unsaved(DotRange::dot(dot, None), now);
                self.gossip.handle_state_change(now);
                has_marked = true;
            }
        }
        has_marked
    }
}
