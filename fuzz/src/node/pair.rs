//! Two copies of one node: one on the storage that the script selects, and one on the heap.

use std::collections::HashSet;

use rumormill_core::data_type::Application;
use rumormill_core::output::SinkFull;
use rumormill_core::storage::Heap;
use rumormill_core::wire::{Kind, Message};
use rumormill_core::{Member, Node, Now, Options, Protocol, Rejected, Timer, Transmit, Value};
use rumormill_sim::Joined as _;
use serde_json::Value as Json;

use super::sinks::{Bounded, Lending};
use crate::script::Change;

/// The maximum number of messages to one peer in a burst.
const BURST: usize = 8;
/// The core takes a higher incarnation for a timestamp.
const INCARNATIONS_COUNTED: u64 = 1 << 40;
/// What makes the plain map scan its keys: a value with a TTL, or the offset of a counter, in a request or in gossip.
const CAUSES_OF_SCANS: [&str; 4] = ["\"kv_write\"", "\u{fdd0}x", "\"counter_delete\"", "\u{fdd0}r"];

/// What a rejected input must not change.
#[derive(Debug, Default, PartialEq)]
struct State {
    vector_hash: u64,
    state_hash: u64,
    values: usize,
    keys: usize,
}

/// The messages that follow an input.
struct Output {
    /// `None` for a reply that did not fit the sink.
    replies: Vec<Option<Json>>,
    gossip: Vec<Vec<u8>>,
}

/// Two copies of one node.
pub(super) struct Pair<S: Application> {
    pub(super) node: Node<S>,
    /// `None` once the two storages are meant to behave differently.
    twin: Option<Node<Heap>>,
    pub(super) me: String,
    /// The `msg_id` of the next message.
    next_msg_id: u64,
    /// A scan of the plain map may request a timeout immediately.
    may_scan: bool,
    pub(super) last_stamp_us: u64,
    /// The wall clock has gone back so far that the timestamps follow it.
    pub(super) is_clock_corrected: bool,
    pub(super) generated: HashSet<String>,
}

impl<S: Application> Pair<S> {
    pub(super) fn new(options: Options, me: &str) -> Self {
        Self {
            node: Node::with_options(options).expect("the options are valid"),
            twin: Some(Node::with_options(options).expect("the options are valid")),
            me: me.into(),
            next_msg_id: 0,
            may_scan: false,
            last_stamp_us: 0,
            is_clock_corrected: false,
            generated: HashSet::new(),
        }
    }

    pub(super) fn join(&mut self, ids: &[String], now: Now) {
        self.node.join(&self.me, ids.iter().map(String::as_str), now).expect("the member list is valid");
        if let Some(twin) = &mut self.twin {
            twin.join(&self.me, ids.iter().map(String::as_str), now).expect("the member list is valid");
        }
    }

    pub(super) fn is_initialised(&self) -> bool {
        self.node.member().is_some()
    }

    /// Records whether the wall clock is further behind the node's timestamps than the maximum clock skew.
    pub(super) fn compare_clocks(&mut self, now: Now) {
        let Some((member, wall_us)) = self.node.member().zip(now.wall_us) else { return };
        let limit_us = wall_us + member.config().max_clock_ahead_ms * 1_000;
        self.is_clock_corrected |= member.replica().causality.clock.last() > limit_us;
    }

    /// Whether only the twin could take a line for Maelstrom's, and use it to infer the workload.
    fn depends_on_storage(&self, line: &[u8]) -> bool {
        let infers_workload = self.node.member().is_some_and(|member| member.config().workload.is_none());
        if S::ADJUSTABLE || !infers_workload {
            return false;
        }

        let mut message = Message::new();
        let is_shared_request = message.decode(line).is_ok() && matches!(message.kind, Some(Kind::Read | Kind::Add));
        is_shared_request && !serde_json::from_slice::<Json>(line).is_ok_and(|envelope| envelope.get("id").is_none())
    }

    /// Passes a line to the node and checks any reply. Returns the messages to peers.
    pub(super) fn handle_line(&mut self, now: Now, line: &[u8], sink_bytes: usize) -> Vec<Vec<u8>> {
        if self.depends_on_storage(line) {
            return Vec::new();
        }

        let request = self.request_in(line);
        let was_initialised = self.is_initialised();
        let before = self.state();
        let outcome = self.node.handle_line(now, line);
        if let Some(twin) = &mut self.twin {
            assert_eq!(outcome, twin.handle_line(now, line), "{}", line.escape_ascii());
        }
        assert_ne!(outcome, Err(Rejected::ReplyPending), "the previous reply should have been polled");
        let after = self.state();

        let is_plain = self.node.member().is_some_and(|member| member.protocol() == Protocol::PlainMap);
        let text = String::from_utf8_lossy(line);
        self.may_scan |= is_plain && CAUSES_OF_SCANS.iter().any(|cause| text.contains(cause));

        let Output { mut replies, mut gossip } = self.poll(now, sink_bytes);
        if let Some(reply) = replies.pop() {
            assert!(replies.is_empty());
            if let Some(reply) = reply {
                assert!(outcome.is_ok());
                let request = request.expect("only valid requests are answered");
                self.check_answer(now, &reply, &request);
                assert!(reply["body"]["type"] != "error" || before == after, "an error changed the state: {reply}");
            }
        } else if let Some(request) = request {
            panic!("{} got no answer, initialised: {was_initialised}", request.msg_id);
        }
        if outcome.is_err() {
            assert_eq!(before, after, "a rejected line changed the state: {}", line.escape_ascii());
        }

        // A line never runs the keyspace's timers, because its reply may refer to a value that they remove.
        let has_keyspace = self.node.member().is_some_and(|member| member.protocol() == Protocol::Keyspace);
        let is_due =
            self.node.poll_timeout().is_some_and(|wakeup| wakeup.why == Timer::Incarnation && wakeup.at <= now.at);
        if has_keyspace && is_due {
            gossip.extend(self.handle_timeout(now, sink_bytes));
        }
        self.check_quiet(now);
        gossip
    }

    pub(super) fn me(&self) -> &str {
        let members = &self.node.replica().causality.members;
        members.id(members.me())
    }

    fn state(&self) -> State {
        let Some(member) = self.node.member() else { return State::default() };
        let sum = member.digest();
        let store = member.store();
        State { vector_hash: sum.vector, state_hash: sum.state, values: store.set.len(), keys: store.map.len() }
    }

    pub(super) fn handle_timeout(&mut self, now: Now, sink_bytes: usize) -> Vec<Vec<u8>> {
        self.node.handle_timeout(now);
        if let Some(twin) = &mut self.twin {
            twin.handle_timeout(now);
        }
        let Output { replies, gossip } = self.poll(now, sink_bytes);
        assert!(replies.iter().all(Option::is_none), "there should be no reply without a request");
        self.check_quiet(now);
        gossip
    }

    pub(super) fn update(&mut self, now: Now, change: &Change<'_>, sink_bytes: usize) -> Vec<Vec<u8>> {
        let change = match *change {
            Change::Int(int) => rumormill_core::Change::Broadcast(Value::Int(int)),
            Change::Text(text) => rumormill_core::Change::Broadcast(Value::Text(text)),
            Change::Add(delta) => rumormill_core::Change::Add(delta),
            Change::Write(key, value) => {
                rumormill_core::Change::Write { key: Value::Text(key), value: Value::Int(value) }
            }
        };

        let before = self.state();
        let done = self.node.update(now, change);
        if let Some(twin) = &mut self.twin {
            assert_eq!(done, twin.update(now, change), "{change:?}");
        }
        assert!(done.is_ok() || before == self.state(), "{change:?} failed but changed the state");

        let gossip = self.poll(now, sink_bytes).gossip;
        self.check_quiet(now);
        gossip
    }

    /// On the heap, a node whose incarnation is a timestamp offers to read remaining times. Fixed storage has none.
    fn drop_twin_if_it_offers_notes(&mut self) {
        let offers_notes =
            |member: &Member<S>| member.protocol() == Protocol::PlainMap && member.incarnation() > INCARNATIONS_COUNTED;
        if !S::ADJUSTABLE && self.node.member().is_some_and(offers_notes) {
            self.twin = None;
        }
    }

    /// Polls and checks all messages.
    fn poll(&mut self, now: Now, sink_bytes: usize) -> Output {
        self.drop_twin_if_it_offers_notes();

        let max = 1 + BURST * self.node.limits().nodes;
        let mut replies = Vec::new();
        let mut gossip = Vec::new();
        for polled in 0.. {
            assert!(polled <= max, "at most {max} messages should be pending");

            let mut sink = Bounded { bytes: Vec::new(), sink_bytes };
            let polled = self.node.poll_transmit(now, &mut sink);
            if let Some(twin) = &mut self.twin {
                // The bytes that are written do not depend on the kind of sink.
                let mut other = Lending::new(sink_bytes);
                assert_eq!(polled, twin.poll_transmit(now, &mut other));
                let other = other.bytes();
                let is_same = polled.is_err() || sink.bytes == other;
                assert!(is_same, "{}\n{}", sink.bytes.escape_ascii(), other.escape_ascii());
            }

            match polled {
                Ok(None) => break,
                Err(SinkFull) => {
                    assert!(sink_bytes < usize::MAX);
                    // `SinkFull` does not report the kind of message, but a reply is always polled first.
                    if replies.is_empty() && gossip.is_empty() {
                        replies.push(None);
                    }
                    self.next_msg_id += 1;
                }
                Ok(Some(transmit)) => {
                    let line = self.check_message(transmit, &sink.bytes);
                    match transmit {
                        Transmit::Reply => replies.push(Some(line)),
                        Transmit::Gossip(_) => gossip.push(sink.bytes),
                    }
                }
            }
        }
        Output { replies, gossip }
    }

    /// Checks the invariants that hold between two inputs.
    fn check_quiet(&mut self, now: Now) {
        let wakeup = self.node.poll_timeout();
        let is_later = wakeup.is_none_or(|wakeup| wakeup.at > now.at);
        assert!(is_later || self.may_scan, "{wakeup:?} is due at {now:?} and was not handled");

        if let Some(twin) = &self.twin {
            assert_eq!(wakeup, twin.poll_timeout());
            assert_eq!(self.node.member().map(Member::digest), twin.member().map(Member::digest));
            assert_eq!(self.node.stats(), twin.stats());
            assert_eq!(self.node.is_settled(), twin.is_settled());
        }

        loop {
            let event = self.node.poll_event();
            if let Some(twin) = &mut self.twin {
                assert_eq!(event, twin.poll_event());
            }
            if event.is_none() {
                break;
            }
        }
    }

    /// Checks that a message is one JSON line with the envelope keys and the next `msg_id`, within its size limit.
    fn check_message(&mut self, transmit: Transmit, bytes: &[u8]) -> Json {
        let shown = bytes.escape_ascii();
        let Some((b'\n', line)) = bytes.split_last() else { panic!("the line should end with a newline: {shown}") };
        assert!(!line.contains(&b'\n'), "{shown}");
        let json: Json = serde_json::from_slice(line).unwrap_or_else(|error| panic!("{error}: {shown}"));
        let keys: Vec<&String> = json.as_object().map_or(Vec::new(), |object| object.keys().collect());
        assert_eq!(keys, ["body", "dest", "src"], "{shown}");
        assert!(line.starts_with(b"{\"src\": \""), "{shown}");

        let body = &json["body"];
        assert_eq!(body["msg_id"].as_u64(), Some(self.next_msg_id), "{shown}");
        self.next_msg_id += 1;

        // A client gets its value back unchanged, so the value of an echo may be nested up to one level less than a
        // line.
        let mut message = Message::new();
        assert_eq!(message.decode(line), Ok(()), "{shown}");
        assert_eq!(message.msg_id.map(i64::cast_unsigned), Some(self.next_msg_id - 1), "{shown}");
        assert!(message.duplicate_envelope_field().is_none() && message.duplicate_known_field().is_none(), "{shown}");
        assert_eq!(message.is_reply, transmit == Transmit::Reply, "{shown}");

        if let Transmit::Gossip(peer) = transmit {
            let members = &self.node.replica().causality.members;
            assert_eq!(json["src"], members.id(members.me()), "{shown}");
            assert_eq!(json["dest"], members.id(peer), "{shown}");
            assert_ne!(peer, members.me());
            assert!(message.kind.is_some_and(|kind| kind.is_unanswered()), "{shown}");
            let limit = self.node.config().max_message_bytes;
            assert!(bytes.len() <= limit, "{} bytes, {limit} allowed: {shown}", bytes.len());
        }
        json
    }
}
