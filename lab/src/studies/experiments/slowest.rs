//! Finds the messages of the slowest write, at which the diagram of an experiment opens.

use super::observation::Observation;
use crate::bench::Sample;
use crate::diagnostic::{Event, Evidence, Example};
use crate::settings::Micros;
use crate::trace::log::{Logged, Party};

/// A write, and the poll in which the last node showed it.
pub(super) struct Slowest<'a> {
    /// The type of the write's request.
    pub kind: &'static str,
    pub node: usize,
    pub sent_us: Micros,
    pub poll: &'a Sample,
    /// The caption of the diagram.
    pub text: String,
}

impl Slowest<'_> {
    /// The lab cannot see the write in a node's messages, so it shows the first that may carry it, and the last that
    /// may have brought it. `None` if the log has no such request.
    pub(super) fn example(self, run: &Observation) -> Option<Example> {
        let Self { kind, node, sent_us, poll, text } = self;
        let period = || run.trace.journeys.log.during(sent_us..=poll.answered_us);
        let writer = Party::Server(node);
        let reader = Party::Server(poll.probe.node);

        let is_request = |entry: &Logged| entry.to == writer && entry.message.is_none() && entry.json()["type"] == kind;
        let (request, _) = period().find(|(_, entry)| is_request(entry))?;
        let (reply, _) = period().rfind(|(_, entry)| entry.from == reader && entry.json() == poll.reply)?;

        let has_arrived = |entry: &Logged| {
            let took_us = entry.message.and_then(|message| run.trace.journeys.end(message)).map(|(_, us)| us);
            run.trace.was_delivered(entry) && took_us.is_some_and(|us| entry.sent_us + us <= poll.sent_us)
        };
        let first = period().find(|(at, entry)| *at > request && entry.from == writer && entry.message.is_some());
        let last = period().rfind(|(_, entry)| entry.to == reader && has_arrived(entry));

        let notes = [
            (Some(request), "the slowest write"),
            (first.map(|(at, _)| at), "first message after the write"),
            (last.map(|(at, _)| at), "last message before the read"),
            (Some(reply), "the last node has caught up"),
        ];
        let events = notes.into_iter().filter_map(|(at, note)| Some((Event::Logged(at?), note.to_owned())));
        Some(Example::new(text, Evidence { events: events.collect(), ..Evidence::default() }))
    }
}
