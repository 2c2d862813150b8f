//! Evidence and causes that several checkers share.

use std::mem::discriminant;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::view::View;
use crate::diagnostic::{Event, Evidence};
use crate::history::{Call, Op};
use crate::settings::{Micros, SECOND};
use crate::trace::log::{Logged, Party, joined_messages};
use crate::trace::patterns::ServiceCall;
use crate::trace::{Complaint, Misdeed};

/// A message that a node sends within this time of a request, or of its reply, is taken to be sent for that request.
pub(crate) const REACTION_US: Micros = SECOND / 50;

const TOPOLOGY_CAUSE: &str = concat!(
    "`topology` got no valid reply. ",
    r#"Answer {"type":"topology","topology":{"n0":["n1"],"n1":["n0"]},"msg_id":1} "#,
    r#"with {"type":"topology_ok","in_reply_to":1}. A node may ignore these neighbours."#,
);

/// The evidence of an example, and its cause if that is known.
pub(crate) type Explanation = (Evidence, Option<String>);

fn refusal(call: &ServiceCall) -> Evidence {
    Evidence::default().noted(Event::Logged(call.reply), "refused").with([Event::Logged(call.request)])
}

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

    /// Explains an operation that did not succeed, with a message that was refused or dropped during it.
    pub(crate) fn failed(&self, op: &Op) -> Explanation {
        let period = op.invoked_us..=op.completed_us;
        let mut evidence = Evidence::default().ops([op.index]);
        let mut cause = None;
        if self.timed_out(op) {
            evidence = Evidence::default().noted(Event::Request(op.index), "no reply in time");
            cause = self.trace.journeys.silence_causes.get(&op.node).cloned().filter(|_| self.is_silent_since(op));
            if let Some(load) = self.trace.service_load(self.settings, op.node, period.clone()) {
                return (
                    evidence.with(load.entries.iter().copied().map(Event::Logged)),
                    cause.or_else(|| load.cause()),
                );
            }
        }
        let calls = self.trace.service_calls(self.settings, op.node, period);
        let refused = calls.iter().rfind(|call| call.error.is_some()).map(refusal).unwrap_or_default();
        let (dropped, waits) = self.dropped_during(op).unwrap_or_default();
        evidence.events.extend(dropped.events.into_iter().chain(refused.events));
        (Evidence { value: dropped.value, ..evidence }, waits.or(cause))
    }

    /// Finds a message that an operation's node sent for it, and that was dropped. If that was a request and the
    /// operation has timed out, the node was waiting for the reply.
    fn dropped_during(&self, op: &Op) -> Option<Explanation> {
        let value = if let Call::Add(value) = op.call { Some(value) } else { None };
        let carries =
            |entry: &Logged| entry.message.zip(value).is_some_and(|(at, value)| self.trace.journeys.carried(at, value));
        let dropped = self.trace.dropped(op.invoked_us..=op.completed_us);
        let own = dropped.filter(|(_, entry)| entry.from == Party::Server(op.node));
        let (at, entry) = own.min_by_key(|(_, entry)| !carries(entry))?;
        // Without a handler for this kind of request, the dropped message would be unrelated gossip.
        let has_handler = || {
            let mut answered = self.history.ops.iter().filter(|other| other.answer().is_some());
            answered.any(|other| discriminant(&other.call) == discriminant(&op.call))
        };
        let is_related = carries(entry) || entry.sent_us <= op.invoked_us + REACTION_US && has_handler();
        let body = entry.json();
        let waits = is_related && self.timed_out(op) && !body["msg_id"].is_null() && body["in_reply_to"].is_null();
        let cause = format!(
            "{} waits for the reply to a request that never reached {}. Answer the client first, and retry in the \
             background.",
            self.node(op.node),
            entry.to.name(self.settings)
        );
        Some((Evidence { value, ..Evidence::default() }.with([Event::Logged(at)]), waits.then_some(cause)))
    }

    /// Finds a refused `cas` that an operation's node sent during the operation, and after which it changed nothing.
    /// Only the requests that are `relevant` count.
    pub(crate) fn refused_cas(&self, op: &Op, is_relevant: impl Fn(&Value) -> bool) -> Option<Evidence> {
        let mut calls = self.trace.service_calls(self.settings, op.node, op.invoked_us..=op.completed_us);
        calls.retain(|call| call.asked["type"] != "read" && is_relevant(&call.asked));
        calls.last().filter(|call| call.asked["type"] == "cas" && call.error.is_some()).map(refusal)
    }

    /// Whether an operation's node has answered no later request of its kind, so that the examination of its process
    /// at the end of the run explains the operation.
    fn is_silent_since(&self, op: &Op) -> bool {
        let is_answered = |later: &Op| later.answer().is_some() && discriminant(&later.call) == discriminant(&op.call);
        !self.history.ops[op.index..].iter().any(|later| later.node == op.node && is_answered(later))
    }

    pub(crate) fn timed_out(&self, op: &Op) -> bool {
        op.timed_out(self.settings.timeout_us)
    }

    /// The `topology` request that a complaint is about: the node has answered it wrongly, or not before it exited or
    /// the time ran out.
    fn failed_topology(&self, complaint: &Complaint) -> Option<usize> {
        let earlier = || self.trace.journeys.log.during(0..=complaint.at_us);
        if ![Misdeed::NoTopology, Misdeed::Exit].contains(&complaint.what) {
            return None;
        }

        let node = Party::Server(complaint.node);
        let mut requests = earlier().filter(|(_, entry)| entry.to == node && entry.from.server().is_none());
        // It follows `init`.
        let (at, request) = requests.nth(1).filter(|(_, entry)| entry.json()["type"] == "topology")?;
        let is_answered = earlier().any(|(_, entry)| entry.to == request.from);
        (complaint.what == Misdeed::NoTopology || !is_answered).then_some(at)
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
        let (request, cause) = match (self.failed_topology(complaint), op) {
            (Some(at), _) => (Evidence::default().with([Event::Logged(at)]), Some(TOPOLOGY_CAUSE.to_owned())),
            (None, Some(op)) => self.failed(op),
            (None, None) => (last_input(), None),
        };
        let cause = line.and_then(|(_, line)| joined_messages(&line.body)).map(str::to_owned).or(cause);
        let mut evidence =
            Evidence::default().with([Event::Violation(index)]).with(line.map(|(at, _)| Event::Logged(at)));
        evidence.events.extend(request.events);
        let examined = self.trace.journeys.silence_causes.get(&complaint.node);
        let examined = examined.filter(|_| matches!(complaint.what, Misdeed::Silent | Misdeed::NoInit));
        (Evidence { value: request.value, ..evidence }, cause.or_else(|| examined.cloned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::settings::Workload;
    use crate::trace::End;

    #[test]
    fn a_timeout_shows_the_dropped_message_and_blames_only_a_request_for_its_value() {
        for (body, is_blamed) in [
            (r#"{"type":"share","message":7,"msg_id":1}"#, true),
            (r#"{"type":"share","message":7}"#, false),
            (r#"{"type":"ping","msg_id":1}"#, false),
        ] {
            let mut run = Run::new(Workload::Broadcast, 2);
            let op = run.info(0, 100, Call::Add(7));
            let dropped = run.send(101, (0, 1), body, End::Cut);
            let (evidence, cause) = View::new(&run.settings, &run.history, &run.trace).failed(&run.history.ops[op]);
            assert_eq!((evidence.events[1].0, cause.is_some()), (Event::Logged(dropped), is_blamed), "{body}");
        }
    }
}
