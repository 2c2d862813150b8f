//! The stored form of the scores of a sorted set.

extern crate alloc;

use alloc::format;
use alloc::string::{String, ToString as _};

use crate::id::Value;

/// The score in a stored value. It can be NaN.
pub(super) fn score_in(value: Value<'_>) -> f64 {
    match value {
        Value::Int(int) => int as f64,
        Value::Text(text) => text.parse().unwrap_or(0.0),
    }
}

/// The shortest text that parses as this score.
pub(super) fn encode_score(score: f64) -> String {
    let int = score as i64;
    if int as f64 == score && int.unsigned_abs() < 1 << 53 { int.to_string() } else { format!("{score:?}") }
}
