//! The positions by which log records refer to nodes. A checkpoint omits the node names that an archive has dropped.

use super::RowName;
use crate::causality::{Causality, RowId};
use crate::id::NodeIndex;
use crate::replicated::{Product, Replica, Sign, archive_node};
use crate::storage::{Buf, Part as _, Storage};

const OMITTED: u32 = u32::MAX;

/// The position of each node in the log. `None` if positions equal node indices.
#[derive(Clone)]
pub(super) struct Places<S: Storage>(Option<S::Chosen<S::Changing<u32>>>);

impl<S: Storage> Places<S> {
    pub(super) const ALL: Self = Self(None);

    fn place(&self, node: NodeIndex) -> u32 {
        self.0.as_deref().and_then(|places| places.get(node.at()).copied()).unwrap_or(node.0)
    }

    /// The logged ids beyond the initial member list, in order.
    pub(super) fn further<'c>(&'c self, causality: &'c Causality<S>) -> impl Iterator<Item = &'c str> {
        let members = &causality.members;
        let nodes = (members.listed() as u32..members.known() as u32).map(NodeIndex);
        nodes.filter(|node| self.place(*node) != OMITTED).map(|node| members.id(node))
    }

    /// The name of a row in a record.
    pub(super) fn name(&self, causality: &Causality<S>, id: RowId) -> RowName {
        let row = causality.rows.get(id);
        RowName { node: self.place(row.node), epoch: row.epoch }
    }
}

impl<S: Product> Places<S> {
    /// Computes each node's position in a checkpoint that starts now. O(1) without archives, else O(nodes · log rows).
    pub(super) fn of(replica: &Replica<S>) -> Self {
        let Causality { members, rows, .. } = &replica.causality;
        if archive_node(&replica.causality).is_none() {
            return Self::ALL;
        }

        let mut places = S::Changing::with_limit(members.known());
        let mut next = 0;
        for node in (0..members.known() as u32).map(NodeIndex) {
            let is_needed = node.at() < members.listed()
                || members.ranks().contains(node)
                || replica.store.members.number(node) > 0
                || rows.places_of(node).any(|place| is_used(replica, rows.at_place(place)));
            // Cannot fail: the table has capacity for every node.
            let _ = places.push(if is_needed { next } else { OMITTED });
            next += u32::from(is_needed);
        }
        Self(S::Chosen::new(places))
    }

    /// Whether an omitted node name is needed again. O(1) without archives, else O(rows).
    pub(super) fn is_missing_name(&self, replica: &Replica<S>) -> bool {
        self.0.is_some()
            && replica.causality.rows.iter().any(|(id, row)| self.place(row.node) == OMITTED && is_used(replica, id))
    }
}

/// Whether a record may refer to the row.
fn is_used<S: Product>(replica: &Replica<S>, row: RowId) -> bool {
    replica.causality.rows.get(row).highest() > 0
        || !replica.store.seek(row, 0).is_at_end()
        || Sign::ALL.iter().any(|sign| replica.store.counter.cell(row, *sign) > 0)
}
