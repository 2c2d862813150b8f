//! The key-value store: `write`, `kv_read`, `read` with a key, `kv_merge`, `kv_delete`.

use super::answer::{Source, write_body};
use super::operation::{Operation, execute};
#[cfg(feature = "alloc")]
use super::payload::PayloadSink;
use super::seconds::parse_micros;
use super::{Answered, Application, ClientProtocol, Context, Problem, Strings, decode_value};
use crate::id::Value;
#[cfg(feature = "alloc")]
use crate::keyspace::engine::Untyped;
use crate::output::Sink;
use crate::replicated::{LwwMap, Needs};
#[cfg(feature = "alloc")]
use crate::storage::Buf;
use crate::wire::{BadField, Key, Message, Out, Pairs, Scalar, Str, Token, Why};

/// The two requests that read a key. Their replies differ only in the type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRequest {
    KvRead,
    Read,
}

/// Replies to requests on the key-value store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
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
    /// `kv_read_ok` or `read_ok`, from this slot of the store
    Read(ReadRequest, u32),
    /// `kv_merge_ok`, with the number of changed keys
    Updated(u64),
    /// `txn_ok`, from the payload
    Txn,
    /// `kv_read_ok` or `read_ok` for the counter of a typed key, from the payload
    #[cfg(feature = "alloc")]
    ReadCounter,
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        match self {
            Self::Written { stamp_us } => write_body!(out, "write_ok", { "ts" => out.seconds(stamp_us) }),
            Self::Deleted { stamp_us } => write_body!(out, "kv_delete_ok", { "ts" => out.seconds(stamp_us) }),
            Self::Read(request, at) => {
                let slot = source.engine.replica.store.map.shown(at);
                debug_assert!(
                    slot.is_some(),
                    "the value that the handler found must still exist when the reply is polled"
                );
                let Some((key, value, stamp_us)) = slot else { return };
                write_read_ok(out, request, key, value, stamp_us);
            }
            #[cfg(feature = "alloc")]
            Self::ReadCounter => out.raw(&source.protocol.payload),
            Self::Updated(count) => write_body!(out, "kv_merge_ok", { "updated" => out.unsigned(count) }),
            Self::Txn => write_body!(out, "txn_ok", { "txn" => out.raw(&source.protocol.payload) }),
        }
    }
}

#[inline(always)]
fn write_read_ok<W: Sink>(out: &mut Out<'_, W>, request: ReadRequest, key: Value<'_>, value: Value<'_>, stamp_us: u64) {
    // A body starts with its type, so this prefix makes it `kv_read_ok`.
    if request == ReadRequest::KvRead {
        out.str("kv_");
    }
    write_body!(out, "read_ok", {
        "key" => out.value(key),
        "value" => out.value(value),
        "ts" => out.seconds(stamp_us),
    });
}

pub(super) fn write<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    cx.with_scratch(|cx, strings| write_with_scratch(message, cx, strings))
}

fn write_with_scratch<S: Application>(
    message: &Message<'_>,
    cx: &mut Context<'_, S>,
    [for_key, for_value, buffer]: &mut Strings<S>,
) -> Answered {
    let key = message.scalar(Key::Key)?;
    let value = message.scalar(Key::Value)?;
    let key = decode_value(&key, Key::Key, &cx.engine.limits, for_key)?;
    let value = decode_value(&value, Key::Value, &cx.engine.limits, for_value)?;

    let put = Operation::Put { key, value, ttl_ms: None };
    let executed = execute(cx.engine, put, buffer, cx.now.at).map_err(|error| error.problem)?;
    Ok(Answer::Written { stamp_us: executed.stamp_us }.into())
}

pub(super) fn delete<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    cx.with_scratch(|cx, [for_key, buffer, ..]| {
        let key = message.scalar(Key::Key)?;
        let key = decode_value(&key, Key::Key, &cx.engine.limits, for_key)?;

        let delete = Operation::Delete { key };
        let executed = execute(cx.engine, delete, buffer, cx.now.at).map_err(|error| error.problem)?;
        Ok(Answer::Deleted { stamp_us: executed.stamp_us }.into())
    })
}

/// One entry of `kv_merge`.
struct MergeEntry<'a> {
    key: Scalar<'a>,
    value: Scalar<'a>,
    stamp_us: u64,
}

/// Parses one field of `entries`: a key, and an object with its `value` and `ts`.
fn parse_merge_entry<'a>(key: Str<'a>, token: Token<'a>) -> Result<MergeEntry<'a>, Problem> {
    let expected = |what| BadField { key: Key::Entries, why: Why::Not(what) };
    let malformed = expected("an object of {value, ts}, each an integer or string and a time in seconds");
    let Token::Object(object) = token else { return Err(malformed.into()) };

    let mut value = None;
    let mut stamp_us = None;
    for (name, token) in Pairs::new(object) {
        let mut is_duplicate = false;
        if name.is("value") {
            is_duplicate = value.is_some();
            value = Some(Scalar::of(token).ok_or(malformed)?);
        } else if name.is("ts") {
            is_duplicate = stamp_us.is_some();
            stamp_us = Some(parse_micros(token).ok_or(malformed)?);
        } else if name.is("ttl") && token != Token::Null {
            return Err(Problem::UNEXPECTED_TTL);
        }

        if is_duplicate {
            return Err(expected("an object of {value, ts} without duplicate fields").into());
        }
    }

    Ok(MergeEntry { key: Scalar::Text(key), value: value.ok_or(malformed)?, stamp_us: stamp_us.ok_or(malformed)? })
}

/// Only a strictly later timestamp replaces a value; on a tie the stored value wins.
fn is_later(stored_us: Option<u64>, stamp_us: u64) -> bool {
    stored_us.is_none_or(|stored_us| stamp_us > stored_us)
}

impl<S: Application> ClientProtocol<S> {
    pub(super) fn kv_read(
        &mut self,
        message: &Message<'_>,
        request: ReadRequest,
        cx: &mut Context<'_, S>,
        [for_key, ..]: &mut Strings<S>,
    ) -> Answered {
        let scalar = message.scalar(Key::Key)?;
        let key = decode_value(&scalar, Key::Key, &cx.engine.limits, for_key)?;
        let slot = cx.engine.read(key);

        #[cfg(feature = "alloc")]
        match cx.engine.untyped_keyspace_value(key) {
            Untyped::Root => {}
            Untyped::Other => return Err(super::OperationError::WRONG_TYPE.problem),
            Untyped::Counter(total, stamp_us) => return self.render_keyspace_counter(request, key, total, stamp_us),
        }

        match slot {
            Some(at) if cx.engine.replica.store.map.shown(at).is_some() => Ok(Answer::Read(request, at).into()),
            Some(_) | None => Err(Problem::KeyNotFound),
        }
    }

    /// Writes the reply to the payload, because a counter's total has no slot to render the reply from.
    #[cfg(feature = "alloc")]
    fn render_keyspace_counter(&mut self, request: ReadRequest, key: Value<'_>, total: i64, stamp_us: u64) -> Answered {
        self.payload.clear();
        let too_long = Why::TooLong { max: self.payload.limit(), unit: "bytes" };

        let mut sink = PayloadSink(&mut self.payload);
        let mut out = Out::new(&mut sink);
        write_read_ok(&mut out, request, key, Value::Int(total), stamp_us);
        out.finish().map_err(|_| BadField { key: Key::Key, why: too_long })?;

        Ok(Answer::ReadCounter.into())
    }

    /// Merges the entries that are later than the stored ones. All are validated before the first is written.
    pub(super) fn kv_merge(
        &mut self,
        message: &Message<'_>,
        cx: &mut Context<'_, S>,
        strings: &mut Strings<S>,
    ) -> Answered {
        make_space(cx, |cx, needs| check_merge(message, cx, needs, strings))?;
        let updated = apply_merge(message, cx, strings)?;
        Ok(Answer::Updated(updated).into())
    }
}

/// Validates the entries of a `kv_merge`, and adds the space that they need to `needs`.
fn check_merge<S: Application>(
    message: &Message<'_>,
    cx: &Context<'_, S>,
    needs: &mut Needs,
    [for_key, for_value, ..]: &mut Strings<S>,
) -> Result<(), Problem> {
    for (key, token) in message.object(Key::Entries)? {
        let MergeEntry { key, value, stamp_us } = parse_merge_entry(key, token)?;
        let key = decode_value(&key, Key::Entries, &cx.engine.limits, for_key)?;
        let value = decode_value(&value, Key::Entries, &cx.engine.limits, for_value)?;

        let max_ms = cx.engine.config.max_clock_ahead_ms;
        let too_far_ahead = BadField { key: Key::Entries, why: Why::ClockAhead { max_ms } };
        cx.engine.replica.causality.clock.check(stamp_us).map_err(|_| too_far_ahead)?;

        let map = &cx.engine.replica.store.map;
        if is_later(map.stamp_us(key), stamp_us) {
            // The old value is not credited: a key may appear twice, and that value is freed only once.
            map.count(needs, key, value, false);
        }
    }
    Ok(())
}

/// Writes the entries of a validated `kv_merge`. Returns how many changed the state.
fn apply_merge<S: Application>(
    message: &Message<'_>,
    cx: &mut Context<'_, S>,
    [for_key, for_value, ..]: &mut Strings<S>,
) -> Result<u64, Problem> {
    let mut updated = 0;
    for (key, token) in message.object(Key::Entries)? {
        let MergeEntry { key, value, stamp_us } = parse_merge_entry(key, token)?;
        let key = decode_value(&key, Key::Entries, &cx.engine.limits, for_key)?;
        let value = decode_value(&value, Key::Entries, &cx.engine.limits, for_value)?;

        // In the keyspace, the entry also competes with a counter, hash or set under its key.
        #[cfg(feature = "alloc")]
        {
            let typed_stamp_us = cx.engine.keyspace_created_us(key, cx.now);
            if !is_later(typed_stamp_us, stamp_us) {
                continue;
            }
        }
        if !is_later(cx.engine.replica.store.map.stamp_us(key), stamp_us) {
            continue;
        }

        let entry = LwwMap::<S>::write(key, value, stamp_us);
        let has_changed = cx.write(&entry, Key::Entries)?;
        if has_changed {
            updated += 1;
        }
    }
    Ok(updated)
}

/// Checks that several writes fit together, and evicts dead entries until they do. `count` adds up their needs.
#[inline]
pub(super) fn make_space<S: Application>(
    cx: &mut Context<'_, S>,
    mut count: impl FnMut(&Context<'_, S>, &mut Needs) -> Result<(), Problem>,
) -> Result<Needs, Problem> {
    let mut attempt = 0;
    // Each turn grows the tables, or frees an entry, which may be one that a write would have replaced.
    loop {
        let mut needs = Needs::default();
        count(cx, &mut needs)?;

        let map = &cx.engine.replica.store.map;
        let fits = map.admit_group_in_keyspace(&needs).and_then(|()| map.check_capacity(&needs));
        let Err(bound) = fits else { return Ok(needs) };

        let has_freed = cx.engine.try_free_capacity(bound, attempt, cx.now.at);
        if !has_freed {
            return Err(Problem::Full(bound));
        }
        attempt += 1;
    }
}
