//! The defective node: the real state machine or a naive store, with its input or output lines altered.

use std::collections::VecDeque;

use rumormill_core::storage::Heap;
use rumormill_core::{Config, Instant, Node, Now, Options, Workload};
use serde_json::{Value, json};

use super::defects::Defect;
use super::disk;
use super::flood::Flood;
use super::naive::{HOLD_MS, Naive};

const CHAT_INTERVAL_MS: u64 = 100;
const LATE_MS: u64 = 6_000;
/// A node that does not exist.
const UNKNOWN_NODE: &str = "n99999";
/// A value that no workload adds.
const PHANTOM: i64 = -987_654_321;
/// `reads-go-back` assumes that all changes are over after this long without one.
const QUIET_MS: u64 = 3_000;

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Print this line, which has no newline yet.
    Line(String),
    /// Append this to the data that the next process recovers.
    Keep(Vec<u8>),
    /// Exit with this status.
    Exit(u8),
}

/// A node with a defect, as a state machine: lines and time in, lines out.
pub(crate) struct WrongNode {
    defect: Defect,
    every: u64,
    base: Base,
    me: String,
    peers: Vec<String>,
    output: VecDeque<Output>,
    /// Scheduled actions, in time order.
    later: VecDeque<(Instant, Later)>,
    chatting: bool,
    chats: u64,
    /// The number of opportunities for the defect so far.
    opportunities: u64,
    /// The sender and `msg_id` of the held request.
    held: Option<(Value, Value)>,
    /// Requests held so far.
    holds: u64,
    last_id: Option<Value>,
    snapshot: Option<Vec<Value>>,
    /// The length of the last correct list, and when it last changed.
    listed_len: usize,
    listed_at: Instant,
    /// The data that earlier processes stored.
    kept: Vec<u8>,
    flood: Flood,
}

enum Base {
    Real(Box<Node<Heap>>),
    Naive(Naive),
}

enum Later {
    Emit(String),
    Keep(Vec<u8>),
    Chat,
    /// Retransmit overdue values.
    Repeat,
    /// The held request with this number times out.
    GiveUp(u64),
}

impl WrongNode {
    /// Creates a node with the data that earlier incarnations stored. `None` if the workload is unknown.
    pub(crate) fn new(defect: Defect, every: u64, workload: &str, incarnation: u64, kept: Vec<u8>) -> Option<Self> {
        let base = match defect.facts().checker {
            "lww" | "txn" => Base::Naive(Naive::default()),
            _ => {
                // The node serves these two workloads of the lab from its map.
                let name = if matches!(workload, "lease" | "named-set") { "kv" } else { workload };
                let workload = Some(Workload::ALL.into_iter().find(|workload| workload.name() == name)?);
                let config = Config {
                    workload,
                    incarnation,
                    seed: incarnation,
                    durable: disk::is_used(defect),
                    ..Config::default()
                };
                let mut options = Options::new(config);
                // As in the program `rumormill`.
                options.saves_before_sending = false;
                Base::Real(Box::new(Node::with_options(options).ok()?))
            }
        };

        let starts = (defect == Defect::CrashesAtStart).then_some(Output::Exit(1));
        Some(Self {
            defect,
            every,
            base,
            me: String::new(),
            peers: Vec::new(),
            output: starts.into_iter().collect(),
            later: VecDeque::new(),
            chatting: false,
            chats: 0,
            opportunities: 0,
            held: None,
            holds: 0,
            last_id: None,
            snapshot: None,
            listed_len: 0,
            listed_at: Instant::ZERO,
            kept,
            flood: Flood::default(),
        })
    }

    /// The next action for the driver; `None` if the node is waiting.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    /// The deadline for [`WrongNode::handle_timeout`].
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let real = match &self.base {
            Base::Real(node) => node.poll_timeout().map(|wakeup| wakeup.at),
            Base::Naive(_) => None,
        };
        self.later.front().map(|(at, _)| *at).into_iter().chain(real).min()
    }

    /// Runs everything that is due.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        while let Some((_, due)) = self.later.pop_front_if(|(at, _)| *at <= now.at) {
            match due {
                Later::Emit(line) => self.emit(line),
                Later::Keep(batch) => self.output.push_back(Output::Keep(batch)),
                Later::Chat => self.chat(now),
                Later::Repeat => self.repeat(now),
                Later::GiveUp(number) if number == self.holds => {
                    if let Base::Naive(naive) = &mut self.base {
                        let body = naive.give_up();
                        self.release(body);
                    }
                }
                Later::GiveUp(_) => {}
            }
        }

        if let Base::Real(node) = &mut self.base {
            node.handle_timeout(now);
        }
        self.transmit(now);
    }

    /// Handles a line, without its newline.
    pub(crate) fn handle_line(&mut self, now: Now, line: &str) {
        let Ok(message) = serde_json::from_str::<Value>(line) else {
            return;
        };
        match message["body"]["type"].as_str().unwrap_or_default() {
            "init" => self.init(now, &message, line),
            // A ping needs no reaction.
            "ping" => {}
            "told" => {
                let told = &message["body"]["told"];
                let body = json!({"type": "heard", "told": told});
                self.emit(json!({"src": self.me, "dest": message["src"], "body": body}).to_string());
            }
            "heard" => self.flood.handle_ack(&message),
            _ => self.handle_request(now, message),
        }
        self.transmit(now);
    }

    fn init(&mut self, now: Now, message: &Value, line: &str) {
        let body = &message["body"];
        self.me = body["node_id"].as_str().unwrap_or_default().to_owned();
        let ids = body["node_ids"].as_array().into_iter().flatten().filter_map(Value::as_str);
        self.peers = ids.filter(|id| *id != self.me).map(str::to_owned).collect();
        if self.defect == Defect::NeverAnswersInit {
            return;
        }

        match &mut self.base {
            // The real node counts rejected lines itself.
            Base::Real(node) => {
                let _ = node.handle_line(now, line.as_bytes());
                disk::recover(node, now, &self.kept);
            }
            Base::Naive(_) => self.reply(&message["src"], &body["msg_id"], json!({"type": "init_ok"})),
        }
        self.transmit(now);
        if self.defect == Defect::EarlyGossip {
            self.ping();
        }
    }

    fn handle_request(&mut self, now: Now, mut message: Value) {
        if self.defect == Defect::ChatsForEver && !self.chatting {
            self.chatting = true;
            self.schedule(now, CHAT_INTERVAL_MS, Later::Chat);
        }

        let from_client = message["src"].as_str().is_some_and(|src| !self.peers.iter().any(|peer| peer == src));
        if from_client {
            let is_consumed = self.corrupt_request(now, &mut message);
            if is_consumed {
                return;
            }
        }

        match &mut self.base {
            // The real node counts rejected lines itself.
            Base::Real(node) => drop(node.handle_line(now, message.to_string().as_bytes())),
            Base::Naive(naive) => {
                let wall_us = now.wall_us.unwrap_or(now.at.as_micros());
                let done = naive.handle(self.defect, self.every, &self.me, wall_us, &message["body"]);
                let to = message["src"].clone();
                let in_reply_to = message["body"]["msg_id"].clone();

                self.release(done.release);
                if done.is_held {
                    self.holds += 1;
                    self.held = Some((to.clone(), in_reply_to.clone()));
                    self.schedule(now, HOLD_MS, Later::GiveUp(self.holds));
                }
                if let Some(body) = done.reply {
                    self.reply(&to, &in_reply_to, body);
                }
                if let Some(body) = done.spread {
                    let to_peer = |peer| json!({"src": self.me, "dest": peer, "body": body}).to_string();
                    self.output.extend(self.peers.iter().map(to_peer).map(Output::Line));
                }
            }
        }
    }

    /// Applies the defects that affect requests. Returns true if the request is consumed.
    fn corrupt_request(&mut self, now: Now, message: &mut Value) -> bool {
        let kind = message["body"]["type"].as_str().unwrap_or_default().to_owned();
        match self.defect {
            Defect::ForgetsOneInAThousand if is_add(&kind) => {
                let body = &message["body"];
                let value = body["message"].as_i64().or(body["element"].as_i64());
                // Select by value, so that the rate holds across the cluster and all nodes agree.
                let every = i64::try_from(self.every).unwrap_or(i64::MAX);
                if value.is_none_or(|value| value.rem_euclid(every) != 1 % every) {
                    return false;
                }
                self.reply(&message["src"], &body["msg_id"], json!({"type": format!("{kind}_ok")}));
                true
            }
            Defect::CountsAnAddTwice => {
                let delta = message["body"]["delta"].as_i64().filter(|delta| *delta != 0);
                let Some(delta) = delta else { return false };
                if self.try_trigger() {
                    message["body"]["delta"] = json!(2 * delta);
                }
                false
            }
            Defect::KeepsRemoved | Defect::ForgetsElements => {
                let wanted = if self.defect == Defect::KeepsRemoved { "set_remove" } else { "set_add" };
                // Redirect it to another set, which does not have the element and is never read.
                if kind == wanted && self.try_trigger() {
                    message["body"]["set"] = json!("other");
                }
                false
            }
            Defect::ExpiresEarly => {
                if let Some(ttl) = message["body"]["ttl"].as_u64() {
                    message["body"]["ttl"] = json!(ttl / 2);
                }
                false
            }
            Defect::FloodsWhenCut => {
                let value = &message["body"]["message"];
                if is_add(&kind) && !value.is_null() {
                    let lines = self.flood.add(&self.me, &self.peers, value, now.at.as_micros() / 1_000);
                    for line in lines {
                        self.emit(line);
                    }
                    if !self.chatting {
                        self.chatting = true;
                        self.schedule(now, self.every, Later::Repeat);
                    }
                }
                false
            }
            Defect::Exits => {
                let exits = self.try_trigger();
                if exits {
                    self.output.push_back(Output::Exit(0));
                }
                exits
            }
            _ => false,
        }
    }

    /// Sends the real node's pending output.
    fn transmit(&mut self, now: Now) {
        if let Base::Real(node) = &mut self.base {
            for batch in disk::claim_durable(node, now) {
                self.schedule(now, self.every, Later::Keep(batch));
            }
        }

        let mut lines = Vec::new();
        if let Base::Real(node) = &mut self.base {
            let mut line = Vec::new();
            // A `Vec` is never full.
            while let Ok(Some(_)) = node.poll_transmit(now, &mut line) {
                lines.push(String::from_utf8_lossy(line.trim_ascii_end()).into_owned());
                line.clear();
            }
        }

        for line in lines {
            let Ok(message) = serde_json::from_str::<Value>(&line) else {
                continue;
            };
            let body = &message["body"];
            if body.get("in_reply_to").is_none() {
                if self.defect != Defect::NeverGossips {
                    self.emit(line);
                }
            } else if body["type"] == "init_ok" || body["type"] == "error" {
                self.emit(line);
            } else {
                self.corrupt_reply(now, message, line);
            }
        }
    }

    /// Applies the defects that affect replies.
    fn corrupt_reply(&mut self, now: Now, mut message: Value, line: String) {
        let is_changed = self.corrupt_content(now, &mut message["body"]);
        if !is_changed {
            return self.corrupt_line(now, message, line);
        }
        self.emit(message.to_string());
    }

    /// Applies the defects in a reply's content. Returns true if it was changed.
    fn corrupt_content(&mut self, now: Now, body: &mut Value) -> bool {
        let lists_messages = body["type"] == "read_ok" && body.get("messages").is_some();
        match self.defect {
            Defect::EchoChanged => {
                let is_triggered = self.try_trigger();
                if is_triggered {
                    body["echo"] = json!(format!("{}!", body["echo"].as_str().unwrap_or_default()));
                    return true;
                }
            }
            Defect::DuplicateIds | Defect::MixedIds if body.get("id").is_some() => {
                return self.corrupt_id(&mut body["id"]);
            }
            Defect::MissingKey | Defect::WrongType if lists_messages => {
                let is_triggered = self.try_trigger();
                if is_triggered {
                    return self.corrupt_messages(body);
                }
            }
            _ => {}
        }

        let Some(key) = ["messages", "value"].into_iter().find(|key| body[key].is_array()) else { return false };
        let Some(list) = body[key].as_array_mut() else { return false };
        self.corrupt_list(now, list)
    }

    fn corrupt_id(&mut self, id: &mut Value) -> bool {
        let last = self.last_id.replace(id.clone());
        if !self.try_trigger() {
            return false;
        }

        if self.defect == Defect::MixedIds {
            // The id is still unique.
            *id = json!((self.opportunities << 32) + number(&self.me));
        } else {
            let Some(last) = last else { return false };
            *id = last;
        }
        true
    }

    fn corrupt_messages(&mut self, body: &mut Value) -> bool {
        match body.as_object_mut() {
            Some(object) if self.defect == Defect::MissingKey => {
                object.shift_remove("messages");
            }
            _ => {
                // An empty list would not reveal the type of its values.
                let list = body["messages"].as_array().cloned().unwrap_or_default();
                if list.is_empty() {
                    return false;
                }
                body["messages"] = list.iter().map(|value| json!(value.to_string())).collect();
            }
        }
        true
    }

    /// Applies the defects in the values that a read lists.
    fn corrupt_list(&mut self, now: Now, list: &mut Vec<Value>) -> bool {
        if list.len() != self.listed_len {
            self.listed_len = list.len();
            self.listed_at = now.at;
        }

        let defect = self.defect;
        let is_stale = defect == Defect::StaleForEver || self.is_first();
        match defect {
            Defect::StaleForEver | Defect::StaleNode if is_stale && list.len() as u64 >= self.every => {
                let held = self.snapshot.get_or_insert_with(|| list.clone());
                list.clone_from(held);
            }
            // Pick the same value on every node, regardless of the order of arrival.
            Defect::DuplicatesInRead => list.extend(list.iter().min_by_key(|value| value.as_i64()).cloned()),
            Defect::PhantomValue => list.push(json!(PHANTOM)),
            Defect::ReadsGoBack if now.at.ms_since(self.listed_at) < QUIET_MS => {
                if !self.try_trigger() {
                    return false;
                }
                list.truncate(list.len() / 2);
            }
            _ => return false,
        }
        true
    }

    /// Applies the defects in how a reply is sent.
    fn corrupt_line(&mut self, now: Now, mut message: Value, line: String) {
        if !affects_framing(self.defect) || !self.try_trigger() {
            return self.emit(line);
        }

        match self.defect {
            Defect::ExtraKey => message["body"]["cached"] = json!(false),
            Defect::WrongSource => message["src"] = json!(self.peers.first().map_or(UNKNOWN_NODE, String::as_str)),
            Defect::ExtraEnvelopeKey => message["via"] = json!(self.me),
            Defect::BadJson => return self.emit(line[..line.len() - 2].to_owned()),
            Defect::LateReply => return self.schedule(now, LATE_MS, Later::Emit(line)),
            Defect::LogsOnStdout => self.emit(format!("INFO answered {}", message["dest"])),
            Defect::UnknownDestination => {
                self.emit(json!({"src": self.me, "dest": UNKNOWN_NODE, "body": {"type": "ping"}}).to_string());
            }
            Defect::BlankLine => {
                self.emit(line);
                return self.emit(String::new());
            }
            Defect::SecondReply => self.emit(line),
            _ => {}
        }
        self.emit(message.to_string());
    }

    fn is_first(&self) -> bool {
        self.peers.iter().all(|peer| number(&self.me) < number(peer))
    }

    /// Counts an opportunity for the defect, and returns true once in `every` times.
    fn try_trigger(&mut self) -> bool {
        self.opportunities += 1;
        self.opportunities.is_multiple_of(self.every)
    }

    fn chat(&mut self, now: Now) {
        self.ping();
        self.schedule(now, CHAT_INTERVAL_MS, Later::Chat);
    }

    fn repeat(&mut self, now: Now) {
        let late = self.flood.repeat(&self.me, &self.peers, now.at.as_micros() / 1_000);
        for line in late {
            self.emit(line);
        }
        self.schedule(now, self.every, Later::Repeat);
    }

    /// Sends an empty message to the next peer in turn.
    fn ping(&mut self) {
        if let Some(peer) = self.peers.get(self.chats as usize % self.peers.len().max(1)) {
            let line = json!({"src": self.me, "dest": peer, "body": {"type": "ping"}}).to_string();
            self.chats += 1;
            self.emit(line);
        }
    }

    /// Answers the request that was held.
    fn release(&mut self, body: Option<Value>) {
        if let Some(body) = body
            && let Some((to, in_reply_to)) = self.held.take()
        {
            self.reply(&to, &in_reply_to, body);
        }
    }

    fn reply(&mut self, to: &Value, in_reply_to: &Value, mut body: Value) {
        if !in_reply_to.is_null() {
            body["in_reply_to"] = in_reply_to.clone();
            self.emit(json!({"src": self.me, "dest": to, "body": body}).to_string());
        }
    }

    fn emit(&mut self, line: String) {
        self.output.push_back(Output::Line(line));
    }

    fn schedule(&mut self, now: Now, ms: u64, what: Later) {
        let at = now.at.plus_ms(ms);
        let place = self.later.partition_point(|(other, _)| *other <= at);
        self.later.insert(place, (at, what));
    }
}

/// Whether the defect affects how a reply is sent, and not its content.
fn affects_framing(defect: Defect) -> bool {
    matches!(
        defect,
        Defect::ExtraKey
            | Defect::WrongSource
            | Defect::ExtraEnvelopeKey
            | Defect::LogsOnStdout
            | Defect::BadJson
            | Defect::BlankLine
            | Defect::UnknownDestination
            | Defect::LateReply
            | Defect::SecondReply
    )
}

fn is_add(kind: &str) -> bool {
    kind == "broadcast" || kind == "add"
}

/// The number in a node's id.
fn number(id: &str) -> u64 {
    id.trim_start_matches(|char: char| !char.is_ascii_digit()).parse().unwrap_or(u64::MAX)
}
