//! A storage for very large simulated clusters. Data common to all nodes is shared, and a node allocates per-member
//! state only when it learns something about that member.
//!
//! Behaviour is unchanged: the cluster sends exactly the same bytes as with [`Heap`], where every node needs at least
//! 48 bytes per member, or 480 GB in total for 100,000 nodes.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use rumormill_core::storage::{Arena, Buf, Heap, HeapIndex, HeapScratch, Limits, PeerTable, Present, Storage};

/// A storage for very large clusters. Nodes created with [`Member::join_beside`](rumormill_core::Member::join_beside)
/// share their member names.
#[derive(Clone, Copy, Debug)]
pub struct Crowd;

impl Storage for Crowd {
    const LIMITS: Limits = Heap::LIMITS;
    const ADJUSTABLE: bool = true;
    type PerNode<T: Clone> = Shared<T>;
    type PerPeer<T: Copy + 'static> = Sparse<T>;
    type NodeBits = Shared<u64>;
    type IdBytes = Shared<u8>;
    type PerRow<T: Clone> = Shared<T>;
    type PerCell<T: Clone> = Shared<T>;
    type PerKnown<T: Clone> = Shared<T>;
    type PerValue<T: Clone> = Shared<T>;
    type ValueIndex = HeapIndex;
    type DenseBits = Shared<u64>;
    type SetText = Shared<u8>;
    type PerKey<T: Clone> = Shared<T>;
    type KeyIndex = HeapIndex<2>;
    type Texts = Arena;
    type Scratch = HeapScratch;
    type PerRumor<T: Clone> = Shared<T>;
    type PerEvent<T: Clone> = Shared<T>;
    type Payload = Shared<u8>;
    type StagedBytes = Shared<u8>;
    type PerHeld<T: Clone> = Shared<T>;
    type Durable<T: Clone> = Box<T>;
    type Clients<T: Clone> = Present<T>;
    type Relay<T: Clone> = Present<T>;
    type Keyed<T: Clone> = Present<T>;
    type Chosen<T: Clone> = Present<T>;
    type Changing<T: Clone> = Shared<T>;
    type Own = ();
}

/// A copy-on-write buffer that allocates on demand.
#[derive(Clone, Debug)]
pub struct Shared<T> {
    items: Rc<Vec<T>>,
    limit: usize,
}

impl<T> Deref for Shared<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        let items: &mut Vec<T> = Rc::make_mut(&mut self.items);
        items
    }
}

impl<T: Clone> Buf<T> for Shared<T> {
    fn with_limit(limit: usize) -> Self {
        Self { items: Rc::default(), limit }
    }

    fn fill_to(&mut self, len: usize, item: T) {
        self.items = Rc::new(vec![item; len.min(self.limit)]);
    }

    fn limit(&self) -> usize {
        self.limit
    }

    fn push(&mut self, item: T) -> Result<(), T> {
        if self.items.len() == self.limit {
            return Err(item);
        }
        Rc::make_mut(&mut self.items).push(item);
        Ok(())
    }

    fn truncate(&mut self, len: usize) {
        if len < self.items.len() {
            Rc::make_mut(&mut self.items).truncate(len);
        }
    }

    fn extend_all(&mut self, items: &[T]) -> bool {
        if items.len() > self.room() {
            return false;
        }
        Rc::make_mut(&mut self.items).extend_from_slice(items);
        true
    }
}

/// A table becomes dense once more than one in this many items is modified, when a sparse list would be as large and
/// slower.
const DENSE_RATIO: usize = 8;

/// A table that stores only modified items, and computes the others on demand.
#[derive(Clone)]
pub struct Sparse<T> {
    len: usize,
    /// Computes the initial item for an index. `None` until the table is filled.
    make: Option<Rc<dyn Fn(u32) -> T>>,
    touched: Touched<T>,
}

#[derive(Clone)]
enum Touched<T> {
    /// The modified items, sorted by index.
    Few(Vec<(u32, T)>),
    /// All items.
    All(Vec<T>),
}

impl<T> fmt::Debug for Sparse<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (few, all) = self.parts();
        f.debug_struct("Sparse").field("len", &self.len).field("kept", &(few.len() + all.len())).finish_non_exhaustive()
    }
}

impl<T> Sparse<T> {
    /// Returns the sparse and the dense items, one of which is empty.
    fn parts(&self) -> (&[(u32, T)], &[T]) {
        match &self.touched {
            Touched::Few(few) => (few, &[]),
            Touched::All(all) => (&[], all),
        }
    }

    fn find(&self, at: usize) -> Option<&T> {
        match &self.touched {
            Touched::Few(few) => place(few, at).ok().map(|found| &few[found].1),
            Touched::All(all) => all.get(at),
        }
    }
}

/// Returns an item's position, or its insertion point.
fn place<T>(few: &[(u32, T)], at: usize) -> Result<usize, usize> {
    few.binary_search_by_key(&at, |(place, _)| *place as usize)
}

impl<T: Copy + 'static> PeerTable<T> for Sparse<T> {
    fn for_items(_limit: usize) -> Self {
        Self { len: 0, make: None, touched: Touched::Few(Vec::new()) }
    }

    fn fill_with(&mut self, len: usize, item: T) {
        self.fill_from(len, &item, |item, _| *item);
    }

    fn fill_from<C: Clone + 'static>(&mut self, len: usize, context: &C, make: impl Fn(&C, u32) -> T + Copy + 'static) {
        let context = context.clone();
        self.len = len;
        self.make = Some(Rc::new(move |at| make(&context, at)));
    }

    fn grow(&mut self, item: T) {
        match &mut self.touched {
            Touched::Few(few) => few.push((self.len as u32, item)),
            Touched::All(all) => all.push(item),
        }
        self.len += 1;
    }

    fn count(&self) -> usize {
        self.len
    }

    fn item(&self, at: usize) -> Option<T> {
        if at >= self.len {
            return None;
        }

        let make = self.make.as_ref()?;
        Some(self.find(at).copied().unwrap_or_else(|| make(at as u32)))
    }

    fn item_mut(&mut self, at: usize) -> &mut T {
        let item = self.item(at).unwrap_or_else(|| panic!("there is no item {at}"));
        if let Touched::Few(few) = &self.touched
            && few.len() >= self.len / DENSE_RATIO
        {
            self.touched = Touched::All((0..self.len).filter_map(|at| self.item(at)).collect());
        }

        match &mut self.touched {
            Touched::Few(few) => {
                let found = match place(few, at) {
                    Ok(found) => found,
                    Err(free) => {
                        few.insert(free, (at as u32, item));
                        free
                    }
                };
                &mut few[found].1
            }
            Touched::All(all) => &mut all[at],
        }
    }

    fn swap_items(&mut self, one: usize, other: usize) {
        if one != other
            && let Some((here, there)) = self.item(one).zip(self.item(other))
        {
            *self.item_mut(one) = there;
            *self.item_mut(other) = here;
        }
    }

    fn touched_from(&self, first: u32) -> impl Iterator<Item = (u32, T)> {
        let (few, all) = self.parts();
        let (few_before, few_after) = few.split_at(few.partition_point(|(at, _)| *at < first));
        let first = all.len().min(first as usize);
        let places = (first..all.len()).chain(0..first);
        let few = few_after.iter().chain(few_before).copied();
        few.chain(places.map(|at| (at as u32, all[at])))
    }

    fn all_touched(&self) -> impl Iterator<Item = &T> {
        let (few, all) = self.parts();
        few.iter().map(|(_, item)| item).chain(all)
    }
}

#[cfg(test)]
mod tests {
    use rumormill_core::data_type::Application;
    use rumormill_core::{Change, Config, Member, Strategy, Value};

    use super::*;
    use crate::{Cluster, Delay, Links};

    /// How the nodes after the first are created.
    #[derive(Clone, Copy, PartialEq)]
    enum Creation {
        Separate,
        /// They share the tables of the first node.
        Beside,
    }

    /// Returns the hash and count of all messages in a run with writes, loss, a partition and two restarts.
    fn messages<S: Application>(strategy: Strategy, nodes: usize, creation: Creation) -> (u64, u64) {
        let seed = crate::seeds::reseed(11);
        let links = Links { delay: Delay::Uniform { least_us: 0, most_us: 90_000 }, loss: 0.05, ..Links::default() };
        let limits = Limits { nodes, rows: 32, known_peers: 8, values: 64, keys: 16, ..Heap::LIMITS };
        let config = Config { strategy, ..Config::default() };

        let mut first: Option<Member<S>> = None;
        let mut make = |seat: crate::Seat<'_>| {
            let Some(first) = first.as_ref().filter(|_| creation == Creation::Beside) else {
                let member = seat.member_with(config, limits);
                first = Some(member.clone());
                return member;
            };
            Member::join_beside(rumormill_core::Options::new(seat.config(config)), first, seat.id, seat.now).unwrap()
        };
        let mut cluster = Cluster::new(nodes, links, seed, &mut make);

        cluster.partition(&[2]);
        for at in 0..12 {
            let change = [Change::Broadcast(Value::Int(at)), Change::Add(at + 1)][at as usize % 2];
            cluster.with(7 * at as usize % nodes, |node, now| node.update(now, change)).unwrap();
            cluster.run_for_ms(150);
        }
        for restarted in [1, 3] {
            cluster.start(restarted, &mut make);
        }

        cluster.heal();
        cluster.links_mut().loss = 0.0;
        cluster.converge(60_000);
        cluster.fall_silent(120_000);
        (cluster.fingerprint(), cluster.counts().sent)
    }

    #[test]
    #[ignore = "slow; the gate runs it"]
    fn sends_the_same_messages_as_heap_storage() {
        for strategy in Strategy::ALL {
            for nodes in [5, 150] {
                let heap = messages::<Heap>(strategy, nodes, Creation::Separate);
                assert_eq!(messages::<Crowd>(strategy, nodes, Creation::Separate), heap, "{strategy:?}, {nodes} nodes");
                assert_eq!(
                    messages::<Crowd>(strategy, nodes, Creation::Beside),
                    heap,
                    "{strategy:?}, {nodes} nodes, beside"
                );
            }
        }
    }

    #[test]
    fn sparse_and_dense_tables_agree() {
        let mut sparse = Sparse::for_items(100);
        sparse.fill_from(100, &7, |add, at| at + add);
        let mut model: Vec<u32> = (7..107).collect();
        let mut touched = Vec::new();
        for step in 0..60_usize {
            // The factors are coprime to 100, so the steps scatter over the table.
            let one = step * 37 % 100;
            let other = step * 11 % 100;
            sparse.swap_items(one, other);
            model.swap(one, other);
            *sparse.item_mut(one) += 1;
            model[one] += 1;
            touched.extend([one, other]);

            assert_eq!((0..101).map_while(|at| sparse.item(at)).collect::<Vec<_>>(), model);

            // The touched items are listed in cyclic order, from any position.
            let first = step * 13 % 100;
            let order: Vec<(u32, u32)> = sparse.touched_from(first as u32).collect();
            assert!(order.iter().all(|(at, item)| model[*at as usize] == *item));
            assert!(order.is_sorted_by_key(|(at, _)| (*at as usize + 100 - first) % 100), "from {first}: {order:?}");
            assert!(touched.iter().all(|at| order.iter().any(|(found, _)| *found as usize == *at) || step == 0));
            assert_eq!(sparse.all_touched().count(), order.len());
        }
        assert_eq!(sparse.all_touched().count(), 100, "the table should be dense by now");
    }

    #[test]
    fn clone_is_copy_on_write() {
        let mut one = Shared::with_limit(3);
        assert!(one.extend_all(&[1, 2]));
        assert!(!one.extend_all(&[3, 4]), "four items exceed the limit");

        let mut other = one.clone();
        assert!(Rc::ptr_eq(&one.items, &other.items));

        other[0] = 9;
        assert_eq!(one[..], [1, 2]);
        assert_eq!(other[..], [9, 2]);

        assert_eq!(other.push(3), Ok(()));
        assert_eq!(other.push(4), Err(4));
    }
}
