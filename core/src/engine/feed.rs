//! Sends the set to peers that know only the exercises' message `{"type": "gossip", "value": …}`.
//!
//! That form has one value and no acknowledgement, so digests cannot show what such a peer is missing. Each node that
//! has heard the peer therefore sends it every value once, in the order of arrival. The copies of the other nodes make
//! up for a lost one. Gossip treats the peer as distant, and each of its probes repeats one value.

use super::Engine;
use crate::id::NodeIndex;
use crate::output::{Sink, SinkFull};
use crate::replicated::Product;
use crate::storage::{Buf as _, Limits, Storage};
use crate::wire::Out;
use crate::wire::gossip::write_bare_value;

#[derive(Clone, Copy, Debug)]
struct Feed {
    peer: NodeIndex,
    /// The peer has been sent this many values of the set, or is their source.
    sent: usize,
}

/// The peers whose latest message was a bare value.
#[derive(Clone)]
pub(super) struct Feeds<S: Storage>(S::PerNode<Feed>);

impl<S: Storage> Feeds<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self(S::PerNode::with_limit(limits.nodes))
    }
}

impl<S: Product> Engine<S> {
    /// Records that `peer` has sent a bare value. The set had `values_before` values before that one was merged.
    pub(super) fn begin_feed(&mut self, peer: NodeIndex, values_before: usize) {
        let is_known = self.is_fed(peer);
        let Some(Feeds(feeds)) = self.feeds.as_deref_mut() else { return };
        if !is_known && feeds.push(Feed { peer, sent: 0 }).is_err() {
            return;
        }
        self.gossip.mark_out_of_range(peer);

        // A value is not sent back to its source, unless older values are still waiting before it.
        let feed = feeds.iter_mut().find(|feed| feed.peer == peer && feed.sent == values_before);
        if let Some(feed) = feed {
            feed.sent = self.replica.store.set.len();
        }
    }

    /// Records that `peer` runs this implementation.
    #[inline(always)]
    pub(super) fn end_feed(&mut self, peer: NodeIndex) {
        let Some(Feeds(feeds)) = self.feeds.as_deref_mut() else { return };
        let Some(at) = feeds.iter().position(|feed| feed.peer == peer) else { return };

        let last = feeds.len() - 1;
        feeds.swap(at, last);
        feeds.truncate(last);
    }

    pub(super) fn is_fed(&self, peer: NodeIndex) -> bool {
        self.feeds.as_deref().is_some_and(|Feeds(feeds)| feeds.iter().any(|feed| feed.peer == peer))
    }

    /// Whether [`Engine::write_fed_value`] may have anything to write.
    #[inline(always)]
    pub(crate) fn has_feeds(&self) -> bool {
        self.feeds.as_deref().is_some_and(|Feeds(feeds)| !feeds.is_empty())
    }

    /// Writes one value that a peer has not been sent, and returns that peer. `head` is the prefix of this node's lines,
    /// and `number` is the message id. O(such peers).
    #[cold]
    pub(crate) fn write_fed_value<W: Sink>(
        &mut self,
        head: &[u8],
        number: u64,
        sink: &mut W,
    ) -> Result<Option<NodeIndex>, SinkFull> {
        let Some(Feeds(feeds)) = self.feeds.as_deref_mut() else { return Ok(None) };
        let members = &self.replica.causality.members;
        let set = &self.replica.store.set;

        let is_due = |feed: &&mut Feed| feed.sent < set.len() && members.ranks().contains(feed.peer);
        let Some(feed) = feeds.iter_mut().find(is_due) else { return Ok(None) };
        let Some(value) = set.values_from(feed.sent).next() else { return Ok(None) };
        feed.sent += 1;
        self.stats.gossip_messages_sent += 1;

        let mut out = Out::new(sink);
        write_bare_value(&mut out, head, members.id(feed.peer), value, number);
        out.finish().map(|_| Some(feed.peer))
    }
}
