//! Hides the parts of a generation that has ended, in bounded steps.
//!
//! Readers reach parts only through their anchor, so the key is gone for them immediately. Until its parts are hidden,
//! they still count in the fingerprint and as live data, like values whose deadline has just passed. Hiding a part late
//! is safe, because only hidden entries are freed.

use super::LwwMap;
use super::generation_index::{CLASS_BITS, Hiding};
use super::stage::Stage;
use crate::causality::Causality;
use crate::replicated::chain::Ends;
use crate::replicated::typed_entry::{Class, GenerationId};
use crate::storage::{Buf, Storage};

/// The parts, and the bytes of their strings, that are hidden together with their anchor.
const IMMEDIATE: (usize, usize) = (16, 16 << 10);

impl<S: Storage> LwwMap<S> {
    /// Starts to hide the parts of a generation of the key in slot `of`.
    pub(super) fn hide_parts(&mut self, causality: &Causality<S>, of: u32, id: GenerationId, stage: Stage) {
        let Some(key) = self.typed_key(of) else { return };
        let mut hiding = Some(Hiding { next: (self.position(key, Some(id)) | Class::Override as u64, 0), stage });
        // Repeats only if the list is full.
        while let Some(rest) = hiding.and_then(|hiding| self.hide_within(causality, hiding, &mut { IMMEDIATE })) {
            self.edit_generations(|generations| hiding = generations.hiding.push(rest).err());
        }
    }

    #[doc(hidden)]
    /// Whether parts of deleted or expired keys still count as live data.
    #[must_use]
    pub fn is_hiding(&self) -> bool {
        self.generations().is_some_and(|generations| !generations.hiding.is_empty())
    }

    /// Hides up to `parts` parts, or fewer if their strings have `bytes` bytes.
    pub(crate) fn hide_next(&mut self, causality: &Causality<S>, parts: usize, bytes: usize) {
        let mut budget = (parts, bytes);
        while let Some(&hiding) = self.generations().and_then(|generations| generations.hiding.last()) {
            let rest = self.hide_within(causality, hiding, &mut budget);
            self.edit_generations(|generations| {
                generations.hiding.truncate(generations.hiding.len() - 1);
                // Cannot fail: an item was just removed.
                let _ = rest.map(|rest| generations.hiding.push(rest));
            });
            budget.0 = budget.0.saturating_sub(1);
            if budget.0 == 0 || budget.1 == 0 {
                return;
            }
        }
    }

    /// Returns what remains when the budget is spent. Members with the same scan position are hidden together.
    fn hide_within(&mut self, causality: &Causality<S>, hiding: Hiding, budget: &mut (usize, usize)) -> Option<Hiding> {
        let mut previous = hiding.next;
        let mut at = self.generations()?.seek_part(previous)?;
        loop {
            let link = self.record(at).link;
            let next = (link.seq, link.note);
            if link.seq > hiding.next.0 | CLASS_BITS {
                return None;
            } else if (budget.0 == 0 || budget.1 == 0) && next != previous {
                return Some(Hiding { next, ..hiding });
            }
            // The generation may have returned in the meantime.
            match self.anchor_of(at).map(|anchor| self.stage_of_parts(anchor)) {
                Some(stage) => self.set_stage(causality, at, stage.map(|stage| (stage, self.now_us()))),
                None => self.restage(causality, at, Some(hiding.stage)),
            }
            *budget = (budget.0.saturating_sub(1), budget.1.saturating_sub(self.slot_bytes(at)));
            (previous, at) = (next, Ends::next(&self.generations()?.records, at)?);
        }
    }
}
