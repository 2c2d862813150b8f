//! The invariants of internal node state, which only a simulation can check, at every step.

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Value};

use crate::history::History;
use crate::settings::Settings;

/// One data type's invariants for internal node state, with whatever they need to remember about all nodes.
pub(crate) trait Invariants {
    /// Records that a node started with empty memory.
    fn start(&mut self, _node: usize) {}

    /// Checks a node's state after a step. `history` has all operations invoked so far.
    fn observe(
        &mut self,
        _node: usize,
        _member: &Member<Heap>,
        _settings: &Settings,
        _history: &History,
    ) -> Observation {
        Observation::default()
    }

    /// The encoded size of a node's state, in bytes.
    fn bytes(&self, member: &Member<Heap>) -> u64;
}

/// The result of checking a node's state.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// Descriptions of the violated invariants.
    pub(crate) broken: Vec<String>,
    /// The total of the node's counter, if it has changed.
    pub(crate) total: Option<i64>,
}

/// The encoded size of a value or key, in bytes.
pub(super) fn bytes(value: Value<'_>) -> u64 {
    match value {
        Value::Int(int) => int.to_string().len() as u64,
        Value::Text(text) => serde_json::Value::from(text).to_string().len() as u64,
    }
}
