//! The Maelstrom interface: `/set`, `/counter` and `/store`. These endpoints take JSON values, and have the errors of
//! the line protocol.

use std::num::ParseIntError;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use rumormill_core::id::json_len;
use rumormill_core::storage::Heap;
use rumormill_core::{Bound, Member, Now, OperationErrorKind as Kind, ServiceApi as _, Value};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::buffers::Output;
use super::problem::{MALFORMED, Problem, too_long};
use super::request::{PAGE, PAGE_MAX, Parameters, flag, number, parameters};
use super::response::{self, json, push_entry};
use super::{App, Reply};
use crate::handle::Access;
use crate::keyspace::json::{size, total, value};
use crate::keyspace::{Budget, Reading, STEP_BYTES, Stored, plain_entry, slot_count};
use crate::replica::{Op, OpError};

/// From this value on, `from` is a position in the store rather than a number of keys to skip. `next` returns such values.
/// The remainder is a slot, and the quotient identifies the arrangement of the slots.
const SLOT_BASE: usize = 1 << 30;
/// Keeps a position exact in JavaScript, and within a `usize`.
const ARRANGEMENTS: u64 = if usize::BITS < 64 { 3 } else { (1 << 23) - 1 };

struct Page {
    from: usize,
    limit: usize,
}

impl Page {
    fn read(query: &[(String, String)]) -> Result<Self, Problem> {
        let [from, limit] = parameters(query, ["from", "limit"])?;
        Ok(Self { from: number("from", from, 0, 0..=usize::MAX)?, limit: number("limit", limit, PAGE, 0..=PAGE_MAX)? })
    }

    /// Renders a page. `next` is the start of the following page, if there is one.
    fn answer(&self, name: &str, items: &[Json], count: usize) -> Json {
        let end = self.from.saturating_add(items.len());
        let mut answer = json!({name: items, "count": count});
        if end < count && self.limit > 0 {
            answer["next"] = end.into();
        }
        answer
    }
}

/// Checks that the body is a single JSON value, and that the node accepts writes. Returns the value without whitespace.
fn admit_body<'b>(app: &App, body: &'b str) -> Result<&'b str, Problem> {
    let value = serde_json::from_str::<&RawValue>(body);
    let value = value.map_err(|_| Problem::bad("the body must be one JSON value, such as 42 or \"text\""))?;
    app.handle.admit(Access::Write)?;
    Ok(value.get())
}

/// `-0` is not an integer in the line protocol.
fn integer(json: &str) -> Option<Result<i64, ParseIntError>> {
    let is_integer = json != "-0" && json.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
    is_integer.then(|| json.parse())
}

/// Parses a JSON integer or string. The error names the `field` of the corresponding request line.
fn scalar(field: &str, json: &str) -> Result<Stored, Problem> {
    let int = integer(json).and_then(Result::ok).map(Stored::Int);
    let scalar = int.or_else(|| serde_json::from_str(json).ok().map(Stored::Text));
    scalar.ok_or_else(|| Problem::coded(MALFORMED, format!("{field} must be a 64-bit integer or a string")))
}

fn problem(error: OpError) -> Problem {
    problem_of_value(error, None)
}

/// `value_bytes` is the size of the request's string, as the limit counts it.
fn problem_of_value(error: OpError, value_bytes: Option<usize>) -> Problem {
    if let Some(why) = too_long(&error) {
        let size = value_bytes.map_or_default(|bytes| format!(": the value has {bytes}"));
        return Problem { detail: why + &size, ..error.into() };
    }

    let kind = if let OpError::Rejected(error) | OpError::Full(error, _) = &error { Some(error.kind()) } else { None };
    let problem = Problem::from(error);
    match kind {
        // The set only grows, so once it is full a retry cannot succeed.
        Some(Kind::Full(Bound::Values(_) | Bound::SetText(_))) => {
            Problem { status: StatusCode::INSUFFICIENT_STORAGE, ..problem }
        }
        _ => problem,
    }
}

fn seconds(stamp_us: u64) -> f64 {
    stamp_us as f64 / 1e6
}

fn entry(key: Value<'_>, stored: Value<'_>, stamp_us: u64) -> Json {
    json!({"key": value(key), "value": value(stored), "ts": seconds(stamp_us)})
}

pub(super) async fn set(State(app): State<App>, Query(query): Parameters) -> Reply {
    app.handle.admit(Access::Read)?;
    let page = Page::read(&query)?;

    let answer = Output::read(&app, move |member, _, output| {
        let set = &member.store().set;
        let values: Vec<_> = set.values_from(page.from).take(page.limit).map(value).collect();
        let answer = page.answer("values", &values, set.len());
        let (_, bytes) = size(&answer);
        output.reserve(bytes + size_of_val(&*values))?;
        Ok(answer)
    });
    let (answer, _output) = answer.await?;
    Ok(json(&answer))
}

pub(super) async fn add_to_set(State(app): State<App>, body: String) -> Reply {
    let value = scalar("message", admit_body(&app, &body)?)?;
    app.handle.execute(Op::Broadcast { value }).await.map_err(problem)?;
    Ok(json(&json!({})))
}

pub(super) async fn counter(State(app): State<App>) -> Reply {
    app.handle.admit(Access::Read)?;
    Ok(json(&app.handle.read(|member, _| json!({"value": total(member.store().counter.value())})).await?))
}

pub(super) async fn add_to_counter(State(app): State<App>, body: String) -> Reply {
    let delta =
        integer(admit_body(&app, &body)?).ok_or_else(|| Problem::coded(MALFORMED, "delta must be an integer"))?;
    let delta =
        delta.map_err(|_| Problem::coded(MALFORMED, format!("delta must be from {} to {}", i64::MIN, i64::MAX)))?;
    app.handle.execute(Op::Add { delta }).await?;
    Ok(json(&json!({})))
}

/// One bounded read of the store's slots.
struct Step {
    /// Entries with their slots.
    found: Vec<(u32, Json)>,
    /// The position of slot 0 in the current arrangement.
    base: usize,
    /// The position after the slots that were read, unless those were the last.
    next: Option<usize>,
    /// The number of keys in database 0.
    count: usize,
}

impl Step {
    /// Starts at `position`, or at the first slot if the position belongs to another arrangement.
    fn read(member: &Member<Heap>, now: Now, position: usize, wanted: usize) -> Self {
        let base = SLOT_BASE * (1 + member.store().map.moved_keys() % ARRANGEMENTS) as usize;
        let first = position.checked_sub(base).filter(|slot| *slot < SLOT_BASE).unwrap_or(0);
        let slots = Budget::slots(member, first as u32, Reading::Values);
        let next = (slots.end < slot_count(member)).then_some(base + slots.end as usize);

        let entry = |slot| plain_entry(member, now, slot, |key, new, stamp_us| (slot, entry(key, new, stamp_us)));
        let found = slots.filter_map(entry).take(wanted).collect();
        Self { found, base, next, count: member.keys(now).len(0) }
    }
}

pub(super) async fn store(State(app): State<App>, Query(query): Parameters) -> Reply {
    app.handle.admit(Access::Read)?;
    let page = Page::read(&query)?;

    // A key keeps its slot when others are deleted, so paging by slot misses none. After a compaction it starts again.
    let mut position = page.from;
    let offset = if page.from < SLOT_BASE { page.from } else { 0 };
    let mut to_skip = offset;
    let mut entries = String::new();
    let mut len = 0;
    let mut output = Output::new(&app);
    output.extend(&app, 0, STEP_BYTES).await?;

    loop {
        // One entry more than the page needs shows whether there is another page.
        let wanted = if page.limit > 0 { offset + page.limit + 1 } else { 0 };
        let step = app.handle.read_step(move |member, _, now| Step::read(member, now, position, wanted), |_| true);
        let Step { found, base, next, count } = step.await?;

        let has_restarted = position / SLOT_BASE != base / SLOT_BASE;
        if has_restarted {
            to_skip = offset;
            entries = String::new();
            len = 0;
        }

        for (slot, entry) in found {
            if to_skip > 0 {
                to_skip -= 1;
            } else if len < page.limit && entries.len() < app.page_bytes() {
                push_entry(&mut entries, &entry.to_string());
                len += 1;
            } else {
                return Ok(response::page(entries, count, Some((base + slot as usize).into())));
            }
        }

        let next = match next {
            Some(next) if page.limit > 0 => next,
            _ => return Ok(response::page(entries, count, None)),
        };
        if !output.extend(&app, entries.len(), STEP_BYTES).await? {
            return Ok(response::page(entries, count, Some(next.into())));
        }
        position = next;
    }
}

/// The key in the path: a string, or an integer with `?integer`.
fn key(text: &str, query: &[(String, String)]) -> Result<Stored, Problem> {
    let [integer] = parameters(query, ["integer"])?;
    if !flag("integer", integer)? {
        return Ok(Stored::Text(text.into()));
    }
    text.parse::<i64>().map(Stored::Int).map_err(|_| Problem::bad("with ?integer the key must be a 64-bit integer"))
}

type KeyRequest = (State<App>, Path<String>, Parameters);

pub(super) async fn get((State(app), Path(name), Query(query)): KeyRequest) -> Reply {
    read_key(&app, key(&name, &query)?).await
}

/// The empty key can be read and deleted but not written, since an empty key is most likely an unset variable.
pub(super) async fn get_empty(State(app): State<App>) -> Reply {
    read_key(&app, Stored::Text("".into())).await
}

pub(super) async fn delete_empty(State(app): State<App>) -> Reply {
    write_key(&app, Stored::Text("".into()), None).await
}

pub(super) async fn put((State(app), Path(name), Query(query)): KeyRequest, body: String) -> Reply {
    write_key(&app, key(&name, &query)?, Some(scalar("value", admit_body(&app, &body)?)?)).await
}

pub(super) async fn delete((State(app), Path(name), Query(query)): KeyRequest) -> Reply {
    write_key(&app, key(&name, &query)?, None).await
}

async fn read_key(app: &App, key: Stored) -> Reply {
    app.handle.admit(Access::Read)?;
    let found = Output::read(app, move |member, now, output| {
        let found = member.read_key_with_stamp(now, key.as_value());
        let (stored, stamp_us) = found.map_err(|error| problem(OpError::Rejected(error)))?;
        let entry = entry(key.as_value(), stored, stamp_us);
        let (_, bytes) = size(&entry);
        output.reserve(bytes)?;
        Ok(entry)
    });
    let (entry, _output) = found.await?;
    Ok(json(&entry))
}

async fn write_key(app: &App, key: Stored, value: Option<Stored>) -> Reply {
    let value_bytes = if let Some(Stored::Text(text)) = &value { Some(json_len(text)) } else { None };
    let written = app.handle.execute(Op::Write { key, value }).await;
    let receipt = written.map_err(|error| problem_of_value(error, value_bytes))?;
    Ok(json(&json!({"ts": seconds(receipt.stamp_us)})))
}
