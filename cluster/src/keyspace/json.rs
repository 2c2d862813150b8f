//! JSON forms of values and of the events that `/changes` streams.

use rumormill_core::{Applied, Event, Value};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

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
        let (key, value) = (Value::Text("a\n\""), Value::Int(-1));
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
