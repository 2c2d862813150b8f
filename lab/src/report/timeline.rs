//! Converts the fault events of a trace into intervals.

use crate::settings::{ClockChange, DiskState, FaultKind, Micros};
use crate::trace::{FaultChange, FaultEvent, Step, Trace};

/// A fault from start to end.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Interval {
    pub(super) kind: FaultKind,
    /// The node, if the fault concerns one.
    pub(super) node: Option<usize>,
    pub(super) from_us: Micros,
    pub(super) until_us: Micros,
    /// A short label for a bar in a plot.
    pub(super) short: String,
    /// The label from the trace.
    pub(super) label: String,
}

pub(crate) fn kind_name(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Partition => "partition",
        FaultKind::Kill => "kill",
        FaultKind::Pause => "pause",
        FaultKind::Loss => "loss",
        FaultKind::Duplicate => "duplicate",
        FaultKind::KillDisk => "kill-disk",
        FaultKind::DiskSlow => "disk-slow",
        FaultKind::DiskStall => "disk-stall",
        FaultKind::DiskFull => "disk-full",
        FaultKind::DiskFail => "disk-fail",
        FaultKind::Clock | FaultKind::ClockYears => "clock",
        FaultKind::Membership => "members",
    }
}

/// All kinds that have a duration, in display order.
pub(super) const KINDS: [FaultKind; 10] = [
    FaultKind::Partition,
    FaultKind::Kill,
    FaultKind::Pause,
    FaultKind::Loss,
    FaultKind::Duplicate,
    FaultKind::DiskSlow,
    FaultKind::DiskStall,
    FaultKind::DiskFull,
    FaultKind::Clock,
    FaultKind::Membership,
];

/// The faults of a run, by start time. A fault that never ends lasts until the final heal, or until the end of the run.
pub(super) fn intervals(trace: &Trace) -> Vec<Interval> {
    const OPEN: Micros = Micros::MAX;

    let mut all: Vec<Interval> = Vec::new();
    for event in &trace.faults {
        let Some(Transition { kind, node, starts }) = transition(event) else { continue };
        for open in all.iter_mut().filter(|interval| interval.until_us == OPEN && interval.node == node) {
            // A disk has one state at a time.
            if open.kind == kind || (open.kind.is_of_disk() && kind.is_of_disk()) {
                open.until_us = event.at_us.max(open.from_us);
            }
        }
        if starts {
            let label = event.label.clone();
            all.push(Interval { kind, node, from_us: event.at_us, until_us: OPEN, short: short(event), label });
        }
    }

    for open in all.iter_mut().filter(|interval| interval.until_us == OPEN) {
        let end_us = if trace.healed_us > open.from_us { trace.healed_us } else { trace.end_us };
        open.until_us = end_us.max(open.from_us);
    }
    all
}

/// An event that ends the current fault of its kind and node.
struct Transition {
    kind: FaultKind,
    node: Option<usize>,
    /// Whether the event also starts a fault.
    starts: bool,
}

/// `None` for instantaneous events: lost or failing disks, and `configure` requests.
fn transition(event: &FaultEvent) -> Option<Transition> {
    Some(match event.what {
        FaultChange::Partition { cuts } => Transition { kind: FaultKind::Partition, node: None, starts: cuts > 0 },
        FaultChange::Heal => Transition { kind: FaultKind::Partition, node: None, starts: false },
        FaultChange::Kill { node } => Transition { kind: FaultKind::Kill, node: Some(node), starts: true },
        FaultChange::Restart { node } => Transition { kind: FaultKind::Kill, node: Some(node), starts: false },
        FaultChange::Pause { node } => Transition { kind: FaultKind::Pause, node: Some(node), starts: true },
        FaultChange::Resume { node } => Transition { kind: FaultKind::Pause, node: Some(node), starts: false },
        FaultChange::Loss { rate } => Transition { kind: FaultKind::Loss, node: None, starts: rate > 0.0 },
        FaultChange::Duplicate { rate } => Transition { kind: FaultKind::Duplicate, node: None, starts: rate > 0.0 },
        FaultChange::Disk { node, state } => {
            let kind = match state {
                DiskState::Works | DiskState::Slow => FaultKind::DiskSlow,
                DiskState::Stalls => FaultKind::DiskStall,
                DiskState::Full => FaultKind::DiskFull,
                DiskState::Fails => return None,
            };
            Transition { kind, node: Some(node), starts: state != DiskState::Works }
        }
        FaultChange::Clock { node, change } => {
            Transition { kind: FaultKind::Clock, node: Some(node), starts: change != ClockChange::Right }
        }
        // A membership change lasts from its first step to its last.
        FaultChange::Member { node, step } => {
            let starts = matches!(step, Step::Starts | Step::Leaves | Step::Dies);
            Transition { kind: FaultKind::Membership, node: Some(node), starts }
        }
        FaultChange::LoseDisk { .. } | FaultChange::Configure { .. } => return None,
    })
}

fn short(event: &FaultEvent) -> String {
    match event.what {
        FaultChange::Partition { .. } | FaultChange::Heal => {
            event.label.split(':').next().unwrap_or_default().trim().to_owned()
        }
        FaultChange::Kill { node }
        | FaultChange::Restart { node }
        | FaultChange::LoseDisk { node }
        | FaultChange::Disk { node, .. }
        | FaultChange::Pause { node }
        | FaultChange::Resume { node }
        | FaultChange::Clock { node, .. }
        | FaultChange::Member { node, .. } => format!("n{node}"),
        FaultChange::Configure { .. } => "configure".to_owned(),
        FaultChange::Loss { rate } | FaultChange::Duplicate { rate } => format!("{} %", (rate * 1000.0).round() / 10.0),
    }
}

/// How often a kind of fault occurred, and for how long at least one such fault was active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) kind: FaultKind,
    pub(super) times: usize,
    pub(super) lasted_us: Micros,
}

/// The count and duration of each kind that occurred.
pub(super) fn totals(intervals: &[Interval]) -> Vec<Total> {
    let mut totals = Vec::new();
    for kind in KINDS {
        let mut times = 0;
        let mut lasted_us = 0;
        let mut covered_us = 0;
        for interval in intervals.iter().filter(|interval| interval.kind == kind) {
            times += 1;
            lasted_us += interval.until_us.saturating_sub(interval.from_us.max(covered_us));
            covered_us = covered_us.max(interval.until_us);
        }
        if times > 0 {
            totals.push(Total { kind, times, lasted_us });
        }
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(at_us: Micros, what: FaultChange) -> FaultEvent {
        FaultEvent { at_us, what, label: "one: n3 cut off".to_owned() }
    }

    #[test]
    fn fault_ends_when_undone_replaced_or_healed() {
        let trace = Trace {
            healed_us: 90,
            end_us: 100,
            faults: vec![
                at(10, FaultChange::Partition { cuts: 4 }),
                at(20, FaultChange::Partition { cuts: 2 }),
                at(25, FaultChange::Kill { node: 1 }),
                at(30, FaultChange::Heal),
                at(35, FaultChange::Kill { node: 2 }),
                at(40, FaultChange::Restart { node: 1 }),
                at(50, FaultChange::Loss { rate: 0.1 }),
            ],
            ..Trace::default()
        };

        let all = intervals(&trace);

        let spans: Vec<_> = all.iter().map(|i| (i.kind, i.from_us, i.until_us)).collect();
        assert_eq!(
            spans,
            [
                (FaultKind::Partition, 10, 20),
                (FaultKind::Partition, 20, 30),
                (FaultKind::Kill, 25, 40),
                (FaultKind::Kill, 35, 90),
                (FaultKind::Loss, 50, 90),
            ]
        );
        assert_eq!(all[0].short, "one");
        assert_eq!(all[3].short, "n2");
        assert_eq!(totals(&all)[1], Total { kind: FaultKind::Kill, times: 2, lasted_us: 65 });
    }
}
