//! Membership changes: joining, leaving, removal and eviction, whether requested locally or learned from membership
//! entries.

mod departure;
mod strangers;

use super::Engine;
use crate::id::{Id, NodeIndex};
use crate::journal::Journal;
use crate::replicated::{
    Bound, Membership, Product, Status, WriteError, archive_node, evicted_incarnation, eviction_number,
};
use crate::time::Instant;
pub(super) use departure::Departure;
use departure::Step;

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
}
