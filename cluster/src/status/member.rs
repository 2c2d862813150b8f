//! Snapshots of the cluster's members.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};
use sha2::{Digest as _, Sha256};

use super::{Peer, Status};
use crate::protocol::NodeMetadata;

/// A snapshot of one member of the cluster.
///
/// It serializes with the fields `name`, `reachable`, `seconds` (since reachability changed), `ready`, `agrees` (whether
/// it is in sync), `address`, `round_trip_ms` and `labels`.
///
/// Two snapshots are equal if [`Node::watch_members`](crate::Node::watch_members) would report no change between them.
/// The comparison ignores [`unchanged_for`](Self::unchanged_for), [`is_in_sync`](Self::is_in_sync) and
/// [`round_trip`](Self::round_trip), which change all the time.
#[derive(Clone, Debug)]
pub struct Member {
    name: Arc<str>,
    generation: u64,
    is_reachable: bool,
    unchanged_for: Duration,
    is_ready: bool,
    is_in_sync: bool,
    address: Option<SocketAddr>,
    round_trip: Option<Duration>,
    metadata: Arc<NodeMetadata>,
}

impl Member {
    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Identifies the member's process: it changes with every restart, even one that is too quick for the member to
    /// become unreachable. It is 0 until this node has been connected to the member.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether this node is connected to the member. A crash or a partition is detected within 6 s. In a cluster of more
    /// than ten, the failure of a single link can take 24 s.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.is_reachable
    }

    /// The time since [`is_reachable`](Self::is_reachable) last changed.
    #[must_use]
    pub fn unchanged_for(&self) -> Duration {
        self.unchanged_for
    }

    /// Whether the member is reachable and reports that it is [ready](crate::Node::is_ready).
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Whether the member is known to have the same state as this node. Refreshed every half second.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.is_in_sync
    }

    /// The member's current or last known address; `None` for this node.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The round-trip time of the connection to the member.
    #[must_use]
    pub fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// The value of one of the member's labels. See [`Builder::label`](crate::Builder::label) and
    /// [`Node::set_label`](crate::Node::set_label).
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.metadata.labels.get(name).map(String::as_str)
    }

    /// The names and values of all labels, sorted by name. An unreachable member has the labels that this node last
    /// received from it, if any.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.metadata.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The rendezvous hash of this member and a key, for sharding work without coordination: the member with the highest
    /// score owns the key. Few keys move when a member joins or leaves. Scores are stable across versions.
    ///
    /// ```
    /// /// The member responsible for a piece of work, which may be this node.
    /// fn owner(node: &rumormill_cluster::Node, work: &str) -> Option<String> {
    ///     let ready = node.members().into_iter().filter(|member| member.is_ready());
    ///     ready.max_by_key(|member| member.score(work)).map(|member| member.name().to_owned())
    /// }
    /// ```
    ///
    /// While a membership change propagates, two members can both consider themselves the owner. The work of a crashed
    /// member is not reassigned until the others [detect the crash](Self::is_reachable).
    #[must_use]
    pub fn score(&self, key: &str) -> u64 {
        // Names never contain a zero byte, so it is a safe separator.
        let hash = Sha256::new().chain_update(self.name.as_bytes()).chain_update([0]).chain_update(key.as_bytes());
        hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
            && self.generation == other.generation
            && self.is_reachable == other.is_reachable
            && self.is_ready == other.is_ready
            && self.address == other.address
            && self.metadata.labels == other.metadata.labels
    }
}

impl Eq for Member {}

/// Uses the field names of the `/members` and `/links` endpoints.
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
        member.serialize_field("labels", &self.metadata.labels)?;
        member.end()
    }
}

impl Status {
    /// All members, sorted by name. After this node has stopped, none of them is reachable.
    pub fn members(&self) -> Vec<Member> {
        let replica = self.replica().clone();
        let peers = Arc::clone(&self.peers().peers);
        let is_running = !self.has_stopped();
        let is_ready = self.readiness().is_ok();
        let mut names = (*replica.members).clone();
        names.insert(Arc::clone(&self.name));

        let member = |name: Arc<str>| {
            let is_me = name == self.name;
            let mut peer = peers.get(&name).cloned().unwrap_or_else(|| Peer::unknown(self.started));
            if is_me {
                let labels = self.process().labels.clone();
                peer.metadata = Some(Arc::new(NodeMetadata { ready: is_ready, labels, ..NodeMetadata::default() }));
                peer.is_connected = true;
                peer.generation = self.generation;
            }
            Member {
                generation: peer.generation,
                is_reachable: is_running && peer.is_connected,
                unchanged_for: peer.since.elapsed(),
                is_ready: is_running && peer.is_ready(),
                is_in_sync: is_running && (is_me || replica.in_sync.contains(&name)),
                address: peer.address,
                round_trip: if is_running { peer.round_trip_us.map(Duration::from_micros) } else { None },
                metadata: peer.metadata.unwrap_or_default(),
                name,
            }
        };
        names.into_iter().map(member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_stable_across_versions() {
        let member = Member {
            name: "n1".into(),
            generation: 1,
            is_reachable: true,
            unchanged_for: Duration::ZERO,
            is_ready: true,
            is_in_sync: true,
            address: None,
            round_trip: None,
            metadata: Arc::default(),
        };
        assert_eq!(member.score("/a"), 738_377_927_767_036_403);
    }
}
