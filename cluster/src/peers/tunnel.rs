//! Tunnels: second connections to members, which carry byte streams instead of gossip.
//!
//! A tunnel has no failure detector of its own. It ends with the gossip connection to the same process.

use std::sync::Arc;

use tokio::io::AsyncReadExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::PeerManager;
use super::handshake::{exchange, is_authentic};
use crate::identity::Identity;
use crate::protocol::{Hello, encode};
use crate::status::PrimaryRole;
use crate::task;
use crate::transport::stream::REQUEST_STREAM;
use crate::transport::{CloseReason, Connection, Disconnect, Stream, Transport};

/// Requests for streams that wait for one tunnel. Further requests fail.
const REQUESTS_MAX: usize = 1_024;

/// Which side has dialed a tunnel. Only that side opens streams.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Direction {
    Outgoing,
    Incoming,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct TunnelId {
    peer: Arc<str>,
    direction: Direction,
}

/// The task that owns a tunnel's connection.
pub(super) struct Tunnel {
    /// The start time of the peer's process.
    born: u64,
    /// `None` if the peer has dialed.
    requests: Option<mpsc::Sender<oneshot::Sender<Stream>>>,
    task: JoinHandle<()>,
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Closes the connection even while some of its streams are in use.
struct CloseOnDrop<C: Connection>(Arc<C>);

impl<C: Connection> Drop for CloseOnDrop<C> {
    fn drop(&mut self) {
        self.0.close(CloseReason::Stopping);
    }
}

/// Runs `work` until it ends, or until the secret that the peer has proved is no longer accepted.
async fn while_authentic<C: Connection>(
    connection: Arc<C>,
    me: Arc<str>,
    peer: Arc<str>,
    mut identity: watch::Receiver<Identity>,
    work: impl Future<Output = Result<(), Disconnect>>,
) {
    let connection = CloseOnDrop(connection);
    let key = connection.0.key();
    // The result is false if the secrets can no longer change.
    let revoked = async { identity.wait_for(|identity| !is_authentic(identity, &me, &peer, &key)).await.is_ok() };
    tokio::select! {
        result = work => tracing::debug!("the tunnel to {peer} has closed: {result:?}"),
        true = revoked => {}
    }
}

/// Passes a new stream to the front end that its first word names, or else closes it.
async fn pass_on(mut stream: Stream, role: Arc<PrimaryRole>) -> Option<()> {
    match stream.read_u16().await.ok()? {
        REQUEST_STREAM => role.requests.get()?.send(stream).await.ok(),
        word => role.clients.get()?.send((word, stream)).await.ok(),
    }
}

impl<T: Transport> PeerManager<T> {
    /// Opens a stream to a connected peer, and dials the tunnel if necessary. Drops `reply` on failure.
    pub(super) fn open_stream(&mut self, peer: Arc<str>, reply: oneshot::Sender<Stream>) {
        let id = TunnelId { peer, direction: Direction::Outgoing };
        if !self.tunnels.contains_key(&id) {
            let Some(tunnel) = self.dial_tunnel(&id.peer) else { return };
            self.tunnels.insert(id.clone(), tunnel);
        }

        if let Some(requests) = self.tunnels.get(&id).and_then(|tunnel| tunnel.requests.as_ref()) {
            let _ = requests.try_send(reply);
        }
    }

    fn dial_tunnel(&self, peer: &Arc<str>) -> Option<Tunnel> {
        let established = self.connections.get(peer)?;
        let address = established.connection.address()?;
        let key = established.connection.key();
        let hello = self.tunnel_hello(peer);

        let transport = Arc::clone(&self.transport);
        let identity = self.wiring.identity.clone();
        let me = Arc::clone(&self.name);
        let peer = Arc::clone(peer);
        let (requests, mut queue) = mpsc::channel::<oneshot::Sender<Stream>>(REQUESTS_MAX);
        let task = task::spawn(async move {
            let connection = match transport.dial_tunnel(key, address).await {
                Ok(connection) => Arc::new(connection),
                Err(why) => return tracing::debug!("cannot dial a tunnel to {peer}: {why}"),
            };

            let open_all = async {
                exchange(&*connection, &hello).await?;
                while let Some(reply) = queue.recv().await {
                    if !reply.is_closed() {
                        let stream = connection.open_stream().await?;
                        let _ = reply.send(stream);
                    }
                }
                Ok(())
            };
            while_authentic(Arc::clone(&connection), me, peer, identity, open_all).await;
        });

        Some(Tunnel { born: established.hello.entry.born, requests: Some(requests), task })
    }

    fn tunnel_hello(&self, peer: &str) -> Hello {
        Hello { metadata: None, cluster: None, is_tunnel: true, ..self.hello(peer, None) }
    }

    /// Adopts the tunnel of a process whose gossip connection has passed all checks. It replaces an earlier one.
    pub(super) fn accept_tunnel(&mut self, connection: T::Connection, hello: &Hello) {
        let peer = &hello.entry.name;
        let born = hello.entry.born;
        if self.connections.get(peer).is_none_or(|established| established.hello.entry.born != born) {
            return connection.close(CloseReason::Stranger);
        }
        let role = Arc::clone(&self.wiring.status.role);
        if role.clients.get().is_none() && role.requests.get().is_none() {
            return connection.close(CloseReason::Stopping);
        }

        let reply = encode(&self.tunnel_hello(peer));
        let connection = Arc::new(connection);
        let watched = Arc::clone(&connection);
        let accept_all = async move {
            connection.allow_streams();
            connection.send_reliable(reply.into()).await?;
            loop {
                let stream = connection.accept_stream().await?;
                // The tunnel limits the number of streams, and so of these tasks, which end with it.
                task::spawn(pass_on(stream, Arc::clone(&role)));
            }
        };

        let identity = self.wiring.identity.clone();
        let task =
            task::spawn(while_authentic(watched, Arc::clone(&self.name), Arc::clone(peer), identity, accept_all));
        let id = TunnelId { peer: Arc::clone(peer), direction: Direction::Incoming };
        self.tunnels.insert(id, Tunnel { born, requests: None, task });
    }

    /// Closes the tunnels to processes that are no longer linked.
    pub(super) fn prune_tunnels(&mut self) {
        self.tunnels.retain(|TunnelId { peer, .. }, tunnel| {
            let is_replaced = self.connections.get(peer).is_some_and(|new| new.hello.entry.born != tunnel.born);
            !tunnel.task.is_finished() && !is_replaced && self.wiring.status.peers().is_linked(peer)
        });
    }
}
