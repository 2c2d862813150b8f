//! Checkers for counter reads: all nodes end with the same total, and a grow-only counter never decreases. Stale reads
//! are counted.
//!
//! Maelstrom checks none of this; its rule is in `sums.rs`.

use super::sums::{SumRanges, total};
use crate::check::final_state::disagreement;
use crate::check::monotonic::replay;
use crate::check::staleness::ReadCounts;
use crate::check::view::View;
use crate::check::{Found, final_state, monotonic};
use crate::diagnostic::Example;
use crate::history::{Call, Phase};

pub(super) fn final_state(view: &View<'_>) -> Found {
    let mut found = Found::default();
    compare_totals(view, &mut found);
    final_state::common(view, |call| matches!(call, Call::Read), &mut found);
    found
}

fn compare_totals(view: &View<'_>, found: &mut Found) {
    let totals = view.closing().filter_map(|op| Some((total(op)?.to_string(), op)));
    if let Some(who) = disagreement(view, "", totals) {
        let message = format!("In the end nodes showed different totals{}", view.recovery_hint());
        found
            .note("final-total", view.final_validity(), message)
            .wrong_results("the nodes ended with different totals")
            .examples([who]);
    }
}

pub(super) fn monotonic(view: &View<'_>) -> Found {
    monotonic::findings(decreases(view))
}

/// Describes the reads that returned less than an earlier read from the same process.
fn decreases(view: &View<'_>) -> Vec<Example> {
    let mut broken = Vec::new();
    replay(
        view,
        |op| total(op).map(|_| ()),
        |max: &mut Option<i64>, op| *max = (*max).max(total(op)),
        |max, op| {
            if let (Some(max), Some(now)) = (*max, total(op))
                && now < max
            {
                let text = format!("{} showed {now} at {} after {max}", view.node(op.node), view.time(op.completed_us));
                monotonic::add(view, &mut broken, text, op, |earlier| total(earlier) == Some(max));
            }
        },
    );
    broken
}

pub(super) fn staleness(view: &View<'_>) -> Found {
    let invoked = SumRanges::of_invoked(view);
    let acknowledged = SumRanges::of_acknowledged(view);

    let mut counts = ReadCounts::default();
    for op in view.history.ops.iter().filter(|op| op.phase == Phase::Main) {
        let Some(total) = total(op) else { continue };

        // A fresh total includes every acknowledged increment, and may include any other that was invoked. The lowest
        // one has all invoked negative increments, but only the acknowledged positive ones.
        let required = acknowledged.before(op.invoked_us);
        let possible = invoked.until(op.completed_us);
        let fresh = possible.min + required.max..=possible.max + required.min;
        counts.record(!fresh.contains(&i128::from(total)));
    }
    counts.findings()
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::judgement::Validity;
    use crate::settings::Workload;

    #[test]
    fn different_totals_are_reported_by_node() {
        let mut run = Run::new(Workload::PnCounter, 3);
        for (node, total) in [(0, 41), (1, 40), (2, 41)] {
            run.total(node, 20_000, 20_001, total);
        }
        run.finds("final-state", Validity::Invalid, &["41 at n0, n2; 40 at n1"]);
    }

    #[test]
    fn decreasing_g_counter_is_invalid() {
        let mut run = Run::new(Workload::GCounter, 1);
        run.increment(0, 100, 3);
        run.total(0, 200, 201, 3);
        run.total(0, 300, 301, 2);
        run.end_total(3);
        run.finds("monotonic", Validity::Invalid, &["n0 showed 2 at 0.30 s after 3"]);
    }

    fn counts(run: &Run) -> (usize, usize) {
        let judgement = run.judge();
        (judgement.reads, judgement.stale_reads)
    }

    #[test]
    fn total_that_misses_an_acknowledged_delta_is_stale() {
        let mut run = Run::new(Workload::PnCounter, 1);
        run.increment(0, 100, 4);
        run.info(0, 150, Call::Increment(-3));
        run.total(0, 200, 201, 4);
        run.total(0, 210, 211, 1);
        run.total(0, 220, 221, 0);
        run.total(0, 230, 231, 5);
        assert_eq!(counts(&run), (4, 2));
    }
}
