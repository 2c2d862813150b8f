//! Refuses peers that cannot replicate with this node, and reports them.
//!
//! A refusal splits the cluster if the peer belongs to it. The node that is being upgraded then counts as joining, so
//! that it serves nobody and a rolling upgrade stops at it. A node that already serves together with other members only
//! logs the refusal, because one outdated process must not take a cluster down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::PeerManager;
use crate::counts::Count;
use crate::protocol::Hello;
use crate::transport::{Disconnect, Transport};

/// The oldest release that this version replicates with.
const OLDEST_VERSION: [u64; 3] = [0, 2, 0];
/// Two dial backoffs and a handshake. A running member is refused within this time after the start of this node, and
/// again within this time after each refusal.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(45);
const REMINDER_INTERVAL: Duration = Duration::from_mins(5);
/// Further peers are refused and counted, but not reported.
const REPORTED_MAX: usize = 256;

/// The three numbers of a version, which may have a suffix such as `-rc.1`.
fn parse_version(text: &str) -> Option<[u64; 3]> {
    let mut numbers = text.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

/// Checks the `Hello` of a connection that is to carry gossip. The error is the cause and the remedy, with the peer as
/// "it".
pub(super) fn check(hello: &Hello) -> Result<(), String> {
    // Only the first release states no version.
    let version = hello.version.as_deref().unwrap_or("0.1.0");
    if parse_version(version).is_some_and(|version| version >= OLDEST_VERSION) {
        return Ok(());
    }

    Err(format!(
        "it runs version {}, and this node needs 0.2.0 or later. First do a rolling upgrade to 0.2.0, or stop all \
         nodes and start them with this version",
        version.escape_debug()
    ))
}

#[derive(Debug)]
struct Refused {
    why: String,
    refused_at: Instant,
    logged_at: Instant,
    /// This node must not serve without the peer.
    blocks_service: bool,
}

/// The peers that were refused recently.
#[derive(Debug, Default)]
pub(super) struct RefusedPeers(BTreeMap<Arc<str>, Refused>);

impl RefusedPeers {
    /// Records a refusal, and returns whether it is to be logged.
    fn record(&mut self, name: &Arc<str>, why: &str, blocks_service: bool) -> bool {
        let now = Instant::now();
        if let Some(known) = self.0.get_mut(name).filter(|known| known.why == why) {
            known.refused_at = now;
            known.blocks_service |= blocks_service;

            let is_reminder_due = now - known.logged_at >= REMINDER_INTERVAL;
            if is_reminder_due {
                known.logged_at = now;
            }
            return is_reminder_due;
        }

        let has_space = self.0.len() < REPORTED_MAX;
        if has_space {
            let refused = Refused { why: why.into(), refused_at: now, logged_at: now, blocks_service };
            self.0.insert(Arc::clone(name), refused);
        }
        has_space
    }

    /// The peer has been upgraded.
    pub(super) fn on_connected(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Drops the peers that have stopped.
    pub(super) fn expire(&mut self) {
        self.0.retain(|_, refused| refused.refused_at.elapsed() < CONTACT_TIMEOUT);
    }

    /// A peer without which this node must not serve, and why it is refused.
    fn blocker(&self) -> Option<(&Arc<str>, &str)> {
        self.0.iter().find(|(_, refused)| refused.blocks_service).map(|(name, refused)| (name, &*refused.why))
    }
}

impl<T: Transport> PeerManager<T> {
    /// Why clients have to wait, if an incompatible peer is the reason.
    pub(super) fn incompatibility(&self) -> Option<Arc<str>> {
        let (name, why) = self.refused.blocker()?;
        Some(format!("this node cannot replicate with {name}: {why}").into())
    }

    /// Counts and reports a peer that has failed the [`check`].
    pub(super) fn on_incompatible(&mut self, hello: &Hello, why: String, is_outgoing: bool) {
        let name = &hello.entry.name;
        self.counts.one(Count::Incompatible);

        let is_seed = self.joiner.names().any(|seed| seed == name);
        let is_in_cluster = hello.knows_you || self.members.contains(name) || is_seed;
        let is_starting = self.wiring.status.started.elapsed() < CONTACT_TIMEOUT;
        let is_isolated = !self.members.iter().any(|member| self.connections.contains_key(member));
        let blocks_service = is_in_cluster && (is_starting || is_isolated);

        let is_news = self.refused.record(name, &why, blocks_service);
        if is_news {
            tracing::error!("cannot replicate with {name}: {why}");
        }
        if is_outgoing {
            self.on_dial_failed(name, &Disconnect::Failed(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let is_supported = |text| parse_version(text).is_some_and(|version| version >= OLDEST_VERSION);

        for text in ["0.2.0", "0.2.0-rc.1", "0.10.0", "1.0.0+build", env!("CARGO_PKG_VERSION")] {
            assert!(is_supported(text), "{text}");
        }
        for text in ["0.1.12", "0.1.100", "0.0.99", "0.2", "", "latest", "0.2.99999999999999999999"] {
            assert!(!is_supported(text), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_reported_peers_is_bounded() {
        let mut refused = RefusedPeers::default();

        let logged = (0..2 * REPORTED_MAX).filter(|at| refused.record(&format!("n{at}").into(), "why", false)).count();

        assert_eq!((logged, refused.0.len()), (REPORTED_MAX, REPORTED_MAX));
    }
}
