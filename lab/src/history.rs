//! The client history: one record per operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;

use crate::settings::Micros;

/// A JSON integer or string. `1` and `"1"` are different values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub(crate) enum Scalar {
    /// An integer.
    Int(i64),
    /// A string.
    Text(String),
}

/// A read or a write in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Micro {
    /// `["r", key, value]`. The value is `None` before the read runs, and if the key has no value.
    Read(u64, Option<i64>),
    /// `["w", key, value]`. The lab writes each value once per key.
    Write(u64, i64),
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "f", content = "value", rename_all = "kebab-case")]
pub(crate) enum Call {
    /// `echo`
    Echo(String),
    /// `generate`
    Generate,
    /// `broadcast` of a value, or `add` of an element. The lab adds each value once.
    Add(i64),
    /// `set_remove` of a value that was added, or is being added.
    Remove(i64),
    /// `add` to a counter.
    Increment(i64),
    /// `read` of the set or the counter.
    Read,
    /// `write`; the lab writes each value once.
    Write {
        /// Number of the key; on the wire `k<number>`.
        key: u64,
        /// The written value.
        value: i64,
    },
    /// `kv_read`
    KvRead(u64),
    /// `kv_delete`
    Delete(u64),
    /// `txn`
    Txn(Vec<Micro>),
    /// `send` to a log; the lab sends each value once per key.
    Send {
        /// Number of the key, on the wire a string.
        key: u64,
        /// The sent value.
        value: i64,
    },
    /// `poll`: keys, and the offset from which each is read.
    Poll(Vec<(u64, i64)>),
    /// `commit_offsets`: keys, and the offset read in each. It counts as part of the preceding poll.
    Commit(Vec<(u64, i64)>),
    /// `list_committed_offsets`
    Committed(Vec<u64>),
}

impl Call {
    /// Whether the call is part of the preceding operation and is not counted separately.
    #[must_use]
    pub(crate) const fn is_part(&self) -> bool {
        matches!(self, Self::Commit(_))
    }
}

/// A node's reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Answer {
    /// An acknowledgement without a result: `broadcast_ok`, `add_ok`.
    Done,
    /// `echo_ok`
    Echo(String),
    /// `generate_ok`
    Id(Scalar),
    /// The set as the node listed it, with order and repetitions.
    Elements(Elements),
    /// The counter.
    Total(i64),
    /// `write_ok` or `kv_delete_ok`, with its timestamp in microseconds.
    Stamp(u64),
    /// `kv_read_ok`, with the value and its timestamp.
    Value(i64, u64),
    /// `kv_read` of a key that has no value at this node: error 20.
    Missing,
    /// `txn_ok`, reads filled in.
    Txn(Vec<Micro>),
    /// `send_ok`
    Offset(i64),
    /// `poll_ok`: for each key offsets and messages.
    Messages(Vec<(u64, Vec<(i64, i64)>)>),
    /// `list_committed_offsets_ok`
    Offsets(Vec<(u64, i64)>),
}

/// The values of a set, as a node listed them. Successive reads repeat the same values, so lists with a common prefix
/// share memory. A run's memory therefore grows with the number of values, not with values times reads.
#[derive(Clone)]
pub(crate) struct Elements {
    list: Arc<Mutex<Vec<i64>>>,
    len: usize,
}

impl Elements {
    /// The number of values.
    #[must_use]
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Calls `visit` with the values. `visit` must not call this method on a list that shares memory with this one.
    pub(crate) fn with<R>(&self, visit: impl FnOnce(&[i64]) -> R) -> R {
        visit(&self.list.lock().unwrap_or_else(PoisonError::into_inner)[..self.len])
    }

    /// Copies the values into a vector.
    #[must_use]
    pub(crate) fn to_vec(&self) -> Vec<i64> {
        self.with(<[i64]>::to_vec)
    }

    /// Whether the lists share memory, which implies that the shorter is a prefix of the longer.
    #[must_use]
    pub(crate) fn shares_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.list, &other.list)
    }

    /// Returns the same values, sharing memory with `before` if one list is a prefix of the other.
    #[must_use]
    pub(crate) fn after(self, before: &Self) -> Self {
        let values = self.to_vec();
        let mut list = before.list.lock().unwrap_or_else(PoisonError::into_inner);
        let common = list.len().min(values.len());
        if list[..common] != values[..common] {
            return self;
        }

        list.extend(&values[common..]);
        Self { list: Arc::clone(&before.list), len: self.len }
    }
}

impl From<Vec<i64>> for Elements {
    fn from(values: Vec<i64>) -> Self {
        Self { len: values.len(), list: Arc::new(Mutex::new(values)) }
    }
}

impl PartialEq for Elements {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && (self.shares_with(other) || self.to_vec() == other.to_vec())
    }
}

impl Eq for Elements {}

impl std::fmt::Debug for Elements {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.with(|values| values.fmt(f))
    }
}

impl Serialize for Elements {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.with(|values| values.serialize(serializer))
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(crate) enum Outcome {
    /// The operation was acknowledged.
    Ok {
        /// The reply.
        answer: Answer,
    },
    /// The operation definitely did not take effect.
    Fail {
        /// Error code; -1 when the process was known to be down and nothing was sent.
        code: i64,
        /// The error text.
        text: String,
    },
    /// The client cannot tell whether the operation took effect: it timed out, or got a malformed reply, an indefinite
    /// error or an error that the client does not handle.
    Info {
        /// Why the outcome is unknown.
        why: Doubt,
    },
}

/// Why the outcome of an operation is unknown. In JSON, it is its description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The operation has not completed.
    InFlight,
    /// Maelstrom's client accepts the reply, but the lab cannot judge it unless it meets this requirement.
    LabRequires(&'static str),
    /// The reply was an error, and Maelstrom's client of this workload crashes on any. If the error `is_definite`, the
    /// lab still requires that the operation had no effect.
    ClientCrashed { code: i64, text: String, is_definite: bool },
    /// A timeout, a malformed reply or an indefinite error, described for the user.
    Other(String),
}

impl From<&str> for Doubt {
    fn from(description: &str) -> Self {
        Self::Other(description.to_owned())
    }
}

impl std::fmt::Display for Doubt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::InFlight => f.write_str("still in flight when the run ended"),
            Self::LabRequires(requirement) => write!(f, "only the lab requires {requirement}"),
            Self::ClientCrashed { code, text, .. } => write!(f, "error {code}: {text}"),
            Self::Other(description) => f.write_str(description),
        }
    }
}

impl Serialize for Doubt {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The phase of the run in which an operation was invoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Phase {
    /// The phase of load and faults.
    Main,
    /// Each client's final read, after the heal and the recovery time. Statistics count it as an operation.
    Final,
    /// The lab's final inspection of every node and key. Statistics exclude it.
    Inspection,
}

/// One operation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Op {
    /// The index in the history, in order of invocation.
    pub index: usize,
    /// The client, from 0. After a timeout, a client continues under a new id.
    pub client: usize,
    /// The node that received the request.
    pub node: usize,
    /// The phase of the run.
    pub phase: Phase,
    /// The request.
    #[serde(flatten)]
    pub call: Call,
    /// The time of invocation.
    pub invoked_us: Micros,
    /// The time of the reply or the timeout.
    pub completed_us: Micros,
    /// The outcome.
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Op {
    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(self.outcome, Outcome::Info { why: Doubt::InFlight })
    }

    pub(crate) fn timed_out(&self, timeout_us: Micros) -> bool {
        self.answer().is_none() && self.completed_us >= self.invoked_us + timeout_us
    }

    /// The reply, if the operation was acknowledged.
    #[must_use]
    pub(crate) fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok { answer } => Some(answer),
            Outcome::Fail { .. } | Outcome::Info { .. } => None,
        }
    }

    /// The code and the text of a definite error, whether or not the client has survived it.
    pub(crate) fn rejection(&self) -> Option<(i64, &str)> {
        match &self.outcome {
            Outcome::Fail { code, text }
            | Outcome::Info { why: Doubt::ClientCrashed { code, text, is_definite: true } } => Some((*code, text)),
            Outcome::Ok { .. } | Outcome::Info { .. } => None,
        }
    }

    /// Whether the operation may have taken effect, because no definite error has rejected it.
    #[must_use]
    pub(crate) fn may_have_happened(&self) -> bool {
        self.rejection().is_none()
    }
}

/// All operations of a run, in order of invocation; `ops[i].index == i`.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct History {
    /// The operations.
    pub ops: Vec<Op>,
}

impl History {
    /// The operations that statistics include: those of the main phase and the final reads.
    pub(crate) fn counted(&self) -> impl Iterator<Item = &Op> {
        self.ops.iter().filter(|op| op.phase != Phase::Inspection)
    }

    /// The first final read of each node that answered none, in order of the nodes. The lab's inspection counts too.
    pub(crate) fn unanswered_final_reads(&self, is_read: impl Fn(&Call) -> bool) -> Vec<&Op> {
        let mut first_reads = BTreeMap::new();
        let mut answering = BTreeSet::new();
        for read in self.ops.iter().filter(|op| op.phase != Phase::Main && is_read(&op.call)) {
            first_reads.entry(read.node).or_insert(read);
            if read.answer().is_some() {
                answering.insert(read.node);
            }
        }
        first_reads.into_values().filter(|read| !answering.contains(&read.node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_with_a_common_prefix_share_memory() {
        let first = Elements::from(vec![5, 1]);
        let longer = Elements::from(vec![5, 1, 7]).after(&first);
        let shorter = Elements::from(vec![5]).after(&longer);
        let other = Elements::from(vec![1, 5]).after(&longer);
        assert!(longer.shares_with(&first) && shorter.shares_with(&first) && !other.shares_with(&first));
        let lists = [&first, &longer, &shorter, &other].map(Elements::to_vec);
        assert_eq!(lists, [vec![5, 1], vec![5, 1, 7], vec![5], vec![1, 5]]);
        assert_eq!(longer, Elements::from(vec![5, 1, 7]));
        assert_ne!(first, longer);
        assert_eq!(serde_json::to_string(&first).unwrap_or_default(), "[5,1]");
    }
}
