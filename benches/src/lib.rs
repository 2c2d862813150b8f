//! Shared inputs of the benchmarks: lines as Maelstrom and peers send them.
//!
//! Each kind has many lines with different numbers and clients, because the branch predictor would learn a single line.

/// The number of integers in a gossip line.
pub const GOSSIP_VALUES: usize = 100;

/// The kinds of line that are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `broadcast` of an integer, 87 bytes.
    Broadcast,
    /// `read` of the set.
    Read,
    /// `add` to the counter.
    Add,
    /// `write` of an integer under one of [`KEYS`] keys.
    Write,
    /// `kv_read` of one of these keys.
    KvRead,
    /// `gossip` of [`GOSSIP_VALUES`] integers from the peer `n2`.
    Gossip,
}

/// The number of keys that are written and read.
pub const KEYS: usize = 100;

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 6] = [Self::Broadcast, Self::Read, Self::Add, Self::Write, Self::KvRead, Self::Gossip];

    /// The name used in benchmark ids.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Broadcast => "broadcast",
            Self::Read => "read",
            Self::Add => "add",
            Self::Write => "write",
            Self::KvRead => "kv_read",
            Self::Gossip => "gossip_100",
        }
    }

    /// Returns the `n`-th line, without its newline. No set value occurs in two lines. The dots of the gossip lines are
    /// consecutive from line 0. The first 900 lines of a kind have the same length.
    #[must_use]
    pub fn line(self, n: usize) -> Vec<u8> {
        let id = 100 + n % 900;
        let msg_id = 10 + n % 90;
        let client = 1 + n % 9;

        let body = match self {
            Self::Broadcast => format!(r#""type":"broadcast","message":{}"#, 100 + n),
            Self::Read => r#""type":"read""#.to_owned(),
            Self::Add => format!(r#""type":"add","delta":{}"#, 1 + n % 9),
            Self::Write => format!(r#""type":"write","key":"k{:02}","value":{}"#, n % KEYS, 10_000 + n),
            Self::KvRead => format!(r#""type":"kv_read","key":"k{:02}""#, n % KEYS),
            Self::Gossip => return gossip(n),
        };
        format!(r#"{{"id":{id},"src":"c{client}","dest":"n1","body":{{{body},"msg_id":{msg_id}}}}}"#).into_bytes()
    }

    /// The first `count` lines.
    #[must_use]
    pub fn lines(self, count: usize) -> Vec<Vec<u8>> {
        (0..count).map(|n| self.line(n)).collect()
    }
}

fn gossip(n: usize) -> Vec<u8> {
    let from = n * GOSSIP_VALUES;
    let values: Vec<String> = (from..from + GOSSIP_VALUES).map(|value| (100_000 + value).to_string()).collect();
    let values = values.join(",");
    let id = 10_000 + n;
    let body = format!(r#""type":"gossip","inc":7,"data":[["n2@7",{from},{values}]],"msg_id":{id}"#);
    format!(r#"{{"src":"n2","dest":"n1","body":{{{body}}}}}"#).into_bytes()
}

/// Returns the `init` line for `n1` in a cluster of `nodes` nodes.
#[must_use]
pub fn init(nodes: usize) -> Vec<u8> {
    let ids: Vec<String> = (1..=nodes).map(|node| format!("\"n{node}\"")).collect();
    let body = format!(r#""type":"init","msg_id":1,"node_id":"n1","node_ids":[{}]"#, ids.join(","));
    format!(r#"{{"id":0,"src":"c0","dest":"n1","body":{{{body}}}}}"#).into_bytes()
}

// Only the benchmarks use these, and a development dependency cannot be optional.
#[cfg(feature = "measure")]
use {criterion as _, rumormill_core as _};
