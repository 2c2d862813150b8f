//! The handle of a node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::life::{Life, Order};
use crate::member::{self, Member};
use crate::{Builder, Counter, Error, Map, PendingWrite, Set, Watch};

/// This process as a member of its cluster. Clones are the same node.
///
/// It runs until [`stop`](Self::stop) or [`leave`](Self::leave). If the last handle is dropped before, which can also be a [`Map`], it ends as in a
/// crash, and the log says so.
#[derive(Clone, Debug)]
pub struct Node(pub(crate) Arc<Life>);

impl Node {
    /// A node with the options of the environment, as `rumormill-net` has them: see [`Builder`].
    pub fn from_env() -> Builder {
        Builder::from_env()
    }

    /// A node with this name: 1 to 64 letters, digits and the signs `.`, `-` and `_`. No other member may have it. After a restart it is the same
    /// member.
    pub fn builder(name: impl Into<String>) -> Builder {
        Builder::named(name.into())
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.shared.name
    }

    /// The map with this name. It is there when something is in it.
    #[must_use]
    pub fn map<V>(&self, name: &str) -> Map<V> {
        Map::new(&self.0, name)
    }

    /// The counter with this name.
    #[must_use]
    pub fn counter(&self, name: &str) -> Counter {
        Counter::new(&self.0, name)
    }

    /// The set with this name, of integers or texts.
    #[must_use]
    pub fn set_of<T>(&self, name: &str) -> Set<T> {
        Set::new(&self.0, name)
    }

    /// All members by name, this node included, as they are now. When this node has ended, none is reachable or ready.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let all = member::all(&self.0.shared.clients);
        if self.0.shared.has_ended() { all.into_iter().map(Member::out_of_reach).collect() } else { all }
    }

    /// The members, and again whenever one comes or goes, is reached or not, says that it is ready or not, or has other labels or another address.
    #[must_use]
    pub fn watch_members(&self) -> Watch<Vec<Member>> {
        Watch::new(member::Changes::new(&self.0.shared))
    }

    /// Ends the membership of one that will not come back. What only that one holds is lost. If it still runs, it takes no changes any more.
    #[must_use = "await it, or `detach` it"]
    pub fn remove_member(&self, name: &str) -> PendingWrite {
        let shared = &self.0.shared;
        if *name == *shared.name {
            let why = "a node cannot remove itself: `leave` ends its membership".into();
            return PendingWrite::new(shared, Err(Error::Options(why)));
        }
        let name = name.to_owned();
        shared.change(move |member, now| member.expel(now, &name))
    }

    /// Waits until the node holds what the members hold. Before that, reads show what it has so far: nothing, or what is on its disk. Changes are refused
    /// until it is a member; one that starts again with its disk is one already.
    ///
    /// # Errors
    /// [`Error::NotJoined`] after this time: it says which members were asked, and what came of it. The node goes on, so this can be called again.
    pub fn joined(&self, limit: Duration) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let shared = Arc::clone(&self.0.shared);
        let now = Instant::now();
        let until = now.checked_add(limit).unwrap_or(now + Duration::from_hours(24 * 365));
        async move {
            tokio::select! {
                biased;
                joined = shared.joined() => joined,
                () = shared.sleep_until(until) => Err(shared.why_not_joined()),
            }
        }
    }

    /// Says whether this program takes requests. At first it does, so bind its listener before the node starts. One that has to warm up says `false`
    /// right after the start.
    pub fn set_ready(&self, ready: bool) {
        self.0.shared.about.send_if_modified(|about| std::mem::replace(&mut about.ready, ready) != ready);
    }

    /// Whether requests should be sent here: the program takes them, and the node has joined.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.shared.is_ready()
    }

    /// All routes of a node over HTTP, as `rumormill-net` has them, for a prefix of your own server: `.nest_service("/cluster", node.admin_service())` with
    /// axum. It does not authenticate callers, who can change everything: put a layer around it that does.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn admin_service(&self) -> crate::AdminService {
        crate::admin::service(&self.0.shared)
    }

    /// The counts of the node for Prometheus, as OpenMetrics text without `# EOF`: your own can follow.
    ///
    /// # Errors
    /// The node has ended, or does not answer.
    #[cfg(feature = "metrics")]
    pub fn metrics(&self) -> impl Future<Output = Result<String, Error>> + Send + use<> {
        let shared = Arc::clone(&self.0.shared);
        async move {
            let (clients, links) =
                (&shared.clients, shared.peers.borrow().values().filter(|peer| peer.is_linked).count());
            let text = crate::runner::metrics::of(clients, links, &shared.counts).await;
            let text = text.map_err(|_| shared.why_ended())?;
            Ok(text.strip_suffix("# EOF\n").map(str::to_owned).unwrap_or(text))
        }
    }

    /// Ends the node in good order: it is not ready and takes no changes any more, hands over what others lack, and closes its links. That takes 10 s at
    /// most. It goes on once it was polled, whoever waits.
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if changes may be lost with this process: it has no disk, and no other member is known to have them. If the node has
    /// failed before, each caller gets that error.
    pub fn stop(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.end(Order::Stop)
    }

    /// As [`stop`](Self::stop), and this process is no member afterwards: it lists only itself, and the others do not list it. For one that will not
    /// come back under this name. If it is started again all the same, it joins anew.
    ///
    /// # Errors
    /// See [`stop`](Self::stop).
    pub fn leave(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.end(Order::Leave)
    }

    fn end(&self, order: Order) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (shared, orders) = (Arc::clone(&self.0.shared), self.0.orders.downgrade());
        async move {
            if let Some(orders) = orders.upgrade() {
                // If an order waits already, that one counts.
                let _ = orders.try_send(order);
            }
            shared.ended().await
        }
    }

    /// Waits until the node has ended, for whatever reason. [`stop`](Self::stop) then says for which.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.0.shared);
        async move { drop(shared.ended().await) }
    }
}
