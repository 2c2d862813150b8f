//! Instantiates the common cluster types once for all debug binaries, like `rumormill_core::node::once`.

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node};

use crate::{Cluster, Crowd, Machine};

/// References the functions to instantiate. Never called.
pub fn compile(
    members: &mut Cluster<Member<Heap>>,
    nodes: &mut Cluster<Node<Heap>>,
    crowd: &mut Cluster<Member<Crowd>>,
) {
    calls(members);
    calls(nodes);
    calls(crowd);
}

fn calls<N: Machine>(cluster: &mut Cluster<N>) {
    let _ = cluster.deliver(0, b"");
    cluster.run_for_ms(0);
    cluster.converge(0);
    cluster.fall_silent(0);
}
