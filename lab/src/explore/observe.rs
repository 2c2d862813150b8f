//! Reads a node's state for the exploration. Only this module changes when the core exposes that state differently.

use rumormill_core::data_type::Application;
use rumormill_core::id::Members;
use rumormill_core::{Member, Node, NodeIndex};

use super::NODES_MAX;

/// The ids of the nodes of a search.
const IDS: [&str; NODES_MAX] = ["n0", "n1", "n2", "n3"];

/// The member that a node is from the first line of its life on.
pub(super) fn member<S: Application>(node: &Node<S>) -> &Member<S> {
    node.member().unwrap_or_else(|| unreachable!("a life begins with `init`"))
}

/// The number of this start of the node's process.
pub(super) fn session<S: Application>(node: &Node<S>) -> u64 {
    node.session()
}

/// The newest session of the member `of` that the node's view names. `None` if the view names none.
pub(super) fn view_session<S: Application>(node: &Node<S>, of: usize) -> Option<u64> {
    let members = &member(node).replica().causality.members;
    // In a cluster that began with all of them, nodes are numbered as they are here.
    let (id, same) = (IDS[of], NodeIndex(of as u32));
    let found = if members.id(same) == id { Some(same) } else { members.find(id) };
    member(node).gossip().session_of(found?)
}

/// The number in the search of a node that a node knows under a number of its own.
pub(super) fn number<S: Application>(members: &Members<S>, node: NodeIndex) -> usize {
    members.id(node).strip_prefix('n').and_then(|number| number.parse().ok()).unwrap_or(NODES_MAX)
}

/// The members of the cluster as a node knows them, one bit each.
pub(super) fn members<S: Application>(node: &Node<S>) -> u8 {
    let members = &member(node).replica().causality.members;
    members.ranks().iter().fold(0, |all, node| all | 1_u8.checked_shl(number(members, node) as u32).unwrap_or(0))
}

/// The life in which the node makes its changes now, and how many it has made in it, those included that wait for its disk.
pub(super) fn own_changes<S: Application>(node: &Node<S>) -> (u64, u64) {
    let replica = member(node).replica();
    let life = replica.own_row().map_or(0, |own| replica.causality.rows.get(own).epoch);
    (life, replica.last_seq())
}

/// The latest stamp that the node gave out or saw.
pub(super) fn clock_us<S: Application>(node: &Node<S>) -> u64 {
    member(node).replica().causality.clock.last()
}
