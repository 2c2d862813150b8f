//! Passes the messages that leave the network to nodes and services.

use rumormill_sim::Arrival;

use super::{Action, Bench, Payload};
use crate::settings::Micros;
use crate::trace::End;
use crate::trace::log::{Logged, Party};

/// A restarted process receives at most this many of the messages that arrived while its node was down.
const MAX_BACKLOG: usize = 10;

impl Bench {
    /// Makes peer messages reach a process directly after `init`, beginning with its backlog, and sends no `topology`
    /// after a restart. Maelstrom has no membership changes, so this has no effect on a run with them.
    pub(crate) fn start_as_in_maelstrom(&mut self) {
        let backlogs = (0..self.settings.seats()).map(|_| Vec::new());
        self.backlogs = (!self.settings.members_change()).then(|| backlogs.collect());
    }

    pub(crate) fn keep_messages(&mut self) {
        self.keeps_messages = true;
    }

    /// Logs a message that is about to be sent, and returns its index in the log.
    pub(super) fn log(&mut self, from: Party, to: Party, body: &[u8]) -> Option<usize> {
        if !self.keeps_messages {
            return None;
        }
        let message = matches!((from, to), (Party::Server(_), Party::Server(_))).then_some(self.trace.messages.len());
        self.trace.journeys.log.push(Logged { sent_us: self.now, from, to, message, op: None, body: body.into() })
    }

    /// Records that a logged message is the request or the reply of an operation.
    pub(super) fn log_op(&mut self, logged: Option<usize>, op: usize) {
        if let Some(entry) = logged {
            self.trace.journeys.log.entries[entry].op = Some(op);
        }
    }

    pub(super) fn log_arrival(&mut self, logged: Option<usize>) {
        if let Some(entry) = logged {
            self.trace.journeys.log.events.push((entry, self.now));
        }
    }

    pub(super) fn deliver(&mut self) {
        while let Some(arrival) = self.network.poll(self.now) {
            let Arrival { from, to, ref payload } = arrival;
            let is_for_service = to >= self.settings.seats();
            if is_for_service {
                self.note_end(payload.message, End::Arrived);
                self.log_arrival(payload.logged);
                if let Some(from) = from {
                    self.serve(to, from, &payload.line);
                }
                continue;
            }

            let is_accepted = match from {
                // A client is connected to one process.
                None => !self.cluster.is_down(to) && payload.incarnation == Some(self.cluster.incarnation(to)),
                Some(from) if from < self.settings.seats() && self.backlogs.is_none() => self.cluster.is_up(to),
                Some(_) => self.cluster.has_received_init(to),
            };
            let backlog = self.backlogs.as_mut().map(|backlogs| &mut backlogs[to]);
            if is_accepted {
                let backlog = backlog.map_or_default(std::mem::take);
                self.pass_to_node(arrival);
                for waiting in backlog {
                    self.pass_to_node(waiting);
                }
            } else if from.is_some()
                && let Some(backlog) = backlog
                && backlog.len() < MAX_BACKLOG
            {
                backlog.push(arrival);
            } else {
                self.drop_at_dead_node(payload);
            }
        }
    }

    fn pass_to_node(&mut self, Arrival { from, to, payload }: Arrival<Payload>) {
        // A starting node may drop a message, and a member rejects one from a node that it has since removed. A leaving
        // node hands over only what it stored when it was asked to leave.
        let is_stored = self.cluster.is_up(to)
            && !self.operator.is_leaving(to)
            && from.is_none_or(|from| !self.operator.is_gone(from));
        let carried = if is_stored { payload.carried.as_ref() } else { None };
        self.cluster.deliver(to, carried, self.now);

        self.note_end(payload.message, End::Arrived);
        self.log_arrival(payload.logged);
        let sent_us = payload.message.map(|message| self.trace.messages[message].sent_us);
        self.operator.queue_delivery(from.zip(sent_us));
        self.actions.push_back(Action::Deliver(to, payload.line));
    }

    fn drop_at_dead_node(&mut self, payload: &Payload) {
        self.note_end(payload.message, End::ToDead);
        self.network.count_to_dead();
    }

    pub(super) fn note_end(&mut self, message: Option<usize>, end: End) {
        if let Some(message) = message {
            let sent_us = self.trace.messages[message].sent_us;
            self.trace.journeys.record_end(message, end, self.now - sent_us);
        }
    }

    /// Drops the backlogs of the nodes that are down at the end of the run.
    pub(super) fn drop_backlogs(&mut self) {
        let Some(backlogs) = self.backlogs.take() else { return };
        for arrival in backlogs.iter().flatten() {
            self.drop_at_dead_node(&arrival.payload);
        }
    }

    /// Drains the messages that are still in flight at the end of the run.
    pub(super) fn note_in_flight(&mut self) {
        self.network.cuts_mut().clear();
        while let Some(Arrival { payload, .. }) = self.network.poll(Micros::MAX) {
            self.note_end(payload.message, End::UnderWay);
        }
    }
}
