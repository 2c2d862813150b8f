//! The optional custom data type that a storage has in addition to the set, the counter and the map.

use super::{At, Lane, Merged, Refused, Replicated};
use crate::causality::{Causality, Dot, Entry, RowId, Tag};
use crate::storage::{Limits, Storage};

/// A storage whose custom data type, if any, is [`Replicated`]. The trait is implemented for every such storage.
///
/// `Heap` and storages declared with [`fixed_storage!`](crate::fixed_storage) use `()`, meaning
/// no custom type. [`With`](crate::storage::With) adds one.
pub trait Product: Storage<Own: Replicated<Self>> {}

impl<S: Storage<Own: Replicated<Self>>> Product for S {}

/// The absence of a custom data type: owns no entries and uses no memory.
impl<S: Storage> Replicated<S> for () {
    const LANE: Lane = Lane::Push;

    #[inline(always)]
    fn unfilled(_: &Limits) -> Self {}

    #[inline(always)]
    fn owns(_: Tag) -> bool {
        false
    }

    #[inline(always)]
    fn merge(&mut self, _: &mut Causality<S>, _: Dot, _: &Entry<'_>) -> Result<Merged, Refused> {
        Err(Refused::Unreadable)
    }

    #[inline(always)]
    fn covers(&self, _: &Causality<S>, _: Dot, _: &Entry<'_>) -> bool {
        true
    }

    #[inline(always)]
    fn seek(&self, _: RowId, _: u64) -> Option<At> {
        None
    }

    #[inline(always)]
    fn next(&self, _: At) -> Option<At> {
        None
    }

    #[inline(always)]
    fn seq(&self, _: At) -> u64 {
        debug_assert!(false, "`()` stores no entries, so no position is valid");
        u64::MAX
    }

    #[inline(always)]
    fn entry<'a>(&'a self, _: At, _: &'a Causality<S>) -> Entry<'a> {
        debug_assert!(false, "`()` stores no entries, so no position is valid");
        Entry::NOTHING
    }

    #[inline(always)]
    fn fingerprint(&self) -> u64 {
        0
    }
}
