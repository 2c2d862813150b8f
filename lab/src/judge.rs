//! Judges a run: runs the general checkers and those of the data type, in order.

use clap::ValueEnum as _;

use crate::check::view::View;
use crate::check::{AFTER, AVAILABILITY, BEFORE, Checker, figures, machine};
use crate::diagnostic::{Diagnosis, Diagnostic, Maelstrom};
use crate::history::{History, Op};
use crate::judgement::{Finding, Judgement, Validity};
use crate::settings::{Micros, Settings, Workload};
use crate::trace::{Complaint, Misdeed, Trace};

/// The checkers that depend on timing. Their findings prove nothing if the machine stalled.
const TIMING_CHECKERS: [&str; 4] = ["availability", "throughput", "storm", "silence"];

/// The checker that reports failed nodes.
const PROTOCOL: &str = "protocol";

impl Workload {
    /// The checkers that judge a run of this workload, in the order in which their findings are listed.
    #[must_use]
    pub fn checkers(self) -> Vec<Checker> {
        let data_type = self.data_type();
        [&BEFORE[..], data_type.checkers(), &AFTER, data_type.statistics()].concat()
    }
}

/// The checkers of all workloads, without duplicates.
#[must_use]
pub fn checkers() -> Vec<Checker> {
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
pub fn judge(settings: &Settings, history: &History, trace: &Trace) -> Judgement {
    diagnose(&View::new(settings, history, trace)).judgement
}

/// Judges a run, and keeps the data behind its findings.
pub(crate) fn diagnose(view: &View<'_>) -> Diagnosis {
    let View { settings, history, trace, .. } = *view;
    let mut judgement = figures::plain(view, |call| settings.workload.request(call));
    let mut diagnostics = Vec::new();
    let was_stalled = machine::was_stalled(trace);
    let is_ignored = |name: &str| settings.ignore.iter().any(|ignored| ignored == name);
    let nothing_acknowledged = history.ops.iter().all(|op| op.answer().is_none());
    // A protocol violation explains why nothing was acknowledged, and a node failure explains unfinished work.
    let explains = |complaint: &Complaint| {
        (nothing_acknowledged || trace.is_cut_short) && complaint.what != Misdeed::TooEarly
            || complaint.what.is_failure()
    };
    let mut has_failed = !is_ignored(PROTOCOL) && trace.complaints.iter().any(explains);
    for checker in settings.workload.checkers() {
        let found = (checker.run)(view);
        // A kind of request that never succeeds explains the findings of the later checkers.
        let is_root_cause = checker.name == Finding::ACKNOWLEDGED
            && found.diagnostics.iter().any(|found| found.validity == Validity::Invalid);
        has_failed |= is_root_cause && !is_ignored(checker.name);
        let is_certain = is_root_cause || [PROTOCOL, Finding::MACHINE].contains(&checker.name);
        if found.diagnostics.is_empty() {
            judgement.passed.push(checker.name);
        }
        for mut diagnostic in found.diagnostics {
            diagnostic.checker = checker.name;
            // A warning that knows its cause, such as a forwarding loop, may be the reason why a node failed.
            diagnostic.follows = has_failed && !is_certain && !(diagnostic.only_warns() && diagnostic.cause.is_some());
            if !diagnostic.finding().is_checked_by_maelstrom() && diagnostic.maelstrom != Maelstrom::Unrelated {
                diagnostic.maelstrom = Maelstrom::Ignores;
            }
            // Missing results prove nothing in an aborted run.
            let is_unproven =
                trace.is_cut_short && !is_certain || was_stalled && TIMING_CHECKERS.contains(&checker.name);
            if is_unproven && !diagnostic.is_irreversible && diagnostic.validity == Validity::Invalid {
                (diagnostic.validity, diagnostic.cause) = (Validity::Unknown, None);
            }
            diagnostics.push(diagnostic);
        }
        found.figures.add_to(&mut judgement);
    }
    let has_flood = diagnostics.iter().any(|found| found.is_harmful_flood() && !is_ignored(found.checker));
    // A flood explains whatever delay can explain, so no other cause applies.
    for found in diagnostics.iter_mut().filter(|_| has_flood) {
        found.follows = !found.is_harmful_flood() && (found.follows || !found.is_irreversible);
        found.cause.take_if(|_| found.follows);
    }
    if trace.is_cut_short && (has_flood || diagnostics.iter().any(Diagnostic::is_fatal)) {
        diagnostics.retain(|found| found.validity != Validity::Unknown);
    }
    diagnostics.sort_by_key(|found| (found.follows, std::cmp::Reverse((found.validity, found.only_warns()))));
    judgement.findings = diagnostics.iter().map(Diagnostic::finding).collect();
    let counts = |finding: &&Finding| !finding.follows && !is_ignored(finding.checker);
    let worst = judgement.findings.iter().filter(counts).map(|finding| finding.validity).max();
    let least = if trace.is_cut_short { Validity::Unknown } else { Validity::Valid };
    judgement.validity = worst.unwrap_or(Validity::Valid).max(least);
    Diagnosis { judgement, diagnostics }
}

/// The data behind the findings of a [`Judgement`], which cannot hold it. The run is judged again, and a finding that
/// the caller has added or changed gets no evidence.
pub(crate) fn diagnostics_of(
    settings: &Settings,
    history: &History,
    trace: &Trace,
    findings: &[Finding],
) -> Vec<Diagnostic> {
    if findings.is_empty() {
        return Vec::new();
    }
    let known = diagnose(&View::new(settings, history, trace)).diagnostics;
    let source = |finding: &Finding| known.iter().find(|known| known.finding() == *finding).cloned();
    findings.iter().map(|finding| source(finding).unwrap_or_else(|| finding.into())).collect()
}

/// Whether the operations of a run in progress show a failure that nothing can undo.
pub(crate) fn has_failed(settings: &Settings, history: &History, _: &Trace, _: Micros) -> bool {
    let trace = Trace { is_cut_short: true, ..Trace::default() };
    let fails = |history: &History| {
        let view = View::new(settings, history, &trace);
        let checkers = settings.workload.data_type().checkers().iter().chain([&AVAILABILITY]);
        checkers.flat_map(|checker| (checker.run)(&view).diagnostics).any(|found| found.is_fatal())
    };
    match history.ops.len().saturating_sub(settings.workload.data_type().lookback()) {
        0 => fails(history),
        older => {
            let latest = history.ops[older..].iter().map(|op| Op { index: op.index - older, ..op.clone() });
            fails(&History { ops: latest.collect() }) && fails(history)
        }
    }
}

#[cfg(test)]
mod tests;
