//! The HTTP API: routing, and the checks that apply to every request.
//!
//! [`serve_request`] is the entry point. With voters, it has requests for data [forwarded](forward) to the primary.

pub(crate) mod access;
mod buffers;
mod cluster;
mod entries;
pub(crate) mod export;
mod figures;
pub(crate) mod forward;
mod hang_up;
mod history;
mod import;
mod import_key;
pub(crate) mod in_force;
mod keys;
pub(crate) mod lines;
mod list;
mod maelstrom;
mod named;
mod operation;
mod page;
mod problem;
mod queue;
mod request;
mod response;
mod route;
mod scan;
pub(crate) mod server;
mod slots;
mod usage;
mod watch;

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::DefaultBodyLimit;
use axum::http::header::{HOST, ORIGIN, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, Response, StatusCode, Uri};
use axum::middleware::map_request;
use axum::response::{AppendHeaders, IntoResponse};
use axum::routing::{get, post};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::access::{InForce, open_files};
use crate::counts::Count;
use crate::handle::Handle;
use crate::identity::new_secret;
use crate::memory::DEFAULT_BYTES;
use history::History;
use problem::Problem;
use request::{reject_parameters, reject_unsupported_headers};

/// The time limit for a request, including its body. It does not apply to watches.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The endpoint whose body can be larger than the memory.
const STREAMED_PATH: &str = "/import/key";

#[derive(Debug)]
pub struct HttpConfig {
    /// The listener is on a loopback address. The `Host` of a request must then be an IP address, `localhost`, or one of
    /// `host_names`.
    pub is_local: bool,
    pub host_names: Vec<String>,
    /// Without tokens, requests are not authenticated.
    pub tokens: Option<InForce>,
    /// The options that the process was started with, for `/options`.
    pub options: Arc<[in_force::InForce]>,
    /// The size limit of a request body.
    pub body_bytes: usize,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self { is_local: false, host_names: Vec::new(), tokens: None, options: Arc::default(), body_bytes: 4 << 20 }
    }
}

/// The state that all handlers share. Clones are cheap.
#[derive(Clone, Debug)]
pub struct App {
    handle: Handle,
    state: Arc<AppState>,
}

impl Deref for App {
    type Target = AppState;

    fn deref(&self) -> &AppState {
        &self.state
    }
}

/// See [`App`].
#[derive(Debug)]
pub struct AppState {
    config: HttpConfig,
    history: tokio::sync::watch::Receiver<History>,
    watch_permits: Arc<Semaphore>,
    scans: usage::Scans,
    /// Held by the running request to `/import/key`.
    import_turn: Arc<tokio::sync::Mutex<()>>,
    /// Part of each event id, because a new process numbers its changes from the start.
    process_id: Arc<str>,
}

impl App {
    pub fn new(handle: Handle, config: HttpConfig) -> Self {
        let (samples, history) = tokio::sync::watch::channel(History::default());
        handle.0.runtime.spawn(history::record(Arc::clone(handle.counts()), samples));

        let state = Arc::new(AppState {
            config,
            history,
            watch_permits: Arc::new(Semaphore::new(open_files::http_connections_max() / 2)),
            scans: usage::Scans::default(),
            import_turn: Arc::default(),
            process_id: new_secret()[..8].into(),
        });
        Self { handle, state }
    }

    fn as_primary(&self) -> Self {
        Self { handle: self.handle.as_primary(), state: Arc::clone(&self.state) }
    }

    fn buffer_bytes(&self) -> usize {
        self.handle.status().memory.map_or(DEFAULT_BYTES / 16, |memory| memory.buffer_bytes())
    }

    /// A line of an import can have the longest value as base64.
    fn body_limit(&self, path: &str) -> usize {
        let value_bytes = if path.starts_with("/import") { self.handle.status().value_bytes_max() / 3 * 4 } else { 0 };
        self.config.body_bytes.saturating_add(value_bytes)
    }

    /// A page of a list ends when its entries reach this size.
    fn page_bytes(&self) -> usize {
        self.buffer_bytes() / 2
    }

    /// A receiver that reports only future changes of the tokens.
    fn current_tokens(&self) -> Option<InForce> {
        let mut tokens = self.config.tokens.clone()?;
        tokens.mark_unchanged();
        Some(tokens)
    }
}

type Request<B = hyper::body::Incoming> = axum::http::Request<B>;
type Reply = Result<Response<Body>, Problem>;

/// A request body from any HTTP server.
pub(crate) trait RequestBody:
    http_body::Body<Data = axum::body::Bytes, Error: Into<axum::BoxError>> + Send + 'static
{
}

impl<B: http_body::Body<Data = axum::body::Bytes, Error: Into<axum::BoxError>> + Send + 'static> RequestBody for B {}

/// All endpoints except those of single keys, counters and sets.
fn router(app: App) -> Router {
    let limit = DefaultBodyLimit::max(app.config.body_bytes);
    let import_limit = DefaultBodyLimit::max(app.body_limit("/import"));
    // A parameter that is ignored can be a mistake that matters, such as a TTL or a number of members.
    let no_parameters = map_request(async |request: Request<Body>| reject_parameters(request.uri()).map(|()| request));
    Router::new()
        .route("/set", post(maelstrom::add_to_set))
        .route("/counter", get(maelstrom::counter).post(maelstrom::add_to_counter))
        .route("/store/", get(maelstrom::get_empty).delete(maelstrom::delete_empty))
        .route("/members", get(cluster::members))
        .route("/members/{name}", post(cluster::join).delete(cluster::remove))
        .route("/leave", post(cluster::leave))
        .route("/failover", post(cluster::failover))
        .route("/links", get(cluster::links))
        .route("/changes", get(operation::changes))
        .route("/lines", post(operation::lines))
        .route("/import", post(import::import).layer(import_limit))
        .route("/stats", get(operation::stats))
        .route("/metrics", get(operation::metrics))
        .route("/health", get(operation::health))
        .route("/live", get(operation::live))
        .route("/options", get(operation::options))
        .route("/openapi.json", get(operation::openapi))
        // The layer applies to the routes above. Those below check their parameters themselves.
        .route_layer(no_parameters)
        .route("/set", get(maelstrom::set))
        .route("/store", get(maelstrom::store))
        .route("/store/{key}", get(maelstrom::get).put(maelstrom::put).delete(maelstrom::delete))
        .route("/keys", get(keys::list))
        .route("/counters", get(named::counters))
        .route("/sets", get(named::sets))
        .route("/export", get(export::export))
        .route("/usage", get(usage::usage))
        .route("/ready", get(operation::ready))
        // The page ignores parameters, because browsers and sign-in proxies add their own.
        .route("/", get(page::page))
        .route("/page.css", get(page::style))
        .route("/page.js", get(page::script))
        .fallback(|| async { Problem::new(StatusCode::NOT_FOUND, "no such endpoint") })
        .method_not_allowed_fallback(|| async { Problem::method_not_allowed() })
        .layer(limit)
        .with_state(app)
}

/// The handlers, with the state that they run on.
#[derive(Clone)]
struct Endpoints {
    app: App,
    router: TowerToHyperService<Router>,
}

/// All that [`serve_request`] needs. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Api {
    local: Endpoints,
    primary: Endpoints,
}

impl Api {
    pub(crate) fn new(app: &App) -> Self {
        Self { local: Endpoints::new(app.clone()), primary: Endpoints::new(app.as_primary()) }
    }
}

/// Checks the origin and the token of a request, and answers it. `has_left` returns whether the client's input has
/// ended.
pub(crate) async fn serve_request(
    api: &Api,
    request: Request<impl RequestBody>,
    has_left: impl Fn() -> bool,
) -> Response<Body> {
    let app = &api.local.app;
    if let Err(problem) = check_origin(request.headers(), request.uri(), app.config.is_local, &app.config.host_names) {
        app.handle.counts().one(Count::HttpForeign);
        return problem.into_response();
    }

    if let Some(tokens) = &app.config.tokens {
        let checked = tokens.borrow().check(request.method(), request.uri().path(), request.headers());
        if let Err(problem) = checked {
            app.handle.counts().one(Count::HttpClientError);
            // `Basic` makes a browser prompt for the token.
            let schemes = ["Basic realm=\"rumormill\", charset=\"UTF-8\"", "Bearer realm=\"rumormill\""];
            return (AppendHeaders(schemes.map(|scheme| (WWW_AUTHENTICATE, scheme))), problem).into_response();
        }
    }

    let response = answer(api, request, has_left).await.unwrap_or_else(IntoResponse::into_response);
    app.handle.counts().one(match response.status().as_u16() {
        400..500 => Count::HttpClientError,
        500.. => Count::HttpServerError,
        _ => Count::HttpOk,
    });
    buffers::hold_response(app, response).await
}

async fn answer(api: &Api, mut request: Request<impl RequestBody>, has_left: impl Fn() -> bool) -> Reply {
    let app = &api.local.app;
    let is_stale = forward::take_stale(&mut request)?;
    if !is_stale && app.handle.needs_primary() && forward::is_for_data(&request) {
        return Box::pin(forward::run(api, request, has_left)).await;
    }

    let staleness = if is_stale { forward::staleness(app) } else { None };
    let (request, _reservation) = buffers::buffer_request(app, request).await?;
    let mut response = api.local.dispatch(request).await;
    response.headers_mut().extend(staleness);
    Ok(response)
}

impl Endpoints {
    fn new(app: App) -> Self {
        Self { router: TowerToHyperService::new(router(app.clone())), app }
    }

    async fn dispatch(&self, request: Request<impl RequestBody>) -> Response<Body> {
        let app = &self.app;
        // Single keys, counters and sets are the hot path. They bypass the router, which would double their cost.
        let path = request.uri().path();
        let reply = if let Err(problem) = reject_unsupported_headers(request.method(), request.headers()) {
            Err(problem)
        } else if path.starts_with(keys::PREFIX) {
            keys::key(app, request).await
        } else if path.starts_with(named::COUNTER_PREFIX) {
            named::counter(app, request).await
        } else if path.starts_with(named::SET_PREFIX) {
            named::set(app, request).await
        } else if path == STREAMED_PATH {
            Box::pin(import_key::import_key(app, request)).await
        } else if let Ok(Ok(response)) = timeout(REQUEST_TIMEOUT, self.router.call(request)).await {
            Ok(problem::from_rejection(response).await)
        } else {
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "the request timed out"))
        };
        reply.unwrap_or_else(IntoResponse::into_response)
    }
}

/// Rejects cross-origin requests, and DNS rebinding attacks on a loopback listener.
fn check_origin(headers: &HeaderMap, uri: &Uri, is_local: bool, names: &[String]) -> Result<(), Problem> {
    let text = |name| headers.get(name).and_then(|value: &axum::http::HeaderValue| value.to_str().ok());
    // HTTP/2 has the host in the URI.
    let host = text(HOST).or_else(|| Some(uri.authority()?.as_str())).unwrap_or_default();
    let is_same_host = |origin: &str| origin.split_once("://").is_some_and(|(_, from)| from == host);
    if !text(ORIGIN).is_none_or(is_same_host) {
        return Err(Problem::new(StatusCode::FORBIDDEN, "cross-origin requests are not allowed"));
    }

    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_known = is_address || name == "localhost" || names.iter().any(|known| known.eq_ignore_ascii_case(name));
    if is_local && !host.is_empty() && !is_known {
        let detail =
            "unknown host: use an IP address or localhost. Behind a proxy, set --http-name to the proxy's host name";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_origin_requests_and_rebound_host_names_are_rejected() {
        #[derive(PartialEq)]
        enum Listener {
            Loopback,
            Public,
        }

        let check = |host: &str, origin: Option<&str>, listener| {
            let is_local = listener == Listener::Loopback;
            let mut headers = HeaderMap::new();
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }

            let names = ["data.example".into()];
            let over_http2 = check_origin(&headers, &format!("http://{host}/").parse().unwrap(), is_local, &names);
            headers.insert(HOST, host.parse().unwrap());
            assert_eq!(check_origin(&headers, &Uri::default(), is_local, &names), over_http2, "{host}");
            over_http2.is_ok()
        };

        // Only a listener on a loopback address checks the host name.
        assert!(check("n1.example:7118", None, Listener::Public));
        for (host, origin, is_fine) in [
            ("127.0.0.1:7118", None, true),
            ("[::1]:7118", None, true),
            ("localhost", None, true),
            ("localhost:7118", Some("http://localhost:7118"), true),
            ("localhost:7118", Some("http://evil.example"), false),
            ("localhost:7118", Some("null"), false),
            ("evil.example:7118", None, false),
            ("Data.Example", None, true),
            ("data.example:443", Some("https://data.example:443"), true),
            ("evil.example:7118", Some("http://evil.example:7118"), false),
        ] {
            assert_eq!(check(host, origin, Listener::Loopback), is_fine, "{host} {origin:?}");
        }
    }
}
