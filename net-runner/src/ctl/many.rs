//! Whole lists, and deletion by prefix.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::batch::{Outcome, Writer};
use super::call::Node;
use super::catch_up::{self, State};
use super::progress::warn;
use super::show::plain;
use super::{Done, Failure};

/// Entries per page.
const PAGE_SIZE: usize = 10_000;

/// Passes each page of a list to `take`. `name` is the field that has the items.
pub(super) async fn pages(
    node: &Node<'_>,
    path: &str,
    name: &str,
    mut take: impl FnMut(Vec<Value>),
) -> Result<(), String> {
    let mut from = String::new();
    let sign = if path.contains('?') { '&' } else { '?' };
    loop {
        let mut page = node.json(&format!("{path}{sign}limit={PAGE_SIZE}{from}")).await?;
        let items = page.get_mut(name).and_then(Value::as_array_mut);
        take(std::mem::take(items.ok_or_else(|| format!("the response of {path} has no list {name:?}"))?));
        if page["next"].is_null() {
            return Ok(());
        }
        from = format!("&from={}", plain(&page["next"]));
    }
}

/// Fetches all pages of a list.
pub(super) async fn items(node: &Node<'_>, path: &str, name: &str) -> Result<Vec<Value>, String> {
    let mut items = Vec::new();
    pages(node, path, name, |page| items.extend(page)).await?;
    Ok(items)
}

/// Whether the node has a list that version 0.1.0 does not have.
pub(super) async fn has_list(node: &Node<'_>, path: &str) -> Result<bool, Failure> {
    match node.find(&format!("{path}?limit=1")).await {
        Err(Failure { was_done: Done::No, .. }) => Ok(false),
        found => found.map(|_| true),
    }
}

/// The path that lists the keys with a prefix.
pub(super) fn below(prefix: &str) -> String {
    format!("/keys?prefix={}", utf8_percent_encode(prefix, NON_ALPHANUMERIC))
}

/// Deletes all keys with a prefix, and returns their number.
pub(super) async fn delete(node: &Node<'_>, prefix: &str) -> Result<usize, String> {
    let state = catch_up::state(node).await?;
    let mut entries = items(node, &(below(prefix) + "&keys_only"), "entries").await?;
    if let State::Behind(why) = state {
        warn(&format!("keys that the node has not received yet will remain: {why}"));
    }
    // A prefix is not meant to match integer keys.
    entries.retain(|entry| entry["integer_key"] != true);
    let mut writer = Writer::new(node, entries.len()).await?;
    writer.send(entries.iter().map(|entry| Ok(json!({"type": "kv_delete", "key": entry["key"]}))).enumerate()).await;
    match writer.exceptions().into_keys().next() {
        Some(Outcome::NotWritten(why) | Outcome::Unknown(why)) => {
            Err(format!("{why}. {} of {} deletions are confirmed", writer.count(&Outcome::Written), entries.len()))
        }
        _ => Ok(entries.len()),
    }
}
