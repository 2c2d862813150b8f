//! Operational endpoints: health, metrics, options, the event stream, and the line protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Query, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, Response, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{self, StreamExt as _};
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::timeout;

use super::access::tokens_changed;
use super::buffers::Output;
use super::problem::{INDEFINITE, Problem, UNAVAILABLE};
use super::request::{Parameters, flag, parameters};
use super::response::{UNBUFFERED, json};
use super::{App, Reply, in_force, queue};
use crate::handle::is_data_request;
use crate::keyspace::STEP_BYTES;
use crate::status::{AWAITS_SECOND_MEMBER, NotReady};
use crate::{keyspace, metrics};

/// Maximum number of requests in one call of `/lines`.
const LINES_MAX: usize = 10_000;
/// A reply up to this size is never omitted.
const SMALL_REPLY_BYTES: usize = 512;
/// How long a reply to a line waits for memory.
const LINES_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Events queued per subscriber of `/changes`.
const QUEUED_EVENTS_MAX: usize = 1_024;

pub(super) async fn stats(State(app): State<App>) -> Reply {
    Ok(json(&app.handle.inspect(|member, _| json!(member.stats())).await?))
}

/// The description of this API. `tests/it/openapi.rs` checks it against the routes.
pub(super) async fn openapi() -> Response<Body> {
    let document = include_str!("openapi.json").replace("@VERSION@", env!("CARGO_PKG_VERSION"));
    ([(CONTENT_TYPE, "application/json")], document).into_response()
}

/// The value and the source of each option.
pub(super) async fn options(State(app): State<App>) -> Reply {
    let options = Arc::clone(&app.config.options);
    let options = app.handle.inspect(move |member, _| in_force::current(&options, member.config(), member.limits()));
    Ok(json(&options.await?))
}

/// OpenMetrics if the client asks for it, and the Prometheus text format otherwise.
pub(super) async fn metrics(State(app): State<App>, headers: HeaderMap) -> Reply {
    let text = metrics::render(&app.handle).await?;
    let mut accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    Ok(match accepted.any(|types| types.contains("application/openmetrics-text")) {
        true => ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        false => ([(CONTENT_TYPE, metrics::TEXT_CONTENT_TYPE)], metrics::to_text_format(&text)).into_response(),
    })
}

pub(super) async fn health(State(app): State<App>) -> Response<Body> {
    let health = app.handle.health().await;
    let mut body = json!({"name": app.handle.name(), "status": health.name(), "detail": health.to_string()});
    body["unreachable"] = health.unreachable.iter().map(|name| &**name).collect();
    if let Some(can_stop) = health.can_stop {
        body["can_stop"] = can_stop.into();
    }
    with_probe_status(json(&body), health.is_ok())
}

/// Liveness: whether the process responds, regardless of its data and its connections.
pub(super) async fn live(State(app): State<App>) -> Response<Body> {
    match app.handle.health().await.problem {
        Some(why @ NotReady::Unresponsive) => probe_response(&app, false, "no", &why.to_string()),
        _ => probe_response(&app, true, "ok", "the process is responding"),
    }
}

/// Readiness: whether clients should be sent here.
pub(super) async fn ready(State(app): State<App>, Query(query): Parameters) -> Reply {
    let [redis] = parameters(&query, ["redis"])?;
    let asks_for_redis = flag("redis", redis)?;
    let readiness = app.handle.readiness().await;
    let stale = app.handle.status().may_be_stale();
    let verdict = match readiness {
        Ok(()) | Err(NotReady::NotVoting(_)) if asks_for_redis && app.handle.status().is_missing_primary() => {
            Err(app.handle.status().process().election.describe_vacancy())
        }
        Ok(()) if app.handle.status().peers().awaits_second_member => Ok(AWAITS_SECOND_MEMBER.to_owned()),
        Ok(()) if stale => {
            let detail = "the node has not caught up with any member; it serves its local data, which may be stale";
            Ok(detail.to_owned())
        }
        Ok(()) if let Some(disks) = app.handle.status().process().election.full_disks.clone() => Ok(disks),
        Ok(()) if app.handle.status().replica().lacks_majority => Ok(crate::error::NO_MAJORITY.to_owned()),
        Ok(()) if app.handle.status().is_missing_primary() => {
            Ok(app.handle.status().process().election.describe_vacancy())
        }
        Ok(()) => Ok("the node has caught up and accepts writes".to_owned()),
        Err(why) => Err(why.to_string()),
    };

    let is_ok = verdict.is_ok();
    let status = if is_ok { "ok" } else { "no" };
    let (Ok(detail) | Err(detail)) = verdict;
    let name = app.handle.name();
    let caught_up = app.handle.has_caught_up();
    let stale = stale || app.handle.status().replica().lacks_majority;
    let mut body = json!({"name": name, "status": status, "detail": detail, "caught_up": caught_up, "stale": stale});
    body["session"] = json!(app.handle.status().replica().incarnation);
    if app.handle.needs_primary() {
        body["stale_ms"] = json!(app.handle.status().staleness().map(|age| age.as_millis() as u64));
    }
    Ok(with_probe_status(json(&body), is_ok))
}

fn probe_response(app: &App, is_ok: bool, status: &str, detail: &str) -> Response<Body> {
    with_probe_status(json(&json!({"name": app.handle.name(), "status": status, "detail": detail})), is_ok)
}

fn with_probe_status(mut response: Response<Body>, is_ok: bool) -> Response<Body> {
    *response.status_mut() = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response
}

/// Executes requests of the line protocol (`docs/node.md`), and returns the replies in request order.
pub(super) async fn lines(State(app): State<App>, headers: HeaderMap, body: Bytes) -> Reply {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let lines: Vec<Bytes> = lines.take(LINES_MAX + 1).map(|line| body.slice_ref(line)).collect();
    if lines.len() > LINES_MAX {
        return Err(Problem::bad(format!("a request may have at most {LINES_MAX} lines")));
    }
    if let Some(tokens) = &app.config.tokens
        && !lines.iter().all(|line| is_data_request(line))
    {
        tokens.borrow().require_admin(&headers)?;
    }

    let mut pending = super::lines::execute(&app.handle, stream::iter(lines));
    let mut replies = Vec::new();
    let mut output = Output::new(&app);
    let mut may_wait = true;
    while let Some(mut reply) = pending.next().await {
        let total_bytes = replies.len() + reply.len();
        // The reply to a `txn` repeats its writes, which unread replies of other clients must not block.
        let is_small = reply.len() <= SMALL_REPLY_BYTES || total_bytes <= 2 * body.len().min(STEP_BYTES);
        if !is_small && !output.try_set(total_bytes) {
            // The lines in flight have deadlines, and other requests may be waiting for the memory of this one.
            if may_wait {
                may_wait = timeout(LINES_WAIT_TIMEOUT, output.wait_for(total_bytes)).await == Ok(true);
            }
            if !may_wait {
                reply = omitted(&reply).unwrap_or(reply);
            }
        }

        output.set(replies.len() + reply.len());
        replies.extend(reply);
    }
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], replies).into_response())
}

/// The error that replaces a reply for which there is no memory. Among large replies, only that of a `txn` can follow a
/// write, so its error is the indefinite one.
fn omitted(reply: &[u8]) -> Option<Vec<u8>> {
    let envelope: HashMap<&str, &RawValue> = serde_json::from_slice(reply).ok()?;
    let body: HashMap<&str, &RawValue> = serde_json::from_str(envelope.get("body")?.get()).ok()?;
    let code = if body.get("type")?.get() == "\"txn_ok\"" { INDEFINITE } else { UNAVAILABLE };
    let src = envelope.get("src")?;
    let dest = envelope.get("dest")?;
    let id = body.get("in_reply_to")?;

    let text = "the request was executed, but its reply exceeds the buffers for clients; send fewer lines";
    let body = format!(r#"{{"type": "error", "code": {code}, "text": "{text}", "in_reply_to": {id}}}"#);
    Some(format!("{{\"src\": {src}, \"dest\": {dest}, \"body\": {body}}}\n").into())
}

/// All future events, as server-sent events. Prefer watches, which can resume.
pub(super) async fn changes(State(app): State<App>) -> Reply {
    let Ok(permit) = app.watch_permits.clone().try_acquire_owned() else {
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too many clients are watching; retry later"));
    };

    let events = app.handle.events();
    let mut tokens = app.current_tokens();
    let (sender, receiver) =
        queue::channel(QUEUED_EVENTS_MAX, app.buffer_bytes() as u32, &app.handle.status().pools.clients);
    app.handle.0.runtime.spawn(async move {
        tokio::select! {
            () = forward(events, &sender) => {}
            () = sender.closed() => {}
            // The token may have been revoked. An authorized client reconnects.
            () = tokens_changed(&mut tokens) => {}
        }
    });

    let stream = stream::unfold((receiver, permit), |(mut receiver, permit)| async move {
        let event = Event::default().data(receiver.recv().await?);
        Some((Ok::<_, !>(event), (receiver, permit)))
    });
    Ok((UNBUFFERED, Sse::new(stream).keep_alive(KeepAlive::default())).into_response())
}

/// Keeps draining `events`, which has no bound in bytes. Events that do not fit into the client's queue are counted.
async fn forward(mut events: broadcast::Receiver<Arc<str>>, to: &queue::Sender<Arc<str>>) {
    let mut missed = 0;
    loop {
        let report =
            async move { to.send(keyspace::json::event(&rumormill_core::Event::Lagged { missed }).into(), 0).await };
        tokio::select! {
            biased;
            Some(()) = report, if missed > 0 => missed = 0,
            event = events.recv() => match event {
                // No event may overtake the report of a gap.
                Ok(_) if missed > 0 => missed += 1,
                Ok(event) => {
                    let is_queued = to.try_send(Arc::clone(&event), event.len());
                    if !is_queued {
                        missed += 1;
                    }
                }
                Err(RecvError::Lagged(count)) => missed += count,
                Err(RecvError::Closed) => return,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_subscriber_learns_how_many_events_it_missed() {
        let (events, subscription) = broadcast::channel(8);
        let (sender, mut receiver) = queue::channel(2, 100, &crate::memory::pool::Pool::new(100));
        tokio::spawn(async move { forward(subscription, &sender).await });

        // The queue has space for two of them.
        for event in ["1", "2", "3", "4", "5"] {
            events.send(event.into()).unwrap();
        }

        let lagged = keyspace::json::event(&rumormill_core::Event::Lagged { missed: 3 });
        for expected in ["1", "2", &lagged] {
            assert_eq!(&*receiver.recv().await.unwrap(), expected);
        }
    }
}
