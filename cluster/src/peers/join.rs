//! Decides which node to ask for membership, and whether clients have to wait for it.
//!
//! A node that is alone asks its seeds, and any node that still considers it a member. If a member's seed belongs to
//! another cluster, the two clusters merge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::address::Target;
use crate::protocol::ControlMessage;
use crate::status::ReplicaStatus;
use crate::transport::Disconnect;

/// How long to wait for gossip after a join request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a seed outside the cluster may take to join this cluster, before this node asks to join the seed's.
const MERGE_DELAY: Duration = Duration::from_secs(3);
const REFUSAL_BACKOFF: Duration = Duration::from_secs(30);
/// How long the first node of the seed list waits for the others before it starts a cluster.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(3);
const SEEDS_MAX: usize = 256;

#[derive(Debug, Default)]
struct Seed {
    host: Option<Arc<str>>,
    /// Since when the seed has been connected without being a member.
    connected_since: Option<Instant>,
    asked_at: Option<Instant>,
    refused_at: Option<Instant>,
    last_error: Option<String>,
    was_member: bool,
    has_left: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Joiner {
    seeds: BTreeMap<Arc<str>, Seed>,
    /// This node is the first of its own seed list, so it may start the cluster.
    may_bootstrap: bool,
    started: Instant,
    has_joined: bool,
}

impl Joiner {
    pub(super) fn new(seeds: Vec<Target>, me: &str) -> Self {
        let may_bootstrap = seeds.first().is_some_and(|first| *first.name == *me);
        let mut joiner = Self { seeds: BTreeMap::new(), may_bootstrap, started: Instant::now(), has_joined: false };
        seeds.into_iter().filter(|seed| *seed.name != *me).for_each(|seed| joiner.add(seed));
        joiner
    }

    pub(super) fn add(&mut self, Target { name, host }: Target) {
        if self.seeds.len() >= SEEDS_MAX
            && let Some(left) = self.seeds.iter().find(|(_, seed)| seed.has_left).map(|(name, _)| Arc::clone(name))
        {
            self.seeds.remove(&left);
        }
        if self.seeds.len() < SEEDS_MAX || self.seeds.contains_key(&name) {
            let seed = self.seeds.entry(name).or_default();
            seed.host = host.or(seed.host.take());
        }
    }

    /// A peer considers this node a member.
    pub(super) fn on_recognized(&mut self, name: &Arc<str>) {
        if !self.has_joined {
            self.add(Target { name: Arc::clone(name), host: None });
        }
    }

    /// The nodes to stay connected to, whether or not they are members.
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.seeds.keys()
    }

    pub(super) fn host(&self, name: &str) -> Option<Arc<str>> {
        self.seeds.get(name)?.host.clone()
    }

    pub(super) fn on_unreachable(&mut self, name: &str, why: &Disconnect) {
        if let Some(seed) = self.seeds.get_mut(name) {
            seed.last_error = Some(format!("{name}: {why}"));
        }
    }

    pub(super) fn on_refused(&mut self, name: &str, why: &str) {
        if let Some(seed) = self.seeds.get_mut(name) {
            (seed.refused_at, seed.last_error) = (Some(Instant::now()), Some(format!("{name}: {why}")));
        }
    }

    /// The join request to send now, if one is due.
    pub(super) fn next_request(
        &mut self,
        replica: &ReplicaStatus,
        is_connected: impl Fn(&str) -> bool,
    ) -> Option<(Arc<str>, ControlMessage)> {
        let is_alone = replica.members.len() <= 1;
        self.has_joined |= !is_alone;
        let is_recent = |at: Option<Instant>, within| at.is_some_and(|at| at.elapsed() < within);
        let mut best: Option<(&Arc<str>, &mut Seed)> = None;
        let mut is_request_in_flight = false;
        for (name, seed) in &mut self.seeds {
            let is_member = replica.members.contains(name);
            seed.was_member |= is_member;
            seed.has_left = seed.was_member && !is_member;
            if !is_connected(name) {
                seed.connected_since = None;
                continue;
            }
            seed.connected_since = (!is_member).then(|| seed.connected_since.unwrap_or_else(Instant::now));
            is_request_in_flight |= is_recent(seed.asked_at, REQUEST_TIMEOUT);
            if seed.connected_since.is_some_and(|since| is_alone || since.elapsed() >= MERGE_DELAY)
                && !is_recent(seed.refused_at, REFUSAL_BACKOFF)
                && best.as_ref().is_none_or(|(_, best)| seed.asked_at < best.asked_at)
            {
                best = Some((name, seed));
            }
        }
        // A node that has left does not rejoin until it is restarted.
        let (name, seed) = best.filter(|_| !is_request_in_flight && !replica.is_retired)?;
        seed.asked_at = Some(Instant::now());
        Some((Arc::clone(name), ControlMessage::Join { session: replica.session }))
    }

    /// Whether this node is still looking for its cluster, even if it already serves clients.
    pub(super) fn is_joining(&self, replica: &ReplicaStatus) -> bool {
        !self.has_joined && !self.seeds.is_empty() && !replica.is_retired && replica.members.len() == 1
    }

    /// While clients have to wait for the join: a description of its progress.
    pub(super) fn progress(&self, replica: &ReplicaStatus) -> Option<Arc<str>> {
        if !self.is_joining(replica) || self.may_bootstrap && self.started.elapsed() >= BOOTSTRAP_TIMEOUT {
            return None;
        }
        let names: Vec<_> = self.seeds.keys().map(|name| &**name).collect();
        let errors: Vec<_> = self.seeds.values().filter_map(|seed| seed.last_error.as_deref()).collect();
        let errors = if errors.is_empty() { String::new() } else { format!(" ({})", errors.join("; ")) };
        Some(format!("this node has not joined its cluster yet: it asks {}{errors}", names.join(", ")).into())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_that_has_left_has_time_to_exit_before_it_is_asked_to_join() {
        let replica = |names: &[&str]| ReplicaStatus {
            members: Arc::new(names.iter().map(|name| Arc::from(*name)).collect()),
            ..ReplicaStatus::default()
        };
        let mut joiner = Joiner::new(vec![Target { name: "n3".into(), host: None }], "n1");
        let mut asked = |members: &[&str]| joiner.next_request(&replica(members), |_| true).map(|(name, _)| name);
        for _ in 0..10 {
            sleep(REQUEST_TIMEOUT).await;
            assert_eq!(asked(&["n1", "n2", "n3"]), None);
        }
        assert_eq!(asked(&["n1", "n2"]), None);
        sleep(MERGE_DELAY).await;
        assert_eq!(asked(&["n1", "n2"]), Some("n3".into()));
    }
}
