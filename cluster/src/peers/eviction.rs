//! The vote that evicts unreachable members, if eviction is enabled.
//!
//! A node cannot tell a crash from a partition. If both sides of a partition evicted each other, neither would dial the
//! other after it heals. Therefore:
//!
//! - A node evicts only while it reaches more members, including itself, than it suspects of being partitioned away. A
//!   member that shut down cleanly is not suspected, nor is one that stayed unreachable for [`PARTITION_TIMEOUT`] while
//!   this node had that majority.
//! - Every connected member has to agree. A member withholds its vote if it has reached the candidate recently, if it
//!   has no majority itself, or if it does not understand the proposal.
//! - Only time during which this process was running counts. Peers tell a new process how long members have been down.
//!
//! The core readmits an evicted member that is still running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::PeerManager;
use crate::protocol::ControlMessage;
use crate::replica::Command;
use crate::status::Names;
use crate::transport::Transport;

/// All connections across a partition have timed out after this time.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(30);
/// A longer gap between ticks means that the process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(5);
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(5);
/// Members propose in name order, this far apart, so that usually only the first has to.
const TURN_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of members in one proposal.
const PROPOSAL_NAMES_MAX: usize = 64;
/// Maximum number of members whose downtime is exchanged with peers.
const REPORTED_MAX: usize = 1_024;

/// A member without a connection.
#[derive(Clone, Copy, Debug)]
struct Unreachable {
    time: Duration,
    /// This process has been connected to the member.
    was_connected: bool,
    /// The member may be on the other side of a partition.
    is_suspected: bool,
    /// The member announced its shutdown to this process, or to a peer before this process reached the member.
    has_departed: bool,
}

/// What peers have reported about a member.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    time: Duration,
    has_departed: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Eviction {
    evict_after: Option<Duration>,
    /// The members that this process started with, from its disk.
    initial_members: Option<Names>,
    connected: BTreeSet<Arc<str>>,
    unreachable: BTreeMap<Arc<str>, Unreachable>,
    /// The reports about members that this process may not know yet.
    reports: BTreeMap<Arc<str>, Report>,
    reported_at: Instant,
    ticked_at: Instant,
    ticked_wall_us: u64,
    proposed_at: Option<Instant>,
    /// The candidates of the current proposal, each with the members that agree.
    votes: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl Eviction {
    pub(super) fn new(evict_after: Option<Duration>, wall_us: u64) -> Self {
        Self {
            evict_after,
            initial_members: None,
            connected: BTreeSet::new(),
            unreachable: BTreeMap::new(),
            reports: BTreeMap::new(),
            reported_at: Instant::now(),
            ticked_at: Instant::now(),
            ticked_wall_us: wall_us,
            proposed_at: None,
            votes: BTreeMap::new(),
        }
    }

    /// Takes a new membership. A newly admitted member may crash before the next tick, so its connection is recorded
    /// now.
    pub(super) fn note_members(&mut self, members: &Names, is_connected: impl Fn(&str) -> bool) {
        for name in members.iter().filter(|name| is_connected(name)) {
            self.on_connected(name);
        }
        if self.initial_members.is_none() && !members.is_empty() {
            self.initial_members = Some(Arc::clone(members));
        }
    }

    /// Recorded immediately, because the connection may close before the next tick.
    pub(super) fn on_connected(&mut self, name: &Arc<str>) {
        self.connected.insert(Arc::clone(name));
        self.unreachable.remove(name);
    }

    /// Also recorded for a node that was no member at the last tick, because it may have been admitted since.
    pub(super) fn on_clean_shutdown(&mut self, name: &Arc<str>) {
        self.connected.remove(name);
        let member = Unreachable { time: Duration::ZERO, was_connected: true, is_suspected: false, has_departed: true };
        self.unreachable.insert(Arc::clone(name), member);
    }

    /// The members that have shut down cleanly.
    pub(super) fn departed(&self) -> impl Iterator<Item = &Arc<str>> {
        self.unreachable.iter().filter(|(_, member)| member.has_departed).map(|(name, _)| name)
    }

    pub(super) fn unreachable_seconds(&self) -> BTreeMap<Arc<str>, u64> {
        let seconds = |(name, member): (&Arc<str>, &Unreachable)| (Arc::clone(name), member.time.as_secs());
        self.unreachable.iter().take(REPORTED_MAX).map(seconds).collect()
    }

    /// A node's downtime, as observed here or reported by a peer.
    pub(super) fn unreachable_for(&self, name: &str) -> Duration {
        let observed = self.unreachable.get(name).map(|member| member.time);
        observed.or_else(|| self.reports.get(name).map(|report| report.time)).unwrap_or_default()
    }

    /// Takes a peer's downtimes in seconds, and its departed members. Both only count for members that this process has
    /// never reached.
    pub(super) fn on_reported(&mut self, downtimes: BTreeMap<Arc<str>, u64>, departed: &BTreeSet<Arc<str>>) {
        self.reported_at = Instant::now();
        for (name, seconds) in downtimes.into_iter().take(REPORTED_MAX) {
            let time = Duration::from_secs(seconds);
            let has_departed = departed.contains(&name);
            match self.unreachable.get_mut(&name) {
                Some(member) if member.was_connected => {}
                Some(member) => {
                    member.time = member.time.max(time);
                    if has_departed {
                        member.has_departed = true;
                        member.is_suspected = false;
                    }
                }
                None if self.reports.len() < REPORTED_MAX => {
                    let report = self.reports.entry(name).or_default();
                    report.time = report.time.max(time);
                    report.has_departed |= has_departed;
                }
                None => {}
            }
        }
    }

    /// Updates the downtimes from the other members and whether each is connected. The wall clock is needed because the
    /// monotonic clock may stop while the machine is suspended.
    fn tick<'a>(&mut self, others: impl Iterator<Item = (&'a Arc<str>, bool)>, wall_us: u64) {
        let now = Instant::now();
        let passed = now.duration_since(self.ticked_at);
        let wall_passed = Duration::from_micros(wall_us.saturating_sub(self.ticked_wall_us));
        let was_suspended = passed.max(wall_passed) >= SUSPEND_THRESHOLD;
        self.ticked_at = now;
        self.ticked_wall_us = wall_us;

        // Both tables are built again, which drops the former members.
        let connected = std::mem::take(&mut self.connected);
        let unreachable = std::mem::take(&mut self.unreachable);
        for (name, is_connected) in others {
            if is_connected {
                self.connected.insert(Arc::clone(name));
                continue;
            }

            let Report { time, has_departed } = self.reports.remove(name).unwrap_or_default();
            let mut member = match unreachable.get(name) {
                Some(member) => Unreachable { time: member.time.saturating_add(passed), ..*member },
                None if connected.contains(name) => {
                    Unreachable { time: Duration::ZERO, was_connected: true, is_suspected: true, has_departed: false }
                }
                None => {
                    let is_initial = self.initial_members.as_ref().is_some_and(|initial| initial.contains(name));
                    Unreachable { time, was_connected: false, is_suspected: is_initial && !has_departed, has_departed }
                }
            };
            if was_suspended {
                member.time = Duration::ZERO;
            }
            self.unreachable.insert(Arc::clone(name), member);
        }

        if self.reported_at.elapsed() >= PARTITION_TIMEOUT {
            self.reports.clear();
        }
        if self.has_majority() {
            for member in self.unreachable.values_mut().filter(|member| member.time >= PARTITION_TIMEOUT) {
                member.is_suspected = false;
            }
        }
    }

    fn suspects(&self) -> impl Iterator<Item = &Unreachable> {
        self.unreachable.values().filter(|member| member.is_suspected)
    }

    /// Whether the reachable members, including this node, are more than `count`.
    fn outnumbers(&self, count: usize) -> bool {
        1 + self.connected.len() > count
    }

    fn has_majority(&self) -> bool {
        self.outnumbers(self.suspects().count())
    }

    /// The members to propose for eviction, if a proposal is due.
    fn propose(&mut self, me: &str) -> Option<(Vec<Arc<str>>, Duration)> {
        let after = self.evict_after?;
        if !self.has_majority() || self.proposed_at.is_some_and(|at| at.elapsed() < PROPOSAL_INTERVAL) {
            return None;
        }

        let turn = self.connected.iter().take_while(|name| ***name < *me).count() as u32;
        let threshold = after.saturating_add(turn * TURN_DELAY);
        let due = self.unreachable.iter().filter(|(_, member)| member.time >= threshold);
        let due: Vec<_> = due.map(|(name, _)| Arc::clone(name)).take(PROPOSAL_NAMES_MAX).collect();

        self.votes = due.iter().map(|name| (Arc::clone(name), BTreeSet::new())).collect();
        self.proposed_at = Some(Instant::now());
        if due.is_empty() { None } else { Some((due, after)) }
    }

    /// Whether this node has not reached a member for `after`, and can rule out that it is the minority of a partition.
    fn agrees(&self, name: &str, after: Duration) -> bool {
        let was_reached_recently = self.connected.contains(name)
            || self.unreachable.get(name).is_some_and(|member| member.was_connected && member.time < after);
        !was_reached_recently && self.outnumbers(self.suspects().filter(|member| member.was_connected).count())
    }

    pub(super) fn on_vote(&mut self, voter: &Arc<str>, names: &[Arc<str>]) {
        for name in names {
            if let Some(votes) = self.votes.get_mut(name) {
                votes.insert(Arc::clone(voter));
            }
        }
    }

    /// Removes and returns the candidates that all connected members agree to evict.
    fn take_decided(&mut self) -> Vec<Arc<str>> {
        // A node that has lost its majority since the proposal would otherwise need fewer votes.
        if !self.has_majority() {
            self.votes.clear();
        }

        let Self { connected, unreachable, votes, .. } = self;
        votes.retain(|name, _| unreachable.contains_key(name));
        votes.extract_if(.., |_, votes| connected.is_subset(votes)).map(|(name, _)| name).collect()
    }
}

impl<T: Transport> PeerManager<T> {
    pub(super) fn evict_unreachable(&mut self) {
        let others = self.members.iter().filter(|name| **name != self.name);
        self.eviction.tick(others.map(|name| (name, self.connections.contains_key(name))), self.clock.wall_us());
        self.publish_departed();
        if self.wiring.status.replica().is_retired || self.wiring.status.joining().is_some() {
            return;
        }

        if let Some((names, after)) = self.eviction.propose(&self.name) {
            self.send_to_all(&ControlMessage::ProposeEviction { names, seconds: after.as_secs() });
        }

        for peer in self.eviction.take_decided() {
            let seconds = self.eviction.evict_after.unwrap_or_default().as_secs();
            tracing::warn!("evicting {peer}, which no member has reached for {seconds} s; it rejoins if it comes back");
            let _ = self.wiring.commands.try_send(Command::Evict { peer });
        }
    }

    /// Publishes the members that have shut down cleanly and await eviction.
    fn publish_departed(&self) {
        let is_enabled = self.eviction.evict_after.is_some();
        let departed: Names =
            if is_enabled { Arc::new(self.eviction.departed().cloned().collect()) } else { Names::default() };
        self.wiring.publisher.send_if_modified(|status| {
            let has_changed = status.departed != departed;
            status.departed = departed;
            has_changed
        });
    }

    pub(super) fn vote_on_eviction(&self, proposer: &str, names: Vec<Arc<str>>, seconds: u64) {
        let after = Duration::from_secs(seconds);
        let agrees = |name: &Arc<str>| !self.connections.contains_key(name) && self.eviction.agrees(name, after);
        let names = names.into_iter().take(PROPOSAL_NAMES_MAX).filter(agrees).collect();
        self.send(proposer, &ControlMessage::AgreeToEviction { names });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const AFTER: Duration = Duration::from_mins(10);
    const SECOND: Duration = Duration::from_secs(1);

    /// A node, the members that it knows, and its side of the partition; `None` if it has exited.
    struct Node {
        name: Arc<str>,
        eviction: Eviction,
        members: BTreeSet<Arc<str>>,
        side: Option<usize>,
    }

    fn nodes(count: usize) -> Vec<Node> {
        let members: BTreeSet<Arc<str>> = (0..count).map(|at| format!("n{at}").into()).collect();
        let node = |name: &Arc<str>| {
            let mut eviction = Eviction::new(Some(AFTER), 0);
            eviction.note_members(&Arc::new([Arc::clone(name)].into()), |_| false);
            Node { name: Arc::clone(name), eviction, members: members.clone(), side: Some(0) }
        };
        members.iter().map(node).collect()
    }

    /// Advances by one second, as the peer manager does.
    async fn step(nodes: &mut [Node]) {
        advance(SECOND).await;
        let sides: BTreeMap<_, _> = nodes.iter().map(|node| (Arc::clone(&node.name), node.side)).collect();
        for at in 0..nodes.len() {
            let Node { name, eviction, members, side: side @ Some(_) } = &mut nodes[at] else { continue };
            let me = Arc::clone(name);
            let side = *side;
            eviction.tick(members.iter().filter(|name| **name != me).map(|name| (name, sides[name] == side)), 0);

            if let Some((names, after)) = eviction.propose(&me) {
                collect_votes(nodes, at, &names, after);
            }

            // A decision reaches the proposer's side only.
            for name in nodes[at].eviction.take_decided() {
                for node in nodes.iter_mut().filter(|node| node.side == side) {
                    node.members.remove(&name);
                }
            }
        }
    }

    /// Lets the other nodes on the proposer's side vote on evicting `names`.
    fn collect_votes(nodes: &mut [Node], proposer: usize, names: &[Arc<str>], after: Duration) {
        for at in (0..nodes.len()).filter(|at| *at != proposer) {
            let voter = &nodes[at];
            if voter.side != nodes[proposer].side {
                continue;
            }

            let agreed: Vec<_> = names.iter().filter(|name| voter.eviction.agrees(name, after)).cloned().collect();
            let name = Arc::clone(&voter.name);
            nodes[proposer].eviction.on_vote(&name, &agreed);
        }
    }

    async fn run(nodes: &mut [Node], time: Duration) {
        for _ in 0..time.as_secs() {
            step(nodes).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_majority_side_of_a_partition_evicts() {
        for count in 2..7 {
            for cut in 1..count {
                let mut nodes = nodes(count);
                run(&mut nodes, 2 * PARTITION_TIMEOUT).await;

                // Connections do not all time out at once.
                for at in 0..cut {
                    nodes[at].side = Some(1);
                    step(&mut nodes).await;
                }
                run(&mut nodes, 2 * AFTER).await;

                // A majority keeps only itself, and a minority or a half keeps all.
                let expected = |side_size: usize| if 2 * side_size > count { side_size } else { count };
                assert_eq!(nodes[0].members.len(), expected(cut), "{cut} of {count}");
                assert_eq!(nodes[count - 1].members.len(), expected(count - cut), "{cut} of {count}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_proposal_ends_when_the_node_loses_its_majority() {
        let mut nodes = nodes(3);
        run(&mut nodes, 2 * PARTITION_TIMEOUT).await;
        let eviction = &mut nodes[0].eviction;
        let [voter, candidate] = ["n1", "n2"].map(Arc::from);

        // The voter still reaches the candidate, so it never agrees.
        while eviction.propose("n0").is_none() {
            advance(SECOND).await;
            eviction.tick([(&voter, true), (&candidate, false)].into_iter(), 0);
        }

        // The voter becomes unreachable too.
        for _ in 0..10 {
            advance(SECOND).await;
            eviction.tick([(&voter, false), (&candidate, false)].into_iter(), 0);
            assert!(eviction.take_decided().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_crash_one_after_another_are_all_evicted() {
        let mut nodes = nodes(9);
        for at in 0..7 {
            run(&mut nodes, 2 * PARTITION_TIMEOUT).await;
            nodes[at].side = None;
        }
        run(&mut nodes, 2 * AFTER).await;

        assert_eq!(nodes[8].members.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_timers_carry_over_restarts() {
        let mut nodes = nodes(4);
        run(&mut nodes, SECOND).await;
        let missed: Arc<str> = "n3".into();
        nodes[3].side = None;

        let mut evicted_after = 0;
        while nodes[0].members.contains(&missed) {
            // Each minute one node restarts, and learns the downtimes from another.
            for at in 0..3 {
                run(&mut nodes, 2 * PARTITION_TIMEOUT).await;
                let reported = nodes[(at + 1) % 3].eviction.unreachable_seconds();
                nodes[at].eviction = Eviction::new(Some(AFTER), 0);
                nodes[at].eviction.on_reported(reported, &BTreeSet::new());
                evicted_after += 1;
            }
            assert!(evicted_after < 20, "eviction should take under 20 minutes, took {evicted_after}");
        }
        assert!(evicted_after >= 10, "eviction should take at least 10 minutes, took {evicted_after}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_process_restarts_its_timers() {
        for (paused_ms, suspended_ms) in [(3_600_000, 0), (0, 3_600_000)] {
            let mut nodes = nodes(3);
            run(&mut nodes, SECOND).await;
            nodes[2].side = None;
            run(&mut nodes, AFTER - 10 * SECOND).await;

            // Just before the eviction is due, an hour passes on the monotonic clock, or only on the wall clock.
            advance(Duration::from_millis(paused_ms)).await;
            let Node { eviction, members, .. } = &mut nodes[0];
            eviction.tick(members.iter().skip(1).map(|name| (name, **name == *"n1")), suspended_ms * 1_000);
            eviction.ticked_wall_us = 0;

            run(&mut nodes, AFTER - 10 * SECOND).await;
            assert_eq!(nodes[0].members.len(), 3);
            run(&mut nodes, AFTER).await;
            assert_eq!(nodes[0].members.len(), 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_shuts_down_right_after_its_admission_has_departed() {
        let mut eviction = Eviction::new(Some(AFTER), 0);
        let name = Arc::<str>::from("n2");
        eviction.on_connected(&name);
        // The node is connected, but not a member yet.
        eviction.tick([].into_iter(), 0);

        eviction.on_clean_shutdown(&name);
        eviction.tick([(&name, false)].into_iter(), 0);
        assert_eq!(eviction.departed().collect::<Vec<_>>(), [&name]);

        eviction.tick([].into_iter(), 0);
        assert_eq!(eviction.departed().count(), 0, "a non-member should not be tracked as departed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_crashes_right_after_its_admission_is_suspected() {
        let mut eviction = Eviction::new(Some(AFTER), 0);
        let [me, name] = ["n1", "n2"].map(Arc::<str>::from);
        eviction.note_members(&Arc::new([Arc::clone(&me)].into()), |_| false);
        eviction.on_connected(&name);
        // The node is connected, but not a member yet.
        eviction.tick([].into_iter(), 0);
        eviction.note_members(&Arc::new([me, Arc::clone(&name)].into()), |member| member == "n2");

        for _ in 0..2 * AFTER.as_secs() {
            advance(SECOND).await;
            eviction.tick([(&name, false)].into_iter(), 0);
            assert_eq!(eviction.propose("n1"), None, "one of two members should not propose an eviction");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn extreme_downtimes_and_timeouts_do_not_overflow() {
        let mut eviction = Eviction::new(Some(Duration::MAX), 0);
        let names = ["n1", "n3"].map(Arc::<str>::from);
        eviction.on_reported([(Arc::clone(&names[1]), u64::MAX)].into(), &BTreeSet::new());

        for _ in 0..3 {
            advance(SECOND).await;
            eviction.tick(names.iter().zip([true, false]), 0);
        }

        assert_eq!(eviction.unreachable_for("n3"), Duration::MAX);
        assert_eq!(eviction.propose("n2"), Some((vec!["n3".into()], Duration::MAX)));
    }
}
