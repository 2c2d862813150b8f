//! The invariant of a node's counter: its total stays between the smallest and the largest possible sum.

use rumormill_core::Member;
use rumormill_core::storage::Heap;

use super::sums::SumRange;
use crate::history::{Call, History};
use crate::settings::Settings;
use crate::workload::inside::{Invariants, Observation};

/// The totals of all nodes, and the possible range.
#[derive(Debug)]
pub(crate) struct Bounded {
    /// The total of each node.
    totals: Vec<i128>,
    /// The totals that the first `ops_seen` operations allow.
    possible: SumRange,
    ops_seen: usize,
}

impl Bounded {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { totals: vec![0; nodes], possible: SumRange::default(), ops_seen: 0 }
    }
}

impl Invariants for Bounded {
    fn start(&mut self, node: usize) {
        self.totals[node] = 0;
    }

    fn observe(&mut self, node: usize, member: &Member<Heap>, _: &Settings, history: &History) -> Observation {
        let total = member.store().counter.value();
        if self.totals[node] == total {
            return Observation::default();
        }
        self.totals[node] = total;

        for op in &history.ops[self.ops_seen..] {
            if let Call::Increment(delta) = op.call {
                self.possible.include(delta.into());
            }
        }
        self.ops_seen = history.ops.len();

        let mut observation =
            Observation { total: Some(i64::try_from(total).unwrap_or(i64::MAX)), ..Observation::default() };
        let SumRange { min, max } = self.possible;
        if !(min..=max).contains(&total) {
            observation.broken.push(format!("the counter is {total}, but the possible range is ({min}, {max})"));
        }
        observation
    }

    /// A cell for each row.
    fn bytes(&self, member: &Member<Heap>) -> u64 {
        member.replica().causality.rows.len() as u64 * 24
    }
}
