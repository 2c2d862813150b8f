//! Builds the responses that several endpoints share.

use std::fmt::Write as _;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderName, HeaderValue, Response, StatusCode};
use axum::response::IntoResponse as _;
use rumormill_core::Receipt;
use serde_json::Value as Json;

use super::problem::Problem;
use super::{App, Reply};
use crate::clock::deadline_after;
use crate::handle::Required;

/// How long a write waits for the copies that the client has asked for.
const COPIES_TIMEOUT: Duration = Duration::from_secs(4);

const REMAINING_MS: HeaderName = HeaderName::from_static("rumormill-remaining-ms");

/// Headers that keep a proxy from buffering or caching an event stream.
pub(super) const UNBUFFERED: [(&str, &str); 2] = [("x-accel-buffering", "no"), ("cache-control", "no-store")];

pub(super) fn json(value: &Json) -> Response<Body> {
    json_text(format!("{value}\n"))
}

/// A page of a list. `entries` are JSON values, separated by commas.
pub(super) fn page(mut entries: String, count: usize, next: Option<Json>) -> Response<Body> {
    let next = next.map_or_default(|next| format!(",\"next\":{next}"));
    entries.insert_str(0, "{\"entries\":[");
    entries += &format!("],\"count\":{count}{next}}}\n");
    json_text(entries)
}

/// Appends a JSON value to the `entries` of a [`page`].
pub(super) fn push_entry(entries: &mut String, entry: &str) {
    if !entries.is_empty() {
        entries.push(',');
    }
    entries.push_str(entry);
}

fn json_text(text: String) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    response
}

/// A stored value and the time until it expires, with headers that keep a browser from running it as a page or a script.
pub(super) fn stored(value: Vec<u8>, remaining_ms: Option<u64>) -> Response<Body> {
    let content_type =
        if str::from_utf8(&value).is_ok() { "text/plain; charset=utf-8" } else { "application/octet-stream" };
    let headers = [
        (CONTENT_TYPE, content_type),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, "sandbox"),
        (CACHE_CONTROL, "no-store"),
    ];

    let mut response = (headers.map(|(name, value)| (name, HeaderValue::from_static(value))), value).into_response();
    if let Some(remaining_ms) = remaining_ms {
        response.headers_mut().insert(REMAINING_MS, remaining_ms.into());
    }
    response
}

/// The response to a committed write, after waiting for the `required` copies. Only writes of keys have a timestamp.
pub(super) async fn reply_to_write(app: &App, receipt: Receipt, required: Option<Required>) -> Reply {
    let mut body = String::with_capacity(48);
    body.push('{');
    // Writing to a String cannot fail.
    if receipt.stamp_us > 0 {
        let _ = write!(body, "\"ts\":{}.{:06}", receipt.stamp_us / 1_000_000, receipt.stamp_us % 1_000_000);
    }
    if let Some(required) = required {
        let members = await_copies(app, receipt, required, Retry::Safe).await?;
        let _ = write!(body, "{}\"members\":{members}", if receipt.stamp_us > 0 { "," } else { "" });
    }
    body.push_str("}\n");
    Ok(json_text(body))
}

/// What happens if a client repeats a write.
#[derive(Clone, Copy)]
pub(super) enum Retry {
    Safe,
    CountsTwice,
}

/// Waits for the `required` copies of a committed write, and returns their number.
pub(super) async fn await_copies(
    app: &App,
    receipt: Receipt,
    required: Required,
    retry: Retry,
) -> Result<usize, Problem> {
    let (members, required) = app.handle.await_required(receipt, required, deadline_after(COPIES_TIMEOUT)).await;
    if members >= required {
        return Ok(members);
    }

    let why = format!("written, but confirmed by only {members} of {required} required members");
    Err(match retry {
        Retry::Safe => Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("{why}. Safe to retry")),
        Retry::CountsTwice => Problem::maybe_counted(why),
    })
}

pub(super) fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    ([(ALLOW, allowed)], Problem::method_not_allowed()).into_response()
}
