//! Commands on ranges of sorted sets. Each range is first turned into ranks.

use std::ops::Range;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, Found, Key, Kind};

use super::ranking::Ranking;
use super::scores::ScoreBound;
use crate::budget::{Mode, Rerun};
use crate::context::{Context, Keyword, find, integer};
use crate::error::{Error, Result};
use crate::limits::ATOMIC_REMOVALS_MAX;
use crate::parser::Args;
use crate::spec::By;

/// Names with their scores.
pub(super) type Members = Vec<(Vec<u8>, f64)>;

/// Limits the memory of the members that one command copies.
pub(super) struct Copied {
    members: usize,
    name_bytes: usize,
    scratch_bytes: usize,
}

impl Copied {
    /// The memory that a member takes in a growing hash table.
    const MEMBER_MEMORY: usize = 144;

    pub(super) fn new(scratch_bytes: usize) -> Self {
        Self { members: 0, name_bytes: 0, scratch_bytes }
    }

    pub(super) fn add(&mut self, name: &[u8]) -> Result {
        self.members += 1;
        self.name_bytes += name.len();
        self.check()
    }

    fn check(&self) -> Result {
        if self.name_bytes + self.members * Self::MEMBER_MEMORY > self.scratch_bytes {
            Err(Error::WORKSPACE_FULL)
        } else {
            Ok(())
        }
    }
}

pub(super) fn copy_ranks(ranking: &Ranking<'_>, ranks: Range<usize>, scratch_bytes: usize) -> Result<Members> {
    let mut members = Members::new();
    let mut copied = Copied::new(scratch_bytes);
    // The visit cannot be interrupted, so the error is reported after it.
    ranking.for_each(ranks, |name, score| {
        let fits = copied.add(name).is_ok();
        if fits {
            members.push((name.into(), score));
        }
    });
    copied.check()?;
    Ok(members)
}

pub(super) fn remove_members(cx: &mut Context<'_, '_>, key: &Key<'_>, members: &Members) -> Result<usize> {
    Ok(cx.tx.remove(key, Kind::SortedSet, members.iter().map(|(name, _)| &name[..]))?)
}

/// Replaces a key by a set or sorted set, and replies with its size.
pub(super) fn store(cx: &mut Context<'_, '_>, name: &[u8], kind: Kind, members: &Members) -> Result {
    let key = cx.key(name);
    cx.tx.delete(&key);
    let pairs = members.iter().map(|(name, score)| (&name[..], *score));
    let added = match kind {
        Kind::SortedSet => cx.tx.set_scores(&key, pairs),
        _ => cx.tx.add_members(&key, pairs.map(|(name, _)| name)),
    };
    cx.out.count(added?);
    Ok(())
}

/// The direction in which a command goes through the ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Start,
    End,
}

/// One end of a range of names.
#[derive(Clone, Copy)]
pub(super) enum NameBound<'a> {
    First,
    Last,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

impl<'a> NameBound<'a> {
    fn parse(text: &'a [u8]) -> Result<Self> {
        match text {
            b"-" => Ok(Self::First),
            b"+" => Ok(Self::Last),
            [b'[', name @ ..] => Ok(Self::Included(name)),
            [b'(', name @ ..] => Ok(Self::Excluded(name)),
            _ => Err(Error::fixed("ERR min or max not valid string range item")),
        }
    }

    /// Whether a range that starts here can include a name.
    fn is_below(self, name: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Included(bound) => bound <= name,
            Self::Excluded(bound) => bound < name,
        }
    }

    /// Whether a range that ends here can include a name.
    fn is_above(self, name: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Included(bound) => bound >= name,
            Self::Excluded(bound) => bound > name,
        }
    }

    /// The number of members before this side of a range. Like Redis, this assumes that the order of the names is that
    /// of the ranks.
    fn rank(self, ranking: &Ranking<'_>, side: Side) -> usize {
        let (bound, counts_equal) = match self {
            Self::First => return 0,
            Self::Last => return ranking.len(),
            Self::Included(name) => (name, side == Side::End),
            Self::Excluded(name) => (name, side == Side::Start),
        };

        let mut score = 0.0;
        ranking.for_each(0..ranking.len().min(1), |_, first| score = first);
        let are_scores_equal = ranking.count_up_to(score) == ranking.len();
        if are_scores_equal {
            // A zero byte makes the smallest name after `bound`.
            return if counts_equal {
                ranking.rank(score, &[bound, &[0]].concat())
            } else {
                ranking.rank(score, bound)
            };
        }

        // With different scores, only a binary search over the ranks can find the name.
        let mut low = 0;
        let mut high = ranking.len();
        while low < high {
            let middle = low.midpoint(high);
            let mut is_before = false;
            ranking.for_each(middle..middle + 1, |name, _| {
                is_before = name < bound || (name == bound && counts_equal);
            });
            if is_before {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// Both ranks are included. A negative one counts from the end.
#[derive(Clone, Copy)]
pub(super) struct RankSpan {
    pub(super) first: i64,
    pub(super) last: i64,
}

impl RankSpan {
    /// The ranks that exist in a set of `len` members. The start may exceed the end.
    pub(super) fn within(self, len: usize) -> Range<usize> {
        let len = len as i64;
        let absolute = |rank: i64| if rank < 0 { rank + len } else { rank };
        let start = absolute(self.first).clamp(0, len);
        let end = absolute(self.last).saturating_add(1).clamp(0, len);
        start as usize..end as usize
    }
}

pub(super) enum Span<'a> {
    Ranks(RankSpan),
    Scores { min: ScoreBound, max: ScoreBound },
    Names { min: NameBound<'a>, max: NameBound<'a> },
}

impl<'a> Span<'a> {
    pub(super) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(RankSpan { first: integer(min)?, last: integer(max)? }),
            By::Score => Self::Scores { min: ScoreBound::parse(min)?, max: ScoreBound::parse(max)? },
            By::Name => Self::Names { min: NameBound::parse(min)?, max: NameBound::parse(max)? },
        })
    }

    /// Whether a member is in a range of scores or names. Any member may be in a range of ranks.
    pub(super) fn admits(&self, score: f64, name: &[u8]) -> bool {
        match self {
            Self::Ranks(_) => true,
            Self::Scores { min, max } => min.is_below(score) && max.is_above(score),
            Self::Names { min, max } => min.is_below(name) && max.is_above(name),
        }
    }

    pub(super) fn as_ranks(&self) -> Option<RankSpan> {
        if let Self::Ranks(ranks) = self { Some(*ranks) } else { None }
    }

    /// Whether the range has more than [`ATOMIC_REMOVALS_MAX`] members. This needs no index, and at most one scan. It
    /// can miss a large range whose names were chosen for their hashes, but never takes a small one for large.
    fn is_large_in(&self, set: &Found<'_, '_, Heap>) -> bool {
        /// The size is first estimated from one in this many members.
        const SAMPLING_RATIO: usize = 64;

        if let Self::Ranks(ranks) = self {
            return ranks.within(set.len()).len() > ATOMIC_REMOVALS_MAX;
        }
        let is_in_range = |(name, score): &(Bytes<'_>, f64)| self.admits(*score, &name.to_bytes());

        // A scan has the order of a hash, so its first members are a random sample. That spares a small range the rest.
        let sample = set.iter_scores().take(set.len_at_most() / SAMPLING_RATIO);
        let estimate = sample.filter(is_in_range).count() * SAMPLING_RATIO;
        if estimate < ATOMIC_REMOVALS_MAX / 2 {
            return false;
        }
        set.iter_scores().filter(is_in_range).take(ATOMIC_REMOVALS_MAX + 1).count() > ATOMIC_REMOVALS_MAX
    }

    fn ranks(&self, ranking: &Ranking<'_>) -> Range<usize> {
        let Range { start, end } = match *self {
            Self::Ranks(ranks) => ranks.within(ranking.len()),
            Self::Scores { min, max } => {
                let count_below = |score| ranking.rank(score, b"");
                let start = if min.is_excluded { ranking.count_up_to(min.score) } else { count_below(min.score) };
                let end = if max.is_excluded { count_below(max.score) } else { ranking.count_up_to(max.score) };
                start..end
            }
            Self::Names { min, max } => min.rank(ranking, Side::Start)..max.rank(ranking, Side::End),
        };
        start..end.max(start)
    }
}

/// The commands that share the arguments of `ZRANGE`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Range,
    RangeStore,
    /// An older command, whose name implies these options.
    Implied(By, Order),
}

/// The arguments of `ZRANGE`.
struct Query<'a> {
    span: Span<'a>,
    is_reverse: bool,
    with_scores: bool,
    offset: i64,
    limit: i64,
}

impl<'a> Query<'a> {
    /// `args` starts with the key.
    fn parse(args: Args<'a>, form: Form) -> Result<Self> {
        let mut by = None;
        let mut order = None;
        if let Form::Implied(implied_by, implied_order) = form {
            by = Some(implied_by);
            order = Some(implied_order);
        }

        let mut with_scores = false;
        let mut offset = 0;
        let mut limit = -1;
        let mut words = args.skip(3);
        while let Some(word) = words.next() {
            match Keyword::new(word).bytes() {
                b"withscores" if form != Form::RangeStore => with_scores = true,
                b"limit" if words.len() >= 2 => {
                    offset = integer(words.next().unwrap_or_default())?;
                    limit = integer(words.next().unwrap_or_default())?;
                }
                b"rev" if order.is_none() => order = Some(Order::Descending),
                b"byscore" if by.is_none() => by = Some(By::Score),
                b"bylex" if by.is_none() => by = Some(By::Name),
                _ => return Err(Error::SYNTAX),
            }
        }

        let by = by.unwrap_or(By::Rank);
        if by == By::Rank && limit != -1 {
            let why = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(Error::fixed(why));
        }
        if by == By::Name && with_scores {
            return Err(Error::fixed("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }

        let is_reverse = order == Some(Order::Descending);
        let starts_with_max = is_reverse && by != By::Rank;
        let span = if starts_with_max {
            Span::parse(by, args.get(2), args.get(1))?
        } else {
            Span::parse(by, args.get(1), args.get(2))?
        };
        Ok(Self { span, is_reverse, with_scores, offset, limit })
    }

    fn ranks(&self, ranking: &Ranking<'_>) -> Range<usize> {
        let ranks = self.span.ranks(ranking);
        if matches!(self.span, Span::Ranks(_)) {
            let len = ranking.len();
            return if self.is_reverse { len - ranks.end..len - ranks.start } else { ranks };
        }

        // A negative offset skips everything, and a negative limit allows everything.
        let at_most = |count: i64, max: usize| usize::try_from(count).unwrap_or(max).min(max);
        let offset = at_most(self.offset, ranks.len());
        let count = at_most(self.limit, ranks.len() - offset);
        let start = if self.is_reverse { ranks.end - offset - count } else { ranks.start + offset };
        start..start + count
    }
}

pub(crate) fn zrange(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    list_range(cx, args, Form::Range)
}

/// The older forms of `ZRANGE`, such as `ZREVRANGEBYSCORE`.
pub(crate) fn zrange_by(cx: &mut Context<'_, '_>, args: Args<'_>, by: By, order: Order) -> Result {
    list_range(cx, args, Form::Implied(by, order))
}

fn list_range(cx: &mut Context<'_, '_>, args: Args<'_>, form: Form) -> Result {
    /// A reversed reply is built from pages of this many members.
    const PAGE_MEMBERS: usize = 256;

    let key = cx.key(args.get(1));
    let query = Query::parse(args.tail(1), form)?;
    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    let ranks = query.ranks(&ranking);

    cx.out.members(ranks.len(), query.with_scores);
    let mut reply = |name: &[u8], score| cx.out.member(name, query.with_scores.then_some(score));
    if !query.is_reverse {
        ranking.for_each(ranks, reply);
        return Ok(());
    }

    for start in ranks.clone().step_by(PAGE_MEMBERS).rev() {
        let page = copy_ranks(&ranking, start..ranks.end.min(start + PAGE_MEMBERS), cx.scratch_bytes)?;
        for (name, score) in page.iter().rev() {
            reply(name, *score);
        }
    }
    Ok(())
}

pub(crate) fn zrangestore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(2));
    let query = Query::parse(args.tail(2), Form::RangeStore)?;
    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    let members = copy_ranks(&ranking, query.ranks(&ranking), cx.scratch_bytes)?;
    store(cx, args.get(1), Kind::SortedSet, &members)
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn count(cx: &mut Context<'_, '_>, args: Args<'_>, by: By) -> Result {
    let key = cx.key(args.get(1));
    let span = Span::parse(by, args.get(2), args.get(3))?;
    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    cx.out.count(span.ranks(&ranking).len());
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`. They remove only the members that this node sees.
pub(crate) fn remove(cx: &mut Context<'_, '_>, args: Args<'_>, by: By) -> Result {
    let key = cx.key(args.get(1));
    let span = Span::parse(by, args.get(2), args.get(3))?;

    // Steps need no index, so a large removal does not block the node to build one. With `may_scan`, an earlier attempt
    // has found the range small.
    let must_count = cx.mode == Mode::AtomicIfSmall && !cx.may_scan && !Ranking::is_quick(cx.tx, &key);
    if must_count && find(cx.tx, &key, Kind::SortedSet)?.is_some_and(|set| span.is_large_in(&set)) {
        return cx.run_again(Rerun::InSteps);
    }

    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    let ranks = span.ranks(&ranking);
    if cx.mode.needs_steps(ranks.len()) {
        return cx.run_again(Rerun::InSteps);
    }
    let members = copy_ranks(&ranking, ranks, cx.scratch_bytes)?;

    let removed = remove_members(cx, &key, &members)?;
    cx.out.count(removed);
    Ok(())
}
