//! Membership changes: joining, leaving, removal and eviction, whether requested locally or learned from membership
//! entries.

use super::Engine;
use crate::causality::{Causality, Entry, RowId};
use crate::gossip::Rule;
use crate::id::{Id, NodeIndex};
use crate::journal::Journal;
use crate::replicated::{
    Bound, Membership, Product, Status, WriteError, archive_node, evicted_incarnation, eviction_number,
};
use crate::storage::{Buf, Scratch as _, Storage};
use crate::time::{Instant, Now};
use crate::wire::Item;
use crate::wire::gossip::{Lists, ReadChunks as _, Received};

/// The state of this node's departure from the cluster.
#[derive(Clone)]
pub(super) struct Departure<S: Storage> {
    step: Step,
    /// For each row, the highest dot that this node stored when the handover began.
    frontiers: S::Changing<u64>,
}

impl<S: Storage> Default for Departure<S> {
    fn default() -> Self {
        Self { step: Step::Staying, frontiers: S::Changing::with_limit(0) }
    }
}

impl<S: Storage> Departure<S> {
    /// Excludes a dropped row from the handover.
    pub(super) fn clear_row(&mut self, row: RowId) {
        if let Some(frontier) = self.frontiers.get_mut(row.at()) {
            *frontier = 0;
        }
    }
}

/// The phases of leaving the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The node is not leaving.
    Staying,
    /// Since the given time, the node has rejected changes and waited for remaining members to store everything it had
    /// when it began to leave.
    HandingOver(Instant),
    /// The node has announced its departure in the change with this sequence number, and waits for a remaining member
    /// to store that change. No peer relies on the node any more, because its messages also carry the announcement.
    Announced(u64),
    /// A member has confirmed this node's departure.
    Confirmed,
}

impl<S: Product> Engine<S> {
    /// Adds or removes a member.
    ///
    /// # Errors
    /// A table or the disk is full.
    pub(crate) fn change_member(
        &mut self,
        id: &str,
        joins: bool,
        incarnation: u64,
        now: Instant,
    ) -> Result<(), WriteError> {
        self.set_member(id, joins, incarnation, now)?;
        self.sync_membership(now);
        self.advance_departure(now);
        Ok(())
    }

    /// Evicts an unreachable member. If the member is still running, it rejoins automatically: see
    /// [`Engine::members_changed`].
    ///
    /// # Errors
    /// A table or the disk is full.
    pub(crate) fn evict_member(&mut self, id: &str, now: Instant) -> Result<(), WriteError> {
        // Take staged changes into account.
        let staged = self.replica.staged_member(id);
        let Some(node) = self.peer(id).filter(|_| Status::of(staged) != Some(Status::Out)) else { return Ok(()) };
        self.write_missing_entries(now)?;
        let incarnation = self.gossip.incarnation_of(node).unwrap_or(0);
        let before = self.replica.store.members.number(node).max(staged).max(Status::In.number(incarnation));
        self.write_member_number(node, eviction_number(before), now)?;
        self.sync_membership(now);
        self.advance_departure(now);
        Ok(())
    }

    /// Whether there is another member that is not leaving.
    pub(crate) fn has_remaining_peer(&self) -> bool {
        let stays = |node| self.replica.store.members.status(node) != Some(Status::Leaving);
        self.replica.causality.members.ranks().iter().any(|node| node != self.me() && stays(node))
    }

    /// Starts leaving the cluster. From now on this node rejects changes.
    ///
    /// # Errors
    /// The announcement cannot be stored because a table or the disk is full.
    pub(crate) fn leave(&mut self, now: Instant) -> Result<(), WriteError> {
        if self.departure.step == Step::Staying {
            self.departure.step = Step::HandingOver(now);
            self.write_own_status(Status::Leaving, now).inspect_err(|_| self.departure.step = Step::Staying)?;
            self.departure.frontiers.clear();
            self.replica.retire(true);
            self.advance_departure(now);
        }
        Ok(())
    }

    /// See [`Member::is_handed_over`](crate::Member::is_handed_over).
    pub(crate) fn is_handed_over(&mut self, now: Now, since: Instant) -> bool {
        if self.gossip.is_restarting() && self.replica.own_seq() > 0 {
            return false;
        }
        if !S::MEMBERS_CHANGE || self.replica.staged() > 0 {
            return !S::MEMBERS_CHANGE;
        }
        // Changes made since the handover began, such as admitting a member, must be handed over too.
        let noted = self.replica.own_row().and_then(|row| self.departure.frontiers.get(row.at())).copied();
        let has_changed = !self.is_leaving() && self.replica.own_seq() > noted.unwrap_or(0);
        if self.departure.frontiers.is_empty() || has_changed {
            self.record_handover_frontiers();
        }
        !self.gossip.has_peers() || self.has_enough_holders(since, true, now.at)
    }

    /// Whether enough peers have this node's entries and deletions. Queries them until they do.
    fn has_enough_holders(&mut self, since: Instant, counts_leaving: bool, now: Instant) -> bool {
        let (has_deletions, incarnation) = (self.must_hand_over_deletions(), self.gossip.incarnation());
        let mut level1 = self.level1.as_deref_mut().filter(|_| has_deletions);
        self.gossip.is_handed_over(
            (self.replica.sum().short(), now),
            since,
            &self.replica.causality.rows,
            &self.departure.frontiers,
            |peer| counts_leaving || self.replica.store.members.status(peer) != Some(Status::Leaving),
            |peer| level1.as_mut().is_none_or(|state| state.hand_over_deletions(*peer, incarnation, now)),
        )
    }

    /// Records the frontiers to hand over. Entries received later need no handover, because their senders store them.
    fn record_handover_frontiers(&mut self) {
        // A peer that had the same state earlier may be missing changes that were still staged then.
        self.gossip.begin_hand_over();
        if let Some(state) = self.level1.as_deref_mut() {
            state.restart_handover();
        }
        let rows = &self.replica.causality.rows;
        self.departure.frontiers = S::Changing::with_limit(rows.len());
        for (_, row) in rows.iter() {
            // The table was sized for all rows.
            let _ = self.departure.frontiers.push(row.highest());
        }
    }

    #[inline]
    pub(super) fn is_leaving(&self) -> bool {
        self.departure.step != Step::Staying
    }

    /// Whether a leave is waiting for the remaining members alone. A node with a disk may be waiting for free space.
    pub(super) fn awaits_holders(&self) -> bool {
        let is_leaving = |node| self.replica.store.members.status(node) == Some(Status::Leaving);
        matches!(self.departure.step, Step::HandingOver(_))
            && self.journal.is_none()
            && is_leaving(self.me())
            && self.gossip.has_peer(|peer| !is_leaving(peer))
    }

    /// If this node is leaving, advances to the next phase when possible. O(nodes · rows).
    #[inline]
    pub(super) fn advance_departure(&mut self, now: Instant) {
        if S::MEMBERS_CHANGE && self.departure.step != Step::Staying {
            self.step_departure(now);
        }
    }

    #[cold]
    fn step_departure(&mut self, now: Instant) {
        if self.replica.staged() > 0 {
            return;
        }
        if self.departure.frontiers.is_empty() && matches!(self.departure.step, Step::HandingOver(_)) {
            self.record_handover_frontiers();
        }
        let sum = self.replica.sum().short();
        let own = self.replica.store.members.status(self.me());
        let members = &self.replica.store.members;
        let stays = |peer| members.status(peer) != Some(Status::Leaving);
        match self.departure.step {
            Step::Staying => {}
            Step::HandingOver(_) if own != Some(Status::Leaving) => {
                // The node was asked to stay, was removed, or could not write the entry because its disk was full.
                self.departure.step = Step::Staying;
                self.replica.retire(false);
                self.members_changed(now);
            }
            Step::HandingOver(since) => {
                if self.gossip.keeps(Rule::HandOver) && !self.has_enough_holders(since, false, now) {
                    return;
                }
                self.replica.retire(false);
                // If the entry cannot be stored, the next call retries.
                if self.write_own_status(Status::Out, now).is_ok() {
                    self.departure.step = Step::Announced(self.replica.last_seq());
                }
                self.replica.retire(true);
                self.sync_membership(now);
            }
            // The entry was rolled back because the disk was full, or a member was asked to keep this node.
            Step::Announced(_) if own != Some(Status::Out) => self.departure.step = Step::HandingOver(now),
            Step::Confirmed => {
                self.departure.step = Step::Staying;
                self.members_changed(now);
            }
            Step::Announced(seq) => {
                // All data was handed over before the announcement. If no known member responds, no confirmation will
                // come, so stop waiting.
                if self.gossip.holders(sum, seq).any(stays) || self.gossip.is_isolated(now) {
                    self.departure.step = Step::Staying;
                    self.members_changed(now);
                }
            }
        }
    }

    fn write_own_status(&mut self, status: Status, now: Instant) -> Result<(), WriteError> {
        self.write_missing_entries(now)?;
        let me = self.me();
        let before = self.replica.store.members.number(me).max(status.number(self.gossip.incarnation()) - 1);
        self.write_member_number(me, status.after(before), now)
    }

    /// Writes the membership entry that adds or removes a node, unless the node already has that status.
    fn set_member(&mut self, id: &str, joins: bool, incarnation: u64, now: Instant) -> Result<(), WriteError> {
        let members = &self.replica.causality.members;
        let node = members.find(id);
        // The new number must also exceed that of any staged change.
        let staged = self.replica.staged_member(id);
        let status = node.and_then(|node| self.replica.store.members.status(node));
        // Adding a node that is leaving cancels its departure.
        let has_status = |status: Status| if joins { status == Status::In } else { !status.is_in() };
        // A node without an entry is always removed explicitly: it may be in another member's initial list even if this
        // node has never heard of it.
        if staged == 0 && status.map_or(joins && node.is_some_and(|node| members.ranks().contains(node)), has_status) {
            // A repeated join may mean that the node was restarted with only itself in its member list.
            if let Some(node) = node.filter(|node| joins && *node != self.me()) {
                if status.is_none() {
                    // The node learns of its membership from its entry, and initial members have none yet.
                    self.write_missing_entries(now)?;
                }
                self.gossip.notify_member(node);
            }
            return Ok(());
        }
        if joins && self.is_cluster_full(node) {
            return Err(WriteError::Full(Bound::Nodes(self.limits.nodes)));
        }
        self.write_missing_entries(now)?;
        let status = if joins { Status::In } else { Status::Out };
        let before = node.map_or(0, |node| self.replica.store.members.number(node)).max(staged);
        let incarnation = if self.is_impossible(incarnation) { 0 } else { incarnation };
        let incarnation = node.and_then(|node| self.gossip.incarnation_of(node)).unwrap_or(0).max(incarnation);
        let number = status.after(before.max(status.number(incarnation) - 1));
        // Cancelling its own departure is the only change that a leaving node may make. After the announcement, the
        // peers would ignore that change, and all later ones.
        let stays = node == Some(self.me()) && matches!(self.departure.step, Step::HandingOver(_));
        if stays {
            self.replica.retire(false);
        }
        let written = self.write_member_entry(id, number, now);
        if stays {
            self.replica.retire(true);
        }
        written
    }

    /// Whether [`Limits::nodes`](crate::storage::Limits::nodes) forbids one more member, although the tables have
    /// space for its name. At level 1 only members count. At level 0 all names do, as they must at the other nodes.
    fn is_cluster_full(&self, node: Option<NodeIndex>) -> bool {
        let members = &self.replica.causality.members;
        let (is_new, used) = if self.is_level_1() {
            (node.is_none_or(|node| !members.ranks().contains(node)), members.len())
        } else {
            (node.is_none(), members.known())
        };
        self.supports_level_1() && is_new && used >= self.limits.nodes
    }

    /// Once the membership has changed, writes entries for the initial members that have none. Nodes may have started
    /// with different lists, and this makes their views converge. O(1) if the membership has never changed, otherwise
    /// O(nodes).
    pub(super) fn publish_initial_members(&mut self, now: Instant) {
        if S::MEMBERS_CHANGE
            && self.replica.store.members.has_entries()
            && self.replica.staged() == 0
            && !self.replica.is_retired()
        {
            // If an entry cannot be stored, the next call retries.
            let _ = self.write_missing_entries(now);
            self.sync_membership(now);
        }
    }

    /// Called when a peer sends changes from an unknown node although no membership entries exist, which means that the
    /// two nodes started with different lists. Publishes this node's list, so that the peer adds the missing members.
    #[cold]
    pub(super) fn compare_lists(&mut self, now: Instant) {
        if self.replica.staged() == 0 && !self.replica.is_retired() {
            // If an entry cannot be stored, the next message triggers a retry.
            let _ = self.write_missing_entries(now);
        }
    }

    /// Writes an entry for each member that has none, so that joining nodes learn the full membership.
    fn write_missing_entries(&mut self, now: Instant) -> Result<(), WriteError> {
        for rank in 0..self.replica.causality.members.len() as u32 {
            let Some(node) = self.replica.causality.members.ranks().node(rank) else { continue };
            if self.replica.store.members.number(node) == 0 {
                self.write_member_number(node, Status::In.number(0), now)?;
            }
        }
        Ok(())
    }

    fn write_member_number(&mut self, node: NodeIndex, number: u64, now: Instant) -> Result<(), WriteError> {
        let mut id = Id::new();
        // A node's id always fits.
        let _ = id.push_str(self.replica.causality.members.id(node));
        self.write_member_entry(&id, number, now)
    }

    /// Writes a membership entry that assigns `number` to the node `id`.
    fn write_member_entry(&mut self, id: &str, number: u64, now: Instant) -> Result<(), WriteError> {
        if let Some(accepted) = self.replica.apply(&Membership::<S>::entry_of(id, number))? {
            self.on_accepted(accepted, None, now);
        }
        Ok(())
    }

    /// Updates gossip if membership entries have changed. O(nodes · log rows).
    #[inline]
    pub(crate) fn sync_membership(&mut self, now: Instant) {
        if !S::MEMBERS_CHANGE {
            return;
        }
        if self.replica.store.members.take_changed() {
            self.members_changed(now);
        } else if self.replica.causality.members.known() > self.gossip.known_nodes() {
            // A row has introduced a previously unknown node.
            self.update_gossip_view(now);
        }
    }

    /// Restores the membership after recovery. A node that started alone, and whose log has no membership entry for it
    /// yet, treats all known nodes as members and learns the rest from them. The nodes in `asked` are members too,
    /// unless the log records that they left.
    #[cold]
    pub(crate) fn restore_membership(&mut self, asked: &[u32], now: Instant) {
        if !S::MEMBERS_CHANGE {
            return;
        }
        let me = self.me();
        let archive = archive_node(&self.replica.causality);
        let members = &mut self.replica.causality.members;
        if members.listed() == 1 && members.known() > 1 && self.replica.store.members.number(me) == 0 {
            let nodes = (0..members.known() as u32).map(NodeIndex);
            nodes.filter(|node| Some(*node) != archive).for_each(|node| members.set_member(node, true));
            self.update_gossip_view(now);
        } else if !asked.is_empty() {
            let entries = &self.replica.store.members;
            let unknown = |node: &NodeIndex| entries.status(*node).is_none();
            asked.iter().map(|node| NodeIndex(*node)).filter(unknown).for_each(|node| members.set_member(node, true));
            self.update_gossip_view(now);
            // The membership has changed, and other nodes may have started with yet another list. If the entries cannot
            // be stored, the next change triggers a retry.
            let _ = self.write_missing_entries(now);
        }
        self.sync_membership(now);
    }

    /// Called when a batch is durable. Once all membership entries are on disk, peers may rely on this node again.
    pub(super) fn members_saved(&mut self, now: Instant) {
        let is_saved = self.journal.as_deref().is_some_and(Journal::is_saved);
        if S::MEMBERS_CHANGE && self.replica.store.members.is_unsaved() && is_saved {
            self.replica.store.members.saved();
            self.gossip.resume_gossip(now);
        }
    }

    /// Passes a new view to gossip. Agreement from the previous view no longer counts.
    fn update_gossip_view(&mut self, now: Instant) {
        self.gossip.set_members(&mut self.replica.causality, now);
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.expedite(now);
        }
        self.note_settled();
    }

    #[cold]
    pub(super) fn members_changed(&mut self, now: Instant) {
        let me = self.me();
        let mut is_in = true;
        for node in (0..self.replica.causality.members.known() as u32).map(NodeIndex) {
            let number = self.replica.store.members.number(node);
            let incarnation =
                if node == me { Some(self.gossip.incarnation()) } else { self.gossip.incarnation_of(node) };
            // A removal or departure applies only up to a given incarnation. A later incarnation of the node remains a
            // member, and the other members must be informed.
            let Some(status) = Status::of(number) else { continue };
            let later = incarnation.map(|incarnation| Status::In.number(incarnation)).filter(|later| *later > number);
            let stays = later.filter(|_| status != Status::In);
            if let Some(later) = stays {
                // If the entry cannot be stored now, another member writes it, or this node retries with the next
                // change.
                let _ = self.write_member_number(node, later, now);
            }
            // This node was evicted but is still running. It rejoins with a higher incarnation.
            let evicted = evicted_incarnation(number).filter(|_| node == me && stays.is_none());
            if let Some(incarnation) = evicted {
                self.gossip.schedule_incarnation_above(incarnation, now);
            }
            let is_member = stays.is_some() || status.is_in() || evicted.is_some();
            is_in &= node != me || is_member;
            self.replica.causality.members.set_member(node, is_member || node == me);
        }
        if is_in && self.departure.step == Step::Staying {
            self.replica.retire(false);
        } else if self.departure.step == Step::Staying {
            // This node is no longer a member, and its peers ignore it.
            self.replica.retire(true);
            for node in (0..self.replica.causality.members.known() as u32).map(NodeIndex) {
                self.replica.causality.members.set_member(node, node == me);
            }
        }
        self.update_gossip_view(now);
    }

    /// Handles a message from a non-member, and returns the sender if it is accepted as a member. That happens in two
    /// cases:
    ///
    /// - The message names this node as a member. This is how a node that started alone or lost its disk joins its
    ///   cluster, and how a node learns that its cluster has changed.
    /// - The sender left or was removed, and has been restarted since.
    ///
    /// O(length of the message).
    #[cold]
    pub(super) fn joined_by<'m, L: Lists<'m>>(
        &mut self,
        src: &str,
        message: &Received<'m, L>,
        now: Now,
    ) -> Option<NodeIndex> {
        if !S::MEMBERS_CHANGE {
            return None;
        }
        if matches!(self.departure.step, Step::Announced(_) | Step::Confirmed) {
            return None;
        }
        let node = self.replica.causality.members.find(src);
        let is_out = |node| self.replica.store.members.status(node) == Some(Status::Out);
        if let Some(node) = node.filter(|node| is_out(*node) && !is_out(self.me())) {
            return self.readmit(node, message.header.incarnation, now);
        }
        // Even a removed node can be added again. It then cannot know which other nodes were added meanwhile.
        if !self.names_member(message, Some(self.me())) {
            return None;
        }
        let Causality { members, rows, .. } = &mut self.replica.causality;
        let node = members.add_node(src).ok()?;
        rows.add_nodes(members.known());
        members.set_member(node, true);
        self.update_gossip_view(now.at);
        Some(node)
    }

    /// Readmits a node that left or was removed, if `incarnation` is a later one.
    fn readmit(&mut self, node: NodeIndex, incarnation: u64, now: Now) -> Option<NodeIndex> {
        // A compact message may give its incarnation only through a view that this node does not have. Such an
        // incarnation also counts as impossible.
        if self.is_impossible(incarnation) {
            return None;
        }
        let number = Status::In.number(incarnation);
        if number <= self.replica.store.members.number(node) {
            return None;
        }
        // If the entry cannot be stored now, the next message triggers a retry.
        self.write_member_number(node, number, now.at).ok()?;
        self.sync_membership(now.at);
        Some(node).filter(|node| self.replica.causality.members.ranks().contains(*node))
    }

    /// Whether the message has an entry that makes `node` a member and is not older than a known removal. If `node` is
    /// `None`, whether the message has any membership entry. O(length of the message).
    pub(super) fn names_member<'m, L: Lists<'m>>(
        &mut self,
        message: &Received<'m, L>,
        node: Option<NodeIndex>,
    ) -> bool {
        let Some(mut chunks) = message.lists.data() else { return false };
        let mut scratch = self.scratch.lend();
        // Only a newer entry can readmit a node that is out.
        let members = &self.replica.store.members;
        let least = |node| if members.status(node) == Some(Status::Out) { members.number(node) } else { 0 };
        let named = node.map(|node| (self.replica.causality.members.id(node), least(node)));
        let is_in = |number| Status::of(number).is_some_and(Status::is_in);
        let is_match = |(id, number): (&str, u64)| {
            named.is_none_or(|(named, least)| id == named && number >= least && is_in(number))
        };
        let mut is_named = false;
        // Bounded by the length of the line.
        while !is_named && chunks.chunk().is_some() {
            while let Some(item) = chunks.item() {
                if let Item::Entry(raw) = item
                    && let Some(entry) = raw.resolve(scratch.as_mut())
                {
                    is_named |= Membership::<S>::decode(&entry).is_some_and(is_match);
                }
            }
        }
        self.scratch.give_back(scratch);
        is_named
    }

    /// Checks whether a peer's entry confirms this node's departure. A peer that knows of the departure ignores this
    /// node's messages, so the confirmation has to be read from the entries that the peer sends.
    #[cold]
    pub(super) fn check_departure_confirmed(&mut self, from: NodeIndex, entry: &Entry<'_>) {
        let me = self.me();
        let known = Membership::<S>::decode(entry).filter(|(id, _)| *id == self.replica.causality.members.id(me));
        // While the announcement is being written to disk, this node's own entry still says `Leaving`.
        let confirms_departure =
            |number| Status::of(number) == Some(Status::Out) && number >= self.replica.store.members.number(me);
        // All data was handed over before the announcement. A peer that is also leaving does not count, because it may
        // never pass the announcement on.
        let stays = self.replica.store.members.status(from) != Some(Status::Leaving);
        if stays
            && matches!(self.departure.step, Step::Announced(_))
            && known.is_some_and(|(_, number)| confirms_departure(number))
        {
            self.departure.step = Step::Confirmed;
        }
    }

    /// Called when an unknown node still treats this node as a member after it announced its departure. The members
    /// that received the announcement may be gone, so the sender is given an index in order to be notified.
    #[cold]
    pub(super) fn meet_while_leaving(&mut self, src: &str, now: Instant) -> Option<NodeIndex> {
        if !S::MEMBERS_CHANGE || !matches!(self.departure.step, Step::Announced(_)) {
            return None;
        }
        let Causality { members, rows, .. } = &mut self.replica.causality;
        let node = members.add_node(src).ok()?;
        rows.add_nodes(members.known());
        self.update_gossip_view(now);
        Some(node)
    }

    /// Replies to a non-member if either it or this node has been removed, so that the sender learns of the removal.
    #[cold]
    pub(super) fn answer_stranger(&mut self, node: NodeIndex, now: Instant) {
        let is_out = |node| self.replica.store.members.status(node) == Some(Status::Out);
        // A leaving node relies on the reply, so wait until the membership entries are durable.
        let is_unsaved = self.journal.is_some() && self.replica.store.members.is_unsaved();
        if S::MEMBERS_CHANGE && !is_unsaved && (is_out(node) || is_out(self.me())) {
            self.gossip.answer_stranger(node, now);
        }
    }
}
