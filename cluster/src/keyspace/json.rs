//! JSON forms of values and of the events that `/changes` streams.

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, Found, Kind};
use rumormill_core::{Applied, Event, Value};
use serde::{Serialize, Serializer};
use serde_json::{Value as Json, json};

use super::subject::{Content, type_name};

/// A hash or set comes with its contents only up to this size, so that a change of a large one costs O(1).
const INLINE_ENTRIES_MAX: usize = 64;
const INLINE_BYTES_MAX: usize = 16 << 10;
/// Integers do not count towards that size.
const INTEGER_BYTES_MAX: usize = 20;

pub(crate) fn value(value: Value<'_>) -> Json {
    match value {
        Value::Int(int) => int.into(),
        Value::Text(text) => text.into(),
    }
}

/// A counter total. One that exceeds 64 bits becomes a string.
pub(crate) fn total(sum: i128) -> Json {
    i64::try_from(sum).map_or_else(|_| sum.to_string().into(), Json::from)
}

/// A score. JSON has no infinity, so that is a string.
pub(crate) fn score(score: f64) -> Json {
    score.to_string().parse().unwrap_or_else(|_| score.to_string().into())
}

/// The value of a key: a number, a string, or for other types an object with the fields that describe the value.
pub(crate) fn content(content: &Content<'_>) -> Json {
    match content {
        Content::String(Bytes::Integer(int)) => (*int).into(),
        Content::String(Bytes::Text(text)) => (*text).into(),
        Content::String(Bytes::Base64(text)) => json!({"value_base64": text}),
        Content::Collection(found) => {
            let mut object = summary(found);
            if let Some(entries) = inline_entries(found) {
                object["entries"] = entries;
            }
            object
        }
    }
}

/// The contents of a collection, ordered by name; `None` if they are too large.
fn inline_entries(found: &Found<'_, '_, Heap>) -> Option<Json> {
    if found.len_at_most() > INLINE_ENTRIES_MAX {
        return None;
    }

    // Encoding binary values copies them, so their raw size is checked first.
    let raw_bytes: usize = found.iter_fields().map(|[name, value]| name.len() + value.len()).sum();
    if raw_bytes > INLINE_BYTES_MAX + INLINE_ENTRIES_MAX * INTEGER_BYTES_MAX {
        return None;
    }

    let mut fields = found.fields();
    let encoded_bytes: usize = fields.iter().map(|(name, value)| len(*name) + len(*value)).sum();
    if encoded_bytes > INLINE_BYTES_MAX {
        return None;
    }

    fields.sort_by_cached_key(|(name, _)| name.to_bytes());
    Some(fields.into_iter().map(|(name, value)| field(found.kind(), name, value)).collect())
}

/// The type and size of a hash or set.
pub(crate) fn summary(found: &Found<'_, '_, Heap>) -> Json {
    let count = if found.len_at_most() <= INLINE_ENTRIES_MAX { found.len() } else { found.len_at_most() };
    json!({"type": type_name(found.kind()), "count": count})
}

fn len(bytes: Bytes<'_>) -> usize {
    match bytes {
        Bytes::Integer(_) => 0,
        Bytes::Text(text) | Bytes::Base64(text) => text.len(),
    }
}

/// A field of a hash with its value, or a member of a set, with its score if it has one. JSON has no infinity, so that
/// is a string.
pub(crate) fn field(kind: Kind, name: Bytes<'_>, value: Bytes<'_>) -> Json {
    let pair = |label: &str, bytes| match bytes {
        Bytes::Integer(int) => (label.to_owned(), Json::from(int.to_string())),
        Bytes::Text(text) => (label.to_owned(), text.into()),
        Bytes::Base64(text) => (format!("{label}_base64"), text.into()),
    };

    if kind == Kind::Hash {
        Json::from_iter([pair("field", name), pair("value", value)])
    } else if kind == Kind::SortedSet {
        let text = value.to_text().unwrap_or_default();
        Json::from_iter([pair("value", name), ("score".into(), text.parse::<Json>().unwrap_or_else(|_| text.into()))])
    } else {
        Json::from_iter([pair("value", name)])
    }
}

/// The number of objects in a value, and the bytes of its strings.
pub(crate) fn size(value: &Json) -> (usize, usize) {
    let add = |(objects, bytes), (more_objects, more_bytes)| (objects + more_objects, bytes + more_bytes);
    match value {
        Json::String(text) => (0, text.len()),
        Json::Array(items) => items.iter().map(size).fold((0, 0), add),
        // The allowance for the object itself bounds the memory of many short fields.
        Json::Object(fields) => fields.values().map(size).fold((1, 256), add),
        Json::Null | Json::Bool(_) | Json::Number(_) => (0, 0),
    }
}

#[derive(Serialize)]
#[serde(tag = "change", rename_all = "lowercase")]
enum Line<'a> {
    Set {
        value: Plain<'a>,
        by: &'a str,
    },
    Counter {
        value: Json,
        by: &'a str,
    },
    /// A null value is a deletion.
    Store {
        key: Plain<'a>,
        value: Option<Plain<'a>>,
        by: &'a str,
    },
    Member {
        name: &'a str,
        is_in: bool,
        by: &'a str,
    },
    Settled,
    /// Events were dropped. The state includes their changes.
    Lagged {
        missed: u64,
    },
    Other {
        #[serde(skip_serializing_if = "Option::is_none")]
        by: Option<&'a str>,
    },
}

struct Plain<'a>(Value<'a>);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Int(int) => to.serialize_i64(int),
            Value::Text(text) => to.serialize_str(text),
        }
    }
}

/// An event as one line of JSON, tagged by the field `change`.
pub(crate) fn event(event: &Event<'_>) -> String {
    let line = match *event {
        Event::Changed { by, change } => match change {
            Applied::Inserted(new) => Line::Set { value: Plain(new), by },
            Applied::Counted(sum) => Line::Counter { value: total(sum), by },
            Applied::Written { key, value } => Line::Store { key: Plain(key), value: Some(Plain(value)), by },
            Applied::Deleted { key } => Line::Store { key: Plain(key), value: None, by },
            Applied::Member { node, is_in } => Line::Member { name: node, is_in, by },
            // Only custom data types remain, and this storage has none.
            _ => Line::Other { by: Some(by) },
        },
        Event::Settled => Line::Settled,
        Event::Lagged { missed } => Line::Lagged { missed },
        _ => Line::Other { by: None },
    };

    // Serializing strings and numbers cannot fail.
    serde_json::to_string(&line).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_one_tagged_line() {
        let key = Value::Text("a\n\"");
        let value = Value::Int(-1);
        let changed = |change| Event::Changed { by: "n1", change };

        for (event, line) in [
            (changed(Applied::Inserted(key)), r#"{"change":"set","value":"a\n\"","by":"n1"}"#),
            (changed(Applied::Counted(1 << 63)), r#"{"change":"counter","value":"9223372036854775808","by":"n1"}"#),
            (changed(Applied::Written { key, value }), r#"{"change":"store","key":"a\n\"","value":-1,"by":"n1"}"#),
            (changed(Applied::Deleted { key: value }), r#"{"change":"store","key":-1,"value":null,"by":"n1"}"#),
            (
                changed(Applied::Member { node: "n2", is_in: true }),
                r#"{"change":"member","name":"n2","is_in":true,"by":"n1"}"#,
            ),
            (Event::Settled, r#"{"change":"settled"}"#),
            (Event::Lagged { missed: 3 }, r#"{"change":"lagged","missed":3}"#),
        ] {
            assert_eq!(super::event(&event), line);
        }
    }
}
