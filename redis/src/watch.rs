//! `WATCH`: a transaction is aborted if this node has seen a write to a watched key, from any client or node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use rumormill_cluster::front_end::{JobContext, Version};
use rumormill_core::ServiceApi as _;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, View};

/// An upper bound on the memory of a watched key, without the two copies of its name.
const KEY_OVERHEAD_BYTES: usize = 256;

/// A key at the time of its `WATCH`.
#[derive(Debug)]
struct KeyState {
    version: Version,
    existed: bool,
}

/// The keys that a connection watches.
#[derive(Debug, Default)]
pub(super) struct Watched {
    keys: BTreeMap<Key<'static>, KeyState>,
    bytes: usize,
}

/// The memory that watching a key takes.
pub(super) fn cost(key: &Key<'_>) -> usize {
    KEY_OVERHEAD_BYTES + 2 * key.as_str().len()
}

impl Watched {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes
    }

    /// The job must not have written yet, because its writes are counted only after it.
    pub(super) fn add(&mut self, key: Key<'_>, node: &mut JobContext<'_>) {
        let Entry::Vacant(entry) = self.keys.entry(key.into_owned()) else { return };
        self.bytes += cost(entry.key());
        let version = node.versions.watch(entry.key());
        let existed = node.member.keys(node.now).get(entry.key()).is_some();
        entry.insert(KeyState { version, existed });
    }

    /// As for [`Watched::add`], the job must not have written yet.
    pub(super) fn has_changed(&self, view: View<'_, Heap>) -> bool {
        if self.is_empty() {
            return false;
        }

        // The versions include neither the writes that wait for the disk, nor a deadline that has just passed.
        let uncommitted = view.uncommitted_keys();
        self.keys.iter().any(|(key, KeyState { version, existed })| {
            !version.is_current() || uncommitted.contains(key) || view.get(key).is_some() != *existed
        })
    }
}
