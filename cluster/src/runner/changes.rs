//! What happened in the state, as JSON for those who follow it.

use rumormill_core::{Applied, Event, Expiring, ReservedKey, Value};
use serde::{Serialize, Serializer};
use serde_json::Value as Json;

/// A value of the core as JSON.
pub fn value(value: Value<'_>) -> Json {
    match value {
        Value::Int(int) => int.into(),
        Value::Text(text) => text.into(),
    }
}

/// A counter as JSON. The sum of all nodes can be beyond 64 bits, and is a string there.
pub fn sum(sum: i128) -> Json {
    i64::try_from(sum).map_or_else(|_| sum.to_string().into(), Json::from)
}

/// An event as those see it who follow the changes.
#[derive(Serialize)]
#[serde(tag = "change", rename_all = "lowercase")]
enum Told<'a> {
    Set {
        value: Plain<'a>,
        by: &'a str,
    },
    Counter {
        value: Json,
        by: &'a str,
    },
    /// Without a value the key was deleted.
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
    /// So many changes are not told of. All of them are in the state.
    Lagged {
        missed: u64,
    },
    Other {
        #[serde(skip_serializing_if = "Option::is_none")]
        by: Option<&'a str>,
    },
}

/// A value of the core as it is printed.
struct Plain<'a>(Value<'a>);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Int(int) => to.serialize_i64(int),
            Value::Text(text) => to.serialize_str(text),
        }
    }
}

/// An event as one line of JSON. `change` says what it is.
pub fn to_json(event: &Event<'_>) -> String {
    let told = match *event {
        Event::Changed { by, change } => match change {
            Applied::Inserted(new) => Told::Set { value: Plain(new), by },
            Applied::Counted(total) => Told::Counter { value: sum(total), by },
            Applied::Written { key, value } => Told::Store { key: Plain(key), value: Some(Plain(value)), by },
            Applied::Deleted { key } => Told::Store { key: Plain(key), value: None, by },
            Applied::Member { node, is_in } => Told::Member { name: node, is_in, by },
            // This storage has no data type of a user, and all others are above.
            _ => Told::Other { by: Some(by) },
        },
        Event::Settled => Told::Settled,
        Event::Lagged { missed } => Told::Lagged { missed },
        _ => Told::Other { by: None },
    };
    // Strings and numbers can always be printed.
    serde_json::to_string(&told).unwrap_or_default()
}

/// An event without what only says how things are stored.
#[must_use]
pub fn plain(event: Event<'_>) -> Option<Event<'_>> {
    match event {
        Event::Changed { change: Applied::Written { key, .. } | Applied::Deleted { key }, .. }
            if ReservedKey::of(key).is_some() =>
        {
            None
        }
        Event::Changed { by, change: Applied::Written { key, value } } => {
            let value = Expiring::of(value).map_or(value, |expiring| expiring.value);
            Some(Event::Changed { by, change: Applied::Written { key, value } })
        }
        event => Some(event),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_one_line_that_says_what_it_is() {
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
            assert_eq!(to_json(&event), line);
        }
    }
}
