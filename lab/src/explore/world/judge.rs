//! The invariants that are checked after each step and at the end.

use rumormill_core::data_type::Application;
use std::rc::Rc;

use super::super::contents::Contents;
use super::super::recipe::Recipe;
use super::super::sets::WriteSet;
use super::super::snapshot::{self, Snapshot};
use super::super::violation::Violation;
use super::{Before, Flight, World, Write};

impl<S: Application> World<S> {
    /// Whether no message is in flight and no timer is armed, so that only a client can cause further steps.
    fn is_silent(&self) -> bool {
        self.net.is_empty() && self.next_due().is_none()
    }

    /// The writes that must not be lost: those that a node stores or a message carries. Writes that only a
    /// removed node stores may be lost.
    pub(in crate::explore) fn surviving(&self) -> WriteSet {
        let carries = |flight: &Flight| self.writes_where(|write| flight.packet.numbers.contains(&write.number));
        let is_member = |at: usize| !self.removed.union(self.orphaned).contains(at);
        let held =
            self.live_nodes().filter(|(at, _)| is_member(*at)).map(|(_, snapshot)| self.held_by(&snapshot.contents));
        let ends = |flight: &&Flight| [flight.packet.from, flight.packet.to].map(usize::from);
        let flights = self.net.iter().filter(|flight| ends(flight).into_iter().all(is_member));
        held.chain(flights.map(carries)).fold(WriteSet::EMPTY, WriteSet::union)
    }

    pub(super) fn live_nodes(&self) -> impl Iterator<Item = (usize, &Rc<Snapshot<S>>)> + Clone {
        self.snapshots.iter().enumerate().filter(|(at, _)| !self.is_dead(*at))
    }

    /// The members of a node's cluster that must converge. Removed nodes are excluded even if they do not know of their
    /// removal yet.
    fn cluster_of(&self, at: usize, recipe: &Recipe) -> impl Iterator<Item = (usize, &Rc<Snapshot<S>>)> + Clone {
        let members = self.snapshots[at].members.difference(self.removed).with(at);
        self.live_nodes().filter(move |(other, _)| !recipe.is_small(*other) && members.contains(*other))
    }

    /// The largest cluster. Any others consist of nodes that left, were removed or never joined.
    fn largest_cluster(&self, recipe: &Recipe) -> impl Iterator<Item = (usize, &Rc<Snapshot<S>>)> + Clone {
        let size = |at: &usize| self.cluster_of(*at, recipe).count();
        let nodes = (0..self.snapshots.len()).rev().filter(|at| !self.dead.union(self.removed).contains(*at));
        nodes.max_by_key(size).into_iter().flat_map(|at| self.cluster_of(at, recipe))
    }

    /// Whether a member is dead or has the small capacities. If so, no node is ever settled or silent.
    fn is_open_ended(&self, recipe: &Recipe) -> bool {
        let has_dead_member = || self.live_nodes().any(|(_, snapshot)| snapshot.members.intersects(self.dead));
        !recipe.small.is_empty() || has_dead_member()
    }

    /// Whether the members of each cluster have the same state and member list.
    fn are_same(&self, recipe: &Recipe) -> bool {
        let is_same = |one: &Snapshot<S>, other: &Snapshot<S>| {
            one.sum == other.sum && one.members == other.members && one.contents == other.contents
        };
        let mut counted = self.live_nodes().filter(|(at, _)| !self.removed.contains(*at) && !recipe.is_small(*at));
        counted.all(|(at, snapshot)| self.cluster_of(at, recipe).all(|(_, other)| is_same(snapshot, other)))
    }

    /// The surviving writes that a node is missing. A superseded write does not count.
    fn lost(&self, snapshot: &Snapshot<S>, surviving: WriteSet) -> WriteSet {
        let superseded = self.writes_where(|write| snapshot.contents.supersedes(write, &self.writes));
        surviving.difference(self.held_by(&snapshot.contents)).difference(superseded)
    }

    /// Whether a state is final although the nodes never go quiet: nothing is in flight, and all nodes that can
    /// converge have done so.
    pub(in crate::explore) fn is_done(&self, recipe: &Recipe, surviving: WriteSet) -> bool {
        self.is_open_ended(recipe)
            && self.net.is_empty()
            && self.are_same(recipe)
            && self.largest_cluster(recipe).all(|(_, snapshot)| self.lost(snapshot, surviving).is_empty())
    }

    /// Checks a final state, in which all nodes must be equal, settled and silent. `surviving` are the writes that must
    /// not be lost. If a node is dead or has the small capacities, the others only have to be equal.
    pub(in crate::explore) fn judge(&self, recipe: &Recipe, surviving: WriteSet) -> Result<(), Violation> {
        let all = |what: &dyn Fn(&Snapshot<S>) -> String| {
            self.live_nodes().map(|(at, snapshot)| format!("n{at} {}", what(snapshot))).collect::<Vec<_>>().join(", ")
        };
        let holds = |snapshot: &Snapshot<S>| format!("stores {}", self.names(self.held_by(&snapshot.contents)));
        if !self.are_same(recipe) {
            return Err(Violation::Differ { who: all(&holds), silent: self.is_silent() });
        }

        // A node that has left exits, so the remaining nodes must store its data.
        let stays = |at: usize| !self.leaving.contains(at) || self.snapshots[at].members.len() > 1;
        let holders = self.live_nodes().filter(|(at, _)| stays(*at) && !recipe.is_small(*at));
        let lost = holders.fold(surviving, |lost, (_, snapshot)| lost.intersection(self.lost(snapshot, surviving)));
        if !lost.is_empty() {
            return Err(Violation::Lost { what: self.names(lost) });
        }

        if self.is_open_ended(recipe) {
            return Ok(());
        }

        if !recipe.lenient && self.live_nodes().any(|(_, snapshot)| !snapshot.is_settled) {
            let settled = |snapshot: &Snapshot<S>| if snapshot.is_settled { "is settled" } else { "is not" }.to_owned();
            return Err(Violation::Unsettled { who: all(&settled), silent: self.is_silent() });
        }
        if !self.is_silent() {
            return Err(Violation::Talks { messages: self.net.len() });
        }
        if let Some((node, _)) = self.live_nodes().find(|(_, snapshot)| snapshot.is_settled && snapshot.tombstones > 0)
        {
            return Err(Violation::Remembers { node });
        }
        Ok(())
    }

    /// A one-line summary of all nodes and their data.
    pub(in crate::explore) fn summary(&self) -> String {
        let snapshot = |(at, snapshot): (usize, &Rc<Snapshot<S>>)| {
            let isolated = if self.cut.contains(at) { ", isolated" } else { "" };
            let settled = if snapshot.is_settled { ", settled" } else { "" };
            let state = if self.is_dead(at) { ", dead".to_owned() } else { format!("{isolated}{settled}") };
            format!("n{at}@{} {}{state}", snapshot.incarnation, self.names(self.held_by(&snapshot.contents)))
        };
        self.snapshots.iter().enumerate().map(snapshot).collect::<Vec<_>>().join(" | ")
    }

    fn names(&self, writes: WriteSet) -> String {
        let named = self.writes.iter().enumerate().filter(|(position, _)| writes.contains(*position));
        let named: Vec<String> = named.map(|(_, write)| format!("{} {}", write.kind.name(), write.number)).collect();
        if named.is_empty() { "nothing".to_owned() } else { named.join(" and ") }
    }

    /// Checks the invariants of a node that has just taken a step.
    pub(super) fn check_step(&self, at: usize, before: &Before, recipe: &Recipe) -> Result<(), Violation> {
        let snapshot = &self.snapshots[at];
        if snapshot.sum != before.sum {
            self.check_written(at)?;

            let permanent = self.writes_where(|write| write.kind.is_permanent() && !self.awaits_successor(at, write));
            let dropped = self.held_by(&before.contents).difference(self.held_by(&snapshot.contents));
            let has_forgotten = !dropped.intersection(permanent).is_empty();
            if has_forgotten || snapshot.contents.has_lost_the_key(&before.contents, &self.writes) {
                return Err(Violation::Forgot { node: at, what: self.names(self.held_by(&before.contents)) });
            }

            let twin = self
                .snapshots
                .iter()
                .position(|other| other.sum == snapshot.sum && other.contents != snapshot.contents);
            if let Some(other) = twin {
                return Err(Violation::SameSum { node: at, other });
            }
        }

        if recipe.lenient { Ok(()) } else { self.check_agreement(at) }
    }

    /// Checks that a node that restarted from its disk still stores its own visible writes of this epoch, or newer
    /// ones.
    pub(super) fn check_kept(&self, at: usize, before: &Before) -> Result<(), Violation> {
        let epoch = self.snapshots[at].own.epoch;
        let own = self.writes_where(|write| write.is_in_row(at, epoch));
        let lost = self.lost(&self.snapshots[at], self.held_by(&before.contents).intersection(own));
        lost.is_empty().ok_or_else(|| Violation::NotKept { node: at, what: self.names(lost) })
    }

    /// The writes that satisfy a predicate.
    fn writes_where(&self, holds: impl Fn(&Write) -> bool) -> WriteSet {
        (0..self.writes.len()).filter(|position| holds(&self.writes[*position])).collect()
    }

    /// The writes that a node stores.
    fn held_by(&self, contents: &Contents) -> WriteSet {
        self.writes_where(|write| contents.holds(write, &self.writes))
    }

    /// Checks that a node stores only data that a client wrote.
    fn check_written(&self, at: usize) -> Result<(), Violation> {
        let invented = self.snapshots[at].contents.invented(&self.writes);
        invented.map_or(Ok(()), |what| Err(Violation::Invented { node: at, what }))
    }

    /// Checks that each member that a node counts as agreeing has had its state, in the incarnation that its view names.
    fn check_agreement(&self, at: usize) -> Result<(), Violation> {
        let snapshot = &self.snapshots[at];
        if snapshot.is_settled
            && let Some(member) = snapshot.other_shown
        {
            return Err(Violation::Overruled { node: at, member });
        }

        let claimed = if snapshot.is_settled { snapshot.members } else { snapshot.agreeing };
        let is_other = |member: &usize| *member != at && claimed.contains(*member);
        for (member, other) in self.snapshots.iter().enumerate().filter(|(member, _)| is_other(member)) {
            let incarnation = snapshot.view[member];
            let is_meant = |of: u64| incarnation.is_none_or(|incarnation| incarnation == of);
            let mut past = self.past.iter().filter(|past| past.node == member && is_meant(past.incarnation));
            let has_held = (is_meant(other.incarnation) && snapshot::has_held(other.held.as_ref(), snapshot.sum))
                || past.any(|past| snapshot::has_held(past.held.as_ref(), snapshot.sum));
            if !has_held {
                let holds = self.names(self.held_by(&snapshot.contents));
                return Err(Violation::Settled { node: at, member, session: incarnation, holds });
            }
        }
        Ok(())
    }
}
