//! The keys and values in the requests and replies of the experiment `kv`.

use serde_json::{Value, json};

use crate::bench::Sample;

pub(super) const KEYS: usize = 20;

/// A key or a value. A node without `txn` gets strings.
pub(super) fn encode(number: usize, has_txn: bool) -> Value {
    if has_txn { json!(number) } else { json!(number.to_string()) }
}

pub(super) fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// The key of a `bench_write` or a `kv_read`.
pub(super) fn key(operation: &Sample) -> usize {
    number(&operation.probe.fields["key"]).unwrap_or(0) as usize
}

/// The value of a `bench_write`.
pub(super) fn written(write: &Sample) -> Option<u64> {
    number(&write.probe.fields["value"])
}
