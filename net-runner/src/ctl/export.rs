//! `ctl export`.

use std::time::{SystemTime, UNIX_EPOCH};

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::call::Node;
use super::catch_up::Wait;
use super::failure::{Done, Failure};
use super::formats::{EXPIRES_AT, EXPIRING, FORMAT, FORMAT_VERSION, LINE_COUNT, is_oversized};
use super::import_lock;
use super::many::{has_list, items, pages, path_of};
use super::progress::Progress;
use super::show::plain;

/// The databases of Redis clients.
const DATABASES: u8 = 16;
/// How often a large hash or set is read if it keeps being replaced meanwhile.
const READ_ATTEMPTS: usize = 3;

/// The wall clock in Unix milliseconds.
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Converts an entry of `/keys`, where integers are flagged strings, to a backup line.
///
/// Only integers and text of up to 64 KiB in database 0 have the field `key`. All other keys have `type` and
/// `name`, so that a script for the older format does not mistake them.
fn key_line(entry: &Value, database: u8, now_ms: u64) -> Value {
    let value = |name: &str, mark: &str| {
        let integer = entry[name].as_str().filter(|_| entry[mark] == true).and_then(|text| text.parse::<i64>().ok());
        integer.map_or_else(|| entry[name].clone(), Value::from)
    };
    let mut line = json!({"key": value("key", "integer_key"), "value": value("value", "integer_value")});
    if database > 0 || [&line["key"], &line["value"]].into_iter().any(|part| part.is_null() || is_oversized(part)) {
        let (name, value) = (line["key"].take(), line["value"].take());
        line = json!({"type": entry["type"].as_str().unwrap_or("string"), "db": database});
        let binary = [("name_base64", "key_base64"), ("value_base64", "value_base64"), ("entries", "entries")];
        let fields =
            [("name", name), ("value", value)].into_iter().chain(binary.map(|(to, from)| (to, entry[from].clone())));
        fields.filter(|(_, value)| !value.is_null()).for_each(|(name, value)| line[name] = value);
    }
    if let Some(ttl_s) = entry["ttl"].as_u64() {
        // Version 0.1.1 reports only when the key was written.
        let written_ms = entry["ts"].as_f64().map_or(now_ms, |ts| (ts * 1e3) as u64);
        let deadline_ms = match entry["remaining_ms"].as_u64() {
            Some(remaining_ms) => now_ms.saturating_add(remaining_ms),
            None => written_ms.saturating_add(ttl_s.saturating_mul(1_000)),
        };
        // A Redis client can set a deadline beyond the longest TTL that an import accepts.
        (line["ttl"], line[EXPIRES_AT]) = (ttl_s.min(u32::MAX.into()).into(), deadline_ms.into());
    }
    line
}

fn counter_line(entry: &Value, now_ms: u64) -> Value {
    let mut line = json!({"counter": entry["counter"], "value": entry["value"]});
    if let Some(remaining_ms) = entry["remaining_ms"].as_u64() {
        (line[EXPIRING], line["ttl"]) = (entry[EXPIRING].clone(), remaining_ms.div_ceil(1_000).max(1).into());
        line[EXPIRES_AT] = now_ms.saturating_add(remaining_ms).into();
    }
    line
}

/// Reads a hash or set that was too large for the list of keys. Returns `None` if it no longer exists.
async fn large_key_line(node: &Node<'_>, mut entry: Value, database: u8) -> Result<Option<Value>, String> {
    let path = path_of(&entry, database);
    let why = |why: &str| format!("cannot read {path}: {why}");
    let mut attempts = 0;
    loop {
        attempts += 1;
        let entries = items(node, &format!("{path}&entries"), "entries").await;
        let current: Value = match node.find(&format!("{path}&info")).await {
            Ok(info) => serde_json::from_str(&info).map_err(|error| why(&error.to_string()))?,
            Err(Failure { was_done: Done::No, .. }) => return Ok(None),
            Err(failure) => return Err(why(&failure.why)),
        };
        if current["type"] == "string" {
            return Ok(None);
        }
        // The timestamp is that of the key's creation, so the same one means that all pages belong together.
        if std::mem::replace(&mut entry, current)["ts"] == entry["ts"] || attempts == READ_ATTEMPTS {
            let (mut line, entries) = (key_line(&entry, database, now_ms()), entries.map_err(|error| why(&error))?);
            let is_empty = entries.is_empty();
            line["entries"] = entries.into();
            return Ok(Some(line).filter(|_| !is_empty));
        }
    }
}

/// Reads a set through the line protocol, because version 0.1.1 has no path for the set with the empty name.
async fn read_set(node: &Node<'_>, set: &str) -> Result<Vec<Value>, String> {
    let name = node.name().await?;
    let request = json!({"src": "ctl", "dest": name, "body": {"type": "set_read", "msg_id": 0, "set": set}});
    let reply = node.ask(Method::POST, "/lines", request.to_string()).await?;
    let elements = serde_json::from_str::<Value>(&reply).unwrap_or_default()["body"]["value"].as_array().cloned();
    elements.ok_or_else(|| format!("unexpected reply {reply:?}"))
}

async fn elements(node: &Node<'_>, set: &str) -> Result<Vec<Value>, String> {
    let elements = match items(node, &format!("/sets/{}", utf8_percent_encode(set, NON_ALPHANUMERIC)), "entries").await
    {
        Ok(entries) => Ok(entries.iter().map(|entry| entry["value"].clone()).collect()),
        Err(_) if set.is_empty() => read_set(node, set).await,
        Err(why) => Err(why),
    };
    elements.map_err(|why| format!("cannot read the set {set:?}: {why}"))
}

/// Exports all data as JSON lines. Nothing is returned unless all of it was read.
pub(super) async fn export(node: &Node<'_>, wait: Wait) -> Result<String, Failure> {
    wait.until_caught_up(node).await?;
    let counter = node.json("/counter").await?["value"].clone();
    let mut lines = vec![json!({"counter": null, "value": counter, FORMAT: FORMAT_VERSION})];
    let mut progress = Progress::new();
    let mut add = |new: &mut dyn Iterator<Item = Value>| {
        lines.extend(new);
        progress.show(&format!("read {} entries", lines.len()));
    };
    pages(node, "/set", "values", |page| add(&mut page.into_iter().map(|value| json!({"set": null, "value": value}))))
        .await?;
    if has_list(node, "/counters").await? {
        pages(node, "/counters", "entries", |page| add(&mut page.iter().map(|entry| counter_line(entry, now_ms()))))
            .await?;
        for set in items(node, "/sets", "entries").await? {
            let elements = elements(node, &plain(&set["set"])).await?;
            add(&mut elements.into_iter().map(|element| json!({"set": set["set"], "value": element})));
        }
    }
    let keys = if has_list(node, "/keys").await? { "/keys" } else { "/store" };
    let databases = if node.supports(Method::GET, "/keys?db=1&limit=1").await? { DATABASES } else { 1 };
    for database in 0..databases {
        let (path, mut large) = (if database == 0 { keys.into() } else { format!("{keys}?db={database}") }, Vec::new());
        pages(node, &path, "entries", |mut page| {
            large.extend(page.extract_if(.., |entry| entry["count"].is_u64() && entry["entries"].is_null()));
            let (entries, now_ms) = (page.iter().filter(|entry| !import_lock::is_claim(&entry["key"])), now_ms());
            add(&mut entries.map(|entry| key_line(entry, database, now_ms)));
        })
        .await?;
        for entry in large {
            add(&mut large_key_line(node, entry, database).await?.into_iter());
        }
    }
    wait.check_again(node).await?;
    let count = lines.len();
    lines[count - 1][LINE_COUNT] = count.into();
    Ok(lines.into_iter().map(|line| format!("{line}\n")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_comes_from_the_remaining_time_or_else_from_the_timestamp() {
        let mut entry = json!({"key": "a", "value": "b", "ts": 100.5, "ttl": 10});
        assert_eq!(key_line(&entry, 0, 108_000)[EXPIRES_AT], 110_500);
        entry["remaining_ms"] = 7_000.into();
        assert_eq!(key_line(&entry, 0, 108_000)[EXPIRES_AT], 115_000);
        entry["ttl"] = 9_999_999_999_u64.into();
        assert_eq!(key_line(&entry, 0, 108_000)["ttl"], u32::MAX);
    }
}
