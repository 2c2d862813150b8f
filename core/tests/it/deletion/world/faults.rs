//! Injects the faults of the plan, and plays the operator who repairs the membership.

use super::{Status, World};
use crate::deletion::plan::Fault;

impl World {
    pub(super) fn disturb_links(&mut self) {
        if self.plan.has(Fault::Partitions) && self.rng.chance(50) {
            self.toggle_partition();
        }
        if self.plan.has_bursts_of_loss {
            self.toggle_some_links();
        }
    }

    /// Each direction of each link fails for some operations at a time, and works about twice as long.
    fn toggle_some_links(&mut self) {
        let running: Vec<usize> = self.running().collect();
        for &from in &running {
            for &to in running.iter().filter(|to| **to != from) {
                let is_cut = self.cluster.cuts_mut().is_cut(from, to);
                if is_cut && self.rng.chance(100) {
                    self.cluster.cuts_mut().remove(from, to);
                } else if !is_cut && self.rng.chance(50) {
                    self.cluster.cuts_mut().add(from, to);
                }
            }
        }
    }

    fn toggle_partition(&mut self) {
        let side = [self.draw_victim()];
        if !self.cluster.cuts_mut().is_empty() {
            self.cluster.heal();
        } else if self.rng.chance(250) {
            self.cluster.mute(&side);
        } else {
            self.cluster.partition(&side);
        }
    }

    pub(super) fn disturb_nodes(&mut self) {
        if self.plan.has(Fault::Merges) {
            if self.rng.chance(300) {
                self.split_or_merge();
            }
            return;
        }

        for seat in 0..self.seats.len() {
            let status = self.seats[seat].status;
            if matches!(status, Status::Down { until } if until <= self.operation) {
                self.start(seat);

                // A second crash 3 to 10 operations later can meet the node while it is catching up.
                self.seats[seat].crashes_again_at =
                    self.rng.chance(600).then(|| self.operation + 3 + self.rng.below(8));
            } else if self.seats[seat].crashes_again_at == Some(self.operation) {
                self.strike(Fault::Restarts, seat);
            }
        }

        if self.plan.has(Fault::Restarts) && self.rng.below(self.plan.operations()) < self.plan.restarts {
            let victim = self.draw_victim();
            self.strike(Fault::Restarts, victim);
        }
        for (fault, operation) in self.membership_changes.clone() {
            if operation <= self.operation {
                let victim = self.draw_victim();
                self.strike(fault, victim);
            }
        }
        if self.rng.chance(200) {
            self.operate();
        }
    }

    /// Mostly a writer, because only a writer can have changes that no other node has.
    fn draw_victim(&mut self) -> usize {
        let candidates = if self.rng.chance(700) { self.plan.writers } else { self.plan.nodes };
        self.rng.below(candidates as u64) as usize
    }

    /// Lets a fault strike a node, unless no other initial member would be running.
    fn strike(&mut self, fault: Fault, victim: usize) {
        let has_survivor = self.running().any(|seat| seat != victim && seat != self.newcomer());
        if self.seats[victim].status != Status::Running || victim == self.newcomer() || !has_survivor {
            return;
        }

        self.membership_changes.retain(|(pending, _)| *pending != fault);
        match fault {
            Fault::Restarts => {
                let until = self.operation + 1 + self.rng.below(4);
                self.crash(victim, Status::Down { until });
            }
            Fault::Removal => self.crash(victim, Status::Dead),
            Fault::Leave => {
                let announced = self.cluster.with(victim, |process, now| process.member_mut().leave(now));
                if announced.is_ok() {
                    self.seats[victim].status = Status::Leaving;
                }
            }
            Fault::Join => self.start(self.newcomer()),
            Fault::Loss | Fault::Reordering | Fault::Partitions | Fault::ClockSkew | Fault::Merges => {
                unreachable!("not a node's fault")
            }
        }
    }

    /// A crash at a random time rarely meets the moment in which a node has gone backwards. So the plan's crash also
    /// strikes then, at the node that is most likely to correct it.
    pub(super) fn strike_author(&mut self, author: usize) {
        let is_removal_pending = self.membership_changes.iter().any(|(fault, _)| *fault == Fault::Removal);
        if is_removal_pending {
            self.strike(Fault::Removal, author);
        } else if self.plan.has(Fault::Restarts) {
            self.strike(Fault::Restarts, author);
        }
    }

    /// Asks one member to remove the dead nodes and to add the newcomer. The operator repeats that, because the member
    /// may crash before it has told another.
    pub(super) fn operate(&mut self) {
        if self.plan.has(Fault::Merges) {
            return self.merge_all();
        }

        let Some(asked) = self.running().find(|seat| *seat != self.newcomer()) else { return };

        for seat in 0..self.seats.len() {
            let id = self.cluster.ids()[seat].clone();
            let status = self.seats[seat].status;
            let is_listed = self.knows(asked, seat);

            // A member that is restarting may refuse, and is asked again.
            if matches!(status, Status::Dead | Status::Left) && is_listed {
                let _ = self.cluster.with(asked, |process, now| process.member_mut().expel(now, &id));
            } else if status == Status::Running && !is_listed {
                let _ = self.cluster.with(asked, |process, now| process.member_mut().add_member(now, &id));
            }
        }
    }

    /// Ends the partitions and the crashes.
    pub(super) fn heal(&mut self) {
        self.has_healed = true;
        self.cluster.heal();

        for seat in 0..self.seats.len() {
            if matches!(self.seats[seat].status, Status::Down { .. }) {
                self.start(seat);
            }
        }
    }
}
