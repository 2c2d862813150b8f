//! Plays the clients, which write, renew and delete items.

use rumormill_core::{Operation, Receipt, Value};

use super::{BUSY_INTERVAL_MS, BUSY_KEY, ELEMENT_STAMP_US, SET, World};
use crate::deletion::history::{Item, Kind, Origin, Version};
use crate::deletion::plan::{Data, Workload, pick};
use crate::support::Protocol;

impl World {
    pub(super) fn change_an_item(&mut self) {
        // The newcomer serves clients as soon as it knows the cluster.
        let has_joined = |seat: &usize| *seat == self.newcomer() && self.member(*seat).members().count() > 1;
        let writers: Vec<usize> = self.running().filter(|seat| *seat < self.plan.writers || has_joined(seat)).collect();
        if writers.is_empty() {
            return;
        }

        let author = pick(&mut self.rng, &writers);
        let (number, kind) = self.draw_change(author);
        if kind == Kind::Write && self.may_overfill_keyspace(author) {
            return;
        }
        let Some(receipt) = self.execute(author, number, kind) else { return };

        if number == self.items.len() {
            self.items.push(Item::new(self.plan.data));
        }
        let stamp_us = if self.plan.data == Data::Keys { receipt.stamp_us } else { ELEMENT_STAMP_US };
        let origin = Origin { author, epoch: receipt.epoch, seq: receipt.seq, is_on_disk: self.plan.has_disks };
        self.items[number].record_change(Version { stamp_us, kind }, origin);
        self.record_change_while_forgotten(number);
        self.latest_change = Some((number, kind));
        self.observe(author);
    }

    /// The keyspace has no headroom, so members that fill their stores with different keys cannot agree. The free
    /// quarter is for the keys whose deletion is lost.
    fn may_overfill_keyspace(&self, author: usize) -> bool {
        let capacity = self.plan.options(author).limits.unwrap().keys;
        let keys: usize = self.items.iter().map(Item::keys).sum();
        self.plan.protocol == Protocol::Keyspace && keys >= capacity * 3 / 4
    }

    /// Makes a change that belongs to no item.
    pub(super) fn keep_busy(&mut self) {
        let write = Operation::Put { key: BUSY_KEY, value: Value::Int(0), ttl_ms: None };
        let running: Vec<usize> = self.running().collect();
        let writer = pick(&mut self.rng, &running);

        // A node that is restarting may refuse.
        let _ = self.cluster.with(writer, |process, now| process.member_mut().execute(now, write));
    }

    pub(super) fn draw_pause_ms(&mut self) -> u64 {
        let interval_ms = u64::from(self.plan.interval_ms);
        let has_deleted = self.latest_change.is_some_and(|(_, kind)| kind == Kind::Deletion);

        match self.plan.workload {
            Workload::Sessions if has_deleted && self.rng.chance(700) => 500 + self.rng.below(1_500),
            Workload::Sessions => interval_ms + self.rng.below(interval_ms),
            Workload::Churn => 1 + self.rng.below(BUSY_INTERVAL_MS),
            Workload::Directory if self.rng.chance(800) => 1,
            Workload::Directory => self.rng.below(1_000),
            Workload::Overwrites if self.rng.chance(700) => 0,
            Workload::Overwrites => pick(&mut self.rng, &[10, 100, 1_000, 10_000]),
        }
    }

    /// The number of an item, and what `author` does with it.
    fn draw_change(&mut self, author: usize) -> (usize, Kind) {
        let new_item = (self.items.len(), Kind::Write);
        let blind_writes_per_mille = if self.plan.workload == Workload::Overwrites { 300 } else { 50 };
        if self.plan.data == Data::Keys && !self.items.is_empty() && self.rng.chance(blind_writes_per_mille) {
            // The author may not have seen this key yet, or may have seen its deletion.
            let age = self.rng.below(8) as usize;
            return (self.items.len().saturating_sub(1 + age), Kind::Write);
        }

        let is_live = |number: &usize| self.items[*number].is_shown_by(author) && !self.items[*number].is_deleted();
        let live: Vec<usize> = (0..self.items.len()).filter(is_live).collect();
        let Some(&newest) = live.last() else { return new_item };

        let (number, renewals_per_mille, deletions_per_mille) = match self.plan.workload {
            Workload::Sessions => (newest, 500, 900),
            Workload::Churn => (pick(&mut self.rng, &live), 50, 450),
            Workload::Directory => (pick(&mut self.rng, &live[..live.len().min(4)]), 300, 20),
            Workload::Overwrites => (pick(&mut self.rng, &live), 200, 400),
        };

        // A removal cancels only the additions that its author has seen, and clients cannot tell which those are.
        let may_delete = self.plan.data == Data::Keys || self.items[number].is_fully_seen_by(author);
        if self.rng.chance(renewals_per_mille) {
            (number, Kind::Write)
        } else if may_delete && self.rng.chance(deletions_per_mille) {
            (number, Kind::Deletion)
        } else {
            new_item
        }
    }

    /// Makes a change, and waits for its acknowledgement. Returns `None` if the node has rejected it.
    fn execute(&mut self, author: usize, number: usize, kind: Kind) -> Option<Receipt> {
        let key = Value::Int(number as i64);
        let element = &number.to_string();
        let operation = match (self.plan.data, kind) {
            (Data::Keys, Kind::Write) => Operation::Put { key, value: Value::Int(self.operation as i64), ttl_ms: None },
            (Data::Keys, Kind::Deletion) => Operation::Delete { key },
            (Data::Elements, Kind::Write) => Operation::SetAdd { set: SET, element },
            (Data::Elements, Kind::Deletion) => Operation::SetRemove { set: SET, element },
        };
        let receipt = self.cluster.with(author, |process, now| process.member_mut().execute(now, operation)).ok()?;

        // The author is observed only once the history has its change.
        while !self.member(author).is_committed(&receipt).ok()? {
            let seat = self.cluster.step(u64::MAX).expect("a staged change has a timer");
            if seat != author {
                self.observe(seat);
            }
        }
        Some(receipt)
    }
}
