//! The faults of [`Fault::Merges`](crate::deletion::plan::Fault::Merges), which split the cluster into smaller ones and
//! merge those again. Each of them purges on its own, so their watermarks say nothing about each other's keys.

use rumormill_sim::{Delay, Links};

use super::{Status, World};

const CLOCK_LAG_MAX_US: u64 = 30_000_000;
/// Long enough for a message to outlive its sender, and the purge of its deletion.
const LATE: Delay = Delay::Uniform { least_us: 1_000, most_us: 30_000_000 };

impl World {
    pub(super) fn split_or_merge(&mut self) {
        let seat = self.rng.below(self.plan.nodes as u64) as usize;
        let other = self.rng.below(self.plan.nodes as u64) as usize;
        let id = self.cluster.ids()[other].clone();
        *self.cluster.links_mut() = self.plan.links();

        // A node that was removed refuses to change the membership.
        match self.rng.below(12) {
            0 | 1 => self.restart_with_lagging_clock(seat),
            2 | 3 => {
                let side: Vec<usize> = (0..self.plan.nodes).filter(|_| self.rng.chance(500)).collect();
                self.cluster.heal();
                self.cluster.partition(&side);
            }
            4 | 5 => self.cluster.heal(),
            6 | 7 => _ = self.cluster.with(seat, |process, now| process.member_mut().add_member(now, &id)),
            8 => self.expel(seat, &id),
            9 => *self.cluster.links_mut() = Links { delay: LATE, duplicates: 1.0, ..self.plan.links() },
            _ => {}
        }
        self.observe(seat);
    }

    /// Lets the process in `seat` remove a running member.
    pub(super) fn expel(&mut self, seat: usize, id: &str) {
        let _ = self.cluster.with(seat, |process, now| process.member_mut().expel(now, id));
        self.expelled.insert(id.to_owned());
    }

    /// Half of the clocks lag, and most nodes start as a cluster of their own.
    fn restart_with_lagging_clock(&mut self, seat: usize) {
        let lag_us = self.rng.below(2) * self.rng.below(CLOCK_LAG_MAX_US);
        let members = if self.rng.chance(700) { seat..seat + 1 } else { 0..self.plan.nodes };

        // The node stays on its side of a partition.
        let cuts = self.cluster.cuts_mut().clone();
        self.crash(seat, Status::Down { until: self.operation });
        *self.cluster.cuts_mut() = cuts;

        self.cluster.set_clock(seat, Some(-(lag_us as i64)));
        self.start_with_members(seat, members);
    }

    /// Asks every node, because one side may have removed nodes that the other side has readmitted.
    pub(super) fn merge_all(&mut self) {
        for seat in 0..self.plan.nodes {
            for other in 0..self.plan.nodes {
                if self.knows(seat, other) && self.knows(other, seat) {
                    continue;
                }

                let id = self.cluster.ids()[other].clone();
                let _ = self.cluster.with(seat, |process, now| process.member_mut().add_member(now, &id));
            }
        }
    }
}
