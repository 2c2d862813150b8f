//! Checks that a read returns no value that was never written, whose write failed, or whose write was invoked later. A
//! read may return a value whose write has an unknown outcome.

use std::collections::BTreeMap;

use super::view::View;
use super::words::count;
use super::{Checker, Found};
use crate::diagnostic::Example;
use crate::history::Op;
use crate::settings::Micros;

/// Wraps a data type's implementation of this checker.
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "phantom", meaning: "reads return only values that were written", run }
}

/// Descriptions of the reads that returned an impossible value.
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
                found.invalid(what, format!("{} a value {what}", shows(list.len()))).examples(list);
            }
        }
        found
    }
}

fn shows(n: usize) -> String {
    format!("{} {}", count(n, "read"), if n == 1 { "shows" } else { "show" })
}

/// Pairs of a key and a value.
type Entries = Vec<(u64, i64)>;

/// Finds the phantoms of a key-value data type. `written` returns the pairs that an operation writes, and `shown` those
/// in its reply.
pub(crate) fn under_keys(
    view: &View<'_>,
    written: impl Fn(&Op) -> Entries,
    shown: impl Fn(&Op) -> Entries,
) -> Phantoms {
    // For each pair: the earliest invocation of a write, and whether a write may have happened.
    let mut writes: BTreeMap<(u64, i64), (Micros, bool)> = BTreeMap::new();
    for op in &view.history.ops {
        for entry in written(op) {
            let write = writes.entry(entry).or_insert((op.invoked_us, false));
            write.1 |= op.may_have_happened();
        }
    }
    let mut phantoms = Phantoms::default();
    for op in &view.history.ops {
        for (key, value) in shown(op) {
            let describe = || {
                Example::of(
                    format!("k{key}={value} by {} at {}", view.node(op.node), view.time(op.completed_us)),
                    [op.index],
                )
            };
            match writes.get(&(key, value)) {
                None => phantoms.never.push(describe()),
                Some((_, false)) => phantoms.failed.push(describe()),
                Some(&(invoked_us, true)) if invoked_us > op.completed_us => phantoms.early.push(describe()),
                Some((_, true)) => {}
            }
        }
    }
    phantoms
}
