//! Tracks which changes each node is known to store, as observed from outside, and which are lost with its memory or
//! disk.
//!
//! When in doubt, the tracker assumes that a node does not store a change, so it may excuse a real loss but never
//! reports a false one. With disks, acknowledged changes are durable: only the loss of a disk excuses lost data, and a
//! process crash does not.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::history::{Answer, Call, Op};
use crate::settings::{Micros, Planned, SECOND, Settings, Workload};
use crate::trace::{Death, NEVER};
use crate::workload::Effect;

use super::observe::{Dot, DotRange, MapEntry, Observed, Rows};
use super::tombstones::Tombstones;

/// Data received from peers is durable after this time, if the disk is healthy.
const DURABILITY_LAG_US: Micros = SECOND;

/// The index of an epoch, which lasts from a node's start with empty state until that state is lost, including the
/// disk, or until its process moves to a higher incarnation.
type EpochId = usize;

/// The observed contents of a message between nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Carried {
    /// The tracked values.
    values: Vec<i64>,
    /// Ranges of changes, each with the epoch that made them.
    ranges: Vec<(EpochId, DotRange)>,
    /// If the ranges are not visible: for each epoch, the length of the prefix of its acknowledged operations.
    counts: Vec<(EpochId, usize)>,
    entries: Vec<MapEntry>,
    purged: Vec<Dot>,
}

impl Carried {
    pub(super) fn values(&self) -> &[i64] {
        &self.values
    }

    /// Returns a copy restricted to these values, and to the changes up to this frontier for each node and epoch.
    pub(super) fn only(&self, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) -> Self {
        let mut carried = self.clone();
        carried.values.retain(|value| values(*value));
        carried.entries.retain(|MapEntry { dot, .. }| dot.seq <= frontier(dot.node, dot.epoch));
        carried.ranges.retain_mut(|(_, range)| {
            range.to = range.to.min(frontier(range.node, range.incarnation));
            range.shown = range.shown.min(range.to);
            range.to > range.from
        });
        carried
    }
}

/// The prefix of an epoch's changes that a node is known to store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Prefix {
    /// The highest contiguous sequence number. Changes beyond a gap do not count.
    seq: u64,
    /// The last of these changes whose entry reached the node. The later ones were superseded by changes that the node
    /// may not have.
    shown: u64,
    /// If sequence numbers are not visible: the length of the prefix of acknowledged operations.
    count: usize,
}

/// A node's progress through one epoch over time, oldest first. Without disks only the latest record is kept. With
/// disks, the last durable record and all later ones are kept.
#[derive(Clone, Debug, Default)]
struct ProgressLog(Vec<(Micros, Prefix)>);

impl ProgressLog {
    fn latest(&self) -> Prefix {
        self.0.last().map_or_default(|(_, known)| *known)
    }

    fn set(&mut self, known: Prefix, since: Micros, durability_lag_us: Option<Micros>) {
        if known == self.latest() {
            return;
        }
        let Some(durability_lag_us) = durability_lag_us else {
            self.0.clear();
            return self.0.push((since, known));
        };

        self.0.push((since, known));
        let durable = self.0.partition_point(|(at, _)| at.saturating_add(durability_lag_us) <= since);
        self.0.drain(..durable.saturating_sub(1));
    }

    /// Drops the changes after `frontier`, which were delivered but not stored.
    fn limit_to(&mut self, frontier: u64) {
        for (_, known) in &mut self.0 {
            known.seq = known.seq.min(frontier);
            known.shown = known.shown.min(frontier);
        }
    }

    /// Rolls back to what was known at `until`, which is what survives on the disk.
    fn forget_after(&mut self, until: Micros) {
        let durable = self.0.partition_point(|(at, _)| *at <= until);
        let known = durable.checked_sub(1).map(|last| (0, self.0[last].1));
        self.0 = known.into_iter().collect();
    }
}

/// The changes made in one epoch.
#[derive(Clone, Debug, Default)]
struct Epoch {
    /// Its acknowledged operations that changed something, in order.
    changes: Vec<usize>,
    /// The length of the prefix of these operations that some message has carried.
    sent: usize,
    /// The latest sequence numbers reported in this epoch's messages, each with the number of operations acknowledged
    /// by then.
    marks: Vec<(u64, usize)>,
}

impl Epoch {
    /// The number of acknowledged operations among the first `seq` changes, according to this epoch's messages.
    fn count(&self, seq: u64) -> usize {
        let after = self.marks.partition_point(|(mark, _)| *mark <= seq);
        after.checked_sub(1).map_or(0, |at| self.marks[at].1)
    }

    fn acknowledged_to(&self, known: Prefix) -> usize {
        known.count.max(self.count(known.shown))
    }
}

/// An acknowledged deletion.
#[derive(Clone, Copy, Debug)]
struct Deletion {
    key: u64,
    stamp_us: u64,
    epoch: EpochId,
    /// Its index in [`Epoch::changes`].
    place: usize,
}

/// A value that a client added.
#[derive(Clone, Debug)]
struct TrackedValue {
    value: i64,
    /// The operation that added it.
    op: usize,
    /// The node that received the request. Cleared when that node loses its disk, or gets the value from a peer.
    by: Option<usize>,
    /// When each node first stored the value.
    at: Vec<Micros>,
    /// Since when each node has stored the value; 0 if it was durable immediately, [`NEVER`] if the node is missing it.
    since: Vec<Micros>,
    sent: bool,
    /// An earlier request for the value went unanswered, but may have reached a disk.
    is_repeated: bool,
}

impl TrackedValue {
    /// Whether a node that has the value has it from a client. Any node has, as long as no message has carried it.
    fn is_made_by(&self, node: usize) -> bool {
        self.by == Some(node) || self.is_repeated && !self.sent
    }
}

/// What each node is known to store.
#[derive(Debug)]
pub(super) struct Holdings {
    workload: Workload,
    /// Whether individual values are tracked. If not, changes are tracked by sequence number.
    tracks_values: bool,
    /// With disks: the maximum time until data received from peers is durable.
    durability_lag_us: Option<Micros>,
    /// Sorted by value.
    tracked: Vec<TrackedValue>,
    epochs: Vec<Epoch>,
    /// Epochs by the node and number that identify them in messages.
    named: HashMap<(usize, u64), EpochId>,
    /// Each node's current or most recent epoch; `None` if its next process starts a new one.
    epoch: Vec<Option<EpochId>>,
    /// Whether each node's process is assumed to continue the epoch of its predecessor.
    continues_epoch: Vec<bool>,
    /// The incarnation that each node's current process has last reported.
    incarnation: Vec<Option<u64>>,
    /// For each node and each epoch that it has heard of: the changes that the node is known to store.
    knows: Vec<HashMap<EpochId, ProgressLog>>,
    /// The deletions that some node is known to store.
    deletions: Vec<Deletion>,
    /// For each node, the values and tombstones that have reached it.
    tombstones: Vec<Tombstones>,
    /// When each node last lost data in a crash; 0 for never.
    died_us: Vec<Micros>,
    /// Operations that only a departed node was known to store. Another node must have them, but the lab cannot see
    /// which.
    handed_over: Vec<usize>,
    /// Whether messages have shown that the nodes have the keyspace, and not the plain map.
    has_keyspace: bool,
}

impl Holdings {
    pub(super) fn new(settings: &Settings) -> Self {
        let faults = &settings.faults;
        let has_disk_faults = faults.kinds.iter().any(|kind| kind.is_of_disk())
            || faults.schedule.iter().any(|event| matches!(event.what, Planned::Disk(..)));
        let durability_lag_us = if has_disk_faults { NEVER } else { DURABILITY_LAG_US + 2 * settings.disk_us };
        Self {
            workload: settings.workload,
            tracks_values: settings.workload.data_type().follows_values(),
            durability_lag_us: settings.has_disks.then_some(durability_lag_us),
            tracked: Vec::new(),
            epochs: Vec::new(),
            named: HashMap::new(),
            epoch: vec![None; settings.seats()],
            continues_epoch: vec![false; settings.seats()],
            incarnation: vec![None; settings.seats()],
            knows: vec![HashMap::new(); settings.seats()],
            deletions: Vec::new(),
            tombstones: vec![Tombstones::default(); settings.seats()],
            died_us: vec![0; settings.seats()],
            handed_over: Vec::new(),
            has_keyspace: false,
        }
    }

    /// Whether individual values are tracked.
    pub(super) fn follows_values(&self) -> bool {
        self.tracks_values
    }

    /// Whether every tracked value has reached every node.
    pub(super) fn is_complete(&self) -> bool {
        self.tracked.iter().rev().all(|value| !value.since.contains(&NEVER))
    }

    /// Whether clients add to a counter and subtract from it.
    pub(super) fn has_two_cells(&self) -> bool {
        self.workload == Workload::PnCounter
    }

    /// Records a process start. A process with a disk continues its predecessor's epoch, until a message shows that it
    /// has the keyspace.
    pub(super) fn start(&mut self, node: usize) {
        self.incarnation[node] = None;

        match self.epoch[node] {
            Some(_) => self.continues_epoch[node] = true,
            None => self.begin_epoch(node),
        }
    }

    fn begin_epoch(&mut self, node: usize) {
        self.continues_epoch[node] = false;
        self.epoch[node] = Some(self.epochs.len());
        self.epochs.push(Epoch::default());
    }

    /// Starts tracking a value when the operation that adds it is invoked.
    pub(super) fn watch(&mut self, value: i64, op: usize, by: usize) {
        if !self.tracks_values {
            return;
        }

        let nodes = self.epoch.len();
        let unseen = || TrackedValue {
            value,
            op,
            by: Some(by),
            at: vec![NEVER; nodes],
            since: vec![NEVER; nodes],
            sent: false,
            is_repeated: false,
        };
        match self.position(value) {
            Err(index) => self.tracked.insert(index, unseen()),
            // The value was requested before, perhaps from a node that was down. The node that accepts it now is
            // its author.
            Ok(index) if self.tracked[index].at.iter().all(|at| *at == NEVER) => {
                self.tracked[index] = TrackedValue { is_repeated: true, ..unseen() };
            }
            Ok(_) => {}
        }
    }

    /// The index of a tracked value, or where to insert it. O(1) for consecutive values, which generated ones are.
    fn position(&self, value: i64) -> Result<usize, usize> {
        let all @ [first, ..] = self.tracked.as_slice() else { return Err(0) };
        let guess = value.wrapping_sub(first.value) as usize;
        if guess < all.len() && all[guess].value == value {
            return Ok(guess);
        }
        all.binary_search_by_key(&value, |tracked| tracked.value)
    }

    /// Records that a node may store the writes in a message, because it has sent it or may have accepted it.
    pub(super) fn note_writes(&mut self, node: usize, carried: &Carried) {
        for write in carried.entries.iter().filter(|entry| entry.deleted_us.is_none()) {
            self.tombstones[node].note_value(write.key);
        }
    }

    /// Records that a node received a message's contents.
    pub(super) fn note_received(&mut self, to: usize, carried: &Carried, now: Micros) {
        let knows = &mut self.knows[to];
        for (epoch, range) in &carried.ranges {
            let progress = knows.entry(*epoch).or_default();
            let known = progress.latest();
            if known.seq >= range.from {
                // A message without any entry of the range proves nothing about earlier changes.
                let shown = if range.shown > range.from { range.shown } else { 0 };
                let seq = known.seq.max(range.to);
                let shown = known.shown.max(shown);
                progress.set(Prefix { seq, shown, ..known }, now, self.durability_lag_us);
            }
        }
        for (epoch, count) in &carried.counts {
            let progress = knows.entry(*epoch).or_default();
            let known = progress.latest();
            progress.set(Prefix { count: known.count.max(*count), ..known }, now, self.durability_lag_us);
        }

        self.tombstones[to].note_received(&carried.entries, &carried.purged, now);
        for value in &carried.values {
            self.note_received_value(to, *value, now);
        }
    }

    fn note_received_value(&mut self, to: usize, value: i64, now: Micros) {
        // A client may have sent the value to this node in vain. A peer's copy is not durable immediately.
        if let Ok(index) = self.position(value)
            && self.tracked[index].by == Some(to)
        {
            self.tracked[index].by = None;
        }

        self.note_stored(to, value, now, now);
    }

    /// Records that a node sent a message, and returns its contents.
    pub(super) fn note_sent(&mut self, from: usize, mut seen: Observed) -> Carried {
        self.has_keyspace |= seen.has_keyspace;
        if self.continues_epoch[from] && seen.has_keyspace {
            self.begin_epoch(from);
        }
        if let Some(incarnation) = seen.incarnation {
            self.note_incarnation(from, incarnation);
        }

        seen.values.retain(|value| self.position(*value).is_ok());
        for value in &seen.values {
            let Ok(index) = self.position(*value) else { continue };
            let tracked = &mut self.tracked[index];
            // A node with a disk sends its own changes only once they are durable, acknowledged or not.
            if self.durability_lag_us.is_some() && tracked.is_made_by(from) {
                tracked.since[from] = 0;
            }
            tracked.sent = true;
        }

        let Observed { values, entries, purged, .. } = seen;
        let mut carried = Carried { values, entries, purged, ..Carried::default() };
        self.note_writes(from, &carried);

        let Some(epoch) = self.epoch[from] else { return carried };
        self.note_epoch_name(from, epoch, seen.incarnation, &seen.own_rows);
        if self.tracks_values {
            return carried;
        }

        match seen.rows {
            Rows::Unknown => {
                let counts = self.knows[from].iter().map(|(epoch, progress)| (*epoch, progress.latest().count));
                carried.counts = counts.collect();
            }
            Rows::Named(rows) => {
                let known = rows.iter().filter_map(|row| Some((*self.named.get(&(row.node, row.incarnation))?, *row)));
                carried.ranges = known.collect();
            }
        }

        for (epoch, count) in &carried.counts {
            self.epochs[*epoch].sent = self.epochs[*epoch].sent.max(*count);
        }
        for (epoch, range) in &carried.ranges {
            let epoch = &mut self.epochs[*epoch];
            epoch.sent = epoch.sent.max(epoch.count(range.shown));
        }
        carried
    }

    /// Begins an epoch if a running process has moved to another incarnation, because its sequence numbers restart.
    fn note_incarnation(&mut self, node: usize, incarnation: u64) {
        let previous = self.incarnation[node].replace(incarnation);
        let has_moved = previous.is_some_and(|previous| previous != incarnation);
        if has_moved && self.epoch[node].is_some() {
            self.begin_epoch(node);
        }
    }

    /// Records what a message reveals about its sender's epoch: its name and latest sequence number. With a disk, the
    /// name is older than the incarnation; it is the newest name that no earlier epoch has.
    fn note_epoch_name(&mut self, from: usize, epoch: EpochId, incarnation: Option<u64>, own_rows: &[(u64, u64)]) {
        if let Some(incarnation) = incarnation {
            self.named.insert((from, incarnation), epoch);
        }

        let is_own = |(name, _): &&(u64, u64)| self.named.get(&(from, *name)).is_none_or(|other| *other == epoch);
        let Some((name, seq)) = own_rows.iter().filter(is_own).max() else { return };
        self.named.insert((from, *name), epoch);

        let own = &mut self.epochs[epoch];
        if own.marks.last().is_none_or(|(last, _)| last < seq) {
            own.marks.push((*seq, own.changes.len()));
        }
    }

    /// Records what an acknowledgement reveals about the values and changes that a node stores.
    pub(super) fn note_acknowledged(&mut self, op: &Op, answer: &Answer, known: usize, now: Micros) {
        if let Call::Add(value) = op.call {
            self.note_stored(op.node, value, now, 0);
        }

        if self.workload.data_type().effect(&op.call) == Effect::Changes
            && let Some(own) = self.epoch[op.node]
        {
            let epoch = &mut self.epochs[own];
            epoch.changes.push(op.index);
            let progress = self.knows[op.node].entry(own).or_default();
            progress.0 = vec![(0, Prefix { count: epoch.changes.len(), ..progress.latest() })];

            if let (&Call::Delete(key), &Answer::Stamp(stamp_us)) = (&op.call, answer) {
                self.deletions.push(Deletion { key, stamp_us, epoch: own, place: epoch.changes.len() - 1 });
                self.tombstones[op.node].note_own_deletion(key, stamp_us);
            }
        }
        if let Call::Write { key, .. } = op.call {
            self.tombstones[op.node].note_value(key);
        }

        if let Answer::Elements(values) = answer {
            let news = values.with(|values| values[known.min(values.len())..].to_vec());
            for value in news {
                self.note_stored(op.node, value, now, now);
            }
        }
    }

    fn note_stored(&mut self, node: usize, value: i64, now: Micros, since: Micros) {
        if let Ok(index) = self.position(value) {
            let tracked = &mut self.tracked[index];
            let since = if self.durability_lag_us.is_some() && tracked.is_made_by(node) { 0 } else { since };
            tracked.at[node] = tracked.at[node].min(now);
            tracked.since[node] = tracked.since[node].min(since);
        }
    }

    /// Records that a node stores only these values, and the changes up to this frontier for each node and epoch.
    pub(super) fn stores_only(
        &mut self,
        node: usize,
        values: impl Fn(i64) -> bool,
        frontier: impl Fn(usize, u64) -> u64,
    ) {
        for tracked in &mut self.tracked {
            if tracked.at[node] != NEVER && !values(tracked.value) {
                tracked.at[node] = NEVER;
                tracked.since[node] = NEVER;
            }
        }

        // A continued epoch has several names, of which only one is that of its row.
        let mut frontiers = vec![0; self.epochs.len()];
        for (&(maker, name), &epoch) in &self.named {
            frontiers[epoch] = frontiers[epoch].max(frontier(maker, name));
        }

        for (epoch, progress) in &mut self.knows[node] {
            progress.limit_to(frontiers[*epoch]);
        }
        self.tombstones[node].limit_to(frontier);
    }

    /// Accounts for a suspension, during which nothing became durable.
    pub(super) fn note_pause(&mut self, node: usize, since: Micros, now: Micros) {
        let Some(durability_lag_us) = self.durability_lag_us else { return };
        let delay = |at: &mut Micros| {
            if *at != 0 && *at != NEVER && at.saturating_add(durability_lag_us) > since {
                *at += now - since;
            }
        };

        for tracked in &mut self.tracked {
            delay(&mut tracked.since[node]);
        }
        for (at, _) in self.knows[node].values_mut().flat_map(|progress| &mut progress.0) {
            delay(at);
        }
        for at in self.tombstones[node].arrivals() {
            delay(at);
        }
    }

    /// The node's current epoch, which lasts at most as long as its process, or as its disk if it has one.
    pub(super) fn current_epoch(&self, node: usize) -> Option<usize> {
        self.epoch[node]
    }

    /// When any node last lost data in a crash; 0 for never.
    pub(super) fn last_death_us(&self) -> Micros {
        self.died_us.iter().copied().max().unwrap_or(0)
    }

    /// Records a crash. Returns all operations that no node is known to store any more, whichever node acknowledged
    /// them.
    pub(super) fn kill(&mut self, node: usize, now: Micros) -> Death {
        match self.durability_lag_us {
            // Recently received data may not be on the disk yet.
            Some(durability_lag_us) => {
                self.died_us[node] = now;
                self.forget_after(node, now.saturating_sub(durability_lag_us), now)
            }
            None => self.lose(node, now),
        }
    }

    /// Records the loss of a node's memory and of its disk, if it had one.
    pub(super) fn lose(&mut self, node: usize, now: Micros) -> Death {
        self.died_us[node] = now;
        let mut death = self.forget_all(node, now);
        death.undelivered.append(&mut self.handed_over);
        death.undelivered.sort_unstable();
        death
    }

    /// Records the exit of a node that was asked to leave at `since`. It had to hand over all its data, so a loss is
    /// excused only if the recipient may have died since then.
    pub(super) fn leave(&mut self, node: usize, since: Micros, now: Micros) -> Death {
        let mut death = self.forget_all(node, now);

        let has_died = |other: usize| other != node && self.died_us[other] >= since && self.died_us[other] > 0;
        let has_any_died = (0..self.died_us.len()).any(has_died);
        let taken: BTreeSet<usize> = self
            .tracked
            .iter()
            .filter(|tracked| tracked.at.iter().enumerate().any(|(other, at)| *at != NEVER && has_died(other)))
            .map(|tracked| tracked.op)
            .collect();
        let tracks_values = self.tracks_values;
        let is_excused = |op: &usize| if tracks_values { taken.contains(op) } else { has_any_died };

        let lost = death.unsent.iter().chain(&death.undelivered).copied();
        let handed_over: Vec<usize> = lost.filter(|op| !tracks_values && !is_excused(op)).collect();
        death.unsent.retain(is_excused);
        death.undelivered.retain(is_excused);
        self.handed_over.extend(handed_over);
        death
    }

    fn forget_all(&mut self, node: usize, now: Micros) -> Death {
        self.epoch[node] = None;
        self.continues_epoch[node] = false;
        self.tombstones[node] = Tombstones::default();

        let death = self.forget(node, now, |_| false, |progress| *progress = ProgressLog::default());
        self.knows[node].clear();
        for tracked in &mut self.tracked {
            if tracked.by == Some(node) {
                tracked.by = None;
            }
        }
        death
    }

    fn forget_after(&mut self, node: usize, until: Micros, now: Micros) -> Death {
        self.tombstones[node].forget_after(until);
        self.forget(node, now, |since| since <= until, |progress| progress.forget_after(until))
    }

    /// Drops a node's values, except those whose arrival time satisfies `keeps`, and applies `cut` to its progress in
    /// each epoch.
    fn forget(
        &mut self,
        node: usize,
        now: Micros,
        keeps: impl Fn(Micros) -> bool,
        cut: impl Fn(&mut ProgressLog),
    ) -> Death {
        let mut death = Death { at_us: now, node, ..Death::default() };
        for tracked in self.tracked.iter_mut().filter(|tracked| tracked.since[node] != NEVER) {
            let kept = keeps(tracked.since[node]);
            tracked.since[node] = if kept { 0 } else { NEVER };
            if !kept && tracked.since.iter().all(|since| *since == NEVER) {
                let list = if tracked.sent { &mut death.undelivered } else { &mut death.unsent };
                list.push(tracked.op);
            }
        }

        let epochs: Vec<EpochId> = self.knows[node].keys().copied().collect();
        for at in epochs {
            let Some(progress) = self.knows[node].get_mut(&at) else { continue };
            let before = progress.latest();
            cut(progress);
            if !self.tracks_values && before != progress.latest() {
                self.lose_changes(at, before, &mut death);
            }
        }

        self.lose_skipped_deletions(&mut death);

        death.unsent.sort_unstable();
        death.undelivered.sort_unstable();
        death
    }

    /// Adds to `death` the deletions of which the remaining nodes have only a skip, beside the deleted value.
    fn lose_skipped_deletions(&mut self, death: &mut Death) {
        let mut remaining = Vec::new();
        for deletion in std::mem::take(&mut self.deletions) {
            let epoch = &self.epochs[deletion.epoch];
            let covers = |node: &usize| {
                let progress = self.knows[*node].get(&deletion.epoch);
                progress.is_some_and(|progress| epoch.acknowledged_to(progress.latest()) > deletion.place)
            };
            let has_only_skip =
                |node: usize| self.has_keyspace && self.tombstones[node].has_missed(deletion.key, deletion.stamp_us);

            // If no node covers the deletion, `lose_changes` has reported it.
            let mut covering = (0..self.knows.len()).filter(covers).peekable();
            if covering.peek().is_none() {
                continue;
            }

            if covering.all(has_only_skip) {
                death.undelivered.push(epoch.changes[deletion.place]);
            } else {
                remaining.push(deletion);
            }
        }
        self.deletions = remaining;
    }

    /// Adds to `death` the changes that no node stores any more, now that one node has lost the prefix `known`.
    fn lose_changes(&self, at: EpochId, known: Prefix, death: &mut Death) {
        let epoch = &self.epochs[at];
        let before = epoch.acknowledged_to(known);
        let mut left = 0;
        for progress in self.knows.iter().filter_map(|knows| knows.get(&at)) {
            left = left.max(epoch.acknowledged_to(progress.latest()));
            if left >= before {
                return;
            }
        }

        for (place, op) in epoch.changes.iter().enumerate().take(before).skip(left) {
            let list = if place < epoch.sent { &mut death.undelivered } else { &mut death.unsent };
            list.push(*op);
        }
    }

    /// When each node first stored each value.
    pub(super) fn take_arrivals(&mut self) -> BTreeMap<i64, Vec<Micros>> {
        std::mem::take(&mut self.tracked).into_iter().map(|tracked| (tracked.value, tracked.at)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::observe::inspect_message;
    use super::*;
    use crate::history::{Outcome, Phase};

    #[test]
    fn a_delivered_change_that_was_not_stored_dies_with_its_author() {
        for (stored, expected) in [(0, vec![1, 2]), (1, vec![2]), (2, vec![])] {
            let mut holdings = Holdings::new(&Settings { workload: Workload::Kv, nodes: 2, ..Settings::default() });
            holdings.start(0);
            holdings.start(1);

            // Node 0 has acknowledged and sent the operations 1 and 2.
            holdings.named.insert((0, 7), 0);
            holdings.epochs[0] = Epoch { changes: vec![1, 2], sent: 2, marks: vec![(1, 1), (2, 2)] };
            holdings.knows[0].insert(0, ProgressLog(vec![(0, Prefix { count: 2, ..Prefix::default() })]));

            let range = DotRange { node: 0, incarnation: 7, from: 0, to: 2, shown: 2 };
            holdings.note_received(1, &Carried { ranges: vec![(0, range)], ..Carried::default() }, SECOND);
            holdings.stores_only(1, |_| false, |_, _| stored);

            assert_eq!(holdings.kill(0, 2 * SECOND).undelivered, expected, "{stored} stored");
        }
    }

    #[test]
    fn the_changes_of_one_incarnation_prove_nothing_about_the_next() {
        let mut holdings = Holdings::new(&Settings { workload: Workload::Kv, nodes: 2, ..Settings::default() });
        holdings.start(0);
        holdings.start(1);

        // One process makes the changes 1 and 2 as incarnation 7, and then the changes 1 to 3 as incarnation 9.
        let mut first_row = Carried::default();
        for (op, (incarnation, seq)) in [(7, 1), (7, 2), (9, 1), (9, 2), (9, 3)].into_iter().enumerate() {
            let digest = |seq| Observed {
                incarnation: Some(incarnation),
                own_rows: vec![(incarnation, seq)],
                ..Observed::default()
            };
            holdings.note_sent(0, digest(seq - 1));

            let epoch = holdings.current_epoch(0).unwrap();
            holdings.epochs[epoch].changes.push(op);
            let count = holdings.epochs[epoch].changes.len();
            holdings.knows[0].insert(epoch, ProgressLog(vec![(0, Prefix { count, ..Prefix::default() })]));

            // The first row has a third change that no client has requested.
            let range = DotRange { node: 0, incarnation: 7, from: 0, to: 3, shown: 3 };
            first_row = holdings.note_sent(0, Observed { rows: Rows::Named(vec![range]), ..digest(seq) });
        }
        holdings.note_received(1, &first_row, SECOND);

        let death = holdings.kill(0, 2 * SECOND);
        assert_eq!([death.undelivered, death.unsent].concat(), [2, 3, 4]);
    }

    /// The operations of n0 in [`Pair`], by their index.
    const WRITE: usize = 0;
    const DELETION: usize = 1;
    const LATER_WRITE: usize = 2;

    /// The entries of these operations in a message.
    const VALUE: &str = r#"0, ["w", "k5", 1, 100]"#;
    const TOMBSTONE: &str = r#"0, [1], ["d", "k5", 200]"#;
    /// Both earlier dots are skipped, because n0 has purged the tombstone.
    const SKIP: &str = r#"0, ["!", 2, 2], [2], ["w", "k6", 1, 300]"#;

    /// Two nodes with disks. n0 writes k5, deletes it and writes k6, and n1 receives its messages.
    struct Pair {
        holdings: Holdings,
        /// The field `inc` of the messages, which shows the protocol.
        inc: &'static str,
    }

    impl Pair {
        fn new(inc: &'static str) -> Self {
            let settings = Settings { workload: Workload::Churn, nodes: 2, has_disks: true, ..Settings::default() };
            let mut pair = Self { holdings: Holdings::new(&settings), inc };
            pair.holdings.start(0);
            pair.holdings.start(1);

            pair.acknowledge(WRITE, Call::Write { key: 5, value: 1 }, 100);
            pair.acknowledge(DELETION, Call::Delete(5), 200);
            pair.acknowledge(LATER_WRITE, Call::Write { key: 6, value: 1 }, 300);
            pair
        }

        fn with_keyspace() -> Self {
            Self::new("[7, 2, 0]")
        }

        fn acknowledge(&mut self, index: usize, call: Call, stamp_us: u64) {
            let answer = Answer::Stamp(stamp_us);
            let outcome = Outcome::Ok { answer: answer.clone() };
            let op =
                Op { index, client: 0, node: 0, phase: Phase::Main, call, invoked_us: 0, completed_us: 0, outcome };
            self.holdings.note_acknowledged(&op, &answer, 0, 0);

            // The digest shows which dot the operation has.
            self.send(index + 1, "0");
        }

        fn send(&mut self, frontier: usize, chunk: &str) -> Carried {
            let body = format!(r#""inc": {}, "digest": {{"n0@7": {frontier}}}, "data": [["n0@7", {chunk}]]"#, self.inc);
            let line = format!(r#"{{"src": "n0", "dest": "n1", "body": {{"type": "gossip", {body}}}}}"#);
            self.holdings.note_sent(0, inspect_message(line.as_bytes(), false, false))
        }

        fn deliver(&mut self, chunk: &str, second: Micros) {
            let carried = self.send(3, chunk);
            self.holdings.note_writes(1, &carried);
            self.holdings.note_received(1, &carried, second * SECOND);
        }

        /// The operations that are lost if n1 learns of the last write, and n0 then stays dead.
        fn lost_with_author(mut self) -> Vec<usize> {
            self.deliver(SKIP, 20);
            let death = self.holdings.lose(0, 30 * SECOND);
            [death.unsent, death.undelivered].concat()
        }
    }

    #[test]
    fn a_deletion_dies_with_its_last_holder_if_the_others_have_the_value_and_only_a_skip() {
        let mut pair = Pair::with_keyspace();
        pair.deliver(VALUE, 1);
        pair.deliver(TOMBSTONE, 10);

        // n1 crashes before it has saved the tombstone.
        pair.holdings.kill(1, 10 * SECOND);

        assert_eq!(pair.lost_with_author(), [DELETION]);
    }

    #[test]
    fn a_tombstone_that_follows_its_skip_is_ignored() {
        let mut pair = Pair::with_keyspace();
        pair.deliver(VALUE, 1);

        pair.deliver(SKIP, 5);
        pair.deliver(TOMBSTONE, 10);

        assert_eq!(pair.lost_with_author(), [DELETION]);
    }

    #[test]
    fn a_tombstone_that_was_delivered_but_not_stored_does_not_count() {
        let mut pair = Pair::with_keyspace();
        pair.deliver(VALUE, 1);
        pair.deliver(TOMBSTONE, 10);

        // n1 has dropped the second message, which had waited during a suspension.
        pair.holdings.stores_only(1, |_| false, |_, _| 1);

        assert_eq!(pair.lost_with_author(), [DELETION]);
    }

    #[test]
    fn a_saved_tombstone_survives_its_author() {
        let mut pair = Pair::with_keyspace();
        pair.deliver(VALUE, 1);
        pair.deliver(TOMBSTONE, 10);

        let crash = pair.holdings.kill(1, 15 * SECOND);

        assert_eq!(crash.undelivered, [0; 0]);
        assert_eq!(pair.lost_with_author(), [0; 0]);
    }

    #[test]
    fn a_skip_is_enough_for_a_node_without_the_value() {
        let never_had_it = Pair::with_keyspace();
        let mut has_lost_it = Pair::with_keyspace();
        has_lost_it.deliver(VALUE, 1);
        has_lost_it.holdings.lose(1, 2 * SECOND);

        assert_eq!(never_had_it.lost_with_author(), [0; 0]);
        assert_eq!(has_lost_it.lost_with_author(), [0; 0]);
    }

    #[test]
    fn a_skip_excuses_no_deletion_in_the_plain_map() {
        let mut pair = Pair::new("7");
        pair.deliver(VALUE, 1);

        assert_eq!(pair.lost_with_author(), [0; 0]);
    }
}
