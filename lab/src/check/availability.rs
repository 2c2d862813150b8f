//! Checks that the fraction of operations that `--availability` requires succeeds.
//!
//! Maelstrom checks this too. Without the option, only the lab warns of many rejections. Only the lab reports a
//! handler that hangs. An error that crashes Maelstrom's client gets a warning.

use std::collections::BTreeMap;

use super::explain::objection_of_lab;
use super::view::View;
use super::words::count;
use super::{Found, hanging};
use crate::diagnostic::{Evidence, Maelstrom};
use crate::history::{Doubt, Op, Outcome};
use crate::settings::{Micros, SECOND, Workload};
use crate::trace::FaultChange;
use crate::trace::log::Logged;

/// Warn if nodes reject more than this fraction of the operations, and more than [`WARN_COUNT`].
const WARN_FRACTION: f64 = 0.05;
const WARN_COUNT: usize = 5;
/// The errors with which a correct node gives up under a partition or a conflict: temporarily unavailable, abort,
/// precondition failed, and transaction conflict.
const TRANSIENT_ERRORS: [i64; 4] = [11, 14, PRECONDITION_FAILED, 30];
const PRECONDITION_FAILED: i64 = 22;
/// The time that a node gets to notice that a partition has healed.
const AFTER_HEAL_US: Micros = SECOND;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    if let Some(wanted) = view.settings.availability {
        check_share(view, wanted, &mut found);
    } else {
        check_rejections(view, &mut found);
    }
    check_client_crashes(view, &mut found);
    hanging::check(view, &mut found);
    found
}

/// Warns of errors that Maelstrom's client does not handle. A correct node may send them, so they qualify no pass.
fn check_client_crashes(view: &View<'_>, found: &mut Found) {
    let mut crashes = view.history.counted().filter_map(|op| match &op.outcome {
        Outcome::Info { why: why @ Doubt::ClientCrashed { .. } } => Some((op, why)),
        Outcome::Ok { .. } | Outcome::Fail { .. } | Outcome::Info { .. } => None,
    });
    let Some((first, error)) = crashes.next() else { return };

    let workload = view.settings.workload;
    let symptom = format!(
        "Maelstrom's {} client handles no error reply, and would crash {}, each with a stack trace and an unknown \
         outcome. The first came from {}, for `{}`: \"{error}\".",
        workload.name(),
        count(crashes.count() + 1, "time"),
        view.place(first),
        workload.request(&first.call),
    );
    found.warn("client-crash", symptom).evidence = Evidence::default().ops([first.index]);
}

fn check_share(view: &View<'_>, wanted: f64, found: &mut Found) {
    let completed = || view.history.counted().filter(|op| !op.is_in_flight());
    let all = completed().count();
    let ok = view.history.counted().filter(|op| op.answer().is_some()).count();
    if all == 0 {
        found.unknown("no-operations", "No operation was invoked, so availability is not known.".to_owned());
    } else if (ok as f64) < wanted * all as f64 - 1e-9 {
        let share = 100.0 * ok as f64 / all as f64;
        let wanted = 100.0 * wanted;
        let failure = found.invalid(
            "unavailable",
            format!("{ok} of {all} operations succeeded, {share:.2} %; {wanted:.2} % are required."),
        );
        let failed = || completed().filter(|op| op.answer().is_none());
        if failed().all(|op| objection_of_lab(op).is_some()) {
            failure.maelstrom = Maelstrom::AcceptsReply;
        }

        if let Some(first) = failed().next() {
            failure.explain(view.explain_failure(first));
            if let Some(objection) = objection_of_lab(first) {
                failure.cause =
                    Some(format!("the lab cannot judge this reply. Maelstrom's client accepts it; {objection}."));
            }
            // An overloaded machine may yet excuse a timeout.
            failure.is_irreversible = wanted >= 100.0 && !view.timed_out(first);
        }
    }
}

/// How often nodes have rejected some operations. Operations on a node that is down do not count.
#[derive(Default)]
struct Rejections<'a> {
    operations: usize,
    /// The counts by the code and the text of the error.
    errors: BTreeMap<(i64, &'a str), usize>,
}

impl<'a> Rejections<'a> {
    fn among(ops: impl Iterator<Item = &'a Op>) -> Self {
        let mut rejections = Self::default();
        for op in ops {
            match op.rejection() {
                Some((..0, _)) => continue,
                Some(error) => *rejections.errors.entry(error).or_default() += 1,
                None => {}
            }
            rejections.operations += 1;
        }
        rejections
    }

    fn count(&self) -> usize {
        self.errors.values().sum()
    }

    /// The code and the text of the most frequent error, if there are many rejections.
    fn main_error(&self) -> Option<(i64, &'a str)> {
        let is_many = self.count() > WARN_COUNT && self.count() as f64 > WARN_FRACTION * self.operations as f64;
        let (error, _) = self.errors.iter().max_by_key(|(_, count)| **count)?;
        is_many.then_some(*error)
    }
}

/// Warns if nodes rejected many operations.
fn check_rejections(view: &View<'_>, found: &mut Found) {
    let mut rejections = Rejections::among(view.history.counted());
    let Some((code, text)) = rejections.main_error() else { return };

    let (count, all) = (rejections.count(), rejections.operations);
    let which = if rejections.errors.len() == 1 { "with" } else { "most of them with" };
    let symptom = format!("Nodes rejected {count} of {all} operations, {which} error {code}: \"{text}\".");
    let warning = found.warn("rejections", symptom);

    // A transient error is a mistake only where nothing can have caused it.
    rejections.errors.retain(|(code, _), _| !TRANSIENT_ERRORS.contains(code));
    let has_conflicts = may_have_conflicts(view);
    let undisturbed = view.history.counted().filter(|op| !has_conflicts && !may_meet_fault(view, op));
    if let Some((code, _)) = rejections.main_error().or_else(|| Rejections::among(undisturbed).main_error()) {
        warning.wrong_results(format!("the nodes rejected valid requests with error {code}"));
    }
}

/// Whether a fault may have affected an operation. Only a partition is known to have no lasting effect.
fn may_meet_fault(view: &View<'_>, op: &Op) -> bool {
    let Some(latest) = view.trace.faults.iter().rfind(|event| event.at_us <= op.completed_us) else { return false };
    let has_recovered = latest.what == FaultChange::Heal && latest.at_us + AFTER_HEAL_US < op.invoked_us;
    !(has_recovered && view.settings.faults.has_only_partitions())
}

/// Whether operations are transactions, or a service has refused a `cas`.
fn may_have_conflicts(view: &View<'_>) -> bool {
    let is_from_service = |entry: &Logged| entry.from.server().is_some_and(|server| server >= view.settings.seats());
    let mut replies = view.trace.journeys.log.entries.iter().filter(|entry| is_from_service(entry));
    view.settings.workload == Workload::TxnRwRegister
        || replies.any(|reply| reply.error_code() == Some(PRECONDITION_FAILED))
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Call, Outcome};
    use crate::judgement::Validity;
    use crate::settings::{FaultKind, Workload};
    use crate::trace::{End, FaultChange};

    /// A run in which one of two operations succeeds.
    fn half(wanted: Option<f64>) -> Run {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.settings.availability = wanted;
        run.add(0, 100, 101, 7);
        run.info(0, 200, Call::Add(8));
        run
    }

    #[test]
    fn any_availability_passes_without_a_target() {
        half(None).is_silent("availability");
    }

    #[test]
    fn many_rejections_only_warn() {
        let mut run = half(None);
        for at in 0..6 {
            run.fail(0, 300 + at, Call::Add(9));
        }

        run.warns("availability", &["rejected 6 of 8 operations, with error 11"]);
    }

    #[test]
    fn exactly_the_target_passes() {
        half(Some(0.5)).is_silent("availability");
    }

    #[test]
    fn below_the_target_is_invalid() {
        half(Some(0.51)).finds("availability", Validity::Invalid, &["1 of 2", "50.00 %", "51.00 %"]);
    }

    /// A run of one node, which rejects six operations.
    fn rejecting(workload: Workload, call: &Call, code: i64) -> Run {
        let mut run = Run::new(workload, 1);
        for at in 300..306 {
            run.op(0, at, at + 1, call.clone(), Outcome::Fail { code, text: String::new() });
        }
        run
    }

    #[test]
    fn a_partition_excuses_only_transient_errors() {
        let clause = |code| {
            let mut run = rejecting(Workload::Broadcast, &Call::Read, code);
            run.fault(200, FaultChange::Partition { cuts: 2 });
            run.clause("availability")
        };

        assert_eq!(clause(11), None);
        assert_eq!(clause(22), None);
        assert_eq!(clause(20).unwrap(), "the nodes rejected valid requests with error 20");
    }

    #[test]
    fn a_partition_excuses_no_rejection_before_it_or_long_after_it() {
        for (from_ms, is_excused) in [(1_000, false), (3_000, true), (4_500, true), (5_500, false)] {
            let mut run = Run::new(Workload::Broadcast, 2);
            run.settings.faults.kinds = vec![FaultKind::Partition];
            run.fault(2_000, FaultChange::Partition { cuts: 2 });
            run.fault(4_000, FaultChange::Heal);
            for at_ms in from_ms..from_ms + 6 {
                run.fail(0, at_ms, Call::Read);
            }

            assert_eq!(run.clause("availability").is_none(), is_excused, "{from_ms}");
        }
    }

    #[test]
    fn without_faults_only_a_conflict_excuses_a_transient_error() {
        let mut run = rejecting(Workload::Broadcast, &Call::Read, 11);
        assert_eq!(run.clause("availability").unwrap(), "the nodes rejected valid requests with error 11");

        let service = run.settings.seats();
        run.send(300, (service, 0), r#"{"type":"error","code":22}"#, End::Arrived);
        assert_eq!(run.clause("availability"), None);

        assert_eq!(rejecting(Workload::TxnRwRegister, &Call::Txn(Vec::new()), 30).clause("availability"), None);
    }
}
