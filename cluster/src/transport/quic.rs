//! Links over QUIC, by the crate `quinn`: a node is dialled at its addresses, and has to prove that it has its key.
//!
//! Nothing but the nodes is asked. A short message is a datagram. A longer one is a stream of its own.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Connecting, ConnectionError, Endpoint, EndpointConfig, Incoming, RecvStream, ServerConfig,
    TokioRuntime, TransportConfig, TransportErrorCode, VarInt,
};
use rustls::pki_types::CertificateDer;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::tls::{Tls, shown_key};
use super::{Bytes, CloseReason, Connection, Disconnect, Inbox, Key, Transport};
use crate::counts::{Count, Counts};

/// The name of the protocol. Nodes with another one do not get through the handshake.
const PROTOCOL: &[u8] = b"rumormill/1";
/// A peer that is silent for this time is gone, also if this process is too busy to ask it. A process that is started again dials by itself, so
/// nobody has to wait for that.
const IDLE: Duration = Duration::from_secs(12);
/// Whoever has dialled keeps the link alive when nothing is said. In a large cluster that is most of what a silent node costs.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// The time of a round trip, before it was measured. With the usual value of a third of a second a cluster takes a second to link up. With a
/// much smaller one a busy machine gets each packet several times.
const FIRST_ROUND_TRIP: Duration = Duration::from_millis(100);
/// How long a handshake may take. On a machine that is busy with many of them a shorter time makes all of them fail.
const HANDSHAKE: Duration = Duration::from_secs(8);
/// How long one address of a node may be silent before the next one is dialled as well.
const NEXT_ADDRESS: Duration = Duration::from_millis(250);
/// Handshakes of others under way from which on they have to show that their address is theirs, which costs this node nothing.
const CALM_HANDSHAKES: usize = 16;
/// The most handshakes of others under way.
const HANDSHAKES_MAX: usize = 128;
/// Links that wait to be accepted.
const ACCEPTED_MAX: usize = 32;
/// Long messages under way on one link, in one direction.
const STREAMS_MAX: u32 = 8;
/// How long a long message may take.
const STREAM: Duration = Duration::from_secs(30);
/// Bytes of datagrams that wait on one link.
const DATAGRAM_BYTES: usize = 128 << 10;
/// Bytes of packets that wait while the process is busy. The system may give less.
const SOCKET_BYTES: usize = 4 << 20;

/// The end of this node.
#[derive(Debug)]
pub struct Quic {
    /// One for each address at which it listens.
    endpoints: Vec<(SocketAddr, Endpoint)>,
    accepted: Mutex<mpsc::Receiver<QuicConnection>>,
    /// With the present key.
    tls: RwLock<Arc<Tls>>,
    /// For the links that this node makes.
    settings: Arc<TransportConfig>,
    common: Common,
}

/// What all links have in common.
#[derive(Clone, Debug)]
struct Common {
    counts: Arc<Counts>,
    /// The longest message, in bytes.
    message_bytes: usize,
    /// How often the key of this node has changed.
    keys: Arc<AtomicU64>,
}

impl Quic {
    /// Listens at these addresses: one, or one of each family. Needs a runtime.
    pub fn bind(
        secret: &[u8; 32],
        listen: &[SocketAddr],
        message_bytes: usize,
        counts: Arc<Counts>,
    ) -> io::Result<Self> {
        let tls = Tls::new(secret, PROTOCOL).map_err(io::Error::other)?;
        let server = server(&tls, message_bytes)?;
        let endpoint = |address: &SocketAddr| {
            let socket = socket(*address)?;
            let at = socket.local_addr()?;
            let runtime = Arc::new(TokioRuntime);
            Ok((at, Endpoint::new(EndpointConfig::default(), Some(server.clone()), socket, runtime)?))
        };
        let endpoints = listen.iter().map(endpoint).collect::<io::Result<Vec<_>>>()?;
        let common = Common { counts, message_bytes, keys: Arc::default() };
        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let places = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        for (_, endpoint) in &endpoints {
            tokio::spawn(accept_all(endpoint.clone(), sender.clone(), Arc::clone(&places), common.clone()));
        }
        let settings = Arc::new(settings(message_bytes, Some(KEEP_ALIVE)));
        Ok(Self { endpoints, accepted: Mutex::new(accepted), tls: RwLock::new(Arc::new(tls)), settings, common })
    }

    /// The addresses at which it listens, with the ports that the system has chosen.
    pub fn listens_at(&self) -> Vec<SocketAddr> {
        self.endpoints.iter().map(|(address, _)| *address).collect()
    }

    /// How to greet the node with one of these keys.
    fn client(&self, keys: &[Key]) -> Result<ClientConfig, Disconnect> {
        let failed = |error: &dyn std::error::Error| Disconnect::Failed(error.to_string());
        let tls = Arc::clone(&self.tls.read().unwrap_or_else(PoisonError::into_inner));
        let tls = tls.client(keys).map_err(|error| failed(&error))?;
        let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(|error| failed(&error))?));
        client.transport_config(Arc::clone(&self.settings));
        Ok(client)
    }

    /// Makes a connection to the node at one address.
    async fn reach(&self, client: ClientConfig, to: SocketAddr) -> Result<quinn::Connection, Disconnect> {
        let Some((_, endpoint)) = self.endpoints.iter().find(|(at, _)| at.is_ipv4() == to.is_ipv4()) else {
            return Err(Disconnect::Failed(format!("{to}: this node listens at no address of that family")));
        };
        // The name is never sent.
        let connecting = endpoint.connect_with(client, to, "node");
        shake_hands(connecting.map_err(|error| Disconnect::Failed(format!("{to}: {error}")))?).await
    }
}

/// How others are greeted.
fn server(tls: &Tls, message_bytes: usize) -> io::Result<ServerConfig> {
    let crypto = QuicServerConfig::try_from(tls.server().map_err(io::Error::other)?).map_err(io::Error::other)?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    // Whoever has dialled keeps the link alive.
    server.transport_config(Arc::new(settings(message_bytes, None)));
    Ok(server)
}

/// The key that the peer has proved to have.
fn key_of(connection: &quinn::Connection) -> Option<Key> {
    let shown = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    shown_key(shown.first()?)
}

/// A socket for one family of addresses, so that there may be another one with the same port for the other family.
fn socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // With less it works too, but packets get lost when many come at once.
    let _ = socket.set_recv_buffer_size(SOCKET_BYTES).and_then(|()| socket.set_send_buffer_size(SOCKET_BYTES));
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn settings(message_bytes: usize, keep_alive: Option<Duration>) -> TransportConfig {
    let window = VarInt::try_from((2 * message_bytes).max(512 << 10) as u64).unwrap_or(VarInt::MAX);
    let mut settings = TransportConfig::default();
    settings
        .initial_rtt(FIRST_ROUND_TRIP)
        // To find out how long packets may be takes a third of all packets of a new link. Long messages go as streams anyway.
        .mtu_discovery_config(None)
        .max_idle_timeout(IDLE.try_into().ok())
        .keep_alive_interval(keep_alive)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .receive_window(window)
        .stream_receive_window(window)
        .send_window(window.into_inner())
        .datagram_receive_buffer_size(Some(DATAGRAM_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BYTES);
    settings
}

/// Takes handshakes of others, and hands over those that succeed.
async fn accept_all(
    endpoint: Endpoint,
    accepted: mpsc::Sender<QuicConnection>,
    places: Arc<Semaphore>,
    common: Common,
) {
    while let Some(incoming) = endpoint.accept().await {
        let under_way = HANDSHAKES_MAX - places.available_permits();
        if under_way >= CALM_HANDSHAKES && !incoming.remote_address_validated() {
            // It fails only for an address that was shown to be right.
            let _ = incoming.retry();
            continue;
        }
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            common.counts.one(Count::Flood);
            incoming.refuse();
            continue;
        };
        let (accepted, common) = (accepted.clone(), common.clone());
        tokio::spawn(async move {
            match welcome(incoming, &common).await {
                // The receiver is gone when the process ends.
                Ok(link) => drop(accepted.send(link).await),
                Err(why) => {
                    tracing::debug!("a handshake failed: {why}");
                    common.counts.one(Count::Handshake);
                }
            }
            drop(place);
        });
    }
}

async fn welcome(incoming: Incoming, common: &Common) -> Result<QuicConnection, Disconnect> {
    let made_with = common.keys.load(Relaxed);
    let connection = shake_hands(incoming.accept()?).await?;
    QuicConnection::new(connection, made_with, common)
}

async fn shake_hands(connecting: Connecting) -> Result<quinn::Connection, Disconnect> {
    match timeout(HANDSHAKE, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        // The alert `unknown_ca` of TLS: the node at the address has another key than the one that was asked for.
        Ok(Err(ConnectionError::TransportError(error))) if error.code == TransportErrorCode::crypto(48) => {
            Err(Disconnect::Closed(CloseReason::Stranger))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(Disconnect::Failed("no answer".into())),
    }
}

impl Transport for Quic {
    type Connection = QuicConnection;

    /// Dials one address after the other, and does not wait long for an answer before it goes on. The first one that answers counts.
    async fn dial(&self, keys: &[Key], addresses: &[SocketAddr]) -> Result<QuicConnection, Disconnect> {
        let (made_with, client) = (self.common.keys.load(Relaxed), self.client(keys)?);
        let mut lost = Disconnect::Failed("it is not known where the node is".into());
        let (mut rest, mut under_way) = (addresses.iter(), FuturesUnordered::new());
        loop {
            under_way.extend(rest.next().map(|address| self.reach(client.clone(), *address)));
            match timeout(NEXT_ADDRESS, under_way.next()).await {
                Ok(Some(Ok(connection))) => return QuicConnection::new(connection, made_with, &self.common),
                // That a node has another key says more than that another address is silent.
                Ok(Some(Err(why))) if lost != Disconnect::Closed(CloseReason::Stranger) => lost = why,
                Ok(None) => return Err(lost),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    fn set_key(&self, secret: &Key) -> io::Result<()> {
        let tls = Tls::new(secret, PROTOCOL).map_err(io::Error::other)?;
        let server = server(&tls, self.common.message_bytes)?;
        self.endpoints.iter().for_each(|(_, endpoint)| endpoint.set_server_config(Some(server.clone())));
        *self.tls.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(tls);
        self.common.keys.fetch_add(1, Relaxed);
        Ok(())
    }

    async fn accept(&self) -> Option<QuicConnection> {
        self.accepted.lock().await.recv().await
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.listens_at().into_iter().filter(|address| !address.ip().is_unspecified()).collect()
    }

    async fn close(&self) {
        for (_, endpoint) in &self.endpoints {
            endpoint.close(CloseReason::Stopping.code(), CloseReason::Stopping.text().as_bytes());
        }
        for (_, endpoint) in &self.endpoints {
            endpoint.wait_idle().await;
        }
    }
}

/// A link to another node.
#[derive(Clone, Debug)]
pub struct QuicConnection {
    key: Key,
    /// The number of the key that this node has shown.
    made_with: u64,
    connection: quinn::Connection,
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
    fn new(connection: quinn::Connection, made_with: u64, common: &Common) -> Result<Self, Disconnect> {
        let key = key_of(&connection).ok_or_else(|| Disconnect::Failed("it has no key".into()))?;
        Ok(Self { key, made_with, connection, common: common.clone() })
    }

    /// Why the link has ended, or what went wrong with one message.
    fn lost(&self, error: &dyn std::error::Error) -> Disconnect {
        self.connection.close_reason().map_or_else(|| Disconnect::Failed(error.to_string()), Disconnect::from)
    }

    /// Reads a stream to its end.
    async fn read(&self, mut stream: RecvStream, most: usize) -> Result<Bytes, Disconnect> {
        let bytes = match timeout(STREAM, stream.read_to_end(most)).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(error)) => return Err(self.lost(&error)),
            Err(_) => return Err(Disconnect::Failed("a message did not end in time".into())),
        };
        self.common.counts.one(Count::ReceivedStream);
        self.common.counts.add(Count::ReceivedBytes, bytes.len() as u64);
        Ok(bytes.into())
    }

    async fn read_into(self, stream: RecvStream, inbox: Arc<impl Inbox>) {
        if let Ok(message) = self.read(stream, self.common.message_bytes).await {
            // Nobody listens when the link is not used any more.
            inbox.deliver(message).await;
        }
    }
}

impl Connection for QuicConnection {
    fn key(&self) -> Key {
        self.key
    }

    fn is_current(&self) -> bool {
        self.made_with == self.common.keys.load(Relaxed)
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.connection.remote_address())
    }

    fn round_trip_us(&self) -> Option<u64> {
        u64::try_from(self.connection.rtt().as_micros()).ok()
    }

    fn packets_received(&self) -> Option<u64> {
        Some(self.connection.stats().udp_rx.datagrams)
    }

    async fn send_reliable(&self, message: Bytes) -> Result<(), Disconnect> {
        let mut stream = self.connection.open_uni().await?;
        self.common.counts.one(Count::SentStream);
        self.common.counts.add(Count::SentBytes, message.len() as u64);
        stream.write_chunk(message).await.map_err(|error| self.lost(&error))?;
        stream.finish().map_err(|error| self.lost(&error))
    }

    async fn send_unreliable(&self, message: Bytes) -> Result<(), Disconnect> {
        if self.connection.max_datagram_size().is_none_or(|most| message.len() > most) {
            return self.send_reliable(message).await;
        }
        let bytes = message.len() as u64;
        match self.connection.send_datagram_wait(message).await {
            Ok(()) => {
                self.common.counts.one(Count::SentDatagram);
                self.common.counts.add(Count::SentBytes, bytes);
                Ok(())
            }
            // The path has become narrower a moment ago. The message is lost, as others may be.
            Err(error) if self.connection.close_reason().is_none() => {
                tracing::debug!("a datagram was not sent: {error}");
                Ok(())
            }
            Err(error) => Err(self.lost(&error)),
        }
    }

    async fn receive_first(&self, most: usize) -> Result<Bytes, Disconnect> {
        let stream = self.connection.accept_uni().await?;
        self.read(stream, most).await
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Disconnect {
        // The peer cannot open more streams than it may.
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                datagram = self.connection.read_datagram() => match datagram {
                    Ok(message) => {
                        self.common.counts.one(Count::ReceivedDatagram);
                        self.common.counts.add(Count::ReceivedBytes, message.len() as u64);
                        if !inbox.deliver(message).await {
                            return Disconnect::Failed("the node does not listen any more".into());
                        }
                    }
                    Err(error) => return error.into(),
                },
                stream = self.connection.accept_uni() => match stream {
                    Ok(stream) => {
                        streams.spawn(self.clone().read_into(stream, Arc::clone(&inbox)));
                    }
                    Err(error) => return error.into(),
                },
                Some(_) = streams.join_next() => {}
            }
        }
    }

    fn close(&self, why: CloseReason) {
        self.connection.close(why.code(), why.text().as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTEN: [&str; 2] = ["127.0.0.1:0", "[::1]:0"];

    /// A node with its public key.
    fn node(secret: u8, listen: &[&str]) -> (Quic, Key) {
        let listen: Vec<_> = listen.iter().map(|address| address.parse().unwrap()).collect();
        let key = ed25519_dalek::SigningKey::from_bytes(&[secret; 32]).verifying_key().to_bytes();
        (Quic::bind(&[secret; 32], &listen, 1_000, Arc::default()).unwrap(), key)
    }

    #[tokio::test]
    async fn a_node_is_found_at_any_of_its_addresses_and_only_with_its_key() {
        let ((one, key), (two, its_key)) = (node(1, &LISTEN), node(2, &LISTEN));
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        for address in two.addresses() {
            let (keys, addresses) = ([key, its_key], [silent, address]);
            let (made, taken) = tokio::join!(one.dial(&keys, &addresses), two.accept());
            let (made, taken) = (made.unwrap(), taken.unwrap());
            assert_eq!((made.key(), made.address(), taken.key()), (its_key, Some(address), key));
            made.send_reliable(Bytes::from_static(b"hello")).await.unwrap();
            assert_eq!(taken.receive_first(5).await.unwrap(), "hello");
            made.close(CloseReason::Duplicate);
            assert_eq!(taken.receive_first(5).await, Err(Disconnect::Closed(CloseReason::Duplicate)));
        }
        assert_eq!(one.dial(&[key], &two.addresses()).await.unwrap_err(), Disconnect::Closed(CloseReason::Stranger));
        let (narrow, _) = node(3, &LISTEN[..1]);
        assert!(matches!(narrow.dial(&[its_key], &two.addresses()[1..]).await, Err(Disconnect::Failed(_))));
    }
}
