//! What the engine does differently with [`Options::keeps_tombstones`], which exempts the newest tombstones from
//! purging. `replicated/map/kept.rs` accounts for their space.

use crate::config::Options;
use crate::engine::Engine;
use crate::replicated::{Product, Space};
use crate::storage::{INCARNATIONS_COUNTED, Storage};
use crate::time::Instant;

/// The space by which the map's tables exceed its capacities, if the node has the plain map and keeps tombstones.
pub(crate) fn kept_space<S: Storage>(options: &Options) -> Option<Space> {
    let keeps_tombstones = S::ADJUSTABLE && options.keeps_tombstones && options.feature_level == 0;
    keeps_tombstones.then(|| Space::for_kept_tombstones(&options.limits.unwrap_or(S::LIMITS)))
}

impl<S: Product> Engine<S> {
    /// Stops keeping tombstones if the sender of a compact message counts its starts, and so is probably a board. A
    /// board that has lost its data would fetch them, fill its few slots, and never converge again.
    #[inline]
    pub(crate) fn adapt_to_board(&mut self, sender: &str) {
        if self.replica.store.map.kept_space() == Space::default() {
            return;
        }

        let incarnation = self.peer(sender).and_then(|peer| self.gossip.incarnation_of(peer));
        if incarnation.is_some_and(|number| number <= INCARNATIONS_COUNTED) {
            self.replica.store.map.stop_keeping_tombstones();
        }
    }

    /// Gives the purges that wait for a batch a deadline, if the node keeps tombstones. After a crash, the tombstones
    /// of unsaved purges would exceed the kept space, and take the place of new keys until all members are up.
    #[inline(always)]
    pub(crate) fn save_purges_soon(&mut self, now: Instant) {
        if let Some(journal) = self.journal.as_deref_mut()
            && self.replica.store.map.kept_space().keys > 0
        {
            journal.schedule_purges(now);
        }
    }
}
