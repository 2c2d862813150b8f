//! What the runner counts, besides the counts of the core: messages on links, and who was refused and why.
//!
//! All of them are in one table. So the number of series that `/metrics` shows is fixed.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Makes the enum of counts. Each has the name of its metric and a label.
macro_rules! counts {
    ($($(#[$doc:meta])* $variant:ident = $metric:ident $label:literal,)+) => {
        /// Something that is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Count {
            $($(#[$doc])* $variant,)+
        }

        impl Count {
            const ALL: [Self; [$($label),+].len()] = [$(Self::$variant),+];

            /// The name of the metric, and the value of its label.
            const fn name(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => (stringify!($metric), $label),)+
                }
            }
        }
    };
}

counts! {
    /// Gossip that was short enough for a datagram.
    SentDatagram = messages_sent "datagram",
    /// Gossip that was too long for one, and what runners say to each other.
    SentStream = messages_sent "stream",
    ReceivedDatagram = messages_received "datagram",
    ReceivedStream = messages_received "stream",
    SentBytes = bytes "sent",
    ReceivedBytes = bytes "received",
    /// There was no link to the peer. The last message for it waits.
    NoLink = messages_dropped "no_link",
    /// The peer took no more messages.
    QueueFull = messages_dropped "queue_full",
    /// A peer sent something that is no gossip from it to this node.
    Foreign = messages_dropped "foreign",
    /// A handshake failed: no QUIC, another protocol, or no answer in time.
    Handshake = links_refused "handshake",
    /// So many handshakes were under way that no further one was begun.
    Flood = links_refused "flood",
    /// The key is not that of the name: another secret, or a name that is not listed.
    Stranger = links_refused "stranger",
    /// Whoever connected did not say its name in time, or said something else.
    NoHello = links_refused "no_hello",
    /// There was a better link to the same peer.
    Duplicate = links_refused "duplicate",
    /// Another process has the name of this node, or of a peer, and was started later.
    Replaced = links_refused "replaced",
    /// There are as many links as there may be.
    TooManyLinks = links_refused "too_many",
    /// Requests over HTTP by their status.
    HttpOk = http_requests "ok",
    HttpClientError = http_requests "client_error",
    HttpServerError = http_requests "server_error",
    /// A connection was closed because its client was too slow or sent no HTTP.
    HttpBroken = http_requests "broken",
    /// Requests of a page that does not belong to this node.
    HttpForeign = http_requests "foreign",
    /// How long batches took until they were on the disk. `/metrics` shows seconds.
    DiskMicros = disk_write_seconds "synced",
}

/// The table of counts.
#[derive(Debug, Default)]
pub struct Counts([AtomicU64; Count::ALL.len()]);

impl Counts {
    pub fn add(&self, count: Count, by: u64) {
        self.0[count as usize].fetch_add(by, Relaxed);
    }

    pub fn one(&self, count: Count) {
        self.add(count, 1);
    }

    pub fn get(&self, count: Count) -> u64 {
        self.0[count as usize].load(Relaxed)
    }

    /// Each count with the name of its metric and its label, those of one metric next to each other.
    pub fn all(&self) -> impl Iterator<Item = ((&'static str, &'static str), u64)> {
        Count::ALL.into_iter().map(|count| (count.name(), self.get(count)))
    }
}
