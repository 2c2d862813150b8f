//! Reads the entries of all data types in a range of dots, for messages and for the log.

use super::{Cursor, Product, Replica};
use crate::causality::{Entry, Range};
#[cfg(feature = "alloc")]
use crate::keyspace::map::Walk;

/// The entries of a range in ascending order. It is not an iterator, because an entry can borrow its text from it.
pub(crate) struct Entries<'a, S: Product> {
    replica: &'a Replica<S>,
    cursor: Cursor,
    last: u64,
    /// If present, it has the entries of the map, and `cursor` has all others.
    #[cfg(feature = "alloc")]
    keyspace_walk: Option<Walk<'a, S>>,
}

impl<S: Product> Replica<S> {
    #[inline(always)]
    pub(crate) fn entries(&self, Range { row, after, last }: Range) -> Entries<'_, S> {
        let cursor = self.store.seek(row, after);
        #[cfg(feature = "alloc")]
        let keyspace_walk = self.store.map.walk_keyspace(row, after);
        #[cfg(feature = "alloc")]
        let cursor = if keyspace_walk.is_some() { cursor.without_map() } else { cursor };

        Entries {
            replica: self,
            cursor,
            last,
            #[cfg(feature = "alloc")]
            keyspace_walk,
        }
    }
}

impl<S: Product> Entries<'_, S> {
    /// The next sequence number with its entry, and the entry's deadline if it has one.
    #[inline(always)]
    pub(crate) fn next(&mut self) -> Option<(u64, Entry<'_>, Option<u64>)> {
        let Replica { store, causality, .. } = self.replica;
        #[cfg(feature = "alloc")]
        if let Some(walk) = &mut self.keyspace_walk
            && let Some((seq, at)) = walk.peek().filter(|(seq, _)| *seq <= self.last)
            && store.peek(&self.cursor).is_none_or(|other| seq < other)
        {
            return walk.take(at).map(|(entry, deadline_us)| (seq, entry, deadline_us));
        }

        let (seq, entry) = store.next(&mut self.cursor, causality).filter(|(seq, _)| *seq <= self.last)?;
        let deadline_us = if cfg!(feature = "alloc") { None } else { store.map.keyspace_deadline_of(&entry) };
        Some((seq, entry, deadline_us))
    }
}
