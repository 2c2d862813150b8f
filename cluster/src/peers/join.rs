//! Decides which node to ask for membership, and whether clients have to wait for it.
//!
//! A node that is alone asks its seeds, and any node that still considers it a member. A member also asks a connected
//! seed that is not a member; the handshake has decided whether the two may merge.
//!
//! A node that waits to join admits nobody. A cluster is started by a node without seeds, by the first node of its own
//! seed list, by one of several nodes that only wait for each other, or by the candidate with the lowest name. A
//! candidate is a node that has [discovered](super::discovery) itself at an address of its seeds. This is unrelated to
//! the election of the Redis primary. A node that a seed refuses starts no cluster, because that seed may have its data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::discovery::{Discovery, Survey};
use super::seed_list::{DISCOVERY_TIMEOUT, SeedList};
use crate::config::address::Target;
use crate::protocol::{ControlMessage, OutsideSeeds};
use crate::status::{CatchUp, Names, ReplicaStatus};
use crate::transport::{CloseReason, Disconnect};

/// How long to wait for gossip after a join request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a seed outside the cluster may take to join this cluster, before this node asks to join the seed's.
const MERGE_DELAY: Duration = Duration::from_secs(3);
const REFUSAL_BACKOFF: Duration = Duration::from_secs(30);
const SEEDS_MAX: usize = 256;
/// Nodes that only wait for each other count their [hops](Joiner::hops) up to this limit.
const HOPS_MAX: u8 = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SeedState {
    #[default]
    Down,
    /// Connected and waiting to join, with its [hops](Joiner::hops).
    Joining(u8),
    /// Connected and waiting to join, and about to start a cluster if it finds none.
    Candidate,
    Serving,
}

impl SeedState {
    fn is_waiting(self) -> bool {
        matches!(self, Self::Joining(_) | Self::Candidate)
    }
}

/// Why a node is a seed, which decides for how long. The greater reason prevails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// For as long as discovery finds the node.
    #[default]
    Discovered,
    /// The node considers this one a member or a seed. Once this node has joined, it is a seed only while connected.
    Peer,
    /// An operator has asked to join the node. It is a seed until it has joined and left again.
    Command,
    Configured,
}

#[derive(Debug, Default)]
struct Seed {
    origin: Origin,
    host: Option<Arc<str>>,
    state: SeedState,
    /// A dial has ended, or the seed has connected.
    was_tried: bool,
    /// Since when the seed has been connected without being a member.
    connected_since: Option<Instant>,
    asked_at: Option<Instant>,
    refused_at: Option<Instant>,
    /// The seed has refused a connection or a join request, and has not been seen without a cluster since.
    is_refusing: bool,
    last_error: Option<String>,
    was_member: bool,
    has_left: bool,
}

fn is_recent(at: Option<Instant>, within: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < within)
}

/// Whether a node has answered a dial, and will not connect until an operator intervenes.
fn is_refusal(why: &Disconnect) -> bool {
    use CloseReason::{OldVersion, OtherCluster, OtherClusterName, Stranger};
    matches!(why, Disconnect::Closed(Stranger | OtherCluster | OtherClusterName | OldVersion))
}

impl Seed {
    /// Whether this node may ask the seed for membership now.
    fn may_be_asked(&self, is_alone: bool) -> bool {
        let is_due = self.connected_since.is_some_and(|since| is_alone || since.elapsed() >= MERGE_DELAY);
        is_due && !self.state.is_waiting() && !is_recent(self.refused_at, REFUSAL_BACKOFF)
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Joiner {
    seeds: BTreeMap<Arc<str>, Seed>,
    /// The seeds that are or were members, starting with the latest to join. Unlike `seeds`, this keeps a discovered
    /// node while it is down.
    joined_seeds: VecDeque<Arc<str>>,
    /// See [`SeedList::bootstrap_after`].
    bootstrap_after: Option<Duration>,
    /// The first configured seed that has a name.
    first_seed: Option<Arc<str>>,
    /// See [`SeedList::has_several`].
    lists_several_seeds: bool,
    has_hosts: bool,
    survey: Survey,
    expected_members: usize,
    /// This node serves without waiting for its seeds.
    has_bootstrapped: bool,
    me: Arc<str>,
    started: Instant,
    has_joined: bool,
    /// The node has had other members ever since it loaded its data, and has not caught up yet.
    is_resuming: bool,
}

impl Joiner {
    pub(super) fn new(list: SeedList, me: &str, expected_members: usize) -> Self {
        let SeedList { nodes, hosts, bootstrap_after, has_several } = list;
        let mut joiner = Self {
            seeds: BTreeMap::new(),
            joined_seeds: VecDeque::new(),
            bootstrap_after,
            first_seed: nodes.first().map(|seed| Arc::clone(&seed.name)),
            lists_several_seeds: has_several,
            has_hosts: !hosts.is_empty(),
            survey: Survey::default(),
            expected_members,
            has_bootstrapped: false,
            me: me.into(),
            started: Instant::now(),
            has_joined: false,
            is_resuming: true,
        };

        for seed in nodes {
            joiner.add(seed, Origin::Configured);
        }
        joiner
    }

    /// The last member of a cluster is still that cluster after a restart, whichever seeds it lists.
    pub(super) fn resuming(self, has_joined: bool) -> Self {
        Self { has_joined, ..self }
    }

    pub(super) fn add(&mut self, Target { name, host }: Target, origin: Origin) {
        // A seed that has left the cluster gives way to a new one.
        if self.seeds.len() >= SEEDS_MAX
            && let Some(left) = self.seeds.iter().find(|(_, seed)| seed.has_left).map(|(name, _)| Arc::clone(name))
        {
            self.seeds.remove(&left);
        }
        if self.seeds.len() >= SEEDS_MAX && !self.seeds.contains_key(&name) {
            tracing::warn!("ignoring the seed {name}: a node keeps at most {SEEDS_MAX} seeds, and a few are enough");
            return;
        }

        let seed = self.seeds.entry(name).or_default();
        if host.is_some() {
            seed.host = host;
        }
        seed.origin = seed.origin.max(origin);
        seed.was_member = false;
        seed.has_left = false;
    }

    /// Replaces the seeds that come from discovery.
    pub(super) fn set_discovered(&mut self, names: &BTreeSet<Arc<str>>) {
        self.seeds.retain(|name, seed| seed.origin != Origin::Discovered || names.contains(name));
        for name in names {
            if self.seeds.len() < SEEDS_MAX && !self.seeds.contains_key(name) {
                self.seeds.insert(Arc::clone(name), Seed::default());
            }
        }
    }

    /// Whether this node has been in its cluster with other members.
    pub(super) fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(super) fn first_seed(&self) -> Option<&Arc<str>> {
        self.first_seed.as_ref()
    }

    pub(super) fn lists_several_seeds(&self) -> bool {
        self.lists_several_seeds
    }

    /// Whether this node starts a cluster unless it finds one.
    pub(super) fn is_about_to_bootstrap(&self) -> bool {
        !self.has_bootstrapped && (self.bootstrap_after.is_some() || self.is_candidate())
    }

    /// A peer considers this node a member, or a seed of its cluster.
    pub(super) fn on_recognized(&mut self, name: &Arc<str>) {
        if !self.has_joined {
            self.add(Target { name: Arc::clone(name), host: None }, Origin::Peer);
        }
    }

    /// The nodes to stay connected to, whether or not they are members.
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.seeds.keys()
    }

    /// The seeds that this process has known as members, and that have left since.
    pub(super) fn departed_seeds(&self, members: &Names) -> impl Iterator<Item = &Arc<str>> {
        self.joined_seeds.iter().filter(|name| !members.contains(*name))
    }

    pub(super) fn host(&self, name: &str) -> Option<Arc<str>> {
        self.seeds.get(name)?.host.clone()
    }

    pub(super) fn on_unreachable(&mut self, name: &str, why: &Disconnect) {
        if let Some(seed) = self.seeds.get_mut(name) {
            seed.was_tried = true;
            // The refusal is the reason for the wait, even if the seed has gone down since.
            if seed.is_refusing && !is_refusal(why) {
                return;
            }
            seed.is_refusing = is_refusal(why);
            seed.last_error = Some(format!("{name}: {why}"));
        }
    }

    pub(super) fn on_refused(&mut self, name: &str, why: &str) {
        if let Some(seed) = self.seeds.get_mut(name) {
            seed.refused_at = Some(Instant::now());
            seed.is_refusing = true;
            seed.last_error = Some(format!("{name}: {why}"));
        }
    }

    /// Updates the states of the seeds, and decides whether this node starts a cluster.
    pub(super) fn observe(&mut self, replica: &ReplicaStatus, survey: Survey, state_of: impl Fn(&str) -> SeedState) {
        self.has_joined |= replica.members.len() > 1;
        self.is_resuming &= replica.members.len() > 1 && replica.catch_up != CatchUp::Done;
        self.survey = survey;

        for (name, seed) in &mut self.seeds {
            seed.state = state_of(name);
            seed.was_tried |= seed.state != SeedState::Down;
            seed.is_refusing &= !seed.state.is_waiting();
            let is_member = replica.members.contains(name);
            if is_member && !seed.was_member {
                self.joined_seeds.retain(|other| other != name);
                self.joined_seeds.push_front(Arc::clone(name));
                self.joined_seeds.truncate(SEEDS_MAX);
            }
            seed.was_member |= is_member;
            seed.has_left = seed.was_member && !is_member;
        }
        self.seeds.retain(|_, seed| match seed.origin {
            Origin::Peer => seed.state != SeedState::Down || !self.has_joined,
            Origin::Command => seed.state != SeedState::Down || !seed.has_left,
            Origin::Discovered | Origin::Configured => true,
        });

        if !self.has_bootstrapped && self.is_joining(replica) && self.may_bootstrap() {
            tracing::info!("no seed belongs to a cluster, so this node starts one");
            self.has_bootstrapped = true;
        }
    }

    fn may_bootstrap(&self) -> bool {
        // A node that answers but is not known to wait may have the cluster's data.
        let is_in_doubt = |seed: &Seed| seed.origin == Origin::Discovered && !seed.state.is_waiting();
        let refuses = |seed: &Seed| seed.is_refusing && matches!(seed.origin, Origin::Configured | Origin::Discovered);
        let is_refused = self.survey.is_refused || self.seeds.values().any(refuses);
        if self.is_trying_seeds() || is_refused || self.seeds.values().any(is_in_doubt) {
            return false;
        }

        // The three ways in which a waiting node starts a cluster; see the module's header.
        let is_first = self.bootstrap_after.is_some_and(|after| self.started.elapsed() >= after);
        is_first || self.breaks_cycle() || self.is_lowest_candidate()
    }

    /// Whether this node has the lowest name among nodes that only wait for each other.
    fn breaks_cycle(&self) -> bool {
        // The first partial answers can look like a cycle, while later ones would show a member or a candidate.
        let knows_seeds = !self.survey.is_changing || self.started.elapsed() >= DISCOVERY_TIMEOUT;
        knows_seeds && self.hops() == HOPS_MAX && self.names().all(|name| *name > self.me)
    }

    fn is_lowest_candidate(&self) -> bool {
        let has_waited = self.survey.listed_since.is_some_and(|since| since.elapsed() >= DISCOVERY_TIMEOUT);
        let is_lowest = self.seeds.iter().all(|(name, seed)| seed.state != SeedState::Candidate || *name > self.me);

        // A candidacy outlasts the listing. No member would find a withdrawn node, so its cluster would stay apart.
        has_waited && self.survey.is_listed && is_lowest && self.has_expected_members()
    }

    /// A seed can be listed both by name and as a host, so the two counts are not added.
    pub(super) fn silent_seeds(&self) -> usize {
        self.seeds.values().filter(|seed| seed.state == SeedState::Down).count().max(self.survey.unanswered)
    }

    pub(super) fn is_candidate(&self) -> bool {
        self.survey.listed_since.is_some()
    }

    pub(super) fn has_candidates(&self) -> bool {
        self.seeds.values().any(|seed| seed.state == SeedState::Candidate)
    }

    /// A node that is listed by name starts its cluster regardless, and `--expect-members` only delays its readiness.
    fn has_expected_members(&self) -> bool {
        let waiting = self.seeds.values().filter(|seed| seed.state.is_waiting()).count();
        self.bootstrap_after.is_some() || 1 + waiting >= self.expected_members
    }

    /// The number of waiting nodes between this node and the nearest seed that is down or serving, and so may have
    /// data.
    pub(super) fn hops(&self) -> u8 {
        if self.survey.unanswered > 0 || self.is_candidate() {
            return 0;
        }

        let hops = |seed: &Seed| if let SeedState::Joining(hops) = seed.state { hops.saturating_add(1) } else { 0 };
        self.seeds.values().map(hops).min().unwrap_or(0).min(HOPS_MAX)
    }

    /// Whether the first attempt to reach a seed has not ended yet, or a connected seed can admit this node.
    pub(super) fn is_trying_seeds(&self) -> bool {
        self.survey.is_pending
            || self.seeds.values().any(|seed| {
                let has_address = seed.host.is_some() || seed.origin == Origin::Discovered;
                let can_admit = seed.state == SeedState::Serving && seed.refused_at.is_none();
                (has_address && !seed.was_tried) || can_admit
            })
    }

    /// See [`OutsideSeeds`].
    pub(super) fn outside_seeds(&self, replica: &ReplicaStatus, is_ready: impl Fn(&str) -> bool) -> OutsideSeeds {
        if !self.is_resuming {
            return OutsideSeeds::None;
        }

        let state = |(name, seed): (&Arc<str>, &Seed)| {
            if seed.refused_at.is_some() || seed.state.is_waiting() {
                OutsideSeeds::None
            } else if replica.members.contains(name) {
                // A member that was asked has admitted this node.
                if seed.asked_at.is_some() { OutsideSeeds::Pending } else { OutsideSeeds::None }
            } else if is_ready(name) {
                OutsideSeeds::Ready
            } else if seed.was_tried {
                OutsideSeeds::Unavailable
            } else {
                OutsideSeeds::Pending
            }
        };
        let discovery = if self.survey.is_pending { OutsideSeeds::Pending } else { OutsideSeeds::None };
        self.seeds.iter().map(state).fold(discovery, Ord::max)
    }

    /// The join request to send now, if one is due.
    pub(super) fn next_request(
        &mut self,
        replica: &ReplicaStatus,
        is_connected: impl Fn(&str) -> bool,
    ) -> Option<(Arc<str>, ControlMessage)> {
        for (name, seed) in &mut self.seeds {
            if is_connected(name) && !replica.members.contains(name) {
                seed.connected_since.get_or_insert_with(Instant::now);
            } else {
                seed.connected_since = None;
            }
        }

        let is_request_in_flight =
            self.seeds.iter().any(|(name, seed)| is_recent(seed.asked_at, REQUEST_TIMEOUT) && is_connected(name));
        // A node that has left does not rejoin until it is restarted.
        if is_request_in_flight || replica.is_retired {
            return None;
        }

        // The seeds take turns, starting with those that were never asked.
        let is_alone = replica.members.len() <= 1;
        let eligible = self.seeds.iter_mut().filter(|(_, seed)| seed.may_be_asked(is_alone));
        let (name, seed) = eligible.min_by_key(|(_, seed)| seed.asked_at)?;
        seed.asked_at = Some(Instant::now());
        Some((Arc::clone(name), ControlMessage::Join { incarnation: replica.incarnation }))
    }

    /// Whether this node is still looking for its cluster, even if it already serves clients.
    pub(super) fn is_joining(&self, replica: &ReplicaStatus) -> bool {
        let is_searching = !self.has_bootstrapped && (self.has_hosts || self.bootstrap_after.is_some());
        !self.has_joined
            && (is_searching || !self.seeds.is_empty())
            && !replica.is_retired
            && replica.members.len() == 1
    }

    /// While clients have to wait for the join: a description of its progress.
    pub(super) fn progress(&self, replica: &ReplicaStatus, discovery: &Discovery) -> Option<Arc<str>> {
        if !self.is_joining(replica) || self.has_bootstrapped {
            return None;
        }

        let names: Vec<_> = self.seeds.keys().chain(discovery.hosts()).map(|name| &**name).collect();
        if names.is_empty() {
            return Some("this node has not joined its cluster yet: it waits for a member to connect".into());
        }

        let mut errors: Vec<_> = self.seeds.values().filter_map(|seed| seed.last_error.clone()).collect();
        errors.extend(discovery.errors());
        if self.is_candidate() && !self.has_expected_members() {
            errors.push(format!("--expect-members wants {} nodes to start a cluster", self.expected_members));
        }

        let errors = if errors.is_empty() { String::new() } else { format!(" ({})", errors.join("; ")) };
        Some(format!("this node has not joined its cluster yet: it asks {}{errors}", names.join(", ")).into())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::super::seed_list::BOOTSTRAP_TIMEOUT;
    use super::*;
    use crate::test_support::log::Log;

    #[tokio::test(start_paused = true)]
    async fn the_first_seed_starts_a_cluster_only_after_each_dial_has_ended() {
        let alone = ReplicaStatus { members: Arc::new(["n1".into()].into()), ..ReplicaStatus::default() };
        let seeds = ["n1@slow.test", "n2@slow.test"].map(|text| crate::config::address::seed(text).unwrap());
        let mut joiner = Joiner::new(SeedList::new(&seeds, "n1", &alone.members, false), "n1", 1);
        let discovery = Discovery::new(Vec::new(), Vec::new());

        sleep(2 * BOOTSTRAP_TIMEOUT).await;
        joiner.observe(&alone, discovery.survey(), |_| SeedState::Down);
        assert!(joiner.progress(&alone, &discovery).is_some());

        joiner.on_unreachable("n2", &Disconnect::Failed("no answer".into()));
        joiner.observe(&alone, discovery.survey(), |_| SeedState::Down);
        assert_eq!(joiner.progress(&alone, &discovery), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_departed_member_can_exit_before_it_is_asked_to_rejoin() {
        let replica = |names: &[&str]| ReplicaStatus {
            members: Arc::new(names.iter().map(|name| Arc::from(*name)).collect()),
            ..ReplicaStatus::default()
        };
        let nodes = vec![Target { name: "n3".into(), host: None }];
        let mut joiner = Joiner::new(SeedList { nodes, ..SeedList::default() }, "n1", 1);
        let mut asked = |members: &[&str]| joiner.next_request(&replica(members), |_| true).map(|(name, _)| name);

        for _ in 0..10 {
            sleep(REQUEST_TIMEOUT).await;
            assert_eq!(asked(&["n1", "n2", "n3"]), None);
        }

        assert_eq!(asked(&["n1", "n2"]), None);
        sleep(MERGE_DELAY).await;
        assert_eq!(asked(&["n1", "n2"]), Some("n3".into()));
    }

    #[test]
    fn only_configured_seeds_are_dialed_after_they_have_left() {
        let target = |name: &str| Target { name: name.into(), host: None };
        let mut joiner = Joiner::new(SeedList { nodes: vec![target("seed")], ..SeedList::default() }, "me", 1);
        joiner.on_recognized(&"seed".into());
        joiner.on_recognized(&"peer".into());
        joiner.add(target("seed"), Origin::Command);
        joiner.add(target("invited"), Origin::Command);
        let mut dialed = |members: &[&str]| {
            let members = Arc::new(members.iter().map(|name| Arc::from(*name)).collect());
            let replica = ReplicaStatus { members, ..ReplicaStatus::default() };
            joiner.observe(&replica, Survey::default(), |_| SeedState::Down);
            joiner.names().cloned().collect::<Vec<_>>().join(" ")
        };

        assert_eq!(dialed(&["me"]), "invited peer seed");
        assert_eq!(dialed(&["me", "seed"]), "invited seed");
        assert_eq!(dialed(&["me", "seed", "invited"]), "invited seed");
        assert_eq!(dialed(&["me"]), "seed");
    }

    #[test]
    fn seeds_beyond_the_limit_are_reported() {
        let log = Log::capture();
        let seed = |at| Target { name: format!("n{at}").into(), host: None };
        let nodes = (0..=SEEDS_MAX).map(seed).collect();
        let mut joiner = Joiner::new(SeedList { nodes, ..SeedList::default() }, "me", 1);
        joiner.add(seed(0), Origin::Command);
        joiner.add(seed(999), Origin::Command);

        assert_eq!(joiner.names().count(), SEEDS_MAX);
        assert_eq!(["ignoring the seed", "seed n256:", "seed n999:"].map(|text| log.count(text)), [2, 1, 1]);

        let hosts = (0..258).map(|at| format!("host{at}:7117").into()).collect();
        assert_eq!(Discovery::new(hosts, Vec::new()).hosts().count(), 256);
        assert_eq!(["seed host255:", "seed host256:", "seed host257:"].map(|text| log.count(text)), [0, 1, 1]);
    }
}
