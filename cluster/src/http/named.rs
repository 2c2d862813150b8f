//! `/counters` and `/sets`: named counters and named sets.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use serde_json::json;

use super::list::ListQuery;
use super::problem::Problem;
use super::request::{Parameters, body_bytes, decoded, flag, parameters, query, required_copies, ttl_ms};
use super::response::{json, method_not_allowed, reply_to_write, stored};
use super::scan::Detail;
use super::{App, Reply, Request, RequestBody, list, watch};
use crate::handle::{Access, Required};
use crate::keyspace::json::total;
use crate::keyspace::{CounterInfo, Filter, List};
use crate::replica::Op;

pub(super) const COUNTER_PREFIX: &str = "/counters/";
pub(super) const SET_PREFIX: &str = "/sets/";

/// Parses the query of a list that can be watched.
fn list_query(query: &[(String, String)]) -> Result<ListQuery<'_>, Problem> {
    let [prefix, from, limit, watch] = parameters(query, ["prefix", "from", "limit", "watch"])?;
    Ok(ListQuery { prefix, from, limit, watch })
}

/// `GET /counters`
pub(super) async fn counters(State(app): State<App>, Query(query): Parameters, headers: HeaderMap) -> Reply {
    list::respond(&app, List::Counters, list_query(&query)?, Detail::Full, &headers).await
}

/// `GET /sets`
pub(super) async fn sets(State(app): State<App>, Query(query): Parameters, headers: HeaderMap) -> Reply {
    let [prefix, from, limit] = parameters(&query, ["prefix", "from", "limit"])?;
    list::respond(&app, List::Sets, ListQuery { prefix, from, limit, watch: None }, Detail::Full, &headers).await
}

async fn write(app: &App, op: Op, copies: Option<Required>) -> Reply {
    reply_to_write(app, app.handle.execute(op).await?, copies).await
}

/// `/counters/NAME`
pub(super) async fn counter(app: &App, request: Request<impl RequestBody>) -> Reply {
    let name: Arc<str> = decoded(request.uri().path().strip_prefix(COUNTER_PREFIX).unwrap_or_default())?.into();
    let query = query(request.uri());
    if *request.method() == Method::GET {
        let [watch] = parameters(&query, ["watch"])?;
        if flag("watch", watch)? {
            return Ok(watch::respond(app, Filter::One((List::Counters, (&*name).into())), request.headers()));
        }
    } else if *request.method() != Method::POST {
        let [] = parameters(&query, [])?;
    }

    match *request.method() {
        Method::GET | Method::HEAD => {
            app.handle.admit(Access::Read)?;
            let info = app.handle.read(move |member, now| CounterInfo::of(member, now, &name)).await?;
            let info = info.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "counter not found"))?;
            Ok(stored(info.total.to_string().into_bytes(), info.window.map(|(_, remaining_ms)| remaining_ms)))
        }
        Method::POST if name.is_empty() => Err(Problem::bad("the name after /counters/ is missing")),
        Method::POST => {
            let [ttl] = parameters(&query, ["ttl"])?;
            let ttl_ms = ttl.map(ttl_ms).transpose()?;
            let delta = String::from_utf8_lossy(&body_bytes(app, request).await?).trim().parse();
            let delta = delta.map_err(|_| Problem::bad("the body must be the 64-bit integer to add, such as 1"))?;

            let op = match ttl_ms {
                Some(ttl_ms) => Op::CounterAddWithTtl { name, delta, ttl_ms },
                None => Op::CounterAdd { name, delta },
            };
            let receipt = app.handle.execute(op).await.map_err(Problem::of_addition)?;
            Ok(json(&json!({"value": total(receipt.counter)})))
        }
        Method::DELETE => write(app, Op::CounterDelete { name }, None).await,
        _ => Ok(method_not_allowed("GET,HEAD,POST,DELETE")),
    }
}

/// `/sets/NAME` and `/sets/NAME/ELEMENT`
pub(super) async fn set(app: &App, request: Request<impl RequestBody>) -> Reply {
    let (request, _) = request.into_parts();
    let method = &request.method;
    let headers = &request.headers;
    let query = query(&request.uri);

    let path = request.uri.path().strip_prefix(SET_PREFIX).unwrap_or_default();
    let segments = path.split('/').map(decoded).collect::<Result<Vec<_>, _>>()?;
    // The line protocol can create a set with the empty name, so `/sets/` can list and delete it.
    if segments.len() > 1 && segments.iter().any(|segment| segment.is_empty()) {
        return Err(Problem::bad("a name is missing: the path is /sets/NAME or /sets/NAME/ELEMENT"));
    }
    let (set, element): (Arc<str>, _) = match &segments[..] {
        [set] => ((&**set).into(), None),
        [set, element] => ((&**set).into(), Some(element.to_string())),
        _ => return Err(Problem::bad("write / as %2F in set names and elements")),
    };

    match (method, element) {
        (&Method::GET | &Method::HEAD, None) => {
            list::respond(app, List::Elements(set), list_query(&query)?, Detail::Full, headers).await
        }
        (&Method::DELETE, None) => {
            let [all] = parameters(&query, ["all"])?;
            if !flag("all", all)? {
                return Err(Problem::bad("an element is missing: /sets/NAME?all deletes the whole set"));
            }
            write(app, Op::SetDelete { set }, None).await
        }
        (_, None) => Ok(method_not_allowed("GET,HEAD,DELETE")),
        (&Method::GET | &Method::HEAD, Some(element)) => {
            let [] = parameters(&query, [])?;
            app.handle.admit(Access::Read)?;
            match app.handle.read(move |member, _| member.set_contains(&set, &element)).await? {
                true => Ok(json(&json!({}))),
                false => Err(Problem::new(StatusCode::NOT_FOUND, "this element is not in the set")),
            }
        }
        (&Method::PUT | &Method::DELETE, Some(element)) => {
            let [members] = parameters(&query, ["members"])?;
            let op = if method == Method::PUT { Op::SetAdd { set, element } } else { Op::SetRemove { set, element } };
            write(app, op, required_copies(app, members)?).await
        }
        (_, Some(_)) => Ok(method_not_allowed("GET,HEAD,PUT,DELETE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::OpError;

    #[test]
    fn an_unconfirmed_addition_gets_a_non_retryable_status() {
        for (error, status, reason) in
            [(OpError::Unanswered, 409, Some("maybe-counted")), (OpError::Stopping, 503, None)]
        {
            let problem = Problem::of_addition(error);
            assert_eq!((problem.status.as_u16(), problem.reason), (status, reason), "{}", problem.detail);
        }
    }
}
