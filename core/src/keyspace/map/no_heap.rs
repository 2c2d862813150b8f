//! Stands in for the module `heap` without the feature `alloc`. Fixed storage keeps heads and parts as opaque keys.

use crate::causality::Causality;
use crate::replicated::map::LwwMap;
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    pub(in crate::keyspace) fn has_part(&self, _: u32, _: impl Fn(crate::causality::Dot) -> bool) -> bool {
        false
    }

    pub(in crate::keyspace) fn anchor_of(&self, _: u32) -> Option<u32> {
        None
    }

    pub(in crate::keyspace) fn has_contested(&self) -> bool {
        false
    }

    pub(crate) fn invalidate_keyspace_cursors(&mut self) {}

    pub(crate) fn settle_keyspace_after_removal(&mut self, _: &Causality<S>, _: u32) {}

    pub(in crate::keyspace) fn root_restaged(&mut self, _: &Causality<S>, _: u32) {}
}
