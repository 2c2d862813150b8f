//! Records what commands do: their statistics, and their refusals.

use rumormill_core::typed::{Key, Kind};

use super::commands::removal::Removal;
use super::context::{Client, Context, DATABASES, Shared};
use super::error::{Cause, Error, Result, quoted};
use super::limits::COLLECTION_KEY_BYTES_MAX;
use super::parser::Args;
use super::refusals::find_refusal;
use super::spec::{Action, Class, Command, Handler};
use super::stats::{SLOW_COMMAND, Timer};
use super::table::lookup;
use crate::counts::{Count, OTHER_COMMAND};
use crate::memory::name_bytes_max;

/// What a handler may allocate for each argument without a check of its own.
const ARGUMENT_BYTES: usize = 32;
const UNCHECKED_ARGUMENTS: usize = 4_096;

/// Runs a handler, and counts its refusal, or its hits and misses.
#[inline]
pub(super) fn run_handler(cx: &mut Context<'_, '_>, command: &Command, handler: Handler, args: Args<'_>) -> Result {
    let start = cx.out.len();
    command.touch(cx, args);

    let is_large = args.size() > COLLECTION_KEY_BYTES_MAX || args.len() > UNCHECKED_ARGUMENTS;
    let result = if is_large { run_large(cx, command, handler, args) } else { handler(cx, args) };
    if let Err(error) = result {
        record_refusal(cx.shared, cx.client, args, &error);
        return Err(error);
    }

    if command.class == Class::Read && !command.is_scripting() {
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

/// Runs a handler whose arguments may exceed a limit.
#[inline(never)]
fn run_large(cx: &mut Context<'_, '_>, command: &Command, handler: Handler, args: Args<'_>) -> Result {
    let name_bytes_max = name_bytes_max(cx.shared.handle.status().value_bytes_max());
    for (argument, index) in args.skip(1).zip(1..) {
        if argument.len() > name_bytes_max && command.is_name(index) {
            return Err(Error::name_too_long(name_bytes_max));
        }
        if command.class == Class::Grow {
            cx.allow_value(argument.len())?;
        }
    }

    // These two can make a removal run in steps, which rely on the names having been checked.
    match command.action {
        Action::Remove(Removal::Keys, _) => cx.mode.allow_removal(args.skip(1).len())?,
        Action::Remove(Removal::Members(_), _) => cx.mode.allow_removal(args.skip(2).len())?,
        _ => {}
    }
    cx.allow_scratch(args.len() * ARGUMENT_BYTES)?;

    if command.class < Class::Write {
        return handler(cx, args);
    }

    // A write must not create a collection with an oversized key. An imported one with such a key stays usable.
    let databases = if command.name == "copy" { 0..DATABASES } else { cx.client.database..cx.client.database + 1 };
    let oversized_collections = |cx: &Context<'_, '_>| {
        let names = command.keys(args).filter(|name| name.len() > COLLECTION_KEY_BYTES_MAX);
        let keys = names.flat_map(|name| databases.clone().map(move |database| Key::new(database, name)));
        keys.filter(|key| cx.tx.get(key).is_some_and(|found| found.kind() != Kind::String)).count()
    };
    let oversized_before = oversized_collections(cx);
    handler(cx, args)?;
    if oversized_collections(cx) > oversized_before {
        return Err(Error::COLLECTION_KEY_TOO_LONG);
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
