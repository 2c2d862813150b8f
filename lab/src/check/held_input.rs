//! Finds a node that handles a line of input only when the next one arrives. That happens if it calls `select` or
//! `poll` on stdin, but reads through a buffer, which these calls cannot see.

use std::collections::HashSet;

use super::view::View;
use crate::diagnostic::{Event, Evidence, Explanation};
use crate::history::Op;
use crate::settings::{Micros, SECOND};
use crate::trace::log::{Logged, Party, is_request};

/// A reply within this time of an input follows it directly, even on a busy machine.
const WAKE_UP_US: Micros = SECOND / 10;
/// The number of late replies that are examined.
const MAX_LATE_REPLIES: usize = 10;

/// A line that a node has received or sent.
#[derive(Clone, Copy)]
struct Step {
    /// The entry of the log.
    entry: usize,
    at_us: Micros,
    is_input: bool,
}

/// A pause of a node that had everything it needed to reply. The numbers are entries of the log.
struct Stall {
    /// Two inputs that arrived together, so that one read may have taken both.
    burst: Option<[usize; 2]>,
    next_input: usize,
    late_reply: usize,
}

/// Explains an operation that was answered after its timeout, if the late replies of the run have this cause.
pub(super) fn explain(view: &View<'_>, op: &Op) -> Option<Explanation> {
    let own = find_stall(view, op, late_reply(view, op)?)?;

    // A sleep or a timer delays every request of its kind, and does not wait for an input.
    let is_prompt = |other: &Op| {
        let request = |op: &Op| view.settings.workload.request(&op.call);
        request(other) == request(op) && other.answer().is_some() && other.completed_us < other.invoked_us + WAKE_UP_US
    };
    let late = view.history.ops.iter().filter(|op| view.timed_out(op));
    let late = late.filter_map(|op| Some((op, late_reply(view, op)?))).take(MAX_LATE_REPLIES);
    let stalls: Vec<Stall> = late.map(|(op, reply)| find_stall(view, op, reply)).collect::<Option<_>>()?;
    if !view.history.ops.iter().any(is_prompt) || stalls.iter().all(|stall| stall.burst.is_none()) {
        return None;
    }

    let evidence = Evidence::default()
        .noted(Event::Request(op.index), "no reply in time")
        .noted(Event::Logged(own.next_input), "the next input")
        .noted(Event::Logged(own.late_reply), "follows it directly")
        .with(own.burst.into_iter().flatten().map(Event::Logged));
    let cause = "a line waits in the node's input buffer until another arrives: each late reply directly follows the \
                 next input. `select` and `poll` do not see lines that a buffered stdin has already read. Read stdin \
                 in a blocking loop, and run timers in another thread.";
    Some(Explanation { evidence, cause: Some(cause.to_owned()) })
}

/// The entry of the log with the reply to an operation that had timed out.
fn late_reply(view: &View<'_>, op: &Op) -> Option<usize> {
    let mut later = view.trace.journeys.log.during(op.completed_us..=Micros::MAX);
    later.find(|(_, entry)| entry.op == Some(op.index) && entry.from == Party::Server(op.node)).map(|(at, _)| at)
}

/// Finds the pause before a late reply, if a client's unrelated request ended it and the node was awaiting no message.
fn find_stall(view: &View<'_>, op: &Op, late_reply: usize) -> Option<Stall> {
    let entries = &view.trace.journeys.log.entries;
    let replied_us = entries[late_reply].sent_us;
    let steps = find_steps(view, op, replied_us);

    let resumed = 1 + steps.array_windows().position(|[a, b]| b.at_us >= a.at_us + view.settings.timeout_us / 2)?;
    let (before, next) = (&steps[..resumed], steps[resumed]);
    let is_woken_by_client =
        next.is_input && entries[next.entry].from.server().is_none() && replied_us <= next.at_us + WAKE_UP_US;

    let node = Party::Server(op.node);
    let mut dropped = view.trace.dropped(op.invoked_us..=replied_us);
    // A node whose own timeout expires sends an error, and may do so just when the client's expires.
    let has_given_up = entries[late_reply].error_code().is_some();
    let may_await_message = has_given_up
        || dropped.any(|(_, entry)| entry.from == node || entry.to == node)
        || has_open_request(before.iter().map(|step| &entries[step.entry]), node);

    let is_burst = |[a, b]: &&[Step; 2]| a.is_input && b.is_input && b.at_us < a.at_us + WAKE_UP_US;
    let burst = before.array_windows().rfind(is_burst).map(|[a, b]| [a.entry, b.entry]);
    (is_woken_by_client && !may_await_message).then_some(Stall { burst, next_input: next.entry, late_reply })
}

/// The inputs and outputs of an operation's node, from the invocation on.
fn find_steps(view: &View<'_>, op: &Op, until_us: Micros) -> Vec<Step> {
    let log = &view.trace.journeys.log;
    let mut sent = 0;
    let mut steps = Vec::new();
    for &(entry, at_us) in log.events.iter().take_while(|(_, at_us)| *at_us <= until_us) {
        // An entry's first event is its sending, and the others are arrivals.
        let is_input = entry < sent;
        sent += usize::from(!is_input);

        let party = if is_input { log.entries[entry].to } else { log.entries[entry].from };
        if party == Party::Server(op.node) && at_us >= op.invoked_us {
            steps.push(Step { entry, at_us, is_input });
        }
    }
    steps
}

fn has_open_request<'a>(messages: impl Iterator<Item = &'a Logged>, node: Party) -> bool {
    let mut open = HashSet::new();
    for message in messages {
        let body = message.json();
        if message.from != node {
            open.remove(&(message.from, body["in_reply_to"].clone()));
        } else if is_request(&body) {
            open.insert((message.to, body["msg_id"].clone()));
        }
    }
    !open.is_empty()
}
