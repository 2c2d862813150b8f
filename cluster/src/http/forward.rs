//! Runs the HTTP requests for data on the primary, whichever node has received them.
//!
//! The entry node checks the origin, the token and the size, and reads the body. It then sends the request without its
//! headers through the tunnel, where the primary trusts it as it trusts that member's gossip.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CONNECTION, DATE, TRANSFER_ENCODING};
use axum::http::{HeaderName, HeaderValue, Method, Response, Uri};
use axum::response::IntoResponse as _;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::buffers::{self, Output};
use super::problem::{NOT_PRIMARY, Problem, UNAVAILABLE};
use super::request::{body_bytes_up_to, flag, query, reject_unsupported_headers};
use super::route::{self, Failure, Route, Search};
use super::{Api, App, Endpoints, REQUEST_TIMEOUT, Reply, Request, RequestBody, STREAMED_PATH, keys, named};
use crate::access::open_files;
use crate::handle::Access;
use crate::replica::OpError;

/// How many milliseconds of writes a local read may be missing, or `unknown`.
const STALE_MS: HeaderName = HeaderName::from_static("rumormill-stale-ms");
/// The primary's own timeout comes first, because its response says more.
pub(super) const RESPONSE_TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_add(Duration::from_secs(2));
/// A client that has closed after this wait for a primary has given up. Otherwise it may merely have ended its input.
const ABANDON_TIME: Duration = Duration::from_millis(100);

/// Whether a request reads or writes data, and has to do so on the primary. `/lines` decides that for each line.
pub(super) fn is_for_data<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    let endpoint = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    let is_watch =
        || query(request.uri()).iter().any(|(name, value)| name == "watch" && flag(name, Some(value)) != Ok(false));
    matches!(endpoint, "keys" | "counters" | "sets" | "store" | "set" | "counter" | "export" | "import") && !is_watch()
}

/// Removes the parameter `stale` from a read, and returns its value.
pub(super) fn take_stale<B>(request: &mut Request<B>) -> Result<bool, Problem> {
    let Some(given) = request.uri().query().filter(|query| request.method().is_safe() && query.contains("stale"))
    else {
        return Ok(false);
    };
    let (stale, others): (Vec<_>, Vec<_>) = given.split('&').partition(|pair| pair.split('=').next() == Some("stale"));
    let is_stale = match stale[..] {
        [] => return Ok(false),
        [pair] => flag("stale", Some(pair.split_once('=').map_or("", |(_, value)| value)))?,
        _ => return Err(Problem::bad("duplicate parameter `stale`")),
    };

    // This is a part of a valid URI. Its authority was only needed for the check of the origin.
    let rest = format!("{}?{}", request.uri().path(), others.join("&"));
    *request.uri_mut() = rest.parse().map_err(|_| Problem::bad("the URI is malformed"))?;
    Ok(is_stale)
}

/// The header for a local read that starts now. Without voters, there is no bound and no header.
pub(super) fn staleness(app: &App) -> Option<(HeaderName, HeaderValue)> {
    let age = app.handle.status().staleness();
    let value = age.map_or(HeaderValue::from_static("unknown"), |age| (age.as_millis() as u64).into());
    app.handle.needs_primary().then_some((STALE_MS, value))
}

fn request_for(method: &Method, uri: &Uri, body: Body) -> Request<Body> {
    let mut request = Request::new(body);
    method.clone_into(request.method_mut());
    *request.uri_mut() = uri.path_and_query().cloned().map_or_default(Uri::from);
    request
}

/// The problem of a write that may or may not have run.
fn unanswered(method: &Method, path: &str) -> Problem {
    let is_addition =
        *method == Method::POST && [keys::PREFIX, named::COUNTER_PREFIX].iter().any(|it| path.starts_with(it));
    let why = "the connection to the primary was lost; the write may have been applied";
    if is_addition { Problem::maybe_counted(why) } else { Problem { detail: why.into(), ..OpError::Unanswered.into() } }
}

/// Answers a request that [is for data](is_for_data). `has_left` returns whether the client's input has ended.
pub(super) async fn run(api: &Api, request: Request<impl RequestBody>, has_left: impl Fn() -> bool) -> Reply {
    reject_unsupported_headers(request.method(), request.headers())?;
    let app = &api.local.app;
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let is_write = !method.is_safe();
    // Shutdown waits for the response.
    let _drain = app.handle.status().role.forwarded.subscribe();

    // The body is kept for further attempts, unless it can be larger than the memory.
    let is_streamed = uri.path() == STREAMED_PATH;
    let (mut streamed, mut kept, mut _reservation) = (None, Bytes::new(), None);
    if is_streamed {
        streamed = Some(Body::new(request.into_body()));
    } else if is_write {
        let buffered;
        (buffered, _reservation) = buffers::buffer_request(app, request).await?;
        kept = body_bytes_up_to(app.body_limit(uri.path()), buffered).await?;
    }

    let mut search = Search::new(&app.handle, is_write);
    loop {
        let route = search.next().await?;
        if is_write && !is_streamed && search.elapsed() >= ABANDON_TIME && has_left() {
            // The write would otherwise follow those that the client has sent to another node since.
            return Err(search.no_primary());
        }

        let request = request_for(&method, &uri, streamed.take().unwrap_or_else(|| kept.clone().into()));
        let result = match route {
            Route::Local => return Ok(api.local.dispatch(request).await),
            Route::Here => {
                let response = answer_here(&api.primary, request).await;
                if response.status() == NOT_PRIMARY { Err(Failure::Refused) } else { Ok(response) }
            }
            Route::Via(primary) => {
                let limit = if is_streamed { Duration::MAX } else { RESPONSE_TIMEOUT };
                let exchange =
                    async { receive(app, route::send(&app.handle, primary, request).await?, is_write).await };
                timeout(limit, exchange).await.unwrap_or(Err(Failure::Unanswered))
            }
        };
        match result {
            Ok(response) => return Ok(response),
            Err(Failure::Unanswered) if is_write => return Err(unanswered(&method, uri.path())),
            Err(Failure::Refused) if is_streamed => {
                return Err(search.no_primary());
            }
            Err(Failure::Refused | Failure::Unanswered) => {}
        }
    }
}

/// Reads a response of a known size at once, so that a slow client takes this node's buffers and not the tunnel's.
async fn receive(app: &App, response: Response<Incoming>, is_write: bool) -> Result<Response<Body>, Failure> {
    let (mut head, body) = response.into_parts();
    for name in [CONNECTION, DATE, TRANSFER_ENCODING] {
        head.headers.remove(name);
    }
    // The primary limits the number of exports, which are the only other responses.
    let Some(bytes) = body.size_hint().exact() else { return Ok(Response::from_parts(head, Body::new(body))) };

    // The response to a write is in proportion to its request, and must not be replaced by an error.
    let mut output = Output::new(app);
    if !is_write && !output.wait_for(bytes as usize).await {
        return Ok(buffers::exhausted().into_response());
    }
    let body = body.collect().await.map_err(|_| Failure::Unanswered)?;
    Ok(Response::from_parts(head, body.to_bytes().into()))
}

/// Serves the requests that other members forward, from this call on.
#[inline(never)] // Every crate that awaits an `async fn` compiles its body. Behind `dyn`, only this one does.
pub fn serve_forwarded(app: &App) -> BoxFuture<'static, ()> {
    let mut streams = app.handle.accept_requests();
    let primary = Endpoints::new(app.as_primary());
    let permits = Arc::new(Semaphore::new(open_files::http_connections_max()));

    Box::pin(async move {
        while let Some(stream) = streams.recv().await {
            let primary = primary.clone();
            let permit = Arc::clone(&permits).try_acquire_owned();
            tokio::spawn(async move {
                let _drain = primary.app.handle.status().role.forwarded.subscribe();
                let answer = service_fn(async |request| Ok::<_, !>(answer(&primary, request, permit.is_ok()).await));
                let served = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
                if let Err(why) = served.await {
                    tracing::debug!("a forwarded request has failed: {why}");
                }
            });
        }
    })
}

/// A request with several writes can go to another node only as long as none of them has run, so this checks first.
async fn answer_here(primary: &Endpoints, request: Request<Body>) -> Response<Body> {
    match primary.app.handle.admit(Access::Read) {
        Ok(()) => primary.dispatch(request).await,
        Err(why) => Problem::from(why).into_response(),
    }
}

async fn answer(primary: &Endpoints, request: Request, has_permit: bool) -> Response<Body> {
    if !has_permit {
        return Problem::coded(UNAVAILABLE, "the primary has too many requests; retry later").into_response();
    }
    let response = match buffers::buffer_request(&primary.app, request).await {
        Ok((request, _reservation)) => answer_here(primary, request.map(Body::new)).await,
        Err(problem) => problem.into_response(),
    };
    buffers::hold_response(&primary.app, response).await
}
