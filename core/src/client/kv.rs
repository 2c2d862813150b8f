//! The key-value store: `write`, `kv_read`, `kv_merge`, `kv_delete`.

use super::answer::{Source, fields};
use super::basic::pairs;
use super::operation::{Operation, execute};
#[cfg(feature = "alloc")]
use super::payload::PayloadSink;
use super::seconds::micros;
use super::{Answered, Application, ClientProtocol, Context, Problem, Strings, value};
#[cfg(feature = "alloc")]
use crate::engine::Untyped;
use crate::id::Value;
use crate::output::Sink;
use crate::replicated::{LwwMap, Needs};
#[cfg(feature = "alloc")]
use crate::storage::Buf;
use crate::wire::{BadField, Key, Message, Out, Scalar, Token, Why};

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
}

/// Checks that several writes fit together, and evicts dead entries until they do. `count` adds up their needs.
#[inline]
pub(super) fn make_space<S: Application>(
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
