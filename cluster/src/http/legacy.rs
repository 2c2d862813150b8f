//! The legacy endpoints `/set`, `/counter` and `/store`. They take JSON values, and use the line protocol.

use std::collections::HashMap;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::problem::Problem;
use super::request::{PAGE, PAGE_MAX, flag, number};
use super::response::{self, json, line_request, push_entry};
use super::{App, Reply};
use crate::handle::{Access, yield_to_clients};
use crate::keyspace::json::{total, value};
use crate::keyspace::{Budget, plain_entry};

/// From this value on, `from` is a slot of the store rather than a number of keys to skip. `next` returns such values.
const SLOT_BASE: usize = 1 << 30;

struct Page {
    from: usize,
    limit: usize,
}

impl Page {
    fn read(query: &HashMap<String, String>) -> Result<Self, Problem> {
        let text = |name| query.get(name).map(String::as_str);
        Ok(Self {
            from: number("from", text("from"), 0, 0..=usize::MAX)?,
            limit: number("limit", text("limit"), PAGE, 0..=PAGE_MAX)?,
        })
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

/// Checks that the body is a single JSON value.
fn read(body: &str) -> Result<&RawValue, Problem> {
    serde_json::from_str(body).map_err(|_| Problem::bad("the body must be one JSON value, such as 42 or \"text\""))
}

pub(super) async fn set(State(app): State<App>, Query(query): Query<HashMap<String, String>>) -> Reply {
    app.handle.admit(Access::Read)?;
    let page = Page::read(&query)?;
    let answer = app.handle.read(move |member, _| {
        let set = &member.store().set;
        let values: Vec<_> = set.values_from(page.from).take(page.limit).map(value).collect();
        page.answer("values", &values, set.len())
    });
    Ok(json(&answer.await?))
}

pub(super) async fn add_to_set(State(app): State<App>, body: String) -> Reply {
    let value = read(&body)?;
    match line_request(&app, &format!(r#"{{"type":"broadcast","msg_id":0,"message":{value}}}"#)).await {
        Ok(reply) => Ok(json(&reply)),
        // The set only grows, so once it is full a retry cannot succeed.
        Err(problem) if problem.status == StatusCode::SERVICE_UNAVAILABLE && is_set_full(&app, value).await => {
            Err(Problem { status: StatusCode::INSUFFICIENT_STORAGE, ..problem })
        }
        Err(problem) => Err(problem),
    }
}

/// Whether the set has no space for a value. The line protocol has one code for this and for temporary failures.
async fn is_set_full(app: &App, value: &RawValue) -> bool {
    let bytes = serde_json::from_str::<String>(value.get()).map_or(0, |text| text.len());
    let is_full =
        app.handle.read(move |member, _| member.store().set.room() == 0 || member.store().set.text_room() < bytes);
    app.handle.admit(Access::Write).is_ok() && is_full.await == Ok(true)
}

pub(super) async fn counter(State(app): State<App>) -> Reply {
    app.handle.admit(Access::Read)?;
    Ok(json(&app.handle.read(|member, _| json!({"value": total(member.store().counter.value())})).await?))
}

pub(super) async fn add_to_counter(State(app): State<App>, body: String) -> Reply {
    let delta = read(&body)?;
    Ok(json(&line_request(&app, &format!(r#"{{"type":"add","msg_id":0,"delta":{delta}}}"#)).await?))
}

pub(super) async fn store(State(app): State<App>, Query(query): Query<HashMap<String, String>>) -> Reply {
    app.handle.admit(Access::Read)?;
    let page = Page::read(&query)?;
    // A key keeps its slot when others are deleted, so paging by slot misses none.
    let mut first = page.from.checked_sub(SLOT_BASE).map_or(0, |slot| u32::try_from(slot).unwrap_or(u32::MAX));
    let (mut skipped, mut entries, mut len) = (if page.from < SLOT_BASE { page.from } else { 0 }, String::new(), 0);
    loop {
        // One entry more than the page needs shows whether there is another page.
        let wanted = if page.limit > 0 { skipped + page.limit + 1 - len } else { 0 };
        let step = app.handle.read(move |member, now| {
            let entry = |slot| {
                plain_entry(member, now, slot, |key, new, stamp_us| {
                    (slot, json!({"key": value(key), "value": value(new), "ts": stamp_us as f64 / 1e6}))
                })
            };
            let slots = Budget::slots(member, first, true);
            let next = Some(slots.end).filter(|end| *end < member.store().map.slots());
            (slots.filter_map(entry).take(wanted).collect::<Vec<_>>(), next, member.keys(now).len(0))
        });
        let (found, next, count) = step.await?;
        for (slot, entry) in found {
            if skipped > 0 {
                skipped -= 1;
            } else if len < page.limit && entries.len() < app.page_bytes() {
                push_entry(&mut entries, &entry.to_string());
                len += 1;
            } else {
                return Ok(response::page(entries, count, Some((SLOT_BASE + slot as usize).into())));
            }
        }
        let Some(next) = next.filter(|_| page.limit > 0) else { return Ok(response::page(entries, count, None)) };
        first = next;
        yield_to_clients().await;
    }
}

/// The key in the path as JSON: a string, or an integer with `?integer`.
fn key(text: &str, query: &HashMap<String, String>) -> Result<Json, Problem> {
    if query.get("integer").is_none_or(|value| flag("integer", Some(value)) == Ok(false)) {
        return Ok(text.into());
    }
    text.parse::<i64>().map(Json::from).map_err(|_| Problem::bad("with ?integer the key must be a 64-bit integer"))
}

type KeyRequest = (State<App>, Path<String>, Query<HashMap<String, String>>);

pub(super) async fn get((State(app), Path(name), Query(query)): KeyRequest) -> Reply {
    let key = key(&name, &query)?;
    Ok(json(&line_request(&app, &format!(r#"{{"type":"kv_read","msg_id":0,"key":{key}}}"#)).await?))
}

/// The empty key can be read and deleted but not written, since an empty key is most likely an unset variable.
pub(super) async fn get_empty(State(app): State<App>) -> Reply {
    Ok(json(&line_request(&app, r#"{"type":"kv_read","msg_id":0,"key":""}"#).await?))
}

pub(super) async fn delete_empty(State(app): State<App>) -> Reply {
    Ok(json(&line_request(&app, r#"{"type":"kv_delete","msg_id":0,"key":""}"#).await?))
}

pub(super) async fn put((State(app), Path(name), Query(query)): KeyRequest, body: String) -> Reply {
    let (key, value) = (key(&name, &query)?, read(&body)?);
    Ok(json(&line_request(&app, &format!(r#"{{"type":"write","msg_id":0,"key":{key},"value":{value}}}"#)).await?))
}

pub(super) async fn delete((State(app), Path(name), Query(query)): KeyRequest) -> Reply {
    let key = key(&name, &query)?;
    Ok(json(&line_request(&app, &format!(r#"{{"type":"kv_delete","msg_id":0,"key":{key}}}"#)).await?))
}
