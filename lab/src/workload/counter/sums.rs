//! Checks that every total is a possible sum.
//!
//! A final total is the sum of all acknowledged increments, optionally including each increment that has an unknown
//! outcome or may have been lost with a killed process. A main-phase total may be anywhere between the smallest and the
//! largest sum of the increments invoked so far, because a node may have received any subset of them.
//!
//! Maelstrom checks the final totals too, but also allows each rejected increment. It ignores the earlier totals.

use super::causes;
use crate::check::Found;
use crate::check::bits::has;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::diagnostic::{Event, Example};
use crate::history::{Answer, Call, Op, Outcome, Phase};
use crate::settings::Micros;

/// An acknowledged read.
#[derive(Clone, Copy)]
struct Read<'a> {
    op: &'a Op,
    total: i128,
}

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let reads = view.history.ops.iter().filter_map(|op| Some(Read { op, total: total(op)?.into() }));
    let (main, last): (Vec<_>, Vec<_>) = reads.partition(|read| read.op.phase == Phase::Main);
    check_final_totals(view, &last, &mut found);
    check_main_totals(view, &main, &mut found);
    found
}

fn check_final_totals(view: &View<'_>, reads: &[Read<'_>], found: &mut Found) {
    let sums = Sums::new(view, Rejected::Excluded);
    if sums.acknowledged == 0 {
        let hint = view.hint_if_unanswered(" Does the node answer?");
        found.unknown("no-acknowledgement", format!("No increment was acknowledged.{hint}"));
    } else if reads.is_empty() {
        found.unknown("no-final-read", "No final read was acknowledged, so the sum is not known.".to_owned());
    }

    report_impossible_totals(view, reads, &sums, found);

    if sums.died > 0 {
        found.remark(
            "lost-in-crash",
            format!(
                "{} may have been lost with a killed process before any message with them had arrived; sums with and \
                 without them are allowed.",
                count(sums.died, "acknowledged increment")
            ),
        );
    }
}

fn report_impossible_totals(view: &View<'_>, reads: &[Read<'_>], sums: &Sums, found: &mut Found) {
    let mut wrong: Vec<Read<'_>> = reads.iter().copied().filter(|read| !sums.allow(read.total)).collect();
    if wrong.is_empty() {
        return;
    }

    // The example is a total that Maelstrom rejects too, if there is one.
    let sums_in_maelstrom = Sums::new(view, Rejected::Optional);
    wrong.sort_by_key(|read| sums_in_maelstrom.allow(read.total));
    let Read { op, total } = wrong[0];

    let expected = sums.describe() + &view.recovery_hint();
    let list = examples(wrong.iter().map(|read| describe_read(view, read)));
    let details = format!("{} showed an impossible sum: {list}; {expected}.", count(wrong.len(), "final read"));
    let failure = found.note("final-total", view.final_validity(), details);
    failure.symptom = format!("The final read of {} returned {total}, but {expected}.", view.node(op.node));

    if sums_in_maelstrom.allow(total) {
        failure.lab_only().wrong_results("the counter includes increments that the nodes had rejected");
        failure.append(" The total is possible if rejected increments took effect.");
    } else {
        let are_all_wrong = wrong.len() == reads.len();
        causes::explain(view, op, sums.certain - total, are_all_wrong, failure);
    }
    let events = &mut failure.evidence.events;
    events.insert(events.len().min(1), (Event::Reply(op.index), "the final read".to_owned()));
}

fn check_main_totals(view: &View<'_>, reads: &[Read<'_>], found: &mut Found) {
    let invoked = SumRanges::of_invoked(view);
    let mut wrong = Vec::new();
    for read in reads {
        let SumRange { min, max } = invoked.until(read.op.completed_us);
        if !(min..=max).contains(&read.total) {
            let text = format!("{}, possible range {min} to {max}", describe_read(view, read));
            wrong.push(Example::of(text, [read.op.index]));
        }
    }

    if !wrong.is_empty() {
        let n = count(wrong.len(), "read");
        found
            .lab_only("total-out-of-range", format!("{n} showed a total outside the range of the invoked increments"))
            .wrong_results(format!("{n} returned an impossible total"))
            .examples(wrong);
    }
}

fn describe_read(view: &View<'_>, Read { op, total }: &Read<'_>) -> String {
    format!("{total} by {} at {}", view.node(op.node), view.time(op.completed_us))
}

/// The result of an acknowledged read.
pub(super) fn total(op: &Op) -> Option<i64> {
    if let Answer::Total(total) = op.answer()? { Some(*total) } else { None }
}

/// The delta of an increment that did not fail.
fn increment(op: &Op) -> Option<i128> {
    match op.call {
        Call::Increment(delta) if op.may_have_happened() => Some(i128::from(delta)),
        _ => None,
    }
}

/// The smallest and the largest sum of any subset of some increments.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SumRange {
    /// The sum of the negative increments.
    pub(super) min: i128,
    /// The sum of the positive increments.
    pub(super) max: i128,
}

impl SumRange {
    pub(super) fn include(&mut self, delta: i128) {
        self.min += delta.min(0);
        self.max += delta.max(0);
    }
}

/// The range of sums after each increment, in time order.
pub(super) struct SumRanges(Vec<(Micros, SumRange)>);

impl SumRanges {
    /// Counts each increment that did not fail from its invocation.
    pub(super) fn of_invoked(view: &View<'_>) -> Self {
        Self::accumulate(view.history.ops.iter().filter_map(|op| Some((op.invoked_us, increment(op)?))))
    }

    /// Counts each increment from its acknowledgement, unless it may have been lost with a killed process.
    pub(super) fn of_acknowledged(view: &View<'_>) -> Self {
        let certain = view.history.ops.iter().filter(|op| op.answer().is_some() && view.died(op).is_none());
        let mut increments: Vec<_> = certain.filter_map(|op| Some((op.completed_us, increment(op)?))).collect();
        increments.sort_unstable();
        Self::accumulate(increments)
    }

    fn accumulate(increments: impl IntoIterator<Item = (Micros, i128)>) -> Self {
        let mut range = SumRange::default();
        let mut ranges = Vec::new();
        for (at_us, delta) in increments {
            range.include(delta);
            ranges.push((at_us, range));
        }
        Self(ranges)
    }

    /// The range of the increments up to and including this time.
    pub(super) fn until(&self, until_us: Micros) -> SumRange {
        let count = self.0.partition_point(|(at_us, _)| *at_us <= until_us);
        self.0[..count].last().map_or_default(|(_, range)| *range)
    }

    pub(super) fn before(&self, at_us: Micros) -> SumRange {
        at_us.checked_sub(1).map_or_default(|until_us| self.until(until_us))
    }
}

/// How a sum treats the increments that a node has rejected.
#[derive(Clone, Copy, PartialEq)]
enum Rejected {
    Excluded,
    /// For Maelstrom, every error in reply to `add` is an unknown outcome.
    Optional,
}

/// The possible final sums.
struct Sums {
    /// The number of acknowledged increments.
    acknowledged: usize,
    /// How many of them may have been lost with a killed process.
    died: usize,
    /// The sum of the increments that every total must include.
    certain: i128,
    optional: Subsets,
}

impl Sums {
    fn new(view: &View<'_>, rejected: Rejected) -> Self {
        let mut acknowledged = 0;
        let mut died = 0;
        let mut certain = 0;
        let mut optional = Vec::new();
        for op in &view.history.ops {
            if rejected == Rejected::Optional
                && let (Call::Increment(delta), Some((0.., _))) = (&op.call, op.rejection())
            {
                optional.push(i128::from(*delta));
            }

            let Some(delta) = increment(op) else { continue };
            match (&op.outcome, view.died(op)) {
                (Outcome::Ok { .. }, None) => {
                    acknowledged += 1;
                    certain += delta;
                }
                (Outcome::Ok { .. }, Some(_)) => {
                    acknowledged += 1;
                    died += 1;
                    optional.push(delta);
                }
                (Outcome::Info { .. } | Outcome::Fail { .. }, _) => optional.push(delta),
            }
        }
        Self { acknowledged, died, certain, optional: Subsets::new(&optional) }
    }

    fn allow(&self, total: i128) -> bool {
        self.optional.contain(total - self.certain)
    }

    fn describe(&self) -> String {
        let certain = self.certain;
        if self.optional.min == self.optional.max {
            return format!("the acknowledged increments sum to {certain}");
        }
        let min = certain + self.optional.min;
        let max = certain + self.optional.max;
        format!("the certain increments sum to {certain}; with the uncertain ones the sum is between {min} and {max}")
    }
}

/// The sums of all subsets of some numbers.
pub(crate) struct Subsets {
    min: i128,
    max: i128,
    /// Bit i is set if `min + i` is a sum. `None` if there are too many sums, in which case every number in the range
    /// passes.
    exact: Option<Vec<u64>>,
}

impl Subsets {
    /// The widest range that is computed exactly. It takes 8 KiB, and a run with small deltas stays far below it.
    const MAX_RANGE: i128 = 1 << 16;
    /// The maximum number of word shifts, over all numbers.
    const MAX_WORK: usize = 1 << 21;

    pub(crate) fn new(numbers: &[i128]) -> Self {
        let min: i128 = numbers.iter().map(|&n| n.min(0)).sum();
        let max: i128 = numbers.iter().map(|&n| n.max(0)).sum();
        let width = usize::try_from((max - min + 1).min(Self::MAX_RANGE + 1)).unwrap_or(usize::MAX);
        let words = width.div_ceil(64);
        if max - min >= Self::MAX_RANGE || words * numbers.len() > Self::MAX_WORK {
            return Self { min, max, exact: None };
        }

        let mut exact = vec![0; words];
        // The smallest sum includes all negative numbers. Omitting one raises the sum by its magnitude, just as
        // including a positive number does.
        exact[0] = 1;
        for &number in numbers {
            or_shifted(&mut exact, usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX));
        }
        Self { min, max, exact: Some(exact) }
    }

    pub(crate) fn contain(&self, sum: i128) -> bool {
        if !(self.min..=self.max).contains(&sum) {
            return false;
        }
        match (&self.exact, usize::try_from(sum - self.min)) {
            (Some(bits), Ok(place)) => has(bits, place),
            (Some(_) | None, _) => true,
        }
    }
}

/// `bits |= bits << by`
fn or_shifted(bits: &mut [u64], by: usize) {
    let words = by / 64;
    let rest = by % 64;
    for place in (words..bits.len()).rev() {
        let mut word = bits[place - words] << rest;
        if rest > 0 && place > words {
            word |= bits[place - words - 1] >> (64 - rest);
        }
        bits[place] |= word;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Subsets;
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::judgement::Validity;
    use crate::settings::Workload;

    fn run() -> Run {
        let mut run = Run::new(Workload::PnCounter, 2);
        run.increment(0, 100, 4);
        run.increment(1, 110, -1);
        run
    }

    #[test]
    fn the_sum_of_all_acknowledged_increments_passes() {
        let mut run = run();
        run.fail(0, 200, Call::Increment(2));
        run.total(1, 210, 211, 4);
        run.total(1, 220, 221, -1);
        run.end_total(3);
        run.passes();
    }

    #[test]
    fn wrong_final_sum_is_invalid() {
        let mut run = run();
        run.end_total(4);
        run.finds("counter", Validity::Invalid, &["4 by n0", "2 final reads", "sum to 3"]);
    }

    #[test]
    fn rejected_increment_must_not_count() {
        let mut run = run();
        run.fail(0, 200, Call::Increment(2));
        run.end_total(5);
        run.finds("counter", Validity::Invalid, &["5 by n0"]);
    }

    #[test]
    fn indefinite_increment_counts_fully_or_not_at_all() {
        for (total, valid) in [(3, true), (5, true), (4, false), (6, false), (2, false)] {
            let mut run = run();
            run.info(0, 200, Call::Increment(2));
            run.end_total(total);
            if valid {
                run.is_silent("counter");
            } else {
                run.finds("counter", Validity::Invalid, &["between 3 and 5"]);
            }
        }
    }

    #[test]
    fn increment_lost_in_a_crash_is_optional() {
        for total in [-1, 3] {
            let mut run = run();
            run.kill(0, 300, &[0], &[]);
            run.end_total(total);
            run.finds("counter", Validity::Valid, &["1 acknowledged increment may have been lost"]);
        }
    }

    #[test]
    fn total_outside_the_invoked_range_is_invalid() {
        let mut run = run();
        run.total(1, 105, 108, 5);
        run.total(1, 105, 109, -1);
        run.total(1, 105, 110, -1);
        run.end_total(3);
        run.finds("counter", Validity::Invalid, &["2 reads", "5 by n1", "possible range 0 to 4"]);
    }

    #[test]
    fn a_run_without_final_reads_is_unknown() {
        run().finds("counter", Validity::Unknown, &["No final read"]);
    }

    #[test]
    fn too_much_uncertainty_falls_back_to_the_range() {
        let subsets = Subsets::new(&[i128::from(i64::MAX), -5, i128::from(i64::MIN)]);
        assert!(subsets.contain(17) && subsets.contain(i128::from(i64::MIN) - 5));
        assert!(!subsets.contain(i128::from(i64::MIN) - 6));
    }

    proptest! {
        #[test]
        fn subset_sums_match_brute_force(numbers in proptest::collection::vec(-70_i128..70, 0..10)) {
            let all: Vec<i128> = (0_u32..1 << numbers.len())
                .map(|pick| numbers.iter().enumerate().filter(|(i, _)| pick >> i & 1 == 1).map(|(_, n)| n).sum())
                .collect();
            let subsets = Subsets::new(&numbers);
            for sum in -800..800 {
                prop_assert_eq!(subsets.contain(sum), all.contains(&sum), "{}", sum);
            }
        }
    }

    #[test]
    fn only_the_lab_forbids_a_rejected_increment_to_take_effect() {
        for (total, is_checked) in [(5, false), (6, true)] {
            let mut run = Run::new(Workload::GCounter, 1);
            run.increment(0, 100, 3);
            run.fail(0, 200, Call::Increment(2));
            run.end_total(total);
            run.finds("counter", Validity::Invalid, &[]);
            assert_eq!(run.findings("counter")[0].is_checked_by_maelstrom(), is_checked);
        }
    }

    #[test]
    fn a_total_with_a_rejected_increment_is_named_as_such() {
        let mut run = Run::new(Workload::GCounter, 1);
        run.increment(0, 100, 2);
        run.fail(0, 200, Call::Increment(3));
        run.end_total(5);

        assert_eq!(run.clause("counter").unwrap(), "the counter includes increments that the nodes had rejected");
    }
}
