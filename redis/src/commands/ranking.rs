//! The members of a collection by rank: from its index, or by scanning it if the index does not fit into memory.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::ops::Range;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{self, Found, Key, Kind, Transaction, TypeError};

use super::scores::without_negative_zero;
use crate::error::Result;
use crate::limits::ATOMIC_REMOVALS_MAX;

/// A scan sorts one of this many windows of ranks at a time, which takes about two bytes per member of the collection.
const WINDOWS: usize = 16;
const SAMPLES_PER_WINDOW: usize = 64;
/// The members that one call of [`scan_members`] reads.
const PAGE_MEMBERS: usize = 4_096;

#[derive(Clone, Debug)]
pub(super) struct Member<'a> {
    pub(super) score: f64,
    pub(super) name: Cow<'a, [u8]>,
}

impl<'a> Member<'a> {
    pub(super) fn new(score: f64, name: Cow<'a, [u8]>) -> Self {
        Self { score: without_negative_zero(score), name }
    }

    pub(super) fn into_owned(self) -> Member<'static> {
        Member { score: self.score, name: self.name.into_owned().into() }
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.name.len()
    }
}

/// The order of ranks.
pub(super) fn compare(one: &Member<'_>, other: &Member<'_>) -> Ordering {
    one.score.total_cmp(&other.score).then_with(|| one.name.cmp(&other.name))
}

/// A page of a scan, and the cursor of the next one, which is 0 after the last.
pub(super) fn scan_members<'a>(
    set: &Found<'a, '_, Heap>,
    cursor: u64,
) -> (impl Iterator<Item = Member<'a>> + use<'a>, u64) {
    let (page, next_cursor) = set.scan_scores(cursor, PAGE_MEMBERS);
    (page.into_iter().map(|(name, score)| Member::new(score, name.to_bytes())), next_cursor)
}

/// Has the methods of [`typed::Ranking`].
pub(super) enum Ranking<'a> {
    Indexed(typed::Ranking<'a>),
    Scanned(Box<Scanned<'a>>),
}

/// Each operation is O(members), except within the window that was used last.
pub(super) struct Scanned<'a> {
    found: Found<'a, 'a, Heap>,
    /// The first member of each window after the first.
    bounds: Vec<Member<'a>>,
    lengths: [usize; WINDOWS],
    loaded: RefCell<LoadedWindow<'a>>,
}

/// The window that was used last.
#[derive(Default)]
struct LoadedWindow<'a> {
    index: Option<usize>,
    /// Sorted by rank.
    members: Vec<Member<'a>>,
}

impl<'a> Scanned<'a> {
    fn new(found: Found<'a, 'a, Heap>) -> Self {
        let mut this = Self { found, bounds: Vec::new(), lengths: [0; WINDOWS], loaded: RefCell::default() };

        // Members are stored in the order of a hash, so the first ones are a random sample.
        let mut sample: Vec<_> = this.members().take(WINDOWS * SAMPLES_PER_WINDOW).collect();
        sample.sort_unstable_by(compare);
        this.bounds = sample.into_iter().step_by(SAMPLES_PER_WINDOW).skip(1).collect();

        let mut lengths = [0; WINDOWS];
        for member in this.members() {
            lengths[this.window_of(&member)] += 1;
        }
        Self { lengths, ..this }
    }

    fn members(&self) -> impl Iterator<Item = Member<'a>> {
        self.found.iter_scores().map(|(name, score)| Member::new(score, name.to_bytes()))
    }

    fn window_of(&self, member: &Member<'_>) -> usize {
        self.bounds.partition_point(|bound| compare(bound, member).is_le())
    }

    fn for_each(&self, ranks: Range<usize>, mut visit: impl FnMut(&[u8], f64)) {
        let mut loaded = self.loaded.borrow_mut();
        let mut first_rank = 0;
        for (window, len) in self.lengths.into_iter().enumerate() {
            let wanted = ranks.start.saturating_sub(first_rank)..ranks.end.saturating_sub(first_rank).min(len);
            if !wanted.is_empty() && loaded.index != Some(window) {
                loaded.index = Some(window);
                loaded.members.clear();
                loaded.members.extend(self.members().filter(|member| self.window_of(member) == window));
                loaded.members.sort_unstable_by(compare);
            }

            for member in loaded.members.get(wanted).unwrap_or_default() {
                visit(&member.name, member.score);
            }
            first_rank += len;
        }
    }
}

impl<'a> Ranking<'a> {
    /// Returns `None` if the index does not fit and the command may not scan yet. It then has to run again.
    pub(super) fn of(
        tx: &'a mut Transaction<'_, Heap>,
        key: &'a Key<'_>,
        kind: Kind,
        may_scan: bool,
    ) -> Result<Option<Self>> {
        if may_scan {
            return Self::indexed_or_scanned(tx, key, kind).map(Some);
        }
        match tx.ranking(key, kind) {
            Err(TypeError::OutOfMemory) => Ok(None),
            index => Ok(Some(Self::Indexed(index?))),
        }
    }

    pub(super) fn indexed_or_scanned(tx: &'a mut Transaction<'_, Heap>, key: &'a Key<'_>, kind: Kind) -> Result<Self> {
        if tx.ranking(key, kind).err() == Some(TypeError::OutOfMemory) {
            let found = tx.get(key).ok_or(TypeError::OutOfMemory)?;
            return Ok(Self::Scanned(Box::new(Scanned::new(found))));
        }
        Ok(Self::Indexed(tx.ranking(key, kind)?))
    }

    /// Whether [`Ranking::of`] is quick, because the collection is small or has an index.
    pub(super) fn is_quick(tx: &Transaction<'_, Heap>, key: &Key<'_>) -> bool {
        tx.get(key).is_none_or(|found| found.len_at_most() <= ATOMIC_REMOVALS_MAX) || tx.has_ranking(key)
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Indexed(index) => index.len(),
            Self::Scanned(scanned) => scanned.lengths.iter().sum(),
        }
    }

    /// The work of finding one rank, in units of about one key lookup.
    pub(super) fn cost(&self) -> usize {
        if matches!(self, Self::Indexed(_)) { 1 } else { self.len() }
    }

    pub(super) fn rank(&self, score: f64, name: &[u8]) -> usize {
        match self {
            Self::Indexed(index) => index.rank(score, name),
            Self::Scanned(scanned) => {
                let wanted = Member::new(score, name.into());
                scanned.members().filter(|member| compare(member, &wanted).is_lt()).count()
            }
        }
    }

    pub(super) fn count_up_to(&self, score: f64) -> usize {
        match self {
            Self::Indexed(index) => index.count_up_to(score),
            Self::Scanned(scanned) => scanned.members().filter(|member| member.score <= score).count(),
        }
    }

    pub(super) fn for_each(&self, ranks: Range<usize>, visit: impl FnMut(&[u8], f64)) {
        match self {
            Self::Indexed(index) => index.for_each(ranks, visit),
            Self::Scanned(scanned) => scanned.for_each(ranks, visit),
        }
    }
}
