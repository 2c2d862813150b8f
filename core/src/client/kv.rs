//! The key-value store: `write`, `kv_read`, `kv_merge`, `kv_delete`, `txn`.

use super::answer::{Source, fields};
use super::basic::pairs;
use super::operation::{Operation, execute};
use super::payload::{PayloadSink, write_token};
use super::{Answered, Application, ClientProtocol, Context, Problem, Strings, value};
use crate::causality::HybridClock;
#[cfg(feature = "alloc")]
use crate::engine::Untyped;
use crate::id::Value;
use crate::output::Sink;
use crate::replicated::{LwwMap, Needs};
use crate::storage::Buf;
use crate::wire::{BadField, Items, Key, Message, Out, Scalar, Token, Why};

/// Maximum number of operations in a transaction.
pub const TXN_OPS_MAX: usize = 64;

/// Replies to requests on the key-value store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// `write_ok`
    Written {
        /// The timestamp of the write.
        stamp_us: u64,
    },
    /// `kv_delete_ok`
    Deleted {
        /// The timestamp of the deletion.
        stamp_us: u64,
    },
    /// `kv_read_ok`, from this slot of the store
    Read(u32),
    /// `kv_merge_ok`, with the number of changed keys
    Updated(u64),
    /// `txn_ok`, from the payload
    Txn,
    /// `kv_read_ok` for the counter of a typed key, from the payload
    #[cfg(feature = "alloc")]
    ReadCounter,
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        match self {
            Self::Written { stamp_us } => {
                out.str("write_ok\", \"ts\": ");
                out.seconds(stamp_us);
            }
            Self::Deleted { stamp_us } => {
                out.str("kv_delete_ok\", \"ts\": ");
                out.seconds(stamp_us);
            }
            Self::Read(at) => {
                let slot = source.engine.replica.store.map.shown(at);
                debug_assert!(
                    slot.is_some(),
                    "the value that the handler found must still exist when the reply is polled"
                );
                let Some((key, value, stamp_us)) = slot else { return };
                write_read(out, key, value, stamp_us);
            }
            #[cfg(feature = "alloc")]
            Self::ReadCounter => out.raw(&source.protocol.payload),
            Self::Updated(count) => fields(out, &[("kv_merge_ok\", \"updated\": ", count)]),
            Self::Txn => {
                out.str("txn_ok\", \"txn\": ");
                out.raw(&source.protocol.payload);
            }
        }
    }
}

#[inline(always)]
fn write_read<W: Sink>(out: &mut Out<'_, W>, key: Value<'_>, value: Value<'_>, stamp_us: u64) {
    out.str("kv_read_ok\", \"key\": ");
    out.value(key);
    out.str(", \"value\": ");
    out.value(value);
    out.str(", \"ts\": ");
    out.seconds(stamp_us);
}

pub(super) fn write<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    cx.with_scratch(|cx, strings| write_with(message, cx, strings))
}

fn write_with<S: Application>(
    message: &Message<'_>,
    cx: &mut Context<'_, S>,
    [for_key, for_value, buffer]: &mut Strings<S>,
) -> Answered {
    let (key, new) = (message.scalar(Key::Key)?, message.scalar(Key::Value)?);
    let key = value(&key, Key::Key, &cx.engine.limits, for_key)?;
    let new = value(&new, Key::Value, &cx.engine.limits, for_value)?;
    let done = execute(cx.engine, Operation::Put { key, value: new, ttl_ms: None }, buffer, cx.now.at);
    Ok(Answer::Written { stamp_us: done.map_err(|error| error.problem)?.stamp_us }.into())
}

pub(super) fn delete<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    cx.with_scratch(|cx, [for_key, buffer, ..]| {
        let key = message.scalar(Key::Key)?;
        let key = value(&key, Key::Key, &cx.engine.limits, for_key)?;
        let done = execute(cx.engine, Operation::Delete { key }, buffer, cx.now.at);
        Ok(Answer::Deleted { stamp_us: done.map_err(|error| error.problem)?.stamp_us }.into())
    })
}

/// One entry of `kv_merge`.
struct Offer<'a> {
    key: Scalar<'a>,
    value: Scalar<'a>,
    stamp_us: u64,
}

/// Iterates over the entries of a `kv_merge`. Callers stop at the first invalid entry.
fn offers<'a>(message: &Message<'a>) -> Result<impl Iterator<Item = Result<Offer<'a>, BadField>>, BadField> {
    let entries = message.object(Key::Entries)?;
    Ok(entries
        .map(|(key, entry)| offer(entry).map(|(value, stamp_us)| Offer { key: Scalar::Text(key), value, stamp_us })))
}

fn offer(entry: Token<'_>) -> Result<(Scalar<'_>, u64), BadField> {
    let bad = |what| BadField { key: Key::Entries, why: Why::Not(what) };
    let form = bad("an object of {value, ts}, each an integer or string and a time in seconds");
    let (mut value, mut stamp) = (None, None);
    for (name, token) in pairs(entry).ok_or(form)? {
        let twice = if name.is("value") {
            value.replace(Scalar::of(token).ok_or(form)?).is_some()
        } else if name.is("ts") {
            stamp.replace(micros(token).ok_or(form)?).is_some()
        } else {
            false
        };
        if twice {
            return Err(bad("an object of {value, ts} without duplicate fields"));
        }
    }
    value.zip(stamp).ok_or(form)
}

/// Only a strictly later timestamp replaces a value; on a tie the stored value wins.
fn is_later(stored_us: Option<u64>, stamp_us: u64) -> bool {
    stored_us.is_none_or(|stored_us| stamp_us > stored_us)
}

/// Converts seconds to the nearest microsecond; `None` if the token is negative, too large or not a number.
fn micros(token: Token<'_>) -> Option<u64> {
    let text = match token {
        Token::Int(seconds) => {
            let us = u64::try_from(seconds).ok()?.checked_mul(1_000_000)?;
            return (us <= HybridClock::STAMP_MAX_US).then_some(us);
        }
        Token::Number(text) => text,
        Token::Big(_) | Token::Text(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => {
            return None;
        }
    };
    let (mantissa, exponent) = split(text, |byte| matches!(byte, b'e' | b'E')).unwrap_or((text, "0"));
    let whole = mantissa.bytes().take_while(u8::is_ascii_digit).count();
    // The number of digits before the decimal point, in microseconds.
    let mut places = i32::try_from(exponent.parse::<i64>().ok()?).ok()?.checked_add(i32::try_from(whole + 6).ok()?)?;
    let mut us: u64 = 0;
    for digit in mantissa.bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0') {
        match places {
            _ if text.starts_with('-') && digit > 0 => return None,
            1.. => us = us.checked_mul(10)?.checked_add(digit.into())?,
            0 => us = us.checked_add((digit >= 5).into())?,
            _ => {}
        }
        places = places.saturating_sub(1);
    }
    // Twenty zeros overflow every number but 0.
    for _ in 0..places.min(20) {
        us = us.checked_mul(10)?;
    }
    (us <= HybridClock::STAMP_MAX_US).then_some(us)
}

/// Splits at the first separator, which must be an ASCII byte.
fn split(text: &str, is_separator: impl Fn(u8) -> bool) -> Option<(&str, &str)> {
    let at = text.bytes().position(is_separator)?;
    Some((text.get(..at)?, text.get(at + 1..)?))
}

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
    pub(super) fn kv_read(
        &mut self,
        message: &Message<'_>,
        cx: &mut Context<'_, S>,
        [for_key, ..]: &mut Strings<S>,
    ) -> Answered {
        let scalar = message.scalar(Key::Key)?;
        let key = value(&scalar, Key::Key, &cx.engine.limits, for_key)?;
        let found = cx.engine.read(key);
        #[cfg(feature = "alloc")]
        match cx.engine.untyped(key) {
            Untyped::Root => {}
            Untyped::Other => return Err(super::OperationError::WRONG_TYPE.problem),
            Untyped::Counter(int, stamp_us) => {
                self.payload.clear();
                let too_long = Why::TooLong { max: self.payload.limit(), unit: "bytes" };
                let mut sink = PayloadSink(&mut self.payload);
                let mut out = Out::new(&mut sink);
                write_read(&mut out, key, Value::Int(int), stamp_us);
                out.finish().map_err(|_| BadField { key: Key::Key, why: too_long })?;
                return Ok(Answer::ReadCounter.into());
            }
        }
        let map = &cx.engine.replica.store.map;
        let found = found.filter(|at| map.shown(*at).is_some());
        found.map(|at| Answer::Read(at).into()).ok_or(Problem::KeyNotFound)
    }

    pub(super) fn kv_merge(
        &mut self,
        message: &Message<'_>,
        cx: &mut Context<'_, S>,
        [for_key, for_value, ..]: &mut Strings<S>,
    ) -> Answered {
        make_space(cx, |cx, needs| {
            for offer in offers(message)? {
                let offer = offer?;
                let key = value(&offer.key, Key::Entries, &cx.engine.limits, for_key)?;
                let new = value(&offer.value, Key::Entries, &cx.engine.limits, for_value)?;
                let max_ms = cx.engine.config.max_clock_ahead_ms;
                let ahead = BadField { key: Key::Entries, why: Why::ClockAhead { max_ms } };
                cx.engine.replica.causality.clock.check(offer.stamp_us).map_err(|_| ahead)?;
                let map = &cx.engine.replica.store.map;
                if is_later(map.stamp_us(key), offer.stamp_us) {
                    // Do not credit the overwritten value, because a key may appear twice.
                    map.count(needs, key, new, false);
                }
            }
            Ok(())
        })?;
        let mut updated = 0;
        for offer in offers(message)? {
            let offer = offer?;
            let key = value(&offer.key, Key::Entries, &cx.engine.limits, for_key)?;
            let new = value(&offer.value, Key::Entries, &cx.engine.limits, for_value)?;
            #[cfg(feature = "alloc")]
            if !is_later(cx.engine.created_us(key, cx.now), offer.stamp_us) {
                continue;
            }
            if is_later(cx.engine.replica.store.map.stamp_us(key), offer.stamp_us) {
                let entry = LwwMap::<S>::write(key, new, offer.stamp_us);
                updated += u64::from(cx.write(&entry, Key::Entries)?);
                cx.engine.detect_stale_reads(&entry);
            }
        }
        Ok(Answer::Updated(updated).into())
    }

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

/// Checks that several writes fit together, and evicts dead entries until they do. `count` adds up their needs.
#[inline]
fn make_space<S: Application>(
    cx: &mut Context<'_, S>,
    mut count: impl FnMut(&Context<'_, S>, &mut Needs) -> Result<(), Problem>,
) -> Result<Needs, Problem> {
    let mut attempt = 0;
    // Each turn frees at least one entry, which may be one that a write would have replaced.
    loop {
        let mut needs = Needs::default();
        count(cx, &mut needs)?;
        let map = &cx.engine.replica.store.map;
        match map.admit_group(&needs).and_then(|()| map.check_capacity(&needs)) {
            Ok(()) => return Ok(needs),
            Err(bound) if cx.engine.is_level_1() && cx.engine.evict(bound, attempt, cx.now.at) => attempt += 1,
            Err(bound) => return Err(Problem::Full(bound)),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_exactly_and_rounded_to_the_microsecond() {
        for (text, expected) in [
            ("1.5", Some(1_500_000)),
            ("1700000000.123456", Some(1_700_000_000_123_456)),
            ("1700000000.1234565", Some(1_700_000_000_123_457)),
            ("1.7e9", Some(1_700_000_000_000_000)),
            ("17E-1", Some(1_700_000)),
            ("0.0000004", Some(0)),
            ("0.0000005", Some(1)),
            ("0e999", Some(0)),
            ("-0.0", Some(0)),
            ("-0.1", None),
            ("1e99", None),
            ("9223372036854.775807", Some(i64::MAX as u64)),
            ("9223372036854.775808", None),
            ("1.00000000000000000000000000000000000000000000000000001", Some(1_000_000)),
        ] {
            assert_eq!(micros(Token::Number(text)), expected, "{text}");
        }
        assert_eq!(micros(Token::Int(3)), Some(3_000_000));
        assert_eq!(micros(Token::Int(-3)), None);
    }
}
