//! An in-memory transport with packet loss, addresses that time out, and a slow name server.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
}

impl Faults {
    /// A number from 0 to `most`, from `SplitMix64`.
    pub(super) fn random(&mut self, most: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random_state ^ self.random_state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % (most + 1)
    }

    fn loses_packet(&mut self) -> bool {
        self.random(99) < self.loss_percent
    }
}

pub(super) struct Lossy {
    inner: Memory,
    faults: Arc<Mutex<Faults>>,
    /// The answer for each host, and when it expires.
    cache: Mutex<BTreeMap<String, (Instant, Vec<u16>)>>,
}

impl Lossy {
    pub(super) fn new(inner: Memory, faults: &Arc<Mutex<Faults>>) -> Self {
        Self { inner, faults: Arc::clone(faults), cache: Mutex::default() }
    }

    fn wrap(&self, inner: MemoryConnection) -> LossyConnection {
        LossyConnection { inner, faults: Arc::clone(&self.faults) }
    }

    async fn handshake<F>(&self, dial: impl Fn() -> F) -> Result<LossyConnection, Disconnect>
    where
        F: Future<Output = Result<MemoryConnection, Disconnect>>,
    {
        let attempts = async {
            let mut pause = RETRANSMIT_TIMEOUT;
            loop {
                let is_lost = (0..2).any(|_| self.faults.lock().unwrap().loses_packet());
                if !is_lost && let Ok(connection) = dial().await {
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
        self.handshake(|| self.inner.dial(keys, addresses)).await
    }

    async fn dial_unknown(&self, address: SocketAddr) -> Result<LossyConnection, Disconnect> {
        self.handshake(|| self.inner.dial_unknown(address)).await
    }

    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let (delay, ports) = {
            let (mut faults, mut cache) = (self.faults.lock().unwrap(), self.cache.lock().unwrap());
            let (lookup_ms, cache_ms) = (faults.lookup_ms, faults.cache_ms);
            if cache.get(host).is_none_or(|(expiry, _)| *expiry <= Instant::now()) {
                let expiry = Instant::now() + Duration::from_millis(faults.random(cache_ms));
                cache.insert(host.into(), (expiry, faults.records.get(host).cloned().unwrap_or_default()));
            }
            (Duration::from_millis(faults.random(lookup_ms)), cache[host].1.clone())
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
    faults: Arc<Mutex<Faults>>,
}

impl LossyConnection {
    fn loses_packet(&self) -> bool {
        self.faults.lock().unwrap().loses_packet()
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

    async fn send_reliable(&self, message: Bytes) -> Result<(), Disconnect> {
        while self.loses_packet() {
            sleep(RETRANSMIT_TIMEOUT).await;
        }
        self.inner.send_reliable(message).await
    }

    async fn send_unreliable(&self, message: Bytes) -> Result<(), Disconnect> {
        if self.loses_packet() { Ok(()) } else { self.inner.send_unreliable(message).await }
    }

    async fn receive_first(&self, most: usize) -> Result<Bytes, Disconnect> {
        self.inner.receive_first(most).await
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Disconnect {
        self.inner.receive(inbox).await
    }

    fn close(&self, why: CloseReason) {
        self.inner.close(why);
    }
}
