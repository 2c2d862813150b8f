//! Handles messages from nodes that are not members: admits the sender, or notifies it of a removal.

use super::departure::Step;
use crate::causality::Causality;
use crate::engine::Engine;
use crate::header::Want;
use crate::id::{Members, NodeIndex};
use crate::replicated::{Membership, Product, Status};
use crate::storage::Scratch as _;
use crate::time::{Instant, Now};
use crate::wire::Item;
use crate::wire::gossip::{Lists, ReadChunks as _, Received};

impl<S: Product> Engine<S> {
    /// Handles a message from a non-member, and returns the sender if it is accepted as a member. That happens in two
    /// cases:
    ///
    /// - The message names this node as a member. This is how a node that started alone or lost its disk joins its
    ///   cluster, and how a node learns that its cluster has changed.
    /// - The sender left or was removed, and has been restarted since.
    ///
    /// O(length of the message).
    #[cold]
    pub(in crate::engine) fn try_admit_sender<'m, L: Lists<'m>>(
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
        if let Some(node) = node.filter(|node| self.is_out(*node) && !self.is_out(self.me())) {
            return self.readmit(node, message.header.incarnation, now);
        }

        // Even a removed node can be added again. It then cannot know which other nodes were added meanwhile.
        if !self.names_me_as_member(message) {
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
        if self.is_impossible_incarnation(incarnation) {
            return None;
        }

        let number = Status::In.number(incarnation);
        if number <= self.replica.store.members.number(node) {
            return None;
        }

        // If the entry cannot be stored now, the next message triggers a retry.
        self.write_member_number(node, number, now.at).ok()?;
        self.sync_membership(now.at);
        self.replica.causality.members.ranks().contains(node).then_some(node)
    }

    /// Whether the message has any membership entry. O(length of the message).
    #[inline]
    pub(in crate::engine) fn has_membership_entry<'m, L: Lists<'m>>(&mut self, message: &Received<'m, L>) -> bool {
        self.any_membership_entry(message, |_, _, _| true)
    }

    /// Whether the message has an entry that makes this node a member and is not older than a known removal.
    fn names_me_as_member<'m, L: Lists<'m>>(&mut self, message: &Received<'m, L>) -> bool {
        let me = self.me();
        // Only a newer entry can readmit a node that is out.
        let number_min = if self.is_out(me) { self.replica.store.members.number(me) } else { 0 };

        self.any_membership_entry(message, |members, id, number| {
            id == members.id(me) && number >= number_min && Status::of(number).is_some_and(Status::is_in)
        })
    }

    /// Whether the message of the non-member `src` shows that it does not treat this node as a member either.
    ///
    /// Such a message must not be answered. If the round trip is longer than the pause between two notices, the nodes
    /// would answer each other forever.
    #[cold]
    pub(in crate::engine) fn is_removal_notice<'m, L: Lists<'m>>(
        &mut self,
        src: &str,
        message: &Received<'m, L>,
    ) -> bool {
        let me = self.me();
        // A node that is out sends its own entry instead of the receiver's. That entry can also announce a departure,
        // so a member always answers it, and a node that is out answers on request.
        let counts_senders_entry = self.is_out(me) && message.header.want == Want::Nothing;

        self.any_membership_entry(message, |members, id, number| {
            let is_relevant = id == members.id(me) || (counts_senders_entry && id == src);
            is_relevant && Status::of(number) == Some(Status::Out)
        })
    }

    /// Whether `is_match` accepts the id and the number of a membership entry in the message. O(length of the message).
    fn any_membership_entry<'m, L: Lists<'m>>(
        &mut self,
        message: &Received<'m, L>,
        is_match: impl Fn(&Members<S>, &str, u64) -> bool,
    ) -> bool {
        let Some(mut chunks) = message.lists.data() else { return false };
        let mut scratch = self.scratch.lend();

        let mut is_found = false;
        // Bounded by the length of the line.
        while !is_found {
            let Some(_) = chunks.chunk() else { break };
            while let Some(item) = chunks.item() {
                if let Item::Entry(raw) = item
                    && let Some(entry) = raw.resolve(scratch.as_mut())
                    && let Some((id, number)) = Membership::<S>::decode(&entry)
                {
                    is_found |= is_match(&self.replica.causality.members, id, number);
                }
            }
        }

        self.scratch.give_back(scratch);
        is_found
    }

    /// Whether a node has left, or was removed or evicted.
    fn is_out(&self, node: NodeIndex) -> bool {
        self.replica.store.members.status(node) == Some(Status::Out)
    }

    /// Called when an unknown node still treats this node as a member after it announced its departure. The members
    /// that received the announcement may be gone, so the sender is given an index in order to be notified.
    #[cold]
    pub(in crate::engine) fn register_while_leaving(&mut self, src: &str, now: Instant) -> Option<NodeIndex> {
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
    pub(in crate::engine) fn answer_stranger(&mut self, node: NodeIndex, now: Instant) {
        // A leaving node relies on the reply, so wait until the membership entries are durable.
        let is_unsaved = self.journal.is_some() && self.replica.store.members.is_unsaved();
        if S::MEMBERS_CHANGE && !is_unsaved && (self.is_out(node) || self.is_out(self.me())) {
            self.gossip.notify_non_member(node, now);
        }
    }
}
