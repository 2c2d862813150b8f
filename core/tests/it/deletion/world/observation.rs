//! Compares what a node shows with the history, and reads the inner state on which the documented limits depend.

use rumormill_core::replicated::Replicated as _;
use rumormill_core::{ServiceApi as _, Value};
use rumormill_sim::Cluster;

use super::{ELEMENT_STAMP_US, SET, Seat, Status, World};
use crate::deletion::history::{Circumstances, Mark, Origin, Reading, Source, Span, Witness};
use crate::deletion::plan::{Data, Fault};
use crate::deletion::process::Process;
use crate::support::Protocol;
use crate::support::wrapped::Wrapped;

/// What the process in `seat` knows of a change.
fn mark_of(cluster: &Cluster<Wrapped<Process>>, seat: usize, origin: Origin) -> Mark {
    let member = cluster.node(seat).member();
    let Some(row) = member.row_of(&cluster.ids()[origin.author], origin.epoch) else { return Mark::Missing };
    let row = member.replica().causality.rows.get(row);

    if origin.seq <= row.frontier {
        Mark::InFrontier
    } else if row.contains(origin.seq) {
        Mark::BehindGap
    } else {
        Mark::Missing
    }
}

impl World {
    /// Reads all items on a node. Returns the number of an item in which the node has gone backwards.
    pub(super) fn observe(&mut self, seat: usize) -> Option<usize> {
        if !matches!(self.seats[seat].status, Status::Running | Status::Leaving) {
            return None;
        }

        let watermark_us = self.member(seat).store().map.watermark().stamp_us;
        self.watermark_us = self.watermark_us.max(watermark_us);

        // A purge does not change the digest.
        let state = Some(self.member(seat).digest());
        let tombstones = self.member(seat).store().map.tombstones();
        let has_changed = self.seats[seat].observed != state;
        if self.plan.has(Fault::Merges) && (has_changed || tombstones < self.seats[seat].tombstones) {
            self.record_purges_without_former_members(seat);
        }

        if self.plan.evicts() {
            self.record_evictions(seat);
        }

        let relapsed_item = if has_changed { self.read_items(seat) } else { None };

        // A skip or a losing write is marked without changing the digest.
        if self.plan.protocol == Protocol::Keyspace {
            self.record_marks(seat);
        }

        self.seats[seat] = Seat { observed: state, watermark_us, tombstones, ..self.seats[seat] };
        relapsed_item
    }

    fn read_items(&mut self, seat: usize) -> Option<usize> {
        let circumstances = self.circumstances();
        let witness = Witness {
            seat,
            watermark_us: self.seats[seat].watermark_us,
            has_started_empty: self.seats[seat].has_started_empty || seat == self.newcomer(),
            source: self.source(seat),
            mark_of: &|origin| mark_of(&self.cluster, seat, origin),
        };

        let mut relapsed_item = None;
        for number in 0..self.items.len() {
            let stamp_us = self.read(seat, number);
            let item = &mut self.items[number];

            let reading = item.record_reading(&witness, stamp_us, circumstances);
            if reading == Reading::Backwards {
                self.findings.push(item.judge(seat, Span::Brief, circumstances));
                relapsed_item = Some(number);
            }
        }
        relapsed_item
    }

    pub(super) fn circumstances(&self) -> Circumstances {
        Circumstances { protocol: self.plan.protocol, watermark_us: self.watermark_us }
    }

    /// The timestamp of the item's value, if the node has one.
    fn read(&self, seat: usize, number: usize) -> Option<u64> {
        let member = self.member(seat);
        match self.plan.data {
            Data::Keys => member.store().map.get(Value::Int(number as i64)).map(|(_, stamp_us)| stamp_us),
            Data::Elements => member.set_contains(SET, &number.to_string()).then_some(ELEMENT_STAMP_US),
        }
    }

    fn source(&self, seat: usize) -> Option<Source> {
        let sender = self.cluster.node(seat).latest_sender()?;
        let has_exited = match self.seats[sender.seat].status {
            Status::Running | Status::Leaving => sender.incarnation < self.member(sender.seat).incarnation(),
            Status::Vacant | Status::Down { .. } | Status::Dead | Status::Left => true,
        };
        Some(if has_exited { Source::DeadProcess } else { Source::LivePeer { seat: sender.seat } })
    }

    fn record_evictions(&mut self, seat: usize) {
        let cluster = &self.cluster;
        let member = cluster.node(seat).member();
        let map = &member.store().map;
        let mark_of = &|origin| mark_of(cluster, seat, origin);
        let witness = Witness::without_input(seat, map.watermark().stamp_us, mark_of);
        let stores = |origin: Origin| {
            let row = member.row_of(&cluster.ids()[origin.author], origin.epoch);
            row.and_then(|row| map.seek(row, origin.seq - 1)).is_some_and(|at| map.seq(at) == origin.seq)
        };

        for item in self.items.iter_mut().filter(|item| item.is_deleted()) {
            item.record_evictions(&witness, member.is_settled(), &stores);
        }
    }

    fn record_marks(&mut self, seat: usize) {
        let mark_of = &|origin| mark_of(&self.cluster, seat, origin);
        let witness = Witness::without_input(seat, self.seats[seat].watermark_us, mark_of);

        for item in &mut self.items {
            item.record_marks(&witness);
        }
    }

    /// Tells each item what is lost with the process in `seat`, which is about to crash.
    pub(super) fn record_exit(&mut self, seat: usize) {
        let mark_of = &|origin| mark_of(&self.cluster, seat, origin);
        let witness = Witness::without_input(seat, self.seats[seat].watermark_us, mark_of);

        for item in &mut self.items {
            item.record_exit(&witness);
        }
    }

    /// A node does not wait for running nodes that it has removed, or has not met since it started alone. Nor does it
    /// wait for a member that has missed both the removal and the readmission of a running node: their views have the
    /// same name again, so the member's earlier reports count for the new view.
    pub(super) fn may_purge_without(&self, seat: usize, other: usize) -> bool {
        let has_same_view = self.member(seat).gossip().view_name() == self.member(other).gossip().view_name();
        let has_missed_readmission = |id: &String| self.membership_number(other, id) < self.membership_number(seat, id);

        !self.knows(seat, other) || (has_same_view && self.expelled.iter().any(has_missed_readmission))
    }

    /// The version of the entry for `id` among the members of the process in `seat`.
    fn membership_number(&self, seat: usize, id: &str) -> Option<u64> {
        let replica = self.member(seat).replica();
        Some(replica.store.members.number(replica.causality.members.find(id)?))
    }

    fn record_purges_without_former_members(&mut self, seat: usize) {
        let outsiders: Vec<usize> = self.running().filter(|other| self.may_purge_without(seat, *other)).collect();
        let map = &self.cluster.node(seat).member().store().map;
        let own_mark_of = &|origin| mark_of(&self.cluster, seat, origin);
        let witness = Witness::without_input(seat, map.watermark().stamp_us, own_mark_of);

        for outsider in outsiders {
            for (number, item) in self.items.iter_mut().enumerate().filter(|(_, item)| item.is_deleted()) {
                let stored_us = map.stamp_us(Value::Int(number as i64));
                item.record_purges_without(&witness, stored_us, &|origin| mark_of(&self.cluster, outsider, origin));
            }
        }
    }

    /// Called before a member loses its data. If no other member knows the newcomer, they purge without it.
    pub(super) fn record_loss_of_member(&mut self, seat: usize) {
        let newcomer = self.newcomer();
        let is_known_elsewhere =
            self.running().any(|other| other != seat && other != newcomer && self.knows(other, newcomer));

        if self.knows(seat, newcomer) && !is_known_elsewhere {
            self.is_newcomer_forgotten = true;
            for item in &mut self.items {
                item.record_forgotten_newcomer(newcomer);
            }
        }
    }

    /// Called after each change. The newcomer counts as forgotten until all members know it again.
    pub(super) fn record_change_while_forgotten(&mut self, number: usize) {
        let newcomer = self.newcomer();
        if self.is_newcomer_forgotten && self.running().all(|seat| self.knows(seat, newcomer)) {
            self.is_newcomer_forgotten = false;
        }

        if self.is_newcomer_forgotten {
            self.items[number].record_forgotten_newcomer(newcomer);
        }
    }
}
