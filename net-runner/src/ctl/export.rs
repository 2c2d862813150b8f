//! `ctl export`.

use std::time::{SystemTime, UNIX_EPOCH};

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::call::Node;
use super::catch_up::Wait;
use super::formats::{EXPIRES_AT, FORMAT, FORMAT_VERSION, LINE_COUNT};
use super::many::{has_list, items, pages};
use super::progress::Progress;
use super::show::plain;
use super::{Failure, import_lock};

/// The wall clock in Unix milliseconds.
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Converts an entry of `/keys`, where integers are flagged strings, to a backup line.
fn key_line(entry: &Value, now_ms: u64) -> Value {
    let value = |name: &str, mark: &str| {
        let integer = entry[name].as_str().filter(|_| entry[mark] == true).and_then(|text| text.parse::<i64>().ok());
        integer.map_or_else(|| entry[name].clone(), Value::from)
    };
    let mut line = json!({"key": value("key", "integer_key"), "value": value("value", "integer_value")});
    if let Some(ttl_s) = entry["ttl"].as_u64() {
        // Below feature level 1, a node knows only when the key was written.
        let written_ms = entry["ts"].as_f64().map_or(now_ms, |ts| (ts * 1e3) as u64);
        let deadline_ms = match entry["remaining_ms"].as_u64() {
            Some(remaining_ms) => now_ms.saturating_add(remaining_ms),
            None => written_ms.saturating_add(ttl_s.saturating_mul(1_000)),
        };
        (line["ttl"], line[EXPIRES_AT]) = (ttl_s.into(), deadline_ms.into());
    }
    line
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
        pages(node, "/counters", "entries", |page| add(&mut page.into_iter())).await?;
        for set in items(node, "/sets", "entries").await? {
            let elements = elements(node, &plain(&set["set"])).await?;
            add(&mut elements.into_iter().map(|element| json!({"set": set["set"], "value": element})));
        }
    }
    let keys = if has_list(node, "/keys").await? { "/keys" } else { "/store" };
    pages(node, keys, "entries", |page| {
        let (entries, now_ms) = (page.iter().filter(|entry| !import_lock::is_claim(&entry["key"])), now_ms());
        add(&mut entries.map(|entry| key_line(entry, now_ms)));
    })
    .await?;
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
        assert_eq!(key_line(&entry, 108_000)[EXPIRES_AT], 110_500);
        entry["remaining_ms"] = 7_000.into();
        assert_eq!(key_line(&entry, 108_000)[EXPIRES_AT], 115_000);
    }
}
