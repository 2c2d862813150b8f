//! A compact ordered set of byte strings that can count ranges.
//!
//! It is a B+ tree, whose leaves compress common prefixes (`leaf.rs`). Every operation is O(log names). Nodes are never
//! merged, and are freed when they become empty.

extern crate alloc;

mod leaf;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use leaf::{Entry, Position, insert_into, lengths, remove_from};

/// A leaf is split when it exceeds both of these.
const LEAF_BYTES: usize = 768;
const LEAF_NAMES_MIN: usize = 8;
const CHILDREN_MAX: usize = 64;
const SAMPLED_CHILDREN: usize = 8;

/// See the module.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct NameSet(Subtree);

opaque_debug!(impl[] NameSet, "NameSet");

#[derive(Clone, Default)]
struct Subtree {
    /// A lower bound of the names. Not used for a first child.
    start: Bound,
    len: usize,
    node: Node,
}

/// A name that can mostly be compared without following its pointer.
#[derive(Clone, Default)]
struct Bound {
    head: u64,
    name: Box<[u8]>,
}

/// The first bytes of a name, padded with zeros. Names with different heads have the order of their heads.
#[inline]
fn head_of(name: &[u8]) -> u64 {
    let mut head = [0; 8];
    for (to, from) in head.iter_mut().zip(name) {
        *to = *from;
    }
    u64::from_be_bytes(head)
}

#[derive(Clone)]
enum Node {
    Leaf(Vec<u8>),
    /// Never empty.
    Branch(Vec<Subtree>),
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl NameSet {
    /// The number of names.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len
    }

    /// Whether there are no names.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    /// An estimate of the allocated bytes, from a few paths through the tree.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.0.memory()
    }

    /// Adds a name.
    pub fn insert(&mut self, name: &[u8]) {
        let is_new = self.0.insert(name);
        if !is_new {
            return;
        }

        if let Some(right) = self.0.split() {
            let left = core::mem::take(&mut self.0);
            self.0 =
                Subtree { start: Bound::default(), len: left.len + right.len, node: Node::Branch(vec![left, right]) };
        }
    }

    /// Returns whether the name existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let existed = self.0.remove(name);
        if existed && self.is_empty() {
            *self = Self::default();
        }
        existed
    }

    /// The number of names below `name`.
    pub(crate) fn rank(&self, name: &[u8]) -> usize {
        self.0.rank(name)
    }

    /// Visits the names with these ranks in order.
    pub(crate) fn visit_ranks(&self, ranks: Range<usize>, mut visit: impl FnMut(&[u8])) {
        self.0.visit_ranks(ranks, &mut visit);
    }

    /// The number of names that start with `prefix`.
    #[must_use]
    pub fn count(&self, prefix: &[u8]) -> usize {
        // The range ends at the smallest name that is above all names with the prefix.
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map_or(self.len(), |last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            self.0.rank(&end)
        });
        end - self.0.rank(prefix)
    }

    /// Visits the names from `from` on in order, until `visit` returns false.
    pub fn visit_from(&self, from: &[u8], mut visit: impl FnMut(&[u8]) -> bool) {
        self.0.visit_from(from, &mut visit);
    }
}

fn child_for(children: &[Subtree], name: &[u8]) -> usize {
    let head = head_of(name);
    let is_at_most_name = |start: &Bound| if start.head == head { *start.name <= *name } else { start.head < head };
    children[1..].partition_point(|child| is_at_most_name(&child.start))
}

impl Subtree {
    fn memory(&self) -> usize {
        let below = match &self.node {
            Node::Leaf(leaf) => leaf.capacity(),
            Node::Branch(children) => {
                let sample = children.iter().step_by(children.len().div_ceil(SAMPLED_CHILDREN).max(1));
                let sampled = sample.len().max(1);
                sample.map(Self::memory).sum::<usize>() / sampled * children.len()
            }
        };
        size_of::<Self>() + self.start.name.len() + below
    }

    /// Returns whether the name is new.
    fn insert(&mut self, name: &[u8]) -> bool {
        let is_new = match &mut self.node {
            Node::Leaf(leaf) => insert_into(leaf, name),
            Node::Branch(children) => {
                let at = child_for(children, name);
                let is_new = children[at].insert(name);
                if let Some(right) = children[at].split() {
                    children.reserve_exact(1);
                    children.insert(at + 1, right);
                }
                is_new
            }
        };
        self.len += usize::from(is_new);
        is_new
    }

    /// Returns whether the name existed.
    fn remove(&mut self, name: &[u8]) -> bool {
        let existed = match &mut self.node {
            Node::Leaf(leaf) => remove_from(leaf, name),
            Node::Branch(children) => {
                let at = child_for(children, name);
                let existed = children[at].remove(name);
                if children[at].len == 0 {
                    children.remove(at);
                }
                existed
            }
        };
        self.len -= usize::from(existed);
        existed
    }

    /// Splits off the upper half if the node is too large.
    fn split(&mut self) -> Option<Self> {
        let right = match &mut self.node {
            Node::Leaf(leaf) if leaf.len() > LEAF_BYTES && self.len > LEAF_NAMES_MIN => {
                // Decode the names up to the middle one.
                let mut name = Vec::new();
                let mut middle = Entry::at(leaf, 0)?;
                middle.decode_into(&mut name);
                for _ in 0..self.len / 2 {
                    middle = Entry::at(leaf, middle.end)?;
                    middle.decode_into(&mut name);
                }

                // The first name of a leaf is stored whole. Its first differing byte suffices to separate the leaves.
                let right = [&lengths(0, name.len()), &name[..], &leaf[middle.end..]].concat();
                let start = &name[..=middle.shared];
                let start = Bound { head: head_of(start), name: start.into() };
                let kept = middle.start;
                leaf.truncate(kept);
                leaf.shrink_to_fit();
                Self { start, len: self.len - self.len / 2, node: Node::Leaf(right) }
            }
            Node::Branch(children) if children.len() > CHILDREN_MAX => {
                let mut right = children.split_off(children.len() / 2);
                children.shrink_to_fit();
                let start = core::mem::take(&mut right[0].start);
                let len = right.iter().map(|child| child.len).sum();
                Self { start, len, node: Node::Branch(right) }
            }
            Node::Leaf(_) | Node::Branch(_) => return None,
        };

        self.len -= right.len;
        Some(right)
    }

    /// The number of names below `name`.
    fn rank(&self, name: &[u8]) -> usize {
        match &self.node {
            Node::Leaf(leaf) => Position::of(leaf, name).rank,
            Node::Branch(children) => {
                let at = child_for(children, name);
                children[..at].iter().map(|child| child.len).sum::<usize>() + children[at].rank(name)
            }
        }
    }

    fn visit_ranks(&self, mut ranks: Range<usize>, visit: &mut impl FnMut(&[u8])) {
        match &self.node {
            Node::Leaf(leaf) => {
                let mut name = Vec::new();
                for (rank, entry) in Entry::all(leaf).take(ranks.end).enumerate() {
                    entry.decode_into(&mut name);
                    if rank >= ranks.start {
                        visit(&name);
                    }
                }
            }
            Node::Branch(children) => {
                for child in children {
                    if ranks.is_empty() {
                        return;
                    }
                    if ranks.start < child.len {
                        child.visit_ranks(ranks.clone(), visit);
                    }
                    ranks = ranks.start.saturating_sub(child.len)..ranks.end.saturating_sub(child.len);
                }
            }
        }
    }

    /// Returns false once `visit` has done so.
    fn visit_from(&self, from: &[u8], visit: &mut impl FnMut(&[u8]) -> bool) -> bool {
        match &self.node {
            Node::Leaf(leaf) => {
                let mut name = Vec::new();
                for entry in Entry::all(leaf) {
                    entry.decode_into(&mut name);
                    if *name >= *from && !visit(&name) {
                        return false;
                    }
                }
            }
            Node::Branch(children) => {
                for child in &children[child_for(children, from)..] {
                    if !child.visit_from(from, visit) {
                        return false;
                    }
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::format;

    use super::*;

    fn heap_bytes(tree: &Subtree) -> usize {
        tree.start.name.len()
            + match &tree.node {
                Node::Leaf(leaf) => leaf.capacity(),
                Node::Branch(all) => all.capacity() * size_of::<Subtree>() + all.iter().map(heap_bytes).sum::<usize>(),
            }
    }

    #[test]
    fn the_set_matches_a_btree_while_growing_and_shrinking() {
        let (mut set, mut model, mut state) = (NameSet::default(), BTreeSet::new(), 1_u64);
        let mut random = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ((state >> 33) % below) as usize
        };
        let mut has_three_levels = false;
        for step in 0..12_000 {
            let mut name: Vec<u8> = (0..random(8)).map(|_| [0, 1, 0x80, 0xff][random(4)]).collect();
            name.resize(name.len() + 150 * random(3), 7);
            if step < 6_000 && random(4) > 0 || random(8) == 0 {
                set.insert(&name);
                model.insert(name.clone());
            } else {
                let stored = model.range(name.clone()..).next().filter(|_| step >= 6_000).unwrap_or(&name).clone();
                set.remove(&stored);
                model.remove(&stored);
            }
            assert_eq!(set.len(), model.len());
            has_three_levels |= matches!(&set.0.node, Node::Branch(all) if matches!(all[0].node, Node::Branch(_)));
            if step % 100 == 0 {
                let (prefix, mut found) = (&name[..name.len().min(random(3))], Vec::new());
                assert_eq!(set.count(prefix), model.iter().filter(|name| name.starts_with(prefix)).count());
                set.visit_from(&name, |name| {
                    found.push(name.to_vec());
                    found.len() < 50
                });
                let (rank, mut ranked) = (set.rank(&name), Vec::new());
                set.visit_ranks(rank..rank + 50, |name| ranked.push(name.to_vec()));
                assert!(found == ranked && found.iter().eq(model.range(name..).take(50)));
            }
        }
        assert!(model.iter().all(|name| set.remove(name)));
        assert!(has_three_levels && heap_bytes(&set.0) == 0);
    }

    #[test]
    fn similar_names_take_a_fraction_of_their_length() {
        let mut set = NameSet::default();
        (0..5_000_u64).for_each(|at| set.insert(format!("session:{:012}", at * 7_919 % 5_003).as_bytes()));
        assert!(heap_bytes(&set.0) < 5 * set.len(), "{}", heap_bytes(&set.0));
    }
}
