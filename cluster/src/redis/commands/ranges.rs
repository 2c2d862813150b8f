//! Commands on ranges of sorted sets. Each range is first turned into ranks.

use std::ops::Range;

use rumormill_core::typed::{Key, Kind};

use super::ranking::Ranking;
use super::scores::parse_bound;
use crate::redis::context::{Context, Keyword, integer};
use crate::redis::error::{Error, Result};
use crate::redis::parser::Args;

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
        (self.members, self.name_bytes) = (self.members + 1, self.name_bytes + name.len());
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
    let (mut members, mut copied) = (Vec::new(), Copied::new(scratch_bytes));
    ranking.for_each(ranks, |name, score| members.extend(copied.add(name).ok().map(|()| (name.into(), score))));
    copied.check().map(|()| members)
}

pub(super) fn remove_members(cx: &mut Context<'_, '_>, key: &Key<'_>, members: &Members) -> Result<usize> {
    Ok(cx.tx.remove(key, Kind::SortedSet, members.iter().map(|(name, _)| &name[..]))?)
}

/// Replaces a key by a set or sorted set, and replies with its size.
pub(super) fn store(cx: &mut Context<'_, '_>, name: &[u8], kind: Kind, members: &Members) -> Result {
    let (key, pairs) = (cx.key(name), members.iter().map(|(name, score)| (&name[..], *score)));
    if kind == Kind::SortedSet {
        cx.tx.require_level_2()?;
    }
    cx.tx.delete(&key);
    let added = match kind {
        Kind::SortedSet => cx.tx.set_scores(&key, pairs),
        _ => cx.tx.add_members(&key, pairs.map(|(name, _)| name)),
    };
    cx.out.count(added?);
    Ok(())
}

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::redis) enum By {
    Rank,
    Score,
    Name,
}

/// One end of a range of names.
#[derive(Clone, Copy)]
enum NameBound<'a> {
    First,
    Last,
    /// With whether the name is excluded.
    At(&'a [u8], bool),
}

impl<'a> NameBound<'a> {
    fn parse(text: &'a [u8]) -> Result<Self> {
        match text {
            b"-" => Ok(Self::First),
            b"+" => Ok(Self::Last),
            [marker @ (b'(' | b'['), name @ ..] => Ok(Self::At(name, *marker == b'(')),
            _ => Err(Error::fixed("ERR min or max not valid string range item")),
        }
    }

    /// Like Redis, this assumes that the order of the names is that of the ranks.
    fn rank(self, ranking: &Ranking<'_>, is_end: bool) -> usize {
        let Self::At(bound, is_excluded) = self else {
            return if matches!(self, Self::Last) { ranking.len() } else { 0 };
        };
        let mut score = 0.0;
        ranking.for_each(0..ranking.len().min(1), |_, first| score = first);
        if ranking.count_up_to(score) == ranking.len() {
            return if is_excluded == is_end {
                ranking.rank(score, bound)
            } else {
                ranking.rank(score, &[bound, &[0]].concat())
            };
        }
        let (mut low, mut high) = (0, ranking.len());
        while low < high {
            let (middle, mut is_before) = (low.midpoint(high), false);
            ranking.for_each(middle..middle + 1, |name, _| {
                is_before = name < bound || name == bound && is_excluded != is_end;
            });
            (low, high) = if is_before { (middle + 1, high) } else { (low, middle) };
        }
        low
    }
}

enum Span<'a> {
    Ranks(i64, i64),
    Scores([(f64, bool); 2]),
    Names([NameBound<'a>; 2]),
}

impl<'a> Span<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(integer(min)?, integer(max)?),
            By::Score => Self::Scores([parse_bound(min)?, parse_bound(max)?]),
            By::Name => Self::Names([NameBound::parse(min)?, NameBound::parse(max)?]),
        })
    }

    fn ranks(&self, ranking: &Ranking<'_>) -> Range<usize> {
        let (start, end) = match *self {
            Self::Ranks(first, last) => {
                let len = ranking.len() as i64;
                let [first, last] = [first, last].map(|rank| if rank < 0 { rank + len } else { rank });
                (first.clamp(0, len) as usize, last.saturating_add(1).clamp(0, len) as usize)
            }
            Self::Scores([(min, excludes_min), (max, excludes_max)]) => {
                let count =
                    |score, with_equal| if with_equal { ranking.count_up_to(score) } else { ranking.rank(score, b"") };
                (count(min, excludes_min), count(max, !excludes_max))
            }
            Self::Names([min, max]) => (min.rank(ranking, false), max.rank(ranking, true)),
        };
        start..end.max(start)
    }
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
    /// `args` starts with the key. `form` is set for the older commands, whose name implies the type and direction.
    fn parse(args: Args<'a>, form: Option<(By, bool)>, is_stored: bool) -> Result<Self> {
        let (mut by, mut is_reverse) = (form.map(|(by, _)| by), form.map(|(_, is_reverse)| is_reverse));
        let (mut words, mut with_scores, mut offset, mut limit) = (args.skip(3), false, 0, -1);
        while let Some(word) = words.next() {
            match Keyword::new(word).bytes() {
                b"withscores" if !is_stored => with_scores = true,
                b"limit" if words.len() >= 2 => {
                    offset = integer(words.next().unwrap_or_default())?;
                    limit = integer(words.next().unwrap_or_default())?;
                }
                b"rev" if is_reverse.is_none() => is_reverse = Some(true),
                b"byscore" if by.is_none() => by = Some(By::Score),
                b"bylex" if by.is_none() => by = Some(By::Name),
                _ => return Err(Error::SYNTAX),
            }
        }
        let (by, is_reverse) = (by.unwrap_or(By::Rank), is_reverse.unwrap_or(false));
        if by == By::Rank && limit != -1 {
            let why = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(Error::fixed(why));
        } else if by == By::Name && with_scores {
            return Err(Error::fixed("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (min, max) = if is_reverse && by != By::Rank { (2, 1) } else { (1, 2) };
        Ok(Self { span: Span::parse(by, args.get(min), args.get(max))?, is_reverse, with_scores, offset, limit })
    }

    fn ranks(&self, ranking: &Ranking<'_>) -> Range<usize> {
        let (ranks, len) = (self.span.ranks(ranking), ranking.len());
        if matches!(self.span, Span::Ranks(..)) {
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

/// `ZRANGE` and its older forms.
pub(in crate::redis) fn zrange(cx: &mut Context<'_, '_>, args: Args<'_>, form: Option<(By, bool)>) -> Result {
    /// A reversed reply is built from pages of this many members.
    const PAGE_MEMBERS: usize = 256;
    let (key, query) = (cx.key(args.get(1)), Query::parse(args.tail(1), form, false)?);
    let ranking = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?;
    let ranks = query.ranks(&ranking);
    cx.out.members(ranks.len(), query.with_scores);
    let mut reply = |name: &[u8], score| cx.out.member(name, query.with_scores.then_some(score));
    if !query.is_reverse {
        ranking.for_each(ranks, reply);
        return Ok(());
    }
    for start in ranks.clone().step_by(PAGE_MEMBERS).rev() {
        let page = copy_ranks(&ranking, start..ranks.end.min(start + PAGE_MEMBERS), cx.scratch_bytes)?;
        page.iter().rev().for_each(|(name, score)| reply(name, *score));
    }
    Ok(())
}

pub(in crate::redis) fn zrangestore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let (key, query) = (cx.key(args.get(2)), Query::parse(args.tail(2), None, true)?);
    let ranking = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?;
    let members = copy_ranks(&ranking, query.ranks(&ranking), cx.scratch_bytes)?;
    store(cx, args.get(1), Kind::SortedSet, &members)
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub(in crate::redis) fn count(cx: &mut Context<'_, '_>, args: Args<'_>, by: By) -> Result {
    let (key, span) = (cx.key(args.get(1)), Span::parse(by, args.get(2), args.get(3))?);
    cx.out.count(span.ranks(&Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?).len());
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`. They remove only the members that this node sees.
pub(in crate::redis) fn remove(cx: &mut Context<'_, '_>, args: Args<'_>, by: By) -> Result {
    let (key, span) = (cx.key(args.get(1)), Span::parse(by, args.get(2), args.get(3))?);
    let ranking = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?;
    let members = copy_ranks(&ranking, span.ranks(&ranking), cx.scratch_bytes)?;
    let removed = remove_members(cx, &key, &members)?;
    cx.out.count(removed);
    Ok(())
}
