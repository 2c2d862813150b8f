//! Keeps text that readers compute, such as the sum of a decimal counter or the encoding of a binary value, so that it
//! can be borrowed like stored text.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;

use crate::id::Value;
use crate::replicated::map::LwwMap;
use crate::storage::Storage;

/// Keeps the map `Sync`, on targets that have threads.
#[cfg(target_has_atomic = "ptr")]
type OnceBox<T> = once_cell::race::OnceBox<T>;
#[cfg(not(target_has_atomic = "ptr"))]
type OnceBox<T> = core::cell::OnceCell<Box<T>>;

/// A binary trie by hash that grows behind a shared reference. Each text is kept once, and all are dropped when the map
/// is next given the time, so the trie is bounded by the values of one state.
#[derive(Default)]
pub(in crate::keyspace) struct TextCache(OnceBox<(String, [Self; 2])>);

impl Clone for TextCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl TextCache {
    #[inline]
    pub(in crate::keyspace) fn clear(&mut self) {
        if self.0.get().is_some() {
            *self = Self::default();
        }
    }
}

impl<S: Storage> LwwMap<S> {
    /// Drops all cached text.
    #[inline]
    pub(crate) fn clear_keyspace_text_cache(&mut self) {
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.text_cache.clear();
        }
    }

    /// Keeps `text` for as long as the borrow of the map. Empty with the plain map, which computes nothing.
    pub(in crate::keyspace) fn cache_text(&self, text: String) -> &str {
        let Some(mut node) = self.lifetimes.as_deref().map(|lifetimes| &lifetimes.text_cache) else { return "" };
        let mut hash = self.secret_hash(Value::Text(&text));

        // Descend to a node with an equal text, or to an empty one, which takes this text.
        let mut text = Some(text);
        loop {
            let (kept, children) =
                node.0.get_or_init(|| Box::new((text.take().unwrap_or_default(), Default::default())));
            if text.as_ref().is_none_or(|text| text == kept) {
                return kept;
            }
            node = &children[(hash >> 63) as usize];
            hash = hash.rotate_left(1);
        }
    }
}
