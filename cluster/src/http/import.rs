//! `POST /import`: writes keys of all types, counters and elements of sets in bulk, for `ctl import`.
//!
//! A parsed line takes about as much memory as its text: no JSON tree is built, and surplus entries are skipped.

use std::borrow::Cow;
use std::collections::VecDeque;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::typed::{COUNTER_DATABASE, Key};
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::json;
use serde_json::value::RawValue;
use tokio::task::unconstrained;

use super::problem::{Problem, too_long};
use super::{App, Reply};
use crate::keyspace::Stored;
use crate::replica::{Entries, Op, OpError, Restored};

/// Limits of one request: lines, and entries in all lines together.
const LINES_MAX: usize = 10_000;
const ENTRIES_MAX: usize = 2_048;
/// The writes of one request that may be in flight. The disk is synced about once for this many.
const PIPELINE_DEPTH: usize = 2_048;
/// The parser's error can repeat a whole string of the line.
const ERROR_CHARS_MAX: usize = 256;

const NOT_A_DELTA: &str = "the value of a counter must be a 64-bit integer";

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
    String,
    Hash,
    Set,
    Zset,
    Counter,
    /// Of a named set, or of the unnamed one.
    Element,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(rename = "type")]
    kind: Type,
    #[serde(default)]
    db: u8,
    name: Option<String>,
    integer_name: Option<i64>,
    #[serde(borrow)]
    name_base64: Option<Base64<'a>>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    value_base64: Option<Base64<'a>>,
    #[serde(default, borrow, deserialize_with = "first_entries")]
    entries: Vec<Entry<'a>>,
    /// The entries continue a key that an earlier line has written.
    #[serde(default)]
    append: bool,
    ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry<'a> {
    field: Option<String>,
    #[serde(borrow)]
    field_base64: Option<Base64<'a>>,
    value: Option<String>,
    #[serde(borrow)]
    value_base64: Option<Base64<'a>>,
    /// A number, or a string that is one.
    #[serde(borrow)]
    score: Option<&'a RawValue>,
}

/// Borrows from the body, which serde does not do for a `Cow` in an `Option`.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
struct Base64<'a>(#[serde(borrow)] Cow<'a, str>);

/// Keeps at most one entry more than a request may have.
fn first_entries<'de: 'a, 'a, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Entry<'a>>, D::Error> {
    struct First;
    impl<'de> Visitor<'de> for First {
        type Value = Vec<Entry<'de>>;

        fn expecting(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            to.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let first = std::iter::from_fn(|| items.next_element().transpose()).take(ENTRIES_MAX + 1);
            let entries = first.collect::<Result<Vec<_>, _>>()?;
            if entries.len() > ENTRIES_MAX {
                // The parser requires the whole sequence to be read.
                while items.next_element::<IgnoredAny>()?.is_some() {}
            }
            Ok(entries)
        }
    }
    deserializer.deserialize_seq(First)
}

fn text(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}

fn bytes(label: &str, text: Option<String>, base64: Option<Base64<'_>>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(Base64(text))) => {
            BASE64_STANDARD.decode(&*text).map_err(|_| format!("{label}_base64 is not base64"))
        }
        _ => Err(format!("exactly one of {label} and {label}_base64 is required")),
    }
}

impl Entry<'_> {
    fn member(self) -> Result<Vec<u8>, String> {
        bytes("value", self.value, self.value_base64)
    }

    fn field(self) -> Result<(Vec<u8>, Vec<u8>), String> {
        let value = bytes("value", self.value, self.value_base64)?;
        Ok((bytes("field", self.field, self.field_base64)?, value))
    }

    fn score(self) -> Result<(Vec<u8>, f64), String> {
        let score = self.score.and_then(|score| score.get().parse::<f64>().ok().or_else(|| text(score)?.parse().ok()));
        Ok((self.member()?, score.filter(|score| !score.is_nan()).ok_or("score must be a number")?))
    }
}

impl Line<'_> {
    /// The `value` of an integer key or of an element.
    fn scalar(&self) -> Result<Stored, String> {
        let integer = self.value.and_then(|json| json.get().parse().ok()).map(Stored::Int);
        let scalar = integer.or_else(|| Some(Stored::Text(text(self.value?)?.into())));
        scalar.ok_or_else(|| "value must be a 64-bit integer or a string".into())
    }

    /// An element, an integer key, or an addition to the unnamed counter.
    fn into_scalar_op(self) -> Result<Op, String> {
        if self.db != 0 || self.ttl_ms.is_some() || self.name_base64.is_some() {
            return Err("db, ttl_ms and name_base64 need a key or a counter whose name is a string".into());
        }

        let value = self.scalar();
        match (self.kind, self.name, self.integer_name) {
            (Type::Element, None, None) => Ok(Op::Broadcast { value: value? }),
            (Type::Element, Some(set), None) => match value? {
                Stored::Text(element) => Ok(Op::SetAdd { set: set.into(), element: element.to_string() }),
                Stored::Int(_) => Err("an element of a named set must be a string".into()),
            },
            (Type::String, None, Some(key)) => Ok(Op::Write { key: Stored::Int(key), value: Some(value?) }),
            (Type::Counter, None, None) => match value? {
                Stored::Int(delta) => Ok(Op::Add { delta }),
                Stored::Text(_) => Err(NOT_A_DELTA.into()),
            },
            _ => Err("exactly one of name and name_base64 is required".into()),
        }
    }

    fn into_op(self) -> Result<Op, String> {
        let has_name = self.name.is_some() || self.name_base64.is_some();
        if !has_name || self.integer_name.is_some() {
            return self.into_scalar_op();
        }

        let name = bytes("name", self.name.clone(), self.name_base64.clone())?;
        let ttl_ms = self.ttl_ms;
        if self.db >= COUNTER_DATABASE || ttl_ms == Some(0) {
            return Err(format!("db must be below {COUNTER_DATABASE}, and ttl_ms above 0"));
        }

        let key = Key::new(self.db, &name).into_owned();
        let integer = self.value.and_then(|json| json.get().parse().ok());
        let entries = match (self.kind, integer) {
            (Type::Element, _) => return self.into_scalar_op(),
            (Type::Counter, None) => return Err(NOT_A_DELTA.into()),
            (Type::Counter, Some(delta)) => {
                let name = String::from_utf8(name).map_err(|_| "the name of a counter must be UTF-8")?.into();
                return Ok(match ttl_ms {
                    Some(ttl_ms) => Op::CounterAddWithTtl { name, delta, ttl_ms },
                    None => Op::CounterAdd { name, delta },
                });
            }
            (Type::String, Some(value)) => return Ok(Op::SetInteger { key, value, ttl_ms }),
            (Type::String, None) => {
                let text = self
                    .value
                    .map(|json| text(json).ok_or("value must be a 64-bit integer or a string"))
                    .transpose()?;
                let value = Restored::String(bytes("value", text, self.value_base64)?);
                return Ok(Op::Restore { key, value, ttl_ms });
            }
            (Type::Hash | Type::Set | Type::Zset, _) if self.entries.is_empty() => {
                return Err("entries must not be empty".into());
            }
            (Type::Hash, _) => Entries::Fields(self.entries.into_iter().map(Entry::field).collect::<Result<_, _>>()?),
            (Type::Set, _) => Entries::Members(self.entries.into_iter().map(Entry::member).collect::<Result<_, _>>()?),
            (Type::Zset, _) => Entries::Scores(self.entries.into_iter().map(Entry::score).collect::<Result<_, _>>()?),
        };
        Ok(Op::Restore { key, value: Restored::Collection { entries, appends: self.append }, ttl_ms })
    }
}

/// The write of each line, or why the line is invalid.
pub(super) fn parse_lines(body: &[u8]) -> Result<Vec<Result<Op, String>>, Problem> {
    let mut ops = Vec::new();
    let mut entries = 0;
    for line in body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
        let line = serde_json::from_slice::<Line<'_>>(line);
        entries += line.as_ref().map_or(0, |line| line.entries.len());
        if ops.len() == LINES_MAX || entries > ENTRIES_MAX {
            return Err(Problem::bad(format!(
                "a request may have at most {LINES_MAX} lines and {ENTRIES_MAX} entries"
            )));
        }

        ops.push(match line {
            Ok(line) => line.into_op(),
            Err(error) => Err(error.to_string().chars().take(ERROR_CHARS_MAX).collect()),
        });
    }
    Ok(ops)
}

/// Executes the lines in order, and answers each with one line: `{}`, or an `error`. With `unknown`, the line may have
/// been written nevertheless. With `retry`, the cause may pass with a failover.
pub(super) async fn import(State(app): State<App>, body: Bytes) -> Reply {
    let lines = parse_lines(&body)?;
    drop(body);

    let mut lines = lines.into_iter();
    let mut in_flight = VecDeque::new();
    let mut replies = String::new();
    loop {
        for line in lines.by_ref().take(PIPELINE_DEPTH - in_flight.len()) {
            let appends = matches!(line, Ok(Op::Restore { value: Restored::Collection { appends: true, .. }, .. }));
            in_flight.push_back(match line {
                // The runtime would otherwise switch to the replica task, and start a sync, after every 128 lines.
                Ok(op) => Ok((unconstrained(app.handle.submit(op)).await, appends)),
                Err(why) => Err(why),
            });
        }

        let reply = match in_flight.pop_front() {
            None => break,
            Some(Ok((write, appends))) => match app.handle.await_commit(write).await {
                Ok(receipt) if appends && receipt.stamp_us == 0 => {
                    json!({"error": "the key has expired or was replaced"})
                }
                Ok(_) => json!({}),
                Err(error @ OpError::Unanswered) => json!({"error": error.to_string(), "unknown": true, "retry": true}),
                Err(error @ OpError::NotPrimary) => json!({"error": error.to_string(), "retry": true}),
                Err(error) => json!({"error": too_long(&error).unwrap_or_else(|| error.to_string())}),
            },
            Some(Err(why)) => json!({"error": why}),
        };
        replies.extend([&reply.to_string(), "\n"]);
    }
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], replies).into_response())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn surplus_entries_are_not_kept_and_errors_are_short() {
        let text = format!(r#"{{"type":"set","name":"a","entries":[{}{{}}]}}"#, "{},".repeat(3 * ENTRIES_MAX));
        assert_eq!(serde_json::from_str::<Line<'_>>(&text).unwrap().entries.len(), ENTRIES_MAX + 1);
        assert!(parse_lines(text.as_bytes()).is_err());

        let lines = parse_lines(format!(r#"{{"type":"{}"}}"#, "x".repeat(9_999)).as_bytes()).unwrap();
        assert_matches!(&lines[..], [Err(why)] if why.len() <= ERROR_CHARS_MAX);
    }
}
