//! The hashes in a digest, which two nodes compare to find out whether they have the same state.

/// Order-independent hashes of the version vector and the state. Two nodes with equal sums have the same state.
///
/// The vector alone is not enough. Two nodes can have equal vectors but different states if an entry was merged out of
/// order and its author crashed, or if an entry was superseded and its successor never arrived. Such nodes need a
/// repair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Sum {
    /// Hash of all frontiers.
    pub vector: u64,
    /// Fingerprint of the state of all data types.
    pub state: u64,
}

impl Sum {
    /// The *short digest*: both hashes combined into 64 bits.
    #[must_use]
    pub const fn short(&self) -> u64 {
        crate::id::mix2(self.vector, self.state)
    }

    /// Whether this is the digest of a node that has never had a change.
    pub(crate) const fn is_empty(self) -> bool {
        self.vector == 0
    }
}
