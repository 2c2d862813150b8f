//! Commands on single members of sorted sets, and those that pop members.

use rumormill_core::typed::{Kind, TypeError};

use super::ranges::{Members, Order, copy_ranks, remove_members};
use super::ranking::Ranking;
use super::scores::parse_score;
use crate::budget::Rerun;
use crate::context::{Context, Keyword, find, integer};
use crate::error::{Error, Result};
use crate::parser::Args;

/// The options of `ZADD`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Options {
    /// Only adds members.
    nx: bool,
    /// Only updates members.
    xx: bool,
    /// Only raises existing scores.
    gt: bool,
    /// Only lowers existing scores.
    lt: bool,
    /// The reply also counts changed scores.
    ch: bool,
    /// Adds to the score.
    incr: bool,
}

impl Options {
    /// Also returns the index of the first score.
    fn parse(args: Args<'_>, implied: Self) -> Result<(Self, usize)> {
        let mut options = implied;
        let mut first = 2;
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

        let Self { nx, xx, gt, lt, incr, .. } = options;
        let rest = args.len() - first;
        if rest == 0 || rest % 2 == 1 {
            return Err(Error::SYNTAX);
        }
        if nx && xx {
            return Err(Error::fixed("ERR XX and NX options at the same time are not compatible"));
        }
        if (nx && (gt || lt)) || (gt && lt) {
            return Err(Error::fixed("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if incr && rest > 2 {
            return Err(Error::fixed("ERR INCR option supports a single increment-element pair"));
        }
        Ok((options, first))
    }

    fn allow(self, old: Option<f64>, new: f64) -> bool {
        let Some(old) = old else { return !self.xx };
        let is_prevented = self.nx || (self.gt && new <= old) || (self.lt && new >= old);
        !is_prevented
    }
}

pub(crate) fn zadd(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    write_scores(cx, args, Options::default())
}

pub(crate) fn zincrby(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    write_scores(cx, args, Options { incr: true, ..Options::default() })
}

fn increment_error(error: TypeError) -> Error {
    match error {
        TypeError::NotANumber => Error::fixed("ERR resulting score is not a number (NaN)"),
        other => other.into(),
    }
}

fn write_scores(cx: &mut Context<'_, '_>, args: Args<'_>, implied: Options) -> Result {
    let key = cx.key(args.get(1));
    let (options, first) = Options::parse(args, implied)?;
    let members = args.pairs(first).map(|(score, name)| Ok((name, parse_score(score)?)));
    let members = members.collect::<Result<Vec<_>>>()?;
    if options.nx {
        cx.allow_local_check(args.get(1))?;
    }

    if options == Options::default() {
        let added = cx.tx.set_scores(&key, members)?;
        cx.out.count(added);
        return Ok(());
    }

    let mut count = 0_usize;
    for (name, score) in members {
        let old = find(cx.tx, &key, Kind::SortedSet)?.and_then(|found| found.score(name));
        if options.incr {
            if options.allow(old, old.unwrap_or(0.0) + score) {
                let sum = cx.tx.increment_score(&key, name, score).map_err(increment_error)?;
                cx.out.score(Some(sum));
            } else {
                cx.out.null();
            }
            return Ok(());
        }

        if options.allow(old, score) {
            cx.tx.set_scores(&key, [(name, score)])?;
            let is_counted = old.is_none_or(|old| options.ch && old != score);
            count += usize::from(is_counted);
        }
    }
    cx.out.count(count);
    Ok(())
}

/// `ZSCORE`, and the items of `ZMSCORE`.
pub(crate) fn zscore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let found = find(cx.tx, &key, Kind::SortedSet)?;
    for name in args.skip(2) {
        cx.out.score(found.as_ref().and_then(|found| found.score(name)));
    }
    Ok(())
}

pub(crate) fn zmscore(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.array(args.len() - 2);
    zscore(cx, args)
}

/// `ZRANK` and `ZREVRANK`.
pub(crate) fn zrank(cx: &mut Context<'_, '_>, args: Args<'_>, order: Order) -> Result {
    let key = cx.key(args.get(1));
    let name = args.get(2);
    let Some(score) = find(cx.tx, &key, Kind::SortedSet)?.and_then(|found| found.score(name)) else {
        cx.out.null();
        return Ok(());
    };

    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    let rank = ranking.rank(score, name);
    cx.out.count(match order {
        Order::Ascending => rank,
        Order::Descending => ranking.len().saturating_sub(rank + 1),
    });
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

/// Removes the members that come first in `order`, and returns them in that order. `None` is as for [`Ranking::of`].
fn pop(cx: &mut Context<'_, '_>, name: &[u8], count: usize, order: Order) -> Result<Option<Members>> {
    let key = cx.key(name);
    let Some(ranking) = Ranking::of(cx.tx, &key, Kind::SortedSet, cx.may_scan)? else { return Ok(None) };
    let len = ranking.len();
    let count = count.min(len);
    let ranks = match order {
        Order::Ascending => 0..count,
        Order::Descending => len - count..len,
    };

    let mut members = copy_ranks(&ranking, ranks, cx.scratch_bytes)?;
    remove_members(cx, &key, &members)?;
    if order == Order::Descending {
        members.reverse();
    }
    Ok(Some(members))
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub(crate) fn zpop(cx: &mut Context<'_, '_>, args: Args<'_>, order: Order) -> Result {
    let count = pop_count(args)?;
    cx.allow_local_check(args.get(1))?;
    let Some(members) = pop(cx, args.get(1), count.unwrap_or(1), order)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };

    // Without a count, the one pair is the whole reply.
    if count.is_some() || members.is_empty() || !cx.out.is_resp3 {
        cx.out.pairs(members.len());
    }
    for (name, score) in &members {
        cx.out.member(name, Some(*score));
    }
    Ok(())
}

pub(crate) fn zmpop(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let keys = at_least(1, args.get(1), "ERR numkeys should be greater than 0")?;
    let mut words = args.skip(2).skip(keys);
    let order = match Keyword::new(words.next().unwrap_or_default()).bytes() {
        b"min" => Order::Ascending,
        b"max" => Order::Descending,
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
    let Some(members) = pop(cx, name, count, order)? else { return cx.run_again(Rerun::WithoutIndex) };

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
