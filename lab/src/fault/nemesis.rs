//! The nemesis decides which fault happens when.

use std::collections::VecDeque;

use rand::SeedableRng as _;
use rand_xorshift::XorShiftRng;

use super::active::ActiveFaults;
use super::clock::{Clock, Intermittent};
use super::members::Turnover;
use super::{Fault, partition};
use crate::settings::{FaultKind, FaultPlan, Micros, Planned, Scheduled};

/// The share of messages that the random fault `duplicate` delivers twice. A schedule can choose another.
const DUPLICATE_RATE: f64 = 0.1;

/// A state machine that decides which fault occurs when. Given the time, it returns the faults that are due and its
/// next timeout.
///
/// The same plan, node count, seed and start time produce the same faults at the same times, however often the nemesis
/// is polled. A node is killed or paused only while it is up.
#[derive(Debug)]
pub(crate) struct Nemesis {
    active: ActiveFaults,
    /// The generator that picks the nodes to partition.
    rng: XorShiftRng,
    one_way: bool,
    /// Whether nodes that are dead at the end stay dead.
    keep_dead: bool,
    /// Faults at fixed times: the schedule, or loss and duplication from the start.
    timed: VecDeque<Scheduled>,
    /// The timers of the random faults.
    clocks: Vec<Clock>,
    /// Random membership changes.
    turnover: Option<Turnover>,
    /// The maximum number of nodes, including those that join later.
    seats: usize,
}

impl Nemesis {
    /// Creates a nemesis for a cluster of `nodes` nodes, starting at `start_us`.
    ///
    /// A scheduled event that is invalid when it falls due is skipped; [`super::parse_schedule`] rejects such
    /// schedules.
    #[must_use]
    pub(crate) fn new(plan: &FaultPlan, nodes: usize, seed: u64, start_us: Micros) -> Self {
        let is_random = |kind| plan.schedule.is_empty() && plan.kinds.contains(&kind);
        let intermittent = [
            (FaultKind::Partition, Intermittent::Partition),
            (FaultKind::Kill, Intermittent::Kill),
            (FaultKind::Pause, Intermittent::Pause),
            (FaultKind::KillDisk, Intermittent::KillDisk),
            (FaultKind::DiskSlow, Intermittent::DiskSlow),
            (FaultKind::DiskStall, Intermittent::DiskStall),
            (FaultKind::DiskFull, Intermittent::DiskFull),
            (FaultKind::DiskFail, Intermittent::DiskFail),
            (FaultKind::Clock, Intermittent::Clock),
            (FaultKind::ClockYears, Intermittent::ClockYears),
        ];
        let clocks = intermittent.into_iter().filter(|(kind, _)| nodes > 0 && is_random(*kind));

        let mut timed = Vec::new();
        if is_random(FaultKind::Loss) && plan.loss_rate > 0.0 {
            timed.push(Scheduled { at_us: start_us, what: Planned::Loss(plan.loss_rate) });
        }
        if is_random(FaultKind::Duplicate) {
            timed.push(Scheduled { at_us: start_us, what: Planned::Duplicate(DUPLICATE_RATE) });
        }
        for event in &plan.schedule {
            timed.push(Scheduled { at_us: event.at_us.saturating_add(start_us), what: event.what.clone() });
        }
        timed.sort_by_key(|event| event.at_us);

        Self {
            active: ActiveFaults::new(nodes),
            rng: XorShiftRng::seed_from_u64(seed),
            one_way: plan.one_way,
            keep_dead: plan.keep_dead,
            timed: timed.into(),
            clocks: clocks.map(|(_, kind)| Clock::new(kind, plan, seed, start_us)).collect(),
            turnover: is_random(FaultKind::Membership).then(|| Turnover::new(plan, nodes, seed, start_us)),
            seats: nodes + plan.newcomers,
        }
    }

    /// Records that a joining node has become a member.
    pub(crate) fn has_joined(&mut self, node: usize) {
        self.active.has_joined(node);
    }

    /// Records that a leaving node has left.
    pub(crate) fn has_left(&mut self, node: usize) {
        self.active.mark_gone(node);
    }

    /// Returns the next fault that is due. Call this until it returns `None`.
    pub(crate) fn poll(&mut self, now_us: Micros) -> Option<Fault> {
        while self.poll_timeout().is_some_and(|due_us| due_us <= now_us) {
            let Some(what) = self.pop_planned() else { continue };
            if let Ok(()) = self.active.apply(&what) {
                return Some(self.resolve(what));
            }
        }
        None
    }

    /// When the next fault is due.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Micros> {
        let timed = self.timed.front().map(|event| event.at_us);
        let turnover = self.turnover.as_ref().map(Turnover::due_us);
        self.clocks.iter().map(Clock::due_us).chain(timed).chain(turnover).min()
    }

    /// Returns the events that heal every active fault, each once. No further faults occur afterwards.
    pub(crate) fn take_back(&mut self) -> Vec<Fault> {
        self.timed.clear();
        self.clocks.clear();
        self.turnover = None;

        let mut heals = self.active.take_back();
        if self.keep_dead {
            heals.retain(|fault| !matches!(fault, Fault::Restart(_)));
        }
        heals
    }

    /// The next event, regardless of the current time. At equal times, scheduled faults precede random ones, which are
    /// ordered by kind.
    fn pop_planned(&mut self) -> Option<Planned> {
        if let Some(turnover) = &mut self.turnover
            && self.timed.front().is_none_or(|event| turnover.due_us() < event.at_us)
            && self.clocks.iter().all(|clock| turnover.due_us() < clock.due_us())
        {
            return turnover.fire(&self.active);
        }

        let clock = self.clocks.iter_mut().min_by_key(|clock| clock.due_us());
        match (self.timed.front(), clock) {
            (Some(event), Some(clock)) if clock.due_us() < event.at_us => clock.fire(&self.active),
            (Some(_), _) => self.timed.pop_front().map(|event| event.what),
            (None, clock) => clock?.fire(&self.active),
        }
    }

    /// Makes an event's remaining random choices, and computes the links that it blocks.
    fn resolve(&mut self, what: Planned) -> Fault {
        match what {
            Planned::Partition(kind, victim) => {
                let nodes = self.active.nodes().collect();
                partition::partition(kind, nodes, self.seats, victim, self.one_way, &mut self.rng)
            }
            Planned::Isolate(apart) => partition::cut_off(self.seats, &apart, self.one_way),
            Planned::OneWay(apart) => partition::cut_off(self.seats, &apart, true),
            Planned::Ring(order, one_way) => partition::ring(&order, one_way),
            Planned::Cut(from, to) => partition::cut(from, to),
            Planned::Heal => Fault::Heal,
            Planned::Kill(node) => Fault::Kill(node),
            Planned::LoseDisk(node) => Fault::LoseDisk(node),
            Planned::Backup(node) => Fault::Backup(node),
            Planned::Restore(node) => Fault::Restore(node),
            Planned::Disk(node, state) => Fault::Disk(node, state),
            Planned::Restart(node) => Fault::Restart(node),
            Planned::Pause(node) => Fault::Pause(node),
            Planned::Resume(node) => Fault::Resume(node),
            Planned::Loss(rate) => Fault::Loss(rate),
            Planned::Duplicate(rate) => Fault::Duplicate(rate),
            Planned::Clock(node, change) => Fault::Clock(node, change),
            Planned::Configure(node, tuning) => Fault::Configure(node, tuning),
            Planned::Join(node, through) => Fault::Join(node, through),
            Planned::Leave(node) => Fault::Leave(node),
            Planned::Remove(node) => Fault::Remove(node),
            Planned::Replace(node) => Fault::Replace(node),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::settings::{PartitionKind, SECOND};

    const START: Micros = 3 * SECOND;

    #[test]
    fn empty_plan_injects_nothing() {
        let mut nemesis = Nemesis::new(&FaultPlan::default(), 5, 1, START);
        assert_eq!(nemesis.poll_timeout(), None);
        assert_eq!(nemesis.poll(Micros::MAX), None);
        assert_eq!(nemesis.take_back(), []);
    }

    #[test]
    fn faults_do_not_depend_on_the_polling_rate() {
        for seed in 0..50 {
            let plan = plan(&ALL_KINDS);
            let at_once = faults(&plan, 7, seed, 200 * SECOND);

            let mut nemesis = Nemesis::new(&plan, 7, seed, START);
            let mut asked_each_ms = Vec::new();
            for now_us in (0..START + 200 * SECOND).step_by(1_000) {
                while let Some(fault) = nemesis.poll(now_us) {
                    asked_each_ms.push(fault);
                }
            }

            let at_once: Vec<_> = at_once.into_iter().map(|(_, fault)| fault).collect();
            assert!(at_once.len() > 20, "seed {seed}");
            assert_eq!(at_once, asked_each_ms, "seed {seed}");
        }
    }

    #[test]
    fn another_seed_gives_other_faults() {
        let plan = plan(&ALL_KINDS);
        assert_ne!(faults(&plan, 7, 1, 100 * SECOND), faults(&plan, 7, 2, 100 * SECOND));
    }

    #[test]
    fn kinds_have_independent_timers() {
        for seed in 0..50 {
            let times = |kinds: &[FaultKind], of: fn(&Fault) -> bool| -> Vec<_> {
                let faults = faults(&plan(kinds), 2, seed, 100 * SECOND).into_iter();
                faults.filter(|(_, fault)| of(fault)).map(|(at_us, _)| at_us).collect()
            };
            let of_links = |fault: &Fault| matches!(fault, Fault::Partition { .. } | Fault::Heal);
            assert_eq!(times(&[FaultKind::Partition], of_links), times(&ALL_KINDS, of_links), "seed {seed}");
            // With two nodes, one is always available to be killed.
            let of_processes = |fault: &Fault| matches!(fault, Fault::Kill(_) | Fault::Restart(_));
            assert_eq!(times(&[FaultKind::Kill], of_processes), times(&ALL_KINDS, of_processes), "seed {seed}");
        }
    }

    #[test]
    fn partitions_start_immediately_and_alternate_with_heals() {
        for seed in 0..200 {
            let faults = faults(&plan(&[FaultKind::Partition]), 5, seed, 300 * SECOND);
            assert_eq!(faults[0].0, START, "seed {seed}");
            for (at, (_, fault)) in faults.iter().enumerate() {
                let as_expected = match fault {
                    Fault::Partition { .. } => at % 2 == 0,
                    Fault::Heal => at % 2 == 1,
                    other => panic!("{other:?}, seed {seed}"),
                };
                assert!(as_expected, "{at}: {fault:?}, seed {seed}");
            }
        }
    }

    #[test]
    fn gaps_are_uniform_up_to_twice_the_interval() {
        for kind in [FaultKind::Partition, FaultKind::Kill, FaultKind::Pause] {
            let mut tenths = [0; 10];
            let mut all = 0;
            for seed in 0..200 {
                let faults = faults(&plan(&[kind]), 5, seed, 500 * SECOND);
                for [earlier, later] in faults.array_windows() {
                    let gap = later.0 - earlier.0;
                    assert!((1..20 * SECOND).contains(&gap), "{gap}, {kind:?}, seed {seed}");
                    tenths[(gap / (2 * SECOND)) as usize] += 1;
                    all += 1;
                }
            }

            // The interval is 10 s, so each 2 s of the 20 s should get a tenth of the gaps.
            let about_a_tenth = all * 9 / 100..all * 11 / 100;
            assert!(tenths.iter().all(|part| about_a_tenth.contains(part)), "{kind:?}: {tenths:?} of {all}");
        }
    }

    #[test]
    fn first_kill_and_pause_wait_for_a_gap() {
        for kind in [FaultKind::Kill, FaultKind::Pause] {
            let first = |seed| faults(&plan(&[kind]), 5, seed, 100 * SECOND)[0].0 - START;
            let mean = (0..500).map(first).sum::<Micros>() / 500;
            assert!((9 * SECOND..11 * SECOND).contains(&mean), "{kind:?}: {mean}");
        }
    }

    #[test]
    fn partition_kinds_are_uniform() {
        let plan = plan(&[FaultKind::Partition]);

        // Counts the kinds `One`, `Majority`, `MinorityThird` and `MajoritiesRing`, in this order.
        let mut counts = [0; 4];
        for (_, fault) in (0..200).flat_map(|seed| faults(&plan, 7, seed, 500 * SECOND)) {
            let kind = match fault.exact() {
                // Of seven nodes, a majority leaves three apart, and a minority third is two.
                Planned::Isolate(apart) => [1, 3, 2].iter().position(|size| *size == apart.len()),
                other => matches!(other, Planned::Ring(..)).then_some(3),
            };
            if let Some(kind) = kind {
                counts[kind] += 1;
            }
        }

        let all: i32 = counts.iter().sum();
        assert!(counts.iter().all(|&count| (all / 5..all * 3 / 10).contains(&count)), "{counts:?}");
    }

    #[test]
    fn only_running_nodes_are_killed_or_paused() {
        for nodes in [1, 2, 3, 5] {
            let plan = FaultPlan { interval_us: SECOND, ..plan(&[FaultKind::Kill, FaultKind::Pause]) };
            for seed in 0..100 {
                let faults = faults(&plan, nodes, seed, 100 * SECOND);
                assert!(faults.len() > 50, "seed {seed}: {}", faults.len());

                let mut killed = None;
                let mut paused = None;
                for (_, fault) in faults {
                    let context = format!("{fault:?}, {nodes} nodes, seed {seed}");
                    if let Fault::Kill(node) | Fault::Pause(node) = fault {
                        assert!(killed != Some(node) && paused != Some(node), "{context}");
                    }

                    match fault {
                        Fault::Kill(node) => killed = Some(node),
                        Fault::Pause(node) => paused = Some(node),
                        Fault::Restart(node) => assert_eq!(killed.take(), Some(node), "{context}"),
                        Fault::Resume(node) => assert_eq!(paused.take(), Some(node), "{context}"),
                        _ => panic!("{context}"),
                    }
                }
            }
        }
    }

    #[test]
    fn simultaneous_kills_restart_together() {
        for at_once in [2, 5] {
            let plan = FaultPlan { at_once, interval_us: SECOND, ..plan(&[FaultKind::Kill]) };
            for seed in 0..50 {
                let faults = faults(&plan, 5, seed, 20 * SECOND);
                for group in faults.chunks(at_once) {
                    let of_one_moment = group.iter().all(|(at_us, _)| *at_us == group[0].0);
                    let kills = group.iter().filter(|(_, fault)| matches!(fault, Fault::Kill(_))).count();
                    assert!(of_one_moment && (kills == 0 || kills == group.len()), "seed {seed}: {faults:?}");
                }
            }
        }
    }

    #[test]
    fn keep_dead_prevents_the_restart() {
        let schedule = vec![Scheduled { at_us: 0, what: Planned::Kill(0) }];
        let plan = FaultPlan { schedule, keep_dead: true, ..FaultPlan::default() };
        let mut nemesis = Nemesis::new(&plan, 5, 1, START);
        assert_eq!(nemesis.poll(START), Some(Fault::Kill(0)));
        assert_eq!(nemesis.take_back(), []);
    }

    #[test]
    fn loss_and_duplication_last_until_healed() {
        let plan = FaultPlan { loss_rate: 0.3, ..plan(&[FaultKind::Loss, FaultKind::Duplicate]) };
        let mut nemesis = Nemesis::new(&plan, 5, 1, START);
        assert_eq!(nemesis.poll_timeout(), Some(START));
        assert_eq!(nemesis.poll(START - 1), None);

        assert_eq!(nemesis.poll(START), Some(Fault::Loss(0.3)));
        assert_eq!(nemesis.poll(START), Some(Fault::Duplicate(DUPLICATE_RATE)));
        assert_eq!(nemesis.poll(Micros::MAX), None);

        assert_eq!(nemesis.take_back(), [Fault::Loss(0.0), Fault::Duplicate(0.0)]);
    }

    #[test]
    fn a_loss_rate_of_zero_is_no_fault() {
        let plan = FaultPlan { loss_rate: 0.0, ..plan(&[FaultKind::Loss]) };
        assert_eq!(Nemesis::new(&plan, 5, 1, START).poll_timeout(), None);
    }

    #[test]
    fn take_back_heals_everything_and_stops() {
        for seed in 0..100 {
            let mut nemesis = Nemesis::new(&plan(&ALL_KINDS), 5, seed, START);
            let mut model = Model::default();
            while let Some(fault) = nemesis.poll(START + 60 * SECOND) {
                model.note(&fault);
            }

            for fault in nemesis.take_back() {
                assert_ne!(model, Model::default(), "{fault:?} should end an active fault, seed {seed}");
                model.note(&fault);
            }

            assert_eq!(model, Model::default(), "seed {seed}");
            assert_eq!(nemesis.poll_timeout(), None, "seed {seed}");
            assert_eq!(nemesis.poll(Micros::MAX), None, "seed {seed}");
            assert_eq!(nemesis.take_back(), [], "seed {seed}");
        }
    }

    #[test]
    fn take_back_cancels_the_remaining_schedule() {
        let schedule = vec![Scheduled { at_us: SECOND, what: Planned::Kill(0) }];
        let mut nemesis = Nemesis::new(&FaultPlan { schedule, ..FaultPlan::default() }, 5, 1, START);
        assert_eq!(nemesis.poll_timeout(), Some(START + SECOND));

        assert_eq!(nemesis.take_back(), []);

        assert_eq!(nemesis.poll_timeout(), None);
        assert_eq!(nemesis.poll(Micros::MAX), None);
    }

    #[test]
    fn link_faults_precede_a_simultaneous_partition() {
        let first: Vec<_> = faults(&plan(&ALL_KINDS), 2, 1, 0).into_iter().map(|(_, fault)| fault).collect();
        assert_eq!(first[..2], [Fault::Loss(0.1), Fault::Duplicate(0.1)]);
        assert_matches!(first[2..], [Fault::Partition { .. }], "{first:?}");
    }

    #[test]
    fn schedule_replaces_random_faults() {
        let event = |at_us, what| Scheduled { at_us, what };
        let schedule = vec![
            event(0, Planned::Partition(PartitionKind::One, Some(4))),
            event(SECOND, Planned::Cut(0, 1)),
            event(2 * SECOND, Planned::Kill(2)),
            event(2 * SECOND, Planned::Kill(2)),
            event(2 * SECOND, Planned::Isolate(vec![1, 3])),
            event(SECOND / 2, Planned::Heal),
        ];
        let plan = FaultPlan { schedule, ..plan(&ALL_KINDS) };

        let actual: Vec<_> = faults(&plan, 5, 1, 100 * SECOND)
            .into_iter()
            .map(|(at_us, fault)| ((at_us - START) / SECOND, fault.label()))
            .collect();

        // The events are sorted by time, and the second kill of n2 is skipped.
        let expected = [
            (0, "partition: n4 isolated from the rest"),
            (0, "all links work"),
            (1, "partition: n0 cannot send to n1"),
            (2, "n2 killed"),
            (2, "partition: n1 n3 isolated from the rest"),
        ];
        assert_eq!(actual, expected.map(|(at, label)| (at, label.to_owned())));
    }

    #[test]
    fn one_or_zero_nodes_are_never_partitioned() {
        assert_eq!(faults(&plan(&[FaultKind::Partition]), 1, 1, 1_000 * SECOND), []);
        assert_eq!(faults(&plan(&[FaultKind::Partition, FaultKind::Kill]), 0, 1, 1_000 * SECOND), []);
    }

    #[test]
    fn zero_interval_terminates() {
        let plan = FaultPlan { interval_us: 0, ..plan(&[FaultKind::Partition]) };

        // Gaps last at least 1 µs, so there is one fault in each microsecond from 0 to 100.
        assert_eq!(faults(&plan, 5, 1, 100).len(), 101);
    }

    const ALL_KINDS: [FaultKind; 5] =
        [FaultKind::Partition, FaultKind::Kill, FaultKind::Pause, FaultKind::Loss, FaultKind::Duplicate];

    fn plan(kinds: &[FaultKind]) -> FaultPlan {
        FaultPlan { kinds: kinds.to_vec(), ..FaultPlan::default() }
    }

    /// All faults up to `us` after the start, each with its due time.
    fn faults(plan: &FaultPlan, nodes: usize, seed: u64, us: Micros) -> Vec<(Micros, Fault)> {
        let mut nemesis = Nemesis::new(plan, nodes, seed, START);
        let mut faults = Vec::new();
        while let Some(due_us) = nemesis.poll_timeout().filter(|&due_us| due_us <= START + us) {
            assert!(due_us == 0 || nemesis.poll(due_us - 1).is_none());
            faults.extend(nemesis.poll(due_us).map(|fault| (due_us, fault)));
        }
        faults
    }

    /// An independent model of the active faults.
    #[derive(Debug, Default, PartialEq)]
    struct Model {
        cut: bool,
        down: Vec<usize>,
        loss: f64,
        duplicate: f64,
    }

    impl Model {
        fn note(&mut self, fault: &Fault) {
            match *fault {
                Fault::Partition { .. } | Fault::Cut { .. } => self.cut = true,
                Fault::Heal => self.cut = false,
                Fault::Kill(node) | Fault::Pause(node) => self.down.push(node),
                Fault::Restart(node) | Fault::Resume(node) => self.down.retain(|&down| down != node),
                Fault::Loss(rate) => self.loss = rate,
                Fault::Duplicate(rate) => self.duplicate = rate,
                Fault::LoseDisk(_)
                | Fault::Backup(_)
                | Fault::Restore(_)
                | Fault::Disk(..)
                | Fault::Clock(..)
                | Fault::Configure(..)
                | Fault::Join(..)
                | Fault::Leave(_)
                | Fault::Remove(_)
                | Fault::Replace(_) => {}
            }
        }
    }
}
