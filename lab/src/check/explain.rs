//! Evidence and causes that several checkers share.

use std::ops::RangeInclusive;

use super::view::View;
use crate::diagnostic::{Event, Evidence};
use crate::history::Op;
use crate::settings::Micros;
use crate::trace::Misdeed;
use crate::trace::log::{Logged, Party};

/// The evidence of an example, and its cause if that is known.
pub(crate) type Explanation = (Evidence, Option<String>);

impl View<'_> {
    /// The cause of different states, if the nodes sent no message at all.
    pub(crate) fn no_replication(&self) -> Option<String> {
        (self.settings.nodes > 1 && self.trace.messages.is_empty()).then(|| {
            "no node ever sent a message to another, or to a service, so each knows only its own clients' changes."
                .to_owned()
        })
    }

    /// Finds a write to a store that overwrote another update. `is_relevant` receives both writes.
    pub(crate) fn lost_update(
        &self,
        during: RangeInclusive<Micros>,
        is_relevant: impl Fn(&Logged, &Logged) -> bool,
    ) -> Option<Explanation> {
        let [first, second] = self.trace.lost_update(self.settings, during, is_relevant)?;
        let [read, write, overwrite] = [first[1], first[2], second[2]].map(|at| &self.trace.journeys.log.entries[at]);
        let [value, key] = [&read.json()["value"], &write.json()["key"]].map(ToString::to_string);
        let [store, a, b] = [write.to, write.from, overwrite.from].map(|party| party.name(self.settings));
        let who = if a == b { format!("Two handlers of {a}") } else { format!("{a} and {b}") };
        let evidence = Evidence::default()
            .noted(Event::Logged(second[2]), format!("overwrites the write of {a}"))
            .with([first[2], first[1], second[1], first[0], second[0]].map(Event::Logged));
        let cause = format!(
            "a read and then a write loses updates. {who} both read {value:.40} from {key:.40} in {store}, and then \
             wrote. Use `cas`, and retry if it fails."
        );
        Some((evidence, Some(cause)))
    }

    /// Explains an operation that did not succeed.
    pub(crate) fn failed(&self, op: &Op) -> Explanation {
        if !self.timed_out(op) {
            return (Evidence::default().ops([op.index]), None);
        }
        let evidence = Evidence::default().noted(Event::Request(op.index), "no reply in time");
        match self.trace.service_load(self.settings, op.node, op.invoked_us..=op.completed_us) {
            Some(load) => (evidence.with(load.entries.iter().copied().map(Event::Logged)), load.cause()),
            None => (evidence, None),
        }
    }

    pub(crate) fn timed_out(&self, op: &Op) -> bool {
        op.answer().is_none() && op.completed_us >= op.invoked_us + self.settings.timeout_us
    }

    /// Explains one of the trace's complaints with the offending line, and the request that led to it.
    pub(crate) fn violation(&self, index: usize) -> Explanation {
        let (complaint, log) = (&self.trace.complaints[index], &self.trace.journeys.log);
        let (node, at_us) = (Party::Server(complaint.node), complaint.at_us);
        let line = log.during(at_us..=at_us).find(|(_, entry)| entry.from == node && complaint.what != Misdeed::Silent);
        let mut failed = self.history.ops.iter().filter(|op| op.node == complaint.node && op.answer().is_none());
        let op = match line {
            Some((_, line)) => line.op.and_then(|op| self.history.ops.get(op)),
            None if complaint.what == Misdeed::LateReply => failed.rfind(|op| op.completed_us <= at_us),
            None => failed.find(|op| [op.invoked_us, op.completed_us].contains(&at_us)),
        };
        let last_input = || {
            let input = log.during(0..=at_us).rfind(|(_, entry)| entry.to == node && self.trace.was_delivered(entry));
            Evidence::default().with(input.map(|(at, _)| Event::Logged(at)))
        };
        let (request, cause) = op.map_or_else(|| (last_input(), None), |op| self.failed(op));
        let mut evidence =
            Evidence::default().with([Event::Violation(index)]).with(line.map(|(at, _)| Event::Logged(at)));
        evidence.events.extend(request.events);
        let examined = self.trace.journeys.silence_causes.get(&complaint.node);
        (evidence, examined.filter(|_| matches!(complaint.what, Misdeed::Silent | Misdeed::NoInit)).cloned().or(cause))
    }
}
