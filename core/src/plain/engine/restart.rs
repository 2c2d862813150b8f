//! Lets a diskless node with fixed storage and members continue an earlier row, because rows are never freed.
//!
//! The node makes its first changes in a *tentative* row, which no message mentions, while it polls its peers
//! (`gossip/confirm/restart.rs`). It then either publishes that row or moves the changes to the end of an earlier one.
//! `docs/internals/deletion.md` has the rules.

use crate::causality::{Causality, Dot, Entry, RowId, WINDOW};
use crate::engine::Engine;
use crate::engine::named::NO_GENERATION;
use crate::gossip::{DotRange, Reached};
use crate::id::Value;
use crate::replicated::{Bound, KeyText, Lane, LwwMap, Named, Product, Replica, Replicated, ReservedKey, WriteError};
use crate::time::Instant;
use crate::wire::SEQ_MAX;

/// The range of the offset that is added to timestamps in a continued row.
const STAMP_OFFSET_RANGE_US: u64 = 1_024;
/// No entry from this dot on extends a skip, so that a forged one cannot use up the dots of a row.
const SKIPPED_SEQ_LIMIT: u64 = SEQ_MAX / 2;
/// The row that a diskless node creates when it joins. It is the only one that can be tentative.
const FIRST_ROW: RowId = RowId(0);

impl<S: Product> Engine<S> {
    /// Makes the row of a new incarnation tentative, unless its number proves that the node has few rows.
    pub(crate) fn begin_restart(&mut self) {
        if self.may_continue_rows() && self.gossip.has_peers() && self.may_have_many_rows() {
            self.begin_polling();
        }
    }

    /// Makes this node's row tentative whatever its incarnation, if no peer can know the row yet.
    pub(crate) fn make_row_tentative(&mut self) {
        if self.may_continue_rows() && self.is_first_row_unused() && !self.gossip.is_restarting() {
            self.begin_polling();
        }
    }

    fn begin_polling(&mut self) {
        self.replica.causality.rows.has_private_row = true;
        self.gossip.begin_restart();
    }

    fn may_have_many_rows(&self) -> bool {
        // A start takes at most one row, so the number bounds the node's rows. The quotas add up to half of the pool.
        // If all members take one and a half quotas without polling, that is three quarters, and a quarter stays free.
        let unpolled_starts_max = self.replica.causality.rows.quota() * 3 / 2;
        self.gossip.incarnation() > unpolled_starts_max as u64
    }

    /// A node with another row has already continued a row or made changes, which peers may know.
    fn is_first_row_unused(&self) -> bool {
        self.replica.own_row() == Some(FIRST_ROW) && self.replica.own_seq() == 0
    }

    fn may_continue_rows(&self) -> bool {
        !S::MEMBERS_CHANGE && self.journal.is_none()
    }

    /// After a bump, lets a node that has made no change proceed as if it had started with the new incarnation. A boot
    /// counter that lags would otherwise take a row in every start. Returns false if the node needs a new row.
    pub(crate) fn repeat_restart(&mut self, epoch: u64) -> bool {
        if !self.may_continue_rows() || !self.is_first_row_unused() {
            return false;
        }

        let Causality { members, rows, .. } = &mut self.replica.causality;
        let is_renamed = rows.raise_epoch(FIRST_ROW, epoch, members.id(members.me()));
        if is_renamed {
            // The peers have reported the frontiers of an earlier start's row, which had the previous epoch.
            self.gossip.clear_row(FIRST_ROW);
            self.begin_restart();
        }
        is_renamed
    }

    /// Refuses a change that cannot leave the tentative row, if the peers are known to have no space for that row.
    pub(crate) fn require_new_row(&self) -> Result<(), WriteError> {
        let rows = &self.replica.causality.rows;
        // While it polls, this node receives the peers' rows, so its pool is as full as theirs. No row has the maximum
        // epoch, so the call asks whether one more row of this node fits.
        let is_full = self.gossip.is_restarting() && !rows.has_capacity_for_epoch(self.me(), u64::MAX);
        if is_full { Err(WriteError::Full(Bound::Rows(rows.limit()))) } else { Ok(()) }
    }

    /// Handles a local change in the tentative row.
    pub(crate) fn withhold(&mut self, dot: Dot, now: Instant) {
        // The entries of a custom data type cannot be moved.
        let has_custom_entry = self.replica.store.own.seek(dot.row, 0).is_some();
        if has_custom_entry {
            self.end_restart(Reached::Nobody, now);
        } else if dot.seq == 1 {
            self.gossip.request_reports();
            self.gossip.resume_gossip(now);
        }
    }

    /// Chooses this node's row if it is still tentative, and sends the changes that were withheld.
    #[inline(never)]
    pub(crate) fn end_restart(&mut self, reached: Reached, now: Instant) {
        let Some(tentative) = self.replica.own_row() else { return };
        if !self.gossip.is_restarting() {
            return;
        }
        self.gossip.end_restart();
        self.end_risk_of_values(reached);

        let mut range = DotRange { row: tentative, from: 0, to: 0, source: None };
        match self.row_to_continue(tentative, reached) {
            Some(row) => {
                range.row = row;
                range.from = self.replica.causality.rows.get(row).frontier;
                self.continue_row(tentative, self.end_of_skip(row), now);
            }
            None => self.replica.causality.rows.has_private_row = false,
        }

        range.to = self.replica.own_seq();
        if range.to > range.from {
            self.gossip.spread_change(Lane::Push, range, now);
        }
        self.gossip.resume_gossip(now);
    }

    /// A new row is always safe, so the quota is used first. An unreachable member may store changes that this node has
    /// not received. The row therefore depends on who was reached, and differs between the sides of a partition.
    fn row_to_continue(&self, tentative: RowId, reached: Reached) -> Option<RowId> {
        let rows = &self.replica.causality.rows;
        let places = rows.places_of(self.me());
        // The last place has the tentative row.
        let newest = places.len().checked_sub(2)?;
        let exceeds_quota = places.len() > rows.quota();
        // Only a node with a map can have polled for the sake of its writes.
        let has_few_rows = <LwwMap<S> as Replicated<S>>::IS_THERE && !self.may_have_many_rows();
        if !exceeds_quota || has_few_rows || !rows.is_newest(tentative) {
            return None;
        }

        // Unreachable members are most likely to have unseen changes in the newest row, whose dots would be reused. So
        // an incomplete poll chooses an older row if there is one, and after a failed poll no row is known to be safe.
        //
        // The older rows have the places `0..newest`, and the first peer that has reported selects one. A device that
        // returns to that peer thus continues the row of which the peer has the latest changes, and the other side of a
        // partition, which has another first peer, gets another row if there are enough. `max` covers a single row.
        let place = match reached {
            Reached::All => newest,
            Reached::Part(first) => first.at() % newest.max(1),
            Reached::Nobody => return None,
        };
        let row = rows.at_place(places.start + place);
        self.replica.store.counter.can_move(tentative, row).then_some(row)
    }

    /// The last dot that this node skips when it continues a row. It exceeds all dots that may be in use.
    fn end_of_skip(&self, row: RowId) -> Dot {
        let Replica { causality, store, .. } = &self.replica;
        let frontier = causality.rows.get(row).frontier;

        // A peer may have up to `WINDOW` dots beyond the frontier, which no digest shows. If one were reused, that peer
        // would count the new change as applied, and never ask for it.
        let mut seq = frontier + WINDOW + 1;

        // This node itself may store entries that are further ahead, if their sender lost its data during the transfer.
        let mut cursor = store.seek(row, frontier);
        while let Some((stored @ ..SKIPPED_SEQ_LIMIT, _)) = store.next(&mut cursor, causality) {
            seq = seq.max(stored + 1);
        }
        Dot { row, seq }
    }

    /// Moves the changes of the tentative row behind `last`, in their order.
    fn continue_row(&mut self, tentative: RowId, last: Dot, now: Instant) {
        self.replica.continue_row(tentative, last);
        self.events.move_row(tentative, last);
        let causality = &mut self.replica.causality;
        self.gossip.resume_epoch(causality.rows.get(last.row).epoch);

        // Two writes of a key in one row must differ in their timestamps. Without a wall clock, an earlier incarnation
        // may have used the same ones.
        let offset_us = 1 + causality.rows.get(tentative).hash % STAMP_OFFSET_RANGE_US;
        causality.clock.restore(causality.clock.last() + offset_us);

        // Each iteration takes one entry out of the tentative row.
        while <LwwMap<S> as Replicated<S>>::IS_THERE
            && let Some(at) = self.replica.store.map.seek(tentative, 0)
        {
            // The first change of a named counter or set stores this pointer. A direct call would link their code into
            // every firmware, including those that use neither.
            if let Some(rewrite_named) = self.named_rewriter {
                let is_rewritten = rewrite_named(self, at.slot, now);
                if is_rewritten {
                    continue;
                }
            }

            let map = &mut self.replica.store.map;
            let causality = &mut self.replica.causality;
            if let Some((_, Some(_), stamp_us)) = map.slot(at.slot) {
                map.restamp(causality, at.slot, stamp_us + offset_us);
            }
            map.move_to(causality, at.slot, Dot { seq: last.seq + map.seq(at), ..last });
        }

        self.replica.continued_seq = self.replica.own_seq();
    }

    /// Extends the skip of a continued row past a peer's entry, which can then be merged as an earlier incarnation's.
    ///
    /// A member that has lost its data can get an entry back without the dots before it. No digest shows that entry,
    /// so it may lie far beyond the frontier from which this node continued. If it counted as a forgery, every start
    /// that continues the row would abandon it, and take a new one.
    ///
    /// After a change in the continued row, the entry does count as one. Its author may be a second process with this
    /// node's id, and the two must not keep sharing a row.
    #[inline]
    pub(crate) fn skip_earlier_change(&mut self, dot: Dot, entry: &Entry<'_>, now: Instant) {
        let Replica { causality, store, continued_seq, .. } = &self.replica;
        let continued_seq = *continued_seq;
        let is_unchanged_since = !S::MEMBERS_CHANGE && continued_seq > 0 && continued_seq == self.replica.own_seq();
        if !is_unchanged_since || self.replica.own_row() != Some(dot.row) {
            return;
        }

        // The last dot may belong to a moved change, which a peer is sending back.
        let is_own_change = dot.seq == continued_seq && store.covers(causality, dot, entry);
        if is_own_change || !(continued_seq..SKIPPED_SEQ_LIMIT).contains(&dot.seq) {
            return;
        }

        let skip = DotRange { row: dot.row, from: continued_seq, to: dot.seq + 1, source: None };
        self.replica.causality.rows.mark_range(skip.row, skip.from, skip.to);
        self.replica.continued_seq = skip.to;
        self.gossip.spread_change(Lane::Push, skip, now);
    }

    /// Repeats an addition to a named counter or set, whose key names the row. Otherwise each start would take a key.
    /// Returns whether the entry was one, and is now freed.
    pub(crate) fn rewrite_named(&mut self, at: u32, now: Instant) -> bool {
        let Some((Value::Text(key), Some(Value::Int(delta)), _)) = self.replica.store.map.slot(at) else {
            return false;
        };
        let Ok(key) = KeyText::try_from(key) else { return false };

        let is_rewritten = match ReservedKey::of(Value::Text(&key)) {
            Some(ReservedKey::Counter { name, .. }) => {
                let Ok(part) = self.own_key(&Named::Counter(name), NO_GENERATION) else { return false };
                self.add_to_part(&part, delta, now).is_ok()
            }
            Some(ReservedKey::Element { set, element, .. }) => self.insert(set, element, now).is_ok(),
            Some(ReservedKey::CounterOffset { .. } | ReservedKey::Unknown) | None => false,
        };

        if is_rewritten {
            self.replica.store.map.discard(&self.replica.causality, at);
        }
        is_rewritten
    }
}
