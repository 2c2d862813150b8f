//! Bulk commands: whole lists, deletion by prefix, export and import.

use std::collections::HashMap;
use std::io::{self, Read as _};

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::call::Node;
use super::show::plain;
use super::{Done, Failure};

/// Entries per page.
const PAGE_SIZE: usize = 10_000;
/// Limits for one batch of writes: their number, and their bytes excluding the last one.
const BATCH: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;

/// Fetches all pages of a list.
pub(super) async fn items(node: &Node<'_>, path: &str, name: &str) -> Result<Vec<Value>, String> {
    let (mut items, mut from) = (Vec::new(), String::new());
    let sign = if path.contains('?') { '&' } else { '?' };
    loop {
        let mut part = node.json(&format!("{path}{sign}limit={PAGE_SIZE}{from}")).await?;
        items.append(part[name].as_array_mut().unwrap_or(&mut Vec::new()));
        if part["next"].is_null() {
            return Ok(items);
        }
        from = format!("&from={}", plain(&part["next"]));
    }
}

/// The path that lists the keys with a prefix.
pub(super) fn below(prefix: &str) -> String {
    format!("/keys?prefix={}", utf8_percent_encode(prefix, NON_ALPHANUMERIC))
}

/// Deletes all keys with a prefix, and returns their number.
pub(super) async fn delete(node: &Node<'_>, prefix: &str) -> Result<usize, String> {
    let entries = items(node, &(below(prefix) + "&keys_only"), "entries").await?;
    let body = |entry: &Value| json!({"type": "kv_delete", "msg_id": 0, "key": entry["key"]});
    // A prefix is not meant to match integer keys.
    let texts = entries.iter().filter(|entry| entry["integer_key"] != true);
    let bodies: Vec<_> = texts.map(body).enumerate().collect();
    send(node, &bodies).await.map_err(|(_, why)| why)?;
    Ok(bodies.len())
}

/// Sends numbered requests of the line protocol. An error names the first that was rejected.
async fn send(node: &Node<'_>, requests: &[(usize, Value)]) -> Result<(), (usize, String)> {
    let Some((first, _)) = requests.first() else { return Ok(()) };
    let (health, _) = node.state("/health").await.map_err(|why| (*first, why))?;
    let name = serde_json::from_str::<Value>(&health).unwrap_or_default()["name"].take();
    let mut rest = requests;
    while let Some((first, _)) = rest.first() {
        let (mut lines, mut sent) = (String::new(), 0);
        for (_, body) in rest.iter().take(BATCH) {
            lines += &format!("{}\n", json!({"src": "ctl", "dest": name, "body": body}));
            sent += 1;
            if lines.len() > BATCH_BYTES {
                break;
            }
        }
        let replies = node.ask(Method::POST, "/lines", lines).await.map_err(|why| (*first, why))?;
        let mut replies = replies.lines().map(|reply| serde_json::from_str::<Value>(reply).unwrap_or_default());
        for (number, _) in &rest[..sent] {
            let mut reply = replies.next().ok_or((*number, "the node has not answered in time".into()))?;
            if reply["body"]["type"] == "error" {
                return Err((*number, reply["body"]["text"].take().as_str().unwrap_or("refused").to_owned()));
            }
        }
        rest = &rest[sent..];
    }
    Ok(())
}

/// Like `all`, for a list that older nodes do not have.
async fn new_items(node: &Node<'_>, path: &str) -> Result<Option<Vec<Value>>, Failure> {
    match node.find(&format!("{path}?limit=1")).await {
        Err(Failure { was_done: Done::No, .. }) => Ok(None),
        found => {
            found?;
            Ok(Some(items(node, path, "entries").await?))
        }
    }
}

/// Converts an entry of `/keys`, where integers are flagged strings, to a backup line.
fn line_of(entry: &Value) -> Value {
    let value = |name: &str, mark: &str| {
        let integer = entry[name].as_str().filter(|_| entry[mark] == true).and_then(|text| text.parse::<i64>().ok());
        integer.map_or_else(|| entry[name].clone(), Value::from)
    };
    let mut line = json!({"key": value("key", "integer_key"), "value": value("value", "integer_value")});
    if !entry["ttl"].is_null() {
        line["ttl"] = entry["ttl"].clone();
    }
    line
}

/// Exports all data as JSON lines.
pub(super) async fn export(node: &Node<'_>) -> Result<String, Failure> {
    let mut lines = vec![json!({"counter": null, "value": node.json("/counter").await?["value"]})];
    lines.extend(items(node, "/set", "values").await?.into_iter().map(|value| json!({"set": null, "value": value})));
    lines.extend(new_items(node, "/counters").await?.unwrap_or_default());
    for set in new_items(node, "/sets").await?.unwrap_or_default() {
        let path = format!("/sets/{}", utf8_percent_encode(&plain(&set["set"]), NON_ALPHANUMERIC));
        let elements = items(node, &path, "entries").await?;
        lines.extend(elements.iter().map(|element| json!({"set": set["set"], "value": element["value"]})));
    }
    match new_items(node, "/keys").await? {
        Some(entries) => lines.extend(entries.iter().map(line_of)),
        None => {
            let entry = |entry: Value| json!({"key": entry["key"], "value": entry["value"]});
            lines.extend(items(node, "/store", "entries").await?.into_iter().map(entry));
        }
    }
    Ok(lines.into_iter().map(|line| format!("{line}\n")).collect())
}

/// The current counter totals. The unnamed counter is that of `/counter`.
type Counted = HashMap<Option<String>, i128>;

/// The request that restores one backup line.
fn request(line: &str, counted: &mut Counted) -> Result<Value, String> {
    let mut entry: Map<String, Value> = serde_json::from_str(line).map_err(|_| "this is no object of JSON")?;
    let is_value = |value: &Value| value.is_i64() || value.is_string();
    let value = entry.shift_remove("value").filter(is_value).ok_or("value must be there, as an integer or a string")?;
    let ttl = entry.shift_remove("ttl");
    let mut rest = entry.into_iter();
    match (rest.next(), rest.next(), ttl) {
        (Some((what, key)), None, None) if what == "key" && is_value(&key) => {
            Ok(json!({"type": "write", "msg_id": 0, "key": key, "value": value}))
        }
        (Some((what, key)), None, Some(ttl)) if what == "key" && is_value(&key) => {
            ttl.as_u64().filter(|ttl| (1..=u32::MAX.into()).contains(ttl)).ok_or("ttl must be seconds, from 1 on")?;
            Ok(json!({"type": "kv_write", "msg_id": 0, "key": key, "value": value, "ttl": ttl}))
        }
        (Some((what, Value::Null)), None, None) if what == "set" => {
            Ok(json!({"type": "broadcast", "msg_id": 0, "message": value}))
        }
        (Some((what, Value::String(set))), None, None) if what == "set" => {
            Ok(json!({"type": "set_add", "msg_id": 0, "set": set, "element": value}))
        }
        (Some((what, name @ (Value::Null | Value::String(_)))), None, None) if what == "counter" => {
            let saved = value.as_i64().ok_or("the counter must be an integer of 64 bits")?;
            let name = name.as_str().map(str::to_owned);
            let delta = missing(saved, counted.entry(name.clone()).or_default())?;
            Ok(match name {
                None => json!({"type": "add", "msg_id": 0, "delta": delta}),
                Some(name) => json!({"type": "counter_add", "msg_id": 0, "counter": name, "delta": delta}),
            })
        }
        _ => {
            Err(r#"beside value there must be "key", which can have a "ttl", or "set" or "counter", and nothing else"#
                .into())
        }
    }
}

/// The amount to add to a counter whose backup value is `saved`. Additions since the backup are kept, and a second
/// import adds nothing.
fn missing(saved: i64, counted: &mut i128) -> Result<i64, String> {
    let missing = i128::from(saved) - *counted;
    if missing.signum() != i128::from(saved.signum()) {
        return Ok(0);
    }
    *counted = saved.into();
    missing.try_into().map_err(|_| "the counter lacks more than 64 bits can hold".into())
}

/// Fetches all counter totals.
async fn counted(node: &Node<'_>) -> Result<Counted, Failure> {
    let value = |value: &Value| plain(value).parse::<i128>().unwrap_or_default();
    let mut counted = Counted::from([(None, value(&node.json("/counter").await?["value"]))]);
    let named = new_items(node, "/counters").await?.unwrap_or_default();
    counted.extend(named.iter().map(|entry| (Some(plain(&entry["counter"])), value(&entry["value"]))));
    Ok(counted)
}

/// Imports the output of `export` from stdin, and returns the number of lines.
pub(super) async fn import(node: &Node<'_>) -> Result<usize, Failure> {
    let mut text = String::new();
    io::stdin().read_to_string(&mut text).map_err(|error| format!("standard input: {error}"))?;
    let mut counted = counted(node).await?;
    let lines = text.trim_start_matches('\u{feff}').lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let requests: Result<Vec<_>, _> = lines
        .map(|(at, line)| {
            let request =
                request(line, &mut counted).map_err(|why| format!("line {}: {why}. Nothing was changed", at + 1))?;
            Ok::<_, String>((at + 1, request))
        })
        .collect();
    let requests = requests?;
    let refused = |(line, why)| format!("line {line}: {why}. The lines before it are written: importing again is safe");
    send(node, &requests).await.map_err(refused)?;
    Ok(requests.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_adds_to_a_counter_only_what_is_missing() {
        for (saved, counted, delta) in
            [(5, 0, 5), (5, 3, 2), (5, 9, 0), (-5, -3, -2), (-5, 2, -7), (0, 4, 0), (i64::MIN, 0, i64::MIN)]
        {
            let mut now = counted;
            assert_eq!(missing(saved, &mut now), Ok(delta), "{saved} {counted}");
            assert_eq!(now, counted + i128::from(delta));
            assert_eq!(missing(saved, &mut now), Ok(0), "once more");
        }
        assert!(missing(i64::MAX, &mut -1).is_err());
    }
}
