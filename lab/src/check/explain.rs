//! Evidence and causes that several checkers share.

use std::collections::HashSet;
use std::mem::discriminant;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::unanswered::NOT_SUPPORTED;
use super::view::View;
use super::{held_input, split_key};
use crate::diagnostic::{Event, Evidence, Explanation};
use crate::history::{Call, Doubt, Op, Outcome};
use crate::settings::{Micros, SECOND};
use crate::trace::log::{Logged, Party, is_request, joined_messages};
use crate::trace::patterns::{LostUpdate, ServiceCall};
use crate::trace::{Complaint, Violation};

/// A message that a node sends within this time of a request, or of its reply, is taken to be sent for that request.
pub(crate) const REACTION_US: Micros = SECOND / 50;

/// Go's `bufio.Scanner`, and with it Maelstrom's Go library, stops at a longer line.
const LONG_LINE_BYTES: usize = 64 << 10;

const TOPOLOGY_ADVICE: &str = concat!(
    r#"Answer {"type":"topology","topology":{"n0":["n1"],"n1":["n0"]},"msg_id":1} "#,
    r#"with {"type":"topology_ok","in_reply_to":1}. A node may ignore these neighbours."#,
);

/// Why the lab has not accepted the reply to an operation, if Maelstrom's client accepts it.
pub(super) fn objection_of_lab(op: &Op) -> Option<&Doubt> {
    match &op.outcome {
        Outcome::Info { why: why @ Doubt::LabRequires(_) } => Some(why),
        Outcome::Ok { .. } | Outcome::Fail { .. } | Outcome::Info { .. } => None,
    }
}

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
        let LostUpdate { first, second } = self.trace.lost_update(self.settings, during, is_relevant)?;

        let entries = &self.trace.journeys.log.entries;
        let value = entries[first.reply].json()["value"].to_string();
        let key = entries[first.write].json()["key"].to_string();
        let store = entries[first.write].to.name(self.settings);
        let writer = entries[first.write].from.name(self.settings);
        let overwriter = entries[second.write].from.name(self.settings);
        let who = if writer == overwriter {
            format!("Two handlers of {writer}")
        } else {
            format!("{writer} and {overwriter}")
        };

        let evidence = Evidence::default()
            .noted(Event::Logged(second.write), format!("overwrites the write of {writer}"))
            .with([first.write, first.reply, second.reply, first.read, second.read].map(Event::Logged));
        let cause = format!(
            "a read and then a write loses updates. {who} both read {value:.40} from {key:.40} in {store}, and then \
             wrote. Use `cas`, and retry if it fails."
        );
        Some(Explanation { evidence, cause: Some(cause) })
    }

    /// Explains an operation that did not succeed, by a mistake that its messages show, or else with a message that was
    /// refused or dropped during it.
    pub(crate) fn explain_failure(&self, op: &Op) -> Explanation {
        if self.timed_out(op)
            && let Some(held) = held_input::explain(self, op)
        {
            return held;
        }
        if let Some(split) = split_key::explain(self, [op]) {
            return Explanation { evidence: split.evidence.ops([op.index]), ..split };
        }

        let period = op.invoked_us..=op.completed_us;
        let mut evidence = Evidence::default().ops([op.index]);
        let mut cause = None;
        if self.timed_out(op) {
            evidence = Evidence::default().noted(Event::Request(op.index), "no reply in time");
            if self.is_silent_since(op) {
                cause = self.trace.journeys.silence_causes.get(&op.node).cloned();
            }
            if let Some(load) = self.trace.service_load(self.settings, op.node, period.clone()) {
                let evidence = evidence.with(load.entries.iter().copied().map(Event::Logged));
                return Explanation { evidence, cause: cause.or_else(|| load.cause()) };
            }
        }

        let calls = self.trace.service_calls(self.settings, op.node, period);
        let refused = calls.iter().rfind(|call| call.error.is_some()).map_or_default(refusal);
        let dropped = self.dropped_during(op).unwrap_or_default();
        evidence.value = dropped.evidence.value;
        evidence.events.extend(dropped.evidence.events);
        evidence.events.extend(refused.events);
        Explanation { evidence, cause: dropped.cause.or(cause) }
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
        // Background gossip carries the value too, but only a handler sends it at once.
        let reaction = op.invoked_us..=op.invoked_us + REACTION_US;
        let mut prompt = self.trace.journeys.log.during(reaction.clone());
        let is_forwarded = carries(entry) && prompt.any(|(_, sent)| sent.from == entry.from && carries(sent));
        let is_related = is_forwarded || (entry.sent_us <= *reaction.end() && has_handler());
        let waits = is_related && is_request(&entry.json()) && self.timed_out(op);

        let cause = format!(
            "{} waits for the reply to a request that never reached {}. Answer the client first, and retry in the \
             background.",
            self.node(op.node),
            entry.to.name(self.settings)
        );
        let evidence = Evidence { value, ..Evidence::default() }.with([Event::Logged(at)]);
        Some(Explanation { evidence, cause: waits.then_some(cause) })
    }

    /// Finds a refused `cas` that an operation's node sent during the operation, and after which it changed nothing.
    /// Only the requests that `is_relevant` accepts count.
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

    /// Whether an operation's node may have been waiting for a peer: a request that it sent for the operation got no
    /// reply, and the network dropped a message meanwhile. That may be any message, because the peer may wait too.
    pub(super) fn may_wait_for_peer(&self, op: &Op) -> bool {
        let period = op.invoked_us..=op.completed_us;
        if self.trace.dropped(period.clone()).next().is_none() {
            return false;
        }

        let node = Party::Server(op.node);
        let mut unanswered = HashSet::new();
        for (_, entry) in self.trace.journeys.log.during(period) {
            if entry.from == node && self.may_be_sent_for(op, entry) {
                let body = entry.json();
                if is_request(&body) {
                    unanswered.insert((entry.to, body["msg_id"].clone()));
                }
            } else if entry.to == node && self.trace.was_delivered(entry) {
                unanswered.remove(&(entry.from, entry.json()["in_reply_to"].clone()));
            }
        }
        !unanswered.is_empty()
    }

    /// Whether a message may serve an operation. Only the value of a set can be followed through the messages.
    fn may_be_sent_for(&self, op: &Op, entry: &Logged) -> bool {
        let Call::Add(value) = op.call else { return true };
        let carries_value = entry.message.is_some_and(|at| self.trace.journeys.carried(at, value));
        carries_value || entry.sent_us <= op.invoked_us + REACTION_US
    }

    /// The `topology` request that a complaint is about: the node has answered it wrongly, or not before it exited or
    /// the time ran out.
    fn failed_topology(&self, complaint: &Complaint) -> Option<usize> {
        let earlier = || self.trace.journeys.log.during(0..=complaint.at_us);
        if ![Violation::NoTopology, Violation::Exit].contains(&complaint.what) {
            return None;
        }

        let node = Party::Server(complaint.node);
        let mut requests = earlier().filter(|(_, entry)| entry.to == node && entry.from.server().is_none());
        // It follows `init`.
        let (at, request) = requests.nth(1).filter(|(_, entry)| entry.json()["type"] == "topology")?;
        let is_answered = earlier().any(|(_, entry)| entry.to == request.from);
        (complaint.what == Violation::NoTopology || !is_answered).then_some(at)
    }

    /// Explains one of the trace's complaints with the offending line, and the request that led to it.
    pub(crate) fn explain_violation(&self, index: usize) -> Explanation {
        let complaint = &self.trace.complaints[index];
        let mut evidence = Evidence::default().with([Event::Violation(index)]);

        let mut line = None;
        let mut simultaneous = self.trace.journeys.log.during(complaint.at_us..=complaint.at_us);
        if complaint.what != Violation::Silent
            && let Some((at, entry)) = simultaneous.find(|(_, entry)| entry.from == Party::Server(complaint.node))
        {
            evidence = evidence.with([Event::Logged(at)]);
            line = Some(entry);
        }

        if complaint.what.is_failure()
            && let Some((at, bytes)) = self.last_long_input(complaint)
        {
            evidence = evidence.noted(Event::Logged(at), format!("a line of {bytes} bytes"));
        }

        let input = self.explain_input(complaint, line);
        evidence.value = input.evidence.value;
        evidence.events.extend(input.evidence.events);

        let mut cause = line.and_then(|line| joined_messages(&line.body)).map(str::to_owned).or(input.cause);
        if cause.is_none() && matches!(complaint.what, Violation::Silent | Violation::NoInit) {
            cause = self.trace.journeys.silence_causes.get(&complaint.node).cloned();
        }
        if let Some(error) = self.trace.error_before_exit(complaint) {
            let line = &self.trace.journeys.log.stderr[error].text;
            let logged = format!("{} logged an error, and then exited: {line:.240}", self.node(complaint.node));
            cause = Some(cause.map_or_default(|advice| advice + " ") + &logged);
        }
        Explanation { evidence, cause }
    }

    /// The last long line that a node received before a violation: its index in the log, and its length.
    fn last_long_input(&self, complaint: &Complaint) -> Option<(usize, usize)> {
        let earlier = self.trace.journeys.log.during(0..=complaint.at_us).rev();
        let inputs =
            earlier.filter(|(_, entry)| entry.to == Party::Server(complaint.node) && self.trace.was_delivered(entry));

        // The log has only the body, and the trace the length of a whole line between servers.
        let length =
            |entry: &Logged| entry.message.map_or(entry.body.len(), |at| self.trace.messages[at].bytes as usize);
        inputs.map(|(at, entry)| (at, length(entry))).find(|(_, bytes)| *bytes > LONG_LINE_BYTES)
    }

    /// Finds the input that led to a violation: `topology`, an operation, or else the node's last input.
    fn explain_input(&self, complaint: &Complaint, offending_line: Option<&Logged>) -> Explanation {
        if let Some(at) = self.failed_topology(complaint) {
            let evidence = Evidence::default().with([Event::Logged(at)]);
            let cause = match offending_line.and_then(Logged::error_code) {
                None => Some(format!("`topology` got no valid reply. {TOPOLOGY_ADVICE}")),
                Some(NOT_SUPPORTED) => Some(format!("the node has no handler for `topology`. {TOPOLOGY_ADVICE}")),
                // The handler exists, and its error says what went wrong.
                Some(_) => None,
            };
            return Explanation { evidence, cause };
        }

        let Complaint { node, at_us, .. } = *complaint;
        let mut failed = self.history.ops.iter().filter(|op| op.node == node && op.answer().is_none());
        let op = match offending_line {
            Some(line) => line.op.and_then(|op| self.history.ops.get(op)),
            None if complaint.what == Violation::LateReply => failed.rfind(|op| op.completed_us <= at_us),
            None => failed.find(|op| [op.invoked_us, op.completed_us].contains(&at_us)),
        };
        if let Some(op) = op {
            return self.explain_failure(op);
        }

        let mut earlier = self.trace.journeys.log.during(0..=at_us);
        let input = earlier.rfind(|(_, entry)| entry.to == Party::Server(node) && self.trace.was_delivered(entry));
        Explanation::without_cause(Evidence::default().with(input.map(|(at, _)| Event::Logged(at))))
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

            let view = View::new(&run.settings, &run.history, &run.trace);
            let Explanation { evidence, cause } = view.explain_failure(&run.history.ops[op]);

            // The first event is the client's request.
            assert_eq!(evidence.events[1].0, Event::Logged(dropped), "{body}");
            assert_eq!(cause.is_some(), is_blamed, "{body}");
        }
    }

    #[test]
    fn a_later_request_is_blamed_only_if_the_handler_has_begun_to_forward_its_value() {
        for (first_ms, is_blamed) in [(101, true), (400, false)] {
            let mut run = Run::new(Workload::Broadcast, 3);
            let op = run.info(0, 100, Call::Add(7));
            run.send(first_ms, (0, 1), r#"{"message":7,"msg_id":1}"#, End::Arrived);
            run.send(500, (0, 2), r#"{"message":7,"msg_id":2}"#, End::Cut);

            let view = View::new(&run.settings, &run.history, &run.trace);

            assert_eq!(view.explain_failure(&run.history.ops[op]).cause.is_some(), is_blamed, "{first_ms}");
        }
    }

    /// Whether n1 may be waiting for a peer, if it leaves a broadcast of 8 at 1 s unanswered.
    fn may_wait_after(send: impl FnOnce(&mut Run)) -> bool {
        let mut run = Run::new(Workload::Broadcast, 2);
        let op = run.info(1, 1_000, Call::Add(8));
        send(&mut run);

        View::new(&run.settings, &run.history, &run.trace).may_wait_for_peer(&run.history.ops[op])
    }

    #[test]
    fn a_node_waits_only_for_its_own_request_with_the_value() {
        for (link, body, waits) in [
            ((1, 0), r#"{"message":8,"msg_id":1}"#, true),
            ((0, 1), r#"{"message":8,"msg_id":1}"#, false),
            ((1, 0), r#"{"message":8}"#, false),
            ((1, 0), r#"{"message":7,"msg_id":1}"#, false),
        ] {
            let may_wait = may_wait_after(|run| {
                run.send(1_500, link, body, End::Cut);
            });

            assert_eq!(may_wait, waits, "{link:?} {body}");
        }
    }

    #[test]
    fn a_node_waits_until_the_reply_arrives() {
        for (reply, waits) in [(End::Cut, true), (End::Arrived, false)] {
            let may_wait = may_wait_after(|run| {
                run.send(1_001, (1, 0), r#"{"msg_id":1}"#, End::Arrived);
                run.send(1_002, (0, 1), r#"{"in_reply_to":1}"#, reply);
                run.send(1_003, (0, 1), "{}", End::Cut);
            });

            assert_eq!(may_wait, waits);
        }
    }
}
