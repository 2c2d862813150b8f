//! Reads whole keys of any type, and reads and changes their TTLs.

use std::io::{self, IsTerminal as _, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::call::Node;
use super::failure::Failure;
use super::many;
use super::response::found;
use super::show::{cell, field, plain, row};

/// Whether a value has to be sent as it is, because a JSON string cannot carry it, or only at several times its size.
pub(super) fn is_binary(value: &[u8]) -> bool {
    let is_control = |char: char| char.is_ascii_control() && !char.is_ascii_whitespace();
    !str::from_utf8(value).is_ok_and(|text| !text.starts_with('\u{fdd0}') && !text.contains(is_control))
}

/// `ctl get` for a key of any type.
pub(super) async fn get(
    node: &Node<'_>,
    key: &str,
    database: u8,
    is_raw: bool,
    is_json: bool,
) -> Result<String, Failure> {
    let path = many::key_path(key, database);
    let (status, body) = node.fetch(&path).await?;
    // A conflict means that the key is a collection.
    if status == StatusCode::CONFLICT && !is_raw {
        let entries = many::items(node, &(path + "&entries"), "entries").await?;
        let line = |entry: &Value| match (field(entry, "field"), field(entry, "value").unwrap_or_default()) {
            (Some(name), value) => row(&name, &value) + "\n",
            (None, member) if entry.get("score").is_some() => row(&member, &plain(&entry["score"])) + "\n",
            (None, member) => cell(&member) + "\n",
        };
        return Ok(if is_json {
            format!("{}\n", json!({"key": key, "entries": entries}))
        } else {
            entries.iter().map(line).collect()
        });
    }
    string(key, &found(status, body)?, is_raw, is_json)
}

/// Formats a string. With `is_raw`, it is printed here, because it need not be text.
pub(super) fn string(key: &str, value: &[u8], is_raw: bool, is_json: bool) -> Result<String, Failure> {
    if is_raw && !io::stdout().is_terminal() {
        return match io::stdout().write_all(value).and_then(|()| io::stdout().flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("standard output: {error}").into()),
            _ => Ok(String::new()),
        };
    }

    let entry = match str::from_utf8(value) {
        Ok(text) => json!({"key": key, "value": text}),
        Err(_) => json!({"key": key, "value_base64": BASE64_STANDARD.encode(value)}),
    };
    let line = if is_json { entry.to_string() } else { field(&entry, "value").unwrap_or_default() };
    Ok(line + "\n")
}

/// `ctl ttl`: the remaining seconds, or `none`.
pub(super) async fn ttl(node: &Node<'_>, key: &str, database: u8, is_json: bool) -> Result<String, Failure> {
    let answer = node.find(&(many::key_path(key, database) + "&info")).await?;
    if is_json {
        return Ok(answer);
    }
    let remaining_ms = serde_json::from_str::<Value>(&answer).unwrap_or_default()["remaining_ms"].as_u64();
    Ok(remaining_ms.map_or_else(|| "none\n".into(), |ms| format!("{}\n", ms.div_ceil(1_000))))
}

/// `ctl expire` and `ctl persist`. `change` is the parameter that says which.
pub(super) async fn set_ttl(
    node: &Node<'_>,
    path: String,
    change: &str,
    members: Option<&str>,
    is_json: bool,
) -> Result<String, Failure> {
    let members = members.map(|members| format!("&members={}", utf8_percent_encode(members, NON_ALPHANUMERIC)));
    let answer = node.find_with(Method::PATCH, &format!("{path}&{change}{}", members.unwrap_or_default())).await?;
    Ok(if is_json { answer } else { "ok\n".into() })
}
