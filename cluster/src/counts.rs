//! Counters for traffic, refused connections and clients' requests, in addition to the core's statistics.
//!
//! They form one fixed table, apart from one counter per name of a Redis command, so `/metrics` has a bounded number of
//! series.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

/// Defines the counters, each with its metric name and label.
macro_rules! counts {
    ($($(#[$doc:meta])* $variant:ident = $metric:ident $label:literal,)+) => {
        /// The identifier of a counter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Count {
            $($(#[$doc])* $variant,)+
        }

        impl Count {
            const ALL: [Self; [$($label),+].len()] = [$(Self::$variant),+];

            /// The metric name and the label value.
            const fn name(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => (stringify!($metric), $label),)+
                }
            }
        }
    };
}

counts! {
    /// Gossip that fit into a datagram.
    SentDatagram = messages_sent "datagram",
    /// Longer gossip, and control messages.
    SentStream = messages_sent "stream",
    ReceivedDatagram = messages_received "datagram",
    ReceivedStream = messages_received "stream",
    SentBytes = bytes "sent",
    ReceivedBytes = bytes "received",
    /// The peer was disconnected. The last such message is buffered.
    NoLink = messages_dropped "no_link",
    /// The peer's send queue was full.
    QueueFull = messages_dropped "queue_full",
    /// A peer sent something other than its own gossip or a known control message.
    Foreign = messages_dropped "foreign",
    /// A peer message, such as a `PUBLISH`, found the peer's queue full.
    PeerMessageDropped = messages_dropped "peer_message",
    /// A handshake failed or timed out.
    Handshake = links_refused "handshake",
    /// Too many handshakes were in flight.
    Flood = links_refused "flood",
    /// The key does not match the name: a different secret, or an unlisted name.
    Stranger = links_refused "stranger",
    /// The dialer's first message was late or malformed.
    NoHello = links_refused "no_hello",
    /// There was a preferred connection to the same peer.
    Duplicate = links_refused "duplicate",
    /// A newer process has the name of this node or of a peer.
    Replaced = links_refused "replaced",
    /// The peer belongs to another cluster.
    OtherCluster = links_refused "other_cluster",
    /// The peer has to be upgraded first.
    Incompatible = links_refused "incompatible",
    /// The connection limit was reached.
    TooManyLinks = links_refused "too_many",
    /// HTTP requests by status class.
    HttpOk = http_requests "ok",
    HttpClientError = http_requests "client_error",
    HttpServerError = http_requests "server_error",
    /// A connection was closed because the client was too slow or did not speak HTTP.
    HttpBroken = http_requests "broken",
    /// Requests rejected by the origin check.
    HttpForeign = http_requests "foreign",
    RedisAccepted = redis_connections "accepted",
    /// The connection limit was reached.
    RedisRefused = redis_connections "refused",
    RedisClosed = redis_connections "closed",
    /// The socket or the TLS handshake failed, or the client stopped reading.
    RedisBroken = redis_connections "broken",
    /// A client of this node was connected to the primary on another member.
    RedisForwarded = redis_connections "forwarded",
    RedisNoPrimary = redis_connections "no_primary",
    /// This node has begun or ceased to reach a primary, which may be itself.
    PrimaryFound = redis_primary_events "found",
    PrimaryLost = redis_primary_events "lost",
    /// A term of this node has begun. It ends in one of the three following ways.
    PrimaryElected = redis_primary_events "elected",
    PrimaryHandedOver = redis_primary_events "handed_over",
    PrimaryUnconfirmed = redis_primary_events "unconfirmed",
    PrimaryDeposed = redis_primary_events "deposed",
    /// This node has discarded its replica, because that had commands which a former primary never answered.
    PrimaryDiscarded = redis_primary_events "discarded",
    RedisRead = redis_commands "read",
    RedisWrite = redis_commands "write",
    RedisOther = redis_commands "other",
    /// Keys that a reading command has found, or has not.
    RedisHit = redis_lookups "hit",
    RedisMiss = redis_lookups "miss",
    /// The command was invalid or unsupported, or did not apply to its key.
    RedisCommandError = redis_errors "command",
    /// The token was missing or unknown, or its role was too low.
    RedisDenied = redis_errors "denied",
    RedisOutOfMemory = redis_errors "oom",
    /// The node had not caught up or was stopping, or a write was rolled back.
    RedisUnavailable = redis_errors "unavailable",
    /// A request was malformed, too large or too slow.
    RedisProtocolError = redis_errors "protocol",
    /// Keys that this node has evicted, by policy. The metric is older than eviction for other interfaces.
    RedisEvicted = redis_evicted_keys "volatile_ttl",
    EvictedAllKeysLru = redis_evicted_keys "allkeys_lru",
    EvictedVolatileLru = redis_evicted_keys "volatile_lru",
    /// Clients' writes that were rejected for lack of capacity.
    StoreFull = refused_full_writes "store",
    SetFull = refused_full_writes "set",
    /// Time spent in disk writes. `/metrics` reports it in seconds.
    DiskMicros = disk_write_seconds "synced",
}

/// The label of the refused commands that Redis 7.0 does not have either.
pub const OTHER_COMMAND: &str = "other";

/// All counters, and the refusals of Redis commands by name.
#[derive(Debug)]
pub struct Counts {
    values: [AtomicU64; Count::ALL.len()],
    refusals: Mutex<BTreeMap<&'static str, u64>>,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            values: [const { AtomicU64::new(0) }; Count::ALL.len()],
            refusals: Mutex::new([(OTHER_COMMAND, 0)].into()),
        }
    }
}

impl Counts {
    pub fn add(&self, count: Count, by: u64) {
        self.values[count as usize].fetch_add(by, Relaxed);
    }

    pub fn one(&self, count: Count) {
        self.add(count, 1);
    }

    /// Like [`Counts::one`] without an atomic addition, for a counter that only the replica task changes.
    #[inline]
    pub fn one_in_replica_task(&self, count: Count) {
        self.values[count as usize].store(self.get(count).wrapping_add(1), Relaxed);
    }

    pub fn get(&self, count: Count) -> u64 {
        self.values[count as usize].load(Relaxed)
    }

    /// The number of open Redis connections.
    pub fn redis_clients(&self) -> u64 {
        self.get(Count::RedisAccepted).saturating_sub(self.get(Count::RedisClosed) + self.get(Count::RedisBroken))
    }

    /// The number of Redis commands that this node has executed.
    pub fn redis_commands(&self) -> u64 {
        self.get(Count::RedisRead) + self.get(Count::RedisWrite) + self.get(Count::RedisOther)
    }

    /// Counts a refusal of a Redis command.
    pub fn refuse(&self, command: &'static str) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        *refusals.entry(command).or_default() += 1;
    }

    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether this node is the Redis primary.
    pub fn is_primary(&self) -> bool {
        let ended = [Count::PrimaryHandedOver, Count::PrimaryUnconfirmed, Count::PrimaryDeposed];
        self.get(Count::PrimaryElected) > ended.into_iter().map(|count| self.get(count)).sum()
    }

    /// Whether this node reaches a Redis primary.
    pub(crate) fn has_primary(&self) -> bool {
        self.get(Count::PrimaryFound) > self.get(Count::PrimaryLost)
    }

    /// The number of keys that this node has evicted.
    pub fn evicted_keys(&self) -> u64 {
        self.get(Count::RedisEvicted) + self.get(Count::EvictedAllKeysLru) + self.get(Count::EvictedVolatileLru)
    }

    /// Each counter with its metric name and label, grouped by metric.
    pub fn all(&self) -> impl Iterator<Item = ((&'static str, &'static str), u64)> {
        Count::ALL.into_iter().map(|count| (count.name(), self.get(count)))
    }
}
