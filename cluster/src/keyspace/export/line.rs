//! The lines of a backup, as `docs/internals/storage.md` describes them, and the ids that order them.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::Value;
use rumormill_core::id::json_len;
use rumormill_core::storage::TEXT_BYTES_MAX;
use rumormill_core::typed::{Bytes, Key, Kind};
use serde::Serialize;
use serde_json::Value as Json;

use crate::keyspace::subject::Subject;
use crate::keyspace::{CounterInfo, RESERVED, json, type_name};

/// The first byte of an id. Each database has its own, from `Keys` on.
#[derive(Clone, Copy)]
enum Section {
    UnnamedCounter,
    UnnamedSet,
    Counters,
    Sets,
    Keys,
}

pub(super) const UNNAMED_COUNTER_ID: [u8; 1] = [Section::UnnamedCounter as u8];

/// What follows a zero byte in an id. The end of a name sorts before every continuation of the name.
#[derive(Clone, Copy)]
enum Escape {
    EndOfString,
    EndOfInteger,
    Zero,
}

fn id_of_name(section: u8, name: &[u8], end: Escape) -> Vec<u8> {
    let mut id = Vec::with_capacity(name.len() + 3);
    id.push(section);
    for &byte in name {
        id.push(byte);
        if byte == 0 {
            id.push(Escape::Zero as u8);
        }
    }
    id.extend([0, end as u8]);
    id
}

pub(super) fn id(subject: &Subject<'_>) -> Vec<u8> {
    match subject {
        Subject::IntKey(int) => id_of_name(Section::Keys as u8, int.to_string().as_bytes(), Escape::EndOfInteger),
        Subject::Key(key) => key_id(key),
        Subject::Counter(name) => id_of_name(Section::Counters as u8, name.as_bytes(), Escape::EndOfString),
        Subject::Element { set, element } => {
            [&id_of_name(Section::Sets as u8, set.as_bytes(), Escape::EndOfString), element.as_bytes()].concat()
        }
    }
}

pub(super) fn key_id(key: &Key<'_>) -> Vec<u8> {
    id_of_name(Section::Keys as u8 + key.database(), &key.name().to_bytes(), Escape::EndOfString)
}

/// The separator keeps the id of an entry with the empty name apart from that of its key.
pub(super) fn entry_id(key_id: &[u8], name: &[u8]) -> Vec<u8> {
    [key_id, b"/", name].concat()
}

pub(super) fn unnamed_value_id(position: usize) -> Vec<u8> {
    [&[Section::UnnamedSet as u8][..], &(position as u64).to_be_bytes()].concat()
}

/// When something expires.
#[derive(Clone, Copy)]
pub(super) struct Expiry {
    pub(super) ttl_ms: u64,
    pub(super) at_unix_ms: u64,
}

/// A JSON object whose fields keep their order, and whose strings are not copied before they are written.
#[derive(Default)]
struct Object(Vec<u8>);

impl Object {
    fn with(mut self, name: &str, value: impl Serialize) -> Self {
        let start = if self.0.is_empty() { "{\"" } else { ",\"" };
        for part in [start, name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        // Writing strings, numbers and JSON values to memory cannot fail.
        let _ = serde_json::to_writer(&mut self.0, &value);
        self
    }

    fn with_string(self, name: &str, string: Bytes<'_>) -> Self {
        match string {
            Bytes::Integer(int) => self.with(name, int),
            Bytes::Text(text) => self.with(name, text),
            Bytes::Base64(text) => self.with(&format!("{name}_base64"), text),
        }
    }

    fn with_expiry(self, expiry: Option<Expiry>) -> Self {
        let Some(Expiry { ttl_ms, at_unix_ms }) = expiry else { return self };
        // A Redis client can set a deadline beyond the longest TTL that an import accepts.
        let ttl_s = ttl_ms.div_ceil(1_000).clamp(1, u32::MAX.into());
        self.with("ttl", ttl_s).with("expires_at_ms", at_unix_ms)
    }

    fn finish(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }
}

/// Starts a line that has a `type`.
fn typed(kind: Kind, database: u8, name: Bytes<'_>) -> Object {
    let line = Object::default().with("type", type_name(kind)).with("db", database);
    match name {
        Bytes::Text(text) if text.starts_with(RESERVED) => line.with("name_base64", BASE64_STANDARD.encode(text)),
        name => line.with_string("name", name),
    }
}

/// Only integers and text of up to 64 KiB in database 0 have the field `key`. All other keys have `type` and `name`, so
/// that a script that knows only `key` does not mistake them.
pub(super) fn string(database: u8, name: Bytes<'_>, value: Bytes<'_>, expiry: Option<Expiry>) -> Vec<u8> {
    let is_plain = |string| match string {
        Bytes::Integer(_) => true,
        Bytes::Text(text) => json_len(text) <= TEXT_BYTES_MAX,
        Bytes::Base64(_) => false,
    };
    let is_reserved = matches!(name, Bytes::Text(text) if text.starts_with(RESERVED));

    let line = if database == 0 && !is_reserved && is_plain(name) && is_plain(value) {
        Object::default().with_string("key", name)
    } else {
        typed(Kind::String, database, name)
    };
    line.with_string("value", value).with_expiry(expiry).finish()
}

/// The line of a hash, set or sorted set. A large one has no `entries` yet.
pub(super) fn collection(kind: Kind, key: &Key<'_>, entries: Option<&[Json]>, expiry: Option<Expiry>) -> Vec<u8> {
    let mut line = typed(kind, key.database(), key.name());
    if let Some(entries) = entries {
        line = line.with("entries", entries);
    }
    line.with_expiry(expiry).finish()
}

/// The unnamed counter has no name.
pub(super) fn counter(name: Option<&str>, CounterInfo { total, window }: CounterInfo, unix_ms: u64) -> Vec<u8> {
    let line = Object::default().with("counter", name).with("value", json::total(total));
    let Some((expiring, remaining_ms)) = window else { return line.finish() };

    let expiry = Expiry { ttl_ms: remaining_ms, at_unix_ms: unix_ms.saturating_add(remaining_ms) };
    line.with("expiring_value", expiring).with_expiry(Some(expiry)).finish()
}

/// The unnamed set has no name.
pub(super) fn element(set: Option<&str>, element: Value<'_>) -> Vec<u8> {
    Object::default().with("set", set).with("value", json::value(element)).finish()
}
