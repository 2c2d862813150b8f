//! Iteration over maps and sets.

use std::fmt::{self, Debug, Formatter};
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;

use crate::error::Error;
use crate::handle::Handle;
use crate::keyspace::Index;

/// Finds the first entry of the named collection at or after a bound, and returns its position and its decoded form.
pub(super) type Next<T> = fn(&Index, &str, Bound<&str>) -> Option<(Arc<str>, Result<T, Error>)>;

/// An iterator over entries in key order. It is not a snapshot: each entry is read when it is requested.
///
/// While the node fetches its data again after a failover, the only item is [`Error::NotJoined`].
pub struct Iter<T> {
    handle: Handle,
    collection: Arc<str>,
    /// `None` once the iterator is exhausted.
    from: Option<Bound<Arc<str>>>,
    to: Bound<Arc<str>>,
    next: Next<T>,
}

impl<T> Iter<T> {
    pub(super) fn new(
        handle: &Handle,
        collection: &Arc<str>,
        from: Bound<Arc<str>>,
        to: Bound<Arc<str>>,
        next: Next<T>,
    ) -> Self {
        Self { handle: handle.clone(), collection: Arc::clone(collection), from: Some(from), to, next }
    }
}

impl<T> Iterator for Iter<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let from = self.from.take()?;
        if let Err(error) = self.handle.check_readable() {
            return Some(Err(error));
        }

        let (position, item) = (self.next)(self.handle.index(), &self.collection, from.as_ref().map(|key| &**key))?;
        let is_in_range = (Bound::Unbounded, self.to.as_ref()).contains(&position);
        if !is_in_range {
            return None;
        }

        self.from = Some(Bound::Excluded(position));
        Some(item)
    }
}

/// Omits the position, which is a stored key.
impl<T> Debug for Iter<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Iter").field("collection", &self.collection).finish_non_exhaustive()
    }
}
