//! Selects the part of a run that the spacetime diagram shows: the requested range, or the one that best explains the
//! result.

use std::collections::BTreeSet;

use super::super::mentions::{at, mentions, nodes};
use super::super::text::ms;
use super::super::{Run, facts};
use crate::history::{Answer, Call, Op};
use crate::judgement::{Finding, Validity};
use crate::settings::{Micros, SECOND};
use crate::trace::log::Party;
use crate::trace::{Complaint, FaultChange, Misdeed, NEVER};

/// With fewer messages than this, the range is widened.
const FEW_MESSAGES: usize = 4;
const LOOP_MESSAGES: usize = 10;

/// A requested part of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Window {
    /// The start, in microseconds since the clients started.
    pub from_us: Micros,
    /// The end.
    pub until_us: Micros,
    /// The nodes to show; if empty, the lab chooses.
    pub nodes: Vec<usize>,
}

/// The subject of a diagram.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Focus {
    /// Microseconds since the start of the run.
    pub from_us: Micros,
    pub until_us: Micros,
    /// The nodes that must be shown, the most important first.
    pub nodes: Vec<usize>,
    /// Whether only these nodes are shown.
    pub is_complete: bool,
    /// The tracked value.
    pub value: Option<i64>,
    /// A sentence that explains the choice of this range.
    pub why: String,
    /// The log entries that show a known mistake.
    pub entries: Vec<usize>,
}

/// The focus for a range that the user requested.
pub(super) fn requested(run: &Run<'_>, window: &Window) -> Focus {
    let begin = run.trace.main_from_us;
    let (from_us, until_us) = (begin.saturating_add(window.from_us), begin.saturating_add(window.until_us));
    let until_us = until_us.max(from_us + 1);
    let is_inside = |op: &&Op| (from_us..=until_us).contains(&op.completed_us);
    let value = first_finding(run).and_then(|finding| named_value(run, finding)).or_else(|| slowest(run));
    let value = value.filter(|value| added(run, *value).filter(is_inside).is_some());
    let why = "This is the range selected by --diagram.".to_owned();
    Focus {
        from_us,
        until_us,
        nodes: window.nodes.clone(),
        is_complete: !window.nodes.is_empty(),
        value,
        why,
        entries: Vec::new(),
    }
}

/// The focus that best explains the run: the first failure, else the slowest value, else the first partition, else the
/// start.
pub(crate) fn best(run: &Run<'_>) -> Focus {
    if let Some(focus) = known_mistake(run).or_else(|| around_finding(run, first_finding(run)?)) {
        return focus;
    }
    if let Some(value) = slowest(run)
        && let Some(slow) = run.judgement.slowest.first()
        && let Some(focus) = propagation_of(run, value, String::new())
    {
        let took = slow.latency_ms.map_or("it was not seen at".to_owned(), |took| format!("{} until", ms(took)));
        let why = format!("The value {value} took longest to reach all nodes: {took} n{}.", slow.last_node);
        return Focus { why, ..focus };
    }
    let partition = run.trace.faults.iter().find(|fault| matches!(fault.what, FaultChange::Partition { .. }));
    let (at_us, why) = match partition.or(run.trace.faults.first()) {
        Some(fault) => (fault.at_us, format!("The first fault: {}.", fault.label)),
        None => (run.trace.main_from_us, "The beginning of the run.".to_owned()),
    };
    around(run, at_us, Vec::new(), why)
}

/// The failure that decides a challenge, or else the first one.
pub(crate) fn first_finding<'a>(run: &Run<'a>) -> Option<&'a Finding> {
    let failures = run.judgement.findings.iter().filter(|finding| finding.validity == run.judgement.validity);
    let failures = failures.filter(|finding| finding.validity != Validity::Valid && !facts::ignored(run, finding));
    failures.min_by_key(|finding| (finding.follows, !finding.is_checked_by_maelstrom()))
}

/// Focuses on a lost update or a forwarding loop that a finding names.
fn known_mistake(run: &Run<'_>) -> Option<Focus> {
    let (journeys, log) = (&run.trace.journeys, &run.trace.journeys.log.entries);
    let cause = run.judgement.findings.iter().find(|finding| finding.is_cause())?;
    let (entries, why) = if cause.message.starts_with(Finding::LOST_UPDATE) {
        (
            run.trace.lost_update(run.settings)?.concat(),
            "Two updates read the same value, and the second write overwrites the first.".to_owned(),
        )
    } else {
        let endless = (cause.checker == "silence").then(|| run.trace.forwarding_loop())??;
        let (value, node) = (endless.value, Party::Server(endless.from));
        let carries = |at: &usize| {
            [log[*at].from, log[*at].to].contains(&node)
                && log[*at].message.is_some_and(|message| journeys.carried(message, value))
        };
        (
            (0..log.len()).filter(carries).take(LOOP_MESSAGES).collect(),
            format!("The value {value} is forwarded endlessly."),
        )
    };
    let (from_us, until_us) = (log[*entries.iter().min()?].sent_us, log[*entries.iter().max()?].sent_us);
    let margin_us = (until_us - from_us) / 8 + run.settings.latency_us + 1_000;
    let focus = around(run, from_us, nodes(run, &cause.message), why);
    Some(Focus { from_us: from_us.saturating_sub(margin_us), until_us: until_us + margin_us, entries, ..focus })
}

/// Focuses on the value, time, node or fault that a finding names.
fn around_finding(run: &Run<'_>, finding: &Finding) -> Option<Focus> {
    let named = nodes(run, &finding.message);
    let begins = format!("The first finding of {}", finding.checker);
    if let Some(value) = named_value(run, finding)
        && let Some(mut focus) = propagation_of(run, value, format!("{begins} is about the value {value}."))
    {
        focus.nodes.splice(0..0, named);
        return Some(focus);
    }
    if let Some(mention) = mentions(run, &finding.message).first() {
        let why = format!("{begins} is about n{} at {}.", mention.node, at(run, mention.at_us));
        let focus = around(run, mention.at_us, [vec![mention.node], named].concat(), why);
        let asked_us = late_request(run, mention.node, mention.at_us).unwrap_or(focus.from_us);
        return Some(Focus { from_us: focus.from_us.min(asked_us), ..focus });
    }
    if finding.checker == "silence" {
        let last = run.trace.messages.iter().rev().find(|message| message.sent_us <= run.trace.final_us)?;
        let why = format!("{begins} is about messages after the load. These are the last ones.");
        let focus = around(run, last.sent_us, named, why);
        return Some(Focus { from_us: last.sent_us.saturating_sub(4 * span(run)), ..focus });
    }
    if let Some(op) = run.history.ops.iter().find(|op| named.is_empty() && op.answer().is_none()) {
        return Some(around(run, op.invoked_us, vec![op.node], "The first request that did not succeed.".to_owned()));
    }
    let node = *named.first()?;
    let fault = run.trace.faults.iter().find(|fault| node_of(&fault.what) == Some(node))?;
    Some(around(run, fault.at_us, named, format!("{begins} is about n{node}. Its first fault: {}.", fault.label)))
}

/// If the node replied late at this time: a time shortly before its last request that had timed out by then.
fn late_request(run: &Run<'_>, node: usize, at_us: Micros) -> Option<Micros> {
    let is_late = |c: &Complaint| c.what == Misdeed::LateReply && c.node == node && c.at_us == at_us;
    run.trace.complaints.iter().find(|complaint| is_late(complaint))?;
    let timed_out = |op: &&Op| op.node == node && op.answer().is_none() && op.completed_us <= at_us;
    let op = run.history.ops.iter().rev().find(timed_out)?;
    Some(op.invoked_us.saturating_sub(span(run)))
}

/// The first lost value, or the first value missing on the node that a finding names first.
fn named_value(run: &Run<'_>, finding: &Finding) -> Option<i64> {
    let lost = run.judgement.set.as_ref().and_then(|set| set.lost.first().copied());
    if finding.checker == "set-full" && lost.is_some() {
        return lost;
    }
    if !["final-state", "convergence"].contains(&finding.checker) {
        return None;
    }
    let node = *nodes(run, &finding.message).first()?;
    let lists = run.history.ops.iter().rev().filter(|op| op.node == node).filter_map(|op| {
        let Some(Answer::Elements(elements)) = op.answer() else { return None };
        Some(elements.to_vec())
    });
    let held: BTreeSet<i64> = lists.take(1).flatten().collect();
    run.history.ops.iter().filter(|op| op.answer().is_some()).find_map(|op| {
        let Call::Add(value) = op.call else { return None };
        (!held.contains(&value)).then_some(value)
    })
}

fn slowest(run: &Run<'_>) -> Option<i64> {
    run.judgement.slowest.first().map(|slow| slow.value)
}

fn added<'a>(run: &Run<'a>, value: i64) -> Option<&'a Op> {
    run.history.ops.iter().find(|op| op.call == Call::Add(value))
}

/// Focuses on a value, from the request that added it until it reached the last node.
fn propagation_of(run: &Run<'_>, value: i64, why: String) -> Option<Focus> {
    let op = added(run, value)?;
    let mut arrivals: Vec<(Micros, usize)> =
        run.trace.arrivals.get(&value)?.iter().enumerate().map(|(node, at_us)| (*at_us, node)).collect();
    arrivals.sort_unstable();
    let missing = arrivals.partition_point(|(at_us, _)| *at_us != NEVER);
    let last_us = missing.checked_sub(1).map_or(op.completed_us, |last| arrivals[last].0).max(op.completed_us);
    let span_us = (last_us - op.invoked_us).max(span(run) / 2);
    let mut nodes = vec![op.node];
    // The nodes that got it last or never are the most informative.
    nodes.extend(arrivals.iter().rev().map(|(_, node)| *node).take(2));
    Some(Focus {
        from_us: op.invoked_us.saturating_sub(span_us / 12),
        until_us: op.invoked_us + span_us + span_us / 8,
        nodes,
        is_complete: false,
        value: Some(value),
        why,
        entries: Vec::new(),
    })
}

/// Focuses on the range around a time, widened if it has hardly any messages.
fn around(run: &Run<'_>, at_us: Micros, nodes: Vec<usize>, why: String) -> Focus {
    let sent_by = |until_us: Micros| run.trace.messages.partition_point(|message| message.sent_us < until_us);
    let part = |span_us: Micros| {
        let from_us = at_us.saturating_sub(span_us * 2 / 5);
        (from_us, from_us + span_us)
    };
    let spans = [1, 2, 4, 8, 16].map(|times| part(times * span(run)));
    let is_busy = |(from_us, until_us): &&(Micros, Micros)| sent_by(*until_us) - sent_by(*from_us) >= FEW_MESSAGES;
    let (from_us, until_us) = *spans.iter().find(is_busy).unwrap_or(&spans[0]);
    Focus { from_us, until_us, nodes, is_complete: false, value: None, why, entries: Vec::new() }
}

/// A range length at which messages are long enough to see, and several of them fit.
fn span(run: &Run<'_>) -> Micros {
    (12 * run.settings.latency_us).clamp(SECOND * 3 / 10, 10 * SECOND)
}

/// The node that a fault affects, if it affects a single one.
pub(super) const fn node_of(fault: &FaultChange) -> Option<usize> {
    match fault {
        FaultChange::Kill { node }
        | FaultChange::LoseDisk { node }
        | FaultChange::Disk { node, .. }
        | FaultChange::Restart { node }
        | FaultChange::Pause { node }
        | FaultChange::Resume { node }
        | FaultChange::Clock { node, .. }
        | FaultChange::Member { node, .. } => Some(*node),
        FaultChange::Partition { .. }
        | FaultChange::Heal
        | FaultChange::Loss { .. }
        | FaultChange::Duplicate { .. }
        | FaultChange::Configure { .. } => None,
    }
}
