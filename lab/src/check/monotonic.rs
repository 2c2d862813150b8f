//! Checks monotonic reads: within one process, a later read returns at least as much as an earlier one.
//!
//! A read is later if it was invoked after the earlier read completed. A restarted process starts empty, and a read
//! that overlaps a process exit is not compared. Each data type defines how reads are ordered.

use std::collections::BTreeMap;

use super::view::View;
use super::words::count;
use super::{Checker, Found};
use crate::diagnostic::Example;
use crate::history::Op;

/// Wraps a data type's implementation of this checker, which ends by calling [`findings`].
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "monotonic", meaning: "reads from one process are monotonic", run }
}

/// Builds the finding for reads that returned less than an earlier read from the same process.
pub(crate) fn findings(broken: Vec<Example>) -> Found {
    let mut found = Found::default();
    if !broken.is_empty() {
        let what = count(broken.len(), "read");
        found
            .invalid("regression", format!("{what} returned less than an earlier read from the same process"))
            .examples(broken);
    }
    found
}

/// Adds a read to the list of those that returned less. The first also gets the earlier read, which `has_more` selects.
pub(crate) fn add(view: &View<'_>, broken: &mut Vec<Example>, text: String, read: &Op, has_more: impl Fn(&Op) -> bool) {
    let before = &view.history.ops[..if broken.is_empty() { read.index } else { 0 }];
    let earlier = before.iter().rfind(|op| op.node == read.node && op.completed_us < read.invoked_us && has_more(op));
    broken.push(Example::of(text, std::iter::once(read).chain(earlier).map(|op| op.index)));
}

/// The acknowledged operations of one incarnation, sorted both by invocation and by completion.
struct Incarnation<'a> {
    invoked: Vec<&'a Op>,
    completed: Vec<&'a Op>,
}

/// Calls `each` with every operation of an incarnation, in order of invocation, after calling `past` with all
/// operations that had completed by then.
pub(crate) fn replay<'a, K: Ord, S: Default>(
    view: &View<'a>,
    relevant: impl Fn(&'a Op) -> Option<K>,
    mut past: impl FnMut(&mut S, &'a Op),
    mut each: impl FnMut(&S, &'a Op),
) {
    let mut incarnations: BTreeMap<(usize, usize, K), Incarnation<'a>> = BTreeMap::new();
    for op in view.history.ops.iter().filter(|op| op.answer().is_some()) {
        let (Some(key), Some(incarnation)) =
            (relevant(op), view.uptime.incarnation(op.node, op.invoked_us, op.completed_us))
        else {
            continue;
        };
        let incarnation = incarnations
            .entry((op.node, incarnation, key))
            .or_insert_with(|| Incarnation { invoked: vec![], completed: vec![] });
        incarnation.invoked.push(op);
        incarnation.completed.push(op);
    }
    for mut incarnation in incarnations.into_values() {
        incarnation.completed.sort_by_key(|op| op.completed_us);
        let mut state = S::default();
        let mut done = incarnation.completed.into_iter().peekable();
        for op in incarnation.invoked {
            while let Some(before) = done.next_if(|before| before.completed_us < op.invoked_us) {
                past(&mut state, before);
            }
            each(&state, op);
        }
    }
}
