//! `/keys`: each key is a URL, and the request or response body is its value.

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use rumormill_core::{OperationErrorKind as Kind, Value};

use super::problem::Problem;
use super::request::{Parameters, body, decoded, flag, parameters, query, reject_conditions, required_copies, ttl_ms};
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
                format!("there is no text {key:?}, but the integer {integer} is a key: /store/{integer}?integer");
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
        return Err(Problem::bad("there is no key after /keys/"));
    }
    reject_conditions(request.headers())?;
    let value = body(app, request).await?;
    let value = match is_integer {
        true => Stored::Int(
            value.trim().parse().map_err(|_| Problem::bad("with integer_value it must be a 64-bit integer"))?,
        ),
        false => Stored::Text(value.into()),
    };
    match app.handle.execute(Op::Put { key, value, ttl_ms }).await {
        Ok(receipt) => written(app, receipt, copies).await,
        Err(OpError::Rejected(error)) if matches!(error.kind(), Kind::TooLong { .. }) => {
            let detail = match &app.handle.status().peers().text_limit {
                Some((_, peer)) => format!("{error}: {peer} takes no longer ones"),
                None => format!("{error}. --max-text-bytes allows more, if all nodes have it"),
            };
            Err(Problem { status: StatusCode::PAYLOAD_TOO_LARGE, ..Problem::coded(error.code(), detail) })
        }
        Err(error) => Err(error.into()),
    }
}
