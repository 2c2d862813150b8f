//! Checks that all nodes end in the same state: in the final reads, in the lab's inspection and, in simulation, in
//! memory.
//!
//! Maelstrom does not compare nodes, and tolerates a final read without a reply. A running node that answers none still
//! fails a challenge.
//!
//! Each data type compares its own results. This module has the parts that all data types share.

use std::collections::BTreeMap;

use super::view::View;
use super::words::{count, examples};
use super::{Checker, Found};
use crate::diagnostic::{Diagnostic, Event, Evidence, Example};
use crate::history::{Call, Op};
use crate::judgement::Validity;

/// The maximum number of nodes whose last write of a key is evidence.
const MAX_WRITERS: usize = 5;
/// The number of different results that a finding lists.
const MAX_RESULTS: usize = 3;

/// Wraps a data type's implementation of this checker.
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "final-state", run }
}

/// The checks that are independent of the data type: nodes whose state differs in memory, and nodes that do not answer.
/// `is_read` selects the read-only calls.
pub(crate) fn common(view: &View<'_>, is_read: impl Fn(&Call) -> bool, found: &mut Found) {
    if !view.trace.diverged.is_empty() {
        let n = count(view.trace.diverged.len(), "node");
        let hint = view.recovery_hint();
        let list = examples(view.trace.diverged.iter().cloned());
        let message = format!("In the end {n} had a different state from the first{hint}: {list}.");
        found
            .note("different-memory", view.final_validity(), message)
            .wrong_results("the nodes ended in different states");
    }

    let is_any_answered = view.closing().any(|op| is_read(&op.call) && op.answer().is_some());
    if let Some(failure) = silent_nodes(view, is_read) {
        found.diagnostics.push(failure);
    } else if !is_any_answered {
        let symptom = "No final read was answered, so the final state is unknown.".to_owned();
        found.unknown("no-final-read", symptom).wrong_results("no final read was answered");
    }
}

/// The failure of running nodes that answered none of their final reads.
pub(crate) fn silent_nodes(view: &View<'_>, is_read: impl Fn(&Call) -> bool) -> Option<Diagnostic> {
    let mut reads = view.history.unanswered_final_reads(is_read);
    reads.retain(|read| view.uptime.alive_at_end(read.node));
    if reads.is_empty() {
        return None;
    }

    let symptom = format!("{} answered no final read after all faults had ended", count(reads.len(), "node"));
    let mut failure = Diagnostic::new(Diagnostic::SILENT_NODES, Validity::Invalid, symptom);
    failure
        .examples(reads.into_iter().map(|read| Example::explained(view.node(read.node), view.explain_failure(read))));
    Some(failure)
}

/// Describes each key on which nodes disagree. `keys` has each key's final results with their reads, and `writes`
/// returns whether an operation changes a key.
pub(crate) fn differing(
    view: &View<'_>,
    keys: BTreeMap<u64, Vec<(String, &Op)>>,
    writes: impl Fn(&Op, u64) -> bool,
) -> Vec<Example> {
    let mut differ = Vec::new();
    for (key, shown) in keys {
        let Some(mut example) = disagreement(view, &format!("k{key} is "), shown) else { continue };

        // Only the evidence of the first example is shown.
        if differ.is_empty() {
            let changes = view.history.ops.iter().filter(|op| op.may_have_happened() && writes(op, key));
            let last: BTreeMap<usize, usize> = changes.map(|op| (op.node, op.index)).collect();
            let note = |(node, op)| (Event::Request(op), format!("last write of k{key} at {}", view.node(node)));
            example.evidence.events.splice(0..0, last.into_iter().take(MAX_WRITERS).map(note));
        }
        differ.push(example);
    }
    differ
}

/// Lists the distinct results and the nodes that returned them, most frequent first:
/// `41 at n0, n1, n2 and 4 more; 40 at n3`. `None` if all agree.
pub(crate) fn disagreement<'a>(
    view: &View<'_>,
    prefix: &str,
    shown: impl IntoIterator<Item = (String, &'a Op)>,
) -> Option<Example> {
    // For each result, the last read of each node that returned it.
    let mut groups: BTreeMap<String, BTreeMap<usize, usize>> = BTreeMap::new();
    for (what, read) in shown {
        groups.entry(what).or_default().insert(read.node, read.index);
    }
    if groups.len() < 2 {
        return None;
    }

    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
    let rest = groups.len().saturating_sub(MAX_RESULTS);
    groups.truncate(MAX_RESULTS);

    let reads = groups
        .iter()
        .filter_map(|(what, reads)| Some((Event::Reply(*reads.values().next()?), format!("{prefix}{what}"))));
    let evidence = Evidence { events: reads.collect(), ..Evidence::default() };

    let list: Vec<String> = groups
        .into_iter()
        .map(|(what, nodes)| format!("{what} at {}", examples(nodes.into_keys().map(|node| view.node(node)))))
        .collect();
    let list = list.join("; ");
    let more = if rest == 0 { String::new() } else { format!("; and {rest} more") };
    Some(Example { text: format!("{prefix}{list}{more}"), evidence, cause: view.no_replication() })
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::judgement::Validity;
    use crate::settings::Workload;
    use crate::trace::FaultChange;

    #[test]
    fn diverged_memory_is_invalid_even_if_reads_agree() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(0, 100, 101, 7);
        run.end(&[7]);
        run.trace.diverged.push("n1: a dot of n0 less".to_owned());

        run.finds("final-state", Validity::Invalid, &["n1: a dot of n0 less"]);
    }

    #[test]
    fn unanswered_final_read_is_invalid_unless_down() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(0, 100, 101, 7);
        run.read(0, 20_000, 20_001, &[7]);
        run.info(1, 20_000, Call::Read);

        run.finds("final-state", Validity::Invalid, &["1 node answered no final read", "n1"]);

        run.fault(5000, FaultChange::Kill { node: 1 });
        run.is_silent("final-state");
    }

    #[test]
    fn without_any_final_read_the_state_is_unknown() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(0, 100, 101, 7);
        run.finds("final-state", Validity::Unknown, &["No final read was answered"]);
    }
}
