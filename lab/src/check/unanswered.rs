//! Maelstrom requires one success of each kind of request. This module finds a kind without any, also during a run, so
//! that a challenge that cannot pass ends early.

use std::collections::BTreeMap;

use super::machine::was_stalled;
use crate::history::{Call, History, Op, Outcome};
use crate::settings::{Micros, SECOND, Settings};
use crate::trace::{Complaint, Trace, Violation};

/// How long a run continues after a malformed reply, because the node may get later ones right.
const MALFORMED_TIMEOUT_US: Micros = 2 * SECOND;
/// How long requests may time out or be rejected before the first success.
const SUCCESS_TIMEOUT_US: Micros = 10 * SECOND;
/// With this many operations, a trial has almost certainly tried both reads and writes.
const TRIAL_OPERATIONS: usize = 20;
/// The error code with which a node reports that it has no handler for a request.
pub(crate) const NOT_SUPPORTED: i64 = 10;

/// A kind of request that never succeeded.
pub(super) struct Unanswered<'a> {
    pub kind: &'static str,
    pub first: &'a Op,
    pub mistake: String,
    /// The index of the complaint about a malformed reply.
    pub violation: Option<usize>,
}

/// The first operation of each kind that has not succeeded.
fn without_success<'a>(settings: &Settings, history: &'a History) -> Vec<(&'static str, &'a Op)> {
    let mut kinds = BTreeMap::new();
    // In Maelstrom, `list_committed_offsets` is part of `assign`, and the final `assign` succeeds without it.
    for op in history.counted().filter(|op| !matches!(op.call, Call::Committed(_))) {
        let first = kinds.entry(settings.workload.request(&op.call)).or_insert(Some(op));
        if op.answer().is_some() {
            *first = None;
        }
    }
    kinds.into_iter().filter_map(|(kind, first)| Some((kind, first?))).collect()
}

/// Finds a kind of request that has had enough time to succeed, but never did. `now` is `None` after the run.
pub(super) fn unanswered<'a>(
    settings: &Settings,
    history: &'a History,
    trace: &Trace,
    now: Option<Micros>,
) -> Option<Unanswered<'a>> {
    // Other faults excuse a node, and an exit has its own finding.
    if !settings.faults.has_only_partitions() || trace.complaints.iter().any(|seen| seen.what == Violation::Exit) {
        return None;
    }

    without_success(settings, history).into_iter().find_map(|(kind, first)| {
        let reply = format!("\"{kind}_ok\"");
        let is_reply = |seen: &Complaint| {
            seen.what.is_malformed()
                && seen.node == first.node
                && (seen.at_us == first.completed_us || seen.detail.contains(&reply))
        };
        let violation = trace.complaints.iter().position(is_reply);
        let mistake = match (violation, &first.outcome) {
            (Some(at), _) => trace.complaints[at].detail.clone(),
            (None, Outcome::Fail { code, text }) => format!("error {code}: {text}"),
            (None, Outcome::Info { why }) => why.to_string(),
            (None, Outcome::Ok { .. }) => return None,
        };

        let is_malformed = violation.is_some() || matches!(first.rejection(), Some((NOT_SUPPORTED, _)));
        let is_decided = if is_malformed {
            now.is_none_or(|now| now >= first.invoked_us + MALFORMED_TIMEOUT_US)
        } else {
            now.unwrap_or(trace.main_until_us) > first.invoked_us + SUCCESS_TIMEOUT_US && !was_stalled(trace)
        };
        is_decided.then_some(Unanswered { kind, first, mistake, violation })
    })
}

/// Whether a run in progress can no longer pass by Maelstrom's rules.
pub(crate) fn cannot_pass(settings: &Settings, history: &History, trace: &Trace, now: Micros) -> bool {
    let is_fatal = |seen: &Complaint| {
        let blocks_start = history.ops.is_empty()
            && seen.what.is_malformed()
            && ["\"init_ok\"", "\"topology_ok\""].iter().any(|reply| seen.detail.contains(reply));
        (seen.what.fails_maelstrom() || blocks_start) && now >= seen.at_us + MALFORMED_TIMEOUT_US
    };

    if trace.complaints.iter().any(is_fatal) {
        return true;
    }

    // A correct node may be unavailable until a partition heals.
    trace.faults.is_empty() && unanswered(settings, history, trace, Some(now)).is_some()
}

/// Whether a run has shown if the node implements the workload's requests.
pub(crate) fn trial_is_over(settings: &Settings, history: &History, trace: &Trace, now: Micros) -> bool {
    let has_succeeded = history.ops.len() >= TRIAL_OPERATIONS && without_success(settings, history).is_empty();
    has_succeeded || cannot_pass(settings, history, trace, now)
}
