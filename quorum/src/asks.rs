//! The leader's side of rule *Hold*: it has a round confirmed for each member that [asks](crate::holds).

use std::collections::BTreeMap;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, ServiceApi as _};

use crate::ballot::Frontiers;
use crate::surroundings::Names;
use crate::wire::{Ask, stores};

#[derive(Debug)]
enum Stage {
    /// The leader is missing some of these changes.
    Arriving(Frontiers),
    Arrived,
    /// The round with this id includes the changes.
    Sent(u64),
}

/// The latest ask of each member, with its id. A member repeats an ask until it is confirmed.
#[derive(Debug, Default)]
pub(crate) struct Asks(BTreeMap<Arc<str>, (u64, Stage)>);

impl Asks {
    pub(crate) fn receive(&mut self, from: Arc<str>, Ask { id, frontiers, .. }: Ask) {
        if self.0.get(&from).is_none_or(|(known, _)| *known != id) {
            self.0.insert(from, (id, Stage::Arriving(frontiers)));
        }
    }

    pub(crate) fn retain(&mut self, members: &Names) {
        self.0.retain(|name, _| members.contains(name));
    }

    /// Notes whose changes have arrived.
    pub(crate) fn observe(&mut self, member: &Member<Heap>) {
        for (name, (_, stage)) in &mut self.0 {
            // Rule *No gaps*: the frontiers can cover a write that was skipped in favor of a later one.
            let is_torn = || member.index_of(name).is_some_and(|asker| member.awaits_successors_from(asker));
            if matches!(stage, Stage::Arriving(frontiers) if stores(member, frontiers) && !is_torn()) {
                *stage = Stage::Arrived;
            }
        }
    }

    pub(crate) fn need_round(&self) -> bool {
        self.0.values().any(|(_, stage)| matches!(stage, Stage::Arrived))
    }

    pub(crate) fn include_in_round(&mut self, round_id: u64) {
        for (_, stage) in self.0.values_mut().filter(|(_, stage)| matches!(stage, Stage::Arrived)) {
            *stage = Stage::Sent(round_id);
        }
    }

    /// Removes the asks that a quorum has confirmed, and returns their members and ids.
    pub(crate) fn take_confirmed(&mut self, confirmed_id: u64) -> Vec<(Arc<str>, u64)> {
        let is_confirmed =
            |_: &_, (_, stage): &mut (u64, Stage)| matches!(stage, Stage::Sent(id) if *id <= confirmed_id);
        self.0.extract_if(.., is_confirmed).map(|(name, (id, _))| (name, id)).collect()
    }
}
