//! Reads lists of keys, counters, sets, elements and fields in bounded steps, and renders their entries.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, Key};
use rumormill_core::{Member, Now, ServiceApi as _, Value};
use serde_json::{Value as Json, json};
use sha2::{Digest as _, Sha256};

use super::App;
use crate::keyspace::json::{content, field, size, summary, total};
use crate::keyspace::{Budget, Content, CounterInfo, KeyInfo, Keyspace, List, Name, RESERVED, written_ttl_ms};
use crate::replica::OpError;

/// A cursor contains the whole name up to this length.
const CURSOR_NAME_BYTES: usize = 1_024;
/// A longer name is replaced by this many bytes and its [`digest`], so that a URL also has space for a key.
pub(super) const CURSOR_BYTES_MAX: usize = 17 << 10;

pub(super) fn digest(name: &[u8]) -> [u8; 32] {
    Sha256::digest(name).into()
}

/// What an entry includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    Names,
    /// The type, the timestamp, the TTL and the remaining time.
    Info,
    /// The same, and the value.
    Full,
    /// The same fields as a change in a watch.
    Change,
}

/// Renders an entry of a list or a watch. Keys and values are always strings here, so integers get a flag.
pub(super) fn render(list: &List, name: &Name, current: Option<Json>) -> Json {
    let text = name.as_text();
    let mut entry = match (list, text.filter(|text| !text.starts_with(RESERVED))) {
        (List::Keys(_), Some(text)) => json!({"key": text}),
        (List::Keys(_), None) => json!({"key_base64": BASE64_STANDARD.encode(&name.bytes)}),
        (List::Counters, _) => return json!({"counter": text, "value": current}),
        (List::Sets, _) => return json!({"set": text, "count": current}),
        (List::Elements(_) | List::Fields(_), _) => json!({"value": text}),
    };
    if name.is_int {
        entry["integer_key"] = true.into();
    }

    match current {
        Some(Json::Number(number)) => {
            entry["value"] = number.to_string().into();
            entry["integer_value"] = true.into();
        }
        Some(is_in @ Json::Bool(_)) => entry["is_in"] = is_in,
        Some(Json::Object(fields)) => {
            for (name, value) in fields {
                entry[name] = value;
            }
        }
        Some(value) => entry["value"] = value,
        None => {}
    }
    entry
}

fn read_key(database: u8, name: &Name, detail: Detail, member: &Member<Heap>, now: Now) -> Option<Json> {
    let key = Key::new(database, &name.bytes);
    let int = name.as_int();
    let reads_value = matches!(detail, Detail::Full | Detail::Change);
    let info = match int {
        Some(int) => KeyInfo::of_int(member, now, int)?,
        None => KeyInfo::read(member, now, &key, reads_value)?,
    };

    let current = match (detail, &info.content) {
        (Detail::Full | Detail::Change, value) => Some(content(value)),
        (Detail::Names | Detail::Info, Content::Collection(found)) => Some(summary(found)),
        (Detail::Info, Content::String(_)) => Some(json!({"type": "string"})),
        (Detail::Names, Content::String(_)) => None,
    };
    let mut entry = render(&List::Keys(database), name, current);

    if matches!(detail, Detail::Info | Detail::Full) {
        entry["ts"] = (info.stamp_us as f64 / 1e6).into();
        if let Some(remaining_ms) = info.remaining_ms {
            let written_ms = written_ttl_ms(member, int.map_or(Value::Text(key.as_str()), Value::Int));
            entry["ttl"] = remaining_ms.max(written_ms.unwrap_or(1)).div_ceil(1_000).into();
            entry["remaining_ms"] = remaining_ms.into();
        }
    }
    Some(entry)
}

/// Reads and renders a key, counter, element or field. Returns `None` if it does not exist.
pub(super) fn read_entry(list: &List, name: &Name, detail: Detail, member: &Member<Heap>, now: Now) -> Option<Json> {
    match list {
        List::Keys(database) => read_key(*database, name, detail, member, now),
        List::Counters => {
            let info = CounterInfo::of(member, now, name.as_text()?)?;
            let mut entry = render(list, name, Some(total(info.total)));
            if detail == Detail::Full
                && let Some((value, remaining_ms)) = info.window
            {
                entry["expiring_value"] = value.into();
                entry["remaining_ms"] = remaining_ms.into();
            }
            Some(entry)
        }
        List::Sets | List::Elements(_) => Some(render(list, name, (detail == Detail::Change).then_some(true.into()))),
        List::Fields(key) => {
            let found = member.keys(now).get(key)?;
            let value = found.field(&name.bytes)?;
            Some(match name.as_text() {
                Some(text) => field(found.kind(), Bytes::Text(text), value),
                None => field(found.kind(), Bytes::Base64(&BASE64_STANDARD.encode(&name.bytes)), value),
            })
        }
    }
}

/// Where a scan resumes between two names. A long name is shortened, because a cursor has to fit into a URL.
fn resume_point(previous: Option<&Name>, next: Name) -> Name {
    let Some(previous) = previous else { return next };
    if next.bytes.len() <= CURSOR_NAME_BYTES {
        return next;
    }

    // This is the shortest prefix of `next` that sorts after `previous`.
    let shared = previous.bytes.iter().zip(&*next.bytes).take_while(|(one, other)| one == other).count();
    next.bytes.get(..=shared).filter(|start| start.len() <= CURSOR_BYTES_MAX).map(Name::of_bytes).unwrap_or(next)
}

/// A pass over the names of a list that start with a prefix.
#[derive(Debug)]
pub(super) struct Scan {
    list: List,
    prefix: String,
    detail: Detail,
    /// The number of matching names, counted with the first batch.
    pub(super) count: Option<usize>,
    /// The first name that has not been read; `None` at the end.
    pub(super) next: Option<Name>,
    /// `next` is only the start of the name with this digest. If that name is gone, the scan repeats others.
    pub(super) digest: Option<[u8; 32]>,
}

impl Scan {
    pub(super) fn new(list: List, prefix: &str, from: Name, detail: Detail) -> Self {
        Self { list, prefix: prefix.into(), detail, count: None, next: Some(from), digest: None }
    }

    /// Reads up to `limit` more entries as JSON, possibly none. Returns `None` after the last batch.
    pub(super) async fn read(&mut self, app: &App, limit: usize) -> Result<Option<Vec<String>>, OpError> {
        let Some(from) = self.next.take() else { return Ok(None) };

        // The replica task advances a copy, and returns it.
        let mut scan = Self { list: self.list.clone(), prefix: self.prefix.clone(), next: None, ..*self };
        let window_bytes = app.page_bytes() / 2;
        let step = move |member: &mut Member<Heap>, keyspace: &mut Keyspace, now| {
            let entries = scan.step(from, limit, window_bytes, member, keyspace, now);
            (entries, scan)
        };
        // The steps before the count only prepare the list.
        let shows_data = |(_, scan): &(_, Self)| scan.count.is_some() || scan.next.is_none();
        let (entries, advanced) = app.handle.read_step(step, shows_data).await?;
        *self = advanced;
        Ok(Some(entries.into_iter().map(|entry| entry.to_string()).collect()))
    }

    fn step(
        &mut self,
        mut from: Name,
        limit: usize,
        window_bytes: usize,
        member: &Member<Heap>,
        keyspace: &mut Keyspace,
        now: Now,
    ) -> Vec<Json> {
        let list = &self.list;
        let mut budget = Budget::default();
        let mut entries = Vec::new();
        let mut previous = None;
        // Adds an entry, or ends the step at its name. Returns whether to continue.
        let mut take = |name: Name, set_len: Option<usize>| {
            if entries.len() >= limit || budget.is_spent() {
                self.next = Some(resume_point(previous.as_ref(), name));
                return false;
            }

            let entry = match set_len {
                Some(len) => Some(render(list, &name, Some(len.into()))),
                None => read_entry(list, &name, self.detail, member, now),
            };
            let (objects, bytes) = entry.as_ref().map_or((1, name.bytes.len()), size);
            budget.spend(objects, bytes);
            entries.extend(entry);
            previous = Some(name);
            true
        };

        if let List::Fields(key) = list {
            let Some(found) = member.keys(now).get(key) else { return Vec::new() };
            if self.count.is_none() && from.bytes.is_empty() {
                keyspace.lists().fields.refresh(key);
            }
            self.count = self.count.or_else(|| Some(summary(&found)["count"].as_u64()? as usize));
            if let Some(wanted) = self.digest.take() {
                let field =
                    found.iter_fields().find(|[name, _]| name.starts_with(&from.bytes) && digest(name) == wanted);
                from = field.map_or(from, |[name, _]| Name::of_bytes(&name));
            }

            let unvisited = keyspace.lists().fields.visit((key, &found), from, window_bytes, |name| take(name, None));
            if let Some(next) = unvisited {
                self.next = Some(resume_point(previous.as_ref(), next));
            }
            return entries;
        }

        let Some(listing) = keyspace.lists().prepare(list, member, now) else {
            // The list is not prepared yet, so the next step starts at the same name.
            self.next = Some(from);
            return Vec::new();
        };
        self.count.get_or_insert_with(|| listing.count(list, &self.prefix));
        if let Some(wanted) = self.digest.take() {
            let start = from.clone();
            listing.visit(list, &self.prefix, &start, |name| {
                if digest(&name.bytes) != wanted {
                    return name.bytes.starts_with(&start.bytes);
                }
                from = name;
                false
            });
        }

        listing.visit(list, &self.prefix, &from, |name| {
            let set = if *list == List::Sets { name.as_text() } else { None };
            let set_len = set.map(|set| listing.count(&List::Elements(set.into()), ""));
            take(name, set_len)
        });
        entries
    }
}
