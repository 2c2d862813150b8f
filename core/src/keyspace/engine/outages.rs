//! Establishes which entries an unreachable member cannot have, so that they can be freed without its confirmation.
//!
//! A node sends no entries to a member that its check-in has found unreachable, until it hears that member again. Such
//! a period is an *outage*. A confirmation lists the responder's outages. If every responder has reported the same
//! outages since a snapshot of the version vector was taken, no later dot has reached those members on any path.

use super::peers::Peer;
use super::{Context, Engine};
use crate::id::{Id, NodeIndex, mix2};
use crate::replicated::Product;
use crate::wire::gossip::Lists;

impl<S: Product> Context<'_, S> {
    /// The unreachable members, each with a number that identifies its outage.
    pub(super) fn outages(&self) -> impl Iterator<Item = (NodeIndex, u64)> {
        let outage = |peer: &Peer| Some((peer.node, peer.check_in.unreachable_since?.as_micros() / 1_000));
        self.state.peers.all().iter().filter_map(outage)
    }

    /// Records the outages in a member's confirmation. Returns whether they include all members that this node cannot
    /// reach, and have lasted since its previous confirmation.
    pub(super) fn record_outages<'m>(&mut self, from: NodeIndex, lists: &impl Lists<'m>) -> bool {
        let mut scratch = Id::new();
        let mut count = 0;
        let mut hash = 0_u64;
        // A confirmation has its outages in the list that gossip uses for incarnations.
        for (name, number) in lists.incarnations() {
            let node = name.unescape(&mut scratch).and_then(|name| self.replica.causality.members.find(name));
            if let Some(peer) = node.and_then(|node| self.state.peers.get(node))
                && peer.check_in.is_unreachable()
            {
                count += 1;
                hash = hash.wrapping_add(mix2(peer.node.0.into(), number));
            }
        }

        let includes_all = count == self.outages().count();
        let reported = includes_all.then_some(hash);
        let Some(sender) = self.state.peers.get_mut(from) else { return false };
        let before = core::mem::replace(&mut sender.outages, reported);
        reported.is_some() && reported == before
    }
}

impl<S: Product> Engine<S> {
    /// Whether a member must not be sent entries.
    #[inline]
    pub(in crate::keyspace) fn is_in_outage(&self, member: NodeIndex) -> bool {
        let Some(state) = self.keyspace.as_deref() else { return false };
        state.peers.get(member).is_some_and(|peer| peer.check_in.is_unreachable())
    }
}
