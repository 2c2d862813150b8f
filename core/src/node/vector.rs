//! Looks up nodes and the rows of the version vector, for a driver that names peers and compares their progress.

use super::Member;
use crate::causality::{Row, RowId};
use crate::client::Application;
use crate::id::NodeIndex;

#[doc(hidden)]
/// # Nodes and rows
impl<S: Application> Member<S> {
    /// The index of a current or former member. It is the inverse of [`Member::id`]. O(log members).
    #[must_use]
    pub fn index_of(&self, id: &str) -> Option<NodeIndex> {
        self.engine.replica.causality.members.find(id)
    }

    /// The indices of all members, including this node, in the order of [`Member::members`].
    pub fn member_indices(&self) -> impl Iterator<Item = NodeIndex> {
        self.engine.replica.causality.members.ranks().iter()
    }

    /// The row in which this node writes. Its frontier does not include staged changes.
    #[must_use]
    pub fn own_row(&self) -> Option<&Row> {
        self.engine.replica.own_row().map(|row| self.engine.replica.causality.rows.get(row))
    }

    /// The epoch of [`Member::own_row`], or 0 without that row.
    #[must_use]
    pub fn own_epoch(&self) -> u64 {
        self.own_row().map_or(0, |row| row.epoch)
    }

    /// The row of a node's epoch, if the version vector has it. O(log members + log rows).
    #[must_use]
    pub fn row_of(&self, id: &str, epoch: u64) -> Option<RowId> {
        self.engine.replica.causality.rows.find(self.index_of(id)?, epoch)
    }

    /// The sequence number up to which this node has applied a row that [`Member::row_of`] has returned.
    #[must_use]
    pub fn frontier(&self, row: RowId) -> u64 {
        self.engine.replica.causality.rows.get(row).frontier
    }

    /// The version vector without its dormant rows, which all members are known to store.
    pub fn awake_rows(&self) -> impl Iterator<Item = &Row> {
        self.engine.replica.causality.rows.awake(false).map(|(_, row)| row)
    }

    /// The whole version vector.
    pub fn all_rows(&self) -> impl Iterator<Item = &Row> {
        self.engine.replica.causality.rows.iter().map(|(_, row)| row)
    }
}
