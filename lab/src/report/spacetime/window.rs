//! Selects the part of a run that the spacetime diagram shows: the requested range, or the one that best explains the
//! result.

use super::super::Run;
use super::super::facts::at;
use super::super::text::ms;
use crate::diagnostic::{Diagnostic, Event};
use crate::history::{Call, Op};
use crate::settings::{Micros, SECOND};
use crate::trace::{FaultChange, NEVER};

/// With fewer messages than this, the range is widened.
const FEW_MESSAGES: usize = 4;

/// A requested part of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Window {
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
}

/// The focus for a range that the user requested.
pub(super) fn requested(run: &Run<'_>, subject: Option<&Diagnostic>, window: &Window) -> Focus {
    let begin = run.trace.main_from_us;
    let from_us = begin.saturating_add(window.from_us);
    let until_us = begin.saturating_add(window.until_us).max(from_us + 1);

    let is_inside = |op: &Op| (from_us..=until_us).contains(&op.completed_us);
    let value = subject.and_then(|subject| subject.evidence.value).or_else(|| slowest(run));
    let value = value.filter(|value| added(run, *value).is_some_and(is_inside));
    let why = "This is the range selected by --diagram.".to_owned();
    Focus { from_us, until_us, nodes: window.nodes.clone(), is_complete: !window.nodes.is_empty(), value, why }
}

/// The focus that best explains the run: the evidence, else the slowest value, else the first partition, else the
/// start.
pub(crate) fn best(run: &Run<'_>, subject: Option<&Diagnostic>) -> Focus {
    if let Some(focus) = subject.and_then(|subject| around_evidence(run, subject)) {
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

/// Focuses on the value of the evidence, or on its most important event and the others near it.
fn around_evidence(run: &Run<'_>, Diagnostic { evidence, .. }: &Diagnostic) -> Option<Focus> {
    let places = evidence.places(run.history, run.trace);
    let nodes: Vec<usize> = places.iter().map(|(node, _)| *node).filter(|node| *node < run.settings.seats()).collect();
    if let Some(value) = evidence.value
        && let Some(mut focus) = propagation_of(run, value, format!("The evidence follows the value {value}."))
    {
        focus.nodes.splice(0..0, nodes);
        return Some(focus);
    }

    let (node, at_us) = *places.first()?;
    let why = format!("The evidence is about {} at {}.", run.settings.id(node), at(run, at_us));
    let focus = around(run, at_us, nodes, why);

    // A late reply is more than a timeout away from its request.
    let reach_us = if evidence.violation().is_some() { 2 * run.settings.timeout_us } else { span(run) };
    let times = places.iter().map(|(_, us)| *us).filter(|us| us.abs_diff(at_us) <= reach_us);
    let first_us = times.clone().min()?;
    let last_us = times.max()?;
    let margin_us = (last_us - first_us) / 8 + run.settings.latency_us + 1_000;
    let from_us = first_us.saturating_sub(margin_us);
    let until_us = last_us + margin_us;

    // Particular messages would be lost among those of a wider range.
    let (main_event, _) = evidence.events[0];
    Some(match main_event {
        Event::Message(_) | Event::Logged(_) => Focus { from_us, until_us, ..focus },
        Event::Request(_) | Event::Reply(_) | Event::Fault(_) | Event::Violation(_) => {
            Focus { from_us: from_us.min(focus.from_us), until_us: until_us.max(focus.until_us), ..focus }
        }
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
    let last_arrival_us = arrivals.iter().map(|(at_us, _)| *at_us).rfind(|at_us| *at_us != NEVER);
    let last_us = last_arrival_us.unwrap_or(0).max(op.completed_us);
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
    Focus { from_us, until_us, nodes, is_complete: false, value: None, why }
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
