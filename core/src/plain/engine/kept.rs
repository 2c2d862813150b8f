//! What the engine does differently with [`Options::keeps_tombstones`], which exempts the newest tombstones from
//! purging. `replicated/map/kept.rs` accounts for their space.

use crate::config::Options;
use crate::engine::Engine;
use crate::replicated::{Product, Space};
use crate::storage::Storage;
use crate::time::Instant;

/// The space by which the map's tables exceed its capacities, if the node has the plain map and keeps tombstones.
pub(crate) fn kept_space<S: Storage>(options: &Options) -> Option<Space> {
    let keeps_tombstones = S::ADJUSTABLE && options.keeps_tombstones && !options.uses_keyspace::<S>();
    keeps_tombstones.then(|| Space::for_kept_tombstones(&options.limits.unwrap_or(S::LIMITS)))
}

impl<S: Product> Engine<S> {
    /// Called whenever the driver uses the compact format, which shows that the members may include boards. A board
    /// cannot keep this node's tombstones, and would fetch them over its radio in every repair and after each reset.
    ///
    /// This must not wait for a message of a board. After a start, the boards may sleep for long, or be out of range.
    #[inline(always)]
    pub(crate) fn adapt_to_boards(&mut self) {
        if S::ADJUSTABLE && !self.uses_keyspace() {
            self.replica.store.map.stop_keeping_tombstones();
        }
    }

    /// Gives the purges that wait for a batch a deadline, if the node keeps tombstones. After a crash, the tombstones
    /// of unsaved purges would exceed the kept space.
    #[inline(always)]
    pub(crate) fn save_purges_soon(&mut self, now: Instant) {
        if let Some(journal) = self.journal.as_deref_mut()
            && self.replica.store.map.kept_space().keys > 0
        {
            journal.schedule_purges(now);
        }
    }
}
