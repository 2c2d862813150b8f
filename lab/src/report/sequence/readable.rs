//! The readable form of a message: its type and its fields without the ids, as in `broadcast 1` or
//! `write key="sum" value=7`. A long one is shortened around the subject of the evidence. `diagram.js` has the same
//! form for the other messages of a page.

use serde_json::Value;

use super::super::text::cut;
use super::shortened;
use crate::diagnostic::Evidence;
use crate::trace::log::Logged;
use crate::trace::{Trace, Violation};

/// How many items each list and object keeps, in the order in which they are tried.
const ITEMS: [usize; 7] = [usize::MAX, 12, 8, 5, 3, 2, 1];
/// A list of so few scalars is a tuple, such as `[offset, message]` or `["w", key, value]`, and stays complete.
const MAX_TUPLE: usize = 3;

/// A message of the evidence in at most `max` characters.
pub(super) fn in_evidence(trace: &Trace, evidence: &Evidence, entry: &Logged, max: usize) -> String {
    // In most protocol violations, the exact form of the message matters.
    let is_exact = evidence.violation().is_some_and(|at| {
        !matches!(trace.complaints[at].what, Violation::Silent | Violation::LateReply | Violation::Exit)
    });
    let (key, offset) = evidence.entry.unzip();
    let subject = Subject { key: key.map(|key| key.to_string()), number: offset.or(evidence.value) };

    let text = if is_exact { None } else { subject.message(entry, max) };
    cut(&text.unwrap_or_else(|| String::from_utf8_lossy(&shortened(&entry.body, 4 * max)).into_owned()), max)
}

/// What a shortened message must keep: the field `key`, and the items nearest to `number`.
struct Subject {
    key: Option<String>,
    number: Option<i64>,
}

impl Subject {
    fn message(&self, entry: &Logged, max: usize) -> Option<String> {
        let Value::Object(mut body) = entry.json() else { return None };
        let kind = body.get("type")?.as_str()?.to_owned();
        body.retain(|key, _| !["type", "msg_id", "in_reply_to"].contains(&key.as_str()));
        let mut fields: Vec<_> = body.iter().collect();

        let text = |fields: &[(&String, &Value)], items| {
            let field = |(key, value): &(&String, &Value)| match body.len() {
                1 => format!(" {}", self.value(value, items)),
                _ => format!(" {key}={}", self.value(value, items)),
            };
            kind.clone() + &fields.iter().map(field).collect::<String>()
        };

        let mut candidates = ITEMS.into_iter().map(|items| text(&fields, items));
        if let Some(fitting) = candidates.find(|text| text.chars().count() <= max) {
            return Some(fitting);
        }

        // The end will be cut off, so the key and the subject come first.
        fields.sort_by_key(|(key, value)| (*key != "key", self.distance(value) != 0));
        Some(text(&fields, 1))
    }

    /// JSON in which each list and object has only the `max` items around the subject.
    fn value(&self, value: &Value, max: usize) -> String {
        let items: Vec<(Option<&String>, &Value)> = match value {
            Value::Array(items) if !is_tuple(items) => items.iter().map(|item| (None, item)).collect(),
            Value::Object(fields) => fields.iter().map(|(key, item)| (Some(key), item)).collect(),
            _ => return value.to_string(),
        };

        let named = items.iter().position(|(key, _)| self.is_key(*key));
        let nearest = named.or_else(|| (0..items.len()).min_by_key(|at| self.distance(items[*at].1))).unwrap_or(0);
        // The other keys say nothing about the subject.
        let count = if named.is_some() && max < usize::MAX { 1 } else { max.min(items.len()) };
        let from = nearest.saturating_sub(count / 2).min(items.len() - count);

        let shown = items[from..from + count].iter().map(|(key, item)| match key {
            Some(key) => format!("{}:{}", Value::from(key.as_str()), self.value(item, max)),
            None => self.value(item, max),
        });
        let before = if from > 0 { "…," } else { "" };
        let after = if from + count < items.len() { ",…" } else { "" };
        let list = format!("{before}{}{after}", shown.collect::<Vec<_>>().join(","));
        if value.is_array() { format!("[{list}]") } else { format!("{{{list}}}") }
    }

    fn is_key(&self, key: Option<&String>) -> bool {
        key.is_some() && key == self.key.as_ref()
    }

    /// How near a value comes to the subject; 0 if it contains it.
    fn distance(&self, value: &Value) -> u64 {
        let nearest = match value {
            Value::Number(number) => number.as_i64().zip(self.number).map(|(number, wanted)| number.abs_diff(wanted)),
            // The first item of a pair in a log is its offset.
            Value::Array(items) if self.key.is_some() && is_tuple(items) => {
                items.first().map(|item| self.distance(item))
            }
            Value::Array(items) => items.iter().map(|item| self.distance(item)).min(),
            Value::Object(fields) => {
                fields.iter().map(|(key, item)| if self.is_key(Some(key)) { 0 } else { self.distance(item) }).min()
            }
            Value::Null | Value::Bool(_) | Value::String(_) => None,
        };
        nearest.unwrap_or(u64::MAX)
    }
}

fn is_tuple(items: &[Value]) -> bool {
    items.len() <= MAX_TUPLE && items.iter().all(|item| !item.is_array() && !item.is_object())
}
