//! Compares what a node shows with the history, and records the causes of documented limits.

use rumormill_core::Value;
use rumormill_core::causality::{Row, WINDOW};

use super::{ELEMENT_STAMP_US, SET, Status, World};
use crate::deletion::history::{Origin, Reading};
use crate::deletion::plan::Data;
use crate::deletion::process::Sender;

impl World {
    /// Reads all items on a node. Returns the number of an item in which the node has gone backwards.
    pub(super) fn observe(&mut self, seat: usize) -> Option<usize> {
        if !matches!(self.seats[seat].status, Status::Running | Status::Leaving) {
            return None;
        }
        let state = Some(self.member(seat).digest());
        if self.seats[seat].observed == state {
            return None;
        }
        self.seats[seat].observed = state;

        let mut relapsed_item = None;
        for number in 0..self.items.len() {
            let stamp_us = self.read(seat, number);
            let reading = self.items[number].record_reading(seat, stamp_us);
            if reading == Reading::Backwards {
                relapsed_item = Some(number);
            }
            if reading != Reading::Unchanged {
                self.record_causes(seat, number, stamp_us);
            }
        }
        relapsed_item
    }

    /// Records how a new reading has reached a node, if that can cause a documented limit.
    fn record_causes(&mut self, seat: usize, number: usize, stamp_us: Option<u64>) {
        if let Some(stamp_us) = stamp_us {
            if self.is_purged_anywhere(number, stamp_us) && self.is_fed_by_dead_process(seat) {
                self.items[number].record_late_write(stamp_us);
            }
            return;
        }

        let deletion = self.items[number].origin_of_newest_kept();
        if deletion.is_some_and(|origin| self.is_beyond_window(seat, origin)) {
            self.items[number].record_deletion_beyond_window();
        }
    }

    /// The timestamp of the item's value, if the node has one.
    fn read(&self, seat: usize, number: usize) -> Option<u64> {
        let member = self.member(seat);
        match self.plan.data {
            Data::Keys => member.store().map.get(Value::Int(number as i64)).map(|(_, stamp_us)| stamp_us),
            Data::Elements => member.set_contains(SET, &number.to_string()).then_some(ELEMENT_STAMP_US),
        }
    }

    /// A node's copy of the row in which a change was made.
    pub(super) fn row_of(&self, seat: usize, origin: Origin) -> Option<&Row> {
        let member = self.member(seat);
        let row = member.row_of(&self.cluster.ids()[origin.author], origin.epoch)?;
        Some(member.replica().causality.rows.get(row))
    }

    /// Whether a node is missing so many earlier changes of the author that it cannot mark this one.
    fn is_beyond_window(&self, seat: usize, origin: Origin) -> bool {
        let frontier = self.row_of(seat, origin).map_or(0, |row| row.frontier);
        origin.seq > frontier + 1 + WINDOW
    }

    /// Whether the item is deleted, and some node has purged a tombstone that is at least as new as this write.
    fn is_purged_anywhere(&self, number: usize, stamp_us: u64) -> bool {
        let has_purged = |seat| self.member(seat).store().map.watermark().stamp_us >= stamp_us;
        self.items[number].is_deleted() && self.running().any(has_purged)
    }

    /// Whether the node has started without data, and its latest message came from a process that has exited.
    fn is_fed_by_dead_process(&self, seat: usize) -> bool {
        let has_exited = |sender: Sender| match self.seats[sender.seat].status {
            Status::Running | Status::Leaving => sender.incarnation < self.member(sender.seat).incarnation(),
            Status::Vacant | Status::Down { .. } | Status::Dead | Status::Left => true,
        };
        let is_new = self.seats[seat].has_started_empty || seat == self.newcomer();
        is_new && self.cluster.node(seat).latest_sender().is_some_and(has_exited)
    }
}
