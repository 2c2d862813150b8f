//! The steps that are possible in a state.

use rumormill_core::Strategy;
use rumormill_core::data_type::Application;

use super::{Left, World};
use crate::explore::Clocks;
use crate::explore::contents::Kind;
use crate::explore::recipe::Recipe;
use crate::explore::step::Step;

impl<S: Application> World<S> {
    /// Lists the possible steps. Identical messages yield one step.
    pub(in crate::explore) fn steps(&self, recipe: &Recipe, all: &mut Vec<Step>) {
        all.clear();
        let nodes = (0..self.snapshots.len() as u8).filter(|at| !self.is_dead(usize::from(*at)));
        let distinct = || {
            self.net
                .iter()
                .enumerate()
                .filter(|(at, flight)| self.net[..*at].iter().all(|older| older.packet.hash != flight.packet.hash))
        };
        let parcels = || distinct().map(|(_, flight)| flight.parcel());

        match recipe.clocks {
            Clocks::Own => all.extend(nodes.clone().filter(|at| self.due(usize::from(*at)).is_some()).map(Step::Fire)),
            Clocks::Shared => all.extend(self.next_due().map(|_| Step::Wait)),
        }

        if self.left.losses > 0 {
            all.extend(parcels().map(Step::Lose));
        }
        if self.left.duplicates > 0 {
            all.extend(parcels().map(Step::Repeat));
            for at in nodes.clone().filter(|at| recipe.configs[usize::from(*at)].strategy == Strategy::Rumor) {
                let audible = parcels().filter(|parcel| self.may_overhear(at, *parcel));
                all.extend(audible.map(|parcel| Step::Repeat(parcel.overheard_by(at))));
            }
        }

        for kind in Kind::ALL.into_iter().filter(|kind| self.left.writes[*kind as usize] > 0) {
            all.extend(nodes.clone().filter(|at| self.may_write(*at, recipe)).map(|at| Step::Write(kind, at)));
        }
        self.member_steps(recipe, all);

        if self.left.crashes > 0 {
            all.extend(nodes.clone().map(Step::Crash));
            all.extend(self.writing().map(Step::CrashWritten));
        }
        if self.left.crashes_disk > 0 {
            all.extend(nodes.clone().map(Step::CrashDisk));
        }
        all.extend(self.writing().map(Step::Persist));
        if self.left.crashes_behind > 0 {
            all.extend(nodes.clone().map(Step::CrashBehind));
        }
        if self.left.deaths > 0 && nodes.clone().count() > 1 {
            all.extend(nodes.clone().map(Step::Kill));
        }

        if self.left.cuts > 0 {
            all.extend(nodes.clone().filter(|at| !self.cut.contains(*at)).map(Step::Cut));
        }
        all.extend(nodes.filter(|at| self.cut.contains(*at)).map(Step::Heal));

        all.extend(parcels().map(Step::Deliver));
    }

    /// Whether clients may write at a node. A node that started alone must join a cluster first.
    fn may_write(&self, at: u8, recipe: &Recipe) -> bool {
        let at = usize::from(at);
        at < recipe.members || self.snapshots.get(at).is_some_and(|snapshot| snapshot.members.len() > 1)
    }

    /// Lists the possible membership requests.
    fn member_steps(&self, recipe: &Recipe, all: &mut Vec<Step>) {
        let Left { joins, leaves, removals, .. } = self.left;
        if joins == 0 && leaves == 0 && removals == 0 {
            return;
        }

        let nodes = 0..self.snapshots.len() as u8;
        for at in nodes.clone().filter(|at| self.is_alive(*at) && self.may_write(*at, recipe)) {
            let known = self.snapshots[usize::from(at)].members;

            // An operator asks only a node that the other members know.
            let remaining = known.difference(self.dead.union(self.removed));
            let is_known_to_all = nodes
                .clone()
                .filter(|other| remaining.contains(*other))
                .all(|other| self.snapshots[usize::from(other)].members.contains(at));
            if !is_known_to_all {
                continue;
            }

            let others = nodes.clone().filter(|who| *who != at);
            let (members, strangers): (Vec<u8>, Vec<u8>) = others.partition(|who| known.contains(*who));
            if joins > 0 {
                all.extend(strangers.into_iter().map(|who| Step::Join(at, who)));
            }
            if removals > 0 {
                all.extend(members.iter().map(|who| Step::Remove(at, *who)));
            }
            if leaves > 0 && !members.is_empty() {
                all.push(Step::Leave(at));
            }
        }
    }

    /// The nodes that have a batch in flight.
    pub(super) fn writing(&self) -> impl Iterator<Item = u8> {
        (0..self.snapshots.len() as u8).filter(|at| {
            let at = usize::from(*at);
            !self.is_dead(at) && self.snapshots[at].disk.is_writing()
        })
    }

    /// The fair step: persist a batch in flight; otherwise deliver the oldest message; otherwise fire the next timer.
    pub(in crate::explore) fn fair_step(&self) -> Option<Step> {
        if let Some(at) = self.writing().next() {
            return Some(Step::Persist(at));
        }
        match self.net.first() {
            Some(flight) => Some(Step::Deliver(flight.parcel())),
            None => self.next_due().map(|_| Step::Wait),
        }
    }
}
