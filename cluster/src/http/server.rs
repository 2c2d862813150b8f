//! The connections of HTTP clients: how many there may be, and how slow.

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
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;

use super::problem::Problem;
use super::{App, Request, router, serve_request, tls};
use crate::counts::Count;

/// The most connections, if the process may open enough files.
const CONNECTIONS_MAX: usize = 4_096;
/// How long a client may take for the head of a request. A connection on which nothing is asked ends after this time too.
const HEAD: Duration = Duration::from_secs(5);
/// How long a client may take nothing of an answer.
const WRITE: Duration = Duration::from_secs(15);
/// Bytes of the head of a request.
const HEAD_BYTES: usize = 16 << 10;

/// The most connections: half of the files that the process may open, because the disk and the links need some too. Further ones wait until one
/// has ended.
pub(super) fn connections_max() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let files =
        limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next()?.parse().ok());
    (files.unwrap_or(1_024) / 2).clamp(64, CONNECTIONS_MAX)
}

/// Answers clients until `stops` says so. Then requests that were begun are finished.
pub async fn serve((listener, tls): (TcpListener, Option<tls::InForce>), app: App, mut stops: watch::Receiver<bool>) {
    let most = connections_max();
    let router = TowerToHyperService::new(router(app.clone()));
    let places = Arc::new(Semaphore::new(most));
    let further = stops.clone();
    let accept_all = async {
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // No more files can be opened, or the client has gone already.
                    tracing::debug!("a connection was not accepted: {error}");
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let (app, router, stops) = (app.clone(), router.clone(), further.clone());
            let tls = tls.as_ref().map(|tls| Arc::clone(&tls.borrow()));
            tokio::spawn(async move {
                if let Err(why) = serve_one(stream, tls, |request| serve_request(&app, &router, request), stops).await {
                    tracing::debug!("an HTTP connection has ended: {why}");
                    app.handle.counts().one(Count::HttpBroken);
                }
                drop(place);
            });
        }
    };
    tokio::select! {
        () = accept_all => {}
        _ = stops.wait_for(|stops| *stops) => {}
    }
    // All places are free when the last connection has ended.
    let _ = places.acquire_many(most as u32).await;
}

/// The first byte of a client that speaks TLS.
const TLS_HANDSHAKE: u8 = 22;

async fn serve_one<F: Future<Output = Response<Body>>>(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    answer: impl Fn(Request) -> F,
    stops: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Without it a short answer may wait for the acknowledgement of the one before.
    let _: io::Result<()> = stream.set_nodelay(true);
    let mut first = [TLS_HANDSHAKE];
    if tls.is_some() && timeout(HEAD, stream.peek(&mut first)).await?? == 0 {
        return Ok(());
    }
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE));
    let stream = Box::pin(stream);
    match tls {
        None => converse(stream, answer, stops).await,
        Some(_) if first != [TLS_HANDSHAKE] => {
            let wrong = |_| async { Problem::bad("this address takes https, and not http").into_response() };
            converse(stream, wrong, stops).await
        }
        Some(tls) => {
            let stream = timeout(HEAD, TlsAcceptor::from(tls).accept(stream)).await??;
            converse(stream, answer, stops).await
        }
    }
}

async fn converse<F: Future<Output = Response<Body>>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl Fn(Request) -> F,
    mut stops: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let has_asked = AtomicBool::new(false);
    let answers = service_fn(|request| {
        has_asked.store(true, Relaxed);
        let answered = answer(request);
        async { Ok::<_, Infallible>(answered.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .max_buf_size(HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), answers);
    let mut connection = pin!(connection);
    tokio::select! {
        done = connection.as_mut() => return usual(done, has_asked.load(Relaxed)),
        _ = stops.wait_for(|stops| *stops) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

/// A client may keep its connection and ask nothing more: that it is ended then is no error.
fn usual(done: hyper::Result<()>, has_asked: bool) -> Result<(), Box<dyn Error + Send + Sync>> {
    match done {
        Err(error) if error.is_timeout() && has_asked => Ok(()),
        done => Ok(done?),
    }
}
