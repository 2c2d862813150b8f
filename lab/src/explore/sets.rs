//! Sets of the nodes and of the writes of a search. Both are bitmaps, because every step copies them.

/// A set of nodes, by their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeSet(u8);

impl NodeSet {
    pub(super) const EMPTY: Self = Self(0);

    pub(super) fn contains(self, node: impl Into<usize>) -> bool {
        self.intersects(Self::EMPTY.with(node))
    }

    /// This set and one more node. A number beyond the bitmap names no node of the search, and is ignored.
    pub(super) fn with(self, node: impl Into<usize>) -> Self {
        Self(self.0 | 1_u8.checked_shl(node.into() as u32).unwrap_or(0))
    }

    pub(super) fn insert(&mut self, node: impl Into<usize>) {
        *self = self.with(node);
    }

    pub(super) fn remove(&mut self, node: impl Into<usize>) {
        *self = self.difference(Self::EMPTY.with(node));
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(super) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub(super) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(super) fn is_empty(self) -> bool {
        self == Self::EMPTY
    }

    /// The set as input for a hash.
    pub(super) fn bits(self) -> u8 {
        self.0
    }
}

impl FromIterator<usize> for NodeSet {
    fn from_iter<I: IntoIterator<Item = usize>>(nodes: I) -> Self {
        nodes.into_iter().fold(Self::EMPTY, Self::with)
    }
}

/// A set of writes, by their positions in a state's list of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteSet(u32);

impl WriteSet {
    pub(super) const EMPTY: Self = Self(0);

    pub(super) fn contains(self, position: usize) -> bool {
        !self.intersection(Self::EMPTY.with(position)).is_empty()
    }

    /// This set and one more write. A trail from a file can have more writes than the bitmap, and those are ignored.
    fn with(self, position: usize) -> Self {
        Self(self.0 | 1_u32.checked_shl(position as u32).unwrap_or(0))
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(super) fn is_empty(self) -> bool {
        self == Self::EMPTY
    }
}

impl FromIterator<usize> for WriteSet {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        positions.into_iter().fold(Self::EMPTY, Self::with)
    }
}
