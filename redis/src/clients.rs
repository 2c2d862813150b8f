//! The open connections, for `CLIENT LIST`, `CLIENT KILL` and `INFO`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rumormill_cluster::front_end::{Direction, Pool, Reservation};
use tokio::sync::Notify;
use tokio::time::Instant;

const SLOW_REQUEST: Duration = Duration::from_secs(5);
/// The local address of a connection that does not use TCP. Clients expect a port even if there is none.
const NO_ADDRESS: &str = "?:0";

/// The two ends of a TCP connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addresses {
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
}

/// What a connection has done, as of the end of its latest batch.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    pub(super) name: Vec<u8>,
    pub(super) database: u8,
    pub(super) command: Option<&'static str>,
    /// The number of commands since `MULTI`.
    pub(super) queued: Option<usize>,
    pub(super) subscribed_channels: usize,
    pub(super) subscribed_patterns: usize,
    pub(super) is_resp3: bool,
    pub(super) is_blocked: bool,
    pub(super) memory: usize,
    pub(super) at: Option<Instant>,
    /// Since when a large request has been arriving.
    pub(super) receiving_since: Option<Instant>,
}

impl Activity {
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscribed_channels > 0 || self.subscribed_patterns > 0
    }

    /// A request outside a transaction keeps its memory, unless it arrives slowly, because it ends soon and its client
    /// needs the result.
    fn is_input_revocable(&self) -> bool {
        self.queued.is_some()
            || self.is_subscribed()
            || self.receiving_since.is_some_and(|since| since.elapsed() > SLOW_REQUEST)
    }
}

/// What other connections know of a connection.
#[derive(Debug)]
pub(super) struct Profile {
    pub(super) addresses: Option<Addresses>,
    pub(super) connected: Instant,
    activity: Mutex<Activity>,
    pub(super) killed: Notify,
}

impl Default for Profile {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Profile {
    pub(super) fn new(addresses: Option<Addresses>) -> Self {
        Self { addresses, connected: Instant::now(), activity: Mutex::default(), killed: Notify::new() }
    }

    /// A reservation that disconnects the client if it is revoked.
    pub(super) fn reservation(self: &Arc<Self>, pool: &Arc<Pool>, direction: Direction) -> Reservation {
        let profile = Arc::clone(self);
        Reservation::revocable(pool, direction, move || {
            let is_revoked = matches!(direction, Direction::Output) || profile.activity().is_input_revocable();
            if is_revoked {
                profile.killed.notify_one();
            }
            is_revoked
        })
    }

    pub(super) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The address of the client with this id. A forwarded client, or one on a Unix socket, gets a made-up host name.
    /// That has to be unique, because `CLIENT KILL` selects a connection by its address.
    pub(super) fn remote_address(&self, id: u64) -> String {
        self.addresses.map_or_else(|| format!("client-{id}:0"), |addresses| addresses.remote.to_string())
    }

    pub(super) fn local_address(&self) -> String {
        self.addresses.map_or_else(|| NO_ADDRESS.into(), |addresses| addresses.local.to_string())
    }
}

/// The connections by their id.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<BTreeMap<u64, Arc<Profile>>>);

/// Removes its connection from [`Clients`] on drop.
pub(super) struct Registration<'a> {
    clients: &'a Clients,
    id: u64,
}

impl Clients {
    pub(super) fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Profile>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(&self, id: u64, profile: &Arc<Profile>) -> Registration<'_> {
        self.all().insert(id, Arc::clone(profile));
        Registration { clients: self, id }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.clients.all().remove(&self.id);
    }
}
