//! Stands in for the module `heap` without the feature `alloc`. Fixed storage keeps heads and parts as opaque keys.

use super::LwwMap;
use crate::causality::Causality;
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    pub(crate) fn has_part(&self, _: u32, _: impl Fn(crate::causality::Dot) -> bool) -> bool {
        false
    }

    pub(crate) fn anchor_of(&self, _: u32) -> Option<u32> {
        None
    }

    pub(crate) fn has_contested(&self) -> bool {
        false
    }

    pub(super) fn is_queued_by_generation(&self, _: u32) -> bool {
        false
    }

    pub(super) fn index_changed(&mut self) {}

    pub(super) fn root_removed(&mut self, _: &Causality<S>, _: u32) {}

    pub(super) fn root_restaged(&mut self, _: &Causality<S>, _: u32) {}
}
