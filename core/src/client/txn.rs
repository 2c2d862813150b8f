//! The `txn` request: a transaction of reads and writes on the key-value store.

use super::kv::{Answer, make_space};
use super::payload::{PayloadSink, write_token};
use super::{Answered, Application, ClientProtocol, Context, Problem, Strings, value};
#[cfg(feature = "alloc")]
use crate::engine::Untyped;
#[cfg(feature = "alloc")]
use crate::id::Value;
use crate::replicated::{LwwMap, Needs};
use crate::storage::Buf;
use crate::wire::{BadField, Items, Key, Message, Out, Scalar, Token, Why};

/// Maximum number of operations in a transaction.
pub const TXN_OPS_MAX: usize = 64;

/// One operation of a transaction.
#[derive(Clone, Copy)]
struct Op<'a> {
    key: Scalar<'a>,
    /// `None` for a read.
    write: Option<Scalar<'a>>,
}

/// Parses the operations of a validated transaction again from its line. This avoids a table of operations, which would
/// be the largest stack allocation on a microcontroller.
#[derive(Clone)]
struct LazyOps<'a>(Items<'a>);

impl<'a> Iterator for LazyOps<'a> {
    type Item = Op<'a>;

    fn next(&mut self) -> Option<Op<'a>> {
        op(self.0.next()?)
    }
}

/// The last write of each key.
fn changes<'a>(ops: impl Iterator<Item = Op<'a>> + Clone) -> impl Iterator<Item = (Scalar<'a>, Scalar<'a>)> {
    let mut rest = ops;
    core::iter::from_fn(move || {
        loop {
            let Op { key, write } = rest.next()?;
            if let Some(new) = write
                && !rest.clone().any(|later| later.write.is_some() && later.key == key)
            {
                return Some((key, new));
            }
        }
    })
}

impl<S: Application> ClientProtocol<S> {
    /// Runs a transaction atomically on the local state, in order. The last write of each key becomes a change, and all
    /// these changes share one timestamp.
    #[inline(never)]
    pub(super) fn txn(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>, strings: &mut Strings<S>) -> Answered {
        if S::ADJUSTABLE {
            return self.txn_in_table(message, cx, strings);
        }
        check_ops(message, cx, strings, |_| ())?;
        self.run(LazyOps(message.list(Key::Txn)?), cx, strings)
    }

    /// Runs a transaction from a table of parsed operations, which is faster but needs more stack.
    fn txn_in_table(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>, strings: &mut Strings<S>) -> Answered {
        let mut table = heapless::Vec::<Op<'_>, TXN_OPS_MAX>::new();
        check_ops(message, cx, strings, |op| {
            // `check_ops` has already enforced the limit.
            let _ = table.push(op);
        })?;
        self.run(table.iter().copied(), cx, strings)
    }

    #[cfg_attr(feature = "fast", inline(always))]
    fn run<'a>(
        &mut self,
        ops: impl Iterator<Item = Op<'a>> + Clone,
        cx: &mut Context<'_, S>,
        strings: &mut Strings<S>,
    ) -> Answered {
        let needs = make_space(cx, |cx, needs| {
            changes(ops.clone()).try_for_each(|(key, new)| Ok(count(&key, &new, cx, needs, strings)?))
        })?;
        self.render(&ops, cx, strings)?;
        if changes(ops.clone()).next().is_some() {
            let stamp_us =
                cx.engine.replica.causality.clock.tick_after(|| needs.latest_us()).ok_or(Problem::EndOfTime)?;
            let before = cx.engine.replica.last_seq();
            for (key, new) in changes(ops) {
                let [for_key, for_value, ..] = &mut *strings;
                let key = value(&key, Key::Txn, &cx.engine.limits, for_key)?;
                let new = value(&new, Key::Txn, &cx.engine.limits, for_value)?;
                cx.write(&LwwMap::<S>::write(key, new, stamp_us), Key::Txn)?;
            }
            cx.engine.end_transaction(before, || usize::MAX);
        }
        Ok(Answer::Txn.into())
    }

    /// Writes the operations and their results to the payload. A read returns the last preceding write in the
    /// transaction, or else the stored value.
    #[inline(never)]
    fn render<'a>(
        &mut self,
        ops: &(impl Iterator<Item = Op<'a>> + Clone),
        cx: &Context<'_, S>,
        [for_key, ..]: &mut Strings<S>,
    ) -> Result<(), Problem> {
        self.payload.clear();
        let max = self.payload.limit();
        let mut sink = PayloadSink(&mut self.payload);
        let mut out = Out::new(&mut sink);
        out.raw(b"[");
        for (at, op) in ops.clone().enumerate() {
            out.str(if at > 0 { ", [" } else { "[" });
            out.str(if op.write.is_some() { "\"w\", " } else { "\"r\", " });
            write_scalar(&mut out, op.key);
            out.raw(b", ");
            let earlier =
                || ops.clone().take(at).filter(|earlier| earlier.key == op.key).filter_map(|op| op.write).last();
            match op.write.or_else(earlier) {
                Some(written) => write_scalar(&mut out, written),
                None => {
                    let key = value(&op.key, Key::Txn, &cx.engine.limits, for_key)?;
                    let stored = cx.engine.replica.store.map.get(key).map(|(stored, _)| stored);
                    #[cfg(feature = "alloc")]
                    let stored = match cx.engine.untyped(key) {
                        Untyped::Root => stored,
                        Untyped::Counter(int, _) => Some(Value::Int(int)),
                        Untyped::Other => return Err(super::OperationError::WRONG_TYPE.problem),
                    };
                    match stored {
                        Some(stored) => out.value(stored),
                        None => out.str("null"),
                    }
                }
            }
            out.raw(b"]");
        }
        out.raw(b"]");
        let too_long = BadField { key: Key::Txn, why: Why::TooLong { max, unit: "bytes" } };
        out.finish().map_err(|_| Problem::Field(too_long))?;
        Ok(())
    }
}

/// Adds the space that a write needs to `needs`.
#[inline(never)]
fn count<S: Application>(
    key: &Scalar<'_>,
    new: &Scalar<'_>,
    cx: &Context<'_, S>,
    needs: &mut Needs,
    [for_key, for_value, ..]: &mut Strings<S>,
) -> Result<(), BadField> {
    let key = value(key, Key::Txn, &cx.engine.limits, for_key)?;
    let new = value(new, Key::Txn, &cx.engine.limits, for_value)?;
    cx.engine.replica.store.map.count(needs, key, new, true);
    Ok(())
}

/// Parses one operation; `None` if it is malformed.
fn op(token: Token<'_>) -> Option<Op<'_>> {
    let Token::Array(array) = token else {
        return None;
    };
    let mut items = Items::new(array);
    let (Some(Token::Text(function)), Some(key), Some(third), None) =
        (items.next(), items.next(), items.next(), items.next())
    else {
        return None;
    };
    let key = Scalar::of(key)?;
    let write = match (function.is("r"), function.is("w")) {
        (true, _) => None,
        (_, true) => Some(Scalar::of(third)?),
        (false, false) => return None,
    };
    Some(Op { key, write })
}

/// Validates the operations in order and passes each to `each`. Stops at the first error.
fn check_ops<'a, S: Application>(
    message: &Message<'a>,
    cx: &Context<'_, S>,
    [scratch, ..]: &mut Strings<S>,
    mut each: impl FnMut(Op<'a>),
) -> Result<(), BadField> {
    let bad = |why| BadField { key: Key::Txn, why };
    for (at, token) in message.list(Key::Txn)?.enumerate() {
        let form = bad(Why::Not("a list of [\"r\", key, null] and [\"w\", key, value]"));
        let Op { key, write } = op(token).ok_or(form)?;
        for scalar in [Some(key), write].into_iter().flatten() {
            value(&scalar, Key::Txn, &cx.engine.limits, scratch)?;
        }
        if at >= TXN_OPS_MAX {
            return Err(bad(Why::TooLong { max: TXN_OPS_MAX, unit: "operations" }));
        }
        each(Op { key, write });
    }
    Ok(())
}

fn write_scalar<W: crate::output::Sink>(out: &mut Out<'_, W>, scalar: Scalar<'_>) {
    write_token(
        out,
        match scalar {
            Scalar::Int(int) => Token::Int(int),
            Scalar::Text(text) => Token::Text(text),
        },
    );
}
