//! Checks monotonic reads: within one process, a later read returns at least as much as an earlier one.
//!
//! A read is later if it was invoked after the earlier read completed. A restarted process starts empty, and a read
//! that overlaps a process exit is not compared. Each data type defines how reads are ordered.
//!
//! Maelstrom does not check this.

use std::collections::BTreeMap;

use super::view::View;
use super::words::count;
use super::{Checker, Found};
use crate::diagnostic::Example;
use crate::history::Op;

/// Wraps a data type's implementation of this checker, which ends by calling [`findings`].
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "monotonic", run }
}

/// Builds the finding for reads that returned less than an earlier read from the same process.
pub(crate) fn findings(broken: Vec<Example>) -> Found {
    let mut found = Found::default();
    if !broken.is_empty() {
        let what = count(broken.len(), "read");
        found
            .invalid("regression", format!("{what} returned less than an earlier read from the same process"))
            .wrong_results(format!("{what} returned less than an earlier read from the same node"))
            .examples(broken);
    }
    found
}

/// Adds a read to the list of those that returned less. The first also gets the earlier read, which `has_more` selects.
pub(crate) fn add(view: &View<'_>, broken: &mut Vec<Example>, text: String, read: &Op, has_more: impl Fn(&Op) -> bool) {
    let is_witness = |op: &&Op| op.node == read.node && op.completed_us < read.invoked_us && has_more(op);
    let earlier = if broken.is_empty() { view.history.ops[..read.index].iter().rfind(is_witness) } else { None };
    broken.push(Example::of(text, std::iter::once(read).chain(earlier).map(|op| op.index)));
}

/// Replays the acknowledged operations of each incarnation, in order of invocation.
///
/// `key_of` selects the operations, and only those with the same key share a state `S`. Before `check` receives an
/// operation, `remember` has added to that state all operations that had completed by its invocation.
pub(crate) fn replay<'a, K: Ord, S: Default>(
    view: &View<'a>,
    key_of: impl Fn(&'a Op) -> Option<K>,
    mut remember: impl FnMut(&mut S, &'a Op),
    mut check: impl FnMut(&S, &'a Op),
) {
    let mut groups: BTreeMap<_, Vec<&Op>> = BTreeMap::new();
    for op in view.history.ops.iter().filter(|op| op.answer().is_some()) {
        let Some(key) = key_of(op) else { continue };
        let Some(incarnation) = view.incarnation(op) else { continue };
        groups.entry((op.node, incarnation, key)).or_default().push(op);
    }

    for by_invocation in groups.into_values() {
        let mut by_completion = by_invocation.clone();
        by_completion.sort_by_key(|op| op.completed_us);
        let mut completed = by_completion.into_iter().peekable();

        let mut state = S::default();
        for op in by_invocation {
            while let Some(earlier) = completed.next_if(|earlier| earlier.completed_us < op.invoked_us) {
                remember(&mut state, earlier);
            }
            check(&state, op);
        }
    }
}
