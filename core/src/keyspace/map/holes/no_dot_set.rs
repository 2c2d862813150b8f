//! Stands in for `dot_set.rs` without the feature `alloc`. Fixed storage never has the keyspace.

use crate::causality::{Dot, Range};

#[derive(Clone)]
pub(crate) struct DotSet;

impl DotSet {
    pub(crate) const fn new(_: usize) -> Self {
        Self
    }

    pub(crate) fn clear(&mut self) {}

    pub(super) fn copy_from(&mut self, _: &Self) {}

    pub(crate) fn is_empty(&self) -> bool {
        true
    }

    pub(crate) fn ranges(&self) -> usize {
        0
    }

    pub(super) fn bytes(&self) -> usize {
        0
    }

    pub(super) fn blocks(&self) -> usize {
        0
    }

    pub(crate) fn after(&self, _: Dot) -> impl Iterator<Item = Range> {
        core::iter::empty()
    }

    pub(super) fn within(&self, _: Range) -> impl Iterator<Item = Range> {
        core::iter::empty()
    }

    pub(super) fn insert(&mut self, _: Range) -> bool {
        false
    }

    pub(super) fn remove(&mut self, _: Range) -> bool {
        false
    }
}
