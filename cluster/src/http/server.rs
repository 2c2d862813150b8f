//! The HTTP server: connection limits, timeouts and TLS.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use axum::response::IntoResponse as _;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;

use super::problem::Problem;
use super::{App, Request, router, serve_request, tls};
use crate::counts::Count;
use crate::transport::Stream;

/// The connection limit, if the file descriptor limit allows it.
const CONNECTIONS_MAX: usize = 4_096;
/// The time limit for a request's headers. It is also the idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a write to the client may block.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The size limit of a request's headers. It fits a Redis key and a field of 16 KiB each, in base64.
const HEADER_BYTES_MAX: usize = 48 << 10;

/// The connection limit: half of the file descriptor limit, leaving the rest for the disk and peers. Further clients
/// wait.
pub(crate) fn connections_max() -> usize {
    (open_files_max() / 2).clamp(64, CONNECTIONS_MAX)
}

/// The file descriptor limit of this process.
pub(crate) fn open_files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX)
}

/// Serves clients until `stops` becomes true, and then finishes the requests in flight.
#[inline(never)] // Every crate that awaits an `async fn` compiles its body. Behind `dyn`, only this one does.
pub fn serve(
    port: (TcpListener, Option<tls::InForce>),
    app: App,
    stops: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(listen(port, app, stops))
}

async fn listen((listener, tls): (TcpListener, Option<tls::InForce>), app: App, mut stops: watch::Receiver<bool>) {
    let max = connections_max();
    let router = TowerToHyperService::new(router(app.clone()));
    let permits = Arc::new(Semaphore::new(max));
    let connection_stops = stops.clone();

    let accept_all = async {
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Out of file descriptors, or the client has already disconnected.
                    tracing::debug!("cannot accept a connection: {error}");
                    sleep(ACCEPT_RETRY_INTERVAL).await;
                    continue;
                }
            };

            let app = app.clone();
            let router = router.clone();
            let stops = connection_stops.clone();
            let tls = tls.as_ref().map(|tls| Arc::clone(&tls.borrow()));
            tokio::spawn(async move {
                if let Err(why) = serve_one(stream, tls, |request| serve_request(&app, &router, request), stops).await {
                    tracing::debug!("HTTP connection failed: {why}");
                    app.handle.counts().one(Count::HttpBroken);
                }
                drop(permit);
            });
        }
    };
    tokio::select! {
        () = accept_all => {}
        _ = stops.wait_for(|stops| *stops) => {}
    }

    // All permits are free once the last connection has closed.
    let _ = permits.acquire_many(max as u32).await;
}

/// The first byte of a TLS handshake.
pub(crate) const TLS_HANDSHAKE: u8 = 22;

async fn serve_one<F: Future<Output = Response<Body>>>(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    answer: impl Fn(Request) -> F,
    mut stops: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Nagle's algorithm would delay short responses.
    let _: io::Result<()> = stream.set_nodelay(true);

    // A client without TLS on a TLS port gets an error in plain HTTP.
    let mut first = [TLS_HANDSHAKE];
    if tls.is_some() && timeout(HEADER_TIMEOUT, stream.peek(&mut first)).await?? == 0 {
        return Ok(());
    }

    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let stream = Box::pin(stream);
    let is_refused = first != [TLS_HANDSHAKE];
    let stream: Stream = match tls {
        Some(tls) if !is_refused => Box::new(timeout(HEADER_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await??),
        _ => Box::new(stream),
    };

    let has_served = AtomicBool::new(false);
    let answers = service_fn(|request| {
        has_served.store(true, Relaxed);
        let answered = (!is_refused).then(|| answer(request));
        async {
            Ok::<_, Infallible>(match answered {
                Some(answered) => answered.await,
                None => Problem::bad("this port requires https").into_response(),
            })
        }
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), answers);
    let mut connection = pin!(connection);
    tokio::select! {
        done = connection.as_mut() => return ignore_idle_timeout(done, has_served.load(Relaxed)),
        _ = stops.wait_for(|stops| *stops) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

/// The idle timeout of a connection that has served a request is not an error.
fn ignore_idle_timeout(done: hyper::Result<()>, has_served: bool) -> Result<(), Box<dyn Error + Send + Sync>> {
    match done {
        Err(error) if error.is_timeout() && has_served => Ok(()),
        done => Ok(done?),
    }
}
