//! Records what commands do: their statistics, and their refusals.

use super::context::{Client, Context, Shared};
use super::error::{Cause, Error, Result, quoted};
use super::parser::Args;
use super::refusals::listed;
use super::stats::{SLOW_COMMAND, Timer};
use super::table::{Class, Command, Handler, lookup};
use crate::counts::{Count, OTHER_COMMAND};
use crate::status::LEVEL_1_VALUE_BYTES_MAX;

/// Runs a handler, and counts its refusal, or its hits and misses.
#[inline]
pub(super) fn observe(cx: &mut Context<'_, '_>, command: &Command, handler: Handler, args: Args<'_>) -> Result {
    let start = cx.out.len();
    command.touch(cx, args);
    let is_large = command.class == Class::Grow && args.size() > LEVEL_1_VALUE_BYTES_MAX;
    let allowed = if is_large { args.skip(1).try_for_each(|argument| cx.allow_value(argument.len())) } else { Ok(()) };
    allowed.and_then(|()| handler(cx, args)).inspect_err(|error| record_refusal(cx.shared, cx.client, args, error))?;
    if command.class == Class::Read && !command.is_scripting() {
        let counts = cx.shared.handle.counts();
        // A value in the reply saves a second lookup.
        if matches!(cx.out.bytes.get(start..), Some([b'$', b'1'..=b'9', ..])) && command.has_one_key() {
            counts.one_in_replica_task(Count::RedisHit);
            return Ok(());
        }
        for name in command.keys(args) {
            let is_hit = cx.tx.get(&cx.key(name)).is_some();
            counts.one_in_replica_task(if is_hit { Count::RedisHit } else { Count::RedisMiss });
        }
    }
    Ok(())
}

/// Records a command that has ended.
#[inline]
pub(super) fn record_call(
    shared: &Shared,
    client: &Client,
    command: &Command,
    args: Args<'_>,
    timer: Timer,
    has_failed: bool,
) {
    let duration = shared.stats.finish(timer, command.id, has_failed);
    // The commands that need no token can contain one.
    if let Some(duration) = duration.filter(|duration| *duration >= SLOW_COMMAND && command.class != Class::Open) {
        shared.stats.log_slow(args, &client.profile, &client.name, duration);
    }
}

/// If an error is a refusal, counts it, and logs the first one of its command. Some clients hide errors from their
/// application, so the log may be the only trace.
#[cold]
pub(super) fn record_refusal(shared: &Shared, client: &Client, args: Args<'_>, error: &Error) {
    if error.cause != Cause::Refused || client.role.is_none() {
        return;
    }
    let name = lookup(args.get(0)).map(|command| command.name).or_else(|| Some(listed(args.get(0))?.0));
    if shared.handle.counts().refuse(name.unwrap_or(OTHER_COMMAND)) {
        // The error for an unknown command repeats its arguments, which may be secret.
        let reason = if name.is_some() { error.reason() } else { "Redis 7.0 has no such command" };
        tracing::warn!(
            "refused the Redis command {:?}, whose later refusals are only counted: {}",
            quoted(args.get(0)).to_uppercase(),
            reason.replace(char::is_control, " ")
        );
    }
}
