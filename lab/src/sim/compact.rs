//! Translates compact messages into the equivalent JSON lines, with the sender's names resolved, so that the lab can
//! track their contents.

use rumormill_core::id::NodeIndex;
use rumormill_core::storage::Heap;
use rumormill_core::wire::gossip::{Compact, Json, Name, RowName};
use rumormill_core::{Member, Node, Now};
use rumormill_sim::rewrite;

/// Returns a node's next peer message, in the compact form and as a JSON line.
pub(super) fn poll(node: &mut Node<Heap>, now: Now) -> Option<(Vec<u8>, Vec<u8>)> {
    node.next_peer()?;
    let max = node.config().max_message_bytes;
    let mut message = Vec::new();
    // A `Vec` is never full.
    let to = node.poll_compact(now, max, &mut message).ok()??;
    let line = as_line(node.member()?, to, &message)?;
    Some((message, line))
}

/// Converts the message that `from` has just written for `to` into a line without its newline.
fn as_line(from: &Member<Heap>, to: NodeIndex, message: &[u8]) -> Option<Vec<u8>> {
    let (kind, mut received) = Compact::decode(message)?;
    if received.header.ranked {
        received.header.name_incarnations(from.incarnation(), from.gossip().incarnation_of(to).unwrap_or(0));
        // The line states the incarnations, so it needs no legend.
        received.header.ranked = false;
    }

    let ends = [from.id(from.me()), from.id(to)];
    let mut line = rewrite::<Json, _>(kind, &received, ends, |row| {
        let (id, epoch) = full_name(from, row);
        (id, Name::full("", epoch))
    });
    line.pop();
    Some(line)
}

/// Resolves a row's id and epoch from the sender's point of view. A textual name already includes its epoch.
fn full_name(sender: &Member<Heap>, name: RowName<'_>) -> (String, u64) {
    match name {
        RowName::Text(text) => (text.chars().collect(), 0),
        RowName::Own(epoch) => (sender.id(sender.me()).to_owned(), epoch),
        RowName::Rank(rank, epoch) => {
            let node = sender.replica().causality.members.ranks().node(rank).unwrap_or(NodeIndex(0));
            let incarnation = || sender.gossip().incarnation_of(node).unwrap_or(0);
            (sender.id(node).to_owned(), epoch.unwrap_or_else(incarnation))
        }
    }
}
