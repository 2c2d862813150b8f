//! What every strategy works with.

use rand_xorshift::XorShiftRng;

use super::agreement::Agreement;
use super::fanout::{Draw, Sampler, below};
use super::level0::TombstoneGc;
use super::peers::{Peers, Session};
use super::rule::{Rule, Rules};
use super::session::Own;
use super::view::View;
use crate::causality::{RowId, Rows};
use crate::id::{Members, NodeIndex, Ranks, mix2};
use crate::rare::{Rare, reached};
use crate::replicated::Lane;
use crate::storage::{Limits, Part as _, Storage};
use crate::time::Instant;

/// After a peer has handed over a part of what this node lacks, no other peer is asked for the rest during this time,
/// in milliseconds.
pub(super) const SOURCE_MS: u64 = 5_000;
/// The same after a peer was asked for much, and has not answered yet.
const ASKED_MS: u64 = 1_000;
/// Rows of past epochs may become dormant after so many messages, if there are so many rows besides two for each member.
const DORMANT_EVERY: u64 = 8;
const DORMANT_FROM: usize = 16;
/// During this time after a refusal a node says that it refuses entries, in milliseconds.
const REFUSED_MS: u64 = 60_000;

/// For how many nodes there has to be room, if `nodes` are members from the start. Members can come and go only on storage whose
/// capacities can be chosen.
pub(super) fn room(nodes: usize, limits: &Limits) -> usize {
    if nodes > 0 { nodes.max(limits.nodes) } else { 0 }
}

/// Knowledge, randomness and choices that do not depend on the strategy.
#[derive(Clone)]
pub(super) struct Shared<S: Storage> {
    /// What is known about each peer, and why to write to it next.
    pub peers: Peers<S>,
    /// Who is known to hold this node's state.
    pub agreement: Agreement<S>,
    /// The rounds after which tombstones go.
    pub gc: Option<S::Keyed<TombstoneGc<S>>>,
    /// The members and their newest sessions.
    pub view: View<S>,
    /// Who is a member.
    pub ranks: Ranks<S>,
    /// This node's session and epoch.
    pub own: Own,
    /// When an entry of a peer was last refused; `None` once this node has all that some peer has.
    refused_at: Option<Instant>,
    /// The peer that hands over, in parts, what this node lacks; and until when it counts as that.
    pub(super) source: Option<(NodeIndex, Instant)>,
    pub(super) rules: Rules,
    /// How many peers a round of gossip goes to.
    pub fanout: u8,
    interval_ms: Option<u32>,
    /// Whether the interval follows the network while none is chosen. Only strategy `relay` measures the network.
    pub(super) adaptive_interval: bool,
    me: NodeIndex,
    sampler: Sampler<S>,
    rng: XorShiftRng,
}

impl<S: Storage> Shared<S> {
    /// For a cluster of `nodes`, of which nothing is known yet. This node begins `session`. [`Shared::fill`] has to
    /// follow.
    #[must_use]
    #[inline(always)]
    pub(super) fn unfilled(nodes: usize, me: NodeIndex, limits: &Limits, rng: XorShiftRng, session: u64) -> Self {
        let room = room(nodes, limits);
        Self {
            ranks: Ranks::of(nodes),
            view: View::unfilled(room),
            own: Own::new(session),
            refused_at: None,
            source: None,
            rules: Rules::default(),
            peers: Peers::unfilled(room, limits),
            agreement: Agreement::unfilled(nodes, 0),
            gc: S::Keyed::new(TombstoneGc::unfilled(nodes)),
            fanout: 2,
            interval_ms: None,
            adaptive_interval: false,
            me,
            sampler: Sampler::unfilled(room),
            rng,
        }
    }

    /// Fills the tables that are never empty. Called once the node is where it stays in memory.
    pub(super) fn fill(&mut self, members: &Members<S>, limits: &Limits) {
        let nodes = self.agreement.nodes();
        self.view.fill(members);
        self.view.learn(self.me, self.own.session());
        self.peers.fill(nodes, limits);
        self.agreement.fill(self.me);
        if let Some(gc) = self.gc.as_deref_mut() {
            gc.fill(self.me);
        }
        self.sampler.fill(nodes, self.me);
    }

    /// Members have come or gone if `changed` says so; else only more nodes are known. O(nodes).
    pub(super) fn set_members(&mut self, members: &Members<S>, changed: bool) {
        self.peers.set_members(members.known(), members.len());
        self.ranks = members.ranks().clone();
        self.sampler.set(self.ranks.iter().filter(|node| *node != self.me));
        self.view.set_members(members);
        if changed {
            self.agreement.set_members(&self.ranks, self.me);
            let view = self.view_name();
            if let Some(gc) = self.gc.as_deref_mut() {
                gc.set_members(&self.ranks, self.me, view);
            }
        }
        for node in (0..members.known() as u32).map(NodeIndex).filter(|node| !members.ranks().contains(*node)) {
            self.peers.begin_session(node);
        }
        self.source = self.source.filter(|(source, _)| members.ranks().contains(*source));
    }

    /// Changes fanout and interval.
    pub(super) fn configure(&mut self, fanout: u8, interval_ms: Option<u32>) {
        (self.fanout, self.interval_ms) = (fanout, interval_ms);
    }

    /// Notes this node's digest in short. If the digest or the view has changed, no peer is known to agree any more.
    pub(super) fn refresh(&mut self, sum: u64) {
        self.agreement.refresh(self.me, sum, self.view_name());
    }

    /// The name of the view in which members agree.
    #[must_use]
    pub(super) fn view_name(&self) -> u64 {
        if self.rules.keeps(Rule::Views) { self.view.name() } else { 1 }
    }

    /// Whether a rule is in force.
    #[must_use]
    pub(super) fn keeps(&self, rule: Rule) -> bool {
        self.rules.keeps(rule)
    }

    /// Notes a session of a peer that a message named. True if it is newer than the one known.
    pub(super) fn learn_session(&mut self, peer: NodeIndex, session: u64) -> bool {
        let newer = peer != self.me && self.ranks.contains(peer) && self.view.learn(peer, session);
        if newer {
            self.peers.begin_session(peer);
        }
        newer
    }

    /// Notes that a message came from a session of a peer.
    pub(super) fn meet(&mut self, peer: NodeIndex, session: u64, now: Instant) -> Session {
        if self.view.session(peer).is_some_and(|known| session < known) {
            return Session::Old;
        }
        let met = if self.learn_session(peer, session) { Session::New } else { Session::Present };
        self.peers.hear(peer, now);
        met
    }

    /// The epoch in which a peer makes its dots. Without a disk it is equal to the session.
    #[must_use]
    pub(super) fn epoch(&self, peer: NodeIndex) -> Option<u64> {
        self.view.session(peer)
    }

    /// Whether a peer is not known to have this node's view.
    #[must_use]
    pub(super) fn lacks_view(&self, peer: NodeIndex) -> bool {
        self.peers.lacks_view(peer, self.view_name())
    }

    /// A peer has handed over a part of what this node lacks. The first peer that does so is the source: this node asks
    /// it for the rest, and no other peer takes its place meanwhile. True if `from` is the source.
    pub(super) fn handed_over(&mut self, from: NodeIndex, now: Instant) -> bool {
        let goes_on = self.source(now).is_none_or(|source| source == from);
        if goes_on {
            reached(Rare::SourceReplaced, self.source.is_some_and(|(source, _)| source != from));
            self.source = Some((from, now.plus_ms(SOURCE_MS)));
        }
        goes_on
    }

    /// A peer is asked for much that this node lacks. If no other one is the source, it is for a moment.
    pub(super) fn asks_for_much(&mut self, from: NodeIndex, now: Instant) {
        if self.source(now).is_none() {
            self.source = Some((from, now.plus_ms(ASKED_MS)));
        }
    }

    /// The peer that hands over, in parts, what this node lacks.
    pub(super) fn source(&self, now: Instant) -> Option<NodeIndex> {
        self.source.filter(|(_, until)| now < *until).map(|(source, _)| source)
    }

    /// A message was learned from: `refused` says whether an entry of it was refused, `complete` whether both states
    /// are equal now.
    pub(super) fn note_refusals(&mut self, refused: bool, complete: bool, now: Instant) {
        if refused {
            self.refused_at = Some(now);
        } else if complete {
            self.refused_at = None;
        }
    }

    /// Whether this node refused an entry lately. Peers offer an entry again more often than once a minute, so a node
    /// that still refuses is seen to.
    #[must_use]
    pub(super) fn refuses(&self, now: Instant) -> bool {
        self.refused_at.is_some_and(|at| now.ms_since(at) < REFUSED_MS)
    }

    /// 64 bits that stand for this node's digest and view, as [`Shared::refresh`] last saw them.
    #[must_use]
    pub(super) fn key(&self) -> u64 {
        mix2(self.agreement.sum(), self.agreement.view())
    }

    /// Whether all members are known to hold this node's state.
    #[must_use]
    pub(super) fn is_settled(&self) -> bool {
        self.agreement.is_complete()
    }

    /// Whether each peer has listed the row of this node's present epoch. O(peers).
    #[must_use]
    pub(super) fn everybody_lists_own(&self) -> bool {
        self.peers_by_rank().all(|peer| self.peers.own_acked(peer) > 0)
    }

    /// All members but this node.
    pub(super) fn peers_by_rank(&self) -> impl Iterator<Item = NodeIndex> {
        self.ranks.iter().filter(|node| *node != self.me)
    }

    /// Whether the cluster has other members.
    #[must_use]
    pub(super) fn has_peers(&self) -> bool {
        self.agreement.nodes() > 1
    }

    /// Draws the next random peer.
    pub(super) fn draw(&mut self, drawn: &mut Draw) -> Option<NodeIndex> {
        self.sampler.draw(drawn, self.ranks.len().saturating_sub(1), &mut self.rng)
    }

    /// Milliseconds between two rounds, if the configuration has a value.
    #[must_use]
    pub(super) fn chosen_interval(&self) -> Option<u32> {
        self.interval_ms
    }

    /// This node.
    #[must_use]
    pub(super) fn me(&self) -> NodeIndex {
        self.me
    }

    /// Milliseconds between two rounds of a lane.
    #[must_use]
    pub(super) fn interval(&self, lane: Lane) -> u64 {
        u64::from(self.interval_ms.unwrap_or(lane.default_interval_ms()))
    }

    /// `ms`, more or less by up to a quarter.
    pub(super) fn jittered(&mut self, ms: u64) -> u64 {
        let spread = u32::try_from(ms / 2).unwrap_or(u32::MAX - 1);
        (ms - ms / 4 + u64::from(below(&mut self.rng, spread + 1))).max(1)
    }

    /// True once in `count` times, by chance.
    pub(super) fn once_in(&mut self, count: u32) -> bool {
        below(&mut self.rng, count) == 0
    }

    /// Whether a peer is not known to hold everything this node holds.
    #[must_use]
    pub(super) fn lacks(&self, peer: NodeIndex, rows: &Rows<S>) -> bool {
        let vector = self.peers.vector(peer).unwrap_or(&[]);
        let known = |row: RowId| vector.get(row.at()).copied().unwrap_or(0);
        let all = self.peers.lacks_dormant(peer);
        !self.agreement.contains(peer) && rows.awake(all).any(|(id, row)| row.highest() > known(id))
    }

    /// Now and then makes rows of past epochs dormant, if there are many. `version` is that of the rows. O(peers · rows), and O(1) in between.
    pub(super) fn make_dormant(&mut self, rows: &mut Rows<S>, version: u64) {
        if S::MEMBERS_CHANGE && version.is_multiple_of(DORMANT_EVERY) && self.has_many_past(rows) {
            let Self { peers, agreement, ranks, me, .. } = self;
            let others = || ranks.iter().filter(|peer| peer != me);
            // A new member is given the dormant rows before there are more of them.
            if peers.hold_dormant(rows, |peer| agreement.contains(peer), others()) {
                peers.make_dormant(rows, |peer| agreement.contains(peer), ranks, others());
            }
        }
    }

    /// All members agree. If there are many rows of past epochs, they become dormant, and need not be listed to anybody.
    pub(super) fn make_all_dormant(&mut self, rows: &mut Rows<S>) {
        if !S::MEMBERS_CHANGE {
            return;
        }
        let has_many_past = self.has_many_past(rows);
        let Self { peers, ranks, me, view, .. } = self;
        let others = || ranks.iter().filter(|peer| peer != me);
        if has_many_past {
            let version = rows.seal();
            peers.make_dormant(rows, |_| true, ranks, others());
            for peer in others() {
                let (_, _, past_from) = peers.listed(peer);
                peers.set_listed(peer, Some(version), past_from);
            }
        }
        if rows.dormant() > 0 {
            peers.hold_dormant(rows, |_| true, others());
        }
        if view.has_changed_members() {
            // Each of them lives, also if only another member has heard it. One that seems lost would be told first that it is a member.
            others().for_each(|peer| peers.lives(peer));
        }
    }

    fn has_many_past(&self, rows: &Rows<S>) -> bool {
        rows.len() - rows.dormant() > 2 * self.ranks.len() + DORMANT_FROM
    }

    /// How many of this node's own changes every member is known to hold; `own` have been made so far. O(peers).
    #[must_use]
    pub(super) fn everybody_has(&self, own: u64) -> u64 {
        let acked = |peer| {
            if self.agreement.contains(peer) { own } else { self.peers.own_acked(peer) }
        };
        self.peers_by_rank().map(acked).min().unwrap_or(own)
    }
}

#[cfg(test)]
mod tests;
