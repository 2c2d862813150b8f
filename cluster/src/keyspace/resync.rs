//! Brings the library's index in line with the store after events were missed.
//!
//! A pass first copies everything in the store, and then removes what the store no longer has. It updates the index in
//! place, so that concurrent readers never see a live key disappear.

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now};

use super::budget::{Budget, Reading, slot_count};
use super::index::Index;
use super::subject::Subject;

/// A pass in progress.
#[derive(Debug)]
pub(super) enum Resync {
    Copying { next_slot: u32 },
    Removing { last: Option<Subject<'static>> },
}

impl Resync {
    pub(super) const START: Self = Self::Copying { next_slot: 0 };

    /// Does a bounded amount of work, and returns whether the pass is complete.
    pub(super) fn step(&mut self, index: &Index, member: &Member<Heap>, now: Now) -> bool {
        if let Self::Copying { next_slot } = self {
            let slots = Budget::slots(member, *next_slot, Reading::Values);
            *next_slot = slots.end;
            for subject in slots.filter_map(|slot| Subject::in_slot(member, now, slot)) {
                index.update(&subject, member, now);
            }
            if *next_slot >= slot_count(member) {
                *self = Self::Removing { last: None };
            }
        }

        let Self::Removing { last } = self else { return false };
        let mut budget = Budget::default();
        while !budget.is_spent() {
            let Some(subject) = index.subject_after(last.as_ref()) else { return true };
            if !subject.exists(member, now) {
                index.update(&subject, member, now);
            }
            budget.spend(1, if let Subject::Key(key) = &subject { key.as_str().len() } else { 0 });
            *last = Some(subject);
        }
        false
    }
}
