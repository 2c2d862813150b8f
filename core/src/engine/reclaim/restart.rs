//! Lets a diskless node with fixed storage and members continue an earlier row, because rows are never freed.
//!
//! The node makes its first changes in a *tentative* row, which no message mentions, while it polls its peers
//! (`gossip/confirm/restart.rs`). It then either publishes that row or moves the changes to the end of an earlier one.
//! `docs/internals/level-0.md` has the rules.

use crate::causality::{Dot, RowId, WINDOW};
use crate::engine::Engine;
use crate::engine::named::NO_GENERATION;
use crate::gossip::{DotRange, Reached};
use crate::id::Value;
use crate::replicated::{Bound, KeyText, Lane, LwwMap, Named, Product, Replicated, ReservedKey, WriteError};
use crate::time::Instant;

/// The range of the offset that is added to timestamps in a continued row.
const STAMP_OFFSET_RANGE_US: u64 = 1_024;

impl<S: Product> Engine<S> {
    /// Makes the row of a new incarnation tentative, unless its number proves that the node has few rows.
    pub(in crate::engine) fn begin_restart(&mut self) {
        let rows = &mut self.replica.causality.rows;
        // Even if all members take this many, a quarter of the pool stays free.
        let may_have_many_rows = self.config.incarnation > (rows.quota() * 3 / 2) as u64;
        let is_fixed_and_diskless = !S::MEMBERS_CHANGE && self.journal.is_none();
        if is_fixed_and_diskless && self.gossip.has_peers() && may_have_many_rows {
            rows.has_private_row = true;
            self.gossip.begin_restart();
        }
    }

    /// Refuses a change that cannot leave the tentative row, if the peers are known to have no space for that row.
    pub(in crate::engine) fn require_new_row(&self) -> Result<(), WriteError> {
        let rows = &self.replica.causality.rows;
        let is_full = self.gossip.is_restarting() && !rows.has_capacity_for_epoch(self.me(), u64::MAX);
        if is_full { Err(WriteError::Full(Bound::Rows(rows.limit()))) } else { Ok(()) }
    }

    /// Handles a local change in the tentative row.
    pub(in crate::engine) fn withhold(&mut self, dot: Dot, now: Instant) {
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

        let mut range = DotRange { row: tentative, from: 0, to: 0, source: None };
        match self.row_to_continue(tentative, reached) {
            Some(row) => {
                range.row = row;
                range.from = self.replica.causality.rows.get(row).frontier;

                // A peer may have up to `WINDOW` dots beyond the frontier, which no digest shows. If one were reused,
                // that peer would count the new change as applied, and never ask for it.
                self.continue_row(tentative, Dot { row, seq: range.from + WINDOW + 1 }, now);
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
        if !exceeds_quota || !rows.is_newest(tentative) {
            return None;
        }

        // Unreachable members are most likely to have unseen changes in the newest row, whose dots would be reused. So
        // an incomplete poll chooses an older row if there is one, and after a failed poll no row is known to be safe.
        let place = match reached {
            Reached::All => newest,
            Reached::Part(first) => first.at() % newest.max(1),
            Reached::Nobody => return None,
        };
        let row = rows.at_place(places.start + place);
        self.replica.store.counter.can_move(tentative, row).then_some(row)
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

    /// Repeats an addition to a named counter or set, whose key names the row. Otherwise each start would take a key.
    /// Returns whether the entry was one, and is now freed.
    pub(in crate::engine) fn rewrite_named(&mut self, at: u32, now: Instant) -> bool {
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
