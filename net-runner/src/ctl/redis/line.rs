//! Converts what the source returns for a key to lines of `POST /import`.

use std::fmt::{self, Display, Formatter};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::ctl::batch::{BATCH_BYTES, BATCH_SIZE};
use crate::ctl::typed::is_binary;

/// The types that a node stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    String,
    Hash,
    Set,
    SortedSet,
}

impl Kind {
    /// Parses the reply to `TYPE`.
    pub(super) fn of(name: &[u8]) -> Option<Self> {
        [Self::String, Self::Hash, Self::Set, Self::SortedSet].into_iter().find(|kind| kind.name().as_bytes() == name)
    }

    /// The name in Redis and in `/import`.
    fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }

    /// The command that reads a key, or a page of it.
    pub(super) fn command(self) -> &'static [u8] {
        match self {
            Self::String => b"GET",
            Self::Hash => b"HSCAN",
            Self::Set => b"SSCAN",
            Self::SortedSet => b"ZSCAN",
        }
    }

    /// The JSON names of the strings that form one entry in the command's reply.
    pub(super) fn columns(self) -> &'static [&'static str] {
        match self {
            Self::String | Self::Set => &["value"],
            Self::Hash => &["field", "value"],
            Self::SortedSet => &["value", "score"],
        }
    }
}

/// A key of the source.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
}

/// Shows the name as `redis-cli` reads it.
impl Display for Key {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        write!(to, "\"{}\" in database {}", self.name.escape_ascii(), self.database)
    }
}

/// A line without its TTL, which is calculated when the line is sent.
#[derive(Debug)]
pub(super) struct Line {
    /// A JSON object without its closing brace.
    pub(super) json: Vec<u8>,
    /// The number of strings, fields or members.
    pub(super) weight: usize,
    pub(super) deadline: Option<Instant>,
}

impl Line {
    /// The line for a string, or for a part of a collection. Removes the strings that it uses from the front of `strings`.
    pub(super) fn take(key: &Key, kind: Kind, strings: &mut &[Vec<u8>], deadline: Option<Instant>) -> Self {
        let mut json = format!(r#"{{"type":"{}","db":{},"#, kind.name(), key.database).into_bytes();
        push_field(&mut json, "name", &key.name);
        let is_collection = kind != Kind::String;
        json.extend_from_slice(if is_collection { br#","entries":["# } else { b"," });

        let columns = kind.columns();
        let mut weight = 0;
        // A node stores the key again with each entry.
        while weight < BATCH_SIZE
            && json.len() + weight * key.name.len() <= BATCH_BYTES
            && let Some((entry, rest)) = strings.split_at_checked(columns.len())
        {
            if is_collection {
                json.extend_from_slice(if weight == 0 { b"{" } else { b",{" });
            }
            for (at, (column, string)) in columns.iter().zip(entry).enumerate() {
                if at > 0 {
                    json.push(b',');
                }
                push_field(&mut json, column, string);
            }
            if is_collection {
                json.push(b'}');
            }
            *strings = rest;
            weight += 1;
        }

        if is_collection {
            json.push(b']');
        }
        Self { json, weight, deadline }
    }

    /// Makes the line continue a key that an earlier line has written.
    pub(super) fn appending(mut self) -> Self {
        self.json.extend_from_slice(br#","append":true"#);
        self
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    pub(super) fn write_to(&self, body: &mut Vec<u8>, now: Instant) {
        body.extend_from_slice(&self.json);
        if let Some(deadline) = self.deadline {
            body.extend(format!(r#","ttl_ms":{}"#, (deadline - now).as_millis().max(1)).bytes());
        }
        body.extend_from_slice(b"}\n");
    }
}

fn push_field(json: &mut Vec<u8>, label: &str, bytes: &[u8]) {
    json.push(b'"');
    json.extend_from_slice(label.as_bytes());
    if let Ok(text) = str::from_utf8(bytes)
        && !is_binary(bytes)
    {
        json.extend_from_slice(b"\":");
        // Writing to a `Vec` cannot fail.
        let _ = serde_json::to_writer(json, text);
    } else {
        json.extend_from_slice(b"_base64\":\"");
        json.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
        json.push(b'"');
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_line_has_the_time_that_is_left_when_it_is_sent() {
        let key = Key { database: 2, name: b"\xff".into() };
        let now = Instant::now();
        let strings = [b"a\"".to_vec(), b"inf".to_vec(), b"\0".to_vec(), b"1.5".to_vec()];
        let line = Line::take(&key, Kind::SortedSet, &mut &strings[..], Some(now + Duration::from_secs(5)));

        let mut body = Vec::new();
        line.write_to(&mut body, now + Duration::from_secs(2));

        let entries = json!([{"value": "a\"", "score": "inf"}, {"value_base64": "AA==", "score": "1.5"}]);
        let expected = json!({"type": "zset", "db": 2, "name_base64": "/w==", "entries": entries, "ttl_ms": 3_000});
        assert_eq!(serde_json::from_slice::<Value>(&body).unwrap(), expected);
        assert!(!line.has_expired(now) && line.has_expired(now + Duration::from_secs(5)));
    }
}
