//! The open connections, for `CLIENT LIST`, `CLIENT KILL` and `INFO`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::memory::pool::{Direction, Pool, Reservation};

const SLOW_REQUEST: Duration = Duration::from_secs(5);

/// The remote and the local address of a TCP connection.
pub(super) type Addresses = Option<(SocketAddr, SocketAddr)>;

/// What a connection has done, as of the end of its latest batch.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    pub(super) name: Vec<u8>,
    pub(super) database: u8,
    pub(super) command: Option<&'static str>,
    /// The number of commands since `MULTI`.
    pub(super) queued: Option<usize>,
    /// The numbers of subscribed channels and patterns.
    pub(super) subscriptions: (usize, usize),
    pub(super) is_resp3: bool,
    pub(super) is_blocked: bool,
    pub(super) memory: usize,
    pub(super) at: Option<Instant>,
    /// Since when a large request has been arriving.
    pub(super) receiving_since: Option<Instant>,
}

/// What other connections know of a connection.
#[derive(Debug)]
pub(super) struct Profile {
    pub(super) addresses: Addresses,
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
    pub(super) fn new(addresses: Addresses) -> Self {
        Self { addresses, connected: Instant::now(), activity: Mutex::default(), killed: Notify::new() }
    }

    /// A reservation that disconnects the client if it is revoked. A request outside a transaction keeps its memory,
    /// unless it arrives slowly, because it ends soon and its client needs the result.
    pub(super) fn reservation(self: &Arc<Self>, pool: &Arc<Pool>, direction: Direction) -> Reservation {
        let profile = Arc::clone(self);
        Reservation::revocable(pool, direction, move || {
            let Activity { queued, subscriptions, receiving_since, .. } = *profile.activity();
            let is_revoked = matches!(direction, Direction::Output)
                || queued.is_some()
                || subscriptions != (0, 0)
                || receiving_since.is_some_and(|since| since.elapsed() > SLOW_REQUEST);
            is_revoked.then(|| profile.killed.notify_one()).is_some()
        })
    }

    pub(super) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The remote and the local address as text. Clients expect a port even if there is none.
    pub(super) fn address_texts(&self) -> [String; 2] {
        self.addresses
            .map_or_else(|| ["?:0", "?:0"].map(String::from), |both| <[_; 2]>::from(both).map(|it| it.to_string()))
    }
}

/// The connections by their id.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<BTreeMap<u64, Arc<Profile>>>);

/// Removes its connection from [`Clients`] on drop.
pub(super) struct Registration<'a>(&'a Clients, u64);

impl Clients {
    pub(super) fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Profile>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(&self, id: u64, profile: &Arc<Profile>) -> Registration<'_> {
        self.all().insert(id, Arc::clone(profile));
        Registration(self, id)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.all().remove(&self.1);
    }
}
