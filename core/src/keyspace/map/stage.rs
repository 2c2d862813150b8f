//! The stages through which an entry passes with the keyspace.

/// The deadline of an entry that does not expire.
#[cfg(feature = "alloc")]
pub(crate) const NO_DEADLINE: u64 = u64::MAX;

/// The queue in which a slot or a generation waits. Each queue is ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Visible until its deadline.
    Expiring,
    /// Hidden since that time.
    Hidden,
    /// Hidden, and kept because an unreachable member may still be updating it.
    Parked,
    /// Hidden because the rest of its typed key has not arrived yet. A full store does not evict it right away.
    Waiting,
    /// Hidden, with parts that some member may be missing while it renews the key. A full store evicts it last.
    Unreplicated,
}

impl Stage {
    pub(crate) const ALL: [Self; 5] = [Self::Expiring, Self::Hidden, Self::Parked, Self::Waiting, Self::Unreplicated];
}
