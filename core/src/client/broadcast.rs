//! The broadcast set: `broadcast`, `add` with `element`, `read` as a list, `gossip_sync`, `digest`, `digest_sync`.

use super::answer::{Source, write_body, write_string};
use super::{
    Answered, Application, ClientProtocol, Context, Done, Problem, Shape, Strings, check_text_limit, decode_value,
};
use crate::causality::{Arg, Entry};
use crate::id::{NodeIndex, Value};
use crate::output::Sink;
use crate::replicated::Bound;
use crate::storage::Text;
use crate::wire::{BadField, Items, Key, Message, Out, Scalar, Str, Token, Why};

/// Replies to requests on the broadcast set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `read_ok` with `messages`
    Messages,
    /// `read_ok` with a list as `value`
    Elements,
    /// `gossip_sync_ok`, with the number of new values
    Merged(u64),
    /// `digest_ok`
    Digest,
    /// `digest_sync_ok` on equal digests
    DigestsMatch,
    /// `digest_sync_ok` on different digests
    DigestsDiffer {
        /// The number of new values.
        transferred: u64,
    },
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        let set = &source.engine.replica.store.set;
        match self {
            Self::Messages => write_body!(out, "read_ok", { "messages" => write_values(out, source) }),
            Self::Elements => write_body!(out, "read_ok", { "value" => write_values(out, source) }),
            Self::Merged(count) => write_body!(out, "gossip_sync_ok", { "new_count" => out.unsigned(count) }),
            Self::Digest => write_body!(out, "digest_ok", {
                "digest" => write_string(out, |out| out.hex(set.hash())),
                "count" => out.unsigned(set.len() as u64),
            }),
            Self::DigestsMatch => write_body!(out, "digest_sync_ok", {
                "match" => out.str("true"),
                "transferred" => out.str("0"),
            }),
            Self::DigestsDiffer { transferred } => write_body!(out, "digest_sync_ok", {
                "match" => out.str("false"),
                "transferred" => out.unsigned(transferred),
                "local_messages" => write_values(out, source),
            }),
        }
    }
}

/// Writes all values of the set as a list.
fn write_values<S: Application, W: Sink>(out: &mut Out<'_, W>, source: &Source<'_, S>) {
    out.list(source.engine.replica.store.set.values());
}

impl<S: Application> ClientProtocol<S> {
    #[inline(always)]
    pub(super) fn broadcast(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
        if let Some(src) = &message.src
            && let Some(peer) = cx.engine.requesting_peer(src)
        {
            insert_from_peer(message, peer, cx)?;
        } else {
            insert(message, Key::Message, cx)?;
        }
        self.acknowledge_broadcast(cx)
    }

    pub(super) fn broadcast_value(&mut self, value: Value<'_>, cx: &mut Context<'_, S>) -> Answered {
        check_text_limit(value, &cx.engine.limits).map_err(|why| BadField { key: Key::Message, why })?;
        cx.apply(&Entry::bare(value.into()), Key::Message)?;
        self.acknowledge_broadcast(cx)
    }

    #[inline(always)]
    #[expect(clippy::unnecessary_wraps, reason = "handlers return this result directly")]
    fn acknowledge_broadcast(&mut self, cx: &mut Context<'_, S>) -> Answered {
        cx.engine.stats.broadcasts_received += 1;
        self.shape = Some(Shape::Messages);
        Ok(Done::Broadcast.into())
    }

    pub(super) fn add_element(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
        insert(message, Key::Element, cx)?;
        self.shape = Some(Shape::Elements);
        Ok(Done::Add.into())
    }
}

/// Adds the value of the field `key` to the set. An integer needs no scratch space, and takes the inlined path.
#[cfg_attr(feature = "fast", inline(always))]
fn insert<S: Application>(message: &Message<'_>, key: Key, cx: &mut Context<'_, S>) -> Result<(), Problem> {
    if let Some(Token::Int(int)) = message.get(key) {
        cx.apply_inline(&Entry::bare(Arg::Int(int)), key)?;
    } else {
        insert_text(message, key, cx)?;
    }
    Ok(())
}

#[inline(never)]
fn insert_text<S: Application>(message: &Message<'_>, key: Key, cx: &mut Context<'_, S>) -> Result<bool, Problem> {
    let scalar = message.scalar(key)?;
    cx.with_scratch(|cx, [scratch, ..]| {
        let value = decode_value(&scalar, key, &cx.engine.limits, scratch)?;
        cx.apply(&Entry::bare(value.into()), key)
    })
}

/// Adds the value that a node of another implementation passes on as a `broadcast`.
#[cold]
#[inline(never)]
fn insert_from_peer<S: Application>(
    message: &Message<'_>,
    peer: NodeIndex,
    cx: &mut Context<'_, S>,
) -> Result<(), Problem> {
    let scalar = message.scalar(Key::Message)?;
    cx.with_scratch(|cx, [scratch, ..]| {
        let value = decode_value(&scalar, Key::Message, &cx.engine.limits, scratch)?;
        let applied = cx.engine.apply_peer_request(cx.now, peer, &Entry::bare(value.into()));
        applied.map_err(|error| cx.translate_error(error, Key::Message))
    })
}

pub(super) fn gossip_sync<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    let merged = merge(message.list(Key::Messages)?, Key::Messages, cx)?;
    Ok(Answer::Merged(merged).into())
}

pub(super) fn digest_sync<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    let remote = message.text(Key::RemoteDigest)?;
    let list = match message.need(Key::RemoteMessages)? {
        Token::Null => None,
        Token::Array(array) => Some(Items::new(array)),
        Token::Int(_) | Token::Big(_) | Token::Number(_) | Token::Text(_) | Token::Bool(_) | Token::Object(_) => {
            return Err(BadField { key: Key::RemoteMessages, why: Why::Not("a list or null") }.into());
        }
    };

    if is_same_digest(remote, cx.engine.replica.store.set.hash()) {
        return Ok(Answer::DigestsMatch.into());
    }

    let transferred = match list {
        Some(list) => merge(list, Key::RemoteMessages, cx)?,
        None => 0,
    };
    Ok(Answer::DigestsDiffer { transferred }.into())
}

/// Whether `remote` is exactly the string that `digest_ok` reports for `hash`.
fn is_same_digest(remote: Str<'_>, hash: u64) -> bool {
    let mut local: heapless::Vec<u8, 16> = heapless::Vec::new();
    let mut out = Out::new(&mut local);
    out.hex(hash);
    // The sixteen digits always fit.
    let _ = out.finish();

    core::str::from_utf8(&local).is_ok_and(|local| remote.is(local))
}

/// Merges all values of a list, or none. The capacity check counts a new value twice if the list contains it twice.
fn merge<S: Application>(list: Items<'_>, key: Key, cx: &mut Context<'_, S>) -> Result<u64, Problem> {
    cx.with_scratch(|cx, strings| merge_with_scratch(list, key, cx, strings))
}

fn merge_with_scratch<S: Application>(
    list: Items<'_>,
    key: Key,
    cx: &mut Context<'_, S>,
    [scratch, ..]: &mut Strings<S>,
) -> Result<u64, Problem> {
    check_capacity(list.clone(), key, cx, scratch)?;

    let mut merged = 0;
    for token in list {
        let scalar = parse_item(token, key)?;
        let value = decode_value(&scalar, key, &cx.engine.limits, scratch)?;

        // Skip known values. With a disk each could be staged as a local change, and a list may contain many.
        if cx.engine.replica.store.set.contains(value) {
            continue;
        }

        let is_new = cx.apply(&Entry::bare(value.into()), key)?;
        if is_new {
            merged += 1;
        }
    }
    Ok(merged)
}

/// Checks that the `element` of an `add` is valid, and fits into the set.
pub(super) fn check_element<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Result<(), Problem> {
    message.scalar(Key::Element)?;
    let element = message.get(Key::Element).into_iter();
    cx.with_scratch(|cx, [scratch, ..]| check_capacity(element, Key::Element, cx, scratch))
}

/// Checks that all values of a list are valid, and that the new ones fit into the set.
fn check_capacity<'t, S: Application>(
    list: impl Iterator<Item = Token<'t>>,
    key: Key,
    cx: &Context<'_, S>,
    scratch: &mut impl Text,
) -> Result<(), Problem> {
    let set = &cx.engine.replica.store.set;
    let limits = &cx.engine.limits;

    let mut new_values = 0;
    let mut new_bytes = 0;
    for token in list {
        let scalar = parse_item(token, key)?;
        let value = decode_value(&scalar, key, limits, scratch)?;
        if set.contains(value) {
            continue;
        }

        new_values += 1;
        if let Value::Text(text) = value {
            new_bytes += text.len();
        }
    }

    if new_values > set.room() {
        return Err(Problem::Full(Bound::Values(limits.values)));
    }
    if new_bytes > set.text_room() {
        return Err(Problem::Full(Bound::SetText(limits.set_text_bytes)));
    }
    Ok(())
}

#[inline]
fn parse_item(token: Token<'_>, key: Key) -> Result<Scalar<'_>, BadField> {
    Scalar::of(token).ok_or(BadField { key, why: Why::Not("a list of integers and strings") })
}
