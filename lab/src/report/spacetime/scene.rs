//! Selects the nodes, messages and requests of a spacetime diagram. Their numbers are limited to keep the diagram
//! readable, and the diagram states what was omitted.

use std::collections::{BTreeMap, BTreeSet};

use super::super::Run;
use super::super::facts::at;
use super::super::plot::thinned;
use super::super::text::{bytes, count, cut, ms, plural};
use super::window::{Focus, node_of};
use crate::history::{Answer, Call, Op, Outcome};
use crate::settings::{Micros, SECOND};
use crate::trace::{End, FaultChange, PeerMessage};

/// The maximum number of nodes, if the lab chooses them.
const MAX_NODES: usize = 9;

/// The maximum number of nodes that the user can request.
const MAX_REQUESTED_NODES: usize = 30;

const MAX_ARROWS: usize = 160;

/// The maximum number of messages that do not carry the tracked value.
const MAX_OTHER_ARROWS: usize = 70;

const MAX_REQUESTS: usize = 200;

const MAX_MARKS: usize = 60;

/// A message that was sent before the window and arrives in it is shown if it took no longer than this.
const LONGEST_US: Micros = 60 * SECOND;

/// How a message relates to the tracked value, most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// The message is the first to bring the value to its receiver.
    Delivers,
    /// The message carries the value. Without a tracked value, all messages are of this kind.
    Carries,
    /// The message does not carry the value, or its contents are unknown.
    Other,
}

/// A message. Nodes are rows of the diagram.
#[derive(Clone, Debug)]
pub(super) struct Arrow {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) sent_us: Micros,
    /// When it arrived, if it did.
    pub(super) ended_us: Option<Micros>,
    pub(super) end: End,
    pub(super) part: Part,
    /// A short list of its values. With a tracked value, only messages that deliver it have a label.
    pub(super) label: String,
    pub(super) title: String,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reply {
    /// A read that misses the tracked value, although the value was already acknowledged.
    Missing,
    /// It failed, or its outcome is unknown.
    Bad,
    Written,
    Read,
}

/// A client request, from invocation to completion.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) row: usize,
    pub(super) from_us: Micros,
    pub(super) until_us: Micros,
    pub(super) reply: Reply,
    /// Only the request that adds the tracked value has a label.
    pub(super) label: Option<String>,
    pub(super) title: String,
}

/// A fault or a violation at a node.
#[derive(Clone, Debug)]
pub(super) struct Mark {
    pub(super) row: usize,
    pub(super) at_us: Micros,
    pub(super) title: String,
}

/// Everything that the diagram shows.
#[derive(Clone, Debug, Default)]
pub(super) struct Scene {
    /// The nodes from top to bottom.
    pub(super) nodes: Vec<usize>,
    pub(super) arrows: Vec<Arrow>,
    pub(super) requests: Vec<Request>,
    pub(super) marks: Vec<Mark>,
    /// Sentences about what is absent or omitted.
    pub(super) notes: Vec<String>,
}

/// A message in the window, with its index in the trace.
struct Observed {
    index: usize,
    message: PeerMessage,
    end: End,
    /// When it arrived, if it did.
    ended_us: Option<Micros>,
    part: Part,
}

pub(super) fn scene(run: &Run<'_>, focus: &Focus) -> Scene {
    let seen = messages(run, focus);
    let nodes = select_nodes(run, focus, &seen);
    let mut scene = Scene { nodes, ..Scene::default() };

    let left = run.settings.seats().saturating_sub(scene.nodes.partition_point(|node| *node < run.settings.seats()));
    if left > 0 {
        let all = plural(run.settings.seats(), "node");
        scene.notes.push(format!("{} of {all} are not shown, nor are their messages.", count(left)));
    }
    if let Some(value) = focus.value
        && seen.iter().all(|seen| seen.part == Part::Other)
    {
        scene.notes.push(format!("No message in this range is known to have carried {value}."));
    }

    scene.arrows = arrows(run, focus, &seen, &scene.nodes, &mut scene.notes);
    scene.requests = requests(run, focus, &scene.nodes, &mut scene.notes);
    scene.marks = marks(run, focus, &scene.nodes);
    scene
}

fn messages(run: &Run<'_>, focus: &Focus) -> Vec<Observed> {
    let all = &run.trace.messages;
    let first = all.partition_point(|message| message.sent_us < focus.from_us.saturating_sub(LONGEST_US));
    let mut seen = Vec::new();
    for (index, message) in all.iter().enumerate().skip(first).take_while(|(_, m)| m.sent_us <= focus.until_us) {
        let (end, took_us) = run.trace.journeys.end(index).unwrap_or((End::UnderWay, 0));
        let ended_us = matches!(end, End::Arrived | End::ToDead).then_some(message.sent_us + took_us);
        if ended_us.unwrap_or(message.sent_us) < focus.from_us {
            continue;
        }

        let arrival = |value| Some(*run.trace.arrivals.get(&value)?.get(message.to as usize)?);
        let part = match focus.value {
            None => Part::Carries,
            Some(value) if !run.trace.journeys.carried(index, value) => Part::Other,
            Some(value) if end == End::Arrived && arrival(value) == ended_us => Part::Delivers,
            Some(_) => Part::Carries,
        };
        seen.push(Observed { index, message: *message, end, ended_us, part });
    }
    seen
}

/// Selects the nodes to show, sorted: those in focus, those that relayed the value, and those with the most relevant
/// messages. The services in use come last.
fn select_nodes(run: &Run<'_>, focus: &Focus, seen: &[Observed]) -> Vec<usize> {
    let mut candidates = focus.nodes.clone();
    if !focus.is_complete {
        candidates.truncate(MAX_NODES / 2);
        candidates.extend(relays(focus, seen));
        candidates.extend(busiest_nodes(run, seen));
    }

    let max = if focus.is_complete { MAX_REQUESTED_NODES } else { MAX_NODES };
    let mut nodes = Vec::new();
    for node in candidates {
        if nodes.len() < max && node < run.settings.seats() && !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    let ends = seen.iter().map(|seen| seen.message.from.max(seen.message.to) as usize);
    nodes.extend(ends.filter(|end| *end >= run.settings.seats()).collect::<BTreeSet<_>>());
    nodes.sort_unstable();
    nodes
}

/// The nodes through which the tracked value came to those in focus.
fn relays(focus: &Focus, seen: &[Observed]) -> Vec<usize> {
    let deliveries = seen.iter().filter(|seen| seen.part == Part::Delivers);
    let sources: BTreeMap<usize, usize> =
        deliveries.map(|seen| (seen.message.to as usize, seen.message.from as usize)).collect();

    let mut relays = Vec::new();
    for node in &focus.nodes {
        // Without latency the chain may contain a cycle.
        let chain = std::iter::successors(sources.get(node), |relay| sources.get(*relay));
        relays.extend(chain.take(MAX_NODES));
    }
    relays
}

/// The nodes by their number of relevant messages, the busiest first.
fn busiest_nodes(run: &Run<'_>, seen: &[Observed]) -> Vec<usize> {
    let mut messages: BTreeMap<usize, usize> = (0..run.settings.seats().min(MAX_NODES)).map(|node| (node, 0)).collect();
    for seen in seen.iter().filter(|seen| seen.part != Part::Other) {
        *messages.entry(seen.message.from as usize).or_default() += 1;
        *messages.entry(seen.message.to as usize).or_default() += 1;
    }

    let mut nodes: Vec<usize> = messages.keys().copied().collect();
    nodes.sort_by_key(|node| std::cmp::Reverse(messages[node]));
    nodes
}

fn row(nodes: &[usize], node: usize) -> Option<usize> {
    nodes.binary_search(&node).ok()
}

fn arrows(run: &Run<'_>, focus: &Focus, seen: &[Observed], nodes: &[usize], notes: &mut Vec<String>) -> Vec<Arrow> {
    let is_shown = |m: &PeerMessage| row(nodes, m.from as usize).is_some() && row(nodes, m.to as usize).is_some();
    let all: Vec<&Observed> = seen.iter().filter(|seen| is_shown(&seen.message)).collect();
    let (mut kept, mut others): (Vec<&Observed>, Vec<&Observed>) =
        all.iter().partition(|seen| seen.part != Part::Other);
    kept.sort_by_key(|seen| (seen.part, seen.ended_us.is_some(), seen.index));
    kept.truncate(MAX_ARROWS);
    others = thinned(&others, MAX_OTHER_ARROWS.min(MAX_ARROWS - kept.len()));
    kept.extend(others);
    if kept.len() < all.len() {
        let what = match focus.value {
            Some(_) => ", starting with those that do not carry the value",
            None => "",
        };
        notes.push(format!("{} of {} are omitted{what}.", count(all.len() - kept.len()), plural(all.len(), "message")));
    }

    let mut arrows: Vec<Arrow> = kept.iter().filter_map(|seen| arrow(run, focus, seen, nodes)).collect();
    let by_index: BTreeMap<usize, &Observed> = kept.iter().map(|seen| (seen.index, *seen)).collect();
    for (index, took_us) in run.trace.journeys.copies() {
        let Some(seen) = by_index.get(&index) else { continue };
        let ended_us = Some(seen.message.sent_us + took_us);
        let copy = Observed { ended_us, part: seen.part.max(Part::Carries), ..**seen };
        arrows.extend(arrow(run, focus, &copy, nodes).map(|arrow| Arrow { label: "duplicate".to_owned(), ..arrow }));
    }

    // Draw the most important arrows last, on top of the others.
    arrows.sort_by_key(|arrow| std::cmp::Reverse(arrow.part));
    arrows
}

fn arrow(run: &Run<'_>, focus: &Focus, seen: &Observed, nodes: &[usize]) -> Option<Arrow> {
    let message = &seen.message;
    let took = seen.ended_us.map_or_default(|at_us| ms((at_us - message.sent_us) as f64 / 1000.0));
    let end = match seen.end {
        End::Arrived => format!("arrived after {took}"),
        End::ToDead => format!("arrived after {took}, when the node was dead"),
        End::Cut => "dropped by a partition".to_owned(),
        End::Lost => "lost".to_owned(),
        End::UnderWay if run.trace.journeys.end(seen.index).is_none() => "its outcome was not recorded".to_owned(),
        End::UnderWay => "in flight when the run ended".to_owned(),
    };

    let Contents { label, list } = contents(run, seen.index).unwrap_or_default();
    let PeerMessage { from, to, .. } = *message;
    let sender = run.settings.id(from as usize);
    let receiver = run.settings.id(to as usize);
    let sent = at(run, message.sent_us);
    let title = format!("{sender} to {receiver}, sent at {sent}, {end}, {}{list}", bytes(f64::from(message.bytes)));
    Some(Arrow {
        from: row(nodes, from as usize)?,
        to: row(nodes, to as usize)?,
        sent_us: message.sent_us,
        ended_us: seen.ended_us,
        end: seen.end,
        part: seen.part,
        label: match (focus.value, seen.part) {
            (None, _) => label,
            (Some(value), Part::Delivers) => value.to_string(),
            (Some(_), Part::Carries | Part::Other) => String::new(),
        },
        title,
    })
}

/// A description of a message's values.
#[derive(Default)]
struct Contents {
    label: String,
    /// A suffix for the tooltip.
    list: String,
}

fn contents(run: &Run<'_>, index: usize) -> Option<Contents> {
    let segments: Vec<(i64, i64)> = run.trace.journeys.values(index)?.collect();
    let many: usize = segments.iter().map(|(first, last)| last.abs_diff(*first) as usize + 1).sum();
    let &(first, last) = segments.first()?;

    let shown = last.abs_diff(first) as usize + 1;
    let begin = if last > first { format!("{first}–{last}") } else { first.to_string() };
    let label = if many > shown { format!("{begin} +{}", count(many - shown)) } else { begin };
    let part = |(first, last): &(i64, i64)| if first == last { first.to_string() } else { format!("{first}–{last}") };
    let list: Vec<String> = segments.iter().take(12).map(part).collect();
    let dots = if segments.len() > 12 { ", …" } else { "" };
    Some(Contents { label, list: format!(", with {}: {}{dots}", plural(many, "value"), list.join(", ")) })
}

fn requests(run: &Run<'_>, focus: &Focus, nodes: &[usize], notes: &mut Vec<String>) -> Vec<Request> {
    let add = run.history.ops.iter().find(|op| focus.value.is_some_and(|value| op.call == Call::Add(value)));
    let known_us = add.filter(|op| op.answer().is_some()).map(|op| op.completed_us);
    let is_inside = |op: &&Op| op.invoked_us <= focus.until_us && op.completed_us >= focus.from_us;

    let mut all: Vec<Request> = Vec::new();
    for op in run.history.ops.iter().filter(is_inside) {
        let Some(row) = row(nodes, op.node) else { continue };
        let is_known = known_us.is_some_and(|known_us| known_us < op.invoked_us);
        let reply = reply(op, if is_known { focus.value } else { None });
        let call = call(run, &op.call);
        let how = match &op.outcome {
            Outcome::Ok { .. } if reply == Reply::Missing => "ok, but without the tracked value".to_owned(),
            Outcome::Ok { .. } => "ok".to_owned(),
            Outcome::Fail { text, .. } => format!("failed: {}", cut(text, 100)),
            Outcome::Info { why } => format!("unknown outcome: {}", cut(&why.to_string(), 100)),
        };

        let from = at(run, op.invoked_us);
        let took = ms(op.completed_us.saturating_sub(op.invoked_us) as f64 / 1000.0);
        let is_tracked = focus.value.is_some_and(|value| op.call == Call::Add(value));
        all.push(Request {
            row,
            from_us: op.invoked_us,
            until_us: op.completed_us,
            reply,
            title: format!("client {}: {call} at n{}, at {from}, {took}, {how}", op.client, op.node),
            label: is_tracked.then_some(call),
        });
    }

    if all.len() > MAX_REQUESTS {
        notes.push(format!("{} of {} are omitted.", count(all.len() - MAX_REQUESTS), plural(all.len(), "request")));
        all.sort_by_key(|request| (request.label.is_none(), request.reply, request.from_us));
        all.truncate(MAX_REQUESTS);
    }
    all
}

/// Classifies a reply. `known` is the value that a read must return by now.
fn reply(op: &Op, known: Option<i64>) -> Reply {
    match (op.answer(), &op.call) {
        (None, _) => Reply::Bad,
        (Some(Answer::Elements(elements)), _) if known.is_some_and(|v| !elements.with(|list| list.contains(&v))) => {
            Reply::Missing
        }
        (Some(_), Call::Read | Call::KvRead(_) | Call::Poll(_) | Call::Committed(_)) => Reply::Read,
        (Some(_), _) => Reply::Written,
    }
}

fn call(run: &Run<'_>, call: &Call) -> String {
    let name = run.settings.workload.request(call);
    match call {
        Call::Echo(_)
        | Call::Generate
        | Call::Read
        | Call::Txn(_)
        | Call::Poll(_)
        | Call::Commit(_)
        | Call::Committed(_) => name.to_owned(),
        Call::Add(value) | Call::Remove(value) | Call::Increment(value) => format!("{name} {value}"),
        Call::Write { key, value } | Call::Send { key, value } => format!("{name} k{key} = {value}"),
        Call::KvRead(key) | Call::Delete(key) => format!("{name} k{key}"),
    }
}

/// Complaints and instantaneous faults. Kills, pauses and partitions have a duration and are drawn differently.
fn marks(run: &Run<'_>, focus: &Focus, nodes: &[usize]) -> Vec<Mark> {
    let is_inside = |at_us: Micros| (focus.from_us..=focus.until_us).contains(&at_us);
    let complaints =
        run.trace.complaints.iter().filter(|complaint| is_inside(complaint.at_us)).filter_map(|complaint| {
            let what = format!("n{} at {}: {}", complaint.node, at(run, complaint.at_us), cut(&complaint.detail, 200));
            Some(Mark { row: row(nodes, complaint.node)?, at_us: complaint.at_us, title: what })
        });

    let is_short = |what: &FaultChange| matches!(what, FaultChange::LoseDisk { .. } | FaultChange::Clock { .. });
    let faults = run.trace.faults.iter().filter(|fault| is_inside(fault.at_us) && is_short(&fault.what));
    let faults = faults.filter_map(|fault| {
        let title = format!("{} at {}", fault.label, at(run, fault.at_us));
        Some(Mark { row: row(nodes, node_of(&fault.what)?)?, at_us: fault.at_us, title })
    });

    let mut marks: Vec<Mark> = Vec::new();
    for mark in complaints.chain(faults) {
        if marks.len() == MAX_MARKS {
            break;
        }
        if !marks.iter().any(|other| other.row == mark.row && other.at_us == mark.at_us) {
            marks.push(mark);
        }
    }
    marks
}
