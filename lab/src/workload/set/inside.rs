//! The invariant of a node's set: it only grows, and contains only values that were added.

use std::collections::HashSet;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Value};

use crate::history::{Call, History};
use crate::settings::{Settings, value_of};
use crate::workload::inside::{self, Invariants, Observation};

/// The sizes of all sets, and the values that clients added.
#[derive(Debug)]
pub(crate) struct Grows {
    /// The number of values that each node stored after its last step.
    sizes: Vec<usize>,
    /// The values that clients asked to add in the first `ops_seen` operations.
    added: HashSet<i64>,
    ops_seen: usize,
}

impl Grows {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { sizes: vec![0; nodes], added: HashSet::new(), ops_seen: 0 }
    }
}

impl Invariants for Grows {
    fn start(&mut self, node: usize) {
        self.sizes[node] = 0;
    }

    fn observe(&mut self, node: usize, member: &Member<Heap>, settings: &Settings, history: &History) -> Observation {
        let set = &member.store().set;
        let new = &history.ops[self.ops_seen..];
        self.added.extend(new.iter().filter_map(|op| if let Call::Add(value) = op.call { Some(value) } else { None }));
        self.ops_seen = history.ops.len();

        let old_size = std::mem::replace(&mut self.sizes[node], set.len());
        let mut observation = Observation::default();
        if set.len() < old_size {
            observation.broken.push(format!("the set shrank from {old_size} to {} values", set.len()));
        }

        let was_added = |value: i64| self.added.contains(&value) || settings.is_preloaded(value);
        for value in set.values_from(old_size) {
            let is_ours = match value {
                Value::Int(int) => !settings.values.is_text(int) && was_added(int),
                Value::Text(text) => value_of(text).is_some_and(|int| settings.values.is_text(int) && was_added(int)),
            };
            if !is_ours {
                observation.broken.push(format!("the set contains {value:?}, which was never added"));
            }
        }
        observation
    }

    fn bytes(&self, member: &Member<Heap>) -> u64 {
        member.store().set.values().map(|value| inside::bytes(value) + 2).sum()
    }
}
