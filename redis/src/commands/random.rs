//! Commands that choose keys, fields or members at random.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use rumormill_core::typed::{Key, Kind};

use super::ranges::{Copied, Members};
use super::ranking::Ranking;
use super::sorted::pop_count;
use crate::budget::Rerun;
use crate::context::{Context, integer};
use crate::error::{Error, Result};
use crate::parser::Args;

/// A uniform number below `end`, or 0. Each `RandomState` has another key.
fn random_below(end: usize) -> usize {
    ((u128::from(RandomState::new().hash_one(())) * end as u128) >> 64) as usize
}

/// The first steps of a Fisher-Yates shuffle of the ranks below `len`. It stores only the ranks that it has moved.
struct Shuffle {
    len: usize,
    /// The rank at each place where it differs from the place.
    moved: HashMap<usize, usize>,
}

impl Shuffle {
    /// Swaps the place `step` with a random one from there on, and returns the rank that ends up at `step`.
    fn draw(&mut self, step: usize) -> usize {
        let chosen = step + random_below(self.len - step);
        let displaced = self.moved.remove(&step).unwrap_or(step);
        if chosen == step {
            return displaced;
        }
        self.moved.insert(chosen, displaced).unwrap_or(chosen)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Draw {
    Distinct,
    WithRepeats,
}

/// Chooses up to `count` distinct members, or with repeats exactly that many. O(`count` · log members).
/// `None` is as for [`Ranking::of`].
fn choose(cx: &mut Context<'_, '_>, key: &Key<'_>, kind: Kind, count: usize, draw: Draw) -> Result<Option<Members>> {
    let Some(ranking) = Ranking::of(cx.tx, key, kind, cx.may_scan)? else { return Ok(None) };
    let len = ranking.len();
    let count = if draw == Draw::WithRepeats && len > 0 { count } else { count.min(len) };
    if count > cx.out.limit {
        return Err(Error::BUFFERS_FULL);
    }

    let mut members = Members::new();
    let mut copied = Copied::new(cx.scratch_bytes);
    let mut shuffle = Shuffle { len, moved: HashMap::new() };
    for step in 0..count {
        let rank = match draw {
            Draw::WithRepeats => random_below(len),
            // Like Redis, this lists a whole collection in order.
            Draw::Distinct if count >= len => step,
            Draw::Distinct => shuffle.draw(step),
        };
        ranking.for_each(rank..rank + 1, |name, score| members.push((name.into(), score)));
        copied.add(members.last().map_or(&[], |(name, _)| name))?;
        cx.time_limit.spend(ranking.cost())?;
    }
    Ok(Some(members))
}

/// `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`.
pub(crate) fn members(cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind) -> Result {
    let key = cx.key(args.get(1));
    if args.len() == 2 {
        let Some(members) = choose(cx, &key, kind, 1, Draw::WithRepeats)? else {
            return cx.run_again(Rerun::WithoutIndex);
        };
        match members.first() {
            Some((name, _)) => cx.out.bulk(name),
            None => cx.out.null(),
        }
        return Ok(());
    }

    if kind == Kind::Set && args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let count = integer(args.get(2))?;
    let has_pairs = args.len() > 3;
    let option: &[u8] = if kind == Kind::Hash { b"withvalues" } else { b"withscores" };
    if count == i64::MIN {
        return Err(Error::new(format!("ERR value is out of range, value must between -{0} and {0}", i64::MAX)));
    }
    if args.len() > 4 || (has_pairs && !args.get(3).eq_ignore_ascii_case(option)) {
        return Err(Error::SYNTAX);
    }
    if has_pairs && count.abs() > i64::MAX / 2 {
        return Err(Error::fixed("ERR value is out of range"));
    }

    let draw = if count < 0 { Draw::WithRepeats } else { Draw::Distinct };
    let Some(members) = choose(cx, &key, kind, usize::try_from(count.abs()).unwrap_or(usize::MAX), draw)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };

    let hash = if has_pairs && kind == Kind::Hash { cx.tx.get(&key) } else { None };
    cx.out.members(members.len(), has_pairs);
    for (name, score) in members {
        if let Some(hash) = &hash {
            cx.out.pair();
            cx.out.bulk(&name);
            cx.out.value(hash.field_bytes(&name));
        } else {
            cx.out.member(&name, has_pairs.then_some(score));
        }
        cx.out.check_size()?;
    }
    Ok(())
}

pub(crate) fn spop(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let count = pop_count(args)?;
    cx.allow_local_check(args.get(1))?;

    let Some(members) = choose(cx, &key, Kind::Set, count.unwrap_or(1), Draw::Distinct)? else {
        return cx.run_again(Rerun::WithoutIndex);
    };
    cx.tx.remove(&key, Kind::Set, members.iter().map(|(name, _)| &name[..]))?;

    match count {
        Some(_) => cx.out.set(members.len()),
        None if members.is_empty() => cx.out.null(),
        None => {}
    }
    for (name, _) in &members {
        cx.out.bulk(name);
    }
    Ok(())
}

/// Returns the first key of the database from a random slot on.
pub(crate) fn randomkey(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    let view = cx.tx.view();
    let database = cx.client.database;
    let slots = if view.len(database) > 0 { view.slots() } else { 0 };
    let first = random_below(slots as usize) as u32;

    let stored = (first..slots).chain(0..first).map(|slot| view.key_in(slot));
    let uncommitted = std::iter::once_with(|| view.uncommitted_keys()).flatten().map(Some);
    for key in stored.chain(uncommitted) {
        cx.time_limit.spend(1)?;
        if let Some(key) = key.filter(|key| key.database() == database && view.get(key).is_some()) {
            cx.out.bulk(&key.name().to_bytes());
            return Ok(());
        }
    }
    cx.out.null();
    Ok(())
}
