//! Plays one plan: clients change data while the faults strike, and then the cluster has to recover.

use rumormill_core::causality::{Causality, Row, WINDOW};
use rumormill_core::storage::Heap;
use rumormill_core::{Member, Operation, Receipt, Sum, Value};
use rumormill_sim::{Cluster, Disk, State};

use super::history::{Circumstances, Finding, Item, Kind, Origin, Reading, Version};
use super::plan::{Data, Fault, Plan, Workload, pick};
use super::process::{Process, Sender};
use crate::support::{CALM, Rng};

const SET: &str = "s";
/// Clients cannot read the timestamp of an element, so all of its changes get this one.
const ELEMENT_STAMP_US: u64 = 1;
/// A key that no item uses.
const BUSY_KEY: Value<'_> = Value::Int(-1);

/// Below the delay of [`CALM`], so that the nodes never converge.
const BUSY_INTERVAL_MS: u64 = 80;
/// After the last crash, writes and bad links go on this long, so that the nodes also purge under them.
const BUSY_MIN_MS: u64 = 4_000;
/// Twice the longest pause of any retry.
const SPREAD_TIMEOUT_MS: u64 = 60_000;
const SILENCE_TIMEOUT_MS: u64 = 200_000;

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
}

pub(super) struct World {
    plan: Plan,
    rng: Rng,
    cluster: Cluster<Process>,
    seats: Vec<Seat>,
    items: Vec<Item>,
    /// The number of the current operation.
    operation: u64,
    /// When the plan's single removal, leave or join happens.
    membership_changes: Vec<(Fault, u64)>,
    forgotten_newcomer: Option<usize>,
    /// The item of the latest operation, and what that has done.
    latest_change: Option<(usize, Kind)>,
    has_healed: bool,
}

impl World {
    /// Starts the plan's cluster, and lets it switch to its level.
    pub(super) fn new(plan: Plan, mut rng: Rng) -> Self {
        let ids = (0..=plan.nodes).map(|seat| format!("n{seat}"));
        let mut cluster = Cluster::vacant(ids, CALM, rng.next());
        cluster.let_members_change();

        let changes = [Fault::Removal, Fault::Leave, Fault::Join].into_iter().filter(|fault| plan.has(*fault));
        let half = plan.operations() / 2;
        let membership_changes = changes.map(|fault| (fault, half + rng.below(half))).collect();
        let vacant = Seat { status: Status::Vacant, has_started_empty: false, crashes_again_at: None, observed: None };
        let mut world = Self {
            plan,
            rng,
            cluster,
            seats: vec![vacant; plan.nodes + 1],
            items: Vec::new(),
            operation: 0,
            membership_changes,
            forgotten_newcomer: None,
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
        assert!(world.running().all(|seat| world.member(seat).feature_level() == plan.level), "{plan:?}");
        world
    }

    pub(super) fn play(mut self) -> Vec<Finding> {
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
        findings
    }

    // Nodes.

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
        let ids = self.cluster.ids();
        let members = if seat == self.newcomer() { ids[seat..].to_vec() } else { ids[..self.plan.nodes].to_vec() };
        let options = self.plan.options();
        for receiver in 0..self.seats.len() {
            self.cluster.cuts_mut().remove(seat, receiver);
        }
        self.cluster.start(seat, |seat| Process::start(seat, options, &members));
        self.seats[seat].status = Status::Running;

        // A node contacts its peers only after its first request.
        let _ = self.cluster.with(seat, |process, now| process.member_mut().read_key(now, BUSY_KEY).map(drop));
        self.observe(seat);
    }

    fn crash(&mut self, seat: usize, status: Status) {
        let loses_data = status == Status::Dead || !self.plan.has_disks;
        let newcomer = self.newcomer();
        let is_known_to_all = self.running().all(|other| self.knows(other, newcomer));
        if loses_data && self.knows(seat, newcomer) && !is_known_to_all {
            self.forgotten_newcomer = Some(newcomer);
        }

        // Half of the crashes also take the messages that the node has just sent.
        self.cluster.crash(seat);
        if self.rng.chance(500) {
            self.cluster.mute(&[seat]);
        }
        self.seats[seat] = Seat { status, has_started_empty: loses_data, crashes_again_at: None, observed: None };
        for item in &mut self.items {
            item.record_exit(seat);
            if loses_data {
                item.record_data_loss(seat);
            }
        }
    }

    // Faults.

    fn disturb_links(&mut self) {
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

    fn disturb_nodes(&mut self) {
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
            Fault::Loss | Fault::Reordering | Fault::Partitions | Fault::ClockSkew => {
                unreachable!("not a node's fault")
            }
        }
    }

    /// A crash at a random time rarely meets the moment in which a node has gone backwards. So the plan's crash also
    /// strikes then, at the node that is most likely to correct it.
    fn strike_author(&mut self, author: usize) {
        let is_removal_pending = self.membership_changes.iter().any(|(fault, _)| *fault == Fault::Removal);
        if is_removal_pending {
            self.strike(Fault::Removal, author);
        } else if self.plan.has(Fault::Restarts) {
            self.strike(Fault::Restarts, author);
        }
    }

    /// Asks one member to remove the dead nodes and to add the newcomer. The operator repeats that, because the member
    /// may crash before it has told another.
    fn operate(&mut self) {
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
    fn heal(&mut self) {
        self.has_healed = true;
        self.cluster.heal();

        for seat in 0..self.seats.len() {
            if matches!(self.seats[seat].status, Status::Down { .. }) {
                self.start(seat);
            }
        }
    }

    // Clients.

    fn change_an_item(&mut self) {
        // The newcomer serves clients as soon as it knows the cluster.
        let has_joined = |seat: &usize| *seat == self.newcomer() && self.member(*seat).members().count() > 1;
        let writers: Vec<usize> = self.running().filter(|seat| *seat < self.plan.writers || has_joined(seat)).collect();
        if writers.is_empty() {
            return;
        }

        let author = pick(&mut self.rng, &writers);
        let (number, kind) = self.draw_change(author);
        let Some(receipt) = self.execute(author, number, kind) else { return };

        if number == self.items.len() {
            self.items.push(Item::default());
        }
        let stamp_us = if self.plan.data == Data::Keys { receipt.stamp_us } else { ELEMENT_STAMP_US };
        let origin = Origin { author, epoch: receipt.epoch, seq: receipt.seq, is_on_disk: self.plan.has_disks };
        self.items[number].record_change(Version { stamp_us, kind }, origin);
        self.latest_change = Some((number, kind));
        self.observe(author);
    }

    /// Makes a change that belongs to no item.
    fn keep_busy(&mut self) {
        let write = Operation::Put { key: BUSY_KEY, value: Value::Int(0), ttl_ms: None };
        let running: Vec<usize> = self.running().collect();
        let writer = pick(&mut self.rng, &running);

        // A node that is restarting may refuse.
        let _ = self.cluster.with(writer, |process, now| process.member_mut().execute(now, write));
    }

    fn draw_pause_ms(&mut self) -> u64 {
        let interval_ms = u64::from(self.plan.interval_ms);
        let has_deleted = self.latest_change.is_some_and(|(_, kind)| kind == Kind::Deletion);

        match self.plan.workload {
            Workload::Sessions if has_deleted && self.rng.chance(700) => 500 + self.rng.below(1_500),
            Workload::Sessions => interval_ms + self.rng.below(interval_ms),
            Workload::Churn => 1 + self.rng.below(BUSY_INTERVAL_MS),
            Workload::Directory if self.rng.chance(800) => 1,
            Workload::Directory => self.rng.below(1_000),
        }
    }

    /// The number of an item, and what `author` does with it.
    fn draw_change(&mut self, author: usize) -> (usize, Kind) {
        let new_item = (self.items.len(), Kind::Write);
        if self.plan.data == Data::Keys && !self.items.is_empty() && self.rng.chance(50) {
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

    // Observation.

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

    /// Reads all items on a node. Returns the number of an item in which the node has gone backwards.
    fn observe(&mut self, seat: usize) -> Option<usize> {
        if !matches!(self.seats[seat].status, Status::Running | Status::Leaving) {
            return None;
        }
        let state = Some(self.member(seat).digest());
        if self.seats[seat].observed == state {
            return None;
        }
        self.seats[seat].observed = state;

        let mut relapsed_item = None;
        for number in 0..self.items.len() {
            let stamp_us = self.read(seat, number);
            let reading = self.items[number].record_reading(seat, stamp_us);
            if reading == Reading::Backwards {
                relapsed_item = Some(number);
            }
            if reading != Reading::Unchanged {
                self.record_causes(seat, number, stamp_us);
            }
        }
        relapsed_item
    }

    /// Records how a new reading has reached a node, if that can cause a documented limit.
    fn record_causes(&mut self, seat: usize, number: usize, stamp_us: Option<u64>) {
        if let Some(stamp_us) = stamp_us {
            if self.is_purged_anywhere(number, stamp_us) && self.is_fed_by_dead_process(seat) {
                self.items[number].record_late_write(stamp_us);
            }
            return;
        }

        let deletion = self.items[number].origin_of_newest_kept();
        if deletion.is_some_and(|origin| self.is_beyond_window(seat, origin)) {
            self.items[number].record_deletion_beyond_window();
        }
    }

    /// The timestamp of the item's value, if the node has one.
    fn read(&self, seat: usize, number: usize) -> Option<u64> {
        let member = self.member(seat);
        match self.plan.data {
            Data::Keys => member.store().map.get(Value::Int(number as i64)).map(|(_, stamp_us)| stamp_us),
            Data::Elements => member.set_contains(SET, &number.to_string()).then_some(ELEMENT_STAMP_US),
        }
    }

    /// A node's copy of the row in which a change was made.
    fn row_of(&self, seat: usize, origin: Origin) -> Option<&Row> {
        let Causality { members, rows, .. } = &self.member(seat).replica().causality;
        let author = members.find(&self.cluster.ids()[origin.author])?;
        Some(rows.get(rows.find(author, origin.epoch)?))
    }

    /// Whether a node is missing so many earlier changes of the author that it cannot mark this one.
    fn is_beyond_window(&self, seat: usize, origin: Origin) -> bool {
        let frontier = self.row_of(seat, origin).map_or(0, |row| row.frontier);
        origin.seq > frontier + 1 + WINDOW
    }

    /// Whether the item is deleted, and some node has purged a tombstone that is at least as new as this write.
    fn is_purged_anywhere(&self, number: usize, stamp_us: u64) -> bool {
        let has_purged = |seat| self.member(seat).store().map.watermark().stamp_us >= stamp_us;
        self.items[number].is_deleted() && self.running().any(has_purged)
    }

    /// Whether the node has started without data, and its latest message came from a process that has exited.
    fn is_fed_by_dead_process(&self, seat: usize) -> bool {
        let has_exited = |sender: Sender| match self.seats[sender.seat].status {
            Status::Running | Status::Leaving => sender.incarnation < self.member(sender.seat).incarnation(),
            Status::Vacant | Status::Down { .. } | Status::Dead | Status::Left => true,
        };
        let is_new = self.seats[seat].has_started_empty || seat == self.newcomer();
        is_new && self.cluster.node(seat).latest_sender().is_some_and(has_exited)
    }

    // Verdicts.

    fn circumstances(&self, item: &Item) -> Circumstances {
        let is_marked =
            |origin| self.running().any(|seat| self.row_of(seat, origin).is_some_and(|row| row.contains(origin.seq)));
        Circumstances {
            level: self.plan.level,
            forgotten_newcomer: self.forgotten_newcomer,
            is_marked: item.origin_of_newest_kept().is_some_and(is_marked),
        }
    }

    /// Keeps the cluster from converging until no node shows a deleted value.
    fn write_until_deletions_spread(&mut self) -> Vec<Finding> {
        for elapsed_ms in (0..SPREAD_TIMEOUT_MS).step_by(BUSY_INTERVAL_MS as usize) {
            self.operate();
            self.keep_busy();
            self.run_for_ms(BUSY_INTERVAL_MS);

            if elapsed_ms < BUSY_MIN_MS {
                continue;
            }
            *self.cluster.links_mut() = CALM;
            if self.deleted_values().next().is_none() {
                break;
            }
        }

        self.deleted_values().map(|(item, seat)| item.judge_under_load(seat, self.circumstances(item))).collect()
    }

    /// Each item whose deleted value some node shows, with one such node.
    fn deleted_values(&self) -> impl Iterator<Item = (&Item, usize)> {
        self.items.iter().filter_map(|item| Some((item, self.running().find(|seat| item.shows_deleted_value(*seat))?)))
    }

    /// Lets the cluster fall silent, and judges its final state.
    fn settle(&mut self) -> Vec<Finding> {
        for _ in 0..SILENCE_TIMEOUT_MS / 1_000 {
            self.operate();
            self.run_for_ms(1_000);
            if self.cluster.is_silent() {
                break;
            }
        }

        let first = self.running().next().unwrap();
        let state = State::of(self.member(first));
        if self.running().any(|seat| State::of(self.member(seat)) != state) {
            return vec![Finding::Failure(format!("the nodes differ: {}", self.cluster.summary()))];
        }
        if self.running().any(|seat| self.member(seat).store().map.tombstones() > 0) {
            return vec![Finding::Failure(format!("a tombstone stays: {}", self.cluster.summary()))];
        }

        self.items.iter().filter_map(|item| item.judge_at_end(first, self.circumstances(item))).collect()
    }
}
