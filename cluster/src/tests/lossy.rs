//! An in-memory transport with packet loss, silent cuts, addresses that time out, and a slow name server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::transport::memory::{Memory, MemoryConnection};
use crate::transport::{Bytes, CloseReason, Connection, Disconnect, Inbox, Key, Transport};

/// These two imitate QUIC. The timeout doubles with each retransmission.
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(300);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);

/// The faults and the DNS records that all nodes of a test share.
#[derive(Debug, Default)]
pub(super) struct Faults {
    pub(super) random_state: u64,
    pub(super) loss_percent: u64,
    /// Lookups take a random time up to this limit.
    pub(super) lookup_ms: u64,
    /// Each node keeps an answer, even a negative one, for a random time up to this limit.
    pub(super) cache_ms: u64,
    /// The loopback ports of each `host:port`.
    pub(super) records: BTreeMap<String, Vec<u16>>,
    /// Connections count their packets, which turns the failure detector on.
    pub(super) counts_packets: bool,
    /// The directions, by port, in which packets are dropped. Neither side is notified.
    pub(super) cuts: BTreeSet<(u16, u16)>,
    /// The messages and acknowledgements that each port has sent.
    pub(super) packets_sent: BTreeMap<u16, u64>,
}

impl Faults {
    /// A number from 0 to `max`, from `SplitMix64`.
    pub(super) fn random(&mut self, max: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random_state ^ self.random_state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % (max + 1)
    }

    fn loses_packet(&mut self) -> bool {
        self.random(99) < self.loss_percent
    }
}

struct CachedAnswer {
    expires_at: Instant,
    ports: Vec<u16>,
}

/// One node's transport.
pub(super) struct Lossy {
    inner: Memory,
    faults: Arc<Mutex<Faults>>,
    /// By host.
    cache: Mutex<BTreeMap<String, CachedAnswer>>,
}

impl Lossy {
    pub(super) fn new(inner: Memory, faults: &Arc<Mutex<Faults>>) -> Self {
        Self { inner, faults: Arc::clone(faults), cache: Mutex::default() }
    }

    fn wrap(&self, inner: MemoryConnection) -> LossyConnection {
        let peer_port = inner.address().unwrap().port();
        LossyConnection {
            inner,
            own_port: self.port(),
            peer_port,
            faults: Arc::clone(&self.faults),
            packets: Arc::default(),
            reset: Notify::new(),
        }
    }

    fn port(&self) -> u16 {
        self.inner.addresses()[0].port()
    }

    fn is_cut(&self, to: &SocketAddr) -> bool {
        let cuts = &self.faults.lock().unwrap().cuts;
        cuts.contains(&(self.port(), to.port())) || cuts.contains(&(to.port(), self.port()))
    }

    /// The ports of a host, from this node's cache unless that answer has expired.
    fn look_up(&self, host: &str) -> Vec<u16> {
        let mut faults = self.faults.lock().unwrap();
        let mut cache = self.cache.lock().unwrap();

        if cache.get(host).is_none_or(|answer| answer.expires_at <= Instant::now()) {
            let cache_ms = faults.cache_ms;
            let expires_at = Instant::now() + Duration::from_millis(faults.random(cache_ms));
            let ports = faults.records.get(host).cloned().unwrap_or_default();
            cache.insert(host.into(), CachedAnswer { expires_at, ports });
        }
        cache[host].ports.clone()
    }

    async fn handshake<F>(&self, to: &[SocketAddr], dial: impl Fn() -> F) -> Result<LossyConnection, Disconnect>
    where
        F: Future<Output = Result<MemoryConnection, Disconnect>>,
    {
        let attempts = async {
            let mut pause = RETRANSMIT_TIMEOUT;
            loop {
                // A handshake needs a packet in each direction.
                let loses_packet = || self.faults.lock().unwrap().loses_packet();
                let is_lost = loses_packet() || loses_packet();
                if !is_lost
                    && !to.iter().any(|to| self.is_cut(to))
                    && let Ok(connection) = dial().await
                {
                    return self.wrap(connection);
                }
                sleep(pause).await;
                pause *= 2;
            }
        };
        timeout(HANDSHAKE_TIMEOUT, attempts).await.map_err(|_| Disconnect::Failed("no answer".into()))
    }
}

impl Transport for Lossy {
    type Connection = LossyConnection;

    async fn dial(&self, keys: &[Key], addresses: &[SocketAddr]) -> Result<LossyConnection, Disconnect> {
        self.handshake(addresses, || self.inner.dial(keys, addresses)).await
    }

    async fn dial_unknown(&self, address: SocketAddr) -> Result<LossyConnection, Disconnect> {
        self.handshake(&[address], || self.inner.dial_unknown(address)).await
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let ports = self.look_up(host);
        let delay = {
            let mut faults = self.faults.lock().unwrap();
            let lookup_ms = faults.lookup_ms;
            Duration::from_millis(faults.random(lookup_ms))
        };

        sleep(delay).await;
        if ports.is_empty() {
            return Err(io::Error::other("no such name"));
        }
        Ok(ports.into_iter().map(|port| ([127, 0, 0, 1], port).into()).collect())
    }

    fn set_key(&self, secret: &Key) -> io::Result<()> {
        self.inner.set_key(secret)
    }

    async fn accept(&self) -> Option<LossyConnection> {
        Some(self.wrap(self.inner.accept().await?))
    }

    /// Like a node that listens on all interfaces, this one does not know its address.
    fn addresses(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

pub(super) struct LossyConnection {
    inner: MemoryConnection,
    own_port: u16,
    peer_port: u16,
    faults: Arc<Mutex<Faults>>,
    /// The messages and acknowledgements received.
    packets: Arc<AtomicU64>,
    /// This side has closed the connection, or has learned that the peer has.
    reset: Notify,
}

impl LossyConnection {
    /// Sends a packet, and returns whether it is lost.
    fn loses_packet(&self) -> bool {
        let mut faults = self.faults.lock().unwrap();
        *faults.packets_sent.entry(self.own_port).or_default() += 1;
        faults.loses_packet() || faults.cuts.contains(&(self.own_port, self.peer_port))
    }

    fn hears_peer(&self) -> bool {
        !self.faults.lock().unwrap().cuts.contains(&(self.peer_port, self.own_port))
    }

    /// Delivers a packet. The peer acknowledges it, or answers with a reset if it has closed the connection.
    async fn deliver(&self, message: Bytes) -> Result<(), Disconnect> {
        let result = self.inner.send_reliable(message).await;
        *self.faults.lock().unwrap().packets_sent.entry(self.peer_port).or_default() += 1;
        match result {
            Ok(()) if self.hears_peer() => {
                self.packets.fetch_add(1, Relaxed);
            }
            Err(_) if self.hears_peer() => self.reset.notify_one(),
            _ => {}
        }
        result
    }
}

struct CountingInbox<I> {
    inner: Arc<I>,
    packets: Arc<AtomicU64>,
}

impl<I: Inbox> Inbox for CountingInbox<I> {
    async fn deliver(&self, message: Bytes) -> bool {
        self.packets.fetch_add(1, Relaxed);
        self.inner.deliver(message).await
    }
}

impl Connection for LossyConnection {
    async fn open_stream(&self) -> Result<crate::transport::Stream, Disconnect> {
        Err(Disconnect::Failed("this test forwards no clients".into()))
    }

    async fn accept_stream(&self) -> Result<crate::transport::Stream, Disconnect> {
        self.open_stream().await
    }

    fn key(&self) -> Key {
        self.inner.key()
    }

    fn address(&self) -> Option<SocketAddr> {
        self.inner.address()
    }

    fn round_trip_us(&self) -> Option<u64> {
        self.inner.round_trip_us()
    }

    fn packets_received(&self) -> Option<u64> {
        self.faults.lock().unwrap().counts_packets.then(|| self.packets.load(Relaxed))
    }

    async fn send_reliable(&self, message: Bytes) -> Result<(), Disconnect> {
        while self.loses_packet() {
            sleep(RETRANSMIT_TIMEOUT).await;
        }
        self.deliver(message).await
    }

    async fn send_unreliable(&self, message: Bytes) -> Result<(), Disconnect> {
        if self.loses_packet() { Ok(()) } else { self.deliver(message).await }
    }

    async fn receive_first(&self, max: usize) -> Result<Bytes, Disconnect> {
        self.inner.receive_first(max).await
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Disconnect {
        let inbox = CountingInbox { inner: inbox, packets: Arc::clone(&self.packets) };
        let why = self.inner.receive(Arc::new(inbox)).await;

        // Behind a cut, this side does not learn that the peer has closed the connection.
        if !self.hears_peer() {
            self.reset.notified().await;
        }
        why
    }

    fn close(&self, why: CloseReason) {
        self.inner.close(why);
        self.reset.notify_one();
    }
}
