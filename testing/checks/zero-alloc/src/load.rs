//! The node's load: a client that sends every kind of request, and two peers.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::wire::gossip::{Inbound, ProbeKind};
use rumormill_core::wire::{Kind, Message};
use rumormill_core::{Change, Config, Instant, Node, Now, Operation, Options, Protocol, Transmit, Value};

/// The number of values, keys and deltas in use before counting starts.
const KNOWN_VALUES: u64 = 1_000;
const KEYS: u64 = 500;
/// One in this many requests has a new value, which keeps the list of all values shorter than an output block.
const NEW_VALUE: u64 = 100;

/// All clients.
#[derive(Default)]
pub struct Client {
    /// The number of requests sent.
    pub requests: u64,
    pub has_keyspace: bool,
    random: u64,
    new_values: u64,
    errors: u64,
    body: String,
}

impl Client {
    pub fn new(has_keyspace: bool) -> Self {
        Self { has_keyspace, ..Self::default() }
    }

    /// Adds a request to the batch.
    pub fn request(&mut self, batch: &mut Vec<u8>) {
        self.requests += 1;
        let rare = self.requests.is_multiple_of(1_000);
        let mut body = std::mem::take(&mut self.body);
        body.clear();
        let (value, key, delta) = (self.below(KNOWN_VALUES), self.below(KEYS), self.below(200) as i64 - 100);
        let done = if rare {
            self.rare(&mut body)
        } else if self.requests.is_multiple_of(NEW_VALUE) {
            self.new_values += 1;
            let (value, text) = (KNOWN_VALUES + self.new_values, self.new_values.is_multiple_of(10));
            if text {
                write!(body, r#""type":"broadcast","message":"\u00fcber {value}""#)
            } else {
                write!(body, r#""type":"broadcast","message":{value}"#)
            }
        } else if self.has_keyspace && self.requests % 20 == 1 {
            self.short_lived(&mut body)
        } else {
            match self.below(17) {
                0..4 => write!(body, r#""type":"broadcast","message":{value}"#),
                4..7 => write!(body, r#""type":"add","delta":{delta}"#),
                7 | 8 => write!(body, r#""type":"write","key":{key},"value":"\u00fcber {value}""#),
                9 => write!(body, r#""type":"write","key":"key {key}","value":{value}"#),
                10 | 11 => write!(body, r#""type":"kv_read","key":{key}"#),
                12 => write!(body, r#""type":"kv_read","key":"key {key}""#),
                13 => write!(body, r#""type":"echo","echo":{{"of": [{value}, "{key}", null]}}"#),
                14 => write!(body, r#""type":"bench_write","key":{key},"value":{value}"#),
                15 => write!(body, r#""type":"kv_delete","key":"key {key}""#),
                _ => write!(body, r#""type":"txn","txn":[["r",{key},null],["w","key {key}",{value}]]"#),
            }
        };
        done.expect("writing to a String cannot fail");
        self.ask(batch, &body);
        self.body = body;
        // Lines that get no reply: those of other implementations, replies, and lines from no sender or from
        // non-members.
        let foreign = match self.requests % 50 {
            1 => format!(r#"{{"src":"n2","dest":"n1","body":{{"type":"gossip","value":{value}}}}}"#),
            2 => format!(
                r#"{{"src":"n3","dest":"n1","body":{{"type":"replicate","p_counters":{{"n2":7}},"n_counters":{{"n3@9":{}}}}}}}"#,
                1 + key / 100
            ),
            3 => r#"{"src":"c2","dest":"n1","body":{"type":"read_ok","in_reply_to":1}}"#.into(),
            4 => "{\"src\":\"c3\" no JSON".into(),
            5 => r#"{"src":"x1","dest":"n1","body":{"type":"gossip","value":1}}"#.into(),
            _ => return,
        };
        writeln!(batch, "{foreign}").expect("writing to a Vec cannot fail");
    }

    /// Writes a request for short-lived keys, named counters or named sets. No short-lived key is used twice.
    fn short_lived(&mut self, body: &mut String) -> std::fmt::Result {
        let (round, name) = (self.requests / 200, self.below(8));
        match self.requests / 20 % 10 {
            0 => write!(body, r#""type":"kv_write","key":"expiring {round}","value":1,"ttl":1"#),
            1 => write!(body, r#""type":"kv_write","key":"renewed {name}","value":{round},"ttl":1"#),
            2 => write!(body, r#""type":"write","key":"deleted {round}","value":1"#),
            3 => write!(body, r#""type":"kv_delete","key":"deleted {round}""#),
            4 | 5 => write!(body, r#""type":"counter_add","counter":"hits {name}","delta":1"#),
            6 => write!(body, r#""type":"counter_read","counter":"hits {name}""#),
            7 => write!(body, r#""type":"counter_delete","counter":"hits {name}""#),
            8 => write!(body, r#""type":"set_add","set":"online","element":"user {name}""#),
            _ => write!(body, r#""type":"set_remove","set":"online","element":"user {name}""#),
        }
    }

    fn rare(&mut self, body: &mut String) -> std::fmt::Result {
        let new = KNOWN_VALUES + self.new_values;
        match self.requests / 1_000 % 18 {
            0..4 => write!(body, r#""type":"read""#),
            4 => write!(body, r#""type":"topology","topology":{{"n1":["n2","n3"],"n2":["n1"]}}"#),
            5 => write!(body, r#""type":"generate""#),
            6 => write!(body, r#""type":"configure","gossip_interval_ms":1,"fanout":2"#),
            7 => write!(body, r#""type":"gossip_stats""#),
            8 => write!(body, r#""type":"gossip_status""#),
            9 => write!(body, r#""type":"gossip_round""#),
            10 => write!(body, r#""type":"gossip_sync","messages":[1,2,{new}]"#),
            11 => write!(body, r#""type":"digest""#),
            12 => write!(body, r#""type":"digest_sync","remote_digest":"another","remote_messages":[3,{new}]"#),
            13 => {
                let ts = self.requests;
                write!(
                    body,
                    r#""type":"kv_merge","entries":{{"1":{{"value":1,"ts":{ts}.5}},"m":{{"value":"v","ts":1}}}}"#
                )
            }
            14 => write!(body, r#""type":"bench_report""#),
            15 => write!(body, r#""type":"bench_stats""#),
            16 => {
                self.errors += 1;
                write!(body, r#""type":"add","delta":"one""#)
            }
            _ => {
                self.errors += 1;
                write!(body, r#""type":"no such request","value":[1,2,3]"#)
            }
        }
    }

    /// Adds a request with this body to the batch.
    pub fn ask(&mut self, batch: &mut Vec<u8>, body: &str) {
        let id = self.requests;
        writeln!(batch, r#"{{"src":"c{}","dest":"n1","body":{{"msg_id":{id},{body}}}}}"#, id % 7)
            .expect("writing to a Vec cannot fail");
    }

    /// Checks a reply.
    pub fn reply(&mut self, line: &str) {
        // A key may be read before it is written.
        if line.contains(r#""type": "error""#) && !line.contains(r#""code": 20"#) {
            self.errors = self.errors.checked_sub(1).unwrap_or_else(|| panic!("{line}"));
        }
    }

    /// Checks that all changes have arrived at the peers.
    pub fn check(&self, peers: &Peers) {
        assert_eq!(self.errors, 0, "an invalid request got no error");
        for node in &peers.nodes {
            let set = &node.member().expect("the node has joined").store().set;
            let values = 1 + KNOWN_VALUES..=KNOWN_VALUES + self.new_values;
            let lost = values.filter(|value| {
                let text = format!("über {value}");
                !set.contains(Value::Int(*value as i64)) && !set.contains(Value::Text(&text))
            });
            assert_eq!(lost.count(), 0, "values that did not arrive");
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        rumormill_core::id::mix(self.random) % bound
    }
}

/// The nodes `n2` and `n3`.
pub struct Peers {
    /// The number of lines received from the node.
    pub received: u64,
    /// The number of lines sent to the node.
    pub sent: u64,
    /// The number of check-in requests received from the node.
    pub check_ins: u64,
    has_keyspace: bool,
    nodes: [Node<Heap>; 2],
    /// The peers' clock, which runs faster than the node's: two milliseconds per batch.
    now_ms: u64,
    changes: u64,
    silent: bool,
}

const IDS: [&str; 3] = ["n1", "n2", "n3"];

impl Peers {
    pub fn new(has_keyspace: bool) -> Self {
        let limits = Limits { values: 1 << 16, keys: 8_192, dense_values: 1 << 16, ..Heap::LIMITS };
        let mut nodes = [5, 6].map(|incarnation| {
            let config = Config { incarnation, gossip_interval_ms: Some(1), seed: incarnation, ..Config::default() };
            let mut options = Options::new(config);
            options.limits = Some(limits);
            options.protocol = if has_keyspace { Protocol::Keyspace } else { Protocol::PlainMap };
            Node::with_options(options).expect("the options are valid")
        });
        for (me, node) in IDS[1..].iter().zip(&mut nodes) {
            node.join(me, IDS, now(0)).expect("a cluster");
        }
        Self { received: 0, sent: 0, check_ins: 0, has_keyspace, nodes, now_ms: 0, changes: 0, silent: false }
    }

    /// Stops the peers from making changes.
    pub fn stop_writing(&mut self) {
        self.silent = true;
    }

    /// Returns the number of keys that have expired at `n2`.
    pub fn expired(&self) -> u64 {
        self.nodes[0].member().expect("the node has joined").deletion_stats().expired
    }

    pub fn are_settled(&self) -> bool {
        self.nodes.iter().all(Node::is_settled)
    }

    /// Adds the peers' lines for the node to the batch.
    pub fn send(&mut self, batch: &mut Vec<u8>) {
        if self.now_ms == 0 {
            let ids = r#"["n1","n2","n3"]"#;
            let body = format!(r#""type":"init","node_id":"n1","node_ids":{ids}"#);
            // The reply counts as a line to a peer.
            writeln!(batch, r#"{{"src":"n2","dest":"n1","body":{{"msg_id":0,{body}}}}}"#)
                .expect("writing to a Vec cannot fail");
        }
        self.now_ms += 2;
        let now = now(self.now_ms);
        if !self.silent {
            self.changes += 1;
            let (at, number) = ((self.changes % 2) as usize, self.changes as i64);
            let change = match number % 3 {
                0 => Change::Broadcast(Value::Int(50_000 + number % 10_000)),
                1 => Change::Add(number % 100 - 50),
                _ => Change::Write { key: Value::Int(number % 100), value: Value::Text("of a peer") },
            };
            let member = self.nodes[at].member_mut().expect("the node has joined");
            member.update(now, change).expect("the node has capacity");
            if member.protocol() == Protocol::Keyspace {
                let operation = match number % 3 {
                    0 => Operation::CounterAdd { name: "hits 0", delta: 1 },
                    _ => Operation::Put { key: Value::Int(-number), value: Value::Int(1), ttl_ms: Some(100) },
                };
                member.execute(now, operation).expect("the store has capacity");
            }
        }
        self.nodes.iter_mut().for_each(|node| node.handle_timeout(now));
        let mut line = Vec::new();
        while let Some(to) = self.poll(now, &mut line) {
            match to {
                0 => {
                    self.sent += 1;
                    batch.extend_from_slice(&line);
                }
                to => self.nodes[to - 1].handle_line(now, line.trim_ascii_end()).expect("a line of a peer"),
            }
            line.clear();
        }
    }

    /// Polls one message. Returns its receiver.
    fn poll(&mut self, now: Now, line: &mut Vec<u8>) -> Option<usize> {
        self.nodes.iter_mut().find_map(|node| {
            match node.poll_transmit(now, line).expect("writing to a Vec cannot fail")? {
                Transmit::Gossip(to) => Some(to.at()),
                Transmit::Reply => panic!("a peer replied without a request"),
            }
        })
    }

    /// Delivers a line from the node if it is addressed to a peer. Returns whether it was.
    pub fn receive(&mut self, line: &str) -> bool {
        let Some(at) = IDS[1..].iter().position(|id| line.starts_with(&format!(r#"{{"src": "n1", "dest": "{id}""#)))
        else {
            return false;
        };
        self.received += 1;
        self.check_ins += u64::from(self.has_keyspace && is_check_in(line));
        let handled = self.nodes[at].handle_line(now(self.now_ms), line.trim_ascii_end().as_bytes());
        handled.expect("a line of a peer");
        true
    }
}

fn is_check_in(line: &str) -> bool {
    let mut message = Message::new();
    message.decode(line.trim_ascii_end().as_bytes()).expect("the node writes JSON");
    let Inbound::Ours(gossip) = Inbound::decode(Kind::Gossip, &message) else { return false };
    gossip.header.level.and_then(|level| level.probe).is_some_and(|probe| probe.kind == ProbeKind::CheckIn)
}

fn now(ms: u64) -> Now {
    let at = Instant::from_millis(ms);
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { at, wall_us: Some(wall.as_micros() as u64) }
}
