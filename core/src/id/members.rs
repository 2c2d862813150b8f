//! The member table, and the parsing of row names.

use super::hash::{hash_bytes, mix2};
use super::sort::heap_sort;
use super::{NodeIndex, Ranks, json_len};
use crate::storage::{Buf, INCARNATION_MAX, Part as _, Storage};

/// Why a list of node ids was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotACluster {
    /// The number of ids exceeds the storage's capacity.
    TooMany,
    /// An id is empty, too long, or ends in `@` and digits like a row name.
    BadId,
    /// An id is listed twice.
    Twice,
    /// This node's own id is not in the list.
    Absent,
}

/// The location of an id in `Members::bytes`.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: u32,
    len: u16,
}

/// The ids of all known nodes, and which of those nodes are members. Lookup by id is O(log n).
#[derive(Clone)]
pub struct Members<S: Storage> {
    bytes: S::IdBytes,
    /// Indexed by [`NodeIndex`]. The initial members come first, sorted by id.
    spans: S::PerNode<Span>,
    listed: usize,
    ranks: Ranks<S>,
    /// All node indices, sorted by id. Empty until a node outside the initial list becomes known.
    sorted: S::Changing<u32>,
    id_bytes: usize,
    me: NodeIndex,
    fingerprint: u32,
    /// The union of [`initial_bit`] over all ids. `None` on fixed storage.
    initials: Option<S::Chosen<u64>>,
}

/// One bit that depends on the first byte of an id.
#[inline(always)]
const fn initial_bit(initial: u8) -> u64 {
    1 << (initial % 64)
}

impl<S: Storage> core::fmt::Debug for Members<S> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<S: Storage> Members<S> {
    /// Creates an empty table with capacity for `nodes` ids of `id_bytes` bytes each.
    #[inline(always)]
    #[must_use]
    pub(crate) fn new(nodes: usize, id_bytes: usize) -> Self {
        Self {
            bytes: S::IdBytes::with_limit(nodes.saturating_mul(id_bytes)),
            spans: S::PerNode::with_limit(nodes),
            listed: 0,
            ranks: Ranks::of(0),
            sorted: S::Changing::with_limit(0),
            id_bytes,
            me: NodeIndex(0),
            fingerprint: 0,
            // An id in JSON can start with an escape, which may stand for any character.
            initials: S::Chosen::new(initial_bit(b'\\')),
        }
    }

    /// Sets the initial members. Call once. O(n log n).
    ///
    /// # Errors
    /// Reports the first problem with the list, and leaves the table empty.
    pub fn set<'a>(&mut self, me: &str, ids: impl Iterator<Item = &'a str>) -> Result<(), NotACluster> {
        self.clear();
        let done = self.fill(me, ids);
        if done.is_err() {
            self.clear();
        }
        done
    }

    /// Like [`Members::set`], for a cluster of at most `max` members.
    #[inline(always)]
    pub(crate) fn set_within<'a>(
        &mut self,
        max: usize,
        me: &str,
        ids: impl Iterator<Item = &'a str>,
    ) -> Result<(), NotACluster> {
        self.set(me, ids)?;

        let checked = self.check_len(max);
        if checked.is_err() {
            self.clear();
        }
        checked
    }

    /// Checks the number of members. A full table does not enforce `max` in the keyspace, whose tables also have space
    /// for the names of former members.
    #[inline(always)]
    pub(crate) fn check_len(&self, max: usize) -> Result<(), NotACluster> {
        if S::ADJUSTABLE && self.len() > max { Err(NotACluster::TooMany) } else { Ok(()) }
    }

    fn fill<'a>(&mut self, me: &str, ids: impl Iterator<Item = &'a str>) -> Result<(), NotACluster> {
        for id in ids {
            self.add(id)?;
        }
        self.finish(me)
    }

    /// Adds one id to the table under construction.
    ///
    /// # Errors
    /// The id is invalid, or the table is full. The caller must then call [`Members::clear`].
    pub(crate) fn add(&mut self, id: &str) -> Result<(), NotACluster> {
        if !is_valid_id(id, self.id_bytes) {
            return Err(NotACluster::BadId);
        }

        let span = Span { start: self.bytes.len() as u32, len: id.len() as u16 };
        let fits = self.bytes.extend_all(id.as_bytes());
        if !fits {
            return Err(NotACluster::TooMany);
        }
        self.spans.push(span).map_err(|_| NotACluster::TooMany)?;

        if let Some(initials) = self.initials.as_deref_mut()
            && let Some(initial) = id.bytes().next()
        {
            *initials |= initial_bit(initial);
        }
        Ok(())
    }

    /// Sorts the added ids and looks up this node's own id.
    ///
    /// # Errors
    /// The ids do not form a valid cluster. The caller must then call [`Members::clear`].
    pub(crate) fn finish(&mut self, me: &str) -> Result<(), NotACluster> {
        let Self { bytes, spans, .. } = self;
        heap_sort(spans, |a, b| bytes_of(bytes, a) < bytes_of(bytes, b));
        if spans.iter().zip(spans.iter().skip(1)).any(|(a, b)| bytes_of(bytes, a) == bytes_of(bytes, b)) {
            return Err(NotACluster::Twice);
        }

        self.listed = spans.len();
        self.ranks = Ranks::of(spans.len());
        self.me = self.find(me).ok_or(NotACluster::Absent)?;

        let hash = self.iter().fold(0, |hash, id| mix2(hash, hash_bytes(id.as_bytes())));
        self.fingerprint = hash as u32;
        Ok(())
    }

    /// Removes all ids.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.sorted.clear();
        self.listed = 0;
        self.ranks = Ranks::of(0);
    }

    /// Looks up this node's own id in a table that was copied from another member.
    ///
    /// # Errors
    /// The id is not among the members. Nothing changed.
    pub(crate) fn set_me(&mut self, me: &str) -> Result<(), NotACluster> {
        self.me = self.find(me).ok_or(NotACluster::Absent)?;
        Ok(())
    }

    /// Number of members, this node included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranks.len()
    }

    /// Number of known nodes, including non-members.
    #[must_use]
    pub fn known(&self) -> usize {
        self.spans.len()
    }

    /// The maximum length of an id in JSON, in bytes.
    #[must_use]
    pub(crate) fn id_bytes_max(&self) -> usize {
        self.id_bytes
    }

    /// Number of nodes in the initial member list. They have the lowest indices.
    #[must_use]
    pub fn listed(&self) -> usize {
        self.listed
    }

    /// The current members and their order.
    #[must_use]
    pub fn ranks(&self) -> &Ranks<S> {
        &self.ranks
    }

    /// Whether the cluster is not known yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeIndex {
        self.me
    }

    /// A hash of all ids. It is equal on all nodes that have the same members.
    #[must_use]
    pub(crate) fn fingerprint(&self) -> u32 {
        self.fingerprint
    }

    /// The id of a node, or an empty string if the index is out of range.
    #[must_use]
    pub fn id(&self, node: NodeIndex) -> &str {
        self.spans.get(node.at()).and_then(|span| core::str::from_utf8(self.text(span)).ok()).unwrap_or("")
    }

    /// The id of a node as bytes, which skips UTF-8 validation.
    #[must_use]
    #[inline]
    pub(crate) fn id_bytes(&self, node: NodeIndex) -> &[u8] {
        self.spans.get(node.at()).map_or(&[], |span| self.text(span))
    }

    /// The ids of all members, in bytewise order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.ranks.iter().map(|node| self.id(node))
    }

    /// The ids of all known nodes, in index order.
    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        (0..self.known()).map(|at| self.id(NodeIndex(at as u32)))
    }

    /// False only if no node has this id, given in JSON without quotes. It spares most clients a lookup. O(1).
    #[inline(always)]
    pub(crate) fn may_contain(&self, json_id: &[u8]) -> bool {
        let Some(initials) = self.initials.as_deref() else { return true };
        let [initial, ..] = json_id else { return false };
        initials & initial_bit(*initial) != 0
    }

    /// Looks up a node by id, whether or not it is a member.
    #[must_use]
    pub fn find(&self, id: &str) -> Option<NodeIndex> {
        if S::MEMBERS_CHANGE && !self.sorted.is_empty() {
            let found = self.sorted.binary_search_by(|node| self.id_bytes(NodeIndex(*node)).cmp(id.as_bytes())).ok()?;
            return self.sorted.get(found).copied().map(NodeIndex);
        }

        let found = self.spans.binary_search_by(|span| self.text(span).cmp(id.as_bytes())).ok()?;
        Some(NodeIndex(found as u32))
    }

    /// Assigns an index to a node that has none yet. This does not make the node a member. O(nodes).
    ///
    /// # Errors
    /// The table is full, or the id is invalid.
    pub(crate) fn add_node(&mut self, id: &str) -> Result<NodeIndex, NotACluster> {
        if let Some(known) = self.find(id) {
            return Ok(known);
        }

        let known = self.known();
        let limit = self.spans.limit();
        if known == limit {
            return Err(NotACluster::TooMany);
        }
        self.add(id)?;

        // The initial members need neither table, because their indices follow the order of their ids.
        if self.sorted.is_empty() {
            self.sorted = S::Changing::with_limit(limit);
            for node in 0..known as u32 {
                // Cannot fail: the table has capacity for every node.
                let _ = self.sorted.push(node);
            }
        }
        if self.ranks.numbers().is_empty() {
            self.ranks.begin(known, limit);
        }

        self.ranks.add_node();
        let place = self.sorted.partition_point(|node| self.id_bytes(NodeIndex(*node)) < id.as_bytes());
        let _ = self.sorted.push(known as u32);
        if let Some(moved) = self.sorted.get_mut(place..) {
            moved.rotate_right(1);
        }
        Ok(NodeIndex(known as u32))
    }

    /// Adds a node to the membership, or removes it. O(nodes).
    pub(crate) fn set_member(&mut self, node: NodeIndex, is_member: bool) {
        if self.ranks.contains(node) == is_member {
            return;
        }

        if self.ranks.numbers().is_empty() {
            self.ranks.begin(self.known(), self.spans.limit());
        }
        let Self { ranks, spans, bytes, .. } = self;
        let text = |node: u32| spans.get(node as usize).map_or(&[][..], |span| bytes_of(bytes, span));
        ranks.set(node, is_member, |other| text(other) < text(node.0));
    }

    /// Looks up a node by id, trying `expected` first because messages list members in order.
    #[must_use]
    pub(crate) fn find_at(&self, expected: NodeIndex, id: &str) -> Option<NodeIndex> {
        let is_expected = self.spans.get(expected.at()).is_some_and(|span| self.text(span) == id.as_bytes());
        if is_expected { Some(expected) } else { self.find(id) }
    }

    /// Parses a row name into node and epoch: `"n1"` is epoch 0 of node `n1`, and `"n1@k"` is its epoch k.
    #[must_use]
    pub(crate) fn find_row(&self, name: &str) -> Option<(NodeIndex, u64)> {
        match split_row(name) {
            Some((id, incarnation)) => Some((self.find(id)?, incarnation)),
            None => Some((self.find(name)?, 0)),
        }
    }

    fn text(&self, span: &Span) -> &[u8] {
        bytes_of(&self.bytes, span)
    }
}

fn bytes_of<'a>(bytes: &'a [u8], span: &Span) -> &'a [u8] {
    let start = span.start as usize;
    bytes.get(start..start + usize::from(span.len)).unwrap_or(&[])
}

/// Splits `name` at its last `@`.
fn split_last(name: &str) -> Option<(&str, &str)> {
    let at = name.bytes().rposition(|byte| byte == b'@')?;
    Some((name.get(..at)?, name.get(at + 1..)?))
}

fn split_row(name: &str) -> Option<(&str, u64)> {
    let (id, digits) = split_last(name)?;
    let is_canonical = digits.bytes().all(|byte| byte.is_ascii_digit()) && !digits.starts_with('0');
    let epoch = digits.parse().ok()?;
    (is_canonical && epoch <= INCARNATION_MAX).then_some((id, epoch))
}

/// Extracts the node id from a row name.
#[must_use]
pub(crate) fn id_of_row(name: &str) -> &str {
    split_row(name).map_or(name, |(id, _)| id)
}

/// Whether a string is a valid node id: not empty, at most `max` bytes in JSON, and not ending like a row name.
#[must_use]
pub(crate) fn is_valid_id(id: &str, max: usize) -> bool {
    !id.is_empty() && json_len(id) <= max && !ends_like_a_row(id)
}

fn ends_like_a_row(id: &str) -> bool {
    split_last(id).is_some_and(|(_, tail)| tail.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Tiny;

    #[test]
    fn members_are_found_by_id_and_by_row_name() {
        let mut members = Members::<Tiny>::new(8, 64);
        members.set("n2", ["n10", "n2", "n1"].into_iter()).unwrap();
        assert_eq!(members.iter().collect::<std::vec::Vec<_>>(), ["n1", "n10", "n2"]);
        assert_eq!(members.me(), NodeIndex(2));
        assert_eq!(members.find_row("n10"), Some((NodeIndex(1), 0)));
        assert_eq!(members.find_row("n10@77"), Some((NodeIndex(1), 77)));
        assert_eq!(members.find_row("n10@077"), None);
        assert_eq!(members.find_row("n3"), None);
    }

    #[test]
    fn invalid_lists_leave_the_table_empty() {
        let mut members = Members::<Tiny>::new(8, 16);
        for (me, ids, why) in [
            ("a", &["a", "b", "a"][..], NotACluster::Twice),
            ("c", &["a", "b"], NotACluster::Absent),
            ("a", &["a", ""], NotACluster::BadId),
            ("a", &["a", "b@5"], NotACluster::BadId),
            ("a", &["a", "bbbbbbbbbbbbbbbbb"], NotACluster::BadId),
            ("a", &["a", "b", "c", "d", "e", "f", "g", "h", "i"], NotACluster::TooMany),
        ] {
            assert_eq!(members.set(me, ids.iter().copied()), Err(why));
            assert!(members.is_empty());
        }
    }
}
