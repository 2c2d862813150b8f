//! Selects the logged messages that explain a run.

use std::collections::HashSet;

use super::super::Run;
use super::super::mentions::{Mention, mentions};
use super::super::spacetime::window::{Focus, first_finding};
use crate::history::{Answer, Call, Op};
use crate::settings::Micros;
use crate::trace::log::{Logged, Party};
use crate::trace::{End, NEVER};

/// The number of messages that show a repeated event, such as the attempts to deliver a value.
const MAX_EXAMPLES: usize = 6;
/// Findings round their times, so an operation may be this far from its mention.
const ROUNDING_US: Micros = 10_000;

/// Returns indices into the log, the most important first. If nothing is more specific, they are the last messages in
/// focus.
pub(super) fn select(run: &Run<'_>, focus: &Focus) -> Vec<usize> {
    let mut chosen = match focus.value {
        _ if !focus.entries.is_empty() => focus.entries.clone(),
        Some(value) => of_value(run, value, focus).unwrap_or_default(),
        None => of_finding(run).unwrap_or_default(),
    };
    if chosen.is_empty() {
        chosen.extend(find(run, |entry| entry.sent_us <= focus.until_us).rev().take(MAX_EXAMPLES));
    }
    let mut seen = HashSet::new();
    chosen.retain(|at| seen.insert(*at));
    chosen
}

fn find(run: &Run<'_>, is_wanted: impl Fn(&Logged) -> bool) -> impl DoubleEndedIterator<Item = usize> {
    let entries = &run.trace.journeys.log.entries;
    (0..entries.len()).filter(move |at| is_wanted(&entries[*at]))
}

/// The request of an operation, and its reply if there was one.
fn exchange(run: &Run<'_>, op: &Op) -> Vec<usize> {
    let (entries, node) = (&run.trace.journeys.log.entries, Party::Server(op.node));
    let earlier = run.history.ops[..op.index].iter().rev().take_while(|other| other.invoked_us == op.invoked_us);
    let mut requests = find(run, |entry| entry.sent_us == op.invoked_us && entry.to == node && entry.message.is_none());
    let Some(request) = requests.nth(earlier.filter(|other| other.node == op.node).count()) else { return Vec::new() };
    let reply =
        (request..entries.len()).find(|at| (entries[*at].from, entries[*at].to) == (node, entries[request].from));
    std::iter::once(request).chain(reply).collect()
}

/// The request that added a value, the last attempts to bring it to the node that got it last or never, the read that
/// misses it there, and its first delivery and first drop at each node.
fn of_value(run: &Run<'_>, value: i64, focus: &Focus) -> Option<Vec<usize>> {
    let (ops, journeys, arrivals) = (&run.history.ops, &run.trace.journeys, run.trace.arrivals.get(&value)?);
    let is_missing =
        |op: &&Op| matches!(op.answer(), Some(Answer::Elements(all)) if !all.with(|all| all.contains(&value)));
    let read = ops.iter().rev().take_while(|op| op.invoked_us >= run.trace.final_us).find(is_missing);
    let last = read.map(|op| op.node).or_else(|| focus.nodes.iter().copied().max_by_key(|node| arrivals.get(*node)))?;
    let until_us = if read.is_some() { NEVER } else { *arrivals.get(last)? };
    let carriers =
        find(run, |entry| entry.sent_us <= until_us && entry.message.is_some_and(|at| journeys.carried(at, value)));
    let carriers: Vec<(usize, &Logged)> = carriers.map(|at| (at, &journeys.log.entries[at])).collect();
    let attempts = carriers.iter().rev().filter(|(_, entry)| entry.to == Party::Server(last)).take(MAX_EXAMPLES);
    let mut reached = HashSet::new();
    let others = carriers.iter().filter(|(_, entry)| {
        let end = entry.message.and_then(|at| journeys.end(at));
        reached.insert((entry.to, matches!(end, Some((End::Arrived, _)))))
    });
    let clients = ops.iter().find(|op| op.call == Call::Add(value)).into_iter().chain(read);
    Some(clients.flat_map(|op| exchange(run, op)).chain(attempts.chain(others).map(|(at, _)| *at)).collect())
}

/// The lines and operations that the first finding and its cause mention, or else the first operation that failed.
fn of_finding(run: &Run<'_>) -> Option<Vec<usize>> {
    let finding = first_finding(run)?;
    let cause = run.judgement.findings.iter().find(|other| other.checker == finding.checker && other.is_cause());
    let (mut chosen, mut ops) = (Vec::new(), Vec::new());
    for text in cause.into_iter().chain([finding]).map(|finding| &finding.message) {
        for mention in mentions(run, text) {
            if finding.checker == "protocol" {
                let node = Party::Server(mention.node);
                let before =
                    find(run, |entry| entry.sent_us <= mention.at_us && [entry.from, entry.to].contains(&node));
                chosen.extend(before.rev().take(MAX_EXAMPLES));
            } else {
                ops.extend(mentioned(run, text, &mention));
            }
        }
    }
    if chosen.is_empty() && ops.is_empty() {
        ops.extend(run.history.ops.iter().find(|op| op.answer().is_none()));
    }
    chosen.extend(ops.iter().flat_map(|op| exchange(run, op)));
    for op in ops {
        let is_meanwhile = |entry: &Logged| {
            (op.invoked_us..=op.completed_us).contains(&entry.sent_us)
                && entry.message.is_some()
                && [entry.from, entry.to].contains(&Party::Server(op.node))
        };
        chosen.extend(find(run, is_meanwhile).take(MAX_EXAMPLES));
    }
    Some(chosen)
}

/// The operation that a mention gives by its index, or else the nearest one, preferably of a kind that the text names.
fn mentioned<'a>(run: &Run<'a>, text: &str, mention: &Mention) -> Option<&'a Op> {
    let bracketed = text[mention.words.end..].strip_prefix(" [op ").and_then(|rest| rest.split(']').next());
    if let Some(index) = bracketed.or(text[mention.words.clone()].strip_prefix('T')) {
        return run.history.ops.get(index.parse::<usize>().ok()?);
    }
    let distance = |op: &Op| op.completed_us.abs_diff(mention.at_us).min(op.invoked_us.abs_diff(mention.at_us));
    let near = run.history.ops.iter().filter(|op| op.node == mention.node && distance(op) <= ROUNDING_US);
    near.min_by_key(|op| (!text.contains(run.settings.workload.request(&op.call)), distance(op)))
}
