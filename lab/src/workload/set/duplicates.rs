//! Checks that no reply lists a value twice.
//!
//! Maelstrom does not check this in effect: Jepsen's set-full looks for duplicates, but its condition never holds.

use std::collections::BTreeMap;

use super::sets::sets;
use crate::check::Found;
use crate::check::view::View;
use crate::check::words::count;
use crate::diagnostic::Example;
use crate::history::Call;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let sets = sets(view);
    let repeated = &sets.repeated;
    if !repeated.is_empty() {
        let list = repeated.iter().map(|&(read, value)| {
            let read = &sets.reads[read];
            Example::of(format!("{value} by {} at {}", view.node(read.node), view.time(read.completed_us)), [read.op])
        });
        let symptom = format!("A reply listed a value more than once, {}", count(repeated.len(), "time"));
        let failure = found.invalid("duplicate-value", symptom).wrong_results("a reply listed a value more than once");
        failure.examples(list).append(retry_hint(view, repeated));
    }
    found
}

/// Returns a note if retried adds explain all the duplicates.
fn retry_hint(view: &View<'_>, repeated: &[(usize, i64)]) -> &'static str {
    let mut adds: BTreeMap<i64, usize> = BTreeMap::new();
    for op in &view.history.ops {
        if let Call::Add(value) = op.call {
            *adds.entry(value).or_default() += 1;
        }
    }

    if repeated.iter().all(|(_, value)| adds.get(value).is_some_and(|times| *times > 1)) {
        " Clients retried these adds after lost replies. Maelstrom adds each value once: with --ignore duplicates \
         the run is judged as in Maelstrom."
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::Workload;

    #[test]
    fn value_in_two_replies_is_not_a_duplicate() {
        let mut run = Run::new(Workload::GSet, 2);
        run.add(0, 100, 101, 7);
        run.end(&[7]);
        run.passes();
    }

    #[test]
    fn a_value_twice_in_one_reply_is_invalid() {
        let mut run = Run::new(Workload::GSet, 2);
        run.add(0, 100, 101, 7);
        run.add(0, 110, 111, 8);
        run.read(1, 200, 201, &[7, 8, 7]);
        run.finds("duplicates", Validity::Invalid, &["7 by n1 at 0.20 s", "1 time"]);
    }

    #[test]
    fn value_added_twice_counts_once() {
        let mut run = Run::new(Workload::GSet, 1);
        run.add(0, 100, 101, 7);
        run.add(0, 110, 111, 7);
        run.read(0, 200, 201, &[7, 7]);
        run.finds("duplicates", Validity::Invalid, &["7 by n0", "--ignore duplicates"]);
        run.history.ops.pop();
        run.end(&[7]);
        run.passes();
    }

    #[test]
    fn phantom_value_can_be_a_duplicate() {
        let mut run = Run::new(Workload::GSet, 1);
        run.read(0, 200, 201, &[99, 98, 99]);
        run.finds("duplicates", Validity::Invalid, &["99 by n0"]);
    }
}
