//! Finds the members at the two ends of a range of ranks, for a removal in steps.
//!
//! Ranks shift with each step, and with the writes of other clients. The removal therefore takes what lies between
//! these two members, by score and name. Without an index, finding one takes a few scans of the set, in bounded steps.

use std::cmp::Ordering;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key, Kind, Transaction};

use super::ranges::{Order, RankSpan};
use super::ranking::{Member, Ranking, compare, scan_members};
use crate::error::{Cause, Error, Result};

/// A round of a search divides its window at this many members.
const SAMPLE_MEMBERS: usize = 2_048;
/// Three rounds suffice for any set that fits into memory, unless its names were chosen for their hashes.
const ROUNDS_MAX: u32 = 16;
const NOT_FOUND: Error =
    Error::fixed("TRYAGAIN the ranks could not be found, and nothing was changed; retry, or use ZREMRANGEBYSCORE")
        .caused_by(Cause::Unavailable);

/// One end of the range.
#[derive(Debug, Default)]
enum Bound {
    #[default]
    Unknown,
    Searching(Box<Search>),
    /// The range includes this place, whether or not its member still exists.
    At(Member<'static>),
    BeforeAll,
    AfterAll,
}

impl Bound {
    fn is_known(&self) -> bool {
        !matches!(self, Self::Unknown | Self::Searching(_))
    }

    /// Runs one step of the search for a rank, which counts from the end if it is negative.
    fn search(&mut self, set: &Found<'_, '_, Heap>, rank: i64) -> Result {
        if matches!(self, Self::Unknown) {
            *self = Self::Searching(Box::new(Search::new(rank)));
        }
        if let Self::Searching(search) = self
            && let Some(bound) = search.step(set)?
        {
            *self = bound;
        }
        Ok(())
    }

    /// Where this bound lies relative to a member. `None` until it is known.
    fn compare(&self, member: &Member<'_>) -> Option<Ordering> {
        match self {
            Self::Unknown | Self::Searching(_) => None,
            Self::At(place) => Some(compare(place, member)),
            Self::BeforeAll => Some(Ordering::Less),
            Self::AfterAll => Some(Ordering::Greater),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Self::Searching(search) => search.sample.iter().map(Member::memory).sum(),
            Self::At(place) => place.memory(),
            Self::Unknown | Self::BeforeAll | Self::AfterAll => 0,
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RankBounds {
    first: Bound,
    last: Bound,
}

impl RankBounds {
    const EMPTY: Self = Self { first: Bound::AfterAll, last: Bound::BeforeAll };

    pub(super) fn are_known(&self) -> bool {
        self.first.is_known() && self.last.is_known()
    }

    pub(super) fn contain(&self, member: &Member<'_>) -> bool {
        self.first.compare(member).is_some_and(Ordering::is_le)
            && self.last.compare(member).is_some_and(Ordering::is_ge)
    }

    pub(super) fn memory(&self) -> usize {
        self.first.memory() + self.last.memory()
    }

    /// Runs the next step of the search for the bounds that [`RankBounds::start`] has left unknown.
    pub(super) fn search(&mut self, set: &Found<'_, '_, Heap>, ranks: RankSpan) -> Result {
        if self.first.is_known() { self.last.search(set, ranks.last) } else { self.first.search(set, ranks.first) }
    }

    /// The bounds that one step can find: both, unless the set is large and has no index.
    pub(super) fn start(tx: &mut Transaction<'_, Heap>, key: &Key<'_>, ranks: RankSpan) -> Result<Self> {
        if !Ranking::is_quick(tx, key) {
            let first = if ranks.first == 0 { Bound::BeforeAll } else { Bound::Unknown };
            let last = if ranks.last == -1 { Bound::AfterAll } else { Bound::Unknown };
            return Ok(Self { first, last });
        }

        let ranking = Ranking::indexed_or_scanned(tx, key, Kind::SortedSet)?;
        let ranks = ranks.within(ranking.len());
        if ranks.is_empty() {
            return Ok(Self::EMPTY);
        }

        let bound_at = |rank: usize| {
            let mut bound = Bound::Unknown;
            ranking.for_each(rank..rank + 1, |name, score| bound = Bound::At(Member::new(score, name.to_vec().into())));
            bound
        };
        Ok(Self { first: bound_at(ranks.start), last: bound_at(ranks.end - 1) })
    }
}

/// Finds the member with a rank by narrowing a *window* around it. Each round samples the window, counts its members
/// between the samples in a full scan, and keeps the part with the rank. It ends when the sample is the whole window.
///
/// Everything here is in the direction in which the client's rank counts. Otherwise a concurrent removal of the lowest
/// members would move the bound of `0 -1001` into the 1,000 members that it has to keep.
#[derive(Debug)]
struct Search {
    order: Order,
    /// The number of the window's members that precede the wanted one.
    rank: usize,
    /// The ends of the window, which it includes.
    start: Option<Member<'static>>,
    end: Option<Member<'static>>,
    /// The first members that the scan meets. They are a random sample, because a scan has the order of a hash.
    sample: Vec<Member<'static>>,
    /// The members before the first sample, and from each sample up to the next. Empty until the sample is complete.
    counts: Vec<usize>,
    /// The earliest member that was counted. Clients often keep adding members before it, and a window that stayed
    /// open on that side might never get small.
    earliest: Option<Member<'static>>,
    cursor: u64,
    rounds: u32,
}

fn compare_in(order: Order, one: &Member<'_>, other: &Member<'_>) -> Ordering {
    match order {
        Order::Ascending => compare(one, other),
        Order::Descending => compare(other, one),
    }
}

impl Search {
    fn new(rank: i64) -> Self {
        let order = if rank < 0 { Order::Descending } else { Order::Ascending };
        // The rank -1 is the first from the end.
        let preceding = if rank < 0 { -(rank + 1) } else { rank };
        Self {
            order,
            rank: usize::try_from(preceding).unwrap_or(usize::MAX),
            start: None,
            end: None,
            sample: Vec::new(),
            counts: Vec::new(),
            earliest: None,
            cursor: 0,
            rounds: 0,
        }
    }

    /// Scans one page. Returns the bound once it is known.
    fn step(&mut self, set: &Found<'_, '_, Heap>) -> Result<Option<Bound>> {
        if self.rounds == ROUNDS_MAX {
            return Err(NOT_FOUND);
        }

        let (page, next_cursor) = scan_members(set, self.cursor);
        self.cursor = next_cursor;
        let is_sampling = self.counts.is_empty();
        for member in page {
            if !self.is_in_window(&member) {
                continue;
            }
            if is_sampling {
                self.sample.push(member.into_owned());
            } else {
                self.count(member);
            }
        }

        let is_scan_complete = next_cursor == 0;
        if is_scan_complete {
            return Ok(if is_sampling { Some(self.pick_from_sample()) } else { self.narrow() });
        }
        if is_sampling && self.sample.len() >= SAMPLE_MEMBERS {
            self.start_counting();
        }
        Ok(None)
    }

    fn is_in_window(&self, member: &Member<'_>) -> bool {
        self.start.as_ref().is_none_or(|start| compare_in(self.order, start, member).is_le())
            && self.end.as_ref().is_none_or(|end| compare_in(self.order, member, end).is_le())
    }

    fn sort_sample(&mut self) {
        self.sample.sort_unstable_by(|one, other| compare_in(self.order, one, other));
    }

    fn start_counting(&mut self) {
        self.sample.truncate(SAMPLE_MEMBERS);
        self.sort_sample();
        self.counts = vec![0; SAMPLE_MEMBERS + 1];
        self.cursor = 0;
    }

    fn count(&mut self, member: Member<'_>) {
        let part = self.sample.partition_point(|sample| compare_in(self.order, sample, &member).is_le());
        self.counts[part] += 1;

        if self.earliest.as_ref().is_none_or(|earliest| compare_in(self.order, &member, earliest).is_lt()) {
            self.earliest = Some(member.into_owned());
        }
    }

    /// Makes the part with the rank the next window. Returns a bound only if there is no such part.
    fn narrow(&mut self) -> Option<Bound> {
        let sample = std::mem::take(&mut self.sample);
        let earliest = self.earliest.take();
        self.rounds += 1;

        for (part, count) in std::mem::take(&mut self.counts).into_iter().enumerate() {
            if self.rank >= count {
                self.rank -= count;
                continue;
            }

            self.start = if part == 0 { earliest } else { Some(sample[part - 1].clone()) };
            if let Some(end) = sample.get(part) {
                self.end = Some(end.clone());
            }
            return None;
        }
        Some(self.end_of_window())
    }

    fn pick_from_sample(&mut self) -> Bound {
        self.sort_sample();
        match self.sample.get(self.rank) {
            Some(member) => Bound::At(member.clone()),
            None => self.end_of_window(),
        }
    }

    /// The bound if the window has too few members: the rank exceeds the set, or other clients have removed some.
    fn end_of_window(&mut self) -> Bound {
        match (self.end.take(), self.order) {
            (Some(end), _) => Bound::At(end),
            (None, Order::Ascending) => Bound::AfterAll,
            (None, Order::Descending) => Bound::BeforeAll,
        }
    }
}
