//! A comparable snapshot of a node's state. It is independent of the digest, so that tests can check the digest against
//! it.

use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::causality::RowId;
use rumormill_core::data_type::Application;
use rumormill_core::replicated::Sign;
use rumormill_core::{Member, Store, Value};

/// A node's whole state in canonical order, excluding any custom data type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The set's values, formatted with `Debug`.
    pub set: BTreeSet<String>,
    /// The counter's non-zero totals, keyed by node, epoch and whether they are increments.
    pub cells: BTreeMap<(String, u64, bool), u64>,
    /// The map's keys, each with its value and timestamp.
    pub map: BTreeMap<String, (String, u64)>,
    /// The ids of the members.
    pub members: BTreeSet<String>,
}

impl State {
    /// Takes a snapshot of a member, in O(state · log state).
    ///
    /// # Panics
    /// The node lists a value of its set twice.
    #[must_use]
    pub fn of<S: Application>(node: &Member<S>) -> Self {
        // Destructured exhaustively, so that a new data type does not compile until it is handled here.
        let Store { set, counter, map, members: _, own: _ } = node.store();
        let causality = &node.replica().causality;
        let show = |value: Value<'_>| format!("{value:?}");

        let mut state = Self::default();
        for value in set.values() {
            let is_new = state.set.insert(show(value));
            assert!(is_new, "{value:?} is in the set twice");
        }

        for row in (0..causality.rows.len() as u32).map(RowId) {
            let (id, incarnation) = causality.name(row);
            for sign in Sign::ALL {
                let number = counter.cell(row, sign);
                if number > 0 {
                    state.cells.insert((id.to_owned(), incarnation, sign == Sign::P), number);
                }
            }
        }

        state.members = node.members().map(str::to_owned).collect();
        for (key, value, stamp_us) in map.stored() {
            state.map.insert(show(key), (show(value), stamp_us));
        }
        state
    }

    /// Summarizes the differences from `other`.
    #[must_use]
    pub fn against(&self, other: &Self) -> String {
        let Self { set, cells, map, members } = self;
        let lacks = other.set.difference(set).count();
        let more = set.difference(&other.set).count();
        let cells = differing(cells, &other.cells);
        let keys = differing(map, &other.map);
        let members = members.symmetric_difference(&other.members).count();
        format!("{lacks} values missing, {more} more; {cells} counter cells, {keys} keys and {members} members differ")
    }
}

/// Counts the keys whose values differ or that exist in only one map.
fn differing<K: Ord, V: PartialEq>(one: &BTreeMap<K, V>, other: &BTreeMap<K, V>) -> usize {
    let of_other = other.iter().filter(|(key, value)| one.get(key) != Some(value)).count();
    of_other + one.keys().filter(|key| !other.contains_key(key)).count()
}
