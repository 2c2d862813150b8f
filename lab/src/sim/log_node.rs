//! A node for simulating the `kafka` workload, because the built-in node has no log.
//!
//! Each key has an owner that assigns offsets. Other nodes forward `send` to the owner and reply after it has replied.
//! The owner replicates its log to all other nodes and retransmits what they have not acknowledged, so every node
//! serves `poll` locally. A [`Defect`] injects one bug, for testing the checkers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// A defect to inject into the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Defect {
    /// No defect.
    #[default]
    None,
    /// A message gets two offsets.
    StoresTwice,
    /// Two messages get one offset.
    ReusesAnOffset,
    /// A reply omits a message in the middle.
    LeavesOutAMessage,
    /// A reply lists messages backwards.
    ListsBackwards,
    /// Polls start one offset too late.
    SkipsTheNext,
    /// Polls start one offset too early.
    RepeatsTheLast,
    /// A message gets a lower offset than the one before it.
    GivesLowerOffsets,
    /// A message is acknowledged but not stored.
    ForgetsAMessage,
    /// A message is rejected but stored anyway.
    RefusesAndStores,
    /// Polls show a message that was never sent.
    InventsAMessage,
}

/// The key prefix, followed by the node id, of the log that stores a node's committed offsets.
const COMMITS: &str = "commits of ";
/// A forwarded request is dropped after this many calls of [`LogNode::handle_timeout`], because its client has timed
/// out by then.
const FORWARD_TIMEOUT_TICKS: u64 = 40;
/// A defect occurs once in this many operations.
const DEFECT_PERIOD: usize = 5;

type Entries = Vec<(i64, Value)>;

/// A client's `send` that waits for the reply of the key's owner.
#[derive(Debug)]
struct Forwarded {
    client: Value,
    msg_id: Value,
    tick: u64,
}

/// The log node: a state machine without I/O.
#[derive(Debug, Default)]
pub(crate) struct LogNode {
    defect: Defect,
    id: String,
    nodes: Vec<String>,
    logs: BTreeMap<String, Entries>,
    /// How many entries of each log the other nodes have.
    copied: BTreeMap<(String, String), usize>,
    /// By the `msg_id` of the message to the owner.
    waiting: BTreeMap<u64, Forwarded>,
    /// The offsets assigned to forwarded messages, to deduplicate retransmissions.
    appended: BTreeMap<String, i64>,
    /// How often [`LogNode::handle_timeout`] was called.
    ticks: u64,
    next: u64,
    sends: usize,
    polls: usize,
}

impl LogNode {
    /// Creates an empty node.
    #[must_use]
    pub(crate) fn new(defect: Defect) -> Self {
        Self { defect, ..Self::default() }
    }

    /// Returns the node after a restart in which its logs survive on disk.
    #[must_use]
    pub(crate) fn restarted(self) -> Self {
        Self { logs: self.logs, ..Self::new(self.defect) }
    }

    /// Handles a line and appends the resulting lines to `out`. Malformed lines are ignored.
    pub(crate) fn handle_line(&mut self, line: &[u8], out: &mut Vec<Vec<u8>>) {
        let Ok(message) = serde_json::from_slice::<Value>(line) else { return };
        let src = &message["src"];
        let body = &message["body"];
        let text = |key: &str| body[key].as_str().unwrap_or_default().to_owned();

        let mut answer = match text("type").as_str() {
            "init" => {
                self.id = text("node_id");
                self.nodes = serde_json::from_value(body["node_ids"].clone()).unwrap_or_default();
                json!({"type": "init_ok"})
            }
            "send" => match self.owner(&text("key")) {
                owner if owner == self.id => {
                    let offset = self.append_to(&text("key"), &body["msg"]);
                    self.answer_for_offset(offset)
                }
                owner => {
                    self.next += 1;
                    let forwarded = Forwarded { client: src.clone(), msg_id: body["msg_id"].clone(), tick: self.ticks };
                    self.waiting.insert(self.next, forwarded);
                    let body = json!({"type": "append", "key": body["key"], "msg": body["msg"], "msg_id": self.next});
                    return out.push(self.line(&owner.into(), &body));
                }
            },
            "append" => {
                let name = message.to_string();
                let offset = match self.appended.get(&name) {
                    Some(known) => *known,
                    None => self.append_to(&text("key"), &body["msg"]),
                };
                self.appended.insert(name, offset);
                json!({"type": "append_ok", "offset": offset})
            }
            "append_ok" => {
                let Some(number) = body["in_reply_to"].as_u64() else { return };
                let Some(Forwarded { client, msg_id, .. }) = self.waiting.remove(&number) else { return };
                let mut answer = self.answer_for_offset(body["offset"].as_i64().unwrap_or_default());
                answer["in_reply_to"] = msg_id;
                return out.push(self.line(&client, &answer));
            }
            "poll" => {
                self.polls += 1;
                let asked = body["offsets"].as_object().into_iter().flatten();
                let all = asked.map(|(key, from)| (key.clone(), self.read(key, from.as_i64().unwrap_or_default())));
                let shown: BTreeMap<String, Entries> = all.filter(|(_, list)| !list.is_empty()).collect();
                json!({"type": "poll_ok", "msgs": shown})
            }
            "commit_offsets" => {
                // Commits form a separate log, which is replicated like the others.
                let log = self.logs.entry(format!("{COMMITS}{}", self.id)).or_default();
                log.push((log.len() as i64, body["offsets"].clone()));
                json!({"type": "commit_offsets_ok"})
            }
            "list_committed_offsets" => {
                let keys = body["keys"].as_array().into_iter().flatten().filter_map(Value::as_str);
                let offsets = keys.filter_map(|key| Some((key.to_owned(), self.committed(key)?)));
                json!({"type": "list_committed_offsets_ok", "offsets": offsets.collect::<BTreeMap<_, _>>()})
            }
            "copy" => {
                let list: Entries = serde_json::from_value(body["entries"].clone()).unwrap_or_default();
                let log = self.logs.entry(text("key")).or_default();
                let from = body["from"].as_u64().map_or(usize::MAX, |from| from as usize);
                if from <= log.len() && from + list.len() > log.len() {
                    log.splice(from.., list);
                }
                json!({"type": "copy_ok", "key": body["key"], "length": log.len()})
            }
            "copy_ok" => {
                let length = body["length"].as_u64().unwrap_or_default() as usize;
                self.copied.insert((src.as_str().unwrap_or_default().to_owned(), text("key")), length);
                return;
            }
            _ => json!({"type": "error", "code": 10, "text": "not supported"}),
        };

        answer["in_reply_to"] = body["msg_id"].clone();
        out.push(self.line(src, &answer));
    }

    /// Sends each peer the messages that it is missing. Called ten times a second.
    pub(crate) fn handle_timeout(&mut self, out: &mut Vec<Vec<u8>>) {
        self.ticks += 1;
        self.waiting.retain(|_, forwarded| forwarded.tick + FORWARD_TIMEOUT_TICKS > self.ticks);

        for (key, log) in self.logs.iter().filter(|(key, _)| self.owner(key) == self.id) {
            for peer in self.nodes.iter().filter(|peer| **peer != self.id) {
                let from = self.copied.get(&(peer.clone(), key.clone())).copied().unwrap_or(0);
                if from < log.len() {
                    let body = json!({"type": "copy", "key": key, "from": from, "entries": log[from..], "msg_id": 0});
                    out.push(self.line(&peer.as_str().into(), &body));
                }
            }
        }
    }

    /// The highest offset of a key that any node was asked to commit.
    fn committed(&self, key: &str) -> Option<i64> {
        let logs = self.logs.iter().filter(|(name, _)| name.starts_with(COMMITS));
        logs.flat_map(|(_, log)| log).filter_map(|(_, offsets)| offsets[key].as_i64()).max()
    }

    fn owner(&self, key: &str) -> String {
        if let Some(node) = key.strip_prefix(COMMITS) {
            return node.to_owned();
        }
        let number = key.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        self.nodes.get(number % self.nodes.len().max(1)).cloned().unwrap_or_default()
    }

    /// Appends a message, and returns its offset.
    fn append_to(&mut self, key: &str, message: &Value) -> i64 {
        self.sends += 1;
        let is_wrong = self.sends.is_multiple_of(DEFECT_PERIOD);

        let log = self.logs.entry(key.to_owned()).or_default();
        let last = log.last().map(|(offset, _)| *offset);
        // Correct offsets are even, which leaves the odd ones to the defects.
        let offset = last.map_or(0, |last| last + 2);
        match self.defect {
            Defect::StoresTwice if is_wrong => log.extend([(offset, message.clone()), (offset + 1, message.clone())]),
            Defect::ReusesAnOffset if is_wrong && last.is_some() => return offset - 2,
            // Its offset stays empty.
            Defect::ForgetsAMessage if is_wrong => log.push((offset, Value::Null)),
            Defect::GivesLowerOffsets if is_wrong && last.is_some() => {
                log.insert(log.len() - 1, (offset - 3, message.clone()));
                return offset - 3;
            }
            _ => log.push((offset, message.clone())),
        }
        offset
    }

    fn answer_for_offset(&self, offset: i64) -> Value {
        if self.defect == Defect::RefusesAndStores && offset % DEFECT_PERIOD as i64 == 4 {
            return json!({"type": "error", "code": 11, "text": "busy"});
        }
        json!({"type": "send_ok", "offset": offset})
    }

    fn read(&self, key: &str, from: i64) -> Entries {
        let from = match self.defect {
            Defect::SkipsTheNext if from > 0 => from + 2,
            Defect::RepeatsTheLast if from > 0 => from - 1,
            _ => from,
        };
        let log = self.logs.get(key).into_iter().flatten();
        let mut list: Entries =
            log.filter(|(offset, message)| *offset >= from && !message.is_null()).cloned().collect();

        match self.defect {
            Defect::LeavesOutAMessage if list.len() > 2 => drop(list.remove(1)),
            Defect::ListsBackwards => list.reverse(),
            Defect::InventsAMessage if self.polls.is_multiple_of(DEFECT_PERIOD) => {
                if let Some(&(last, _)) = list.last() {
                    list.push((last + 1, json!(1_000_000 + self.polls)));
                }
            }
            _ => {}
        }
        list
    }

    fn line(&self, to: &Value, body: &Value) -> Vec<u8> {
        json!({"src": self.id, "dest": to, "body": body}).to_string().into_bytes()
    }
}
