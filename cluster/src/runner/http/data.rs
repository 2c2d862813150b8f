//! Set, counter and store over HTTP. Values are JSON: integers and strings.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use axum::extract::{Path, Query, State};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::problem::Problem;
use super::{Answer, App, json, request};
use crate::runner::changes::{sum, value};
use crate::runner::clients::Joining;

/// Values or keys in one answer, if the client does not say how many.
pub(super) const PAGE: usize = 1_000;
/// The most of them.
pub(super) const PAGE_MAX: usize = 100_000;

/// From this number on, `from` is a place in the store and not a count of keys. `next` gives such numbers.
const PLACE: usize = 1 << 30;

/// A number in an address.
pub(super) fn number(
    name: &str,
    text: Option<&str>,
    usual: usize,
    allowed: RangeInclusive<usize>,
) -> Result<usize, Problem> {
    match text.map(str::parse) {
        None => Ok(usual),
        Some(Ok(number)) if allowed.contains(&number) => Ok(number),
        Some(_) => Err(Problem::bad(format!("{name} must be from {} to {}", allowed.start(), allowed.end()))),
    }
}

/// Which part of a long list is wanted.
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

    /// The answer with this part of a list. `next` says where the following part begins, if there is one.
    fn answer(&self, name: &str, items: &[Json], count: usize) -> Json {
        let end = self.from.saturating_add(items.len());
        let mut answer = json!({name: items, "count": count});
        if end < count && self.limit > 0 {
            answer["next"] = end.into();
        }
        answer
    }
}

/// Whether the state can be shown.
pub(super) fn check_joined(app: &App) -> Result<(), Problem> {
    match app.clients.joining() {
        Joining::No => Ok(()),
        Joining::Waits(what) => {
            Err(Problem { code: Some(11), ..Problem::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, &*what) })
        }
    }
}

/// A body that is one JSON value.
fn read(body: &str) -> Result<&RawValue, Problem> {
    serde_json::from_str(body).map_err(|_| Problem::bad("the body must be one JSON value, as 42 or \"text\""))
}

pub(super) async fn set(State(app): State<App>, Query(query): Query<HashMap<String, String>>) -> Answer {
    check_joined(&app)?;
    let page = Page::read(&query)?;
    let answer = app.clients.look(move |member, _| {
        let set = &member.store().set;
        let values: Vec<_> = set.values_from(page.from).take(page.limit).map(value).collect();
        page.answer("values", &values, set.len())
    });
    Ok(json(&answer.await?))
}

pub(super) async fn add_to_set(State(app): State<App>, body: String) -> Answer {
    let value = read(&body)?;
    Ok(json(&request(&app, &format!(r#"{{"type":"broadcast","msg_id":0,"message":{value}}}"#)).await?))
}

pub(super) async fn counter(State(app): State<App>) -> Answer {
    check_joined(&app)?;
    Ok(json(&app.clients.look(|member, _| json!({"value": sum(member.store().counter.value())})).await?))
}

pub(super) async fn add_to_counter(State(app): State<App>, body: String) -> Answer {
    let delta = read(&body)?;
    Ok(json(&request(&app, &format!(r#"{{"type":"add","msg_id":0,"delta":{delta}}}"#)).await?))
}

pub(super) async fn store(State(app): State<App>, Query(query): Query<HashMap<String, String>>) -> Answer {
    check_joined(&app)?;
    let page = Page::read(&query)?;
    let answer = app.clients.look(move |member, _| {
        let map = &member.store().map;
        // A key keeps its place, whatever happens to others. So the next page begins at a place, and misses none.
        let place = page.from.checked_sub(PLACE);
        let first = place.map_or_else(|| map.places().nth(page.from).unwrap_or(u32::MAX), |place| place as u32);
        let mut places = map.places_from(first);
        let entry = |place: u32| {
            let (key, new, stamp_us) = map.shown(place)?;
            Some(json!({"key": value(key), "value": value(new), "ts": stamp_us as f64 / 1e6}))
        };
        let entries: Vec<_> = places.by_ref().take(page.limit).filter_map(entry).collect();
        let mut answer = json!({"entries": entries, "count": map.len()});
        if let Some(next) = places.next().filter(|_| page.limit > 0) {
            answer["next"] = (PLACE + next as usize).into();
        }
        answer
    });
    Ok(json(&answer.await?))
}

/// The key in an address as JSON. It is a string, or an integer with `?integer`.
fn key(text: &str, query: &HashMap<String, String>) -> Result<Json, Problem> {
    if !query.contains_key("integer") {
        return Ok(text.into());
    }
    text.parse::<i64>().map(Json::from).map_err(|_| Problem::bad("with ?integer the key must be a 64-bit integer"))
}

type Asked = (State<App>, Path<String>, Query<HashMap<String, String>>);

pub(super) async fn get((State(app), Path(name), Query(query)): Asked) -> Answer {
    let key = key(&name, &query)?;
    Ok(json(&request(&app, &format!(r#"{{"type":"kv_read","msg_id":0,"key":{key}}}"#)).await?))
}

/// The empty key has an address of its own. Nothing can be written there: most likely a variable was empty.
pub(super) async fn get_empty(State(app): State<App>) -> Answer {
    Ok(json(&request(&app, r#"{"type":"kv_read","msg_id":0,"key":""}"#).await?))
}

pub(super) async fn delete_empty(State(app): State<App>) -> Answer {
    Ok(json(&request(&app, r#"{"type":"kv_delete","msg_id":0,"key":""}"#).await?))
}

pub(super) async fn put((State(app), Path(name), Query(query)): Asked, body: String) -> Answer {
    let (key, value) = (key(&name, &query)?, read(&body)?);
    Ok(json(&request(&app, &format!(r#"{{"type":"write","msg_id":0,"key":{key},"value":{value}}}"#)).await?))
}

pub(super) async fn delete((State(app), Path(name), Query(query)): Asked) -> Answer {
    let key = key(&name, &query)?;
    Ok(json(&request(&app, &format!(r#"{{"type":"kv_delete","msg_id":0,"key":{key}}}"#)).await?))
}
