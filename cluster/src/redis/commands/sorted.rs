//! Commands on single members of sorted sets, and those that pop members.

use rumormill_core::typed::{Kind, TypeError};

use super::ranges::{Members, copy_ranks, remove_members};
use super::ranking::Ranking;
use super::scores::parse_score;
use crate::redis::context::{Context, Keyword, find, integer};
use crate::redis::error::{Error, Result};
use crate::redis::parser::Args;

/// The options of `ZADD`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Options {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl Options {
    /// Also returns the index of the first score.
    fn parse(args: Args<'_>, incr: bool) -> Result<(Self, usize)> {
        let (mut options, mut first) = (Self { incr, ..Self::default() }, 2);
        for word in args.skip(2) {
            match Keyword::new(word).bytes() {
                b"nx" => options.nx = true,
                b"xx" => options.xx = true,
                b"gt" => options.gt = true,
                b"lt" => options.lt = true,
                b"ch" => options.ch = true,
                b"incr" => options.incr = true,
                _ => break,
            }
            first += 1;
        }
        let (Self { nx, xx, gt, lt, incr, .. }, rest) = (options, args.len() - first);
        Err(if rest == 0 || rest % 2 == 1 {
            Error::SYNTAX
        } else if nx && xx {
            Error::fixed("ERR XX and NX options at the same time are not compatible")
        } else if nx && (gt || lt) || gt && lt {
            Error::fixed("ERR GT, LT, and/or NX options at the same time are not compatible")
        } else if incr && rest > 2 {
            Error::fixed("ERR INCR option supports a single increment-element pair")
        } else {
            return Ok((options, first));
        })
    }

    fn allow(self, old: Option<f64>, new: f64) -> bool {
        old.map_or(!self.xx, |old| !(self.nx || self.gt && new <= old || self.lt && new >= old))
    }
}

/// `ZADD`, and with `incr` `ZINCRBY`.
pub(in crate::redis) fn zadd(cx: &mut Context<'_, '_>, args: Args<'_>, incr: bool) -> Result {
    let (key, (options, first)) = (cx.key(args.get(1)), Options::parse(args, incr)?);
    let members = args.pairs(first).map(|(score, name)| Ok((name, parse_score(score)?)));
    let members = members.collect::<Result<Vec<_>>>()?;
    if options.nx {
        cx.allow_local_check(args.get(1))?;
    }
    cx.tx.require_level_2()?;
    if options == Options::default() {
        let added = cx.tx.set_scores(&key, members)?;
        cx.out.count(added);
        return Ok(());
    }
    let mut count = 0_usize;
    for (name, score) in members {
        let old = find(cx.tx, &key, Kind::SortedSet)?.and_then(|found| found.score(name));
        if options.incr {
            let is_allowed = options.allow(old, old.unwrap_or(0.0) + score);
            let sum = is_allowed.then(|| cx.tx.increment_score(&key, name, score)).transpose();
            cx.out.score(sum.map_err(|error| match error {
                TypeError::NotANumber => Error::fixed("ERR resulting score is not a number (NaN)"),
                other => other.into(),
            })?);
            return Ok(());
        } else if options.allow(old, score) {
            cx.tx.set_scores(&key, [(name, score)])?;
            count += usize::from(old.is_none_or(|old| options.ch && old != score));
        }
    }
    cx.out.count(count);
    Ok(())
}

/// `ZSCORE`, and the items of `ZMSCORE`.
pub(in crate::redis) fn zscore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let found = find(cx.tx, &key, Kind::SortedSet)?;
    args.skip(2).for_each(|name| cx.out.score(found.as_ref().and_then(|found| found.score(name))));
    Ok(())
}

pub(in crate::redis) fn zmscore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.array(args.len() - 2);
    zscore(cx, args)
}

/// `ZRANK` and `ZREVRANK`.
pub(in crate::redis) fn zrank(cx: &mut Context<'_, '_>, args: Args<'_>, is_reverse: bool) -> Result {
    let (key, name) = (cx.key(args.get(1)), args.get(2));
    let Some(score) = find(cx.tx, &key, Kind::SortedSet)?.and_then(|found| found.score(name)) else {
        cx.out.null();
        return Ok(());
    };
    let ranking = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?;
    let rank = ranking.rank(score, name);
    cx.out.count(if is_reverse { ranking.len().saturating_sub(rank + 1) } else { rank });
    Ok(())
}

/// An integer argument of at least `min`.
pub(super) fn at_least(min: i64, argument: &[u8], error: &'static str) -> Result<usize> {
    let number = integer(argument).ok().filter(|number| *number >= min).ok_or(Error::fixed(error))?;
    Ok(usize::try_from(number).unwrap_or(usize::MAX))
}

/// The optional count of `ZPOPMIN`, `ZPOPMAX` and `SPOP`.
pub(super) fn pop_count(args: Args<'_>) -> Result<Option<usize>> {
    match args.len() {
        2 => Ok(None),
        3 => at_least(0, args.get(2), "ERR value is out of range, must be positive").map(Some),
        _ => Err(Error::SYNTAX),
    }
}

/// Removes the first or last members, and returns them from the outside in.
fn pop(cx: &mut Context<'_, '_>, name: &[u8], count: usize, is_max: bool) -> Result<Members> {
    let key = cx.key(name);
    let ranking = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)?;
    let (len, count) = (ranking.len(), count.min(ranking.len()));
    let mut members = copy_ranks(&ranking, if is_max { len - count..len } else { 0..count }, cx.scratch_bytes)?;
    remove_members(cx, &key, &members)?;
    if is_max {
        members.reverse();
    }
    Ok(members)
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub(in crate::redis) fn zpop(cx: &mut Context<'_, '_>, args: Args<'_>, is_max: bool) -> Result {
    let count = pop_count(args)?;
    cx.allow_local_check(args.get(1))?;
    let members = pop(cx, args.get(1), count.unwrap_or(1), is_max)?;
    // Without a count, the one pair is the whole reply.
    if count.is_some() || members.is_empty() || !cx.out.is_resp3 {
        cx.out.members(members.len(), true);
    }
    members.iter().for_each(|(name, score)| cx.out.member(name, Some(*score)));
    Ok(())
}

pub(in crate::redis) fn zmpop(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let keys = at_least(1, args.get(1), "ERR numkeys should be greater than 0")?;
    let mut words = args.skip(2).skip(keys);
    let is_max = match words.next().map(Keyword::new).as_ref().map(Keyword::bytes) {
        Some(b"min") => false,
        Some(b"max") => true,
        _ => return Err(Error::SYNTAX),
    };
    let count = match (words.next(), words.next()) {
        (None, _) => 1,
        (Some(word), Some(count)) if word.eq_ignore_ascii_case(b"count") => {
            at_least(1, count, "ERR count should be greater than 0")?
        }
        _ => return Err(Error::SYNTAX),
    };
    if words.next().is_some() {
        return Err(Error::SYNTAX);
    }
    args.skip(2).take(keys).try_for_each(|name| cx.allow_local_check(name))?;
    let Some(name) = args.skip(2).take(keys).find(|name| cx.tx.get(&cx.key(name)).is_some()) else {
        cx.out.null_array();
        return Ok(());
    };
    let members = pop(cx, name, count, is_max)?;
    cx.out.array(2);
    cx.out.bulk(name);
    cx.out.array(members.len());
    for (name, score) in members {
        cx.out.array(2);
        cx.out.bulk(&name);
        cx.out.score(Some(score));
    }
    Ok(())
}
