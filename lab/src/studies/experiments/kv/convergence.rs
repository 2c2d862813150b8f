//! Finds in the polls how long each write took to converge.
//!
//! A write has converged once every node has returned it or a later write to its key. A store may instead let an
//! earlier write win, so the write has also converged once all nodes return the same value.
//!
//! During a partition, each side overwrites a key without hearing of the other. Of those writes, only the key's last one
//! therefore counts as a later write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::Value;

use super::super::bounds::Bounds;
use super::super::observation::{Observation, elapsed_ms};
use super::requests::{KEYS, key, number, written};
use crate::bench::Sample;
use crate::settings::Micros;
use crate::trace::{FaultChange, NEVER};

pub(super) struct Write<'a> {
    pub request: &'a Sample,
    /// From the acknowledgement until convergence.
    pub time: Bounds,
    /// The poll in which the last node had caught up. `None` if the write never converged.
    pub last_poll: Option<&'a Sample>,
}

/// What one poll returned for one key.
struct Reading<'a> {
    poll: &'a Sample,
    value: &'a Value,
    number: Option<u64>,
}

/// The readings of one key.
#[derive(Default)]
struct Readings<'a> {
    /// In the order of their replies.
    all: Vec<Reading<'a>>,
    /// The index of the first reading of each write.
    first: BTreeMap<u64, usize>,
    /// The writes during the partition, except the last one.
    one_sided: Range<u64>,
}

/// Every answered write, in the order of the replies.
pub(super) fn writes(run: &Observation) -> Vec<Write<'_>> {
    let mut keys: [Readings<'_>; KEYS] = Default::default();
    for poll in run.samples("txn") {
        for (key, readings) in keys.iter_mut().enumerate() {
            readings.push(poll, &poll.reply["txn"][key][2]);
        }
    }
    for poll in run.samples("kv_read").filter(|read| read.probe.is_poll) {
        keys[key(poll)].push(poll, &poll.reply["value"]);
    }

    let partition = partition(run);
    for (at, readings) in keys.iter_mut().enumerate() {
        let is_partitioned = |write: &&Sample| key(write) == at && partition.contains(&write.sent_us);
        let values = || run.samples("bench_write").filter(is_partitioned).filter_map(written);
        readings.one_sided = values().min().unwrap_or(0)..values().max().unwrap_or(0);
    }

    let nodes = run.settings.nodes;
    let follow = |request| {
        let never = Write { request, time: Bounds::NEVER, last_poll: None };
        keys[key(request)].follow(request, nodes).unwrap_or(never)
    };
    let mut writes: Vec<Write<'_>> = run.samples("bench_write").map(follow).collect();

    // A node may return the last write, and then overwrite it with an older one.
    for (diverged, _) in keys.iter().enumerate().filter(|(_, readings)| readings.ends_diverged()) {
        if let Some(last) = writes.iter_mut().rfind(|write| key(write.request) == diverged) {
            last.time = Bounds::NEVER;
            last.last_poll = None;
        }
    }
    writes
}

/// The period of the run's only partition; empty in a calm run.
fn partition(run: &Observation) -> Range<Micros> {
    let first_us = |is_wanted: fn(FaultChange) -> bool| {
        run.trace.faults.iter().find(|fault| is_wanted(fault.what)).map_or(NEVER, |fault| fault.at_us)
    };
    first_us(|what| matches!(what, FaultChange::Partition { .. }))..first_us(|what| what == FaultChange::Heal)
}

impl<'a> Readings<'a> {
    fn push(&mut self, poll: &'a Sample, value: &'a Value) {
        let number = number(value);
        if let Some(number) = number {
            self.first.entry(number).or_insert(self.all.len());
        }
        self.all.push(Reading { poll, value, number });
    }

    /// Whether a reading is this write, or counts as a later one.
    fn covers(&self, reading: &Reading<'_>, write: Option<u64>) -> bool {
        reading.number >= write && reading.number.is_some_and(|number| !self.one_sided.contains(&number))
    }

    /// Whether the nodes' last readings differ.
    fn ends_diverged(&self) -> bool {
        let last: BTreeMap<usize, &Value> =
            self.all.iter().map(|reading| (reading.poll.probe.node, reading.value)).collect();
        last.values().zip(last.values().skip(1)).any(|(one, other)| one != other)
    }

    /// `None` if the write never converged.
    fn follow(&self, request: &'a Sample, nodes: usize) -> Option<Write<'a>> {
        let write = written(request);
        let start = self.all.partition_point(|reading| reading.poll.answered_us < request.sent_us);
        let end = self.find_convergence(request, start, nodes)?;

        let period = &self.all[start..=end];
        let is_outdated = |reading: &Reading<'_>| !self.covers(reading, write) && reading.value != self.all[end].value;
        let last_outdated = period.iter().rposition(is_outdated);
        let min_ms = last_outdated.map_or(0.0, |at| elapsed_ms(request.answered_us, Some(period[at].poll.sent_us)));
        let max_ms = elapsed_ms(request.answered_us, Some(self.all[end].poll.answered_us));

        // The last node is the one that was outdated most recently.
        let caught_up = last_outdated.and_then(|at| {
            period[at + 1..].iter().find(|reading| reading.poll.probe.node == period[at].poll.probe.node)
        });
        let last_poll = Some(caught_up.unwrap_or(&self.all[end]).poll);
        Some(Write { request, time: Bounds { min_ms, max_ms }, last_poll })
    }

    /// The index of the first reading, from `start`, with which the write has converged.
    fn find_convergence(&self, request: &Sample, start: usize, nodes: usize) -> Option<usize> {
        let write = written(request);
        // Nodes that agree before any of them returns the write have not applied it yet.
        let first_returned = write.and_then(|write| self.first.get(&write)).copied().unwrap_or(0);

        let mut up_to_date = BTreeSet::new();
        let mut agreeing = BTreeSet::new();
        let mut agreed = None;
        for (at, reading @ Reading { poll, value, .. }) in self.all.iter().enumerate().skip(start) {
            if self.covers(reading, write) {
                up_to_date.insert(poll.probe.node);
            }
            if agreed != Some(value) {
                agreed = Some(value);
                agreeing.clear();
            }
            if at >= first_returned && poll.sent_us > request.answered_us {
                agreeing.insert(poll.probe.node);
            }

            if up_to_date.len() == nodes || agreeing.len() == nodes {
                return Some(at);
            }
        }
        None
    }
}
