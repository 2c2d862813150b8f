//! A search state (nodes, messages in flight, remaining faults and writes) and its transitions.
//!
//! States share nodes and messages, because a step changes at most one node. Node steps are cached
//! ([`super::snapshot`]). Each node has its own clock; see [`super::Clocks`].

use std::rc::Rc;

use rumormill_core::causality::Sum;
use rumormill_core::data_type::Application;

use super::contents::{Contents, Kind, Write};
use super::disk::Disk;
use super::limit::Fate;
use super::observe::OwnChanges;
use super::packet::{NUMBER, Packet};
use super::recipe::Recipe;
use super::sets::NodeSet;
use super::snapshot::{self, Held, Input, Snapshot, StepCache};
use super::step::{Parcel, Step};
use super::violation::Violation;
use super::{NODES_MAX, hash};

mod choices;
mod judge;
mod limits;

use limits::Source;

/// A node's first incarnation number, and the gap to the next. The gap leaves space for lower numbers.
const INCARNATION_STEP: u64 = 10;
/// The numbers that clients write at one node lie within a range of this length.
const NUMBERS: u64 = 1_000;

#[derive(Clone)]
struct EndedIncarnation {
    node: usize,
    incarnation: u64,
    history: u128,
    held: Option<Rc<Held>>,
}

/// The parts of a node before a step that are compared with those after it.
struct Before {
    past: EndedIncarnation,
    sum: Sum,
    contents: Rc<Contents>,
    watermark_us: u64,
}

/// A message in flight.
#[derive(Clone)]
struct Flight {
    packet: Rc<Packet>,
    /// Its sequence number on its link.
    number: u32,
    /// Whether the process that sent it has since crashed or died.
    is_from_dead_process: bool,
}

impl Flight {
    fn parcel(&self) -> Parcel {
        Parcel { from: self.packet.from, to: self.packet.to, number: self.number }
    }
}

/// Faults and writes that may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Left {
    pub(super) writes: [u8; Kind::ALL.len()],
    pub(super) losses: u8,
    pub(super) duplicates: u8,
    pub(super) crashes: u8,
    pub(super) crashes_behind: u8,
    pub(super) crashes_disk: u8,
    pub(super) deaths: u8,
    pub(super) cuts: u8,
    pub(super) joins: u8,
    pub(super) leaves: u8,
    pub(super) removals: u8,
}

impl Left {
    /// More faults and writes than any trail uses.
    pub(super) const UNLIMITED: Self = Self {
        writes: [u8::MAX; Kind::ALL.len()],
        losses: u8::MAX,
        duplicates: u8::MAX,
        crashes: u8::MAX,
        crashes_behind: INCARNATION_STEP as u8 - 1,
        crashes_disk: u8::MAX,
        deaths: u8::MAX,
        cuts: u8::MAX,
        joins: u8::MAX,
        leaves: u8::MAX,
        removals: u8::MAX,
    };

    /// Packs all counts into one integer.
    fn word(&self) -> u128 {
        let Self { writes, losses, duplicates, crashes, crashes_behind, crashes_disk, deaths, cuts, .. } = *self;
        let Self { joins, leaves, removals, .. } = *self;
        let faults = [losses, duplicates, crashes, crashes_behind, crashes_disk, deaths, cuts, joins, leaves, removals];
        writes.into_iter().chain(faults).fold(0, |all, left| all << 8 | u128::from(left))
    }
}

/// A state.
pub(super) struct World<S: Application> {
    snapshots: Vec<Rc<Snapshot<S>>>,
    /// The messages in flight, the oldest first.
    net: Vec<Flight>,
    clocks: [u64; NODES_MAX],
    /// See [`Recipe::in_order`].
    in_order: bool,
    /// The dead nodes.
    dead: NodeSet,
    /// The isolated nodes.
    cut: NodeSet,
    /// The nodes whose removal a client has requested.
    removed: NodeSet,
    /// The nodes that were asked to leave, and those of them whose handover a crash may have left incomplete.
    leaving: NodeSet,
    orphaned: NodeSet,
    pub(super) left: Left,
    /// Messages sent so far, by sender and receiver.
    sent: [[u32; NODES_MAX]; NODES_MAX],
    /// The highest incarnation each node was started with.
    incarnations: [u64; NODES_MAX],
    /// The number of writes that clients have requested from each node.
    written: [u64; NODES_MAX],
    writes: Rc<Vec<Write>>,
    past: Rc<Vec<EndedIncarnation>>,
}

impl<S: Application> Clone for World<S> {
    fn clone(&self) -> Self {
        Self {
            snapshots: self.snapshots.clone(),
            net: self.net.clone(),
            writes: Rc::clone(&self.writes),
            past: Rc::clone(&self.past),
            ..*self
        }
    }
}

impl<S: Application> World<S> {
    /// The state in which all nodes have just started.
    pub(super) fn start(recipe: &Recipe, left: Left, cache: &mut StepCache<S>) -> Result<Self, Violation> {
        let mut world = Self {
            snapshots: Vec::new(),
            net: Vec::new(),
            clocks: [0; NODES_MAX],
            in_order: recipe.in_order,
            dead: NodeSet::EMPTY,
            cut: NodeSet::EMPTY,
            removed: NodeSet::EMPTY,
            leaving: NodeSet::EMPTY,
            orphaned: NodeSet::EMPTY,
            left,
            sent: [[0; NODES_MAX]; NODES_MAX],
            incarnations: [INCARNATION_STEP; NODES_MAX],
            written: [0; NODES_MAX],
            writes: Rc::default(),
            past: Rc::default(),
        };
        for at in 0..recipe.nodes {
            world.start_node(at, INCARNATION_STEP, Disk::default(), recipe, cache)?;
        }

        // Persist the first incarnations now, so that the search does not spend steps on them.
        loop {
            let Some(at) = world.writing().next() else { break };
            world.apply_and_check(usize::from(at), &Input::Durable, recipe, cache)?;
        }
        Ok(world)
    }

    /// A hash of everything that determines the future: nodes, clocks, messages, remaining faults and writes, and ended
    /// incarnations.
    pub(super) fn key(&self) -> u128 {
        let left = self.left.word() << 8 | u128::from(self.cut.bits());
        let hash = hash::word(hash::word(self.fair_key(), left as u64), (left >> 64) as u64);
        let past = self.past.iter().map(|past| hash::part(past.history, 100 + past.node as u64));
        past.fold(hash, u128::wrapping_add)
    }

    /// Like [`World::key`], without the parts that are irrelevant once the faults have ended.
    pub(super) fn fair_key(&self) -> u128 {
        let nodes = self.snapshots.iter().zip(self.clocks).enumerate();
        let kind = |at: usize| at as u64 + if self.is_dead(at) { 50 } else { 0 };
        let nodes = nodes.map(|(at, (snapshot, clock))| hash::part(hash::word(snapshot.history, clock), kind(at)));

        let place = |at: usize| if self.in_order { at as u64 } else { 0 };
        let packets = self.net.iter().enumerate().map(|(at, flight)| hash::part(flight.packet.hash, 200 + place(at)));

        let departures = [self.removed, self.leaving, self.orphaned].map(NodeSet::bits);
        let departures = departures.into_iter().fold(0, |all, bits| all << 8 | u128::from(bits));
        nodes.chain(packets).chain([self.fates_key()]).fold(hash::part(departures, 99), u128::wrapping_add)
    }

    /// Sends a membership request to a node.
    fn request_membership_change(
        &mut self,
        step: Step,
        recipe: &Recipe,
        cache: &mut StepCache<S>,
    ) -> Result<bool, Violation> {
        let (at, left, body) = match step {
            Step::Join(at, who) => (at, &mut self.left.joins, format!("\"type\":\"join\",\"node_id\":\"n{who}\"")),
            Step::Leave(at) => (at, &mut self.left.leaves, "\"type\":\"leave\"".to_owned()),
            Step::Remove(at, who) => {
                (at, &mut self.left.removals, format!("\"type\":\"remove\",\"node_id\":\"n{who}\""))
            }
            _ => return Ok(false),
        };
        let Some(fewer) = left.checked_sub(1) else { return Ok(false) };
        let exists = |node: u8| usize::from(node) < self.snapshots.len();
        let names_missing_node = matches!(step, Step::Join(_, who) | Step::Remove(_, who) if !exists(who));
        if !exists(at) || self.dead.contains(at) || names_missing_node {
            return Ok(false);
        }

        *left = fewer;
        match step {
            Step::Remove(_, who) => self.removed.insert(who),
            Step::Leave(at) => self.note_leave(at),
            _ => {}
        }

        let line = format!("{{\"src\":\"c1\",\"dest\":\"n{at}\",\"body\":{{{body},\"msg_id\":1}}}}");
        self.apply_and_check(usize::from(at), &Input::Line(line.as_bytes()), recipe, cache)?;
        Ok(true)
    }

    fn note_leave(&mut self, at: u8) {
        self.leaving.insert(at);

        // A member that has restarted can confirm the handover without the writes of its earlier process, which are still
        // in flight. The manual warns of such restarts. The writes of a member that stays down must be handed over.
        let is_from_restarted_node = |flight: &Flight| flight.is_from_dead_process && self.is_alive(flight.packet.from);
        if self.net.iter().any(|flight| flight.packet.to == at && is_from_restarted_node(flight)) {
            self.orphaned.insert(at);
        }
    }

    /// Takes a step. Returns false, changing nothing, if the step is impossible in this state.
    ///
    /// # Errors
    /// The invariant that a node violated.
    pub(super) fn take(&mut self, step: Step, recipe: &Recipe, cache: &mut StepCache<S>) -> Result<bool, Violation> {
        match step {
            Step::Deliver(parcel) => {
                let Some(at) = self.find(parcel) else { return Ok(false) };
                let flight = self.net.remove(at);
                self.receive(usize::from(parcel.to), Source::Message(&flight), recipe, cache)?;
            }
            Step::Repeat(parcel) => {
                let (parcel, listener) = parcel.split();
                let is_possible = self.left.duplicates > 0 && listener.is_none_or(|at| self.may_overhear(at, parcel));
                if !is_possible {
                    return Ok(false);
                }

                let Some(at) = self.find(parcel) else { return Ok(false) };
                self.left.duplicates -= 1;
                let flight = self.net[at].clone();
                self.receive(usize::from(listener.unwrap_or(parcel.to)), Source::Message(&flight), recipe, cache)?;
            }
            Step::Lose(_) if self.left.losses == 0 => return Ok(false),
            Step::Lose(parcel) => {
                let Some(at) = self.find(parcel) else { return Ok(false) };
                self.left.losses -= 1;
                self.net.remove(at);
            }
            Step::Fire(at) => {
                let at = usize::from(at);
                let Some(due) = self.due(at) else { return Ok(false) };
                self.clocks[at] = self.clocks[at].max(due);
                self.apply_and_check(at, &Input::Timer, recipe, cache)?;
            }
            Step::Wait => {
                let Some((at, wait_us)) = self.next_due() else { return Ok(false) };
                for clock in &mut self.clocks {
                    *clock += wait_us;
                }
                self.apply_and_check(at, &Input::Timer, recipe, cache)?;
            }
            Step::Write(kind, at) => {
                if !self.is_alive(at) || self.left.writes[kind as usize] == 0 {
                    return Ok(false);
                }
                self.left.writes[kind as usize] -= 1;
                self.write(kind, usize::from(at), recipe, cache)?;
            }
            Step::Persist(at) => {
                if !self.writing().any(|other| other == at) {
                    return Ok(false);
                }
                self.receive(usize::from(at), Source::OwnDisk, recipe, cache)?;
            }
            Step::Crash(at) | Step::CrashWritten(at) | Step::CrashDisk(at) | Step::CrashBehind(at) => {
                return self.crash(step, usize::from(at), recipe, cache);
            }
            Step::Kill(_) | Step::Cut(_) | Step::Heal(_) => return Ok(self.kill_or_partition(step)),
            Step::Join(..) | Step::Leave(_) | Step::Remove(..) => {
                return self.request_membership_change(step, recipe, cache);
            }
        }
        Ok(true)
    }

    /// Crashes a node and restarts it with a higher or lower incarnation number.
    fn crash(&mut self, step: Step, at: usize, recipe: &Recipe, cache: &mut StepCache<S>) -> Result<bool, Violation> {
        let Some(snapshot) = self.snapshots.get(at) else { return Ok(false) };
        if self.is_dead(at) {
            return Ok(false);
        }

        let is_behind = matches!(step, Step::CrashBehind(_));
        let loses_disk = matches!(step, Step::CrashDisk(_));
        let left = if is_behind {
            &mut self.left.crashes_behind
        } else if loses_disk {
            &mut self.left.crashes_disk
        } else {
            &mut self.left.crashes
        };
        let Some(fewer) = left.checked_sub(1) else { return Ok(false) };

        let incarnation = if is_behind {
            // An earlier crash of this kind may have used the number already.
            let taken = |incarnation| self.past.iter().any(|past| past.node == at && past.incarnation == incarnation);
            let Some(incarnation) = (1..snapshot.incarnation).rev().find(|incarnation| !taken(*incarnation)) else {
                return Ok(false);
            };
            incarnation
        } else {
            let newest = self.incarnations[at].max(snapshot.incarnation);
            newest - newest % INCARNATION_STEP + INCARNATION_STEP
        };

        let mut disk = if loses_disk { Disk::default() } else { snapshot.disk.clone() };
        if matches!(step, Step::CrashWritten(_)) {
            if !disk.is_writing() {
                return Ok(false);
            }
            disk.finish();
        }

        // The step is possible, so the state may change from here on.
        *left = fewer;
        self.orphaned = self.orphaned.union(self.leaving);
        let before = self.before(at);
        self.close_incarnation(before.past.clone());
        self.note_process_exit(at);
        self.start_node(at, incarnation, disk.after_crash(), recipe, cache)?;
        self.note_lost_deletions(at, &before);
        self.note_recovered_value(at);
        if recipe.configs[at].durable && !loses_disk {
            self.check_kept(at, &before)?;
        }
        Ok(true)
    }

    /// Marks the messages in flight from a process that has crashed or died.
    fn note_process_exit(&mut self, at: usize) {
        for flight in self.net.iter_mut().filter(|flight| usize::from(flight.packet.from) == at) {
            flight.is_from_dead_process = true;
        }
    }

    /// Drops the changes that never reached the node's disk. Their sequence numbers are reused.
    fn drop_undurable(&mut self, at: usize) {
        let OwnChanges { epoch, last_seq } = self.snapshots[at].own;
        let is_made = |write: &Write| !write.is_in_row(at, epoch) || write.seq <= last_seq;
        if !self.writes.iter().all(is_made) {
            Rc::make_mut(&mut self.writes).retain(is_made);
        }
    }

    /// Takes a step that kills, isolates or reconnects a node.
    fn kill_or_partition(&mut self, step: Step) -> bool {
        match step {
            Step::Kill(at) if self.is_alive(at) && self.left.deaths > 0 => {
                self.left.deaths -= 1;
                self.dead.insert(at);
                self.note_process_exit(usize::from(at));
                self.orphaned = self.orphaned.union(self.leaving);
                self.net.retain(|flight| flight.packet.to != at);
            }
            Step::Cut(at) if self.is_alive(at) && !self.cut.contains(at) && self.left.cuts > 0 => {
                self.left.cuts -= 1;
                self.cut.insert(at);
                self.net.retain(|flight| flight.packet.to != at && flight.packet.from != at);
            }
            Step::Heal(at) if self.is_alive(at) && self.cut.contains(at) => self.cut.remove(at),
            _ => return false,
        }
        true
    }

    /// Heals all partitions.
    pub(super) fn heal(&mut self) {
        self.cut = NodeSet::EMPTY;
    }

    /// Whether the node exists and is not dead.
    fn is_alive(&self, at: u8) -> bool {
        usize::from(at) < self.snapshots.len() && !self.is_dead(usize::from(at))
    }

    fn may_overhear(&self, at: u8, parcel: Parcel) -> bool {
        self.is_alive(at) && !self.cut.contains(at) && at != parcel.from && at != parcel.to
    }

    fn is_dead(&self, at: usize) -> bool {
        self.dead.contains(at)
    }

    /// The time on the most advanced clock, in microseconds.
    pub(super) fn latest_clock(&self) -> u64 {
        self.clocks.into_iter().max().unwrap_or(0)
    }

    /// The index of this message among those in flight.
    fn find(&self, parcel: Parcel) -> Option<usize> {
        self.net.iter().position(|flight| flight.parcel() == parcel)
    }

    /// A node's next timer deadline, on its own clock.
    fn due(&self, at: usize) -> Option<u64> {
        let snapshot = self.snapshots.get(at)?;
        if self.is_dead(at) { None } else { snapshot.due_us }
    }

    /// The node whose timer is due first, and the microseconds until then. The result is at least 1, or time would
    /// never advance.
    fn next_due(&self) -> Option<(usize, u64)> {
        let due = |at: usize| Some((at, self.due(at)?.saturating_sub(self.clocks[at]).max(1)));
        (0..self.snapshots.len()).filter_map(due).min_by_key(|(_, wait_us)| *wait_us)
    }

    /// Starts a node, for the first time or after a crash.
    fn start_node(
        &mut self,
        at: usize,
        incarnation: u64,
        disk: Disk,
        recipe: &Recipe,
        cache: &mut StepCache<S>,
    ) -> Result<(), Violation> {
        self.incarnations[at] = self.incarnations[at].max(incarnation);
        let initial = if at < recipe.members { (0..recipe.members).collect() } else { NodeSet::EMPTY.with(at) };
        let members = match self.snapshots.get(at) {
            // A node without a disk restarts with the list of its previous members.
            Some(previous) if !recipe.configs[at].durable => previous.members.with(at),
            Some(_) | None => initial,
        };

        let done = snapshot::boot(recipe, at, incarnation, self.clocks[at], disk, members, cache);
        match self.snapshots.get_mut(at) {
            Some(snapshot) => *snapshot = Rc::clone(&done.snapshot),
            None => self.snapshots.push(Rc::clone(&done.snapshot)),
        }

        self.drop_undurable(at);
        self.send(at, &done.output.packets);
        done.output.rejected.clone().map_or(Ok(()), Err)
    }

    fn before(&self, at: usize) -> Before {
        let snapshot = &self.snapshots[at];
        Before {
            past: EndedIncarnation {
                node: at,
                incarnation: snapshot.incarnation,
                history: snapshot.history,
                held: snapshot.held.clone(),
            },
            sum: snapshot.sum,
            contents: Rc::clone(&snapshot.contents),
            watermark_us: snapshot.watermark_us,
        }
    }

    fn close_incarnation(&mut self, past: EndedIncarnation) {
        Rc::make_mut(&mut self.past).push(past);
    }

    fn write(&mut self, kind: Kind, at: usize, recipe: &Recipe, cache: &mut StepCache<S>) -> Result<(), Violation> {
        let earlier = self.written[at];
        self.written[at] += 1;
        let number = NUMBER + NUMBERS * at as u64 + 1 + earlier;
        let body = kind.request(number);
        let line = format!("{{\"src\":\"c1\",\"dest\":\"n{at}\",\"body\":{{{body},\"msg_id\":{}}}}}", 10 + earlier);

        let snapshot = &self.snapshots[at];
        let epoch = snapshot.own.epoch;
        let seq = snapshot.own.last_seq + 1;
        let number = number + snapshot.contents.counted_before(kind, at, epoch, &self.writes);

        let before = self.before(at);
        let refused = self.apply(at, &before, &Input::Line(&line.into_bytes()), cache)?;
        if !refused {
            if self.writes.iter().any(|other| other.is_in_row(at, epoch) && other.seq == seq) {
                return Err(Violation::DotTwice { node: at, life: epoch, seq });
            }
            let stamp_us = kind.stamp_us(self.snapshots[at].clock_us);
            if kind == Kind::Delete {
                self.note_deletion(at, stamp_us, &before);
            }
            let write = Write { kind, node: at, epoch, seq, number, stamp_us, fate: Fate::default() };
            Rc::make_mut(&mut self.writes).push(write);
        }

        self.check_step(at, &before, recipe)
    }

    /// Hands a node a message or the news of a durable batch. A node overhears a message to another one.
    fn receive(
        &mut self,
        at: usize,
        source: Source<'_>,
        recipe: &Recipe,
        cache: &mut StepCache<S>,
    ) -> Result<(), Violation> {
        let input = match source {
            Source::Message(flight) if usize::from(flight.packet.to) == at => Input::Packet(&flight.packet),
            Source::Message(flight) => Input::Overheard(&flight.packet),
            Source::OwnDisk => Input::Durable,
        };

        let before = self.before(at);
        self.apply(at, &before, &input, cache)?;
        self.note_skips(at, source, &before);
        self.note_arrival(at, source, &before);
        self.note_staged_values(at);
        self.check_step(at, &before, recipe)
    }

    fn apply_and_check(
        &mut self,
        at: usize,
        input: &Input<'_>,
        recipe: &Recipe,
        cache: &mut StepCache<S>,
    ) -> Result<(), Violation> {
        let before = self.before(at);
        self.apply(at, &before, input, cache)?;
        self.check_step(at, &before, recipe)
    }

    /// Delivers an input to a node and sends its output. Returns true if it replied with an error.
    fn apply(
        &mut self,
        at: usize,
        before: &Before,
        input: &Input<'_>,
        cache: &mut StepCache<S>,
    ) -> Result<bool, Violation> {
        let output;
        let done;
        let output = if cache.in_place {
            output = Snapshot::apply_in_place(&mut self.snapshots[at], at, input, self.clocks[at], cache);
            &output
        } else {
            done = self.snapshots[at].apply(at, input, self.clocks[at], cache);
            self.snapshots[at] = Rc::clone(&done.snapshot);
            &done.output
        };

        if self.snapshots[at].incarnation != before.past.incarnation {
            self.close_incarnation(before.past.clone());
        }
        self.drop_undurable(at);
        self.send(at, &output.packets);
        match &output.rejected {
            Some(violation) => Err(violation.clone()),
            None => Ok(output.refused),
        }
    }

    fn send(&mut self, at: usize, packets: &[Rc<Packet>]) {
        for packet in packets {
            let number = &mut self.sent[at][usize::from(packet.to)];
            *number += 1;
            let is_lost = self.dead.union(self.cut).contains(packet.to) || self.cut.contains(at);
            if !is_lost {
                self.net.push(Flight { packet: Rc::clone(packet), number: *number, is_from_dead_process: false });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rumormill_core::storage::Storage as _;

    use super::super::{Few, Options, Reach};
    use super::*;

    /// The key of the state after two nodes have written and gossiped, in this order.
    fn key_after(order: [u8; 2], reach: Reach) -> u128 {
        let options = Options { reach, ..Options::default() };
        let recipe = Recipe::new(&options, Few::LIMITS).unwrap();
        let mut cache = StepCache::default();
        let mut world = World::<Few>::start(&recipe, Left::UNLIMITED, &mut cache).unwrap();

        for at in order {
            for step in [Step::Write(Kind::Set, at), Step::Fire(at)] {
                assert!(world.take(step, &recipe, &mut cache).unwrap());
            }
        }

        let from = |flight: &Flight| flight.packet.from;
        assert_eq!(world.net.first().map(from), Some(order[0]));
        assert_eq!(world.net.last().map(from), Some(order[1]));
        world.key()
    }

    /// The oldest message determines the fair step, so states with the same messages in a different order must not be
    /// merged.
    #[test]
    fn message_order_matters_only_with_detours() {
        assert_eq!(key_after([0, 1], Reach::Depth(6)), key_after([1, 0], Reach::Depth(6)));
        assert_ne!(key_after([0, 1], Reach::Detours(2)), key_after([1, 0], Reach::Detours(2)));
    }
}
