//! `/keys`: each key is a URL, and the request or response body is its value.

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use rumormill_core::id::json_len;
use rumormill_core::storage::TEXT_BYTES_MAX;
use rumormill_core::{OperationErrorKind as Kind, Value};

use super::problem::{HOW_BYTES_COUNT, Problem};
use super::request::{Parameters, body, decoded, flag, parameters, query, required_copies, ttl_ms};
use super::response::{method_not_allowed, text, written};
use super::scan::Detail;
use super::{App, Reply, Request, RequestBody, list, watch};
use crate::handle::Access;
use crate::keyspace::{Filter, List, Stored};
use crate::replica::{Op, OpError};

pub(super) const PREFIX: &str = "/keys/";

/// `GET /keys`
pub(super) async fn list(State(app): State<App>, Query(query): Parameters, headers: HeaderMap) -> Reply {
    let [prefix, from, limit, keys_only, watch] =
        parameters(&query, ["prefix", "from", "limit", "keys_only", "watch"])?;
    let detail = if flag("keys_only", keys_only)? { Detail::Names } else { Detail::Full };
    list::respond(&app, List::Keys, [prefix, from, limit, watch], detail, &headers).await
}

/// `/keys/KEY`
pub(super) async fn key(app: &App, request: Request<impl RequestBody>) -> Reply {
    let key = decoded(request.uri().path().strip_prefix(PREFIX).unwrap_or_default())?.into_owned();
    let query = query(request.uri())?;
    match *request.method() {
        Method::GET => {
            let [watch] = parameters(&query, ["watch"])?;
            if flag("watch", watch)? {
                return Ok(watch::respond(app, Filter::One((List::Keys, (&*key).into())), request.headers()));
            }
            get(app, key).await
        }
        Method::HEAD => {
            parameters(&query, [])?;
            get(app, key).await
        }
        Method::PUT => put(app, key, &query, request).await,
        Method::DELETE => {
            let [members] = parameters(&query, ["members"])?;
            let copies = required_copies(app, members)?;
            written(app, app.handle.execute(Op::Delete { key }).await?, copies).await
        }
        _ => Ok(method_not_allowed("GET,HEAD,PUT,DELETE")),
    }
}

async fn get(app: &App, key: String) -> Reply {
    app.handle.admit(Access::Read)?;
    let read = app.handle.query(move |member, now| {
        let error = match member.read_key(now, Value::Text(&key)) {
            Ok(Value::Text(value)) => return Ok(value.to_owned()),
            Ok(Value::Int(value)) => return Ok(value.to_string()),
            Err(error) => error,
        };
        let mut problem = Problem::from(OpError::Rejected(error));
        if let (Kind::NotFound, Ok(integer)) = (error.kind(), key.parse())
            && member.read_key(now, Value::Int(integer)).is_ok()
        {
            problem.detail =
                format!("the string key {key:?} does not exist, but an integer key does: /store/{integer}?integer");
        }
        Err(problem)
    });
    Ok(text(read.await??))
}

/// `PUT /keys/KEY`. The `ttl` parameter is in seconds, and `members` is the number of copies to wait for.
async fn put(app: &App, key: String, query: &[(String, String)], request: Request<impl RequestBody>) -> Reply {
    let [members, integer, ttl] = parameters(query, ["members", "integer_value", "ttl"])?;
    let ttl_ms = ttl.map(ttl_ms).transpose()?;
    let (is_integer, copies) = (flag("integer_value", integer)?, required_copies(app, members)?);
    if key.is_empty() {
        return Err(Problem::bad("the key after /keys/ is missing"));
    }
    let value = body(app, request).await?;
    let (key_bytes, value_bytes) = (json_len(&key), json_len(&value));
    let value = match is_integer {
        true => Stored::Int(
            value.trim().parse().map_err(|_| Problem::bad("with integer_value, the value must be a 64-bit integer"))?,
        ),
        false => Stored::Text(value.into()),
    };
    match app.handle.execute(Op::Put { key, value, ttl_ms }).await {
        Ok(receipt) => written(app, receipt, copies).await,
        Err(OpError::Rejected(error)) if matches!(error.kind(), Kind::TooLong { .. }) => {
            let mut detail =
                format!("{error}. {HOW_BYTES_COUNT}: the key has {key_bytes} bytes and the value {value_bytes}");
            if ttl_ms.is_some() {
                detail += ", plus up to 15 for the TTL";
            }
            // A higher limit only helps up to the largest one.
            if key_bytes.max(value_bytes) <= TEXT_BYTES_MAX && app.handle.status().text_bytes < TEXT_BYTES_MAX {
                detail += ". To allow more, raise --max-text-bytes on all nodes";
            } else if let Some((_, peer)) = &app.handle.status().peers().text_limit {
                detail += &format!(". Member {peer} does not accept longer strings");
            }
            Err(Problem { status: StatusCode::PAYLOAD_TOO_LARGE, ..Problem::coded(error.code(), detail) })
        }
        Err(error) => Err(error.into()),
    }
}
