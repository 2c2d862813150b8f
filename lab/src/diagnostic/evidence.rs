//! References to the events of a run that show a mistake.

use crate::history::History;
use crate::settings::Micros;
use crate::trace::Trace;
use crate::trace::log::Party;

/// An event of a run, by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// The request of an operation of the history.
    Request(usize),
    /// The reply to that request, if there was one.
    Reply(usize),
    /// One of [`Trace::messages`].
    Message(usize),
    /// An entry of the message log, which only runs of real processes have.
    Logged(usize),
    /// One of [`Trace::faults`].
    Fault(usize),
    /// One of [`Trace::complaints`].
    Violation(usize),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// Each event with a note, which may be empty. The most important come first, because a terminal omits the last.
    pub events: Vec<(Event, String)>,
    /// The value of a set whose spread the events follow.
    pub value: Option<i64>,
    /// The key of a log that the events are about, and an offset in it.
    pub entry: Option<(u64, i64)>,
}

impl Evidence {
    pub(crate) fn of_value(value: i64) -> Self {
        Self { value: Some(value), ..Self::default() }
    }

    pub(crate) fn of_entry(key: u64, offset: i64) -> Self {
        Self { entry: Some((key, offset)), ..Self::default() }
    }

    /// Adds the events that a cause rests on, after the two most important events.
    pub(crate) fn supported_by(mut self, other: Self) -> Self {
        let at = self.events.len().min(2);
        self.events.splice(at..at, other.events);
        self
    }

    pub(crate) fn with(mut self, events: impl IntoIterator<Item = Event>) -> Self {
        self.events.extend(events.into_iter().map(|event| (event, String::new())));
        self
    }

    pub(crate) fn noted(mut self, event: Event, note: impl Into<String>) -> Self {
        self.events.push((event, note.into()));
        self
    }

    /// Adds the requests and replies of operations.
    pub(crate) fn ops(self, ops: impl IntoIterator<Item = usize>) -> Self {
        self.with(ops.into_iter().flat_map(|op| [Event::Request(op), Event::Reply(op)]))
    }

    /// The index of the protocol violation among the events, if there is one.
    pub(crate) fn violation(&self) -> Option<usize> {
        self.events.iter().find_map(|(event, _)| if let Event::Violation(at) = event { Some(*at) } else { None })
    }

    /// The node or service and the time of each event, except faults.
    pub(crate) fn places(&self, history: &History, trace: &Trace) -> Vec<(usize, Micros)> {
        let place = |(event, _): &(Event, String)| match *event {
            Event::Request(op) => history.ops.get(op).map(|op| (op.node, op.invoked_us)),
            Event::Reply(op) => history.ops.get(op).map(|op| (op.node, op.completed_us)),
            Event::Message(at) => trace.messages.get(at).map(|message| (message.from as usize, message.sent_us)),
            Event::Logged(at) => {
                let entry = trace.journeys.log.entries.get(at)?;
                Some(([entry.from, entry.to].into_iter().find_map(Party::server)?, entry.sent_us))
            }
            Event::Violation(at) => trace.complaints.get(at).map(|complaint| (complaint.node, complaint.at_us)),
            Event::Fault(_) => None,
        };
        self.events.iter().filter_map(place).collect()
    }
}
