//! The listener: the connection limit, socket options, TLS and shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rumormill_cluster::front_end::access::{open_files, tls};
use rumormill_cluster::front_end::{self, Count, Handle, Pool};
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::clients::{Addresses, Clients};
use super::connection::CLIENT_TIMEOUT;
use super::context::{RedisConfig, Shared};
use super::forward::{Router, TOO_MANY_CLIENTS};
use super::limits::script_timeout;
use super::listener::{Listener, Stream, accept};
use super::pubsub::Hub;
use super::sentinel;
use super::stats::Stats;
use super::table::commands;

/// The connection limit, if the file descriptor limit allows it.
const CONNECTIONS_MAX: usize = 10_000;
/// File descriptors that are left for the disk, peers and logs.
const RESERVED_FILES: usize = 64;
/// The idle time after which TCP probes whether the client still exists.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(300);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Shared {
    pub(super) fn new(handle: Handle, config: RedisConfig) -> Self {
        let pool = Arc::clone(&handle.status().pools.clients);
        Self::with_pool(handle, config, pool)
    }

    pub(super) fn with_pool(handle: Handle, config: RedisConfig, pool: Arc<Pool>) -> Self {
        let files = open_files::max().saturating_sub(open_files::http_connections_max() + RESERVED_FILES);
        Self {
            interpreter: cfg_select! {
                feature = "redis-scripts" => config.runs_scripts.then(|| Box::new(super::scripts::Scripts::default()) as _),
                _ => None,
            },
            hub: Hub::new(handle.messenger(), &pool),
            script_timeout: script_timeout(handle.status()),
            handle,
            config,
            pool,
            connections_max: files.clamp(16, CONNECTIONS_MAX),
            clients: Clients::default(),
            stats: Stats::new(commands().iter().map(|command| command.name)),
            last_client_id: 0.into(),
        }
    }
}

/// Serves Redis clients until `stops` becomes true, and then sends the replies that are left.
#[inline(never)] // Boxed like the HTTP server, so that only this crate compiles it.
pub fn serve(
    ports: (Vec<Listener>, Option<tls::InForce>),
    handle: Handle,
    config: RedisConfig,
    stops: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    let (listeners, tls) = ports;
    Box::pin(listen(listeners, tls, handle, config, stops))
}

async fn listen(
    mut listeners: Vec<Listener>,
    tls: Option<tls::InForce>,
    handle: Handle,
    config: RedisConfig,
    mut stops: watch::Receiver<bool>,
) {
    let router = Router::new(Shared::new(handle, config));
    let Router { shared, permits, .. } = &*router;
    if shared.connections_max < CONNECTIONS_MAX {
        let files = open_files::max();
        let clients = shared.connections_max;
        tracing::warn!(
            "the limit of {files} open files allows only {clients} Redis clients; raise `ulimit -n` to 14160 for \
             {CONNECTIONS_MAX}"
        );
    }

    let connection_stops = stops.clone();
    let accept_all = async {
        loop {
            let stream = match accept(&mut listeners).await {
                Ok(stream) => stream,
                Err(error) => {
                    // Out of file descriptors, or the client has already disconnected.
                    tracing::debug!("cannot accept a Redis connection: {error}");
                    sleep(ACCEPT_RETRY_INTERVAL).await;
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
                shared.handle.counts().one(Count::RedisRefused);
                // The message fits into the buffer of a new socket, and the client may be gone.
                let _ = stream.socket().send(TOO_MANY_CLIENTS.as_bytes());
                continue;
            };
            shared.handle.counts().one(Count::RedisAccepted);

            let router = Arc::clone(&router);
            let stops = connection_stops.clone();
            let tls = tls.as_ref().map(|tls| Arc::clone(&tls.borrow()));
            tokio::spawn(async move {
                let result = serve_one(stream, tls, &router, stops).await;
                if let Err(why) = &result {
                    tracing::debug!("Redis connection failed: {why}");
                }
                router.shared.handle.counts().one(if result.is_ok() { Count::RedisClosed } else { Count::RedisBroken });
                drop(permit);
            });
        }
    };
    tokio::select! {
        () = accept_all => {}
        () = router.serve_forwarded() => {}
        _ = async { stops.wait_for(|stops| *stops).await.is_ok() } => {}
    }

    drop(listeners);
    // All permits are free once the last connection has closed.
    let _ = permits.acquire_many(shared.connections_max as u32).await;
}

async fn serve_one(
    stream: Stream,
    tls: Option<Arc<ServerConfig>>,
    router: &Router,
    stops: watch::Receiver<bool>,
) -> io::Result<()> {
    let stream = match stream {
        Stream::Tcp(stream) => stream,
        Stream::Unix(stream) => return router.serve(Box::new(stream), None, stops).await,
    };

    // Nagle's algorithm would delay replies.
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL))?;

    let addresses = Addresses { remote: stream.peer_addr()?, local: stream.local_addr()? };
    let Some(tls) = tls else { return serve_port(Box::new(stream), addresses, router, stops).await };
    // Boxed, so that the tasks of plain connections stay small.
    Box::pin(serve_tls(stream, tls, addresses, router, stops)).await
}

async fn serve_tls(
    stream: TcpStream,
    tls: Arc<ServerConfig>,
    addresses: Addresses,
    router: &Router,
    stops: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut first = [tls::TLS_HANDSHAKE];
    let peeked_bytes = timeout(CLIENT_TIMEOUT, stream.peek(&mut first)).await??;
    if peeked_bytes == 0 {
        return Ok(());
    }
    if first != [tls::TLS_HANDSHAKE] {
        stream.writable().await?;
        stream.try_write(b"-ERR this port requires TLS; use rediss:// or redis-cli --tls\r\n")?;
        // Unread input would reset the connection.
        stream.try_read(&mut [0; 1_024])?;
        return Err(io::Error::other("the client does not use TLS"));
    }

    // The configuration is that of HTTPS, which refuses clients that only offer other protocols.
    let mut tls = Arc::unwrap_or_clone(tls);
    tls.alpn_protocols.clear();
    let stream = timeout(CLIENT_TIMEOUT, TlsAcceptor::from(Arc::new(tls)).accept(stream)).await??;
    serve_port(Box::new(stream), addresses, router, stops).await
}

async fn serve_port(
    stream: front_end::Stream,
    addresses: Addresses,
    router: &Router,
    stops: watch::Receiver<bool>,
) -> io::Result<()> {
    if router.shared.config.sentinel_port == Some(addresses.local.port()) {
        Box::pin(sentinel::serve(stream, &router.shared, addresses.local.ip(), stops)).await
    } else {
        router.serve(stream, Some(addresses), stops).await
    }
}
