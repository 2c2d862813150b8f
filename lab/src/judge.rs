//! Judges a run: runs the general checkers and those of the data type, in order.

use clap::ValueEnum as _;

use crate::check::view::View;
use crate::check::{AFTER, BEFORE, Checker, figures, machine};
use crate::history::History;
use crate::judgement::{Finding, Judgement, Validity};
use crate::settings::{Settings, Workload};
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
    let view = View::new(settings, history, trace);
    let mut judgement = figures::plain(&view, |call| settings.workload.request(call));
    let was_stalled = machine::was_stalled(trace);
    let is_ignored = |name: &str| settings.ignore.iter().any(|ignored| ignored == name);
    // Missing results prove nothing in an aborted run.
    let softened = |validity: Validity| if trace.is_cut_short { validity.min(Validity::Unknown) } else { validity };
    let nothing_acknowledged = history.ops.iter().all(|op| op.answer().is_none());
    // A protocol violation explains why nothing was acknowledged, and a node failure explains unfinished work.
    let explains = |complaint: &Complaint| {
        (nothing_acknowledged || trace.is_cut_short) && complaint.what != Misdeed::TooEarly
            || complaint.what.is_failure()
    };
    let mut has_failed = !is_ignored(PROTOCOL) && trace.complaints.iter().any(explains);
    for checker in settings.workload.checkers() {
        let found = (checker.run)(&view);
        // A kind of request that never succeeds explains the findings of the later checkers.
        let is_root_cause =
            checker.name == Finding::ACKNOWLEDGED && matches!(found.notes[..], [(Validity::Invalid, ..)]);
        has_failed |= is_root_cause && !is_ignored(checker.name);
        let is_certain = is_root_cause || [PROTOCOL, Finding::MACHINE].contains(&checker.name);
        let follows = has_failed && !is_certain;
        if found.notes.is_empty() && found.warnings.is_empty() && found.causes.is_empty() {
            judgement.passed.push(checker.name);
        }
        for (validity, is_warning, message) in found.notes {
            let proves_nothing =
                validity == Validity::Invalid && was_stalled && TIMING_CHECKERS.contains(&checker.name);
            let validity = if proves_nothing { Validity::Unknown } else { validity };
            let validity = if is_certain { validity } else { softened(validity) };
            judgement.findings.push(Finding { checker: checker.name, validity, is_warning, follows, message });
        }
        let causes = found.causes.into_iter().map(|cause| (false, cause));
        for (follows, message) in causes.chain(found.warnings.into_iter().map(|warning| (follows, warning))) {
            let validity = Validity::Valid;
            judgement.findings.push(Finding { checker: checker.name, validity, is_warning: true, follows, message });
        }
        found.figures.add_to(&mut judgement);
    }
    judgement
        .findings
        .sort_by_key(|finding| (finding.follows, std::cmp::Reverse((finding.validity, finding.only_warns()))));
    if is_silent(&view)
        && let Some(worst) = judgement.findings.first_mut().filter(|worst| {
            worst.validity == Validity::Invalid
                && ![PROTOCOL, Finding::ACKNOWLEDGED].contains(&worst.checker)
                && !worst.follows
        })
    {
        worst.message = format!("No node ever sent a message to another. {}", worst.message);
    }
    let counts = |finding: &&Finding| !finding.follows && !is_ignored(finding.checker);
    let worst = judgement.findings.iter().filter(counts).map(|finding| finding.validity).max();
    let least = if trace.is_cut_short { Validity::Unknown } else { Validity::Valid };
    judgement.validity = worst.unwrap_or(Validity::Valid).max(least);
    judgement
}

/// Whether nodes never sent each other a message, although the workload is replicated and operations were acknowledged.
fn is_silent(view: &View<'_>) -> bool {
    let is_shared = view.settings.workload.is_replicated() && view.settings.nodes > 1;
    is_shared && view.trace.messages.is_empty() && view.history.ops.iter().any(|op| op.answer().is_some())
}

#[cfg(test)]
mod tests;
