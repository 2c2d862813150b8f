//! Records what commands do: their statistics, and their refusals.

use rumormill_cluster::front_end::{Count, OTHER_COMMAND};

use super::context::{Client, Context, Shared};
use super::error::{Cause, Error, Result, quoted};
use super::large::{is_large, run_large};
use super::parser::Args;
use super::refusals::find_refusal;
use super::spec::{Class, Command, Handler};
use super::stats::{SLOW_COMMAND, Timer};
use super::table::lookup;

/// Runs a handler, and counts its refusal, or its hits and misses.
#[inline]
pub(super) fn run_handler(cx: &mut Context<'_, '_>, command: &Command, handler: Handler, args: Args<'_>) -> Result {
    let start = cx.out.len();
    command.touch(cx, args);

    let result = if is_large(args) { run_large(cx, command, handler, args) } else { handler(cx, args) };
    if let Err(error) = result {
        record_refusal(cx.shared, cx.client, args, &error);
        return Err(error);
    }

    let has_read_keys = command.class == Class::Read && !command.is_scripting() && cx.rerun.is_none();
    if has_read_keys {
        let counts = cx.shared.handle.counts();
        // A value or a positive number in the reply saves a second lookup.
        let reply_shows_hit = matches!(cx.out.bytes.get(start..), Some([b'$' | b':', b'1'..=b'9', ..]));
        if reply_shows_hit && command.has_one_key() {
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
    timer: Option<Timer>,
    has_failed: bool,
) {
    let Some(duration) = shared.stats.finish(timer, command.id, has_failed) else { return };
    // The commands that need no token can contain one.
    if duration >= SLOW_COMMAND && command.class != Class::Open {
        shared.stats.log_slow(args, client.profile.remote_address(client.id), &client.name, duration);
    }
}

/// If an error is a refusal, counts it, and logs the first one of its command. Some clients hide errors from their
/// application, so the log may be the only trace.
#[cold]
pub(super) fn record_refusal(shared: &Shared, client: &Client, args: Args<'_>, error: &Error) {
    if error.cause != Cause::Refused || !client.is_authenticated() {
        return;
    }

    let name = match lookup(args.get(0)) {
        Some(command) => Some(command.name),
        None => find_refusal(args.get(0)).map(|refusal| refusal.command),
    };
    shared.handle.counts().refuse(name.unwrap_or(OTHER_COMMAND));

    let is_first = shared.stats.note_refusal(name.unwrap_or(OTHER_COMMAND), "");
    if is_first {
        // The error for an unknown command repeats its arguments, which may be secret.
        let reason = if name.is_some() { error.reason() } else { "Redis 7.0 has no such command" };
        log_refusal(&quoted(args.get(0)), reason);
    }
}

/// Like [`record_refusal`] for an exceeded limit, which is logged once for each command.
#[cold]
pub(super) fn record_limit(shared: &Shared, command: Option<&'static str>, error: &Error) {
    if matches!(error.cause, Cause::Limit | Cause::TransactionTooLarge | Cause::BuffersFull | Cause::WorkspaceFull) {
        shared.handle.counts().refuse(command.unwrap_or(OTHER_COMMAND));
        let is_first = shared.stats.note_refusal(command.unwrap_or(OTHER_COMMAND), error.reason());
        if is_first {
            log_refusal(command.unwrap_or("?"), error.reason());
        }
    }
}

fn log_refusal(command: &str, reason: &str) {
    let command = command.to_uppercase();
    let reason = reason.replace(char::is_control, " ");
    tracing::warn!("refused the Redis command {command:?}, whose later refusals are only counted: {reason}");
}
