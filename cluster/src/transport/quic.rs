//! The QUIC transport, built on `quinn`.
//!
//! It needs no third party. A short message is a datagram, and a longer one has its own stream.
//!
//! Streams are sent and read in order, and no datagram overtakes a bulk transfer. The core tolerates reordering, but
//! treats it as loss and would send the entries again.

mod write_queue;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AsyncUdpSocket, ClientConfig, Connecting, ConnectionError, ConnectionId, Endpoint, EndpointConfig, Incoming,
    RecvStream, Runtime as _, ServerConfig, TokioRuntime, TransportConfig, TransportErrorCode, VarInt,
};
use rumormill_core::storage::HUGE_ENTRY_BYTES;
use rustls::pki_types::CertificateDer;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{Mutex, Notify, Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use self::write_queue::WriteQueue;
use super::resolver::Resolver;
use super::stream::{STREAM_WINDOW_BYTES, TUNNEL_WINDOW_BYTES};
use super::tls::{Tls, shown_key};
use super::{BULK_BYTES, Bytes, CloseReason, Connection, Disconnect, HUGE_BYTES, Inbox, Key, Stream, Transport};
use crate::counts::{Count, Counts};
use crate::task;

/// The ALPN protocol name. Nodes with another name fail the handshake.
const PROTOCOL: &[u8] = b"rumormill/1";
/// Detects a dead peer even if this process is too busy to probe it. The peer manager's probes are the keep-alives.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Tunnels are not probed, so their dialer sends keep-alives.
const TUNNEL_KEEP_ALIVE: Duration = Duration::from_secs(4);
const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The initial round-trip estimate. With the default of 333 ms, a cluster takes a second to connect. With a much
/// smaller value, a busy machine retransmits every packet.
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// With a shorter timeout, all handshakes fail on a machine that is busy with many of them.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);
/// The delay before a node's next address is dialed in parallel.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// Above this many incoming handshakes, dialers must first validate their address with a stateless retry.
const UNVALIDATED_HANDSHAKES_MAX: usize = 16;
/// Maximum number of incoming handshakes in flight.
const HANDSHAKES_MAX: usize = 128;
/// Connections waiting to be accepted.
const ACCEPTED_MAX: usize = 32;
/// Streams in flight per connection and direction.
const STREAMS_MAX: u32 = 8;
/// Open streams per tunnel. It exceeds the limit of Redis clients, because closed streams are credited in batches.
const TUNNEL_STREAMS_MAX: u32 = 12_000;
/// Starts the first connection id of a tunnel. The listener has to choose its stream window before the handshake, when
/// it knows nothing else of the dialer.
const TUNNEL_MARK: [u8; 4] = *b"tunl";
/// The unacknowledged bytes of all streams of a tunnel.
const TUNNEL_SEND_BYTES: u64 = 8 << 20;
/// A stream is abandoned when none of its bytes arrive for this long. On a slow link, the whole stream can take longer.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// The datagram buffer per connection.
const DATAGRAM_BYTES: usize = 128 << 10;
/// The requested socket buffer size. The system may grant less.
const SOCKET_BYTES: usize = 4 << 20;
/// `quinn` does not report when its tasks have dropped a socket.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// This node's QUIC endpoints.
#[derive(Debug)]
pub struct Quic {
    /// One per listen address.
    endpoints: Vec<(SocketAddr, Endpoint)>,
    sockets: Vec<Arc<dyn AsyncUdpSocket>>,
    accepted: Mutex<mpsc::Receiver<QuicConnection>>,
    /// Uses the current key.
    tls: RwLock<Arc<Tls>>,
    /// For outgoing connections.
    settings: Arc<TransportConfig>,
    resolver: Resolver,
    common: Common,
}

/// State that all connections share.
#[derive(Clone, Debug)]
struct Common {
    counts: Arc<Counts>,
    /// The size limit of a message without a large entry.
    message_bytes: usize,
    /// The number of key rotations.
    key_generation: Arc<AtomicU64>,
    /// For incoming tunnels, with the current key.
    tunnel_server: Arc<RwLock<Arc<ServerConfig>>>,
}

impl Quic {
    /// Listens on one address, or on one per address family. Requires a tokio runtime.
    pub fn bind(
        secret: &[u8; 32],
        listen: &[SocketAddr],
        message_bytes: usize,
        counts: Arc<Counts>,
    ) -> io::Result<Self> {
        let tls = Tls::new(secret, PROTOCOL).map_err(io::Error::other)?;
        let (server, tunnel_server) = servers(&tls, message_bytes)?;

        // All are bound first, so that a failure leaves no task with a port behind.
        let sockets = bind_sockets(listen)?;
        let mut endpoints = Vec::new();
        for socket in &sockets {
            let address = socket.local_addr()?;
            let endpoint = Endpoint::new_with_abstract_socket(
                EndpointConfig::default(),
                Some(server.clone()),
                Arc::clone(socket),
                Arc::new(TokioRuntime),
            )?;
            endpoints.push((address, endpoint));
        }

        let common = Common {
            counts,
            message_bytes,
            key_generation: Arc::default(),
            tunnel_server: Arc::new(tunnel_server.into()),
        };
        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        for (_, endpoint) in &endpoints {
            task::spawn(accept_all(endpoint.clone(), sender.clone(), Arc::clone(&permits), common.clone()));
        }

        Ok(Self {
            endpoints,
            sockets,
            accepted: Mutex::new(accepted),
            tls: RwLock::new(Arc::new(tls)),
            settings: Arc::new(settings(message_bytes)),
            resolver: Resolver::default(),
            common,
        })
    }

    /// The bound addresses, with the ports that the system has assigned.
    pub fn listens_at(&self) -> Vec<SocketAddr> {
        self.endpoints.iter().map(|(address, _)| *address).collect()
    }

    /// The client configuration for a node with one of these keys. `None` accepts any key.
    fn client(&self, keys: Option<&[Key]>) -> Result<ClientConfig, Disconnect> {
        let failed = |error: &dyn std::error::Error| Disconnect::Failed(error.to_string());
        let tls = Arc::clone(&self.tls.read().unwrap_or_else(PoisonError::into_inner));
        let tls = tls.client(keys).map_err(|error| failed(&error))?;
        let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(|error| failed(&error))?));
        client.transport_config(Arc::clone(&self.settings));
        Ok(client)
    }

    /// Connects to one address.
    async fn connect(&self, client: ClientConfig, to: SocketAddr) -> Result<quinn::Connection, Disconnect> {
        let Some((_, endpoint)) = self.endpoints.iter().find(|(at, _)| at.is_ipv4() == to.is_ipv4()) else {
            let (family, any) = if to.is_ipv4() { ("IPv4", "0.0.0.0") } else { ("IPv6", "[::]") };
            return Err(Disconnect::Failed(format!(
                "this node does not listen on {family}; add an address such as {any}:7117 to RUMORMILL_LISTEN"
            )));
        };

        // The server name is never sent, because SNI is disabled.
        let connecting = endpoint.connect_with(client, to, "node");
        handshake(connecting.map_err(|error| Disconnect::Failed(format!("{to}: {error}")))?).await
    }

    fn close_endpoints(&self) {
        for (_, endpoint) in &self.endpoints {
            endpoint.close(CloseReason::Stopping.code(), CloseReason::Stopping.text().as_bytes());
        }
    }
}

/// Ends the tasks that accept connections, which would otherwise keep the ports.
impl Drop for Quic {
    fn drop(&mut self) {
        self.close_endpoints();
    }
}

/// The server configurations for gossip and for tunnels.
fn servers(tls: &Tls, message_bytes: usize) -> io::Result<(ServerConfig, Arc<ServerConfig>)> {
    let crypto = QuicServerConfig::try_from(tls.server().map_err(io::Error::other)?).map_err(io::Error::other)?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    server.transport_config(Arc::new(settings(message_bytes)));

    let mut tunnel = server.clone();
    tunnel.transport_config(Arc::new(tunnel_settings(message_bytes, None)));
    Ok((server, Arc::new(tunnel)))
}

/// The peer's verified public key.
fn key_of(connection: &quinn::Connection) -> Option<Key> {
    let shown = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    shown_key(shown.first()?)
}

fn bind_sockets(listen: &[SocketAddr]) -> io::Result<Vec<Arc<dyn AsyncUdpSocket>>> {
    let has_ipv6 = || Socket::new(Domain::IPV6, Type::DGRAM, None).is_ok();
    let mut sockets = Vec::new();
    for address in listen {
        // A list of both wildcard addresses also suits a system without IPv6.
        let is_optional = address.is_ipv6() && address.ip().is_unspecified() && listen.iter().any(SocketAddr::is_ipv4);
        if is_optional && !has_ipv6() {
            continue;
        }
        sockets.push(TokioRuntime.wrap_udp_socket(bind_socket(*address)?)?);
    }
    Ok(sockets)
}

/// A single-family socket, so that the other family can use the same port.
fn bind_socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }

    // A smaller buffer works too, but drops packets in a burst.
    if socket.set_recv_buffer_size(SOCKET_BYTES).is_ok() {
        let _ = socket.set_send_buffer_size(SOCKET_BYTES);
    }

    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn settings(message_bytes: usize) -> TransportConfig {
    let window = VarInt::try_from((2 * message_bytes).max(512 << 10) as u64).unwrap_or(VarInt::MAX);
    let mut settings = TransportConfig::default();
    settings
        .initial_rtt(INITIAL_RTT)
        // MTU discovery would be a third of a new connection's packets, and long messages use streams anyway.
        .mtu_discovery_config(None)
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .send_fairness(false)
        .receive_window(window)
        .stream_receive_window(window)
        .send_window(window.into_inner())
        .datagram_receive_buffer_size(Some(DATAGRAM_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BYTES);
    settings
}

/// The connection's receive window stays small until the peer is authenticated.
fn tunnel_settings(message_bytes: usize, keep_alive: Option<Duration>) -> TransportConfig {
    let mut settings = settings(message_bytes);
    settings.max_idle_timeout(TUNNEL_IDLE_TIMEOUT.try_into().ok()).keep_alive_interval(keep_alive);
    settings.send_fairness(true).send_window(TUNNEL_SEND_BYTES).stream_receive_window(STREAM_WINDOW_BYTES.into());
    settings
}

/// Performs incoming handshakes, and queues the successful ones.
async fn accept_all(
    endpoint: Endpoint,
    accepted: mpsc::Sender<QuicConnection>,
    permits: Arc<Semaphore>,
    common: Common,
) {
    while let Some(incoming) = endpoint.accept().await {
        let in_flight = HANDSHAKES_MAX - permits.available_permits();
        if in_flight >= UNVALIDATED_HANDSHAKES_MAX && !incoming.remote_address_validated() {
            // This only fails for an address that is already validated.
            let _ = incoming.retry();
            continue;
        }
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            common.counts.one(Count::Flood);
            incoming.refuse();
            continue;
        };

        let accepted = accepted.clone();
        let common = common.clone();
        task::spawn(async move {
            match accept_one(incoming, &common).await {
                Ok(connection) => {
                    // This only fails during shutdown.
                    let _ = accepted.send(connection).await;
                }
                Err(why) => {
                    tracing::debug!("a handshake failed: {why}");
                    common.counts.one(Count::Handshake);
                }
            }
            drop(permit);
        });
    }
}

async fn accept_one(incoming: Incoming, common: &Common) -> Result<QuicConnection, Disconnect> {
    let key_generation = common.key_generation.load(Relaxed);
    let tunnel = Arc::clone(&common.tunnel_server.read().unwrap_or_else(PoisonError::into_inner));
    let is_tunnel = incoming.orig_dst_cid().starts_with(&TUNNEL_MARK);
    let connecting = if is_tunnel { incoming.accept_with(tunnel)? } else { incoming.accept()? };

    let connection = handshake(connecting).await?;
    QuicConnection::new(connection, key_generation, common)
}

async fn handshake(connecting: Connecting) -> Result<quinn::Connection, Disconnect> {
    match timeout(HANDSHAKE_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        // TLS alert `unknown_ca`: the node at this address has another key than expected.
        Ok(Err(ConnectionError::TransportError(error))) if error.code == TransportErrorCode::crypto(48) => {
            Err(Disconnect::Closed(CloseReason::Stranger))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(Disconnect::Failed("no answer".into())),
    }
}

impl Transport for Quic {
    type Connection = QuicConnection;

    /// Dials the addresses in order with a short stagger. The first connection wins.
    async fn dial(&self, keys: &[Key], addresses: &[SocketAddr]) -> Result<QuicConnection, Disconnect> {
        let key_generation = self.common.key_generation.load(Relaxed);
        let client = self.client(Some(keys))?;

        let mut error = Disconnect::Failed("the node's address is unknown".into());
        let mut untried = addresses.iter();
        let mut in_flight = FuturesUnordered::new();
        loop {
            if let Some(address) = untried.next() {
                in_flight.push(self.connect(client.clone(), *address));
            }

            let Ok(ended) = timeout(NEXT_ADDRESS_DELAY, in_flight.next()).await else { continue };
            match ended {
                Some(Ok(connection)) => return QuicConnection::new(connection, key_generation, &self.common),
                // A wrong key is a more useful error than a timeout at another address.
                Some(Err(_)) if error == Disconnect::Closed(CloseReason::Stranger) => {}
                Some(Err(why)) => error = why,
                None => return Err(error),
            }
        }
    }

    async fn dial_unknown(&self, address: SocketAddr) -> Result<QuicConnection, Disconnect> {
        let key_generation = self.common.key_generation.load(Relaxed);
        let client = self.client(None)?;
        let connection = self.connect(client, address).await?;
        QuicConnection::new(connection, key_generation, &self.common)
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let lookup = tokio::net::lookup_host(host.to_owned());
        self.resolver.resolve(host, async move { Ok(lookup.await?.collect()) }).await
    }

    async fn dial_tunnel(&self, key: Key, address: SocketAddr) -> Result<QuicConnection, Disconnect> {
        let key_generation = self.common.key_generation.load(Relaxed);
        let mut client = self.client(Some(&[key]))?;

        let mut settings = tunnel_settings(self.common.message_bytes, Some(TUNNEL_KEEP_ALIVE));
        settings.receive_window(TUNNEL_WINDOW_BYTES.into());
        client.transport_config(Arc::new(settings));

        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| Disconnect::Failed(error.to_string()))?;
        client.initial_dst_cid_provider(Arc::new(move || ConnectionId::new(&[&TUNNEL_MARK[..], &random].concat())));

        let connection = self.connect(client, address).await?;
        QuicConnection::new(connection, key_generation, &self.common)
    }

    fn set_key(&self, secret: &Key) -> io::Result<()> {
        let tls = Tls::new(secret, PROTOCOL).map_err(io::Error::other)?;
        let (server, tunnel_server) = servers(&tls, self.common.message_bytes)?;

        *self.common.tunnel_server.write().unwrap_or_else(PoisonError::into_inner) = tunnel_server;
        for (_, endpoint) in &self.endpoints {
            endpoint.set_server_config(Some(server.clone()));
        }
        *self.tls.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(tls);

        // This comes last, and a handshake reads it first, so a connection with the old key does not count as current.
        self.common.key_generation.fetch_add(1, Relaxed);
        Ok(())
    }

    async fn accept(&self) -> Option<QuicConnection> {
        self.accepted.lock().await.recv().await
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.listens_at().into_iter().filter(|address| !address.ip().is_unspecified()).collect()
    }

    fn local_addr(&self) -> Option<SocketAddr> {
        self.listens_at().first().copied()
    }

    async fn close(&self) {
        self.close_endpoints();
        for (_, endpoint) in &self.endpoints {
            endpoint.wait_idle().await;
        }
    }

    fn released(&self) -> BoxFuture<'static, ()> {
        let sockets = self.sockets.clone();
        // This future keeps the last references, so the sockets are closed when it resolves.
        Box::pin(async move {
            while sockets.iter().any(|socket| Arc::strong_count(socket) > 1) {
                sleep(RELEASE_POLL_INTERVAL).await;
            }
        })
    }
}

/// A QUIC connection to another node.
#[derive(Clone, Debug)]
pub struct QuicConnection {
    key: Key,
    /// The rotation count of the key that this node used.
    key_generation: u64,
    connection: quinn::Connection,
    /// The number of unacknowledged messages of at least [`BULK_BYTES`].
    bulk_in_flight: Arc<AtomicU64>,
    abandon: Arc<Notify>,
    /// Starts with the first stream, so only tunnels have one.
    write_queue: Arc<OnceLock<WriteQueue>>,
    common: Common,
}

impl From<ConnectionError> for Disconnect {
    fn from(error: ConnectionError) -> Self {
        match &error {
            ConnectionError::ApplicationClosed(close) => {
                CloseReason::of(close.error_code).map_or_else(|| Self::Failed(error.to_string()), Self::Closed)
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl QuicConnection {
    fn new(connection: quinn::Connection, key_generation: u64, common: &Common) -> Result<Self, Disconnect> {
        let key = key_of(&connection).ok_or_else(|| Disconnect::Failed("it has no key".into()))?;
        Ok(Self {
            key,
            key_generation,
            connection,
            bulk_in_flight: Arc::default(),
            abandon: Arc::default(),
            write_queue: Arc::default(),
            common: common.clone(),
        })
    }

    fn join_halves(&self, send: quinn::SendStream, receive: RecvStream) -> Stream {
        let is_own = send.id().initiator() == self.connection.side();
        let mut writer = self.write_queue.get_or_init(WriteQueue::start).writer(send);
        writer.resets = is_own;
        Box::new(tokio::io::join(receive, writer))
    }

    /// The connection's close reason, or else the error of a single message.
    fn cause_of(&self, error: &dyn std::error::Error) -> Disconnect {
        self.connection.close_reason().map_or_else(|| Disconnect::Failed(error.to_string()), Disconnect::from)
    }

    /// Reads a stream to its end. A huge message awaits `reserve`, and keeps the result while it arrives.
    async fn read(&self, mut stream: RecvStream, max: usize, reserve: impl Future) -> Result<Bytes, Disconnect> {
        let mut bytes = Vec::new();
        let mut reserve = Some(reserve);
        let mut _reservation = None;
        loop {
            if bytes.len() >= HUGE_BYTES
                && let Some(reserve) = reserve.take()
            {
                _reservation = Some(reserve.await);
            }

            let Ok(read) = timeout(STREAM_TIMEOUT, stream.read_chunk(usize::MAX, true)).await else {
                return Err(Disconnect::Failed("timed out receiving a message".into()));
            };
            let Some(chunk) = read.map_err(|error| self.cause_of(&error))? else { break };
            if bytes.len() + chunk.bytes.len() > max {
                return Err(Disconnect::Failed(format!("a message exceeds {max} bytes")));
            }
            bytes.extend_from_slice(&chunk.bytes);
        }

        self.common.counts.one(Count::ReceivedStream);
        self.common.counts.add(Count::ReceivedBytes, bytes.len() as u64);
        Ok(bytes.into())
    }

    async fn receive_streams(&self, inbox: &impl Inbox) -> Result<(), Disconnect> {
        loop {
            let stream = self.connection.accept_uni().await?;
            let max = self.common.message_bytes.saturating_add(HUGE_ENTRY_BYTES);
            // A failed stream loses only its message. If the connection has failed, `accept_uni` reports that.
            let Ok(message) = self.read(stream, max, inbox.reserve()).await else { continue };

            let is_listening = inbox.deliver(message).await;
            if !is_listening {
                return Ok(());
            }
        }
    }

    async fn receive_datagrams(&self, inbox: &impl Inbox) -> Result<(), Disconnect> {
        loop {
            let message = self.connection.read_datagram().await?;
            self.common.counts.one(Count::ReceivedDatagram);
            self.common.counts.add(Count::ReceivedBytes, message.len() as u64);

            let is_listening = inbox.deliver(message).await;
            if !is_listening {
                return Ok(());
            }
        }
    }
}

/// Never resolves without a signal.
async fn abandoned(signal: Option<&Notify>) {
    match signal {
        Some(signal) => signal.notified().await,
        None => std::future::pending().await,
    }
}

impl Connection for QuicConnection {
    fn key(&self) -> Key {
        self.key
    }

    fn is_current(&self) -> bool {
        self.key_generation == self.common.key_generation.load(Relaxed)
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.connection.remote_address())
    }

    fn round_trip_us(&self) -> Option<u64> {
        u64::try_from(self.connection.rtt().as_micros()).ok()
    }

    fn min_round_trip_us(&self) -> Option<u64> {
        u64::try_from(self.connection.min_rtt().as_micros()).ok()
    }

    fn packets_received(&self) -> Option<u64> {
        Some(self.connection.stats().udp_rx.datagrams)
    }

    async fn send_reliable(&self, message: Bytes) -> Result<(), Disconnect> {
        let mut stream = self.connection.open_uni().await?;
        self.common.counts.one(Count::SentStream);
        self.common.counts.add(Count::SentBytes, message.len() as u64);

        let bulk = (message.len() >= BULK_BYTES).then(|| message.clone());
        let signal = (message.len() >= HUGE_BYTES).then(|| Arc::clone(&self.abandon));
        tokio::select! {
            biased;
            written = stream.write_chunk(message) => written.map_err(|error| self.cause_of(&error))?,
            () = abandoned(signal.as_deref()) => {
                return stream.reset(0_u8.into()).map_err(|error| self.cause_of(&error));
            }
        }
        stream.finish().map_err(|error| self.cause_of(&error))?;

        // The clone of a bulk message lives until the peer has received it; see `BULK_BYTES`.
        if let Some(message) = bulk {
            let in_flight = Arc::clone(&self.bulk_in_flight);
            in_flight.fetch_add(1, Relaxed);
            // The stream limit bounds the number of these tasks, and they end with the connection.
            task::spawn(async move {
                tokio::select! {
                    _ = stream.stopped() => {}
                    () = abandoned(signal.as_deref()) => drop(stream.reset(0_u8.into())),
                }
                in_flight.fetch_sub(1, Relaxed);
                drop(message);
            });
        }
        Ok(())
    }

    async fn send_unreliable(&self, message: Bytes) -> Result<(), Disconnect> {
        let would_overtake = self.bulk_in_flight.load(Relaxed) > 0;
        if would_overtake || self.connection.max_datagram_size().is_none_or(|max| message.len() > max) {
            return self.send_reliable(message).await;
        }

        let bytes = message.len() as u64;
        match self.connection.send_datagram_wait(message).await {
            Ok(()) => {
                self.common.counts.one(Count::SentDatagram);
                self.common.counts.add(Count::SentBytes, bytes);
                Ok(())
            }
            // The path MTU has just shrunk. This counts as ordinary packet loss.
            Err(error) if self.connection.close_reason().is_none() => {
                tracing::debug!("a datagram was not sent: {error}");
                Ok(())
            }
            Err(error) => Err(self.cause_of(&error)),
        }
    }

    fn abandon_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.abandon)
    }

    async fn receive_first(&self, max: usize) -> Result<Bytes, Disconnect> {
        let stream = self.connection.accept_uni().await?;
        self.read(stream, max, async {}).await
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Disconnect {
        let ended = tokio::select! {
            ended = self.receive_streams(&*inbox) => ended,
            ended = self.receive_datagrams(&*inbox) => ended,
        };
        ended.err().unwrap_or_else(|| Disconnect::Failed("the node is no longer listening".into()))
    }

    fn allow_streams(&self) {
        self.connection.set_receive_window(TUNNEL_WINDOW_BYTES.into());
        self.connection.set_max_concurrent_bi_streams(TUNNEL_STREAMS_MAX.into());
    }

    async fn open_stream(&self) -> Result<Stream, Disconnect> {
        let (send, receive) = self.connection.open_bi().await?;
        Ok(self.join_halves(send, receive))
    }

    async fn accept_stream(&self) -> Result<Stream, Disconnect> {
        let (send, receive) = self.connection.accept_bi().await?;
        Ok(self.join_halves(send, receive))
    }

    fn close(&self, why: CloseReason) {
        self.connection.close(why.code(), why.text().as_bytes());
    }
}

#[cfg(test)]
mod tests;
