//! Parses the parts of a request.

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Query;
use axum::http::header::{CONTENT_RANGE, HeaderMap, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use axum::http::{Method, StatusCode, Uri};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use super::problem::Problem;
use super::{App, REQUEST_TIMEOUT, Request, RequestBody};
use crate::config::duration::parse_duration;
use crate::handle::Required;

/// The default and the largest number of entries in one page of a list.
pub(super) const PAGE: usize = 1_000;
pub(super) const PAGE_MAX: usize = 100_000;

/// The names and values of a query.
pub(super) type Pairs = Vec<(String, String)>;
pub(super) type Parameters = Query<Pairs>;

pub(super) fn query(uri: &Uri) -> Pairs {
    raw_query(uri).map(|(name, value)| (name, String::from_utf8_lossy_owned(value))).collect()
}

/// Like [`query`], with the values as bytes.
pub(super) fn raw_query(uri: &Uri) -> impl Iterator<Item = (String, Vec<u8>)> {
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>();
    uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (String::from_utf8_lossy_owned(decode(name)), decode(value))
    })
}

/// Percent-decodes a name in the path.
pub(super) fn decoded(segment: &str) -> Result<Cow<'_, str>, Problem> {
    percent_decode_str(segment).decode_utf8().map_err(|_| Problem::bad("the name in the path is not valid UTF-8"))
}

/// The values of the `allowed` parameters. Any other parameter, or a repeated one, is an error.
pub(super) fn parameters<'a, const N: usize>(
    query: &'a [(String, String)],
    allowed: [&str; N],
) -> Result<[Option<&'a str>; N], Problem> {
    parameters_besides(query, allowed, std::iter::empty())
}

/// Like [`parameters`], and also accepts the `others`, which the caller reads itself.
pub(super) fn parameters_besides<'a, const N: usize>(
    query: &'a [(String, String)],
    allowed: [&str; N],
    others: impl Iterator<Item = &'static str> + Clone,
) -> Result<[Option<&'a str>; N], Problem> {
    let mut values = [None; N];
    for (name, value) in query {
        if others.clone().any(|other| other == name) {
            continue;
        }
        let Some(at) = allowed.iter().position(|allowed| allowed == name) else {
            let others: Vec<_> = others.collect();
            let allowed = if N == 0 { "none".into() } else { [&allowed, &others[..]].concat().join(", ") };
            return Err(Problem::bad(format!("unknown parameter `{name}`. Allowed: {allowed}")));
        };

        if values[at].is_some() {
            return Err(Problem::bad(format!("duplicate parameter `{name}`")));
        }
        values[at] = Some(value.as_str());
    }
    Ok(values)
}

/// A boolean parameter. It is true if it has no value.
pub(super) fn flag(name: &str, text: Option<&str>) -> Result<bool, Problem> {
    match text.map(str::to_ascii_lowercase).as_deref() {
        Some("" | "1" | "true") => Ok(true),
        None | Some("0" | "false") => Ok(false),
        Some(_) => Err(Problem::bad(format!("{name} must be true or false"))),
    }
}

pub(super) fn number(
    name: &str,
    text: Option<&str>,
    default: usize,
    allowed: RangeInclusive<usize>,
) -> Result<usize, Problem> {
    match text.map(str::parse) {
        None => Ok(default),
        Some(Ok(number)) if allowed.contains(&number) => Ok(number),
        Some(_) => Err(Problem::bad(format!("{name} must be from {} to {}", allowed.start(), allowed.end()))),
    }
}

/// The parameter `ttl`, in milliseconds.
pub(super) fn ttl_ms(text: &str) -> Result<u64, Problem> {
    let ttl = parse_duration(text).map_err(|why| Problem::bad(format!("ttl: {why}")))?;
    if !(Duration::from_millis(1)..=Duration::from_secs(u32::MAX.into())).contains(&ttl) {
        return Err(Problem::bad(format!("ttl must be from 1 ms to {} seconds", u32::MAX)));
    }
    Ok(ttl.as_millis() as u64)
}

/// The parameter `members`: how many members have to store a write before the response. Too large a number is rejected
/// before anything is written.
pub(super) fn required_copies(app: &App, members: Option<&str>) -> Result<Option<Required>, Problem> {
    let required = match members {
        None => return Ok(None),
        Some("majority") => Required::Majority(app.handle.majority()),
        Some(_) => number("members", members, 0, 1..=usize::MAX)
            .map(Required::Members)
            .map_err(|_| Problem::bad("members must be a positive number or majority"))?,
    };

    let size = app.handle.status().replica().members.len();
    if required.members() > size {
        let required = required.members();
        let detail = format!("{required} members are required, but the cluster has {size}: nothing was written");
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
    }
    Ok(Some(required))
}

/// Rejects a write with a header that would restrict it, because no endpoint can honor one.
pub(super) fn reject_unsupported_headers(method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    if method.is_safe() {
        return Ok(());
    }
    for name in headers.keys() {
        let why = if [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE].contains(name) {
            "conditional writes are not supported, because another node may write concurrently"
        } else if name == CONTENT_RANGE {
            "partial writes are not supported; send the whole value"
        } else {
            continue;
        };
        return Err(Problem::bad(format!("{name}: {why}. Nothing was written")));
    }
    Ok(())
}

/// For an endpoint without parameters.
pub(super) fn reject_parameters(uri: &Uri) -> Result<(), Problem> {
    parameters(&query(uri), []).map(|[]| ())
}

pub(super) async fn body_bytes(app: &App, request: Request<impl RequestBody>) -> Result<Vec<u8>, Problem> {
    body_bytes_up_to(app.config.body_bytes, request).await.map(Vec::from)
}

pub(super) async fn body_bytes_up_to(limit: usize, request: Request<impl RequestBody>) -> Result<Bytes, Problem> {
    let body = timeout(REQUEST_TIMEOUT, Limited::new(request.into_body(), limit).collect()).await;
    let body = body.map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body"))?;
    let body = body.map_err(|error| match error.is::<LengthLimitError>() {
        true => Problem::body_too_large(limit),
        false => Problem::bad(format!("the request body is incomplete or malformed: {error}")),
    })?;
    Ok(body.to_bytes())
}
