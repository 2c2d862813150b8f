//! Keeps clients from writing more than older members can store.
//!
//! Versions 0.1.0 and 0.1.1 have far smaller default capacities and do not report them. This node assumes that they
//! were started with its own options. They cannot be members at feature level 1.

use rumormill_core::Member;
use rumormill_core::storage::Heap;

use super::Replica;

impl Replica {
    pub(super) fn apply_older_limits(&mut self) {
        let Some(member) = self.node.member_mut() else { return };
        let Some(memory) = self.status.memory else { return };

        // A store that has outgrown the limits shows that an unreachable member was upgraded.
        let applies = self
            .status
            .older_member()
            .is_some_and(|(_, is_certain)| is_certain || is_within(member, memory.older_limits));
        member.limit_store(applies.then_some(memory.older_limits));
    }
}

fn is_within(member: &Member<Heap>, (max_entries, max_text_bytes): (usize, usize)) -> bool {
    let (entries, text_bytes) = member.store().map.used();
    entries <= max_entries && text_bytes <= max_text_bytes
}
