//! Unions, intersections and differences of sets and sorted sets. They read this node's copy.

use std::collections::HashMap;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Kind};

use super::ranges::{Copied, Members, store};
use super::scores::parse_score;
use super::sorted::at_least;
use crate::redis::context::{Context, Keyword, integer};
use crate::redis::error::{Error, Result, quoted};
use crate::redis::parser::Args;

/// Redis keeps small collections in order, and programs come to rely on that.
const ORDERED_MEMBERS_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::redis) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::redis) enum Output {
    Reply,
    Store,
    Count,
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Query<'a> {
    operation: Operation,
    /// The names of the keys, with their weights.
    inputs: Vec<(&'a [u8], f64)>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// An intersection ends at this size, unless it is 0.
    limit: usize,
}

impl<'a> Query<'a> {
    /// Checks that each key is a set, or of the type `kind`.
    fn new(
        cx: &Context<'_, '_>,
        operation: Operation,
        kind: Kind,
        names: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result<Self> {
        cx.allow_scratch(names.len() * 2 * size_of::<Found<'_, '_, Heap>>())?;
        let inputs: Vec<_> = names.map(|name| (name, 1.0)).collect();
        let has_wrong_type = |name| cx.tx.get(&cx.key(name)).is_some_and(|it| ![Kind::Set, kind].contains(&it.kind()));
        if inputs.iter().any(|(name, _)| has_wrong_type(name)) {
            return Err(Error::WRONG_TYPE);
        }
        Ok(Self { operation, inputs, aggregate: |sum, score| or_zero(sum + score), with_scores: false, limit: 0 })
    }

    fn parse_options(
        &mut self,
        mut words: impl ExactSizeIterator<Item = &'a [u8]>,
        kind: Kind,
        output: Output,
    ) -> Result {
        let is_weighted = kind == Kind::SortedSet && self.operation != Operation::Difference && output != Output::Count;
        while let Some(word) = words.next() {
            match Keyword::new(word).bytes() {
                b"weights" if is_weighted && words.len() >= self.inputs.len() => {
                    for ((_, weight), word) in self.inputs.iter_mut().zip(&mut words) {
                        *weight = parse_score(word).map_err(|_| Error::fixed("ERR weight value is not a float"))?;
                    }
                }
                b"aggregate" if is_weighted => {
                    self.aggregate = match Keyword::new(words.next().unwrap_or_default()).bytes() {
                        b"sum" => |sum, score| or_zero(sum + score),
                        b"min" => f64::min,
                        b"max" => f64::max,
                        _ => return Err(Error::SYNTAX),
                    };
                }
                b"withscores" if output == Output::Reply => self.with_scores = true,
                b"limit" if output == Output::Count => {
                    self.limit = at_least(0, words.next().ok_or(Error::SYNTAX)?, "ERR LIMIT can't be negative")?;
                }
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(())
    }

    /// The size of the result and, unless it is only counted, its members. The members of a set have the score 1.
    fn run(&self, cx: &mut Context<'_, '_>, output: Output) -> Result<(usize, Members)> {
        let keys: Vec<_> = self.inputs.iter().map(|(name, _)| cx.key(name)).collect();
        let mut inputs: Vec<_> = keys.iter().zip(&self.inputs).map(|(key, input)| (cx.tx.get(key), input.1)).collect();
        if self.operation != Operation::Difference {
            // Redis adds the scores in this order too, which matters for rounding.
            inputs.sort_by_key(|(found, _)| found.as_ref().map_or(0, Found::len_at_most));
        }
        let weighted = |found: &Found<'_, '_, Heap>, score, weight| {
            if found.kind() == Kind::Set { weight } else { score * weight }
        };
        let (listed, probed) = inputs.split_at(if self.operation == Operation::Union { inputs.len() } else { 1 });
        let (mut members, mut len, mut copied) = (Members::new(), 0, Copied::new(cx.scratch_bytes));
        // Only a union meets a member again.
        let mut places = HashMap::new();
        for (found, weight) in listed.iter().filter_map(|(found, weight)| Some((found.as_ref()?, *weight))) {
            for (name, score) in found.iter_scores() {
                cx.time_limit.spend(1 + probed.len())?;
                let (name, score) = (name.to_bytes(), or_zero(weighted(found, score, weight)));
                let mut others = probed.iter().map(|(other, weight)| {
                    other.as_ref().and_then(|other| Some(weighted(other, other.score(&name)?, *weight)))
                });
                let score = match self.operation {
                    Operation::Difference => others.all(|other| other.is_none()).then_some(score),
                    _ => others.try_fold(score, |score, other| Some((self.aggregate)(score, other?))),
                };
                let Some(score) = score else { continue };
                if listed.len() > 1 {
                    let place = *places.entry(name.clone()).or_insert(len);
                    if let Some((_, known)) = members.get_mut(place) {
                        *known = (self.aggregate)(*known, score) + 0.0;
                        continue;
                    }
                }
                if output != Output::Count {
                    copied.add(&name)?;
                    members.push((name.into_owned(), score + 0.0));
                }
                len += 1;
                if len == self.limit {
                    break;
                }
            }
        }
        Ok((len, members))
    }

    fn reply(&self, cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind, output: Output) -> Result {
        let (len, mut members) = self.run(cx, output)?;
        if kind == Kind::SortedSet && output == Output::Reply || len <= ORDERED_MEMBERS_MAX {
            members.sort_unstable_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0)));
        }
        match output {
            Output::Store => return store(cx, args.get(1), kind, &members),
            Output::Count => cx.out.count(len),
            Output::Reply if kind == Kind::Set => cx.out.set(members.len()),
            Output::Reply => cx.out.members(members.len(), self.with_scores),
        }
        if output == Output::Reply {
            members.iter().for_each(|(name, score)| cx.out.member(name, self.with_scores.then_some(*score)));
        }
        Ok(())
    }
}

/// `SUNION`, `SINTER` and `SDIFF`, and their `STORE` forms.
pub(in crate::redis) fn sets(cx: &mut Context<'_, '_>, args: Args<'_>, operation: Operation, output: Output) -> Result {
    let names = args.skip(1 + usize::from(output == Output::Store));
    Query::new(cx, operation, Kind::Set, names)?.reply(cx, args, Kind::Set, output)
}

pub(in crate::redis) fn sintercard(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let keys = at_least(1, args.get(1), "ERR numkeys should be greater than 0")?;
    if keys > args.len() - 2 {
        return Err(Error::fixed("ERR Number of keys can't be greater than number of args"));
    }
    // Unlike `ZINTERCARD`, this command reports an invalid option before a wrong type.
    let mut options = Query::new(cx, Operation::Intersection, Kind::Set, std::iter::empty())?;
    options.parse_options(args.skip(2 + keys), Kind::Set, Output::Count)?;
    let query = Query::new(cx, Operation::Intersection, Kind::Set, args.skip(2).take(keys))?;
    Query { limit: options.limit, ..query }.reply(cx, args, Kind::Set, Output::Count)
}

/// `ZUNION`, `ZINTER` and `ZDIFF`, their `STORE` forms, and `ZINTERCARD`.
pub(in crate::redis) fn sorted(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    operation: Operation,
    output: Output,
) -> Result {
    let first = 2 + usize::from(output == Output::Store);
    let Ok(keys @ 1..) = usize::try_from(integer(args.get(first - 1))?) else {
        let name = quoted(args.get(0)).to_lowercase();
        return Err(Error::new(format!("ERR at least 1 input key is needed for '{name}' command")));
    };
    if keys > args.len() - first {
        return Err(Error::SYNTAX);
    }
    let mut query = Query::new(cx, operation, Kind::SortedSet, args.skip(first).take(keys))?;
    query.parse_options(args.skip(first + keys), Kind::SortedSet, output)?;
    query.reply(cx, args, Kind::SortedSet, output)
}
