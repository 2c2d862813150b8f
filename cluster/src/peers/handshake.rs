//! The exchange of [`Hello`]s on a new connection. The dialer goes first, and is answered only if its key belongs to
//! the name that it claims.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::{Event, PeerManager};
use crate::counts::Count;
use crate::identity::{Identity, check_name};
use crate::protocol::{ADDRESSES_MAX, HELLO_BYTES_MAX, Hello, decode, encode};
use crate::task;
use crate::transport::{CloseReason, Connection, Disconnect, Key, Transport};

/// How long one attempt waits for a DNS lookup, and for the peer's `Hello`. The next attempt continues the lookup.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long known addresses wait for a DNS lookup.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(250);
/// Maximum number of incoming connections whose `Hello` is outstanding.
const UNAUTHENTICATED_MAX: usize = 256;

/// Why a connection is not adopted: the reason sent to the peer, and what this node counts.
pub(super) struct Refusal {
    pub(super) reason: CloseReason,
    pub(super) count: Count,
}

fn failed(why: &str) -> Disconnect {
    Disconnect::Failed(why.into())
}

/// Looks up at most `max` addresses of `host:port`.
pub(super) async fn resolve(transport: &impl Transport, host: &str, max: usize) -> Result<Vec<SocketAddr>, Disconnect> {
    match timeout(HANDSHAKE_TIMEOUT, transport.resolve(host)).await {
        Ok(Ok(resolved)) => Ok(resolved.into_iter().take(max).collect()),
        Ok(Err(error)) => Err(failed(&format!("{host}: {error}"))),
        Err(_) => Err(failed(&format!("{host}: the DNS lookup is taking more than 8 s"))),
    }
}

/// Dials the result of `lookup` and the `known` addresses. A slow lookup does not delay the known ones.
async fn dial<T: Transport>(
    transport: &T,
    keys: &[Key],
    known: Vec<SocketAddr>,
    lookup: impl Future<Output = Result<Vec<SocketAddr>, Disconnect>>,
) -> Result<T::Connection, Disconnect> {
    if known.is_empty() {
        return transport.dial(keys, &lookup.await?).await;
    }

    let mut lookup = pin!(lookup);
    if let Ok(resolved) = timeout(LOOKUP_HEAD_START, lookup.as_mut()).await {
        return transport.dial(keys, &[resolved.unwrap_or_default(), known].concat()).await;
    }

    // The two dials race, and the first success wins.
    let resolved = pin!(async { transport.dial(keys, &lookup.await?).await });
    match select(pin!(transport.dial(keys, &known)), resolved).await {
        Either::Left((Ok(connection), _)) | Either::Right((Ok(connection), _)) => Ok(connection),
        Either::Left((Err(_), other)) => other.await,
        Either::Right((Err(_), other)) => other.await,
    }
}

/// Dials a node at `addresses` and at whatever `host` resolves to, and exchanges `Hello`s.
pub(super) async fn connect<T: Transport>(
    transport: &T,
    keys: &[Key],
    addresses: Vec<SocketAddr>,
    host: Option<Arc<str>>,
    mut hello: Hello,
) -> Result<(T::Connection, Hello), Disconnect> {
    let connection = match host {
        Some(host) => dial(transport, keys, addresses, resolve(transport, &host, ADDRESSES_MAX)).await?,
        None => transport.dial(keys, &addresses).await?,
    };

    hello.seen = connection.address();
    let reply = exchange(&connection, &hello).await?;
    Ok((connection, reply))
}

/// Sends the dialer's `Hello`, and returns the peer's.
pub(super) async fn exchange(connection: &impl Connection, hello: &Hello) -> Result<Hello, Disconnect> {
    let exchange = async {
        connection.send_reliable(encode(hello).into()).await?;
        connection.receive_first(HELLO_BYTES_MAX).await
    };
    let reply = timeout(HANDSHAKE_TIMEOUT, exchange).await.map_err(|_| failed("the handshake timed out"))??;
    decode(&reply).ok_or_else(|| failed("it uses another version of the protocol"))
}

/// Whether a key belongs to a name. The list of other nodes' keys need not contain that of this node, `me`.
pub(super) fn is_authentic(identity: &Identity, me: &str, name: &str, key: &Key) -> bool {
    let is_own_key = || name == me && *key == identity.public();
    check_name(name).is_ok() && (identity.keys_of(name).contains(key) || is_own_key())
}

impl<T: Transport> PeerManager<T> {
    /// This node's side of the handshake. `seen` is the address at which this node sees the peer.
    pub(super) fn hello(&self, to: &str, seen: Option<SocketAddr>) -> Hello {
        Hello {
            entry: self.address_book.own().clone(),
            knows_others: self.address_book.names().any(|name| **name != *to),
            knows_you: self.members.len() > 1 && self.members.contains(to),
            seen,
            clock_us: Some(self.clock.wall_us()),
            members: Some(self.members.len()),
            version: Some(env!("CARGO_PKG_VERSION").into()),
            metadata: Some(self.directory.for_hello()),
            cluster: Some(self.cluster_claim(to)),
            is_probe: false,
            is_tunnel: false,
            is_copy: self.state_files.as_ref().is_some_and(|files| files.is_copy),
        }
    }

    /// A task that accepts connections, and passes the authenticated ones to the manager.
    pub(super) fn accept_connections(&self) -> impl Future<Output = ()> + Send + use<T> {
        let transport = Arc::clone(&self.transport);
        let me = Arc::clone(&self.name);
        let identity = self.wiring.identity.clone();
        let events = self.events.clone();
        let counts = Arc::clone(&self.counts);

        async move {
            let permits = Arc::new(Semaphore::new(UNAUTHENTICATED_MAX));
            while let Some(connection) = transport.accept().await {
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                    counts.one(Count::Flood);
                    connection.close(CloseReason::TooMany);
                    continue;
                };

                let me = Arc::clone(&me);
                let identity = identity.clone();
                let events = events.clone();
                let counts = Arc::clone(&counts);
                task::spawn(async move {
                    match authenticate(&connection, &me, &identity).await {
                        Ok(hello) => {
                            let _ = events.send(Event::Authenticated { connection, hello, is_outgoing: false }).await;
                        }
                        Err(Refusal { reason, count }) => {
                            counts.one(count);
                            tracing::debug!("refused a connection from {:?}: {}", connection.address(), reason.text());
                            connection.close(reason);
                        }
                    }
                    drop(permit);
                });
            }
        }
    }
}

/// Receives a dialer's `Hello`, and checks that the connection's key belongs to the name in it.
async fn authenticate(
    connection: &impl Connection,
    me: &str,
    identity: &watch::Receiver<Identity>,
) -> Result<Hello, Refusal> {
    let first = timeout(HANDSHAKE_TIMEOUT, connection.receive_first(HELLO_BYTES_MAX)).await.ok().and_then(Result::ok);
    let Some(hello) = first.and_then(|first| decode::<Hello>(&first)) else {
        return Err(Refusal { reason: CloseReason::NoHello, count: Count::NoHello });
    };

    // Only a probe may have this node's name, because a node recognizes its own address by probing it.
    let name = &*hello.entry.name;
    let takes_own_name = name == me && !hello.is_probe;
    if takes_own_name || !is_authentic(&identity.borrow(), me, name, &connection.key()) {
        return Err(Refusal { reason: CloseReason::Stranger, count: Count::Stranger });
    }
    Ok(hello)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::time::sleep;

    use super::*;
    use crate::transport::memory::Network;

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_neither_delays_a_known_address_nor_is_ignored() {
        let network = Network::default();
        let key = [2; 32];
        let one = network.node([1; 32], 1);
        let _two = network.node(key, 2);
        let at = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];

        // The known address is right, and the lookup never ends.
        let silent = timeout(HANDSHAKE_TIMEOUT, dial(&one, &[key], at(2), std::future::pending())).await;
        assert_matches!(silent, Ok(Ok(_)));

        // The known address is wrong, and only the lookup has the right one.
        let slow = async {
            sleep(4 * LOOKUP_HEAD_START).await;
            Ok(at(2))
        };
        assert!(dial(&one, &[key], at(3), slow).await.is_ok());
    }
}
