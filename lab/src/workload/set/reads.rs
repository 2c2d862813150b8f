//! Checkers for set reads: all nodes end with the same values, and a read returns only added values, including all
//! values of earlier reads. Stale reads are counted.
//!
//! Maelstrom checks none of this; its rule is in `set_full.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::missing;
use super::sets::sets;
use crate::check::bits::{difference, for_each_bit, prefix, unite};
use crate::check::monotonic::replay;
use crate::check::phantom::Phantoms;
use crate::check::staleness::ReadCounts;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::check::{Found, final_state, monotonic};
use crate::diagnostic::Example;
use crate::history::{Call, Op, Phase};
use crate::settings::Micros;

pub(super) fn final_state(view: &View<'_>) -> Found {
    let mut found = Found::default();
    compare_final_reads(view, &mut found);
    final_state::common(view, |call| matches!(call, Call::Read), &mut found);
    found
}

/// A final read that is missing values which another one has returned.
struct IncompleteRead {
    op: usize,
    missing: Vec<i64>,
}

fn compare_final_reads(view: &View<'_>, found: &mut Found) {
    let incomplete = find_incomplete_reads(view);
    let Some((node, read)) = incomplete.first_key_value() else { return };
    let example = missing::explain(view, *node, &read.missing, Some(read.op));

    let list = examples(incomplete.iter().map(|(&node, read)| {
        let what = count(read.missing.len(), "value");
        let values = examples(read.missing.iter().map(i64::to_string));
        format!("{} was missing {what} ({values}){}", view.node(node), view.never_synced_hint(node))
    }));
    let nodes = count(incomplete.len(), "node");
    let details = format!("In the end {nodes} missed values that others returned{}: {list}.", view.recovery_hint());
    found
        .note(missing::RULE, view.final_validity(), details)
        .wrong_results("the nodes ended with different values")
        .show(example);
}

/// The last such read of each node.
fn find_incomplete_reads(view: &View<'_>) -> BTreeMap<usize, IncompleteRead> {
    let sets = sets(view);
    let closing: Vec<usize> = (0..sets.reads.len()).filter(|&read| sets.reads[read].phase != Phase::Main).collect();
    let mut all = vec![0; sets.words()];
    for &read in &closing {
        unite(&mut all, sets.row(read));
    }

    // Values that no client has added have no bit.
    let mut unknown_values: BTreeMap<usize, BTreeSet<i64>> = BTreeMap::new();
    for &(read, value) in sets.unknown_values.iter().filter(|(read, _)| sets.reads[*read].phase != Phase::Main) {
        unknown_values.entry(read).or_default().insert(value);
    }
    let all_unknown: BTreeSet<i64> = unknown_values.values().flatten().copied().collect();

    let mut incomplete = BTreeMap::new();
    for &read in &closing {
        let elements = difference(&all, sets.row(read));
        let mut missing: Vec<i64> = elements.into_iter().map(|element| sets.elements[element].value).collect();
        let own = unknown_values.get(&read);
        missing.extend(all_unknown.iter().filter(|value| own.is_none_or(|own| !own.contains(value))));
        if !missing.is_empty() {
            incomplete.insert(sets.reads[read].node, IncompleteRead { op: sets.reads[read].op, missing });
        }
    }
    incomplete
}

pub(super) fn phantom(view: &View<'_>) -> Found {
    let sets = sets(view);
    let mut phantoms = Phantoms::default();
    let describe_read = |value: i64, read: usize| {
        let read = &sets.reads[read];
        Example::of(format!("{value} by {} at {}", view.node(read.node), view.time(read.completed_us)), [read.op])
    };
    phantoms.never.extend(sets.unknown_values.iter().map(|&(read, value)| describe_read(value, read)));

    let suspects: Vec<usize> = (0..sets.elements.len()).filter(|&element| !sets.elements[element].possible).collect();
    for read in 0..sets.reads.len() {
        let shown = suspects.iter().filter(|&&element| sets.shows(read, element));
        phantoms.failed.extend(shown.map(|&element| describe_read(sets.elements[element].value, read)));

        let asked = sets.asked_before_end_of(&sets.reads[read]);
        for (place, word) in sets.row(read).iter().enumerate() {
            for_each_bit(place, word & !prefix(place, asked), |element| {
                // At equal times the order is unknown.
                if sets.elements[element].invoked_us > sets.reads[read].completed_us {
                    phantoms.early.push(describe_read(sets.elements[element].value, read));
                }
            });
        }
    }
    phantoms.findings()
}

pub(super) fn monotonic(view: &View<'_>) -> Found {
    monotonic::findings(regressions(view))
}

/// Describes the reads that miss a value which an earlier read from the same process returned.
fn regressions(view: &View<'_>) -> Vec<Example> {
    let sets = sets(view);
    let numbers: BTreeMap<usize, usize> =
        sets.reads.iter().enumerate().map(|(number, read)| (read.op, number)).collect();
    let row = |op: &Op| numbers.get(&op.index).map_or(&[][..], |&read| sets.row(read));

    let mut broken = Vec::new();
    replay(
        view,
        |op| numbers.contains_key(&op.index).then_some(()),
        |shown: &mut Vec<u64>, op| {
            shown.resize(sets.words(), 0);
            unite(shown, row(op));
        },
        |shown, op| {
            let missing = difference(shown, row(op));
            let Some(&first) = missing.first() else { return };

            let what = count(missing.len(), "value");
            let list = examples(missing.iter().map(|element| sets.elements[*element].value.to_string()));
            let text = format!("{} at {} was missing {what} ({list})", view.node(op.node), view.time(op.completed_us));
            let shows_first = |earlier: &Op| numbers.get(&earlier.index).is_some_and(|read| sets.shows(*read, first));
            monotonic::add(view, &mut broken, text, op, shows_first);
        },
    );
    broken
}

pub(super) fn staleness(view: &View<'_>) -> Found {
    let sets = sets(view);
    let mut acknowledged: Vec<(Micros, usize)> = Vec::new();
    for (number, element) in sets.elements.iter().enumerate() {
        if let Some(at_us) = element.acknowledged_us
            && sets.excused(view, number).is_none()
        {
            acknowledged.push((at_us, number));
        }
    }
    acknowledged.sort_unstable();
    let mut done = acknowledged.into_iter().peekable();

    let mut expected = vec![0_u64; sets.words()];
    let mut counts = ReadCounts::default();
    for (number, read) in sets.reads.iter().enumerate().filter(|(_, read)| read.phase == Phase::Main) {
        while let Some((_, element)) = done.next_if(|&(at, _)| at < read.invoked_us) {
            expected[element / 64] |= 1 << (element % 64);
        }
        let is_stale = expected.iter().zip(sets.row(number)).any(|(all, word)| all & !word != 0);
        counts.record(is_stale);
    }
    counts.findings()
}

#[cfg(test)]
#[path = "reads_tests.rs"]
mod tests;
