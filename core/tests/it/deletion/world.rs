//! Plays one plan: clients change data while the faults strike, and then the cluster has to recover.

mod clients;
mod faults;
mod merges;
mod near_misses;
mod observation;
mod verdicts;

use std::collections::BTreeSet;
use std::ops::Range;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Sum, Value};
use rumormill_sim::{Cluster, Disk};

use super::history::{Finding, Item, Kind};
use super::plan::{Fault, Plan, Workload, pick};
use super::process::Process;
use crate::support::wrapped::Wrapped;
use crate::support::{CALM, Rng};

const SET: &str = "s";
/// Clients cannot read the timestamp of an element, so all of its changes get this one.
const ELEMENT_STAMP_US: u64 = 1;
/// A key that no item uses.
const BUSY_KEY: Value<'_> = Value::Int(-1);

/// Below the delay of [`CALM`], so that the nodes never converge.
const BUSY_INTERVAL_MS: u64 = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// The seat of a node that has yet to join.
    Vacant,
    Running,
    Leaving,
    /// The node starts again before this operation.
    Down {
        until: u64,
    },
    /// The node has crashed permanently, and has to be removed.
    Dead,
    Left,
}

#[derive(Clone, Copy)]
struct Seat {
    status: Status,
    /// Whether the process has replaced one whose data was lost.
    has_started_empty: bool,
    /// A node that has crashed often crashes again soon, before this operation.
    crashes_again_at: Option<u64>,
    /// The state that was last compared with the history.
    observed: Option<Sum>,
    /// The watermark and the number of tombstones after the previous step.
    watermark_us: u64,
    tombstones: usize,
}

impl Seat {
    fn new(status: Status) -> Self {
        Self {
            status,
            has_started_empty: false,
            crashes_again_at: None,
            observed: None,
            watermark_us: 0,
            tombstones: 0,
        }
    }
}

pub(super) struct World {
    plan: Plan,
    rng: Rng,
    cluster: Cluster<Wrapped<Process>>,
    seats: Vec<Seat>,
    items: Vec<Item>,
    /// The number of the current operation.
    operation: u64,
    /// When the plan's single removal, leave or join happens.
    membership_changes: Vec<(Fault, u64)>,
    /// Whether the only member that knew the newcomer has lost its data, and not all members know it again.
    is_newcomer_forgotten: bool,
    /// The ids of the nodes that were removed while they were running.
    expelled: BTreeSet<String>,
    /// The highest watermark that any process has had.
    watermark_us: u64,
    /// The verdicts on the nodes that have gone backwards so far.
    findings: Vec<Finding>,
    /// The item of the latest operation, and what that has done.
    latest_change: Option<(usize, Kind)>,
    has_healed: bool,
}

impl World {
    /// Starts the plan's cluster, and lets it converge.
    pub(super) fn new(plan: Plan, mut rng: Rng) -> Self {
        let ids = (0..=plan.nodes).map(|seat| format!("n{seat}"));
        let mut cluster = Cluster::vacant(ids, CALM, rng.next());
        cluster.let_members_change();

        let changes = [Fault::Removal, Fault::Leave, Fault::Join].into_iter().filter(|fault| plan.has(*fault));
        let half = plan.operations() / 2;
        let membership_changes = changes.map(|fault| (fault, half + rng.below(half))).collect();
        let mut world = Self {
            plan,
            rng,
            cluster,
            seats: vec![Seat::new(Status::Vacant); plan.nodes + 1],
            items: Vec::new(),
            operation: 0,
            membership_changes,
            is_newcomer_forgotten: false,
            expelled: BTreeSet::new(),
            watermark_us: 0,
            findings: Vec::new(),
            latest_change: None,
            has_healed: false,
        };

        for seat in 0..=plan.nodes {
            world.equip(seat);
        }
        for seat in 0..plan.nodes {
            world.start(seat);
        }
        world.run_for_ms(20_000);
        world
    }

    pub(super) fn play(&mut self) -> Vec<Finding> {
        *self.cluster.links_mut() = self.plan.links();
        for operation in 0..self.plan.operations() {
            self.operation = operation;
            self.disturb_links();
            self.disturb_nodes();
            self.change_an_item();
            if self.plan.workload == Workload::Churn {
                self.keep_busy();
            }

            let pause_ms = self.draw_pause_ms();
            self.run_for_ms(pause_ms);
        }

        self.heal();
        let mut findings = self.write_until_deletions_spread();
        findings.extend(self.settle());
        findings.append(&mut self.findings);
        findings
    }

    pub(super) fn has_purged(&self) -> bool {
        self.watermark_us > 0
    }

    fn newcomer(&self) -> usize {
        self.plan.nodes
    }

    fn member(&self, seat: usize) -> &Member<Heap> {
        self.cluster.node(seat).member()
    }

    fn knows(&self, seat: usize, other: usize) -> bool {
        self.member(seat).members().any(|id| id == self.cluster.ids()[other])
    }

    /// The members that are up, and not about to leave.
    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.seats.len()).filter(|seat| self.seats[*seat].status == Status::Running)
    }

    fn equip(&mut self, seat: usize) {
        if self.plan.has_disks {
            self.cluster.set_disk(seat, Disk::new(10_000, self.rng.next()));
        }
        if self.plan.has(Fault::ClockSkew) {
            self.cluster.set_clock(seat, Some(pick(&mut self.rng, &[0, 300_000, 5_000_000])));
        }
    }

    fn start(&mut self, seat: usize) {
        for receiver in 0..self.seats.len() {
            self.cluster.cuts_mut().remove(seat, receiver);
        }

        let members = if seat == self.newcomer() { seat..seat + 1 } else { 0..self.plan.nodes };
        self.start_with_members(seat, members);
    }

    fn start_with_members(&mut self, seat: usize, members: Range<usize>) {
        let members = self.cluster.ids()[members].to_vec();
        let options = self.plan.options(seat);
        self.cluster.start(seat, |seat| Process::start(seat, options, &members));
        if let Some(rule) = self.plan.without {
            self.cluster.with(seat, |process, _| process.member_mut().switch_off(rule));
        }
        self.seats[seat].status = Status::Running;

        // A node contacts its peers only after its first request.
        let _ = self.cluster.with(seat, |process, now| process.member_mut().read_key(now, BUSY_KEY).map(drop));
        self.observe(seat);
    }

    fn crash(&mut self, seat: usize, status: Status) {
        let loses_data = status == Status::Dead || !self.plan.has_disks;
        self.record_exit(seat);
        if loses_data {
            self.record_loss_of_member(seat);
            for item in &mut self.items {
                item.record_data_loss(seat);
            }
        }

        // Half of the crashes also take the messages that the node has just sent.
        self.cluster.crash(seat);
        if self.rng.chance(500) {
            self.cluster.mute(&[seat]);
        }
        self.seats[seat] = Seat { has_started_empty: loses_data, ..Seat::new(status) };
    }

    fn run_for_ms(&mut self, ms: u64) {
        let until_us = self.cluster.now_us() + ms * 1_000;
        while let Some(seat) = self.cluster.step(until_us) {
            // If the node has gone backwards in an item, the latest author of that item may crash.
            let relapsed_item = self.observe(seat);
            let author = relapsed_item.map(|number| self.items[number].latest_author());
            if let Some(author) = author.filter(|author| *author != seat && !self.has_healed) {
                self.strike_author(author);
            }
            self.exit_if_left(seat);
        }
        self.cluster.run_until(until_us);
    }

    fn exit_if_left(&mut self, seat: usize) {
        if self.seats[seat].status != Status::Leaving || self.member(seat).members().count() > 1 {
            return;
        }

        // The node has handed its data over, so what it has shown stays kept, unless its receivers can crash too. In
        // that case the history records the exit as a crash with data loss.
        if self.plan.has(Fault::Restarts) || self.plan.has(Fault::Removal) {
            self.crash(seat, Status::Dead);
        }

        // This only stops the process, if it is still running, and leaves the history as it is.
        self.cluster.crash(seat);
        self.seats[seat].status = Status::Left;
    }
}
