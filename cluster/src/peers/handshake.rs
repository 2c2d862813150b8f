//! The exchange of [`Hello`]s on a new connection. The dialer goes first, and is answered only if its key belongs to the
//! name that it claims.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::{Event, PeerManager};
use crate::counts::Count;
use crate::identity::Identity;
use crate::protocol::{ADDRESSES_MAX, HELLO_BYTES_MAX, Hello, decode, encode};
use crate::transport::{CloseReason, Connection, Disconnect, Key, Transport};

/// The timeout for a DNS lookup, and for the peer's `Hello`.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(8);
/// The most incoming connections whose `Hello` is outstanding.
const UNAUTHENTICATED_MAX: usize = 256;

/// Dials a node at `addresses` and at whatever `host` resolves to, and exchanges `Hello`s.
pub(super) async fn connect<T: Transport>(
    transport: &T,
    keys: &[Key],
    mut addresses: Vec<SocketAddr>,
    host: Option<Arc<str>>,
    mut hello: Hello,
) -> Result<(T::Connection, Hello), Disconnect> {
    let failed = |why: &str| Disconnect::Failed(why.into());
    if let Some(host) = host {
        match timeout(HANDSHAKE_TIMEOUT, lookup_host(&*host)).await {
            Ok(Ok(resolved)) => addresses.splice(..0, resolved.take(ADDRESSES_MAX)).for_each(drop),
            Ok(Err(error)) if addresses.is_empty() => return Err(failed(&format!("{host}: {error}"))),
            Err(_) if addresses.is_empty() => return Err(failed(&format!("{host}: the DNS lookup timed out"))),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    let connection = transport.dial(keys, &addresses).await?;
    hello.seen = connection.address();
    let exchange = async {
        connection.send_reliable(encode(&hello).into()).await?;
        connection.receive_first(HELLO_BYTES_MAX).await
    };
    let reply = timeout(HANDSHAKE_TIMEOUT, exchange).await.map_err(|_| failed("the handshake timed out"))??;
    let hello = decode(&reply).ok_or_else(|| failed("it uses another version of the protocol"))?;
    Ok((connection, hello))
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
            metadata: Some(self.directory.own()),
        }
    }

    /// A task that accepts connections, and passes the authenticated ones to the manager.
    pub(super) fn accept_connections(&self) -> impl Future<Output = ()> + Send + use<T> {
        let (transport, me, identity) =
            (Arc::clone(&self.transport), Arc::clone(&self.name), self.wiring.identity.clone());
        let (events, counts) = (self.events.clone(), Arc::clone(&self.counts));
        async move {
            let permits = Arc::new(Semaphore::new(UNAUTHENTICATED_MAX));
            while let Some(connection) = transport.accept().await {
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                    counts.one(Count::Flood);
                    connection.close(CloseReason::TooMany);
                    continue;
                };
                let (me, identity, events, counts) =
                    (Arc::clone(&me), identity.clone(), events.clone(), Arc::clone(&counts));
                tokio::spawn(async move {
                    match authenticate(&connection, &me, &identity).await {
                        Ok(hello) => {
                            drop(events.send(Event::Authenticated { connection, hello, is_outgoing: false }).await);
                        }
                        Err((reason, count)) => {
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

async fn authenticate(
    connection: &impl Connection,
    me: &str,
    identity: &watch::Receiver<Identity>,
) -> Result<Hello, (CloseReason, Count)> {
    let first = timeout(HANDSHAKE_TIMEOUT, connection.receive_first(HELLO_BYTES_MAX)).await.ok().and_then(Result::ok);
    let hello: Hello = first.and_then(|first| decode(&first)).ok_or((CloseReason::NoHello, Count::NoHello))?;
    let name = &*hello.entry.name;
    if name == me || !identity.borrow().keys_of(name).contains(&connection.key()) {
        return Err((CloseReason::Stranger, Count::Stranger));
    }
    Ok(hello)
}
