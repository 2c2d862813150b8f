//! Publish and subscribe.

use std::sync::Arc;

use rumormill_cluster::front_end::access::Role;

use super::client::unknown_subcommand;
use crate::context::{Context, Keyword};
use crate::error::{Error, Result, quoted};
use crate::glob::Pattern;
use crate::limits::{CHANNEL_BYTES_MAX, MATCH_STEPS_MAX};
use crate::mailbox::ITEM_BYTES;
use crate::parser::Args;
use crate::pubsub::{Scope, may_match};
use crate::refusals::KEYSPACE_NOTIFICATIONS;

fn check_name(name: &[u8]) -> Result {
    if name.len() <= CHANNEL_BYTES_MAX { Ok(()) } else { Err(Error::CHANNEL_TOO_LONG) }
}

fn is_keyspace_channel(name: &[u8]) -> bool {
    ["__keyspace", "__keyevent", "__key*"].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Appends the confirmation of one name. It is a push in RESP3.
fn confirm(cx: &mut Context<'_, '_>, scope: Scope, command: &[u8], name: Option<&[u8]>) {
    let count = |scope| cx.client.pubsub.names(scope).len();
    let count = if scope == Scope::Shard { count(scope) } else { count(Scope::Channel) + count(Scope::Pattern) };

    cx.out.bytes.extend_from_slice(if cx.out.is_resp3 { b">3\r\n" } else { b"*3\r\n" });
    cx.out.bulk(Keyword::new(command).bytes());
    match name {
        Some(name) => cx.out.bulk(name),
        None => cx.out.null(),
    }
    cx.out.count(count);
}

pub(crate) fn subscribe(cx: &mut Context<'_, '_>, args: Args<'_>, scope: Scope) -> Result {
    cx.client.require(Role::Read, args.get(0))?;
    args.skip(1).try_for_each(check_name)?;
    // Such a subscriber would wait forever without noticing.
    if args.skip(1).any(is_keyspace_channel) {
        return Err(KEYSPACE_NOTIFICATIONS);
    }

    let added: usize = args.skip(1).map(|name| name.len() + ITEM_BYTES).sum();
    let total = cx.client.pubsub.subscription_bytes() + added;
    // The confirmations must fit too, because an error would not undo the subscriptions.
    if cx.out.len() + total + added > cx.out.limit {
        return Err(Error::BUFFERS_FULL);
    }

    for name in args.skip(1) {
        cx.client.pubsub.subscribe(&cx.shared.hub, scope, name);
        confirm(cx, scope, args.get(0), Some(name));
    }
    Ok(())
}

/// Without names, it ends all subscriptions of the scope.
pub(crate) fn unsubscribe(cx: &mut Context<'_, '_>, args: Args<'_>, scope: Scope) -> Result {
    let all: Vec<Arc<[u8]>> =
        if args.len() == 1 { cx.client.pubsub.names(scope).iter().cloned().collect() } else { Vec::new() };
    for name in args.skip(1).chain(all.iter().map(|name| &**name)) {
        cx.client.pubsub.unsubscribe(scope, name);
        confirm(cx, scope, args.get(0), Some(name));
    }
    if args.len() == 1 && all.is_empty() {
        confirm(cx, scope, args.get(0), None);
    }
    Ok(())
}

/// Replies with the number of receivers on this node.
pub(crate) fn publish(cx: &mut Context<'_, '_>, args: Args<'_>, scope: Scope) -> Result {
    let channel = args.get(1);
    let payload = args.get(2);
    cx.client.require(Role::Write, args.get(0))?;
    check_name(channel)?;

    let limit = cx.shared.handle.status().value_bytes_max();
    if payload.len() > limit {
        return Err(Error::value_too_large(limit));
    }
    let output_bytes = cx.out.len() + cx.client.pubsub.unsent_bytes() + channel.len() + payload.len();
    if output_bytes > cx.out.limit {
        return Err(Error::BUFFERS_FULL);
    }

    let mut steps = MATCH_STEPS_MAX;
    let receivers = cx.shared.hub.registry().receivers(scope, channel, &mut steps);
    if steps == 0 {
        return Err(Error::MATCH_TOO_SLOW);
    }

    cx.client.pubsub.publish(scope, channel, payload);
    cx.out.count(receivers);
    Ok(())
}

/// Describes the subscriptions on this node.
pub(crate) fn pubsub(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.client.require(Role::Read, args.get(0))?;

    let registry = cx.shared.hub.registry();
    let keyword = Keyword::new(args.get(1));
    let scope = if keyword.bytes().starts_with(b"shard") { Scope::Shard } else { Scope::Channel };
    match (keyword.bytes(), args.len()) {
        (b"channels" | b"shardchannels", 2 | 3) => {
            let has_pattern = args.len() == 3;
            let pattern = if has_pattern { Pattern(args.get(2)) } else { Pattern::ALL };
            let start = cx.out.len();
            let mut count = 0;
            for name in registry.names(scope) {
                cx.time_limit.spend(pattern.cost(name))?;
                if !has_pattern || (may_match(pattern.0, name) && pattern.matches(name)?) {
                    cx.out.bulk(name);
                    count += 1;
                }
            }
            cx.out.wrap_in_array(start, count);
        }
        (b"numsub" | b"shardnumsub", _) => {
            cx.out.array(2 * (args.len() - 2));
            for name in args.skip(2) {
                cx.out.bulk(name);
                cx.out.count(registry.subscribers(scope, name));
            }
        }
        (b"numpat", 2) => cx.out.count(registry.names(Scope::Pattern).len()),
        _ => return Err(unknown_subcommand(args, "PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB")),
    }
    Ok(())
}

/// The error for other commands of a subscribed RESP2 client, which could not tell their replies from messages.
#[cold]
pub(crate) fn not_while_subscribed(args: Args<'_>, has_subcommand: bool) -> Error {
    let subcommand = if has_subcommand && args.len() > 1 { format!("|{}", quoted(args.get(1))) } else { String::new() };
    Error::new(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
         context",
        format!("{}{subcommand}", quoted(args.get(0))).to_lowercase()
    ))
}
