//! What this node learns from a message of a peer: from its entries, and from what it shows of the peer's vector, state
//! and view.
//!
//! A message is read in this order: [`Gossip::meet`], entries, sessions, digest, [`Gossip::learned`]. An [`Incoming`]
//! keeps what these steps found for the last one. This module knows neither bytes nor names: rows and members are
//! numbers here.

use super::outgoing::UNASKED_CHANGES;
use super::{DotRange, Gossip, Observed, Rule, Session, Want};
use crate::causality::{RowId, Rows, Sum};
use crate::header::{Header, Holders, Refuses};
use crate::id::NodeIndex;
use crate::rare::{Rare, reached};
use crate::replicated::{Lane, Outcome, Product, Replica};
use crate::time::Instant;

/// How often one message may search its digest for a row that is new here. Without this bound a line of many chunks
/// would cost more than O(its length).
const SCANS_MOST: u32 = 32;

/// A message that is being read.
#[derive(Debug)]
pub struct Incoming {
    from: NodeIndex,
    /// The session of the sender that wrote it, and how this session compares with the newest known.
    session: u64,
    met: Session,
    now: Instant,
    /// The frontiers in its digest were learned already.
    digest_learned: bool,
    scans: u32,
    /// How many of its entries changed state or vector, in all and before the present chunk.
    changes: u32,
    changes_before: u32,
    /// Some entries were refused.
    refused: bool,
    /// Some entries were too far ahead to be merged, so the gap before them has to be requested.
    has_gap: bool,
    /// Set if all entries of some chunk were known already: then the earliest version in which the row of such a chunk
    /// moved last.
    known: Option<u64>,
    /// Whether it makes sense to ask the peer for dots that this node lacks. A row that is new here has to have room.
    lacking: bool,
    /// In how many rows the peer is ahead.
    rows_behind: usize,
    /// How many changes the peer has in these rows that this node lacks.
    missing: u64,
    /// Whether the peer has rows that are new here and for which there is room.
    unknown: bool,
    /// Whether the message named sessions.
    sessions: bool,
    /// Whether the digest lists the row of this node's present epoch.
    lists_own: bool,
    /// Whether equal vectors with different states may start a repair.
    may_repair: bool,
}

impl Incoming {
    fn new(from: NodeIndex, session: u64, met: Session, now: Instant) -> Self {
        Self {
            from,
            session,
            met,
            now,
            digest_learned: met == Session::Old,
            scans: 0,
            changes: 0,
            changes_before: 0,
            refused: false,
            has_gap: false,
            known: None,
            lacking: false,
            rows_behind: 0,
            missing: 0,
            unknown: false,
            sessions: false,
            lists_own: false,
            may_repair: true,
        }
    }

    /// Whether the message is from the newest session known of its sender, or from an older one. A message from an
    /// older session counts only for its entries and the sessions that it names.
    #[must_use]
    pub const fn met(&self) -> Session {
        self.met
    }

    /// Whether the message is from an older session than the newest known.
    #[must_use]
    pub fn is_old(&self) -> bool {
        self.met == Session::Old
    }

    /// Whether the digest of the message lists the row of this node's present epoch: then the sender can say whether it has more of it
    /// than this node.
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

    /// This message must not start a repair, which would send the whole state.
    pub(crate) const fn forbid_repair(&mut self) {
        self.may_repair = false;
    }

    /// The peer.
    #[must_use]
    pub const fn from(&self) -> NodeIndex {
        self.from
    }

    /// The entries of a chunk follow.
    #[inline]
    pub fn begin_chunk(&mut self) {
        self.changes_before = self.changes;
    }

    /// Entries could not be taken: they will be offered again.
    #[inline]
    pub fn refuse(&mut self) {
        self.refused = true;
    }

    /// Whether the frontiers of the digest have to be learned now: a skip is believed only up to what the sender has
    /// shown. True once per message, and never in a message of an older session.
    pub fn has_to_learn_digest(&mut self) -> bool {
        !core::mem::replace(&mut self.digest_learned, true)
    }

    /// Whether the digest may be searched for one more row.
    pub fn may_search_digest(&mut self) -> bool {
        let may = self.scans < SCANS_MOST;
        self.scans += u32::from(may);
        may
    }

    /// Whether there were entries, and none changed anything.
    fn is_in_vain(&self) -> bool {
        self.changes == 0 && (self.refused || self.known.is_some() && !self.has_gap)
    }
}

/// What the node has to do or to say after a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Learned {
    /// A repair begins: the peer is sent all entries from now on, until states are equal.
    pub repair_begins: bool,
    /// Whether some peer has no room for a row of this node; `None` if that has not changed.
    pub is_without_row: Option<bool>,
    /// The floor of a peer that holds nothing which this node lacks; 0 for none.
    pub floor_us: u64,
}

/// How digest and view of a message compare with those here.
#[derive(Clone, Copy)]
struct Agreed {
    equal: bool,
    same_view: bool,
    /// The message is newer than all that came before it from its sender.
    newest: bool,
    /// The sender knows that all members hold its state.
    by_all: bool,
}

impl<S: Product> Gossip<S> {
    /// A message of another implementation came. It shows only that the peer is alive.
    pub fn hear(&mut self, peer: NodeIndex, now: Instant) {
        self.shared.peers.hear(peer, now);
    }

    /// A peer has shown that its state is equal to this node's, whose digest in short is `sum`.
    pub fn holds_the_same(&mut self, peer: NodeIndex, sum: u64) {
        self.shared.refresh(sum);
        self.shared.agreement.insert(peer);
    }

    /// Begins to read a message from a session of a peer. If the session is newer than the one known, all knowledge of
    /// what the peer holds is dropped, and the view changes.
    pub fn meet(&mut self, peer: NodeIndex, session: u64, now: Instant) -> Incoming {
        let met = self.shared.meet(peer, session, now);
        match met {
            Session::New => self.reborn(peer, now),
            Session::Old | Session::Present => {}
        }
        let old = met == Session::Old;
        if !old {
            self.shared.peers.remember(peer);
        }
        Incoming::new(peer, session, met, now)
    }

    /// Begins to read a message that names another view. Of it only entries count, as of one from an older session.
    pub fn overhear(&mut self, peer: NodeIndex, now: Instant) -> Incoming {
        Incoming::new(peer, 0, Session::Old, now)
    }

    /// Notes that an entry of the message, or a range of superseded dots, changed state or vector.
    #[inline]
    pub fn merged(&mut self, incoming: &mut Incoming, outcome: Outcome, lane: Lane, range: DotRange) {
        debug_assert!(outcome.is_news(), "what changed nothing is no news");
        incoming.changes += 1;
        if matches!(outcome, Outcome::News) || self.keeps(Rule::EveryChange) {
            self.news(lane, range, incoming.now);
        }
    }

    /// All entries of a chunk were merged, up to the dot `to`. `row` is `None` if this node has no such row.
    pub fn end_chunk(&mut self, incoming: &mut Incoming, rows: &Rows<S>, row: Option<RowId>, to: u64) {
        if incoming.changes == incoming.changes_before {
            let moved = row.map(|row| rows.get(row).moved).filter(|moved| *moved > 0).unwrap_or(u64::MAX);
            incoming.known = Some(incoming.known.unwrap_or(u64::MAX).min(moved));
        }
        // A peer that sends a change of its own, made in its present epoch, has made all changes before it.
        if let Some(id) = row
            && rows.get(id).node == incoming.from
            && rows.get(id).epoch == incoming.session
            && !incoming.is_old()
        {
            self.shared.peers.learn(incoming.from, id, to);
        }
    }

    /// The peer holds a row up to `frontier`.
    pub fn frontier_shown(&mut self, incoming: &Incoming, row: RowId, frontier: u64) {
        self.shared.peers.learn(incoming.from, row, frontier);
    }

    /// A peer may have dropped any row: only what it shows from now on counts.
    pub(crate) fn forget_vector(&mut self, peer: NodeIndex) {
        if peer != self.shared.me() {
            self.shared.peers.doubt(peer);
        }
    }

    /// The peers are about to drop a row. O(peers).
    pub(crate) fn forget_row(&mut self, row: RowId) {
        self.shared.peers.forget_row(row);
    }

    /// The frontier of a row that the peer has shown, in the session of the message.
    #[must_use]
    pub fn shown(&self, incoming: &Incoming, row: RowId) -> u64 {
        if incoming.is_old() { 0 } else { self.known(incoming.from, row) }
    }

    fn known(&self, peer: NodeIndex, row: RowId) -> u64 {
        self.shared.peers.vector(peer).and_then(|known| known.get(row.at())).copied().unwrap_or(0)
    }

    /// The message names a session of a member: see [`Gossip::named`].
    pub fn session_named(&mut self, incoming: &mut Incoming, node: NodeIndex, session: u64) {
        incoming.sessions = true;
        self.named(node, session, incoming.now);
    }

    /// The message is of an older session. Its sender is told so, at most once in half a second.
    pub fn learned_from_old_session(&mut self, incoming: &Incoming) {
        self.answer_old_session(incoming.from, incoming.now);
    }

    /// The digest names the frontier of an epoch of a member. Returns the row if it is this node's own and this node has
    /// not made so many changes: the claim is then ignored.
    pub fn digest_shown(
        &mut self,
        incoming: &mut Incoming,
        replica: &mut Replica<S>,
        (node, epoch): (NodeIndex, u64),
        frontier: u64,
    ) -> Option<RowId> {
        let rows = &mut replica.causality.rows;
        let Some(row) = rows.find(node, epoch) else {
            // No memory is taken for a row that is only named.
            let fits = rows.has_room_for_epoch(node, epoch);
            incoming.lacking |= fits;
            incoming.unknown |= fits;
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
            incoming.lacking = true;
            rows.wake(row);
        }
        if replica.own_row() == Some(row) {
            self.shared.peers.learn_own(incoming.from, known);
            incoming.lists_own = true;
        }
        self.shared.peers.learn(incoming.from, row, known);
        claimed.then_some(row)
    }

    /// All of a message was read; `data` says whether it had entries. Digests and views are compared; if they are equal, the two sets of members that agree
    /// are joined. Then the strategy decides what follows. O(rows).
    #[expect(clippy::needless_pass_by_value, reason = "a message is learned from once")]
    pub fn learned(
        &mut self,
        incoming: Incoming,
        lane: Lane,
        header: &Header<'_>,
        data: bool,
        replica: &Replica<S>,
    ) -> Learned {
        debug_assert!(!incoming.is_old(), "of an older session entries and sessions count, and nothing else");
        let Incoming { from, now, .. } = incoming;
        let mine = replica.sum();
        let rows = &replica.causality.rows;
        // If no entry of the message could be taken, its sender is not asked for entries at once: that would never end.
        let lacking = incoming.lacking && !incoming.is_in_vain();
        let Header { sum: theirs, want, full, control, .. } = *header;
        let (refuses, no_row) = (header.refuses != Refuses::Nothing, header.refuses == Refuses::Row);
        let agreed = self.agree(&incoming, header, replica);
        self.tell_rows(&incoming, theirs, mine, rows);
        // What a peer refuses has not arrived, although it was read.
        let echoed =
            control.and_then(|control| control.echoed).filter(|_| !refuses && !no_row).map_or(0, |echo| echo.ord);
        self.shared.peers.look_at_flow(from, echoed, now);
        self.shared.note_refusals(incoming.refused, agreed.equal, now);
        if !self.shared.peers.has_caught_up(from)
            && let Some(Sum { vector, .. }) = theirs
            && (vector == mine.vector || rows.cover(self.shared.peers.vector(from).unwrap_or(&[]), vector))
        {
            self.shared.peers.catch_up(from);
        }
        let same_vector = theirs.is_some_and(|theirs| theirs.vector == mine.vector) && !agreed.equal;
        let repair_begins = self.shared.peers.note_divergence(from, same_vector && incoming.may_repair, mine.short());
        reached(Rare::EqualVectorsDiffer, repair_begins);
        // The sender takes the session of this node for its epoch, which is wrong if a disk has kept an earlier one.
        let no_row = no_row && !incoming.lists_own;
        let changed = agreed.newest && self.shared.peers.set_no_row(from, no_row);
        let is_without_row = changed.then(|| self.shared.peers.any_without_row());
        let observed = Observed {
            from,
            lane,
            equal: agreed.equal,
            same_view: agreed.same_view,
            newest: agreed.newest,
            refuses,
            news: incoming.changes > 0,
            // A node that was sent all that it lacked is not behind afterwards. So the message was cut.
            truncated: data && want == Want::Reply && incoming.rows_behind > 0,
            peer_settled: agreed.by_all,
            lacking,
            want,
            data,
            sessions: incoming.sessions,
            unknown: incoming.unknown,
            far_behind: incoming.missing > UNASKED_CHANGES,
            behind: incoming.rows_behind > 0,
            full,
            control,
        };
        let floor_us = if self.join_gc_round(from, header, agreed.same_view, replica) { header.floor_us } else { 0 };
        self.received(observed, mine.short(), rows, now);
        Learned { repair_begins, is_without_row, floor_us }
    }

    /// Compares digest and view of a message with those of this node. If both are equal, the two sets of members that
    /// agree are joined. If not, the peer is taken out of the set, unless the message is older than another one from
    /// it.
    fn agree(&mut self, incoming: &Incoming, header: &Header<'_>, replica: &Replica<S>) -> Agreed {
        let Incoming { from, now, .. } = *incoming;
        let mine = replica.sum();
        self.shared.refresh(mine.short());
        let view = self.shared.view_name();
        let shown = if self.keeps(Rule::Views) { header.view } else { Some(view) };
        let newest = self.shared.peers.is_newest(from, header.number);
        if newest && let Some(shown) = shown {
            let mine = (view, self.shared.view.version());
            let patience_us = self.patience_us(from);
            self.shared.peers.showed_view(from, shown, mine, patience_us, now);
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
        if equal {
            self.shared.peers.shows_same(from);
        }
        Agreed { equal, same_view, newest, by_all }
    }

    /// Decides which rows the next digest to the peer lists, besides those that moved.
    fn tell_rows(&mut self, incoming: &Incoming, theirs: Option<Sum>, mine: Sum, rows: &Rows<S>) {
        let from = incoming.from;
        if let Some(moved) = incoming.known {
            // The peer sent entries that this node has, so it does not know this node's frontier.
            self.shared.peers.list_again(from, moved - 1);
        }
        let differs = theirs.is_some_and(|theirs| theirs.vector != mine.vector) && incoming.rows_behind == 0;
        let lacks = differs && self.shared.lacks(from, rows);
        let is_odd = differs && !lacks;
        let (_, was_odd, _) = self.shared.peers.listed(from);
        if is_odd && was_odd {
            // The difference is in no row that is listed. So it is in a dormant one.
            self.shared.peers.doubt(from);
        }
        self.shared.peers.set_list_all(from, is_odd);
    }
}

#[cfg(test)]
mod tests;
