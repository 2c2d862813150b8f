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

use super::observe::{Rows, Seen, Stretch};

/// What a node has learned from others is durable after this time, if its disk is well.
const LAZY_US: Micros = SECOND;

/// The changes that a node makes from an empty memory until that memory is gone, disk included: its place in the list of
/// all lives.
type LifeId = usize;

/// What a message between nodes was seen to carry.
#[derive(Clone, Debug, Default)]
pub(super) struct Carried {
    /// Values that are followed.
    values: Vec<i64>,
    /// Stretches of changes, each with the life that made them.
    stretches: Vec<(LifeId, Stretch)>,
    /// If stretches cannot be seen: for each life how many of its acknowledged operations, from the first.
    counts: Vec<(LifeId, usize)>,
    is_level_1: bool,
}

impl Carried {
    /// The values that are followed.
    pub(super) fn values(&self) -> &[i64] {
        &self.values
    }

    /// The same with these values only, and with changes up to this number of each life of a node.
    pub(super) fn only(&self, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) -> Self {
        let mut carried = self.clone();
        carried.values.retain(|value| values(*value));
        carried.stretches.retain_mut(|(_, stretch)| {
            stretch.to = stretch.to.min(frontier(stretch.node, stretch.incarnation));
            stretch.shown = stretch.shown.min(stretch.to);
            stretch.to > stretch.from
        });
        carried
    }
}

/// Which changes of a life a node is known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Known {
    /// The number of changes from the first one without a gap, as the life numbers them. Changes beyond a gap do not
    /// count.
    seq: u64,
    /// The last of these changes that reached the node itself. Those after it were superseded by something that the
    /// node may not have.
    shown: u64,
    /// If the numbers cannot be seen: how many of the acknowledged operations, from the first.
    count: usize,
}

/// What a node knows of a life, and since when: the latest last. Without disks only the latest is kept. With them, all are
/// kept that may not be durable, and the last one that is.
#[derive(Clone, Debug, Default)]
struct Steps(Vec<(Micros, Known)>);

impl Steps {
    fn latest(&self) -> Known {
        self.0.last().map(|(_, known)| *known).unwrap_or_default()
    }

    fn set(&mut self, known: Known, since: Micros, lazy_us: Option<Micros>) {
        if known == self.latest() {
            return;
        }
        let Some(lazy_us) = lazy_us else {
            self.0.clear();
            return self.0.push((since, known));
        };
        self.0.push((since, known));
        let durable = self.0.partition_point(|(at, _)| at.saturating_add(lazy_us) <= since);
        self.0.drain(..durable.saturating_sub(1));
    }

    /// The memory is gone, and the disk has what was known by `until`.
    fn forget_after(&mut self, until: Micros) {
        let durable = self.0.partition_point(|(at, _)| *at <= until);
        let known = durable.checked_sub(1).map(|last| (0, self.0[last].1));
        self.0 = known.into_iter().collect();
    }
}

/// What was changed in one life.
#[derive(Clone, Debug, Default)]
struct Life {
    /// Its acknowledged operations that changed something, in order.
    changes: Vec<usize>,
    /// How many of these operations, from the first, some message has carried away.
    sent: usize,
    /// What the messages of this life have said: the number of its latest change, with the operations acknowledged by
    /// then.
    marks: Vec<(u64, usize)>,
}

impl Life {
    /// How many acknowledged operations are among the first `seq` changes, as far as the messages of the life have
    /// said.
    fn count(&self, seq: u64) -> usize {
        let after = self.marks.partition_point(|(mark, _)| *mark <= seq);
        after.checked_sub(1).map_or(0, |at| self.marks[at].1)
    }

    fn acknowledged_to(&self, known: Known) -> usize {
        known.count.max(self.count(known.shown))
    }
}

/// One value that was added.
#[derive(Clone, Debug)]
struct Watched {
    /// The operation that added it.
    op: usize,
    /// The node that was asked, until it loses its disk: afterwards it learns the value from others.
    by: Option<usize>,
    /// When each node first held it.
    at: Vec<Micros>,
    /// Since when each node holds it; 0 if it was durable at once, [`NEVER`] if it does not hold it.
    since: Vec<Micros>,
    sent: bool,
}

/// What all nodes hold.
#[derive(Debug)]
pub(super) struct Holdings {
    workload: Workload,
    /// Whether values are followed from node to node. If not, changes are counted by their numbers.
    follows: bool,
    /// If nodes have disks: how long it takes at most until what they learned is durable.
    lazy_us: Option<Micros>,
    watched: BTreeMap<i64, Watched>,
    lives: Vec<Life>,
    /// Lives by the name that a node gives them in its messages.
    named: HashMap<(usize, u64), LifeId>,
    /// The present life of each node, or the last one; `None` if the next process begins another one.
    life: Vec<Option<LifeId>>,
    /// For each node and each life that it has heard of: which of the changes the node is known to have.
    knows: Vec<HashMap<LifeId, Steps>>,
    /// When each node last lost something with a process; 0 for never.
    died_us: Vec<Micros>,
    /// Operations that only a node is known to have had that has left. Another one must have them, and nobody can see which.
    handed_over: Vec<usize>,
    /// Whether each node has switched to feature level 1, as far as messages show.
    is_level_1: Vec<bool>,
}

impl Holdings {
    pub(super) fn new(settings: &Settings) -> Self {
        let faults = &settings.faults;
        let troubled = faults.kinds.iter().any(|kind| kind.is_of_disk())
            || faults.schedule.iter().any(|event| matches!(event.what, Planned::Disk(..)));
        let lazy_us = if troubled { NEVER } else { LAZY_US + 2 * settings.disk_us };
        Self {
            workload: settings.workload,
            follows: settings.workload.data_type().follows_values(),
            lazy_us: settings.has_disks.then_some(lazy_us),
            watched: BTreeMap::new(),
            lives: Vec::new(),
            named: HashMap::new(),
            life: vec![None; settings.seats()],
            knows: vec![HashMap::new(); settings.seats()],
            died_us: vec![0; settings.seats()],
            handed_over: Vec::new(),
            is_level_1: vec![false; settings.seats()],
        }
    }

    /// Whether values are followed from node to node.
    pub(super) fn follows_values(&self) -> bool {
        self.follows
    }

    /// Whether clients add to a counter and subtract from it.
    pub(super) fn has_two_cells(&self) -> bool {
        self.workload == Workload::PnCounter
    }

    /// A process begins. At feature level 0 it continues the epoch of its predecessor if that had a disk.
    pub(super) fn start(&mut self, node: usize) {
        if self.life[node].is_none() || self.is_level_1.contains(&true) {
            self.life[node] = Some(self.lives.len());
            self.lives.push(Life::default());
        }
    }

    /// An operation that adds a value is invoked. From now on the value is followed.
    pub(super) fn watch(&mut self, value: i64, op: usize, by: usize) {
        if self.follows {
            let nodes = self.life.len();
            let unseen =
                || Watched { op, by: Some(by), at: vec![NEVER; nodes], since: vec![NEVER; nodes], sent: false };
            let watched = self.watched.entry(value).or_insert_with(unseen);
            // It was asked for before, perhaps of a node that was down: who takes it now is its author.
            if watched.at.iter().all(|at| *at == NEVER) {
                *watched = unseen();
            }
        }
    }

    /// A node reads what a message carries.
    pub(super) fn takes(&mut self, to: usize, carried: &Carried, now: Micros) {
        // A node at level 1 drops messages of level 0, and a message of level 1 makes its receiver switch.
        if self.is_level_1[to] && !carried.is_level_1 {
            return;
        }
        self.is_level_1[to] = carried.is_level_1;
        let knows = &mut self.knows[to];
        for (life, stretch) in &carried.stretches {
            let steps = knows.entry(*life).or_default();
            let known = steps.latest();
            if known.seq >= stretch.from {
                // A message that shows none of the changes says nothing of those before them.
                let shown = if stretch.shown > stretch.from { stretch.shown } else { 0 };
                let (seq, shown) = (known.seq.max(stretch.to), known.shown.max(shown));
                steps.set(Known { seq, shown, ..known }, now, self.lazy_us);
            }
        }
        for (life, count) in &carried.counts {
            let steps = knows.entry(*life).or_default();
            let known = steps.latest();
            steps.set(Known { count: known.count.max(*count), ..known }, now, self.lazy_us);
        }
        carried.values.iter().for_each(|value| self.holds(to, *value, now, now));
    }

    /// A message leaves a node.
    pub(super) fn sends(&mut self, from: usize, mut seen: Seen) -> Carried {
        self.is_level_1[from] = seen.is_level_1;
        seen.values.retain(|value| {
            let Some(watched) = self.watched.get_mut(value) else { return false };
            watched.sent = true;
            // What a node with a disk has made and shows is durable, whether it was acknowledged or not.
            if self.lazy_us.is_some() && watched.by == Some(from) {
                watched.since[from] = 0;
            }
            true
        });
        let mut carried = Carried { values: seen.values, is_level_1: seen.is_level_1, ..Carried::default() };
        let Some(life) = self.life[from] else { return carried };
        self.name(from, life, seen.incarnation, &seen.own_rows);
        if self.follows {
            return carried;
        }
        match seen.rows {
            Rows::Unknown => {
                let counts = self.knows[from].iter().map(|(life, steps)| (*life, steps.latest().count));
                carried.counts = counts.collect();
            }
            Rows::Named(rows) => {
                let known = rows.iter().filter_map(|row| Some((*self.named.get(&(row.node, row.incarnation))?, *row)));
                carried.stretches = known.collect();
            }
        }
        for (life, count) in &carried.counts {
            self.lives[*life].sent = self.lives[*life].sent.max(*count);
        }
        for (life, stretch) in &carried.stretches {
            let life = &mut self.lives[*life];
            life.sent = life.sent.max(life.count(stretch.shown));
        }
        carried
    }

    /// Notes what a message says of the life of its sender: its name, and the number of its latest change. With a disk, the
    /// name is older than the session. It is the newest one that no earlier life has.
    fn name(&mut self, from: usize, life: LifeId, session: Option<u64>, own_rows: &[(u64, u64)]) {
        if let Some(session) = session {
            self.named.insert((from, session), life);
        }
        let is_own = |(name, _): &&(u64, u64)| self.named.get(&(from, *name)).is_none_or(|other| *other == life);
        let Some((name, seq)) = own_rows.iter().filter(is_own).max() else { return };
        self.named.insert((from, *name), life);
        let own = &mut self.lives[life];
        if own.marks.last().is_none_or(|(last, _)| last < seq) {
            own.marks.push((*seq, own.changes.len()));
        }
    }

    /// Notes what an acknowledgement tells about the values and changes that a node holds.
    pub(super) fn acknowledged(&mut self, op: &Op, answer: &Answer, known: usize, now: Micros) {
        if let Call::Add(value) = op.call {
            self.holds(op.node, value, now, 0);
        }
        if self.workload.data_type().effect(&op.call) == Effect::Changes
            && let Some(own) = self.life[op.node]
        {
            let life = &mut self.lives[own];
            life.changes.push(op.index);
            let steps = self.knows[op.node].entry(own).or_default();
            steps.0 = vec![(0, Known { count: life.changes.len(), ..steps.latest() })];
        }
        if let Answer::Elements(values) = answer {
            let news = values.with(|values| values[known.min(values.len())..].to_vec());
            news.into_iter().for_each(|value| self.holds(op.node, value, now, now));
        }
    }

    fn holds(&mut self, node: usize, value: i64, now: Micros, since: Micros) {
        if let Some(watched) = self.watched.get_mut(&value) {
            let since = if self.lazy_us.is_some() && watched.by == Some(node) { 0 } else { since };
            watched.at[node] = watched.at[node].min(now);
            watched.since[node] = watched.since[node].min(since);
        }
    }

    /// A node was seen to have only these values, and of each life of a node the changes up to this number.
    pub(super) fn has_only(&mut self, node: usize, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) {
        for (value, watched) in &mut self.watched {
            if watched.at[node] != NEVER && !values(*value) {
                (watched.at[node], watched.since[node]) = (NEVER, NEVER);
            }
        }
        let known = self.named.iter().filter(|((maker, life), _)| *maker == node || frontier(*maker, *life) > 0);
        let known: BTreeSet<LifeId> = known.map(|(_, life)| *life).collect();
        let own = self.life[node];
        self.knows[node].retain(|life, _| known.contains(life) || Some(*life) == own);
    }

    /// A process was stopped, and goes on: meanwhile nothing became durable.
    pub(super) fn stood(&mut self, node: usize, since: Micros, now: Micros) {
        let Some(lazy_us) = self.lazy_us else { return };
        let delay = |at: &mut Micros| {
            if *at != 0 && *at != NEVER && at.saturating_add(lazy_us) > since {
                *at += now - since;
            }
        };
        self.watched.values_mut().for_each(|watched| delay(&mut watched.since[node]));
        self.knows[node].values_mut().flat_map(|steps| &mut steps.0).for_each(|(at, _)| delay(at));
    }

    /// The memory of a node: it lasts as long as its process, or as its disk if there is one.
    pub(super) fn memory(&self, node: usize) -> Option<usize> {
        self.life[node]
    }

    /// When something was last lost with a process; 0 for never.
    pub(super) fn last_death_us(&self) -> Micros {
        self.died_us.iter().copied().max().unwrap_or(0)
    }

    /// A process is gone. The death names all operations that nothing is known to hold any more, whichever node had
    /// acknowledged them.
    pub(super) fn kill(&mut self, node: usize, now: Micros) -> Death {
        match self.lazy_us {
            // What the node learned lately may not be on its disk.
            Some(lazy_us) => {
                self.died_us[node] = now;
                self.forget_after(node, now.saturating_sub(lazy_us), now)
            }
            None => self.lose(node, now),
        }
    }

    /// The memory of a node is gone, and its disk, if it had one.
    pub(super) fn lose(&mut self, node: usize, now: Micros) -> Death {
        self.died_us[node] = now;
        let mut death = self.forget_all(node, now);
        death.undelivered.append(&mut self.handed_over);
        death.undelivered.sort_unstable();
        death
    }

    /// A node ends that was asked to leave at `since`. It had to hand over all that it held. So only what it may have handed to a node that
    /// died since then is excused.
    pub(super) fn leave(&mut self, node: usize, since: Micros, now: Micros) -> Death {
        let mut death = self.forget_all(node, now);
        let has_died = |other: usize| other != node && self.died_us[other] >= since && self.died_us[other] > 0;
        let has_any_died = (0..self.died_us.len()).any(has_died);
        let taken: BTreeSet<usize> = self
            .watched
            .values()
            .filter(|watched| watched.at.iter().enumerate().any(|(other, at)| *at != NEVER && has_died(other)))
            .map(|watched| watched.op)
            .collect();
        let follows = self.follows;
        let is_excused = |op: &usize| if follows { taken.contains(op) } else { has_any_died };
        let lost = death.unsent.iter().chain(&death.undelivered).copied();
        let handed_over: Vec<usize> = lost.filter(|op| !follows && !is_excused(op)).collect();
        death.unsent.retain(is_excused);
        death.undelivered.retain(is_excused);
        self.handed_over.extend(handed_over);
        death
    }

    fn forget_all(&mut self, node: usize, now: Micros) -> Death {
        self.life[node] = None;
        self.is_level_1[node] = false;
        let mut death = self.forget(node, now, |_| false, |steps| *steps = Steps::default());
        self.knows[node].clear();
        self.watched.values_mut().for_each(|watched| watched.by = watched.by.filter(|by| *by != node));
        death.node = node;
        death
    }

    fn forget_after(&mut self, node: usize, until: Micros, now: Micros) -> Death {
        self.forget(node, now, |since| since <= until, |steps| steps.forget_after(until))
    }

    /// A node forgets all values but those that it has held since a time that `keeps` accepts, and what `cut` takes from its
    /// knowledge.
    fn forget(&mut self, node: usize, now: Micros, keeps: impl Fn(Micros) -> bool, cut: impl Fn(&mut Steps)) -> Death {
        let mut death = Death { at_us: now, node, ..Death::default() };
        for watched in self.watched.values_mut().filter(|watched| watched.since[node] != NEVER) {
            let kept = keeps(watched.since[node]);
            watched.since[node] = if kept { 0 } else { NEVER };
            if !kept && watched.since.iter().all(|since| *since == NEVER) {
                let list = if watched.sent { &mut death.undelivered } else { &mut death.unsent };
                list.push(watched.op);
            }
        }
        let lives: Vec<LifeId> = self.knows[node].keys().copied().collect();
        for at in lives {
            let Some(steps) = self.knows[node].get_mut(&at) else { continue };
            let before = steps.latest();
            cut(steps);
            if !self.follows && before != steps.latest() {
                self.lose_changes(at, before, &mut death);
            }
        }
        death.unsent.sort_unstable();
        death.undelivered.sort_unstable();
        death
    }

    /// A node knew this of a life, and does no longer: which changes does no node know any more?
    fn lose_changes(&self, at: LifeId, known: Known, death: &mut Death) {
        let life = &self.lives[at];
        let (before, mut left) = (life.acknowledged_to(known), 0);
        for steps in self.knows.iter().filter_map(|knows| knows.get(&at)) {
            left = left.max(life.acknowledged_to(steps.latest()));
            if left >= before {
                return;
            }
        }
        for (place, op) in life.changes.iter().enumerate().take(before).skip(left) {
            let list = if place < life.sent { &mut death.undelivered } else { &mut death.unsent };
            list.push(*op);
        }
    }

    /// When each value was first held by each node.
    pub(super) fn take_arrivals(&mut self) -> BTreeMap<i64, Vec<Micros>> {
        std::mem::take(&mut self.watched).into_iter().map(|(value, watched)| (value, watched.at)).collect()
    }
}
