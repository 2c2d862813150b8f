//! Finds the evidence and the likely cause for one example of an anomaly.

use std::cmp::Reverse;
use std::str::FromStr;

use serde_json::Value;

use super::records::{Polled, Records};
use crate::diagnostic::{Event, Evidence, Example, Explanation};
use crate::history::{Answer, Call, Op};
use crate::settings::SECOND;
use crate::trace::log::{Logged, Party};
use crate::trace::patterns::ServiceCall;

/// Explains all anomalies if most polled pairs match an acknowledged `send` only in reverse.
pub(super) fn swapped(records: &Records<'_>) -> Option<Example> {
    let send = |key, offset, value| {
        records.sent.get(&(key, value)).filter(|sent| sent.is_acknowledged && sent.offset == Some(offset))
    };
    let pairs =
        records.polls.iter().flat_map(|poll| poll.list.iter().map(move |&(first, second)| (poll, first, second)));
    let mut reversed =
        pairs.clone().filter(|&(poll, a, b)| send(poll.key, b, a).is_some() && send(poll.key, a, b).is_none());
    let (poll, value, offset) = reversed.next()?;
    let are_most_reversed = 2 * (reversed.count() + 1) > pairs.count();
    if !are_most_reversed {
        return None;
    }

    let key = poll.key;
    let place = records.place(poll.op);
    Some(Example {
        text: format!("k{key}={value} got offset {offset}, but was returned as [{value}, {offset}] by {place}."),
        evidence: Evidence::of_entry(key, value).ops([send(key, offset, value)?.op.index, poll.op.index]),
        cause: Some("offset and message are swapped in `poll_ok`; each pair must be [offset, message].".to_owned()),
    })
}

/// Explains an offset that has two messages.
pub(super) fn shared_offset(records: &Records<'_>, key: u64, offset: i64) -> Explanation {
    let sends: Vec<&Op> = records.sends(key, offset).take(2).collect();
    let replies = sends.iter().map(|send| Event::Reply(send.index));
    let mut evidence = Evidence::of_entry(key, offset).with(replies).ops(sends.iter().map(|send| send.index));

    // Unless two acknowledgements have the offset, only polls show the conflict.
    let got_offset = |send: &Op| send.answer() == Some(&Answer::Offset(offset));
    let Explanation { evidence: mut more, cause } = match sends[..] {
        [a, b] if got_offset(a) && got_offset(b) => explain_acknowledgements(records, [a, b], key, offset),
        _ => {
            let values = records.logs[&key][&offset].iter().take(2);
            let polls = values.filter_map(|value| records.poll_with(key, |pair| *pair == (offset, *value)));
            evidence = evidence.ops(polls);
            Explanation::default()
        }
    };

    let writes = sends.iter().filter_map(|send| write_of(records, send, offset));
    if let Some(write) = writes.max_by_key(|write| write.request) {
        more = more.noted(Event::Logged(write.request), "last write").with([Event::Logged(write.reply)]);
    }
    Explanation { evidence: evidence.supported_by(more), cause }
}

/// Explains why two sends were acknowledged with the same offset.
fn explain_acknowledgements(records: &Records<'_>, [a, b]: [&Op; 2], key: u64, offset: i64) -> Explanation {
    // A node stores the log itself, its last offset or its next one.
    let assigns = |write: &Logged, send| {
        is_during(write, send) && write.json()["value"].as_i64().is_none_or(|stored| stored.abs_diff(offset) <= 1)
    };
    let is_relevant = |first: &Logged, second: &Logged| {
        (assigns(first, a) && assigns(second, b)) || (assigns(first, b) && assigns(second, a))
    };
    let period = a.invoked_us.min(b.invoked_us)..=a.completed_us.max(b.completed_us);
    let found = records.view.lost_update(period, is_relevant);

    let mut explanation =
        found.or_else(|| refused(records, b, key)).or_else(|| refused(records, a, key)).unwrap_or_default();
    if explanation.cause.is_none() && a.node != b.node {
        explanation.cause = records.view.no_replication();
    }
    explanation
}

/// The `write` or `cas` with which a node has most likely stored a `send`, however that `send` ended.
///
/// Concurrent requests write too, and all through the seconds before a timeout. So the best match is the first accepted
/// write that names the log, and has the message or its offset. Only such a write counts after the node's reply.
fn write_of(records: &Records<'_>, send: &Op, offset: i64) -> Option<ServiceCall> {
    let Call::Send { key, value } = send.call else { return None };
    let view = records.view;
    let has_message = |write: &ServiceCall| {
        let stored = &write.asked[if write.asked["type"] == "cas" { "to" } else { "value" }];
        has_number(stored, value) || stored.as_i64().is_some_and(|stored| stored.abs_diff(offset) <= 1)
    };
    let is_early = |write: &ServiceCall| is_during(&view.trace.journeys.log.entries[write.request], send);

    let mut writes = view.trace.service_calls(view.settings, send.node, send.invoked_us..=send.completed_us + SECOND);
    writes.retain(|call| call.asked["type"] == "write" || call.asked["type"] == "cas");
    writes.retain(|write| is_early(write) || (names_key(&write.asked, key) && has_message(write)));
    writes.into_iter().max_by_key(|write| {
        (
            names_key(&write.asked, key),
            has_message(write),
            is_early(write),
            write.error.is_none(),
            Reverse(write.request),
        )
    })
}

fn is_during(message: &Logged, op: &Op) -> bool {
    message.from == Party::Server(op.node) && (op.invoked_us..=op.completed_us).contains(&message.sent_us)
}

/// Explains a poll that omits the message after the offset `from`. `previous` is the poll that returned `from`, if that
/// is another one.
pub(super) fn skipped(records: &Records<'_>, poll: &Polled<'_>, from: i64, previous: Option<usize>) -> Explanation {
    let key = poll.key;
    let Some(&offset) = records.logs[&key].keys().find(|offset| **offset > from) else { return Explanation::default() };
    let send = records.sends(key, offset).next();
    let evidence = without(poll.op, key, offset, send);

    let rejected = if previous.is_some() { rejected_commit(records, key, offset, Some(poll.op.client)) } else { None };
    let found = rejected.or_else(|| not_stored(records, send?, key)).unwrap_or_default();
    Explanation { evidence: evidence.supported_by(found.evidence).with(previous.map(Event::Reply)), ..found }
}

/// Explains an acknowledged message that no poll has read.
pub(super) fn unread(records: &Records<'_>, send: &Op, key: u64, offset: i64) -> Explanation {
    let mut evidence = Evidence::of_entry(key, offset).ops([send.index]);
    let covers = |(of, from): &(u64, i64)| *of == key && *from <= offset;
    let asks = |op: &&Op| matches!(&op.call, Call::Poll(asked) if asked.iter().any(covers));
    let later = records.view.history.ops.iter().filter(|op| op.invoked_us > send.completed_us && op.answer().is_some());
    if records.poll_with(key, |(polled, _)| *polled == offset).is_none()
        && let Some(poll) = later.rev().find(asks)
    {
        evidence = without(poll, key, offset, Some(send));
    }

    let found =
        rejected_commit(records, key, offset, None).or_else(|| not_stored(records, send, key)).unwrap_or_default();
    Explanation { evidence: evidence.supported_by(found.evidence), ..found }
}

/// A poll that omits an offset, and the `send` that got it.
fn without(poll: &Op, key: u64, offset: i64, send: Option<&Op>) -> Evidence {
    Evidence::of_entry(key, offset)
        .noted(Event::Reply(poll.index), format!("without offset {offset} of k{key}"))
        .with(send.into_iter().flat_map(|send| [Event::Reply(send.index), Event::Request(send.index)]))
        .with([Event::Request(poll.index)])
}

/// Finds a poll that returned an offset, but does not count because its commit was rejected.
fn rejected_commit(records: &Records<'_>, key: u64, offset: i64, client: Option<usize>) -> Option<Explanation> {
    let polls =
        records.polls.iter().filter(|poll| poll.key == key && client.is_none_or(|client| client == poll.op.client));
    let (poll, commit) = polls
        .filter(|poll| poll.list.iter().any(|(polled, _)| *polled == offset))
        .find_map(|poll| Some((poll.op, poll.failed_commit.filter(|commit| !commit.may_have_happened())?)))?;

    let cause = "`commit_offsets` was rejected. The client then moves on, but the messages of its poll count as \
                 unread. Retry inside the node instead of returning an error.";
    let evidence = Evidence::default().ops([commit.index]).with([Event::Reply(poll.index)]);
    Some(Explanation { evidence, cause: Some(cause.to_owned()) })
}

fn not_stored(records: &Records<'_>, send: &Op, key: u64) -> Option<Explanation> {
    overwritten(records, send, key).or_else(|| refused(records, send, key))
}

/// Whether a request to a store is about a key whose name has the number of a log.
fn names_key(request: &Value, key: u64) -> bool {
    has_number(&request["key"], key)
}

/// Whether a number occurs anywhere in a value, also inside a string.
fn has_number<T: FromStr + PartialEq + Copy>(value: &Value, wanted: T) -> bool {
    value.to_string().split(|c: char| !c.is_ascii_digit()).any(|number| number.parse().ok() == Some(wanted))
}

/// Finds a `cas` of a log that was refused while a node handled `send`. It may belong to a concurrent `send`, and so
/// proves no cause.
fn refused(records: &Records<'_>, send: &Op, key: u64) -> Option<Explanation> {
    records.view.refused_cas(send, |request| names_key(request, key)).map(Explanation::without_cause)
}

/// Finds a lost update of a log that a node stored while it handled `send`. A stored number is an offset, not a log.
fn overwritten(records: &Records<'_>, send: &Op, key: u64) -> Option<Explanation> {
    let stores_log = |write: &Logged, _: &Logged| {
        let body = write.json();
        is_during(write, send) && names_key(&body, key) && (body["value"].is_array() || body["value"].is_object())
    };
    records.view.lost_update(send.invoked_us.saturating_sub(SECOND)..=send.completed_us + SECOND, stores_log)
}
