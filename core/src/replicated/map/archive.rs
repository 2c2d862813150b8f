//! What an archive needs of the map: see `replicated/archive.rs`.

use super::{LwwMap, Said};
use crate::causality::{Causality, Dot, Entry};
use crate::replicated::chain::Link;
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    /// Gives the entry in a slot another dot. A tombstone counts as one that has just come.
    pub(crate) fn move_to(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        let before = self.term(at, causality);
        self.unlink(at);
        if let Some(slot) = self.slots.get_mut(at as usize) {
            slot.link = Link::new(dot.seq, dot.row.0);
        }
        self.link(at, dot);
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(self.term(at, causality));
    }

    /// Whether the map holds just what an entry says, under whichever dot.
    pub(crate) fn holds(&self, entry: &Entry<'_>) -> bool {
        let Some(Said { key, value, stamp_us }) = Said::of(entry) else { return false };
        self.find(key).and_then(|at| self.slot(at)) == Some((key, value, stamp_us))
    }
}
