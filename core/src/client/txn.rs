//! The `txn` request: a transaction of reads and writes on the key-value store.

use super::kv::{Answer, make_space};
use super::payload::{PayloadSink, write_token};
use super::{Answered, Application, ClientProtocol, Context, Problem, Strings, decode_value};
use crate::id::Value;
#[cfg(feature = "alloc")]
use crate::keyspace::engine::Untyped;
use crate::output::Sink;
use crate::replicated::{LwwMap, Needs};
use crate::storage::Buf;
use crate::wire::{BadField, Items, Key, Message, Out, Scalar, Token, Why};

/// Maximum number of operations in a transaction.
pub(crate) const TXN_OPS_MAX: usize = 64;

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
        parse_op(self.0.next()?)
    }
}

/// The last write of each key.
fn last_writes<'a>(ops: impl Iterator<Item = Op<'a>> + Clone) -> impl Iterator<Item = (Scalar<'a>, Scalar<'a>)> {
    let mut rest = ops;
    core::iter::from_fn(move || {
        loop {
            let Op { key, write } = rest.next()?;
            let Some(value) = write else { continue };

            let is_overwritten = rest.clone().any(|later| later.write.is_some() && later.key == key);
            if !is_overwritten {
                return Some((key, value));
            }
        }
    })
}

/// The value that `ops` write last under `key`, if any.
#[inline]
fn last_write_of<'a>(key: Scalar<'a>, ops: impl Iterator<Item = Op<'a>>) -> Option<Scalar<'a>> {
    ops.filter(|op| op.key == key).filter_map(|op| op.write).last()
}

impl<S: Application> ClientProtocol<S> {
    /// Runs a transaction atomically on the local state, in order. The last write of each key becomes a change, and all
    /// these changes share one timestamp.
    #[inline(never)]
    pub(super) fn txn(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>, strings: &mut Strings<S>) -> Answered {
        // Fixed storage may run on a microcontroller, so it saves the stack that a table needs.
        if S::ADJUSTABLE {
            return self.run_txn_from_table(message, cx, strings);
        }

        check_ops(message, cx, strings, |_| ())?;
        self.run_txn(LazyOps(message.list(Key::Txn)?), cx, strings)
    }

    /// Runs a transaction from a table of parsed operations, which is faster but needs more stack.
    fn run_txn_from_table(
        &mut self,
        message: &Message<'_>,
        cx: &mut Context<'_, S>,
        strings: &mut Strings<S>,
    ) -> Answered {
        let mut table = heapless::Vec::<Op<'_>, TXN_OPS_MAX>::new();
        check_ops(message, cx, strings, |op| {
            // `check_ops` has already enforced the limit.
            let _ = table.push(op);
        })?;

        self.run_txn(table.iter().copied(), cx, strings)
    }

    #[cfg_attr(feature = "fast", inline(always))]
    fn run_txn<'a>(
        &mut self,
        ops: impl Iterator<Item = Op<'a>> + Clone,
        cx: &mut Context<'_, S>,
        strings: &mut Strings<S>,
    ) -> Answered {
        let needs = make_space(cx, |cx, needs| {
            for (key, value) in last_writes(ops.clone()) {
                count_write(&key, &value, cx, needs, strings)?;
            }
            Ok(())
        })?;

        // The reply is rendered first: reads must see the old state, and a reply that is too long must change nothing.
        self.render_txn(&ops, cx, strings)?;

        let has_writes = last_writes(ops.clone()).next().is_some();
        if has_writes {
            cx.engine.replica.store.map.lend_used_headroom();
            let applied = apply_writes(ops, &needs, cx, strings);
            cx.engine.replica.store.map.end_headroom_loan();
            applied?;
        }
        Ok(Answer::Txn.into())
    }

    /// Writes the operations and their results to the payload. A read returns the last preceding write in the
    /// transaction, or else the stored value.
    #[inline(never)]
    fn render_txn<'a>(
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
            // Each operation is a list of its function, its key and its value.
            out.str(if at > 0 { ", [" } else { "[" });
            out.str(if op.write.is_some() { r#""w", "# } else { r#""r", "# });
            write_scalar(&mut out, op.key);
            out.raw(b", ");

            let written = op.write.or_else(|| last_write_of(op.key, ops.clone().take(at)));
            if let Some(written) = written {
                write_scalar(&mut out, written);
            } else {
                let key = decode_value(&op.key, Key::Txn, &cx.engine.limits, for_key)?;
                match read_stored(key, cx)? {
                    Some(stored) => out.value(stored),
                    None => out.str("null"),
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

/// Reads a key from the store.
///
/// # Errors
/// The key has a type of the keyspace that is neither an integer nor a string.
#[inline(always)]
fn read_stored<'s, S: Application>(key: Value<'_>, cx: &'s Context<'_, S>) -> Result<Option<Value<'s>>, Problem> {
    let stored = cx.engine.replica.store.map.get(key).map(|(value, _)| value);

    #[cfg(feature = "alloc")]
    match cx.engine.untyped_keyspace_value(key) {
        Untyped::Root => {}
        Untyped::Counter(total, _) => return Ok(Some(Value::Int(total))),
        Untyped::Other => return Err(super::OperationError::WRONG_TYPE.problem),
    }

    Ok(stored)
}

/// Applies the last write of each key, all with one timestamp.
#[cfg_attr(feature = "fast", inline(always))]
fn apply_writes<'a, S: Application>(
    ops: impl Iterator<Item = Op<'a>> + Clone,
    needs: &Needs,
    cx: &mut Context<'_, S>,
    [for_key, for_value, ..]: &mut Strings<S>,
) -> Result<(), Problem> {
    let clock = &mut cx.engine.replica.causality.clock;
    let stamp_us = clock.tick_after(|| needs.latest_us()).ok_or(Problem::EndOfTime)?;

    let seq_before = cx.engine.replica.last_seq();
    for (key, value) in last_writes(ops) {
        let key = decode_value(&key, Key::Txn, &cx.engine.limits, for_key)?;
        let value = decode_value(&value, Key::Txn, &cx.engine.limits, for_value)?;
        cx.write(&LwwMap::<S>::write(key, value, stamp_us), Key::Txn)?;
    }

    // The size is not measured here, so the keyspace treats the transaction as a large one.
    cx.engine.end_keyspace_transaction(seq_before, || usize::MAX);
    Ok(())
}

/// Adds the space that a write needs to `needs`.
#[inline(never)]
fn count_write<S: Application>(
    key: &Scalar<'_>,
    new: &Scalar<'_>,
    cx: &Context<'_, S>,
    needs: &mut Needs,
    [for_key, for_value, ..]: &mut Strings<S>,
) -> Result<(), BadField> {
    let key = decode_value(key, Key::Txn, &cx.engine.limits, for_key)?;
    let new = decode_value(new, Key::Txn, &cx.engine.limits, for_value)?;

    // Only the last write of each key is counted, so its old value can be credited.
    cx.engine.replica.store.map.count(needs, key, new, true);
    Ok(())
}

/// Parses one operation; `None` if it is malformed.
fn parse_op(token: Token<'_>) -> Option<Op<'_>> {
    let Token::Array(array) = token else { return None };

    let mut items = Items::new(array);
    let Token::Text(function) = items.next()? else { return None };
    let key = items.next()?;
    let value = items.next()?;
    let surplus = items.next();
    if surplus.is_some() {
        return None;
    }

    let key = Scalar::of(key)?;
    if function.is("r") {
        Some(Op { key, write: None })
    } else if function.is("w") {
        Some(Op { key, write: Some(Scalar::of(value)?) })
    } else {
        None
    }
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
        let malformed = bad(Why::Not(r#"a list of ["r", key, null] and ["w", key, value]"#));
        let Op { key, write } = parse_op(token).ok_or(malformed)?;
        for scalar in [Some(key), write].into_iter().flatten() {
            decode_value(&scalar, Key::Txn, &cx.engine.limits, scratch)?;
        }

        if at >= TXN_OPS_MAX {
            return Err(bad(Why::TooLong { max: TXN_OPS_MAX, unit: "operations" }));
        }
        each(Op { key, write });
    }
    Ok(())
}

fn write_scalar<W: Sink>(out: &mut Out<'_, W>, scalar: Scalar<'_>) {
    let token = match scalar {
        Scalar::Int(int) => Token::Int(int),
        Scalar::Text(text) => Token::Text(text),
    };
    write_token(out, token);
}
