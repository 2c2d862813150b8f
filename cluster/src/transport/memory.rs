//! An in-process transport for tests, with partitions, latency and limited bandwidth.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::{Mutex as AsyncMutex, Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Bytes, CloseReason, Connection, Disconnect, HUGE_BYTES, Inbox, Key, Stream, Transport};
use crate::clock::deadline_after;

/// Messages in flight on a connection, per direction.
const IN_FLIGHT_MAX: usize = 64;
/// The buffer at each end of a stream.
const STREAM_BYTES: usize = 64 << 10;

/// Why a connection was closed, if it was. Both sides share it.
type End = Arc<watch::Sender<Option<Disconnect>>>;

/// A process that is attached to the network.
#[derive(Clone, Debug)]
struct Process {
    id: u64,
    address: SocketAddr,
    incoming: mpsc::Sender<MemoryConnection>,
}

/// The network's record of a connection.
#[derive(Debug)]
struct Link {
    from: Key,
    to: Key,
    /// The ids of the two processes.
    processes: [u64; 2],
    end: End,
}

fn failed(why: &str) -> Disconnect {
    Disconnect::Failed(why.to_owned())
}

#[derive(Debug, Default)]
struct Shared {
    /// The latest process with each key.
    nodes: HashMap<Key, Process>,
    links: Vec<Link>,
    /// The id of the latest process.
    processes: u64,
    isolated: HashSet<Key>,
    /// The partition group of each node. Nodes that are not listed are in group 0.
    groups: HashMap<Key, usize>,
    /// The directions in which nothing arrives.
    blocked: HashSet<(Key, Key)>,
    latency: Duration,
    /// The bytes per second of each connection of a node, per direction. Unlimited for nodes that are not listed.
    bandwidths: HashMap<Key, u64>,
    /// The same for the connections between two nodes.
    link_bandwidths: HashMap<[Key; 2], u64>,
    /// How many further messages of a node arrive.
    messages_left: HashMap<Key, usize>,
    sent_bytes: u64,
}

impl Shared {
    fn group_of(&self, key: Key) -> Option<usize> {
        (!self.isolated.contains(&key)).then(|| self.groups.get(&key).copied().unwrap_or(0))
    }

    fn can_reach(&self, from: Key, to: Key) -> bool {
        self.group_of(from).is_some_and(|group| self.group_of(to) == Some(group))
            && !self.blocked.contains(&(from, to))
            && !self.blocked.contains(&(to, from))
    }

    fn bandwidth(&self, ends: [Key; 2]) -> Option<u64> {
        ends.iter().filter_map(|key| self.bandwidths.get(key)).chain(self.link_bandwidths.get(&ends)).min().copied()
    }

    /// Counts a message, and returns whether it arrives.
    fn count_message(&mut self, sender: &Key) -> bool {
        let Some(left) = self.messages_left.get_mut(sender) else { return true };
        let arrives = *left > 0;
        *left = left.saturating_sub(1);
        arrives
    }

    fn close_partitioned(&mut self) {
        for link in std::mem::take(&mut self.links) {
            if self.can_reach(link.from, link.to) {
                self.links.push(link);
            } else {
                link.end.send_replace(Some(failed("the network is partitioned")));
            }
        }
    }
}

/// An in-memory network. Clones refer to the same network.
#[derive(Clone, Debug, Default)]
pub struct Network(Arc<Mutex<Shared>>);

impl Network {
    fn with<T>(&self, act: impl FnOnce(&mut Shared) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Attaches a node at a loopback address with this port.
    pub fn node(&self, key: Key, port: u16) -> Memory {
        let (incoming, accepted) = mpsc::channel(IN_FLIGHT_MAX);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let id = self.with(|shared| {
            shared.processes += 1;
            shared.nodes.insert(key, Process { id: shared.processes, address, incoming });
            shared.processes
        });
        Memory { id, key, address, network: self.clone(), accepted: AsyncMutex::new(accepted) }
    }

    pub fn set_latency(&self, latency: Duration) {
        self.with(|shared| shared.latency = latency);
    }

    /// Limits each of a node's connections to this many bytes per second and direction. With 0, the connections stay
    /// open but never deliver another message.
    pub fn set_bandwidth(&self, key: Key, bytes_per_second: u64) {
        self.with(|shared| shared.bandwidths.insert(key, bytes_per_second));
    }

    /// Like [`Network::set_bandwidth`], for the connections between two nodes.
    pub fn set_link_bandwidth(&self, one: Key, other: Key, bytes_per_second: u64) {
        self.with(|shared| {
            shared.link_bandwidths.insert([one, other], bytes_per_second);
            shared.link_bandwidths.insert([other, one], bytes_per_second);
        });
    }

    /// Loses all but the next `messages` messages of a node, as if it crashed after those.
    pub fn silence_after(&self, key: Key, messages: usize) {
        self.with(|shared| shared.messages_left.insert(key, messages));
    }

    pub fn is_silenced(&self, key: Key) -> bool {
        self.with(|shared| shared.messages_left.get(&key) == Some(&0))
    }

    /// The bytes of all messages that any connection has begun to transmit.
    pub fn sent_bytes(&self) -> u64 {
        self.with(|shared| shared.sent_bytes)
    }

    /// A node's partition group, or `None` if it is isolated.
    pub fn group_of(&self, key: Key) -> Option<usize> {
        self.with(|shared| shared.group_of(key))
    }

    pub fn partition(&self, groups: impl Iterator<Item = Vec<Key>>) {
        let groups = groups.zip(1..).flat_map(|(keys, group)| keys.into_iter().map(move |key| (key, group))).collect();
        self.with(|shared| {
            shared.groups = groups;
            shared.close_partitioned();
        });
    }

    /// Holds back the messages in these directions, and in no others. Neither side notices until the next change of
    /// the partitions, which closes their connections.
    pub fn block(&self, directions: impl IntoIterator<Item = (Key, Key)>) {
        let blocked = directions.into_iter().collect();
        self.with(|shared| shared.blocked = blocked);
    }

    /// Closes a node's connections and prevents new ones.
    pub fn cut_off(&self, key: Key) {
        self.with(|shared| {
            shared.isolated.insert(key);
            shared.close_partitioned();
        });
    }

    /// Detaches a node whose process has died.
    pub fn kill(&self, key: Key) {
        self.cut_off(key);
        self.with(|shared| shared.nodes.remove(&key));
    }

    pub fn heal(&self, key: Key) {
        self.with(|shared| shared.isolated.remove(&key));
    }

    /// Killed nodes stay isolated, so that their remaining tasks cannot dial.
    pub fn heal_all(&self) {
        self.with(|shared| {
            shared.groups.clear();
            shared.isolated.retain(|key| !shared.nodes.contains_key(key));
        });
    }
}

/// A node on the network.
#[derive(Debug)]
pub struct Memory {
    id: u64,
    key: Key,
    address: SocketAddr,
    network: Network,
    accepted: AsyncMutex<mpsc::Receiver<MemoryConnection>>,
}

impl Transport for Memory {
    type Connection = MemoryConnection;

    async fn dial(&self, keys: &[Key], addresses: &[SocketAddr]) -> Result<MemoryConnection, Disconnect> {
        let end = Arc::new(watch::Sender::new(None));
        let (key, peer) = self.network.with(|shared| {
            let key = *keys
                .iter()
                .find(|key| shared.nodes.contains_key(*key))
                .ok_or_else(|| failed("no node is at that address"))?;
            if !shared.can_reach(self.key, key) {
                return Err(failed("the network is partitioned"));
            }
            let found = shared.nodes.get(&key).filter(|process| addresses.contains(&process.address));
            let peer = found.cloned().ok_or_else(|| failed("no node is at that address"))?;

            shared.links.retain(|link| link.end.borrow().is_none());
            shared.links.push(Link { from: self.key, to: key, processes: [self.id, peer.id], end: Arc::clone(&end) });
            Ok((key, peer))
        })?;

        let keys = [self.key, key];
        let connection_to = |key, address, messages, streams| MemoryConnection {
            key,
            keys,
            address,
            network: self.network.clone(),
            messages,
            streams,
            end: Arc::clone(&end),
            abandon: Arc::default(),
        };
        let (our_messages, their_messages) = Channel::pair();
        let (our_streams, their_streams) = Channel::pair();

        let theirs = connection_to(self.key, self.address, their_messages, their_streams);
        peer.incoming.send(theirs).await.map_err(|_| failed("the node has stopped"))?;
        Ok(connection_to(key, peer.address, our_messages, our_streams))
    }

    async fn dial_unknown(&self, address: SocketAddr) -> Result<MemoryConnection, Disconnect> {
        let key = self.network.with(|shared| {
            let there = shared.nodes.iter().filter(|(_, process)| process.address == address);
            there.max_by_key(|(_, process)| process.id).map(|(key, _)| *key)
        });
        self.dial(key.as_slice(), &[address]).await
    }

    fn set_key(&self, _: &Key) -> io::Result<()> {
        Err(io::Error::other("a node in memory keeps its key"))
    }

    async fn accept(&self) -> Option<MemoryConnection> {
        self.accepted.lock().await.recv().await
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address]
    }

    async fn close(&self) {
        self.network.with(|shared| {
            // A newer process may have taken the key.
            if shared.nodes.get(&self.key).is_some_and(|process| process.id == self.id) {
                shared.nodes.remove(&self.key);
            }

            for link in shared.links.iter().filter(|link| link.processes.contains(&self.id)) {
                link.end.send_if_modified(|end| {
                    let was_open = end.is_none();
                    *end = Some(Disconnect::Closed(CloseReason::Stopping));
                    was_open
                });
            }
        });
    }
}

/// One end of a channel in both directions.
#[derive(Debug)]
struct Channel<T> {
    sender: mpsc::Sender<T>,
    receiver: AsyncMutex<mpsc::Receiver<T>>,
}

impl<T> Channel<T> {
    fn pair() -> (Self, Self) {
        let (to_second, from_first) = mpsc::channel(IN_FLIGHT_MAX);
        let (to_first, from_second) = mpsc::channel(IN_FLIGHT_MAX);
        let first = Self { sender: to_second, receiver: AsyncMutex::new(from_second) };
        let second = Self { sender: to_first, receiver: AsyncMutex::new(from_first) };
        (first, second)
    }

    async fn receive(&self) -> Option<T> {
        self.receiver.lock().await.recv().await
    }
}

/// One end of a connection.
#[derive(Debug)]
pub struct MemoryConnection {
    /// The peer's key.
    key: Key,
    /// The keys of both ends.
    keys: [Key; 2],
    address: SocketAddr,
    network: Network,
    /// Each message carries its arrival time.
    messages: Channel<(Instant, Bytes)>,
    streams: Channel<Stream>,
    end: End,
    abandon: Arc<Notify>,
}

/// Carries one direction of a stream, without latency.
async fn carry(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let _ = tokio::io::copy(&mut from, &mut to).await;
    let _ = to.shutdown().await;
}

impl MemoryConnection {
    fn own_key(&self) -> Key {
        let [dialer, listener] = self.keys;
        if dialer == self.key { listener } else { dialer }
    }

    async fn ended(&self) -> Disconnect {
        let mut end = self.end.subscribe();
        let ended = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        ended.unwrap_or_else(|| failed("the peer has disconnected"))
    }

    async fn next(&self) -> Result<Bytes, Disconnect> {
        let arrived = async {
            let (arrival, message) = self.messages.receive().await?;
            if arrival > Instant::now() {
                sleep_until(arrival).await;
            }
            Some(message)
        };
        tokio::select! {
            biased;
            why = self.ended() => Err(why),
            message = arrived => message.ok_or_else(|| failed("the peer has disconnected")),
        }
    }
}

impl Connection for MemoryConnection {
    fn key(&self) -> Key {
        self.key
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.address)
    }

    fn round_trip_us(&self) -> Option<u64> {
        self.network.with(|shared| shared.latency.saturating_mul(2).as_micros().try_into().ok())
    }

    async fn send_reliable(&self, message: Bytes) -> Result<(), Disconnect> {
        self.network.with(|shared| shared.sent_bytes += message.len() as u64);
        let is_huge = message.len() >= HUGE_BYTES;

        let send = async {
            while self.network.with(|shared| self.keys.iter().any(|own| shared.blocked.contains(&(*own, self.key)))) {
                sleep(Duration::from_millis(50)).await;
            }
            match self.network.with(|shared| shared.bandwidth(self.keys)) {
                Some(0) => std::future::pending().await,
                Some(bandwidth) => sleep(Duration::from_micros(message.len() as u64 * 1_000_000 / bandwidth)).await,
                None => {}
            }

            let arrives = self.network.with(|shared| shared.count_message(&self.own_key()));
            if !arrives {
                return Ok(());
            }
            let arrival = deadline_after(self.network.with(|shared| shared.latency));
            self.messages.sender.send((arrival, message)).await
        };

        tokio::select! {
            biased;
            why = self.ended() => Err(why),
            () = self.abandon.notified(), if is_huge => Ok(()),
            sent = send => sent.map_err(|_| failed("the peer has disconnected")),
        }
    }

    async fn send_unreliable(&self, message: Bytes) -> Result<(), Disconnect> {
        self.send_reliable(message).await
    }

    fn abandon_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.abandon)
    }

    async fn receive_first(&self, max: usize) -> Result<Bytes, Disconnect> {
        let message = self.next().await?;
        if message.len() > max {
            return Err(failed("the first message is too long"));
        }
        Ok(message)
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Disconnect {
        loop {
            let message = match self.next().await {
                Ok(message) => message,
                Err(why) => return why,
            };

            let is_listening = inbox.deliver(message).await;
            if !is_listening {
                return failed("the node is no longer listening");
            }
        }
    }

    async fn open_stream(&self) -> Result<Stream, Disconnect> {
        // A task copies between the two ends, so that the stream breaks when the connection does.
        let (ours, near) = duplex(STREAM_BYTES);
        let (theirs, far) = duplex(STREAM_BYTES);
        let (from_near, to_near) = split(near);
        let (from_far, to_far) = split(far);
        let mut end = self.end.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = async { end.wait_for(Option::is_some).await.is_ok() } => {}
                _ = async { tokio::join!(carry(from_near, to_far), carry(from_far, to_near)) } => {}
            }
        });

        self.streams.sender.send(Box::new(theirs)).await.map_err(|_| failed("the other end is gone"))?;
        Ok(Box::new(ours))
    }

    async fn accept_stream(&self) -> Result<Stream, Disconnect> {
        tokio::select! {
            biased;
            why = self.ended() => Err(why),
            Some(stream) = self.streams.receive() => Ok(stream),
        }
    }

    fn close(&self, why: CloseReason) {
        self.end.send_if_modified(|end| {
            let is_first = end.is_none();
            end.get_or_insert(Disconnect::Closed(why));
            is_first
        });
    }
}
