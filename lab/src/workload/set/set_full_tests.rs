//! Tests of set-full: the definition case by case, and against a literal transcription of it.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::set_full::{ElementStatus, statuses};
use super::sets::Sets;
use crate::check::testing::{Run, histories};
use crate::history::{Answer, Call, History, Op, Outcome};
use crate::judgement::{SetFigures, Validity};
use crate::settings::{Micros, Workload};

fn figures(run: &Run) -> SetFigures {
    run.judge().set.unwrap()
}

/// 7 is acknowledged by n0 from 0.10 to 0.11 s.
fn seven() -> Run {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.add(0, 100, 110, 7);
    run
}

#[test]
fn value_in_every_later_read_has_zero_latency() {
    let mut run = seven();
    run.read(1, 120, 121, &[7]);
    run.end(&[7]);
    run.passes();
    let figures = figures(&run);
    assert_eq!((figures.attempted, figures.acknowledged, figures.stable, figures.stale), (1, 1, 1, 0));
    assert_eq!(figures.stable_latency_ms.max, 0.0);
}

#[test]
fn stable_latency_ends_at_the_last_read_without_it() {
    let mut run = seven();
    run.read(1, 150, 158, &[]);
    run.read(0, 152, 153, &[7]);
    run.read(1, 160, 161, &[]);
    run.end(&[7]);
    let figures = figures(&run);
    assert_eq!((figures.stable, figures.stale, figures.stable_latency_ms.median), (1, 1, 50.0));
}

#[test]
fn read_before_the_ack_makes_a_value_known() {
    let mut run = seven();
    run.read(1, 103, 104, &[7]);
    run.read(1, 105, 106, &[]);
    run.end(&[7]);
    assert_eq!(figures(&run).stable_latency_ms.median, 1.0);
}

#[test]
fn read_makes_an_indefinite_value_known() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.info(0, 100, Call::Add(7));
    run.read(1, 200, 210, &[7]);
    run.read(1, 250, 251, &[]);
    run.end(&[7]);
    let figures = figures(&run);
    assert_eq!((figures.acknowledged, figures.stable, figures.stable_latency_ms.median), (0, 1, 40.0));
}

#[test]
fn value_missing_from_a_later_read_is_lost() {
    let mut run = seven();
    run.add(0, 100, 110, 8);
    run.read(1, 150, 151, &[7]);
    run.end(&[8]);
    run.finds(
        "set-full",
        Validity::Invalid,
        &["1 value was lost: 7 (acknowledged by n0 at 0.11 s", "of n1 at 20.00 s", "no node shows it any more"],
    );
    assert_eq!(figures(&run).lost, [7]);
}

#[test]
fn unread_indefinite_value_is_not_lost() {
    let mut run = seven();
    run.info(0, 100, Call::Add(8));
    run.end(&[7]);
    run.is_silent("set-full");
    assert_eq!(figures(&run).never_read, [8]);
}

#[test]
fn read_overlapping_the_add_cannot_lose_it() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.add(0, 100, 110, 8);
    run.add(0, 20_001, 20_010, 7);
    run.read(0, 20_005, 20_020, &[8]);
    run.read(0, 20_010, 20_020, &[8]);
    run.finds("set-full", Validity::Valid, &["1 acknowledged value was never read"]);
    assert_eq!(figures(&run).never_read, [7]);
    run.read(0, 20_011, 20_020, &[8]);
    run.finds("set-full", Validity::Invalid, &["lost: 7", "no node ever showed it"]);
}

#[test]
fn reads_are_ordered_by_invocation() {
    let mut run = seven();
    run.read(0, 200, 300, &[]);
    run.read(1, 210, 220, &[7]);
    assert_eq!(figures(&run).stable, 1);
    let mut run = seven();
    run.read(0, 200, 300, &[7]);
    run.read(1, 210, 220, &[]);
    assert_eq!(figures(&run).lost, [7]);
}

#[test]
fn simultaneous_operations_are_ordered_by_index() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.add(0, 100, 110, 7);
    run.read(0, 100, 100, &[7]);
    assert_eq!(figures(&run).stable, 1);
    let mut run = Run::new(Workload::Broadcast, 1);
    run.read(0, 100, 100, &[7]);
    run.add(0, 100, 110, 7);
    assert_eq!(figures(&run).stable, 0);
}

#[test]
fn repeated_add_is_known_from_the_first_ack() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.add(0, 100, 180, 7);
    run.add(1, 120, 150, 7);
    run.add(1, 130, 190, 7);
    run.read(0, 160, 161, &[]);
    run.end(&[7]);
    assert_eq!((figures(&run).attempted, figures(&run).stable_latency_ms.max), (1, 10.0));
}

#[test]
fn read_before_the_add_is_ignored() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.read(0, 50, 60, &[]);
    run.add(0, 100, 110, 7);
    run.end(&[7]);
    assert_eq!(figures(&run).stable_latency_ms.max, 0.0);
}

#[test]
fn inspection_is_ignored() {
    let mut run = seven();
    run.end(&[7]);
    run.read(1, 20_600, 20_601, &[]);
    run.is_silent("set-full");
}

#[test]
fn unanswered_reads_are_ignored() {
    let mut run = seven();
    run.end(&[7]);
    run.info(1, 20_100, Call::Read);
    run.fail(1, 20_100, Call::Read);
    run.is_silent("set-full");
}

#[test]
fn no_acknowledged_add_is_unknown() {
    let mut run = Run::new(Workload::Broadcast, 1);
    run.info(0, 100, Call::Add(7));
    run.end(&[]);
    run.finds("set-full", Validity::Unknown, &["1 value was submitted", "none was acknowledged"]);
}

#[test]
fn no_stable_value_is_unknown() {
    let mut run = seven();
    run.read(0, 105, 108, &[]);
    assert_eq!(run.judge().validity, Validity::Unknown);
    assert!(run.findings("set-full").iter().any(|finding| finding.message().contains("More reads are needed")));
}

#[test]
fn value_lost_with_its_only_node_is_counted_separately() {
    for (unsent, explanation) in
        [(true, "before any message carried"), (false, "before any message with them had arrived")]
    {
        let mut run = seven();
        run.add(1, 100, 110, 8);
        run.trace.arrivals.insert(7, vec![110_000, Micros::MAX]);
        if unsent {
            run.kill(0, 200, &[0], &[]);
        } else {
            run.kill(0, 200, &[], &[0]);
        }
        run.end(&[8]);

        run.finds("set-full", Validity::Valid, &[explanation, "7"]);
        assert_eq!(run.judge().validity, Validity::Valid, "{:?}", run.judge().findings);
        let figures = figures(&run);
        assert_eq!((figures.lost.len(), figures.died_unsent.len(), figures.incomplete), (0, usize::from(unsent), 0));
    }
}

#[test]
fn value_that_was_added_twice_can_be_lost_with_its_only_node() {
    let mut run = seven();
    let second = run.info(1, 105, Call::Add(7));
    run.add(1, 120, 130, 8);
    run.trace.arrivals.insert(7, vec![110_000, Micros::MAX]);
    run.kill(0, 200, &[second], &[]);
    run.end(&[8]);
    assert_eq!((figures(&run).lost, figures(&run).died_unsent), (vec![], vec![7]));
}

#[test]
fn replicated_value_that_vanishes_is_lost() {
    let mut run = seven();
    run.add(1, 100, 110, 8);
    run.trace.arrivals.insert(7, vec![110_000, 250_000]);
    run.kill(0, 200, &[], &[0]);
    run.end(&[8]);
    run.finds("set-full", Validity::Invalid, &["lost: 7"]);
}

#[test]
fn value_lost_with_all_its_nodes_is_counted_separately() {
    let mut run = seven();
    run.add(1, 100, 110, 8);
    run.trace.arrivals.insert(7, vec![110_000, 250_000]);
    run.kill(0, 200, &[], &[0]);
    run.kill(1, 300, &[], &[]);
    run.end(&[8]);
    assert_eq!(figures(&run).died_undelivered, [7]);
}

#[test]
fn value_on_a_surviving_node_is_not_excused() {
    let mut run = seven();
    run.trace.arrivals.clear();
    run.kill(0, 200, &[0], &[]);
    run.read(1, 20_000, 20_001, &[7]);
    run.read(0, 20_001, 20_002, &[]);
    run.finds("set-full", Validity::Invalid, &["lost: 7", "only n1 has it"]);
}

#[test]
fn ack_read_after_the_kill_is_still_excused() {
    let mut run = seven();
    run.add(1, 100, 110, 8);
    run.trace.arrivals.insert(7, vec![110_000, Micros::MAX]);
    run.kill(0, 109, &[0], &[]);
    run.end(&[8]);
    assert_eq!(figures(&run).died_unsent, [7]);
}

#[test]
fn value_not_listed_in_the_death_is_lost() {
    let mut run = seven();
    run.add(1, 100, 110, 8);
    run.kill(0, 200, &[], &[]);
    run.end(&[8]);
    run.finds("set-full", Validity::Invalid, &["lost: 7"]);
}

/// A literal transcription of Jepsen's checker. Each invocation and completion is an event, and each read updates all
/// elements.
fn by_definition(history: &History) -> BTreeMap<i64, ElementStatus> {
    #[derive(Clone, Default)]
    struct Element {
        known: Option<Micros>,
        present: Option<usize>,
        absent: Option<usize>,
    }

    let mut events: Vec<(Micros, bool, &Op)> = Vec::new();
    for op in history.counted() {
        events.push((op.invoked_us, false, op));
        events.push((op.completed_us, true, op));
    }
    // Times are unique in these histories, so this order is unambiguous.
    events.sort_by_key(|&(at, ..)| at);

    let mut elements: BTreeMap<i64, Element> = BTreeMap::new();
    for (at, completed, op) in events {
        match (&op.call, completed, &op.outcome) {
            (Call::Add(value), false, _) => {
                elements.entry(*value).or_default();
            }
            (Call::Add(value), true, Outcome::Ok { .. }) => {
                let element = elements.get_mut(value).unwrap();
                element.known = element.known.or(Some(at));
            }
            (Call::Read, true, Outcome::Ok { answer: Answer::Elements(values) }) => {
                for (value, element) in &mut elements {
                    if values.with(|values| values.contains(value)) {
                        element.known = element.known.or(Some(at));
                        element.present = element.present.max(Some(op.index));
                    } else {
                        element.absent = element.absent.max(Some(op.index));
                    }
                }
            }
            _ => {}
        }
    }

    let invoked = |read: usize| history.ops[read].invoked_us;
    let status = |Element { known, present, absent }: Element| {
        if present.is_some() && absent < present {
            return ElementStatus::Stable(absent.map_or(0, |read| invoked(read).saturating_sub(known.unwrap())));
        }
        match (known, absent) {
            (Some(known), Some(read)) if present < absent && known < invoked(read) => ElementStatus::Lost(read),
            _ => ElementStatus::NeverRead,
        }
    };

    elements.into_iter().map(|(value, element)| (value, status(element))).collect()
}

proptest! {
    #[test]
    fn bitmap_algorithm_matches_the_definition(history in histories()) {
        let sets = Sets::new(&history);
        let fast: BTreeMap<i64, ElementStatus> = statuses(&sets)
            .into_iter()
            .enumerate()
            .map(|(number, status)| {
                let status = match status {
                    ElementStatus::Lost(read) => ElementStatus::Lost(sets.reads[read].op),
                    ElementStatus::Stable(_) | ElementStatus::NeverRead => status,
                };
                (sets.elements[number].value, status)
            })
            .collect();
        prop_assert_eq!(fast, by_definition(&history));
    }
}
