//! Updates what this node knows about a peer from an incoming message: its entries, version vector, state and view.
//!
//! A message is processed in this order: [`Gossip::meet`], entries, incarnations, digest, [`Gossip::learned`].
//! [`Incoming`] collects the results of the earlier steps for the last one. This module does no parsing, and identifies
//! rows and members by index only.

use super::confirm::restart::RESTARTING;
use super::outgoing::MAX_UNREQUESTED_CHANGES;
use super::peers::Report;
use super::{Active, DotRange, Gossip, Incarnation, Observed, Rule, Want};
use crate::causality::{RowId, Rows, Sum};
use crate::header::{Header, Holders, Refuses};
use crate::id::NodeIndex;
use crate::rare::{Rare, reached};
use crate::replicated::{Lane, Outcome, Product, Replica};
use crate::time::Instant;

/// The maximum number of times that one message's digest is searched for an unknown row. Without this limit, the cost
/// of a message with many chunks would not be linear in its length.
const MAX_DIGEST_SCANS: u32 = 32;

/// The state of a message that is being processed.
#[derive(Debug)]
pub struct Incoming {
    from: NodeIndex,
    /// The incarnation of the sender. `met` compares it with the newest known incarnation.
    incarnation: u64,
    met: Incarnation,
    /// The sender was distant, and has not restarted since.
    was_distant: bool,
    now: Instant,
    /// Whether the frontiers in the digest have already been recorded.
    is_digest_recorded: bool,
    scans: u32,
    /// The number of entries that changed the state or the version vector. `changes_before` is its value at the start
    /// of the current chunk.
    changes: u32,
    changes_before: u32,
    /// Some entries were refused.
    refused: bool,
    /// Some entries were too far ahead to be merged, so the gap before them has to be requested.
    has_gap: bool,
    /// Set if some chunk contained only known entries: the lowest version at which the row of such a chunk last
    /// advanced.
    duplicate_version: Option<u64>,
    /// Whether the peer has dots that this node is missing and can store. An unknown row counts only if the row table
    /// has space for it.
    can_pull: bool,
    /// The number of rows in which the peer is ahead.
    rows_behind: usize,
    /// The number of changes in those rows that this node is missing.
    missing: u64,
    /// Whether the peer has unknown rows that fit into this node's row table.
    has_unknown_rows: bool,
    /// Whether the message listed incarnations of members.
    has_incarnations: bool,
    /// Whether the digest lists the row of this node's current epoch.
    lists_own: bool,
    /// Whether equal vectors with different states may start a repair.
    may_repair: bool,
}

impl Incoming {
    fn new(from: NodeIndex, incarnation: u64, met: Incarnation, now: Instant) -> Self {
        Self {
            from,
            incarnation,
            met,
            was_distant: false,
            now,
            is_digest_recorded: met == Incarnation::Old,
            scans: 0,
            changes: 0,
            changes_before: 0,
            refused: false,
            has_gap: false,
            duplicate_version: None,
            can_pull: false,
            rows_behind: 0,
            missing: 0,
            has_unknown_rows: false,
            has_incarnations: false,
            lists_own: false,
            may_repair: true,
        }
    }

    /// How the sender's incarnation compares with the newest known one. From a stale incarnation, only the entries and
    /// the listed incarnations are used.
    #[must_use]
    pub const fn met(&self) -> Incarnation {
        self.met
    }

    /// Whether the message comes from a stale incarnation of its sender.
    #[must_use]
    pub fn is_old(&self) -> bool {
        self.met == Incarnation::Old
    }

    /// Whether the digest lists the row of this node's current epoch, and so shows whether the sender has more of that
    /// row than this node.
    #[must_use]
    pub const fn lists_own(&self) -> bool {
        self.lists_own
    }

    /// Whether the digest shows dots that this node is missing.
    pub(crate) const fn is_behind(&self) -> bool {
        self.rows_behind > 0
    }

    /// An entry was not merged because dots before it are missing.
    pub(crate) const fn note_gap(&mut self) {
        self.has_gap = true;
    }

    /// The digest has a row of a node that this node does not know. The peer's entries may introduce that node.
    pub(crate) const fn note_unknown_node(&mut self) {
        self.can_pull = true;
    }

    /// This message must not start a repair, which would send the whole state.
    pub(crate) const fn forbid_repair(&mut self) {
        self.may_repair = false;
    }

    /// The sender.
    #[must_use]
    pub const fn from(&self) -> NodeIndex {
        self.from
    }

    /// Marks the start of a chunk of entries.
    #[inline]
    pub fn begin_chunk(&mut self) {
        self.changes_before = self.changes;
    }

    /// Records that entries were refused. The peer will offer them again.
    #[inline]
    pub fn refuse(&mut self) {
        self.refused = true;
    }

    /// Whether the caller must record the digest's frontiers now. They are needed because a skip is accepted only up to
    /// the frontier that the sender has reported. Returns true once per message, and never for a stale incarnation.
    pub fn must_record_digest(&mut self) -> bool {
        !core::mem::replace(&mut self.is_digest_recorded, true)
    }

    /// Counts one search of the digest for a row. Returns false once the limit per message is reached.
    pub fn may_search_digest(&mut self) -> bool {
        let may = self.scans < MAX_DIGEST_SCANS;
        self.scans += u32::from(may);
        may
    }

    /// Whether the message had entries but none of them changed anything.
    fn made_no_progress(&self) -> bool {
        self.changes == 0 && (self.refused || self.duplicate_version.is_some() && !self.has_gap)
    }
}

/// The results of a message that the engine must act on or report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Learned {
    /// A repair starts: the peer is sent all entries until both states are equal.
    pub repair_begins: bool,
    /// Whether some peer has no space for this node's row; `None` if unchanged.
    pub is_without_row: Option<bool>,
    /// The peer's GC watermark if this node has everything the peer has; otherwise 0.
    pub floor_us: u64,
}

/// How the digest and view of a message compare with this node's.
#[derive(Clone, Copy)]
struct Comparison {
    equal: bool,
    same_view: bool,
    /// The message is newer than all earlier messages from its sender.
    newest: bool,
    /// The sender knows that all members have its state.
    by_all: bool,
}

impl<S: Product> Gossip<S> {
    /// Records a message from another implementation, which only proves that the peer is alive.
    pub fn mark_heard(&mut self, peer: NodeIndex, now: Instant) {
        self.shared.peers.link_mut(peer).mark_heard(now);
    }

    /// Records that a peer has the same state as this node. `sum` is this node's short digest.
    pub fn record_equal_digest(&mut self, peer: NodeIndex, sum: u64) {
        self.shared.refresh(sum);
        self.shared.agreement.insert(peer);
    }

    /// Starts processing a message from `incarnation` of `peer`. If that incarnation is newer than the known
    /// one, everything known about the peer's state is discarded and the view changes.
    pub fn meet(&mut self, peer: NodeIndex, incarnation: u64, now: Instant) -> Incoming {
        let was_distant = self.shared.is_distant(peer);
        let met = self.shared.record_sender(peer, incarnation, now);
        match met {
            Incarnation::New => self.on_new_incarnation(peer, now),
            Incarnation::Old | Incarnation::Present => {}
        }
        let old = met == Incarnation::Old;
        if !old {
            self.shared.peers.track_vector(peer);
        }
        Incoming {
            was_distant: was_distant && met == Incarnation::Present,
            ..Incoming::new(peer, incarnation, met, now)
        }
    }

    /// Starts processing a message that refers to a different view. As with a stale incarnation, only its entries are
    /// used.
    pub fn begin_other_view(&mut self, peer: NodeIndex, now: Instant) -> Incoming {
        Incoming::new(peer, 0, Incarnation::Old, now)
    }

    /// Records that an entry or a range of superseded dots changed the state or the version vector.
    #[inline]
    pub fn merged(&mut self, incoming: &mut Incoming, outcome: Outcome, lane: Lane, range: DotRange) {
        debug_assert!(outcome.is_news(), "only changes may be reported");
        incoming.changes += 1;
        if matches!(outcome, Outcome::News) || self.keeps(Rule::EveryChange) {
            self.news(lane, range, incoming.now);
        }
    }

    /// Ends a chunk whose entries were merged up to sequence number `to`. `row` is `None` if this node has no such row.
    pub fn end_chunk(&mut self, incoming: &mut Incoming, rows: &Rows<S>, row: Option<RowId>, to: u64) {
        if incoming.changes == incoming.changes_before {
            let moved = row.map(|row| rows.get(row).moved).filter(|moved| *moved > 0).unwrap_or(u64::MAX);
            incoming.duplicate_version = Some(incoming.duplicate_version.unwrap_or(u64::MAX).min(moved));
        }
        // A peer that sends a change from its own current epoch also has all earlier changes of that epoch.
        if let Some(id) = row
            && rows.get(id).node == incoming.from
            && rows.get(id).epoch == incoming.incarnation
            && !incoming.is_old()
        {
            self.shared.peers.learn(incoming.from, id, to);
        }
    }

    /// Records that the sender has `row` up to `frontier`.
    pub fn frontier_shown(&mut self, incoming: &Incoming, row: RowId, frontier: u64) {
        self.shared.peers.learn(incoming.from, row, frontier);
    }

    /// Whether a later message from the same sender has already arrived.
    pub(crate) fn is_overtaken(&self, incoming: &Incoming, header: &Header<'_>) -> bool {
        self.shared.peers.is_overtaken(incoming.from, header.number)
    }

    /// Discards the recorded version vector of a peer that may have dropped rows. Later digests rebuild it.
    pub(crate) fn clear_vector(&mut self, peer: NodeIndex) {
        if peer != self.shared.me() {
            self.shared.peers.reset_vector(peer);
        }
    }

    /// Clears the recorded frontiers of a row that the peers are about to drop. O(peers).
    pub(crate) fn clear_row(&mut self, row: RowId) {
        self.shared.peers.clear_row(row);
    }

    /// The frontier of `row` that the sender has reported in the message's incarnation.
    #[must_use]
    pub fn shown(&self, incoming: &Incoming, row: RowId) -> u64 {
        if incoming.is_old() { 0 } else { self.known_frontier(incoming.from, row) }
    }

    /// Whether this node has all dots of a peer whose version vector has this hash. O(rows).
    #[inline(always)]
    pub(crate) fn covers_peer(&self, peer: NodeIndex, vector: u64, rows: &Rows<S>) -> bool {
        vector == rows.vector_hash() || rows.cover(self.shared.peers.vector(peer).unwrap_or(&[]), vector)
    }

    fn known_frontier(&self, peer: NodeIndex, row: RowId) -> u64 {
        self.shared.peers.vector(peer).and_then(|known| known.get(row.at())).copied().unwrap_or(0)
    }

    /// Records a member's incarnation listed in the message. See [`Gossip::named`].
    pub fn incarnation_named(&mut self, incoming: &mut Incoming, node: NodeIndex, incarnation: u64) {
        incoming.has_incarnations = true;
        self.named(node, incarnation, incoming.now);
    }

    /// Ends a message from a stale incarnation. The sender is notified at most once per 500 ms.
    pub fn learned_from_old_incarnation(&mut self, incoming: &Incoming) {
        self.answer_old_incarnation(incoming.from, incoming.now);
    }

    /// Records one frontier from the digest. If the digest claims more changes in one of this node's own rows than this
    /// node has made, the claim is ignored and the row is returned.
    pub fn digest_shown(
        &mut self,
        incoming: &mut Incoming,
        replica: &mut Replica<S>,
        (node, epoch): (NodeIndex, u64),
        frontier: u64,
    ) -> Option<RowId> {
        let rows = &mut replica.causality.rows;
        let Some(row) = rows.find(node, epoch) else {
            // Do not allocate a row just because a digest mentions it.
            let fits = rows.has_capacity_for_epoch(node, epoch);
            incoming.can_pull |= fits;
            incoming.has_unknown_rows |= fits;
            incoming.rows_behind += 1;
            incoming.missing = incoming.missing.saturating_add(frontier);
            return None;
        };
        let mine = rows.get(row).frontier;
        let claimed = frontier > mine && rows.is_immune(row);
        let known = if claimed { mine } else { frontier };
        if !claimed && frontier > mine {
            incoming.rows_behind += 1;
            incoming.missing = incoming.missing.saturating_add(frontier - mine);
            incoming.can_pull = true;
            rows.wake(row);
        }
        if replica.own_row() == Some(row) {
            // Callers track moved changes by the lower sequence numbers that those had in the tentative row.
            if S::ADJUSTABLE || known >= replica.continued_seq {
                self.shared.peers.learn_own(incoming.from, known);
            }
            incoming.lists_own = true;
        }
        self.shared.peers.learn(incoming.from, row, known);
        claimed.then_some(row)
    }

    /// Finishes processing a message; `data` is true if it had entries. Compares digests and views, merges the
    /// agreement sets if both are equal, and then passes the result to the strategy. O(rows).
    #[expect(clippy::needless_pass_by_value, reason = "taking ownership prevents processing a message twice")]
    pub fn learned(
        &mut self,
        incoming: Incoming,
        lane: Lane,
        header: &Header<'_>,
        data: bool,
        replica: &Replica<S>,
    ) -> Learned {
        debug_assert!(!incoming.is_old(), "the digest of a stale incarnation must be ignored");
        let Incoming { from, now, .. } = incoming;
        let mine = replica.sum();
        let rows = &replica.causality.rows;
        // If no entry could be applied, do not request more immediately: the exchange would never end.
        let can_pull = incoming.can_pull && !incoming.made_no_progress();
        let Header { sum: theirs, want, full, control, .. } = *header;
        let (refuses, no_row) = (header.refuses != Refuses::Nothing, header.refuses == Refuses::Row);
        let agreed = self.update_agreement(&incoming, header, replica);
        self.select_digest_rows(&incoming, theirs, mine, rows);
        // An echo does not acknowledge entries that the peer refused.
        let echoed =
            control.and_then(|control| control.echoed).filter(|_| !refuses && !no_row).map_or(0, |echo| echo.ord);
        self.shared.peers.check_acknowledgement(from, echoed, now);
        if self.shared.fast_transfers.is_some() {
            self.shared.peers.end_pause_if_acknowledged(from);
        }
        self.shared.note_refusals(incoming.refused, agreed.equal, now);
        if self.is_restarting() || !self.shared.peers.has_caught_up(from) {
            self.check_caught_up(&incoming, theirs, agreed.same_view, replica);
        }
        let same_vector = theirs.is_some_and(|theirs| theirs.vector == mine.vector) && !agreed.equal;
        let repair_begins = self.shared.peers.note_divergence(from, same_vector && incoming.may_repair, mine.short());
        reached(Rare::EqualVectorsDiffer, repair_begins);
        // The sender assumes that this node's epoch equals its incarnation, which is wrong if an earlier epoch was
        // continued. A truncated digest may omit that row, but an acknowledgement proves that it fits, and so does the
        // quota if it is this node's only one.
        let fits = self.epoch() != self.incarnation()
            && (self.shared.peers.own_acked(from) > 0 || rows.places_of(self.shared.me()).len() == 1);
        let no_row = no_row && !fits && !incoming.lists_own && !rows.has_private_row;
        let changed = (agreed.newest || fits) && self.shared.peers.set_no_row(from, no_row);
        let is_without_row = changed.then(|| self.shared.peers.any_without_row());
        let observed = Observed {
            from,
            lane,
            was_distant: incoming.was_distant,
            equal: agreed.equal,
            same_view: agreed.same_view,
            newest: agreed.newest,
            refuses,
            news: incoming.changes > 0,
            // A complete delta would have brought this node up to date. If it is still behind, the message was
            // truncated.
            truncated: data && want == Want::Reply && incoming.rows_behind > 0,
            peer_settled: agreed.by_all,
            can_pull,
            want,
            data,
            has_incarnations: incoming.has_incarnations,
            has_unknown_rows: incoming.has_unknown_rows,
            far_behind: incoming.missing > MAX_UNREQUESTED_CHANGES,
            behind: incoming.rows_behind > 0,
            full,
            control,
        };
        let floor_us = if self.join_gc_round(from, header, agreed.same_view, replica) { header.floor_us } else { 0 };
        self.handle_received(observed, mine.short(), rows, now);
        Learned { repair_begins, is_without_row, floor_us }
    }

    /// Starts processing a message that was addressed to another member. Returns `None` if it cannot be used.
    pub(crate) fn overhear(&mut self, peer: NodeIndex, incarnation: u64, now: Instant) -> Option<Incoming> {
        // `relay` infers what its peers have from its own messages, and a restart needs reports to this node.
        if !matches!(self.policy, Active::Rumor(_)) || self.is_restarting() {
            return None;
        }
        self.named(peer, incarnation, now);
        (self.incarnation_of(peer) == Some(incarnation)).then(|| {
            self.shared.peers.link_mut(peer).mark_overheard();
            Incoming::new(peer, incarnation, Incarnation::Present, now)
        })
    }

    /// Like [`Gossip::learned`], for an overheard message. Returns [`Learned::floor_us`].
    pub(crate) fn overheard(&mut self, incoming: &Incoming, header: &Header<'_>, replica: &Replica<S>) -> u64 {
        let Comparison { equal, same_view, .. } = self.update_agreement(incoming, header, replica);
        if let Active::Rumor(rumor) = &mut self.policy {
            rumor.handle_overheard(
                &mut self.shared,
                incoming.from,
                equal,
                incoming.is_behind() || !same_view,
                incoming.now,
            );
        }
        if self.join_gc_round(incoming.from, header, same_view, replica) { header.floor_us } else { 0 }
    }

    /// Records whether this node has everything that the sender has.
    fn check_caught_up(&mut self, incoming: &Incoming, theirs: Option<Sum>, same_view: bool, replica: &Replica<S>) {
        let from = incoming.from;
        let report = match theirs {
            Some(RESTARTING) if !incoming.is_behind() => Report::Restarting,
            Some(Sum { vector, .. }) if self.covers_sender(from, vector, replica) => {
                self.shared.peers.mark_caught_up(from);
                Report::Complete
            }
            Some(_) | None => Report::Missing,
        };
        if self.is_restarting() {
            // A message from another view may predate the last changes of this node's previous incarnation.
            self.record_report(from, if same_view { report } else { Report::Missing }, incoming.refused, incoming.now);
        }
    }

    /// Compares the digest and view of a message with this node's. If both are equal, merges the agreement sets.
    /// Otherwise removes the peer from the set, unless a newer message from that peer has already arrived.
    fn update_agreement(&mut self, incoming: &Incoming, header: &Header<'_>, replica: &Replica<S>) -> Comparison {
        let Incoming { from, now, .. } = *incoming;
        let mine = replica.sum();
        self.shared.refresh(mine.short());
        let view = self.shared.view_name();
        let shown = if self.keeps(Rule::Views) { header.view } else { Some(view) };
        let newest = self.shared.peers.record_message_number(from, header.number);
        if newest && let Some(shown) = shown {
            let mine = (view, self.shared.view.version());
            let loss_timeout_us = self.loss_timeout_us(from);
            self.shared.peers.record_peer_view(from, shown, mine, loss_timeout_us, now);
        }
        let (equal, same_view) = (header.sum == Some(mine), shown == Some(view));
        let by_all = equal && same_view && matches!(header.holders, Holders::All);
        let agreement = &mut self.shared.agreement;
        if equal && same_view {
            if !agreement.contains(from) {
                agreement.insert(from);
                self.shared.peers.learn_all(from, &replica.causality.rows);
            }
            self.shared.peers.learn_own(from, replica.own_seq());
            match header.holders {
                Holders::All => agreement.join_all(),
                Holders::Listed(digits) => agreement.join(digits.iter()),
                Holders::Sender => {}
            }
        } else if newest && self.shared.keeps(Rule::ShowsAnother) && (!equal || shown.is_some()) {
            self.shared.agreement.remove(from);
        }
        // Only a handover needs this, and a fixed membership has none.
        if S::MEMBERS_CHANGE && equal {
            self.shared.peers.record_same_state(from);
        }
        self.record_holders(from, header, replica);
        Comparison { equal, same_view, newest, by_all }
    }

    /// Decides which rows the next digest to the peer lists in addition to those that have advanced.
    fn select_digest_rows(&mut self, incoming: &Incoming, theirs: Option<Sum>, mine: Sum, rows: &Rows<S>) {
        let from = incoming.from;
        if let Some(moved) = incoming.duplicate_version {
            // The peer sent entries that this node already has, so it does not know this node's frontier.
            self.shared.peers.relist(from, moved - 1);
        }
        let differs = theirs.is_some_and(|theirs| theirs.vector != mine.vector) && incoming.rows_behind == 0;
        let is_missing_data = differs && self.shared.is_missing_data(from, rows);
        let is_unexplained = differs && !is_missing_data;
        let (_, was_unexplained, _) = self.shared.peers.digest_progress(from);
        if is_unexplained && was_unexplained {
            // No listed row explains the difference, so it must be in a dormant row.
            self.shared.peers.reset_vector(from);
        }
        self.shared.peers.set_list_all(from, is_unexplained);
    }
}

#[cfg(test)]
mod tests;
