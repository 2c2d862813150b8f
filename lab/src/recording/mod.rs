//! A run as a list of timed events: every client request and every fault. The list contains no random choices, so
//! removing an event leaves the others unchanged.
//!
//! [`text`](self) is the file format: one event per line, readable and editable by hand.

mod calls;
mod text;

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::fault::{self, event_line};
use crate::history::{Call, History, Micro, Op, Phase};
use crate::settings::{FaultPlan, Micros, Scheduled, Settings};
use crate::trace::Trace;

/// The name of the file in the results of a run.
pub(crate) const FILE: &str = "events.txt";
/// Keys must be below this, or below the number of events if that is larger, because the lab reads every key at the
/// end.
const KEYS_MAX: u64 = 10_000;

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// The time since the clients started.
    pub at_us: Micros,
    /// The client, from 0.
    pub client: usize,
    /// The node that receives the request.
    pub node: usize,
    /// The request.
    pub call: Call,
}

impl Request {
    /// The request of an operation of the load.
    #[must_use]
    pub(crate) fn of(op: &Op, trace: &Trace) -> Self {
        let at_us = op.invoked_us.saturating_sub(trace.main_from_us);
        Self { at_us, client: op.client, node: op.node, call: op.call.clone() }
    }
}

/// A request or a fault that the lab applied to the nodes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    /// A client request.
    Request(Request),
    /// An injected fault.
    Fault(Scheduled),
}

impl Event {
    /// The time of the event since the clients started.
    #[must_use]
    pub(crate) fn at_us(&self) -> Micros {
        match self {
            Self::Request(request) => request.at_us,
            Self::Fault(fault) => fault.at_us,
        }
    }

    /// The same event at another time.
    #[must_use]
    pub(crate) fn moved(self, at_us: Micros) -> Self {
        match self {
            Self::Request(request) => Self::Request(Request { at_us, ..request }),
            Self::Fault(fault) => Self::Fault(Scheduled { at_us, ..fault }),
        }
    }
}

impl std::fmt::Display for Event {
    /// Formats the event as a line of the file.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Request(Request { at_us, client, node, call }) => {
                write!(f, "{} c{client} n{node} {}", fault::at(*at_us), calls::write(call))
            }
            Self::Fault(fault) => f.write_str(&event_line(fault)),
        }
    }
}

/// The program under test, as the options of `rumormill-lab` describe it. The default is the built-in node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Program {
    /// `--bin`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bin: Option<String>,
    /// `--interval`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval: Option<u32>,
    /// `--bin-for`
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bin_for: Vec<String>,
    /// `--node-for`
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_for: Vec<String>,
    /// Rules of the built-in node that are disabled in `sim`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    /// `--form compact`
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compact: bool,
    /// The arguments after `--`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
}

/// A recorded run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Recording {
    /// The space-separated options of `rumormill-lab` that reproduce the settings.
    pub options: String,
    /// The program that was tested.
    pub program: Program,
    /// The events in time order. Faults precede requests with the same time.
    pub events: Vec<Event>,
}

/// Extracts the events of a completed run.
#[must_use]
pub(crate) fn events(history: &History, trace: &Trace) -> Vec<Event> {
    let main = history.ops.iter().filter(|op| op.phase == Phase::Main);
    let requests = main.map(|op| Event::Request(Request::of(op, trace)));
    sorted(trace.schedule.iter().cloned().map(Event::Fault).chain(requests).collect())
}

/// Sorts events in the order in which the bench executes them: by time, with faults before requests.
#[must_use]
pub(crate) fn sorted(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| (event.at_us(), matches!(event, Event::Request(_))));
    events
}

/// The faults among some events.
#[must_use]
pub(crate) fn faults(events: &[Event]) -> Vec<Scheduled> {
    let fault = |event: &Event| if let Event::Fault(fault) = event { Some(fault.clone()) } else { None };
    events.iter().filter_map(fault).collect()
}

/// The requests among some events.
#[must_use]
pub(crate) fn requests(events: &[Event]) -> Vec<Request> {
    let request = |event: &Event| if let Event::Request(request) = event { Some(request.clone()) } else { None };
    events.iter().filter_map(request).collect()
}

/// Checks that the events, which may have been edited by hand, are valid for these settings.
///
/// # Errors
/// The first invalid event and the reason.
pub(crate) fn check(events: &[Event], settings: &Settings) -> Result<(), String> {
    fault::check(&faults(events), settings.nodes).map_err(|(event, why)| format!("'{}': {why}", event_line(&event)))?;

    let plan = FaultPlan { schedule: faults(events), ..FaultPlan::default() };
    let seats = settings.nodes + fault::newcomers(&plan, settings.nodes);
    let keys = KEYS_MAX.max(events.len() as u64);
    let mut written = HashSet::new();
    for request in requests(events) {
        check_request(&request, settings, seats, keys, &mut written)
            .map_err(|why| format!("'{}': {why}", Event::Request(request.clone())))?;
    }
    Ok(())
}

fn check_request(
    request: &Request,
    settings: &Settings,
    seats: usize,
    keys: u64,
    written: &mut HashSet<(Option<u64>, i64)>,
) -> Result<(), String> {
    let Request { client, node, call, .. } = request;
    if *node >= seats {
        return Err(format!("n{node} does not exist; the last node is n{}", seats - 1));
    }
    if *client >= settings.concurrency {
        return Err(format!(
            "c{client} does not exist; the last client is c{}",
            settings.concurrency.saturating_sub(1)
        ));
    }
    if !settings.workload.asks(call) {
        return Err(format!("--workload {} has no such request", settings.workload.name()));
    }

    let mut write = |key: Option<u64>, value: i64| {
        let is_new = written.insert((key, value));
        is_new.ok_or_else(|| format!("{value} was written before; each value is written once"))
    };
    let known = |key: u64| if key < keys { Ok(()) } else { Err(format!("keys must be below {keys}")) };
    match call {
        // A client whose reply was lost adds the same value again.
        Call::Add(value) if settings.is_preloaded(*value) => Err(format!("{value} is a preloaded value")),
        Call::Add(_) => Ok(()),
        Call::Send { key, value } => {
            known(*key)?;
            write(Some(*key), *value)
        }
        Call::Poll(offsets) | Call::Commit(offsets) => offsets.iter().try_for_each(|(key, _)| known(*key)),
        Call::Committed(keys) => keys.iter().try_for_each(|key| known(*key)),
        Call::Write { key, value } => {
            known(*key)?;
            // These values are unique across all keys.
            write(None, *value)
        }
        Call::KvRead(key) | Call::Delete(key) => known(*key),
        Call::Txn(micros) => {
            for micro in micros {
                let (Micro::Read(key, _) | Micro::Write(key, _)) = micro;
                known(*key)?;
                if let Micro::Write(key, value) = micro {
                    write(Some(*key), *value)?;
                }
            }
            Ok(())
        }
        Call::Echo(_) | Call::Generate | Call::Remove(_) | Call::Increment(_) | Call::Read => Ok(()),
    }
}

#[cfg(test)]
mod tests;
