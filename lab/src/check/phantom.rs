//! Checks that a read returns no value that was never written, whose write failed, or whose write was invoked later. A
//! read may return a value whose write has an unknown outcome.
//!
//! Maelstrom does not check this for sets, and a finding of this checker fails no challenge.

use std::collections::{BTreeMap, BTreeSet};

use super::view::View;
use super::words::count;
use super::{Checker, Found};
use crate::diagnostic::{Event, Example};
use crate::history::Op;
use crate::settings::Micros;

/// Wraps a data type's implementation of this checker.
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "phantom", run }
}

/// The impossible values that reads have returned. The evidence of each begins with the request of its read.
#[derive(Debug, Default)]
pub(crate) struct Phantoms {
    /// The value was never written.
    pub(crate) never: Vec<Example>,
    /// The value's write had failed.
    pub(crate) failed: Vec<Example>,
    /// The value's write had not been invoked yet.
    pub(crate) early: Vec<Example>,
}

impl Phantoms {
    pub(crate) fn findings(self) -> Found {
        let mut found = Found::default();
        for (list, what) in [
            (self.never, "that was never written"),
            (self.failed, "whose write had failed"),
            (self.early, "before its write was invoked"),
        ] {
            if !list.is_empty() {
                let symptom = format!("{} a value {what}", shows(&list));
                found.invalid(what, symptom.clone()).wrong_results(symptom).examples(list);
            }
        }
        found
    }
}

/// Counts the reads. One read may have many impossible values, each of which is an example.
fn shows(examples: &[Example]) -> String {
    let first_events = examples.iter().filter_map(|example| example.evidence.events.first());
    let reads: BTreeSet<Event> = first_events.map(|(request, _)| *request).collect();
    let n = reads.len();
    format!("{} {}", count(n, "read"), if n == 1 { "shows" } else { "show" })
}

/// Pairs of a key and a value.
type Entries = Vec<(u64, i64)>;

/// All writes of one value to one key.
struct Writes {
    first_invoked_us: Micros,
    may_have_happened: bool,
}

/// Finds the phantoms of a key-value data type. `written` returns the pairs that an operation writes, and `shown` those
/// in its reply.
pub(crate) fn under_keys(
    view: &View<'_>,
    written: impl Fn(&Op) -> Entries,
    shown: impl Fn(&Op) -> Entries,
) -> Phantoms {
    let mut writes_by_entry = BTreeMap::new();
    for op in &view.history.ops {
        for entry in written(op) {
            let writes = writes_by_entry
                .entry(entry)
                .or_insert(Writes { first_invoked_us: op.invoked_us, may_have_happened: false });
            writes.may_have_happened |= op.may_have_happened();
        }
    }

    let mut phantoms = Phantoms::default();
    for op in &view.history.ops {
        for (key, value) in shown(op) {
            let list = match writes_by_entry.get(&(key, value)) {
                None => &mut phantoms.never,
                Some(writes) if !writes.may_have_happened => &mut phantoms.failed,
                Some(writes) if writes.first_invoked_us > op.completed_us => &mut phantoms.early,
                Some(_) => continue,
            };
            let text = format!("k{key}={value} by {} at {}", view.node(op.node), view.time(op.completed_us));
            list.push(Example::of(text, [op.index]));
        }
    }
    phantoms
}
