//! Coverage counters for rarely executed code paths. Simulations use them to check that a campaign actually exercised
//! each path.
//!
//! Without the feature `rare`, the counters are compiled out.

/// A counted code path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rare {
    /// Two states with equal version vectors differ. All entries are compared.
    EqualVectorsDiffer,
    /// With strategy `relay`, a new incarnation repeats its request for missing entries.
    AsksAgain,
    /// The source of a state transfer is replaced before the transfer completes.
    SourceReplaced,
    /// The send window to a peer is full.
    WindowFull,
    /// A whole send window timed out.
    WindowLost,
    /// With strategy `relay`, the first rank passes to the next member.
    RankHandedOn,
    /// Like `RankHandedOn`, but observed by a node that suspects a peer.
    RankHandedOnInDoubt,
    /// A tombstone is purged because all members have the deletion.
    TombstoneForgotten,
    /// Like `TombstoneForgotten`, but after a member has lost its state.
    TombstoneForgottenAfterLoss,
    /// A stale write to a deleted key arrived, and the key was deleted again.
    DeletedAgain,
    /// A node moves to a larger incarnation number, because its current number was already used.
    SessionTaken,
    /// A peer reports changes in this node's row that this node did not make.
    OwnRowClaimed,
}

impl Rare {
    /// All counted paths.
    pub const ALL: [Self; 12] = [
        Self::EqualVectorsDiffer,
        Self::AsksAgain,
        Self::SourceReplaced,
        Self::WindowFull,
        Self::WindowLost,
        Self::RankHandedOn,
        Self::RankHandedOnInDoubt,
        Self::TombstoneForgotten,
        Self::TombstoneForgottenAfterLoss,
        Self::DeletedAgain,
        Self::SessionTaken,
        Self::OwnRowClaimed,
    ];

    /// How often the nodes in this process took the path.
    #[cfg(feature = "rare")]
    #[must_use]
    pub fn count(self) -> u32 {
        counts::COUNTS[self as usize].load(core::sync::atomic::Ordering::Relaxed)
    }
}

/// Counts one execution of the path if the condition is true.
#[inline(always)]
pub(crate) fn reached(place: Rare, condition: bool) {
    #[cfg(feature = "rare")]
    if condition {
        counts::COUNTS[place as usize].fetch_add(1, core::sync::atomic::Ordering::Relaxed);
    }
    #[cfg(not(feature = "rare"))]
    let _ = (place, condition);
}

#[cfg(feature = "rare")]
mod counts {
    use core::sync::atomic::AtomicU32;

    pub(super) static COUNTS: [AtomicU32; super::Rare::ALL.len()] =
        [const { AtomicU32::new(0) }; super::Rare::ALL.len()];
}
