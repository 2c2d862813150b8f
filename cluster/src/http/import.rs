//! `POST /import`: writes keys of all types and counters in bulk, for `ctl import`.

use std::collections::VecDeque;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::typed::{COUNTER_DATABASE, Key};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::problem::{Problem, too_long};
use super::{App, Reply};
use crate::handle::PIPELINE_DEPTH;
use crate::replica::{Entries, Op, OpError, Restored};

/// Limits of one request: lines, and entries in all lines together.
const LINES_MAX: usize = 10_000;
const ENTRIES_MAX: usize = 2_048;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
    String,
    Hash,
    Set,
    Zset,
    Counter,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(rename = "type")]
    kind: Type,
    #[serde(default)]
    db: u8,
    name: Option<String>,
    name_base64: Option<String>,
    value: Option<Json>,
    value_base64: Option<String>,
    #[serde(default)]
    entries: Vec<Entry>,
    /// The entries continue a key that an earlier line has written.
    #[serde(default)]
    append: bool,
    ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    field: Option<String>,
    field_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// A number, or a string that is one.
    score: Option<Json>,
}

fn bytes(label: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(text)) => BASE64_STANDARD.decode(text).map_err(|_| format!("{label}_base64 is not base64")),
        _ => Err(format!("exactly one of {label} and {label}_base64 is required")),
    }
}

impl Entry {
    fn member(self) -> Result<Vec<u8>, String> {
        bytes("value", self.value, self.value_base64)
    }

    fn field(self) -> Result<(Vec<u8>, Vec<u8>), String> {
        let value = bytes("value", self.value, self.value_base64)?;
        Ok((bytes("field", self.field, self.field_base64)?, value))
    }

    fn score(self) -> Result<(Vec<u8>, f64), String> {
        let score = self.score.as_ref().and_then(|score| score.as_f64().or_else(|| score.as_str()?.parse().ok()));
        Ok((self.member()?, score.filter(|score| !score.is_nan()).ok_or("score must be a number")?))
    }
}

impl Line {
    fn into_op(self) -> Result<Op, String> {
        let (name, ttl_ms) = (bytes("name", self.name, self.name_base64)?, self.ttl_ms);
        if self.db >= COUNTER_DATABASE || ttl_ms == Some(0) {
            return Err(format!("db must be below {COUNTER_DATABASE}, and ttl_ms above 0"));
        }
        let (key, integer) = (Key::new(self.db, &name).into_owned(), self.value.as_ref().and_then(Json::as_i64));
        let entries = match (self.kind, integer) {
            (Type::Counter, None) => return Err("the value of a counter must be a 64-bit integer".into()),
            (Type::Counter, Some(delta)) => {
                let name = String::from_utf8(name).map_err(|_| "the name of a counter must be UTF-8")?.into();
                return Ok(match ttl_ms {
                    Some(ttl_ms) => Op::CounterAddWithTtl { name, delta, ttl_ms },
                    None => Op::CounterAdd { name, delta },
                });
            }
            (Type::String, Some(value)) => return Ok(Op::SetInteger { key, value, ttl_ms }),
            (Type::String, None) => {
                let text = self.value.map(serde_json::from_value).transpose();
                let text = text.map_err(|_| "value must be a 64-bit integer or a string")?;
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

/// Executes the lines in order, and answers each with one line: `{}`, or an `error`. With `unknown`, the line may have
/// been written nevertheless.
pub(super) async fn import(State(app): State<App>, body: Bytes) -> Reply {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let lines: Vec<_> = lines.take(LINES_MAX + 1).map(serde_json::from_slice::<Line>).collect();
    if lines.len() > LINES_MAX || lines.iter().flatten().map(|line| line.entries.len()).sum::<usize>() > ENTRIES_MAX {
        return Err(Problem::bad(format!("a request may have at most {LINES_MAX} lines and {ENTRIES_MAX} entries")));
    }
    let (mut lines, mut in_flight, mut replies) = (lines.into_iter(), VecDeque::new(), String::new());
    loop {
        for line in lines.by_ref().take(PIPELINE_DEPTH - in_flight.len()) {
            let appends = line.as_ref().is_ok_and(|line| line.append);
            in_flight.push_back(match line.map_err(|error| error.to_string()).and_then(Line::into_op) {
                Ok(op) => Ok((app.handle.submit(op).await, appends)),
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
                Err(error @ OpError::Unanswered) => json!({"error": error.to_string(), "unknown": true}),
                Err(error) => json!({"error": too_long(&error).unwrap_or_else(|| error.to_string())}),
            },
            Some(Err(why)) => json!({"error": why}),
        };
        replies.extend([&reply.to_string(), "\n"]);
    }
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], replies).into_response())
}
