//! Who is there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use crate::Error;
use crate::life::Shared;
use crate::runner::clients::Clients;
use crate::runner::hub::{Peer, Peers};
use crate::runner::node::View;
use crate::runner::protocol::About;
use crate::watch::Source;

/// A member of the cluster, as it was when this was asked for.
///
/// As JSON it has the fields `name`, `reachable`, `seconds` (since that changed), `ready`, `agrees` (whether it is in sync), `address`, `round_trip_ms` and
/// `labels`.
#[derive(Clone, Debug)]
pub struct Member {
    name: Arc<str>,
    is_reachable: bool,
    unchanged_for: Duration,
    is_ready: bool,
    is_in_sync: bool,
    address: Option<SocketAddr>,
    round_trip: Option<Duration>,
    about: Arc<About>,
}

impl Member {
    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether this node has a link to it. A process that was killed is found out within 5 s; in a cluster of hundreds within 20 s.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.is_reachable
    }

    /// For how long it has been reachable, or not.
    #[must_use]
    pub fn unchanged_for(&self) -> Duration {
        self.unchanged_for
    }

    /// Whether requests can be sent to it: it is reachable, has joined, and its program takes them. See [`Node::set_ready`](crate::Node::set_ready).
    /// Members of version 0.1.0 do not say so, and are never ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Whether it was known to hold all that this node holds, at a look in the last half second.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.is_in_sync
    }

    /// Where this node reaches it, or did last; none for this node itself.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// How long a message and its answer take on the network.
    #[must_use]
    pub fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// What its program says of itself under this name: see [`Builder::label`](crate::Builder::label).
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.about.labels.get(name).map(String::as_str)
    }

    /// Shares work among members without asking anybody: a key belongs to the member with the highest score. If one comes or goes, few keys move. The
    /// same name and key have the same score for ever.
    ///
    /// ```
    /// /// The member that has to do a piece of work. This node may be it: it is among its own members.
    /// fn owner(node: &rumormill_cluster::Node, work: &str) -> Option<String> {
    ///     let ready = node.members().into_iter().filter(|member| member.is_ready());
    ///     ready.max_by_key(|member| member.score(work)).map(|member| member.name().to_owned())
    /// }
    /// ```
    ///
    /// For a moment two members can take a key for theirs, because one knows of a change and the other does not yet. The work of a process that was killed
    /// waits until the others have [found out](Self::is_reachable).
    #[must_use]
    pub fn score(&self, key: &str) -> u64 {
        // No name has a zero byte.
        let hash = Sha256::new().chain_update(self.name.as_bytes()).chain_update([0]).chain_update(key.as_bytes());
        hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    /// As a node that has ended sees it.
    pub(crate) fn out_of_reach(self) -> Self {
        Self { is_reachable: false, is_ready: false, is_in_sync: false, round_trip: None, ..self }
    }

    /// What [`Changes`] compares.
    fn is_as(&self, other: &Self) -> bool {
        let shown = |member: &Self| (member.is_reachable, member.is_ready, member.address);
        self.name == other.name && shown(self) == shown(other) && self.about.labels == other.about.labels
    }
}

/// The names are those of `/members` and `/links` of a node with HTTP.
impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut member = serializer.serialize_struct("Member", 8)?;
        member.serialize_field("name", &self.name)?;
        member.serialize_field("reachable", &self.is_reachable)?;
        member.serialize_field("seconds", &self.unchanged_for.as_secs())?;
        member.serialize_field("ready", &self.is_ready)?;
        member.serialize_field("agrees", &self.is_in_sync)?;
        member.serialize_field("address", &self.address)?;
        member.serialize_field("round_trip_ms", &self.round_trip.map(|time| time.as_secs_f64() * 1e3))?;
        member.serialize_field("labels", &self.about.labels)?;
        member.end()
    }
}

/// All members, by name.
pub(crate) fn all(clients: &Clients) -> Vec<Member> {
    let (view, peers) = (clients.view(), clients.peers());
    // Before the node has begun it knows nobody, but itself.
    let others = view.members.iter().filter(|name| ***name != *clients.name());
    let other = |name: &Arc<str>| {
        let peer = peers.get(name).cloned().unwrap_or_else(|| Peer::unknown(clients.began()));
        let Peer { is_linked, since, address, round_trip_us, about, .. } = peer;
        Member {
            name: Arc::clone(name),
            is_reachable: is_linked,
            unchanged_for: since.elapsed(),
            is_ready: is_linked && about.as_ref().is_some_and(|about| about.ready),
            is_in_sync: view.in_sync.contains(name),
            address,
            round_trip: round_trip_us.map(Duration::from_micros),
            about: about.unwrap_or_default(),
        }
    };
    let me = Member {
        name: clients.name().into(),
        is_reachable: true,
        unchanged_for: clients.began().elapsed(),
        is_ready: clients.is_ready(),
        is_in_sync: true,
        address: None,
        round_trip: None,
        about: Arc::new(clients.about()),
    };
    let mut all: Vec<_> = others.map(other).chain([me]).collect();
    all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    all
}

/// The members whenever they have changed.
pub(crate) struct Changes {
    shared: Arc<Shared>,
    view: watch::Receiver<View>,
    peers: watch::Receiver<Peers>,
    about: watch::Receiver<About>,
    told: Option<Vec<Member>>,
}

impl Changes {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        let (view, _) = shared.clients.follow();
        let (peers, about) = (shared.peers.clone(), shared.about.subscribe());
        Self { shared: Arc::clone(shared), view, peers, about, told: None }
    }
}

impl Source<Vec<Member>> for Changes {
    async fn next(&mut self) -> Result<Vec<Member>, Error> {
        loop {
            self.view.mark_unchanged();
            self.peers.mark_unchanged();
            self.about.mark_unchanged();
            if self.shared.has_ended() {
                return Err(self.shared.why_ended());
            }
            let now = all(&self.shared.clients);
            let is_told = self.told.as_ref().is_some_and(|told| {
                told.len() == now.len() && told.iter().zip(&now).all(|(told, now)| told.is_as(now))
            });
            if !is_told {
                self.told = Some(now.clone());
                return Ok(now);
            }
            tokio::select! {
                _ = self.shared.ended() => {}
                Ok(()) = self.view.changed() => {}
                Ok(()) = self.peers.changed() => {}
                Ok(()) = self.about.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_the_same_for_ever() {
        let member = Member {
            name: "n1".into(),
            is_reachable: true,
            unchanged_for: Duration::ZERO,
            is_ready: true,
            is_in_sync: true,
            address: None,
            round_trip: None,
            about: Arc::default(),
        };
        assert_eq!(member.score("/a"), 738_377_927_767_036_403);
    }
}
