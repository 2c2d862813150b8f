//! Sorted sets, and access to any collection by rank.
//!
//! A sorted set is a hash whose values are scores. Its order is not replicated: a small one is sorted when it is read,
//! and a large one gets a local index (`keyspace/map/heap/orders.rs`), which this module builds and keeps
//! current.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::Range;

use super::encoding::{Key, Name, decode_name};
use super::error::TypeError;
use super::score::encode_score;
use super::transaction::Transaction;
use super::view::{Resolved, View};
use crate::keyspace::map::Order;
use crate::keyspace::typed_entry::Kind;
use crate::replicated::Product;

/// A collection up to this size gets no index.
const UNINDEXED_MEMBERS_MAX: usize = 32;
/// A sorted set of this size is indexed in the background, by this many members at a time, so that no read waits long.
const LARGE_MEMBERS: usize = 4_096;
const PAGE_MEMBERS: usize = 64;

/// An integer with the order of the scores.
fn sortable(score: f64) -> u64 {
    // Adding 0 turns -0 into 0. The bits of negative numbers are in reverse order.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

fn score_of(sortable: u64) -> f64 {
    f64::from_bits(if sortable >> 63 == 1 { sortable & !(1 << 63) } else { !sortable })
}

/// The members of a collection, ordered by score and then by name. A rank counts from 0. The fields of a hash and the
/// members of a set all have the score 0.
pub struct Ranking<'a>(Ranked<'a>);

opaque_debug!(impl[] Ranking<'_>, "Ranking");

enum Ranked<'a> {
    /// The [`sortable`] scores and the names of a small collection.
    Sorted(Vec<(u64, Cow<'a, [u8]>)>),
    Indexed(&'a Order),
}

impl Ranking<'_> {
    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Ranked::Sorted(members) => members.len(),
            Ranked::Indexed(order) => order.len(),
        }
    }

    /// Whether the key is missing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The rank that a member with this score and name has, or would have. O(log members).
    #[must_use]
    pub fn rank(&self, score: f64, name: &[u8]) -> usize {
        self.count_below(sortable(score), name)
    }

    /// The number of members with at most this score. O(log members).
    #[must_use]
    pub fn count_up_to(&self, score: f64) -> usize {
        self.count_below(sortable(score).saturating_add(1), b"")
    }

    fn count_below(&self, score: u64, name: &[u8]) -> usize {
        match &self.0 {
            Ranked::Sorted(members) => {
                members.partition_point(|(other_score, other_name)| (*other_score, &**other_name) < (score, name))
            }
            Ranked::Indexed(order) => order.count_below(score, name),
        }
    }

    /// Visits the names and scores of the members with these ranks, in order. O(log members), plus those visited.
    pub fn for_each(&self, ranks: Range<usize>, mut visit: impl FnMut(&[u8], f64)) {
        match &self.0 {
            Ranked::Sorted(members) => {
                for (score, name) in members.iter().take(ranks.end).skip(ranks.start) {
                    visit(name, score_of(*score));
                }
            }
            Ranked::Indexed(order) => order.for_each(ranks, |score, name| visit(name, score_of(score))),
        }
    }
}

/// When a new index gets its members.
#[derive(Clone, Copy)]
enum Filling {
    Now,
    /// A page with each call of [`Transaction::update_order`].
    InSteps,
}

impl<S: Product> Transaction<'_, S> {
    /// Adds members to a sorted set or replaces their scores, and returns how many are new. NaN counts as 0. Needs
    /// the keyspace.
    ///
    /// # Errors
    /// The key is not a sorted set.
    pub fn set_scores<'f>(
        &mut self,
        key: &Key<'_>,
        members: impl IntoIterator<Item = (&'f [u8], f64)>,
    ) -> Result<usize, TypeError> {
        let members = members.into_iter().map(|(name, score)| (name, encode_score(score)));
        self.insert(&self.open(key), Kind::SortedSet, members, None)
    }

    /// Like [`Found::len`](super::Found::len), but uses an index where that is O(members). 0 for a missing key.
    ///
    /// # Errors
    /// The key is not of this type.
    pub fn count_members(&mut self, key: &Key<'_>, kind: Kind) -> Result<usize, TypeError> {
        let Some(found) = self.get(key) else { return Ok(0) };
        if let Some(len) = found.known_len()
            && found.kind() == kind
        {
            return Ok(len);
        }

        match self.ranking(key, kind).map(|ranking| ranking.len()) {
            Err(TypeError::OutOfMemory) => Ok(self.get(key).map_or(0, |found| found.len())),
            len => len,
        }
    }

    /// The members of a collection in order; none if the key is missing.
    ///
    /// The first call for a large collection builds an index in O(members · log members). A large sorted set usually
    /// has one already. From then on, each change of a member costs O(log members).
    ///
    /// # Errors
    /// The key is not of this type, or the driver's memory limit does not allow the index.
    pub fn ranking(&mut self, key: &Key<'_>, kind: Kind) -> Result<Ranking<'_>, TypeError> {
        let Some(resolved) = self.resolve(&self.open(key), kind)? else {
            return Ok(Ranking(Ranked::Sorted(Vec::new())));
        };

        let members: usize = resolved.merged().map(|generation| generation.members).sum();
        if members > UNINDEXED_MEMBERS_MAX || self.replica.store.map.order(key.as_str()).is_some() {
            if !self.is_indexed(key.as_str(), &resolved) {
                self.start_order(key.as_str(), &resolved, Filling::Now);
            }
            let mut is_complete = false;
            while !is_complete {
                is_complete = self.update_order(key.as_str(), &resolved);
            }
        }

        Ok(Ranking(match self.replica.store.map.order(key.as_str()) {
            Some(order) => Ranked::Indexed(order),
            None if members > UNINDEXED_MEMBERS_MAX => return Err(TypeError::OutOfMemory),
            None => Ranked::Sorted(self.sorted_members(key.as_str())),
        }))
    }

    /// Whether a key has a complete index, so that [`Transaction::ranking`] need not build one.
    #[must_use]
    pub fn has_ranking(&self, key: &Key<'_>) -> bool {
        let is_complete = self.replica.store.map.order(key.as_str()).is_some_and(|order| order.cursor.is_none());
        is_complete && self.view().resolve(&self.open(key)).is_some_and(|set| self.is_indexed(key.as_str(), &set))
    }

    /// Does one step of the work that the next read of a ranking would otherwise have to do.
    pub(crate) fn catch_up_order(&mut self, key: &str) {
        let Some(resolved) = self.view().resolve(&self.view().open(key)) else {
            return self.replica.store.map.drop_order(key);
        };

        if !self.is_indexed(key, &resolved) {
            self.replica.store.map.drop_order(key);
            let members = resolved.merged().map(|generation| generation.members).sum();
            let is_large = resolved.newest.kind == Kind::SortedSet && members >= LARGE_MEMBERS;
            if is_large && self.replica.store.map.has_space_for_order(members) {
                self.start_order(key, &resolved, Filling::InSteps);
            }
        }
        self.update_order(key, &resolved);
    }

    /// Whether a key has an index of exactly its current generations.
    fn is_indexed(&self, key: &str, resolved: &Resolved) -> bool {
        let ids = resolved.merged().map(|generation| &generation.id);
        self.replica.store.map.order(key).is_some_and(|order| order.generations.iter().eq(ids))
    }

    fn sorted_members(&self, key: &str) -> Vec<(u64, Cow<'_, [u8]>)> {
        let members = self.view().found(key).map_or_default(|found| found.scores());
        let mut members: Vec<_> = members.into_iter().map(|(name, score)| (sortable(score), name.to_bytes())).collect();
        members.sort_unstable();
        members
    }

    fn start_order(&mut self, key: &str, resolved: &Resolved, filling: Filling) {
        self.replica.store.map.drop_order(key);
        let mut order = Order::new(resolved.merged().map(|generation| generation.id).collect(), self.overlay.clears);
        match filling {
            Filling::InSteps => order.cursor = Some(0),
            Filling::Now => {
                let fits = self.fill_order(key, &mut order);
                if !fits {
                    return;
                }
            }
        }

        // The overlay may be discarded, so `update_order` has to record which members come from it.
        let uncommitted = self.overlay.ids().filter(|id| id.typed_key() == key);
        order.changed.extend(uncommitted.filter_map(|id| id.member()).map(Box::from));
        self.replica.store.map.store_order(key.into(), Box::new(order));
    }

    /// Indexes all members, a page at a time. Returns false as soon as they are not going to fit.
    fn fill_order(&mut self, key: &str, order: &mut Order) -> bool {
        let mut next = Some(0);
        while let Some((cursor, found)) = next.zip(self.view().found(key)) {
            let map = &self.replica.store.map;
            let page = found.large_page(cursor);
            for (name, score) in found.scores_in(page) {
                let name = name.to_bytes();
                order.insert(map.name_hash(&name), &name, sortable(score));
            }
            next = page.next_start();

            let more = found.known_len().map_or(0, |len| len.saturating_sub(order.len()));
            let fits = self.replica.store.map.make_space_for_order(key, order, more);
            if !fits {
                return false;
            }
        }
        true
    }

    /// Indexes the members that have changed, and the next page if there is one. Returns whether that was the last.
    fn update_order(&mut self, key: &str, resolved: &Resolved) -> bool {
        let Some((key, mut order)) = self.replica.store.map.take_order(key) else { return true };

        let cursor = order.cursor.take();
        if let Some(cursor) = cursor
            && let Some(found) = self.view().found(&key)
        {
            let (page, next) = found.scan_bytes(cursor, PAGE_MEMBERS);
            order.changed.extend(page.iter().map(|[name, _]| Box::from(&*Name::of(name))));
            order.cursor = (next > 0).then_some(next);
        }

        // Whatever the overlay contributed has since been committed or discarded.
        if order.overlay_clears != self.overlay.clears {
            order.overlay_clears = self.overlay.clears;
            order.changed.append(&mut order.uncommitted);
        }

        let map = &self.replica.store.map;
        let open = self.view().open(&key);
        while let Some(text_form) = order.changed.pop_first() {
            // A view with its own flag shows whether this member's score comes from the overlay.
            let is_uncommitted = Cell::new(false);
            let view = View::new(map, Some((self.overlay, &is_uncommitted)), self.clock);
            let field = view.field(&open, resolved, &text_form);
            let score = field.map(|field| if resolved.newest.kind == Kind::SortedSet { field.score() } else { 0.0 });

            let name = decode_name(&text_form);
            order.set(map.name_hash(&name), &name, score.map(sortable));
            if is_uncommitted.get() {
                order.uncommitted.insert(text_form);
            }
        }
        if !order.uncommitted.is_empty() {
            self.has_read_overlay.set(true);
        }

        let is_complete = order.cursor.is_none();
        self.replica.store.map.store_order(key, order);
        is_complete
    }
}
