//! Tests of the checkers for set reads.

use proptest::prelude::*;

use crate::check::testing::{Run, histories};
use crate::check::view::View;
use crate::history::{Answer, Call, History, Op, Phase};
use crate::judgement::Validity;
use crate::settings::Workload;

#[test]
fn equal_sets_in_any_order_pass() {
    let mut run = Run::new(Workload::GSet, 2);
    run.add(0, 100, 101, 7);
    run.add(0, 110, 111, 8);
    run.read(0, 20_000, 20_001, &[7, 8]);
    run.read(1, 20_000, 20_001, &[8, 7]);
    run.passes();
}

#[test]
fn missing_an_unacknowledged_value_is_divergence() {
    let mut run = Run::new(Workload::GSet, 2);
    run.info(0, 100, Call::Add(7));
    run.read(0, 20_000, 20_001, &[7]);
    run.read(1, 20_000, 20_001, &[]);
    run.finds("final-state", Validity::Invalid, &["n1 was missing 1 value (7)"]);
}

#[test]
fn phantom_on_one_node_is_divergence() {
    let mut run = Run::new(Workload::GSet, 2);
    run.read(0, 20_000, 20_001, &[]);
    run.read(1, 20_000, 20_001, &[99]);
    run.finds("final-state", Validity::Invalid, &["n0 was missing 1 value (99)"]);
}

#[test]
fn inspection_counts_as_a_final_read() {
    let mut run = Run::new(Workload::GSet, 2);
    run.add(0, 100, 101, 7);
    run.end(&[7]);
    run.read(1, 20_600, 20_601, &[]);
    run.finds("final-state", Validity::Invalid, &["n1 was missing"]);
}

#[test]
fn a_value_of_unknown_outcome_may_appear() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.info(0, 100, Call::Add(7));
    run.read(0, 200, 201, &[7]);
    run.is_silent("phantom");
}

#[test]
fn never_added_value_is_invalid() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.add(0, 100, 101, 7);
    run.read(0, 200, 201, &[7, 99]);
    run.finds("phantom", Validity::Invalid, &["was never written", "99 by n0 at 0.20 s"]);
}

#[test]
fn a_value_whose_add_failed_is_invalid() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.fail(0, 100, Call::Add(7));
    run.read(0, 200, 201, &[7]);
    run.finds("phantom", Validity::Invalid, &["whose write had failed", "7 by n0"]);
}

#[test]
fn a_value_shown_before_it_was_added_is_invalid() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.read(0, 100, 101, &[7]);
    run.add(0, 200, 201, 7);
    run.finds("phantom", Validity::Invalid, &["before its write was invoked", "7 by n0 at 0.10 s"]);
}

fn two_values() -> Run {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.add(0, 100, 101, 7);
    run.add(0, 110, 111, 8);
    run.read(0, 200, 201, &[7, 8]);
    run
}

#[test]
fn growing_reads_pass() {
    let mut run = two_values();
    run.read(1, 300, 301, &[7]);
    run.end(&[7, 8]);
    run.is_silent("monotonic");
}

#[test]
fn vanishing_value_is_invalid() {
    let mut run = two_values();
    run.read(0, 300, 301, &[8]);
    run.end(&[7, 8]);
    run.finds("monotonic", Validity::Invalid, &["n0 at 0.30 s was missing 1 value (7)"]);
}

#[test]
fn overlapping_read_may_return_less() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.add(0, 100, 101, 7);
    run.read(0, 200, 210, &[7]);
    run.read(0, 205, 220, &[]);
    run.read(0, 210, 220, &[]);
    run.is_silent("monotonic");
}

#[test]
fn restarted_process_starts_empty() {
    let mut run = two_values();
    run.kill(0, 250, &[], &[]);
    run.read(0, 1300, 1301, &[]);
    run.is_silent("monotonic");
    run.read(0, 1400, 1401, &[8]);
    run.read(0, 1500, 1501, &[7]);
    run.finds("monotonic", Validity::Invalid, &["1 read", "1.50 s", "(8)"]);
}

#[test]
fn read_that_spans_a_crash_is_ignored() {
    let mut run = two_values();
    run.read(0, 240, 1300, &[]);
    run.kill(0, 250, &[], &[]);
    run.is_silent("monotonic");
}

fn counts(run: &Run) -> (usize, usize) {
    let judgement = run.judge();
    (judgement.reads, judgement.stale_reads)
}

#[test]
fn read_that_misses_an_acknowledged_value_is_stale() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.add(0, 100, 110, 7);
    run.read(1, 105, 106, &[]);
    run.read(1, 110, 111, &[]);
    run.read(1, 111, 112, &[]);
    run.read(1, 120, 121, &[7]);
    run.end(&[]);
    assert_eq!(counts(&run), (4, 1));
}

#[test]
fn value_lost_in_a_crash_does_not_make_reads_stale() {
    let mut run = Run::new(Workload::Broadcast, 2);
    let add = run.add(0, 100, 110, 7);
    run.trace.arrivals.clear();
    run.kill(0, 115, &[add], &[]);
    run.read(1, 200, 201, &[]);
    run.end(&[]);
    assert_eq!(counts(&run), (1, 0));
}

/// Counts the reads that miss an element which an earlier read from the same process returned, by comparing all pairs.
fn by_definition(history: &History, kills: &[(usize, u64)]) -> usize {
    let elements = |op: &Op| match op.answer() {
        Some(Answer::Elements(values)) => Some(values.to_vec()),
        _ => None,
    };
    let added = |value: &i64| history.ops.iter().any(|op| op.call == Call::Add(*value));
    let killed = |from: &Op, until: &Op| {
        kills.iter().any(|&(node, at)| node == until.node && from.invoked_us <= at && at <= until.completed_us)
    };

    let reads: Vec<_> = history.ops.iter().filter_map(|op| Some((op, elements(op)?))).collect();
    let broken = reads.iter().filter(|(later, shown)| {
        reads.iter().any(|(earlier, before)| {
            let after = earlier.node == later.node && earlier.completed_us < later.invoked_us;
            after && !killed(earlier, later) && before.iter().any(|value| !shown.contains(value) && added(value))
        })
    });
    broken.count()
}

proptest! {
    #[test]
    fn monotonic_check_matches_brute_force(
        history in histories(),
        kills in proptest::collection::vec((0_usize..3, 0_u64..150), 0..4),
    ) {
        let mut run = Run::new(Workload::GSet, 3);
        run.history = history;
        for &(node, at) in &kills {
            run.kill(node, at, &[], &[]);
        }
        run.trace.faults.sort_by_key(|event| event.at_us);
        let kills: Vec<_> = kills.into_iter().map(|(node, at)| (node, at * 1000)).collect();
        let view = View::new(&run.settings, &run.history, &run.trace);
        prop_assert_eq!(super::regressions(&view).len(), by_definition(&run.history, &kills));
    }

    #[test]
    fn staleness_matches_the_definition(history in histories()) {
        let mut run = Run::new(Workload::GSet, 3);
        run.history = history;
        let is_stale = |read: &&Op| run.history.ops.iter().any(|add| match (&add.call, read.answer()) {
            (Call::Add(value), Some(Answer::Elements(shown))) => {
                add.answer().is_some() && add.completed_us < read.invoked_us && !shown.to_vec().contains(value)
            }
            _ => false,
        });
        let is_read = |op: &&Op| op.call == Call::Read && op.phase == Phase::Main && op.answer().is_some();
        let reads = run.history.ops.iter().filter(is_read);
        prop_assert_eq!(counts(&run), (reads.clone().count(), reads.filter(is_stale).count()));
    }
}
