//! The figures of one setting in the experiment `fanout`.

use std::collections::{BTreeMap, HashSet};

use super::super::observation::Observation;
use crate::check::figures::quantiles;
use crate::diagnostic::route::Learning;
use crate::history::{Answer, Call, Op, Phase};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::text::{ms_or_none, share};
use crate::studies::sweep::{Cell, Condition, Point};
use crate::trace::NEVER;

/// The options of the profile that is measured beside the fanouts.
pub(crate) const PROFILE: [&str; 2] = ["--profile", "low-latency"];

/// How the nodes were configured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Random {
        fanout: u8,
        interval_ms: u32,
    },
    /// [`PROFILE`].
    Profile,
    /// The nodes cannot be configured.
    Fixed,
}

impl Choice {
    pub(super) fn label(self) -> String {
        match self {
            Self::Random { fanout, interval_ms } => format!("{fanout}/{interval_ms}"),
            Self::Profile => PROFILE[1].to_owned(),
            Self::Fixed => "your node".to_owned(),
        }
    }

    pub(super) fn fanout(self) -> Option<u8> {
        if let Self::Random { fanout, .. } = self { Some(fanout) } else { None }
    }
}

/// Ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Quality {
    Valid,
    /// The only failure is that values did not reach every node.
    Lossy,
    Invalid,
}

/// The figures of one run.
pub(super) struct Measured {
    pub quality: Quality,
    /// As Maelstrom counts: reads are operations too.
    pub per_op: f64,
    /// As `gossip_stats` counts.
    pub per_broadcast: f64,
    pub bytes_per_op: f64,
    /// The share of the nodes that a value reached, on average.
    pub delivered: f64,
    /// The median latency. With partitions, that would mostly measure their length, so it is the slowest catch-up.
    pub latency_ms: Option<f64>,
    /// Whether some values travelled in a form that the lab cannot read, so that only a later read showed them.
    pub is_latency_from_reads: bool,
}

impl Measured {
    /// The latency, marked if it is only an upper bound.
    pub(super) fn latency(&self) -> String {
        let is_bound = self.is_latency_from_reads && self.latency_ms.is_some_and(f64::is_finite);
        format!("{}{}", if is_bound { "≤ " } else { "" }, ms_or_none(self.latency_ms))
    }

    /// The figures of a valid run, in which every value has reached every node.
    pub(super) fn of_valid(point: &Point, per_broadcast: f64) -> Self {
        Self {
            quality: Quality::Valid,
            per_op: point.messages_per_op.mean,
            per_broadcast,
            bytes_per_op: point.bytes_per_op.mean,
            delivered: 1.0,
            is_latency_from_reads: false,
            latency_ms: match point.cell.condition {
                Condition::Calm => point.median_ms(),
                Condition::Partition => point.max_ms(),
            },
        }
    }

    pub(super) fn of_run(run: &Observation, condition: Condition) -> Self {
        // Only the condition of the cell affects the figures.
        let cell = Cell { strategy: String::new(), fanout: 0, interval_ms: 0, condition };
        let figures = Self {
            is_latency_from_reads: Learning::of(&run.history, &run.trace).is_unexplained,
            ..Self::of_valid(&Point::of_run(cell, &run.run()), run.judgement.messages_per_broadcast())
        };
        if run.failure().is_none() {
            return figures;
        }

        let delivered = delivered_share(run);
        let is_lossy = delivered < 1.0 && run.has_only_missing_values();
        let quality = if is_lossy { Quality::Lossy } else { Quality::Invalid };
        let latency_ms = match condition {
            _ if delivered == 1.0 => figures.latency_ms,
            Condition::Calm => median_spreading_ms(run),
            Condition::Partition => Some(f64::INFINITY),
        };
        Self { quality, delivered, latency_ms, ..figures }
    }
}

/// Each acknowledged broadcast, with its value.
fn broadcasts(run: &Observation) -> impl Iterator<Item = (&Op, i64)> {
    let acknowledged = run.history.ops.iter().filter(|op| op.answer().is_some());
    acknowledged.filter_map(|op| if let Call::Add(value) = op.call { Some((op, value)) } else { None })
}

/// Counts the acknowledged values in each node's final read.
fn delivered_share(run: &Observation) -> f64 {
    let values: HashSet<i64> = broadcasts(run).map(|(_, value)| value).collect();
    let mut stored_by_node = BTreeMap::new();
    for read in run.history.ops.iter().filter(|op| op.phase != Phase::Main) {
        let Some(Answer::Elements(listed)) = read.answer() else { continue };
        let listed = HashSet::from_iter(listed.to_vec());
        stored_by_node.insert(read.node, values.intersection(&listed).count());
    }
    share(stored_by_node.values().sum(), values.len() * run.settings.nodes)
}

/// The median time until a value was at the last node that it ever reached.
fn median_spreading_ms(run: &Observation) -> Option<f64> {
    let spreading_ms = |(op, value): (&Op, i64)| {
        let last_us = run.trace.arrivals.get(&value)?.iter().filter(|at| **at != NEVER).max()?;
        Some(last_us.saturating_sub(op.completed_us) as f64 / 1e3)
    };
    let times = quantiles(broadcasts(run).filter_map(spreading_ms).collect());
    (times.count > 0).then_some(times.median)
}

/// The results of one choice, without and with a partition.
pub(super) struct Setting {
    pub choice: Choice,
    pub calm: Measured,
    pub split: Measured,
}

impl Setting {
    pub(super) fn quality(&self) -> Quality {
        self.calm.quality.max(self.split.quality)
    }

    pub(super) fn under(&self, condition: Condition) -> &Measured {
        match condition {
            Condition::Calm => &self.calm,
            Condition::Partition => &self.split,
        }
    }

    /// Whether both runs are valid, and stay under the limit per operation.
    pub(super) fn keeps_limit_per_op(&self) -> bool {
        self.quality() == Quality::Valid && self.calm.per_op.max(self.split.per_op) < MESSAGES_PER_OP_LIMIT
    }

    /// Whether they also stay under it per broadcast.
    pub(super) fn keeps_limit_per_broadcast(&self) -> bool {
        self.keeps_limit_per_op() && self.calm.per_broadcast.max(self.split.per_broadcast) < MESSAGES_PER_OP_LIMIT
    }
}
