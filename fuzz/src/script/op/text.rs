//! Serializes the messages of `op.rs` as JSON.

use std::fmt::Write;

use super::{Chunk, Epoch, Foreign, Gossip, Item, Number, ODD, Op, PLAIN, Request, Row, Scalar, Stamp, Sum};

// These thresholds split a fuzzer byte into a common case and a rarer one.
/// Below this, a request comes from a client.
const FIRST_NODE_SRC: u8 = 200;
/// Below this, `init` has the receiver's id.
const FIRST_ARBITRARY_ID: u8 = 128;
/// Below this, gossip has the incarnation with which the nodes started.
const FIRST_SMALL_INCARNATION: u8 = 192;

/// The facts about the nodes that the text of a message depends on.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The receiver: 0 or 1, counted from the first member.
    pub to: usize,
    /// The member ids, and one non-member id.
    pub ids: Vec<String>,
    /// The incarnation with which the nodes started.
    pub incarnation: u64,
    /// The receiver's digest: vector and state.
    pub sum: (u64, u64),
    /// The hash of the receiver's view, or 0 before it has joined a cluster.
    pub view: u64,
    /// Wall time at the start of the script, in microseconds.
    pub start_us: u64,
}

impl Op<'_> {
    /// Returns the JSON line. [`Op::Update`] has none.
    pub fn line(&self, facts: &Facts) -> String {
        let dest = node(facts.to, facts);
        let peer_line = |from: u8, body: String| {
            let src = node(usize::from(from), facts);
            format!(r#"{{"src":{src},"dest":{dest},"body":{{{body}}}}}"#)
        };

        match self {
            Op::Request { src, msg_id, id, spaced, request } => {
                let src =
                    if *src < FIRST_NODE_SRC { format!("\"c{}\"", src % 4) } else { node(usize::from(*src), facts) };
                let id = if *id { format!("\"id\":{msg_id},") } else { String::new() };
                let body = request.body(facts);
                let line = format!(r#"{{{id}"src":{src},"dest":{dest},"body":{{{body},"msg_id":{msg_id}}}}}"#);
                if *spaced { line.replace("\":", "\": ").replace(",\"", ", \"") } else { line }
            }
            Op::Gossip { from, gossip } => peer_line(*from, gossip.body(facts)),
            Op::Foreign { from, foreign } => peer_line(*from, foreign.body(facts)),
            Op::Update(_) => String::new(),
        }
    }
}

/// Returns a quoted member id or non-member id.
fn node(number: usize, facts: &Facts) -> String {
    quoted(&facts.ids[number % facts.ids.len()])
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(",")
}

impl Scalar<'_> {
    fn text(&self) -> String {
        match self {
            Scalar::Small(int) => int.to_string(),
            Scalar::Int(int) => int.to_string(),
            Scalar::Text(text) => quoted(text),
            Scalar::Escaped(text) => {
                let mut escaped = String::from("\"");
                for unit in text.encode_utf16() {
                    let _ = write!(escaped, "\\u{unit:04x}");
                }
                escaped + "\""
            }
            Scalar::Big(int) => int.to_string(),
            Scalar::Odd(which) => ODD[usize::from(*which) % ODD.len()].into(),
        }
    }
}

impl Stamp {
    fn micros(&self, facts: &Facts) -> u64 {
        match *self {
            Self::Near(us) => facts.start_us + u64::from(us),
            Self::Any(us) => us,
            Self::Whole(seconds) => u64::from(seconds) * 1_000_000,
        }
    }

    fn seconds(&self, facts: &Facts) -> String {
        let us = self.micros(facts);
        match self {
            Self::Whole(seconds) => seconds.to_string(),
            Self::Near(_) | Self::Any(_) => format!("{}.{:06}", us / 1_000_000, us % 1_000_000),
        }
    }
}

impl Request<'_> {
    fn body(&self, facts: &Facts) -> String {
        let named = |name: &str, fields: &[(&str, String)]| {
            let mut body = format!("\"type\":\"{name}\"");
            for (key, value) in fields {
                let _ = write!(body, ",\"{key}\":{value}");
            }
            body
        };
        let scalars = |items: &[Scalar<'_>]| format!("[{}]", list(items, Scalar::text));

        match self {
            Self::Broadcast(value) => named("broadcast", &[("message", value.text())]),
            Self::Read => named("read", &[]),
            Self::Element(value) => named("add", &[("element", value.text())]),
            Self::Delta(value) => named("add", &[("delta", value.text())]),
            Self::Both(element, delta) => named("add", &[("element", element.text()), ("delta", delta.text())]),
            Self::Write(key, value) => named("write", &[("key", key.text()), ("value", value.text())]),
            Self::BenchWrite(key, value) => named("bench_write", &[("key", key.text()), ("value", value.text())]),
            Self::KvRead(key) => named("kv_read", &[("key", key.text())]),
            Self::KvMerge(entries) => {
                let entries = list(entries, |(key, value, stamp)| {
                    format!("{}:{{\"value\":{},\"ts\":{}}}", quoted(key), value.text(), stamp.seconds(facts))
                });
                named("kv_merge", &[("entries", format!("{{{entries}}}"))])
            }
            Self::Txn(ops) => {
                let ops = list(ops, |(write, key, value)| match write {
                    true => format!("[\"w\",{},{}]", key.text(), value.text()),
                    false => format!("[\"r\",{},null]", key.text()),
                });
                named("txn", &[("txn", format!("[{ops}]"))])
            }
            Self::Echo(values) => match &values[..] {
                [value] => named("echo", &[("echo", value.text())]),
                values => named("echo", &[("echo", scalars(values))]),
            },
            Self::Plain(which) => named(PLAIN[usize::from(*which) % PLAIN.len()], &[]),
            Self::Configure(fanout, interval) => {
                let fields = [("fanout", fanout), ("gossip_interval_ms", interval)];
                let fields = fields.map(|(name, field)| Some((name, field.as_ref()?.text())));
                named("configure", &fields.into_iter().flatten().collect::<Vec<_>>())
            }
            Self::GossipSync(values) => named("gossip_sync", &[("messages", scalars(values))]),
            Self::DigestSync(digest, values) => {
                let values = values.as_ref().map_or("null".into(), |values| scalars(values));
                named("digest_sync", &[("remote_digest", quoted(digest)), ("remote_messages", values)])
            }
            Self::Init(me, ids) => {
                let all: Vec<u8> = (0..facts.ids.len() as u8 - 1).collect();
                let ids = if ids.is_empty() { &all } else { ids };
                let ids = list(ids, |id| node(usize::from(*id), facts));
                let me = if *me < FIRST_ARBITRARY_ID { facts.to } else { usize::from(*me) };
                named("init", &[("node_id", node(me, facts)), ("node_ids", format!("[{ids}]"))])
            }
            Self::Topology(nodes) => {
                let nodes = list(nodes, |(node, neighbours)| format!("{}:{}", quoted(node), scalars(neighbours)));
                named("topology", &[("topology", format!("{{{nodes}}}"))])
            }
            Self::Unknown(name) => format!("\"type\":{}", quoted(name)),
        }
    }
}

/// Returns the value of `agree`. The view is the receiver's, or a different one if the highest bit is set. The
/// remaining bits select the members: 0 means all, 1 only the sender, and anything else is a bitmap.
fn agree(agree: u32, facts: &Facts) -> String {
    let view = facts.view ^ u64::from(agree >> 31);
    // A hexadecimal digit covers four members. One of the ids is not a member.
    let digits = (facts.ids.len() - 1).div_ceil(4);
    match agree & !(1 << 31) {
        0 => format!("{view:016x}:all"),
        1 => format!("{view:016x}"),
        members => format!("{view:016x}:{members:0digits$x}"),
    }
}

impl Epoch {
    fn number(self, facts: &Facts) -> u64 {
        match self {
            Self::Present => facts.incarnation,
            Self::Zero => 0,
            Self::Other(epoch) => epoch.into(),
            Self::Any(epoch) => epoch,
        }
    }
}

impl Row {
    fn name(self, facts: &Facts) -> String {
        let node = node(usize::from(self.node), facts);
        let epoch = self.epoch.number(facts);
        // The epoch goes before the closing quote: `"n1@7"`.
        if epoch == 0 { node } else { format!("{}@{epoch}\"", &node[..node.len() - 1]) }
    }
}

impl Item<'_> {
    fn text(&self, facts: &Facts) -> String {
        let sign = |negative: bool| if negative { "n" } else { "p" };
        match self {
            Self::Value(value) => value.text(),
            Self::Skip(count) => format!("[{}]", count.get()),
            Self::Write(key, value, stamp) => {
                format!("[\"w\",{},{},{}]", key.text(), value.text(), stamp.micros(facts))
            }
            Self::Cell(negative, number) => format!("[\"{}\",{}]", sign(*negative), number.get()),
            Self::CellOf(negative, row, number) => {
                format!("[\"{}\",{},{}]", sign(*negative), row.name(facts), number.get())
            }
            Self::Unknown(tag, args) => {
                let tag = char::from(tag % 26 + b'a');
                format!("[\"{tag}\"{}]", args.iter().map(|arg| format!(",{}", arg.text())).collect::<String>())
            }
        }
    }
}

fn vector(rows: &[(Row, Number)], facts: &Facts) -> String {
    format!("{{{}}}", list(rows, |(row, number)| format!("{}:{}", row.name(facts), number.get())))
}

impl Gossip<'_> {
    fn body(&self, facts: &Facts) -> String {
        let name = if self.replicate { "replicate" } else { "gossip" };
        let incarnation = if self.incarnation < FIRST_SMALL_INCARNATION {
            facts.incarnation
        } else {
            u64::from(self.incarnation - FIRST_SMALL_INCARNATION)
        };
        let mut body = format!("\"type\":\"{name}\",\"inc\":{incarnation}");

        if let Some(sum) = &self.sum {
            let (vector, state) = match *sum {
                Sum::Same => facts.sum,
                Sum::Diverged(other) => (facts.sum.0, facts.sum.1 ^ u64::from(other)),
                Sum::Any(vector, state) => (vector, state),
            };
            let _ = write!(body, ",\"sum\":\"{vector:016x}{state:016x}\"");
        }
        if let Some(agree) = self.agree {
            let _ = write!(body, ",\"agree\":\"{}\"", self::agree(agree, facts));
        }
        if matches!(self.refuses, 1..=3) {
            let _ = write!(body, ",\"refuses\":{}", self.refuses);
        }

        if !self.lives.is_empty() {
            let lives =
                list(&self.lives, |(at, epoch)| format!("{}:{}", node(usize::from(*at), facts), epoch.number(facts)));
            let _ = write!(body, ",\"lives\":{{{lives}}}");
        }
        if let Some(digest) = &self.digest {
            let _ = write!(body, ",\"digest\":{}", vector(digest, facts));
        }
        if !self.data.is_empty() {
            let chunks = list(&self.data, |Chunk { row, from, items }| {
                let items: String = items.iter().map(|item| format!(",{}", item.text(facts))).collect();
                format!("[{},{}{items}]", row.name(facts), from.get())
            });
            let _ = write!(body, ",\"data\":[{chunks}]");
        }
        if self.want % 4 < 3 {
            let _ = write!(body, ",\"want\":{}", self.want % 4);
        }
        body
    }
}

impl Foreign<'_> {
    fn body(&self, facts: &Facts) -> String {
        match self {
            Self::Value(value) => format!("\"type\":\"gossip\",\"value\":{}", value.text()),
            Self::Vectors(p, n) => format!(
                "\"type\":\"replicate\",\"p_counters\":{},\"n_counters\":{}",
                vector(p, facts),
                vector(n, facts)
            ),
        }
    }
}
