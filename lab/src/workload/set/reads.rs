//! Checkers for set reads: all nodes end with the same values, and a read returns only added values, including all
//! values of earlier reads. Stale reads are counted.

use std::collections::{BTreeMap, BTreeSet};

use super::missing;
use super::sets::sets;
use crate::check::bits::{for_each_bit, prefix};
use crate::check::monotonic::replay;
use crate::check::phantom::Phantoms;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::check::{Found, final_state, monotonic, staleness};
use crate::diagnostic::Example;
use crate::history::{Call, Op, Phase};
use crate::settings::Micros;

pub(super) fn final_state(view: &View<'_>) -> Found {
    let mut found = Found::default();
    differ(view, &mut found);
    final_state::common(view, |call| matches!(call, Call::Read), &mut found);
    found
}

fn differ(view: &View<'_>, found: &mut Found) {
    let sets = sets(view);
    let closing: Vec<usize> = (0..sets.reads.len()).filter(|&read| sets.reads[read].phase != Phase::Main).collect();
    let mut all = vec![0; sets.words()];
    for &read in &closing {
        all.iter_mut().zip(sets.row(read)).for_each(|(all, word)| *all |= word);
    }
    let mut unknown_values: BTreeMap<usize, BTreeSet<i64>> = BTreeMap::new();
    for &(read, value) in sets.unknown_values.iter().filter(|(read, _)| sets.reads[*read].phase != Phase::Main) {
        unknown_values.entry(read).or_default().insert(value);
    }
    let all_unknown: BTreeSet<i64> = unknown_values.values().flatten().copied().collect();
    let mut missing_by_node: BTreeMap<usize, (usize, Vec<i64>)> = BTreeMap::new();
    for &read in &closing {
        let mut missing = Vec::new();
        for (place, (all, word)) in all.iter().zip(sets.row(read)).enumerate() {
            for_each_bit(place, all & !word, |element| missing.push(sets.elements[element].value));
        }
        let own = unknown_values.get(&read);
        missing.extend(all_unknown.iter().filter(|value| own.is_none_or(|own| !own.contains(value))));
        if !missing.is_empty() {
            missing_by_node.insert(sets.reads[read].node, (sets.reads[read].op, missing));
        }
    }
    if let Some((node, (read, values))) = missing_by_node.first_key_value() {
        let example = missing::explain(view, *node, values, Some(*read));
        let (n, hint) = (count(missing_by_node.len(), "node"), view.recovery_hint());
        let list = examples(missing_by_node.into_iter().map(|(node, (_, values))| {
            let what = count(values.len(), "value");
            let asked = view.never_synced_hint(node);
            format!("{} was missing {what} ({}){asked}", view.node(node), examples(values.iter().map(i64::to_string)))
        }));
        let details = format!("In the end {n} missed values that others returned{hint}: {list}.");
        found.note(missing::RULE, view.final_validity(), details).show(example);
    }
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
    monotonic::findings(forgotten(view))
}

/// Describes the reads that miss a value which an earlier read from the same process returned.
fn forgotten(view: &View<'_>) -> Vec<Example> {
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
            shown.iter_mut().zip(row(op)).for_each(|(all, word)| *all |= word);
        },
        |shown, op| {
            let missing = shown.iter().zip(row(op)).enumerate().map(|(place, (all, word))| (place, all & !word));
            let mut values = Vec::new();
            for (place, word) in missing {
                for_each_bit(place, word, |element| values.push(element));
            }
            if !values.is_empty() {
                let what = count(values.len(), "value");
                let (node, at) = (view.node(op.node), view.time(op.completed_us));
                let list = examples(values.iter().map(|element| sets.elements[*element].value.to_string()));
                let has_it =
                    |earlier: &Op| numbers.get(&earlier.index).is_some_and(|read| sets.shows(*read, values[0]));
                monotonic::add(view, &mut broken, format!("{node} at {at} was missing {what} ({list})"), op, has_it);
            }
        },
    );
    broken
}

pub(super) fn staleness(view: &View<'_>) -> Found {
    staleness::findings(stale(view))
}

/// Returns the number of reads and of stale reads.
fn stale(view: &View<'_>) -> (usize, usize) {
    let sets = sets(view);
    let mut acknowledged: Vec<(Micros, usize)> = Vec::new();
    for (number, element) in sets.elements.iter().enumerate() {
        acknowledged
            .extend(element.acknowledged_us.filter(|_| sets.excused(view, number).is_none()).map(|at| (at, number)));
    }
    acknowledged.sort_unstable();
    let mut done = acknowledged.into_iter().peekable();
    let mut expected = vec![0_u64; sets.words()];
    let (mut reads, mut stale) = (0, 0);
    for (number, read) in sets.reads.iter().enumerate().filter(|(_, read)| read.phase == Phase::Main) {
        while let Some((_, element)) = done.next_if(|&(at, _)| at < read.invoked_us) {
            expected[element / 64] |= 1 << (element % 64);
        }
        reads += 1;
        stale += usize::from(expected.iter().zip(sets.row(number)).any(|(all, word)| all & !word != 0));
    }
    (reads, stale)
}

#[cfg(test)]
#[path = "reads_tests.rs"]
mod tests;
