//! Explains why a command of Redis is not supported, and what to use instead. Counts and logs refusals.

use super::context::{Client, Shared};
use super::error::{Cause, Error, quoted};
use super::parser::Args;
use super::table::lookup;
use crate::counts::OTHER_COMMAND;

/// An error for an unknown command repeats arguments until it has this many bytes of them.
const QUOTED_ARGUMENTS_BYTES: usize = 128;

/// The commands of Redis 7.0 that are not in the command table, and the reason.
const REFUSALS: &[(&str, &str)] = &[
    (
        "lpush rpush lpushx rpushx lpop rpop blpop brpop lmpop blmpop lmove blmove rpoplpush brpoplpush lrange lindex \
         linsert llen lpos lrem lset ltrim xadd xread xreadgroup xgroup xack xclaim xautoclaim xdel xinfo xlen \
         xpending xrange xrevrange xtrim xsetid",
        "lists and streams are not planned, because a queue needs one order on all nodes. Use a sorted set, pub/sub or \
         a message queue",
    ),
    (
        "setbit getbit bitcount bitfield bitfield_ro bitop bitpos",
        "bitmaps are not planned, because concurrent edits would be lost. Use SADD",
    ),
    ("pfadd pfcount pfmerge", "HyperLogLog is not planned. Use SADD and SCARD"),
    (
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
         geosearchstore",
        "geo commands are not planned. Store geohashes as the scores of a sorted set",
    ),
    ("bzpopmin bzpopmax bzmpop", "blocking commands are not implemented. Poll with ZPOPMIN or ZPOPMAX"),
    (
        "cluster readonly readwrite asking sentinel replicaof slaveof failover sync psync replconf",
        "every node stores all keys and accepts writes. Connect to any node as to a standalone server",
    ),
    (
        "dump restore migrate save bgsave bgrewriteaof lastsave",
        "the formats of Redis are not implemented. Use `rumormill-net ctl export` and `ctl import`",
    ),
    ("function fcall fcall_ro", "functions are not implemented. Use EVAL, with --redis-scripts"),
    ("acl", "access is controlled by the tokens of --tokens-file"),
    ("monitor", "it is not implemented. Use SLOWLOG and INFO commandstats"),
    ("shutdown", "stop the process with SIGTERM"),
    ("sort sort_ro lcs swapdb object debug lolwut", "it is not implemented"),
];

/// The name of a refused command as a constant, and the reason.
fn listed(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let mut all = REFUSALS.iter().flat_map(|(names, reason)| names.split(' ').map(move |name| (name, *reason)));
    all.find(|(listed, _)| listed.as_bytes().eq_ignore_ascii_case(name))
}

/// If an error is a refusal, counts it, and logs the first one of its command. Some clients hide errors from their
/// application, so the log may be the only trace.
#[cold]
pub(super) fn record(shared: &Shared, client: &Client, args: Args<'_>, error: &Error) {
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

/// The error for a command that is not in the table.
#[cold]
pub(super) fn unknown_command(args: Args<'_>) -> Error {
    let name = quoted(args.get(0));
    match listed(args.get(0)) {
        // Clients find out by this error that the server is standalone, so it is no refusal.
        Some(("cluster", reason)) => {
            return Error::new(format!("ERR This instance has cluster support disabled: {reason}"));
        }
        Some((_, reason)) => {
            return Error::new(format!("ERR {} is not supported: {reason}", name.to_uppercase()))
                .caused_by(Cause::Refused);
        }
        None => {}
    }
    let mut shown = String::new();
    for argument in args.skip(1) {
        if shown.len() >= QUOTED_ARGUMENTS_BYTES {
            break;
        }
        shown.extend(["'", &quoted(argument), "' "]);
    }
    Error::new(format!("ERR unknown command '{name}', with args beginning with: {shown}")).caused_by(Cause::Refused)
}
