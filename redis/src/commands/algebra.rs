//! Unions, intersections and differences of sets and sorted sets. They read this node's copy.

use std::collections::HashMap;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Kind};

use super::ranges::{Copied, Members, store};
use super::scores::{parse_score, without_negative_zero};
use super::sorted::at_least;
use crate::context::{Context, Keyword, integer};
use crate::error::{Error, Result, quoted};
use crate::parser::Args;

/// Redis keeps small collections in order, and programs come to rely on that.
const ORDERED_MEMBERS_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Reply,
    Store,
    Count,
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn sum(total: f64, score: f64) -> f64 {
    or_zero(total + score)
}

/// The members of a set have the score 1.
fn weighted(collection: &Found<'_, '_, Heap>, score: f64, weight: f64) -> f64 {
    if collection.kind() == Kind::Set { weight } else { score * weight }
}

/// A key that the command names.
struct Input<'a> {
    name: &'a [u8],
    weight: f64,
}

/// An [`Input`] after its lookup.
struct Operand<'a, 'k> {
    collection: Option<Found<'a, 'k, Heap>>,
    weight: f64,
}

impl Operand<'_, '_> {
    fn weighted_score(&self, member: &[u8]) -> Option<f64> {
        let collection = self.collection.as_ref()?;
        Some(weighted(collection, collection.score(member)?, self.weight))
    }
}

struct Query<'a> {
    operation: Operation,
    inputs: Vec<Input<'a>>,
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
        let inputs: Vec<_> = names.map(|name| Input { name, weight: 1.0 }).collect();

        let has_wrong_type =
            |name| cx.tx.get(&cx.key(name)).is_some_and(|found| ![Kind::Set, kind].contains(&found.kind()));
        if inputs.iter().any(|input| has_wrong_type(input.name)) {
            return Err(Error::WRONG_TYPE);
        }
        Ok(Self { operation, inputs, aggregate: sum, with_scores: false, limit: 0 })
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
                    for (input, word) in self.inputs.iter_mut().zip(&mut words) {
                        input.weight =
                            parse_score(word).map_err(|_| Error::fixed("ERR weight value is not a float"))?;
                    }
                }
                b"aggregate" if is_weighted => {
                    self.aggregate = match Keyword::new(words.next().unwrap_or_default()).bytes() {
                        b"sum" => sum,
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

    /// Looks a member up in the `probed` operands. Returns its combined score if it belongs to the result.
    fn probe(&self, member: &[u8], score: f64, probed: &[Operand<'_, '_>]) -> Option<f64> {
        let mut others = probed.iter().map(|operand| operand.weighted_score(member));
        match self.operation {
            Operation::Difference => others.all(|other| other.is_none()).then_some(score),
            Operation::Union | Operation::Intersection => {
                others.try_fold(score, |score, other| Some((self.aggregate)(score, other?)))
            }
        }
    }

    /// The size of the result and, unless it is only counted, its members.
    fn run(&self, cx: &mut Context<'_, '_>, output: Output) -> Result<(usize, Members)> {
        let keys: Vec<_> = self.inputs.iter().map(|input| cx.key(input.name)).collect();
        let mut operands: Vec<_> = keys
            .iter()
            .zip(&self.inputs)
            .map(|(key, input)| Operand { collection: cx.tx.get(key), weight: input.weight })
            .collect();
        if self.operation != Operation::Difference {
            // Redis adds the scores in this order too, which matters for rounding.
            operands.sort_by_key(|operand| operand.collection.as_ref().map_or(0, Found::len_at_most));
        }

        // A union lists all operands. The other operations list the first one, and look its members up in the rest.
        let listed_count = if self.operation == Operation::Union { operands.len() } else { 1 };
        let (listed, probed) = operands.split_at(listed_count);

        let mut members = Members::new();
        let mut len = 0;
        let mut copied = Copied::new(cx.scratch_bytes);
        // Only a union meets a member again.
        let mut places = HashMap::new();
        for operand in listed {
            let Some(collection) = &operand.collection else { continue };
            for (name, score) in collection.iter_scores() {
                cx.time_limit.spend(1 + probed.len())?;
                let name = name.to_bytes();
                let score = or_zero(weighted(collection, score, operand.weight));
                let Some(score) = self.probe(&name, score, probed) else { continue };

                if listed.len() > 1 {
                    let place = *places.entry(name.clone()).or_insert(len);
                    if let Some((_, known)) = members.get_mut(place) {
                        *known = without_negative_zero((self.aggregate)(*known, score));
                        continue;
                    }
                }

                if output != Output::Count {
                    copied.add(&name)?;
                    members.push((name.into_owned(), without_negative_zero(score)));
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
        let shows_order = kind == Kind::SortedSet && output == Output::Reply;
        if shows_order || len <= ORDERED_MEMBERS_MAX {
            members.sort_unstable_by(|(name, score), (other_name, other_score)| {
                score.total_cmp(other_score).then_with(|| name.cmp(other_name))
            });
        }

        match output {
            Output::Store => return store(cx, args.get(1), kind, &members),
            Output::Count => cx.out.count(len),
            Output::Reply if kind == Kind::Set => cx.out.set(members.len()),
            Output::Reply => cx.out.members(members.len(), self.with_scores),
        }
        if output == Output::Reply {
            for (name, score) in &members {
                cx.out.member(name, self.with_scores.then_some(*score));
            }
        }
        Ok(())
    }
}

/// `SUNION`, `SINTER` and `SDIFF`, and their `STORE` forms.
pub(crate) fn sets(cx: &mut Context<'_, '_>, args: Args<'_>, operation: Operation, output: Output) -> Result {
    let first_source = if output == Output::Store { 2 } else { 1 };
    let query = Query::new(cx, operation, Kind::Set, args.skip(first_source))?;
    query.reply(cx, args, Kind::Set, output)
}

pub(crate) fn sintercard(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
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
pub(crate) fn sorted(cx: &mut Context<'_, '_>, args: Args<'_>, operation: Operation, output: Output) -> Result {
    // The number of sources precedes the first one.
    let first = if output == Output::Store { 3 } else { 2 };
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
