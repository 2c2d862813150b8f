//! What operators and their tools ask: health, counts, changes, and requests as lines.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream::{self, StreamExt as _};
use rumormill_core::Member;
use rumormill_core::storage::Heap;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;

use super::access::changed;
use super::problem::Problem;
use super::{Answer, App, cluster, json, request};
use crate::runner::changes::to_json;
use crate::runner::clients::AT_ONCE;
use crate::runner::health::{Health, why_not_ready};
use crate::runner::{in_force, metrics};

/// Requests that one call can bring as lines.
const LINES_MAX: usize = 10_000;

pub(super) async fn stats(State(app): State<App>) -> Answer {
    Ok(json(&request(&app, r#"{"type":"stats","msg_id":0}"#).await?["stats"]))
}

/// Value and origin of each option.
pub(super) async fn options(State(app): State<App>) -> Answer {
    let options = Arc::clone(&app.options);
    let look = move |member: &Member<Heap>, _| in_force::now(&options, member.config(), member.limits());
    Ok(json(&app.clients.look(look).await?))
}

pub(super) async fn metrics(State(app): State<App>) -> Answer {
    let links = cluster::states(&app).await?.len();
    let text = metrics::of(&app.clients, links, &app.counts).await?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT)], text).into_response())
}

pub(super) async fn health(State(app): State<App>) -> Response<Body> {
    let health = Health::of(&app.clients).await;
    let status = if health.is_good() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut response =
        json(&json!({"name": app.clients.name(), "status": health.name(), "detail": health.to_string()}));
    *response.status_mut() = status;
    response
}

/// Whether the process works, whatever it holds and whomever it reaches.
pub(super) async fn live(State(app): State<App>) -> Response<Body> {
    let health = Health::of(&app.clients).await;
    told(&app, (health == Health::Lags).then(|| health.to_string()), "the process answers")
}

/// Whether clients should be sent here.
pub(super) async fn ready(State(app): State<App>) -> Response<Body> {
    let why_not = why_not_ready(&app.clients).await;
    told(&app, why_not, "the node holds what the members hold, and takes changes")
}

fn told(app: &App, why_not: Option<String>, good: &str) -> Response<Body> {
    let (status, name) = match why_not {
        None => (StatusCode::OK, "ok"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "no"),
    };
    let detail = why_not.unwrap_or_else(|| good.to_owned());
    let mut response = json(&json!({"name": app.clients.name(), "status": name, "detail": detail}));
    *response.status_mut() = status;
    response
}

/// Requests as they are in CLIENTS.md, one per line. The answer has the replies in the order of the requests.
pub(super) async fn lines(State(app): State<App>, body: Bytes) -> Answer {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let lines: Vec<Bytes> = lines.map(|line| body.slice_ref(line)).collect();
    if lines.len() > LINES_MAX {
        return Err(Problem::bad(format!("a call can have at most {LINES_MAX} lines")));
    }
    let answer = |line: Bytes| {
        let clients = app.clients.clone();
        async move { clients.line(&line).await }
    };
    let replies: Vec<_> = stream::iter(lines).map(answer).buffered(AT_ONCE).collect().await;
    let replies = replies.into_iter().flatten().collect::<Vec<_>>().concat();
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], replies).into_response())
}

/// All changes from now on, as server-sent events.
pub(super) async fn changes(State(app): State<App>) -> Answer {
    let Ok(place) = app.followers.clone().try_acquire_owned() else {
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "as many clients follow the changes as may"));
    };
    let changes = app.clients.changes();
    let mut tokens = app.tokens.clone();
    if let Some(tokens) = &mut tokens {
        tokens.mark_unchanged();
    }
    let stream = stream::unfold((changes, place, tokens), |(mut changes, place, mut tokens)| async move {
        let change = tokio::select! {
            change = changes.recv() => change,
            // Perhaps this client may not follow them any more. If it may, it comes again.
            () = changed(&mut tokens) => return None,
        };
        let data = match change {
            Ok(change) => change,
            Err(RecvError::Lagged(missed)) => to_json(&rumormill_core::Event::Lagged { missed }).into(),
            Err(RecvError::Closed) => return None,
        };
        Some((Ok::<_, Infallible>(Event::default().data(data)), (changes, place, tokens)))
    });
    Ok(Sse::new(stream).keep_alive(KeepAlive::default()).into_response())
}
