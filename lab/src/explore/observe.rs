//! Reads a node's state for the exploration. Only this module changes when the core exposes that state differently.

use rumormill_core::data_type::Application;
use rumormill_core::id::Members;
use rumormill_core::{Instant, Member, Node, NodeIndex};

use super::NODES_MAX;
use super::sets::NodeSet;

/// The ids of the nodes of a search.
const IDS: [&str; NODES_MAX] = ["n0", "n1", "n2", "n3"];

/// The node's member, which exists from its first input on.
pub(super) fn member<S: Application>(node: &Node<S>) -> &Member<S> {
    node.member().unwrap_or_else(|| unreachable!("the first input is `init`"))
}

/// The node's incarnation number.
pub(super) fn incarnation<S: Application>(node: &Node<S>) -> u64 {
    node.incarnation()
}

/// The newest incarnation of member `of` in the node's view, if any.
pub(super) fn view_incarnation<S: Application>(node: &Node<S>, of: usize) -> Option<u64> {
    let members = &member(node).replica().causality.members;
    let id = IDS[of];
    // If all nodes were initial members, the node's indices match those of the search.
    let same = NodeIndex(of as u32);
    let found = if members.id(same) == id { Some(same) } else { members.find(id) };
    member(node).gossip().incarnation_of(found?)
}

/// Maps a node's own index for a member to that member's number in the search.
pub(super) fn number<S: Application>(members: &Members<S>, node: NodeIndex) -> usize {
    members.id(node).strip_prefix('n').and_then(|number| number.parse().ok()).unwrap_or(NODES_MAX)
}

/// The members that a node knows.
pub(super) fn members<S: Application>(node: &Node<S>) -> NodeSet {
    members_where(member(node), |_| true)
}

/// The members that a node reports as having its state.
pub(super) fn agreeing<S: Application>(node: &Node<S>) -> NodeSet {
    members_where(member(node), |peer| member(node).standing(*peer, Instant::ZERO).agrees)
}

fn members_where<S: Application>(member: &Member<S>, is_included: impl Fn(&NodeIndex) -> bool) -> NodeSet {
    let members = &member.replica().causality.members;
    members.ranks().iter().filter(is_included).map(|node| number(members, node)).collect()
}

/// A node's current epoch and the number of changes that it has made in it, including those waiting for the disk.
#[derive(Clone, Copy)]
pub(super) struct OwnChanges {
    pub(super) epoch: u64,
    pub(super) last_seq: u64,
}

pub(super) fn own_changes<S: Application>(node: &Node<S>) -> OwnChanges {
    let replica = member(node).replica();
    let epoch = replica.own_row().map_or(0, |own| replica.causality.rows.get(own).epoch);
    OwnChanges { epoch, last_seq: replica.last_seq() }
}

/// The latest timestamp that the node issued or saw.
pub(super) fn clock_us<S: Application>(node: &Node<S>) -> u64 {
    member(node).replica().causality.clock.last()
}
