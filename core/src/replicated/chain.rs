//! The entries of one row, ordered by dot.
//!
//! This is an intrusive AVL tree (Adelson-Velsky and Landis, "An algorithm for the organization of information", 1962).
//! Its links are stored inside the entries, so a range query over a row needs no second table and no allocation. The
//! height is at most 1.45 log2(entries) for any insertion order, so a peer cannot slow down searches through its choice
//! of dots.

/// The null link.
const NONE: u32 = u32::MAX >> 1;
/// Flag on a child link: this subtree is one level taller than its sibling.
const TALLER: u32 = 1 << 31;

/// The part of an entry that links it into the tree of its row.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// The entry's sequence number in its row. It must not change while the entry is linked.
    pub seq: u64,
    /// Free for the data type to use. The built-in data types store the row here.
    pub note: u32,
    parent: u32,
    /// The left and right child, each with its [`TALLER`] flag.
    children: [u32; 2],
}

impl Link {
    /// Creates the link of an entry that is not in a tree yet.
    #[must_use]
    pub const fn new(seq: u64, note: u32) -> Self {
        Self { seq, note, parent: NONE, children: [NONE; 2] }
    }

    fn child(&self, side: Side) -> u32 {
        self.children[side as usize] & !TALLER
    }

    /// The parent and the children. A missing one is out of range.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(crate) fn neighbours(&self) -> [u32; 3] {
        [self.parent, self.child(Side::Before), self.child(Side::After)]
    }

    fn set_child(&mut self, side: Side, child: u32) {
        let link = &mut self.children[side as usize];
        *link = child | (*link & TALLER);
    }

    /// The side with the taller subtree; `None` if both are equally tall.
    fn taller(&self) -> Option<Side> {
        [Side::Before, Side::After].into_iter().find(|side| self.children[*side as usize] & TALLER != 0)
    }

    fn set_taller(&mut self, taller: Option<Side>) {
        for side in [Side::Before, Side::After] {
            let mark = if taller == Some(side) { TALLER } else { 0 };
            self.children[side as usize] = self.child(side) | mark;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Before,
    After,
}

impl Side {
    const fn other(self) -> Self {
        match self {
            Self::Before => Self::After,
            Self::After => Self::Before,
        }
    }
}

/// An item in a data type's table that contains a [`Link`].
pub trait Linked {
    /// The link.
    fn link(&self) -> &Link;
    /// The link, which only [`Ends`] may modify.
    fn link_mut(&mut self) -> &mut Link;
}

impl Linked for Link {
    fn link(&self) -> &Link {
        self
    }

    fn link_mut(&mut self) -> &mut Link {
        self
    }
}

/// The link of an entry. An out-of-range index, such as [`NONE`], yields a detached link.
#[cfg_attr(not(feature = "fast"), inline(never))]
fn link_of<T: Linked>(items: &[T], at: u32) -> &Link {
    const ALONE: Link = Link::new(0, 0);
    items.get(at as usize).map_or(&ALONE, Linked::link)
}

fn relink<T: Linked>(items: &mut [T], at: u32, change: impl FnOnce(&mut Link)) {
    if let Some(item) = items.get_mut(at as usize) {
        change(item.link_mut());
    }
}

/// The leftmost or rightmost entry of a subtree. O(log entries).
fn outermost<T: Linked>(items: &[T], mut at: u32, side: Side) -> u32 {
    // Bounded by the height of the tree.
    loop {
        let child = link_of(items, at).child(side);
        if child == NONE {
            return at;
        }
        at = child;
    }
}

/// The predecessor or successor of `at`, or [`NONE`]. Amortized O(1) over a traversal, O(log entries) at worst.
fn neighbour<T: Linked>(items: &[T], mut at: u32, side: Side) -> u32 {
    let link = link_of(items, at);
    let child = link.child(side);
    if child != NONE {
        return outermost(items, child, side.other());
    }

    let mut parent = link.parent;
    // Bounded by the height of the tree.
    while parent != NONE {
        let link = link_of(items, parent);
        if link.child(side) != at {
            return parent;
        }
        at = parent;
        parent = link.parent;
    }
    NONE
}

/// The successor of `at` in its row. Amortized O(1) over a traversal, O(log entries) at worst.
fn next<T: Linked>(items: &[T], at: u32) -> Option<u32> {
    let next = neighbour(items, at, Side::After);
    (next != NONE).then_some(next)
}

/// The tree of one row: its root, first entry and last entry. A data type has one `Ends` per row, as in
/// `S::PerRow<Ends>`, and a single table of items for all rows. In each method, `items` is that table and `at` is an
/// index into it.
#[derive(Clone, Debug)]
pub struct Ends {
    root: u32,
    head: u32,
    tail: u32,
}

impl Ends {
    /// The tree of a row without entries.
    #[must_use]
    pub const fn empty() -> Self {
        Self { root: NONE, head: NONE, tail: NONE }
    }

    /// The successor of `at` in its row. Amortized O(1) over a traversal, O(log entries) at worst.
    #[must_use]
    pub fn next<T: Linked>(items: &[T], at: u32) -> Option<u32> {
        next(items, at)
    }

    /// The first entry with a sequence number above `after`. O(log entries), or O(1) if all entries or none qualify.
    #[must_use]
    pub fn seek<T: Linked>(&self, items: &[T], after: u64) -> Option<u32> {
        let found = if self.tail == NONE || link_of(items, self.tail).seq <= after {
            NONE
        } else if link_of(items, self.head).seq > after {
            self.head
        } else {
            self.find_around(items, after)[Side::After as usize]
        };
        (found != NONE).then_some(found)
    }

    /// The last entry with a sequence number up to `limit`. O(log entries), or O(1) if all entries or none qualify.
    #[must_use]
    pub fn floor<T: Linked>(&self, items: &[T], limit: u64) -> Option<u32> {
        let found = if self.tail == NONE || link_of(items, self.head).seq > limit {
            NONE
        } else if link_of(items, self.tail).seq <= limit {
            self.tail
        } else {
            self.find_around(items, limit)[Side::Before as usize]
        };
        (found != NONE).then_some(found)
    }

    /// The first entry.
    #[must_use]
    pub fn head(&self) -> Option<u32> {
        (self.head != NONE).then_some(self.head)
    }

    /// Whether this is the last entry.
    #[must_use]
    pub fn is_tail(&self, at: u32) -> bool {
        self.tail == at
    }

    /// Inserts the entry at `at` in sequence order, after any entries with the same number. O(log entries), or
    /// amortized O(1) when appending.
    pub fn insert<T: Linked>(&mut self, items: &mut [T], at: u32) {
        let before = self.floor(items, link_of(items, at).seq);
        self.insert_after(items, before, at);
    }

    /// Inserts the entry at `at` directly after `before`, or first if `before` is `None`. Costs the same as
    /// [`Ends::insert`].
    pub fn insert_after<T: Linked>(&mut self, items: &mut [T], before: Option<u32>, at: u32) {
        // The entry becomes a leaf: the right child of its predecessor, or else the left child of its successor.
        let (parent, side) = match before {
            None => (self.head, Side::Before),
            Some(before) => match link_of(items, before).child(Side::After) {
                NONE => (before, Side::After),
                after => (outermost(items, after, Side::Before), Side::Before),
            },
        };

        relink(items, at, |link| {
            link.parent = parent;
            link.children = [NONE; 2];
        });
        if parent == NONE {
            *self = Self { root: at, head: at, tail: at };
            return;
        }

        relink(items, parent, |link| link.set_child(side, at));

        if before.is_none() {
            self.head = at;
        }
        if before == Some(self.tail) {
            self.tail = at;
        }

        self.rebalance_after_growth(items, parent, side);
    }

    /// Removes the entry at `at` from the tree. O(log entries).
    pub fn remove<T: Linked>(&mut self, items: &mut [T], at: u32) {
        if self.head == at {
            self.head = neighbour(items, at, Side::After);
        }
        if self.tail == at {
            self.tail = neighbour(items, at, Side::Before);
        }

        let link = *link_of(items, at);
        let before = link.child(Side::Before);
        let after = link.child(Side::After);
        let (shrunk, side) = if before == NONE || after == NONE {
            let only_child = if before == NONE { after } else { before };
            let side = self.replace(items, at, only_child);
            (link.parent, side)
        } else {
            self.replace_with_successor(items, at, &link)
        };

        self.rebalance_after_shrinking(items, shrunk, side);
    }

    /// Replaces the entry at `at`, whose `link` has two children, with its successor. Returns the entry and the side
    /// whose subtree has become shorter.
    #[inline(always)]
    fn replace_with_successor<T: Linked>(&mut self, items: &mut [T], at: u32, link: &Link) -> (u32, Side) {
        let before = link.child(Side::Before);
        let after = link.child(Side::After);
        let successor = outermost(items, after, Side::Before);
        let old = *link_of(items, successor);

        // A direct child keeps its right subtree. A deeper successor leaves that subtree to its parent.
        let is_direct_child = successor == after;
        let shrunk = if is_direct_child {
            (successor, Side::After)
        } else {
            self.replace(items, successor, old.child(Side::After));
            (old.parent, Side::Before)
        };

        self.replace(items, at, successor);
        let after = if is_direct_child { old.child(Side::After) } else { after };
        // Copying the child links also copies the balance.
        relink(items, successor, |successor| successor.children = link.children);
        relink(items, successor, |successor| successor.set_child(Side::After, after));
        relink(items, before, |before| before.parent = successor);
        relink(items, after, |after| after.parent = successor);
        shrunk
    }

    /// Gives the item at `to` the link and the position of the entry at `from`. O(log entries).
    #[cfg(feature = "alloc")]
    pub(crate) fn move_entry<T: Linked>(&mut self, items: &mut [T], from: u32, to: u32) {
        let moved = *link_of(items, from);
        relink(items, to, |link| *link = moved);
        self.insert_after(items, Some(from), to);
        self.remove(items, from);
    }

    /// The last entry up to `limit` and the first one above it. O(log entries).
    fn find_around<T: Linked>(&self, items: &[T], limit: u64) -> [u32; 2] {
        let mut around = [NONE; 2];
        let mut at = self.root;
        // Bounded by the height of the tree.
        while at != NONE {
            let link = link_of(items, at);
            let side = if link.seq <= limit { Side::Before } else { Side::After };
            around[side as usize] = at;
            at = link.child(side.other());
        }
        around
    }

    /// Attaches `new`, which may be [`NONE`], to the parent of `old`. Returns the side of the parent that changed.
    fn replace<T: Linked>(&mut self, items: &mut [T], old: u32, new: u32) -> Side {
        let parent = link_of(items, old).parent;
        relink(items, new, |new| new.parent = parent);
        if parent == NONE {
            self.root = new;
            return Side::Before;
        }

        let side = if link_of(items, parent).child(Side::Before) == old { Side::Before } else { Side::After };
        relink(items, parent, |parent| parent.set_child(side, new));
        side
    }

    /// Restores the balance after the subtree on one side of `at` has become one level taller.
    fn rebalance_after_growth<T: Linked>(&mut self, items: &mut [T], mut at: u32, mut side: Side) {
        // Bounded by the height of the tree.
        while at != NONE {
            let link = *link_of(items, at);
            match link.taller() {
                None => relink(items, at, |link| link.set_taller(Some(side))),
                Some(taller) if taller == side => {
                    self.rotate(items, at, side);
                    return;
                }
                Some(_) => {
                    relink(items, at, |link| link.set_taller(None));
                    return;
                }
            }

            side = side_of(items, at, link.parent);
            at = link.parent;
        }
    }

    /// Restores the balance after the subtree on one side of `at` has become one level shorter.
    fn rebalance_after_shrinking<T: Linked>(&mut self, items: &mut [T], mut at: u32, mut side: Side) {
        // Bounded by the height of the tree.
        while at != NONE {
            let link = *link_of(items, at);
            let mut top = at;
            match link.taller() {
                None => {
                    relink(items, at, |link| link.set_taller(Some(side.other())));
                    return;
                }
                Some(taller) if taller == side => relink(items, at, |link| link.set_taller(None)),
                Some(taller) => {
                    let keeps_height = link_of(items, link.child(taller)).taller().is_none();
                    top = self.rotate(items, at, taller);
                    if keeps_height {
                        return;
                    }
                }
            }

            side = side_of(items, top, link.parent);
            at = link.parent;
        }
    }

    /// Rebalances a subtree that is two levels taller on `side`. Returns its new root.
    fn rotate<T: Linked>(&mut self, items: &mut [T], at: u32, side: Side) -> u32 {
        let child = link_of(items, at).child(side);
        let other = side.other();
        let leaning = link_of(items, child).taller();

        // A single rotation suffices unless the child leans inwards.
        if leaning != Some(other) {
            self.lift(items, child, at, side);
            let was_balanced = leaning.is_none();
            relink(items, at, |link| link.set_taller(was_balanced.then_some(side)));
            relink(items, child, |link| link.set_taller(was_balanced.then_some(other)));
            return child;
        }

        // A double rotation makes the inner grandchild the root.
        let grandchild = link_of(items, child).child(other);
        let leaning = link_of(items, grandchild).taller();
        self.lift(items, grandchild, child, other);
        self.lift(items, grandchild, at, side);

        relink(items, at, |link| link.set_taller((leaning == Some(side)).then_some(other)));
        relink(items, child, |link| link.set_taller((leaning == Some(other)).then_some(side)));
        relink(items, grandchild, |link| link.set_taller(None));
        grandchild
    }

    /// Rotates `child`, which is on `side` of `parent`, into the parent's position.
    fn lift<T: Linked>(&mut self, items: &mut [T], child: u32, parent: u32, side: Side) {
        let between = link_of(items, child).child(side.other());
        self.replace(items, parent, child);
        relink(items, parent, |link| {
            link.set_child(side, between);
            link.parent = child;
        });
        relink(items, between, |link| link.parent = parent);
        relink(items, child, |link| link.set_child(side.other(), parent));
    }
}

/// Whether `at` is the left or right child of `parent`.
fn side_of<T: Linked>(items: &[T], at: u32, parent: u32) -> Side {
    if link_of(items, parent).child(Side::Before) == at { Side::Before } else { Side::After }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::Cell;
    use proptest::prelude::*;
    use std::vec::Vec;

    std::thread_local! {
        static STEPS: Cell<u64> = const { Cell::new(0) };
    }

    fn step() {
        STEPS.with(|steps| steps.set(steps.get() + 1));
    }

    /// How many links this thread has accessed so far.
    fn steps() -> u64 {
        STEPS.with(Cell::get)
    }

    struct Item(Link);

    impl Linked for Item {
        fn link(&self) -> &Link {
            step();
            &self.0
        }
        fn link_mut(&mut self) -> &mut Link {
            step();
            &mut self.0
        }
    }

    fn all(ends: &Ends, items: &[Item]) -> Vec<(u64, u32)> {
        let mut found = Vec::new();
        let mut at = ends.head();
        while let Some(here) = at {
            found.push((items[here as usize].0.seq, here));
            at = next(items, here);
        }
        found
    }

    /// Checks a subtree's parent links and balance flags, and returns its height.
    fn height(items: &[Item], at: u32, parent: u32) -> u32 {
        if at == NONE {
            return 0;
        }
        let link = &items[at as usize].0;
        assert_eq!(link.parent, parent);
        let [before, after] = [Side::Before, Side::After].map(|side| height(items, link.child(side), at));

        let taller = match after.cast_signed() - before.cast_signed() {
            0 => None,
            1 => Some(Side::After),
            -1 => Some(Side::Before),
            other => panic!("subtree heights should differ by at most 1, not {other}"),
        };
        assert_eq!(link.taller(), taller);
        1 + before.max(after)
    }

    fn check(ends: &Ends, items: &[Item], model: &[(u64, u32)]) {
        height(items, ends.root, NONE);
        assert_eq!(all(ends, items), model);
        assert_eq!(ends.head(), model.first().map(|item| item.1));
        for (place, item) in model.iter().enumerate() {
            assert_eq!(ends.is_tail(item.1), place + 1 == model.len());
        }
    }

    proptest! {
        #[test]
        fn chain_matches_a_sorted_list(
            ops in prop::collection::vec((1_u64..60, any::<bool>(), any::<prop::sample::Index>()), 1..120),
            searched in prop::collection::vec(0_u64..64, 1..20),
        ) {
            let mut ends = Ends::empty();
            let mut items = Vec::new();
            let mut model: Vec<(u64, u32)> = Vec::new();

            for (seq, removes, index) in ops {
                if removes && !model.is_empty() {
                    let (_, at) = model.remove(index.index(model.len()));
                    ends.remove(&mut items, at);
                } else {
                    let at = items.len() as u32;
                    items.push(Item(Link::new(seq, at)));
                    ends.insert(&mut items, at);
                    let place = model.partition_point(|item| item.0 <= seq);
                    model.insert(place, (seq, at));
                }
                check(&ends, &items, &model);
            }

            for limit in searched {
                let place = model.partition_point(|item| item.0 <= limit);
                prop_assert_eq!(ends.seek(&items, limit), model.get(place).map(|item| item.1));
                let before = place.checked_sub(1).and_then(|place| model.get(place));
                prop_assert_eq!(ends.floor(&items, limit), before.map(|item| item.1));
            }
        }

        #[test]
        fn insert_after_keeps_the_given_position(
            places in prop::collection::vec(any::<prop::sample::Index>(), 1..80),
        ) {
            let mut ends = Ends::empty();
            let mut items = Vec::new();
            let mut model: Vec<(u64, u32)> = Vec::new();

            for place in places {
                let place = place.index(model.len() + 1);
                let at = items.len() as u32;
                let before = place.checked_sub(1).map(|before| model[before].1);
                items.push(Item(Link::new(5, at)));
                ends.insert_after(&mut items, before, at);
                model.insert(place, (5, at));
                check(&ends, &items, &model);
            }
        }
    }

    const MANY: u32 = 100_000;

    /// Maps an insertion index to a sequence number.
    type Order = fn(u32) -> u64;

    /// A chain, and the steps per insertion that it took.
    struct Filled {
        ends: Ends,
        items: Vec<Item>,
        mean: f64,
        max: u64,
    }

    /// Inserts [`MANY`] entries with these sequence numbers.
    fn fill(seq: impl Fn(u32) -> u64) -> Filled {
        let mut ends = Ends::empty();
        let mut items: Vec<Item> = Vec::new();
        let start = steps();
        let mut max = 0;

        for at in 0..MANY {
            items.push(Item(Link::new(seq(at), 0)));
            let before = steps();
            ends.insert(&mut items, at);
            max = max.max(steps() - before);
        }

        let mean = (steps() - start) as f64 / f64::from(MANY);
        Filled { ends, items, mean, max }
    }

    const fn random(at: u32) -> u64 {
        crate::id::mix(at as u64)
    }

    #[test]
    fn insert_and_remove_are_logarithmic_in_any_order() {
        let log = f64::from(MANY).log2();
        let orders: [(&str, Order); 5] = [
            ("random", random),
            ("descending", |at| u64::from(MANY - at)),
            ("from both ends", |at| if at % 2 == 0 { u64::from(at) } else { u64::from(2 * MANY - at) }),
            ("towards the middle", |at| if at % 2 == 0 { u64::from(at) } else { 1 << 40 | u64::from(MANY - at) }),
            ("one number", |_| 7),
        ];

        for (name, order) in orders {
            let Filled { mut ends, mut items, mean, max } = fill(order);
            assert!(mean <= 4.0 * log, "{name}: {mean} steps on average");
            assert!(max as f64 <= 12.0 * log, "{name}: {max} steps");
            // An AVL tree is at most about 1.44 times as high as a perfectly balanced one.
            assert!(f64::from(height(&items, ends.root, NONE)) <= 1.45 * log, "{name}");

            let before = steps();
            for at in (0..MANY).step_by(3) {
                ends.remove(&mut items, at);
            }
            let mean = (steps() - before) as f64 / f64::from(MANY / 3);
            assert!(mean <= 4.0 * log, "{name}: {mean} steps per removal");
            height(&items, ends.root, NONE);
        }
    }

    #[test]
    fn append_takes_amortized_constant_steps() {
        let Filled { mean, .. } = fill(u64::from);
        assert!(mean <= 26.0, "{mean}");
    }

    #[test]
    fn traversal_is_linear_and_seek_is_logarithmic() {
        let Filled { ends, items, .. } = fill(random);

        let before = steps();
        assert_eq!(all(&ends, &items).len(), MANY as usize);
        assert!(steps() - before <= 3 * u64::from(MANY), "{}", steps() - before);

        let before = steps();
        for at in 1..1_001 {
            assert!(ends.seek(&items, random(at) - 1).is_some_and(|found| items[found as usize].0.seq == random(at)));
        }
        let mean = (steps() - before) as f64 / 1_000.0;
        assert!(mean <= 1.45 * f64::from(MANY).log2() + 2.0, "{mean}");
    }
}
