//! Judges a run: runs the general checkers and those of the data type, in order.
//!
//! The result is the lab's verdict, VALID, INVALID or NOT JUDGED. A challenge is decided afterwards, from the same
//! findings, in `report/challenges/failure.rs`.
//!
//! Each checker returns a `Found`, with its statistics and its [`Diagnostic`]s. The [`Judgement`] has the verdict and
//! the diagnostics of all checkers.

use clap::ValueEnum as _;

use crate::check::view::View;
use crate::check::{AFTER, AVAILABILITY, BEFORE, Checker, figures, machine, split_key};
use crate::diagnostic::{Diagnostic, Maelstrom};
use crate::history::{History, Op};
use crate::judgement::{Judgement, Validity};
use crate::settings::{Micros, Settings, Workload};
use crate::trace::{Complaint, Trace, Violation};

/// The checkers that depend on timing. Their findings prove nothing if the machine stalled.
const TIMING_CHECKERS: [&str; 4] = ["availability", "throughput", "storm", "silence"];

/// The checkers that apply Maelstrom's rules, except where a diagnostic is marked as the lab's own.
///
/// Set-full misses a value that only some final reads lack, unless one of those happens to be invoked last.
/// `convergence` is the same rule for every order of these reads.
const MAELSTROM_CHECKERS: [&str; 10] = [
    "acknowledged",
    "protocol",
    "availability",
    "echo",
    "unique-ids",
    "set-full",
    "convergence",
    "counter",
    "kafka",
    "txn",
];

/// The checker that reports failed nodes.
const PROTOCOL: &str = "protocol";

impl Workload {
    /// The checkers that judge a run of this workload, in the order in which their findings are listed.
    #[must_use]
    pub(crate) fn checkers(self) -> Vec<Checker> {
        let data_type = self.data_type();
        [&BEFORE[..], data_type.checkers(), &AFTER, data_type.statistics()].concat()
    }
}

/// The checkers of all workloads, without duplicates.
#[must_use]
pub(crate) fn checkers() -> Vec<Checker> {
    let all = Workload::value_variants().iter().flat_map(|workload| workload.checkers());
    let mut checkers: Vec<Checker> = Vec::new();
    for checker in all {
        if checkers.iter().all(|known| known.name != checker.name) {
            checkers.push(checker);
        }
    }
    checkers
}

/// Judges a run.
#[must_use]
pub(crate) fn judge(settings: &Settings, history: &History, trace: &Trace) -> Judgement {
    judge_view(&View::new(settings, history, trace))
}

/// Judges a run through a view that the caller has adjusted.
pub(crate) fn judge_view(view: &View<'_>) -> Judgement {
    let mut judgement = figures::plain(view, |call| view.settings.workload.request(call));
    let mut diagnostics = run_checkers(view, &mut judgement);

    let has_flood =
        diagnostics.iter().any(|diagnostic| diagnostic.is_harmful_flood() && !is_ignored(view, diagnostic.checker));
    if has_flood {
        attribute_to_flood(&mut diagnostics);
    }

    // If a failure has ended the run, what the run left unproven is of no interest.
    if view.trace.is_cut_short && (has_flood || diagnostics.iter().any(Diagnostic::is_fatal)) {
        diagnostics.retain(|diagnostic| diagnostic.validity != Validity::Unknown);
    }

    // Causes come before consequences, and among each, failures before warnings before remarks.
    diagnostics.sort_by_key(|diagnostic| {
        (diagnostic.follows, std::cmp::Reverse((diagnostic.validity, diagnostic.is_warning)))
    });

    // The worst finding is the verdict. An aborted run is never valid.
    let at_best = if view.trace.is_cut_short { Validity::Unknown } else { Validity::Valid };
    let counted = diagnostics.iter().filter(|diagnostic| !diagnostic.follows && !is_ignored(view, diagnostic.checker));
    judgement.validity = counted.map(|diagnostic| diagnostic.validity).fold(at_best, Validity::max);
    judgement.findings = diagnostics;
    judgement
}

fn is_ignored(view: &View<'_>, checker: &str) -> bool {
    view.settings.ignore.iter().any(|ignored| ignored == checker)
}

/// Runs the workload's checkers, and adds their statistics to the judgement. Marks the diagnostics that may only follow
/// from a failed node, and downgrades those that the run does not prove.
fn run_checkers(view: &View<'_>, judgement: &mut Judgement) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    let mut has_root_cause = !is_ignored(view, PROTOCOL) && has_explaining_violation(view);
    for checker in view.settings.workload.checkers() {
        let found = (checker.run)(view);
        if found.diagnostics.is_empty() {
            judgement.passed.push(checker.name);
        }

        // A kind of request that never succeeds explains the findings of the later checkers.
        let is_root_cause = checker.name == Diagnostic::ACKNOWLEDGED
            && found.diagnostics.iter().any(|diagnostic| diagnostic.validity == Validity::Invalid);
        has_root_cause |= is_root_cause && !is_ignored(view, checker.name);

        // Missing results prove nothing in an aborted run, and late ones nothing on a stalled machine.
        let is_certain = is_root_cause || [PROTOCOL, Diagnostic::MACHINE].contains(&checker.name);
        let is_incomplete = view.trace.is_cut_short && !is_certain;
        let is_distorted = machine::was_stalled(view.trace) && TIMING_CHECKERS.contains(&checker.name);

        let is_of_data_type = view.settings.workload.data_type().checkers().iter().any(|own| own.name == checker.name);
        for mut diagnostic in found.diagnostics {
            diagnostic.checker = checker.name;
            // A warning that knows its cause, such as a forwarding loop, may be the reason why a node failed.
            diagnostic.follows = has_root_cause && !is_certain && !diagnostic.is_warning_with_cause();
            let has_counterpart = MAELSTROM_CHECKERS.contains(&checker.name) && diagnostic.validity != Validity::Valid;
            if !has_counterpart && diagnostic.maelstrom != Maelstrom::Unrelated {
                diagnostic.maelstrom = Maelstrom::Ignores;
            }

            let is_unproven = (is_incomplete || is_distorted) && !diagnostic.is_irreversible;
            if is_unproven && diagnostic.validity == Validity::Invalid {
                diagnostic.validity = Validity::Unknown;
                diagnostic.cause = None;
                diagnostic.mistake = None;
            }
            if is_of_data_type && diagnostic.validity == Validity::Invalid {
                split_key::add_cause(view, &mut diagnostic);
            }
            diagnostics.push(diagnostic);
        }
        found.figures.add_to(judgement);
    }
    diagnostics
}

/// Whether a protocol violation explains the other findings. A node that exits or stops answering always does. Other
/// violations explain why nothing was acknowledged, or why the run was aborted.
fn has_explaining_violation(view: &View<'_>) -> bool {
    let is_unfinished = view.history.ops.iter().all(|op| op.answer().is_none()) || view.trace.is_cut_short;
    let explains =
        |complaint: &Complaint| complaint.what.is_failure() || (is_unfinished && complaint.what != Violation::TooEarly);
    view.trace.complaints.iter().any(explains)
}

/// A flood explains whatever delay can explain, so no other cause applies.
fn attribute_to_flood(diagnostics: &mut [Diagnostic]) {
    for diagnostic in diagnostics {
        diagnostic.follows = !diagnostic.is_harmful_flood() && (diagnostic.follows || !diagnostic.is_irreversible);
        if diagnostic.follows {
            diagnostic.cause = None;
        }
    }
}

/// Whether the operations of a run in progress show a failure that nothing can undo.
pub(crate) fn has_irreversible_failure(settings: &Settings, history: &History, _: &Trace, _: Micros) -> bool {
    let trace = Trace { is_cut_short: true, ..Trace::default() };
    let fails = |history: &History| {
        let view = View::new(settings, history, &trace);
        let checkers = settings.workload.data_type().checkers().iter().chain([&AVAILABILITY]);
        checkers.flat_map(|checker| (checker.run)(&view).diagnostics).any(|diagnostic| diagnostic.is_fatal())
    };

    let skipped = history.ops.len().saturating_sub(settings.workload.data_type().lookback());
    if skipped == 0 {
        return fails(history);
    }

    // The clients pause meanwhile, so the whole history is checked only to confirm a failure in its latest part.
    let latest = history.ops[skipped..].iter().map(|op| Op { index: op.index - skipped, ..op.clone() });
    fails(&History { ops: latest.collect() }) && fails(history)
}

#[cfg(test)]
mod tests;
