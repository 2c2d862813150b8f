//! Finds a key that nodes write to one store, and read from another.

use std::collections::BTreeSet;

use serde_json::Value;

use super::view::View;
use crate::diagnostic::{Diagnostic, Event, Evidence, Explanation};
use crate::history::Op;
use crate::trace::log::Party;
use crate::trace::patterns::ServiceCall;

/// The number of a failure's operations whose keys are examined.
const MAX_OPERATIONS: usize = 6;

/// Gives a failure this cause if it has none, and one of the operations in its evidence has used such a key.
pub(crate) fn add_cause(view: &View<'_>, failure: &mut Diagnostic) {
    let ops = failure.evidence.events.iter().filter_map(|(event, _)| match event {
        Event::Request(op) | Event::Reply(op) => view.history.ops.get(*op),
        Event::Message(_) | Event::Logged(_) | Event::Fault(_) | Event::Violation(_) => None,
    });
    if failure.cause.is_none()
        && let Some(Explanation { evidence, cause }) = explain(view, ops.take(MAX_OPERATIONS))
    {
        failure.evidence = std::mem::take(&mut failure.evidence).supported_by(evidence);
        failure.cause = cause;
    }
}

/// Examines the keys that nodes have used during these operations.
pub(super) fn explain<'a>(view: &View<'_>, ops: impl IntoIterator<Item = &'a Op>) -> Option<Explanation> {
    let View { settings, trace, .. } = *view;
    let receivers = trace.journeys.log.entries.iter().filter_map(|entry| entry.to.server());
    let services: BTreeSet<usize> = receivers.filter(|server| *server >= settings.seats()).collect();
    if services.len() < 2 {
        return None;
    }

    let of_ops = ops.into_iter().flat_map(|op| trace.service_calls(settings, op.node, op.invoked_us..=op.completed_us));
    let keys: BTreeSet<String> = of_ops.map(|call| call.asked["key"].to_string()).collect();

    // Before the load, a node may initialize the key in either store.
    let load = trace.main_from_us..=trace.end_us;
    let all = (0..settings.seats()).flat_map(|node| trace.service_calls(settings, node, load.clone()));
    let mut calls: Vec<(String, ServiceCall)> = all.map(|call| (call.asked["key"].to_string(), call)).collect();
    calls.retain(|(key, _)| keys.contains(key));
    calls.sort_by(|(a, first), (b, second)| (a, first.request).cmp(&(b, second.request)));

    let mut by_key = calls.chunk_by(|(a, _), (b, _)| a == b);
    by_key.find_map(|calls| explain_key(view, calls.iter().map(|(_, call)| call)))
}

/// `calls` are all requests for one key, in order. It is split if no store gets both reads and successful writes.
fn explain_key<'a>(view: &View<'_>, calls: impl Iterator<Item = &'a ServiceCall> + Clone) -> Option<Explanation> {
    let entries = &view.trace.journeys.log.entries;
    let store = |call: &ServiceCall| -> Party { entries[call.request].to };
    let reads = calls.clone().filter(|call| call.asked["type"] == "read");
    let writes = calls.filter(|call| written_value(call).is_some());

    let written_to = store(writes.clone().next()?);
    let is_split =
        writes.clone().all(|write| store(write) == written_to) && reads.clone().all(|read| store(read) != written_to);
    if !is_split {
        return None;
    }

    let read = reads.last()?;
    let write = writes.filter(|write| write.reply < read.request).last()?;
    if written_value(write) == Some(&entries[read.reply].json()["value"]) {
        return None;
    }

    let evidence = Evidence::default()
        .with([write.request, read.request].map(Event::Logged))
        .noted(Event::Logged(read.reply), "another store");
    let cause = format!(
        "the nodes write {:.40} to {}, but read it from {}. The services are separate stores, so use one for both.",
        write.asked["key"].to_string(),
        store(write).name(view.settings),
        store(read).name(view.settings)
    );
    Some(Explanation { evidence, cause: Some(cause) })
}

/// The value of a successful `write` or `cas`.
fn written_value(call: &ServiceCall) -> Option<&Value> {
    let field = match call.asked["type"].as_str()? {
        "write" => "value",
        "cas" => "to",
        _ => return None,
    };
    call.error.is_none().then(|| &call.asked[field])
}
