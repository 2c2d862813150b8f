//! Explains why a command of Redis is not supported, and what to use instead.

use super::context::Keyword;
use super::error::{Error, quoted};
use super::parser::Args;

/// An error for an unknown command repeats arguments until it has this many bytes of them.
const QUOTED_ARGUMENTS_BYTES: usize = 128;

/// Commands, and the reason why they are refused.
const REFUSALS: [(&str, &str); 15] = [
    ("watch", "it would miss writes on other nodes, so it is no compare-and-set. Use INCR, HSET or SADD, which merge"),
    ("spop smove", "two nodes could take the same member. Use SMEMBERS and SREM if that is harmless"),
    ("msetnx renamenx", "two nodes could both find the key missing. Use MSET or RENAME"),
    (
        "lpush rpush lpushx rpushx lpop rpop blpop brpop lmpop blmpop lmove blmove rpoplpush brpoplpush lrange lindex \
         linsert llen lpos lrem lset ltrim xadd xread xreadgroup xgroup xack xclaim xautoclaim xdel xinfo xlen \
         xpending xrange xrevrange xtrim",
        "lists and streams need one order that all nodes agree on. Use a hash or a set, or a message queue",
    ),
    ("hincrby", "concurrent increments of a field would be lost. Use INCRBY with one key per field"),
    ("incrbyfloat hincrbyfloat", "concurrent increments would be lost. Use INCRBY with a smaller unit"),
    ("append setrange", "concurrent edits of a value would be lost. Use SET for the whole value, or HSET for parts"),
    ("setbit getbit bitcount bitfield bitop bitpos", "concurrent edits of a bitmap would be lost. Use SADD"),
    (
        "zadd zcard zcount zincrby zpopmax zpopmin zrange zrangebyscore zrank zrem zremrangebyrank zremrangebyscore \
         zrevrange zrevrangebyscore zrevrank zscan zscore",
        "there are no sorted sets. Use a hash, or for a rate limit INCR and EXPIRE",
    ),
    (
        "publish subscribe psubscribe ssubscribe spublish unsubscribe punsubscribe pubsub",
        "replication skips superseded writes, so it cannot deliver messages. Watch keys over HTTP",
    ),
    (
        "cluster readonly readwrite sentinel replicaof slaveof sync psync",
        "every node stores all keys and accepts writes. Connect to any node as to a standalone server",
    ),
    ("sunion sinter sdiff sunionstore sinterstore sdiffstore sintercard srandmember", "use SMEMBERS"),
    ("dump restore migrate save bgsave", "use `rumormill-net ctl export` and `ctl import`"),
    ("getrange substr", "use GET"),
    ("function fcall fcall_ro", "use EVAL, with --redis-scripts"),
];

/// The error for a command that is not in the table.
#[cold]
pub(super) fn unknown_command(args: Args<'_>) -> Error {
    let (name, keyword) = (quoted(args.get(0)), Keyword::new(args.get(0)));
    let is_listed = |names: &str| names.split(' ').any(|name| name.as_bytes() == keyword.bytes());
    if let Some((_, reason)) = REFUSALS.iter().find(|(names, _)| is_listed(names)) {
        return Error::new(format!("ERR {} is not supported: {reason}", name.to_uppercase()));
    }
    let mut shown = String::new();
    for argument in args.skip(1) {
        if shown.len() >= QUOTED_ARGUMENTS_BYTES {
            break;
        }
        shown.extend(["'", &quoted(argument), "' "]);
    }
    Error::new(format!("ERR unknown command '{name}', with args beginning with: {shown}"))
}
