//! Explains why a command of Redis is not supported, and what to use instead.

use super::error::{Cause, Error, quoted};
use super::parser::Args;

/// An error for an unknown command repeats arguments until it has this many bytes of them.
const QUOTED_ARGUMENTS_BYTES: usize = 128;

pub(super) const KEYSPACE_NOTIFICATIONS: Error =
    Error::fixed("ERR keyspace notifications are not supported and not planned; watch keys over HTTP, or use PUBLISH")
        .caused_by(Cause::Refused);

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
    ("sentinel", "this is the data port. Use --redis-primary, and the address of --redis-sentinel"),
    (
        "cluster readonly readwrite asking replicaof slaveof sync psync replconf",
        "every node stores all keys and serves all clients. Connect to any node as to a standalone server",
    ),
    ("failover", "use `rumormill-net ctl failover`, or SENTINEL FAILOVER on the port of --redis-sentinel"),
    (
        "dump restore migrate save bgsave bgrewriteaof lastsave",
        "the formats of Redis are not implemented. Use `rumormill-net ctl export` and `ctl import`",
    ),
    ("function fcall fcall_ro", "functions are not implemented. Use EVAL"),
    ("acl", "access is controlled by the tokens of --tokens-file"),
    ("monitor", "it is not implemented. Use SLOWLOG and INFO commandstats"),
    ("shutdown", "stop the process with SIGTERM"),
    ("sort sort_ro lcs swapdb object debug lolwut", "it is not implemented"),
];

pub(super) struct Refusal {
    /// In lower case.
    pub(super) command: &'static str,
    reason: &'static str,
}

pub(super) fn find_refusal(name: &[u8]) -> Option<Refusal> {
    REFUSALS.iter().find_map(|(commands, reason)| {
        let command = commands.split(' ').find(|command| command.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Refusal { command, reason })
    })
}

/// The error for a command that is not in the table.
#[cold]
pub(super) fn unknown_command(args: Args<'_>) -> Error {
    let name = quoted(args.get(0));
    if let Some(Refusal { command, reason }) = find_refusal(args.get(0)) {
        // Clients find out by this error that the server is standalone, so it is no refusal.
        if command == "cluster" {
            return Error::new(format!("ERR This instance has cluster support disabled: {reason}"));
        }
        return Error::new(format!("ERR {} is not supported: {reason}", name.to_uppercase())).caused_by(Cause::Refused);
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

pub(super) fn unknown_subcommand(args: Args<'_>, supported: &str) -> Error {
    Error::new(format!("ERR unknown subcommand '{}', or wrong arguments. Supported: {supported}", quoted(args.get(1))))
        .caused_by(Cause::Refused)
}
