//! The command table, and the lookup by name.

use std::sync::LazyLock;

use rumormill_cluster::front_end::access::Role;
use rumormill_core::typed::Kind;

use super::commands::algebra::Operation::{Difference, Intersection, Union};
use super::commands::algebra::{self, Output};
use super::commands::collections::{self, Contents};
use super::commands::describe::{self, Table};
use super::commands::expiry::{self, Unit};
use super::commands::ranges::Order::{Ascending, Descending};
use super::commands::{channels, client, info, keys, listing, monitoring, random, ranges, sorted, strings};
use super::context::Context;
use super::error::{Cause, Error, Result};
use super::parser::Args;
use super::pubsub::Scope;
use super::refusals::unknown_command;
use super::spec::Class::{Connection, Grow, Open, Probe, Read, Script, Write};
use super::spec::Names::{All, First, KeyAndMembers, KeyAndPairs, NoKeys, Pairs, Two};
use super::spec::{Action, By, Class, Command, Group, Handler, Names, Removal, Stepwise};

/// The command table. `COMMAND` and the list in `docs/reference/redis.md` are derived from it. After a change, update that list:
///
/// ```text
/// RUMORMILL_WRITE_DOCS=1 cargo test -p rumormill-cluster --lib documented
/// ```
pub(super) static GROUPS: &[Group] = &[
    Group { title: "strings", name: "string", commands: STRINGS },
    Group { title: "keys", name: "generic", commands: KEYS },
    Group { title: "expiry", name: "generic", commands: EXPIRY },
    Group { title: "hashes", name: "hash", commands: HASHES },
    Group { title: "sets", name: "set", commands: SETS },
    Group { title: "sorted sets", name: "sorted-set", commands: SORTED_SETS },
    Group { title: "[pub/sub](#publish-and-subscribe)", name: "pubsub", commands: PUBSUB },
    Group { title: "transactions", name: "transactions", commands: TRANSACTIONS },
    Group { title: "connection", name: "connection", commands: CONNECTION },
    Group { title: "server", name: "server", commands: SERVER },
    Group { title: "scripts", name: "scripting", commands: SCRIPTS },
];

// The arguments of `run` are the name, the class, the arity, the positions of the keys, and the handler. As in Redis,
// the arity includes the name, and a negative one is a minimum.
const STRINGS: &[Command] = &[
    run("get", Read, 2, First, strings::get),
    run("mget", Read, -2, All, strings::mget),
    run("strlen", Read, 2, First, strings::strlen),
    run("set", Grow, -3, First, strings::set),
    run("setex", Grow, 4, First, |cx, args| strings::setex(cx, args, Unit::EX)),
    run("psetex", Grow, 4, First, |cx, args| strings::setex(cx, args, Unit::PX)),
    run("setnx", Grow, 3, First, strings::setnx).local(),
    run("getset", Grow, 3, First, strings::getset),
    run("mset", Grow, -3, Pairs, strings::mset),
    run("getdel", Write, 2, First, strings::getdel).local(),
    run("getex", Write, -2, First, strings::getex),
    run("incr", Grow, 2, First, |cx, args| strings::add(cx, args, 1)),
    run("decr", Grow, 2, First, |cx, args| strings::add(cx, args, -1)),
    run("incrby", Grow, 3, First, strings::incrby),
    run("decrby", Grow, 3, First, strings::decrby),
    run("incrbyfloat", Grow, 3, First, strings::incrbyfloat),
    run("getrange", Read, 4, First, strings::getrange),
    run("substr", Read, 4, First, strings::getrange),
    run("msetnx", Grow, -3, Pairs, strings::msetnx).local(),
    run("append", Grow, 3, First, strings::append).local(),
    run("setrange", Grow, 4, First, strings::setrange).local(),
];

const KEYS: &[Command] = &[
    removal("del", -2, Removal::Keys, keys::del),
    removal("unlink", -2, Removal::Keys, keys::del),
    run("exists", Read, -2, All, keys::exists),
    run("type", Read, 2, First, keys::kind),
    run("touch", Read, -2, All, keys::exists),
    run("randomkey", Read, 1, NoKeys, random::randomkey),
    run("rename", Write, 3, Two, keys::rename),
    run("renamenx", Write, 3, Two, keys::renamenx).local(),
    run("copy", Grow, -3, Two, keys::copy),
    run("move", Write, 3, First, keys::move_key).local(),
    run("dbsize", Read, 1, NoKeys, keys::dbsize),
    special("keys", Read, 2, Action::Stepwise(Stepwise::Keys, listing::keys)),
    special("scan", Read, -2, Action::Stepwise(Stepwise::Scan, listing::scan)),
    special("flushdb", Write, -1, Action::Stepwise(Stepwise::Flush, listing::flush)),
    special("flushall", Write, -1, Action::Stepwise(Stepwise::Flush, listing::flush)),
];

const EXPIRY: &[Command] = &[
    run("expire", Write, -3, First, |cx, args| expiry::expire(cx, args, Unit::EX)),
    run("pexpire", Write, -3, First, |cx, args| expiry::expire(cx, args, Unit::PX)),
    run("expireat", Write, -3, First, |cx, args| expiry::expire(cx, args, Unit::EXAT)),
    run("pexpireat", Write, -3, First, |cx, args| expiry::expire(cx, args, Unit::PXAT)),
    run("persist", Write, 2, First, expiry::persist),
    run("ttl", Read, 2, First, |cx, args| expiry::ttl(cx, args, Unit::EX)),
    run("pttl", Read, 2, First, |cx, args| expiry::ttl(cx, args, Unit::PX)),
    run("expiretime", Read, 2, First, |cx, args| expiry::ttl(cx, args, Unit::EXAT)),
    run("pexpiretime", Read, 2, First, |cx, args| expiry::ttl(cx, args, Unit::PXAT)),
];

const HASHES: &[Command] = &[
    run("hset", Grow, -4, KeyAndPairs, collections::hset),
    run("hmset", Grow, -4, KeyAndPairs, collections::hmset),
    run("hsetnx", Grow, 4, KeyAndPairs, collections::hsetnx).local(),
    run("hget", Read, 3, KeyAndMembers, collections::hget),
    run("hmget", Read, -3, KeyAndMembers, collections::hmget),
    run("hgetall", Read, 2, First, |cx, args| collections::list(cx, args, Contents::Pairs)),
    run("hkeys", Read, 2, First, |cx, args| collections::list(cx, args, Contents::Fields)),
    run("hvals", Read, 2, First, |cx, args| collections::list(cx, args, Contents::Values)),
    removal("hdel", -3, Removal::Members(Kind::Hash), |cx, args| collections::remove(cx, args, Kind::Hash)),
    run("hexists", Read, 3, KeyAndMembers, |cx, args| collections::contains(cx, args, Kind::Hash)),
    run("hlen", Read, 2, First, |cx, args| collections::len(cx, args, Kind::Hash)),
    run("hscan", Read, -3, First, |cx, args| collections::scan(cx, args, Kind::Hash)),
    run("hincrby", Grow, 4, KeyAndPairs, collections::hincrby),
    run("hincrbyfloat", Grow, 4, KeyAndPairs, collections::hincrbyfloat),
    run("hstrlen", Read, 3, KeyAndMembers, collections::hstrlen),
    run("hrandfield", Read, -2, First, |cx, args| random::members(cx, args, Kind::Hash)),
];

const SETS: &[Command] = &[
    run("sadd", Grow, -3, KeyAndMembers, collections::sadd),
    removal("srem", -3, Removal::Members(Kind::Set), |cx, args| collections::remove(cx, args, Kind::Set)),
    run("smembers", Read, 2, First, |cx, args| collections::list(cx, args, Contents::Members)),
    run("sismember", Read, 3, KeyAndMembers, |cx, args| collections::contains(cx, args, Kind::Set)),
    run("smismember", Read, -3, KeyAndMembers, collections::smismember),
    run("scard", Read, 2, First, |cx, args| collections::len(cx, args, Kind::Set)),
    run("sscan", Read, -3, First, |cx, args| collections::scan(cx, args, Kind::Set)),
    run("srandmember", Read, -2, First, |cx, args| random::members(cx, args, Kind::Set)),
    run("spop", Write, -2, First, random::spop).local(),
    run("smove", Write, 4, Two, collections::smove).local(),
    run("sunion", Read, -2, All, |cx, args| algebra::sets(cx, args, Union, Output::Reply)),
    run("sinter", Read, -2, All, |cx, args| algebra::sets(cx, args, Intersection, Output::Reply)),
    run("sdiff", Read, -2, All, |cx, args| algebra::sets(cx, args, Difference, Output::Reply)),
    run("sunionstore", Grow, -3, All, |cx, args| algebra::sets(cx, args, Union, Output::Store)),
    run("sinterstore", Grow, -3, All, |cx, args| algebra::sets(cx, args, Intersection, Output::Store)),
    run("sdiffstore", Grow, -3, All, |cx, args| algebra::sets(cx, args, Difference, Output::Store)),
    run("sintercard", Read, -3, SOURCES, algebra::sintercard),
];

const SOURCES: Names = Names::Counted { at: 1, has_destination: false };
const STORED: Names = Names::Counted { at: 2, has_destination: true };
const SORTED_SETS: &[Command] = &[
    run("zadd", Grow, -4, KeyAndMembers, sorted::zadd),
    run("zincrby", Grow, 4, KeyAndMembers, sorted::zincrby),
    removal("zrem", -3, Removal::Members(Kind::SortedSet), |cx, args| collections::remove(cx, args, Kind::SortedSet)),
    run("zcard", Read, 2, First, |cx, args| collections::len(cx, args, Kind::SortedSet)),
    run("zscore", Read, 3, KeyAndMembers, sorted::zscore),
    run("zmscore", Read, -3, KeyAndMembers, sorted::zmscore),
    run("zrank", Read, 3, KeyAndMembers, |cx, args| sorted::zrank(cx, args, Ascending)),
    run("zrevrank", Read, 3, KeyAndMembers, |cx, args| sorted::zrank(cx, args, Descending)),
    run("zcount", Read, 4, First, |cx, args| ranges::count(cx, args, By::Score)),
    run("zlexcount", Read, 4, First, |cx, args| ranges::count(cx, args, By::Name)),
    run("zrange", Read, -4, First, ranges::zrange),
    run("zrevrange", Read, -4, First, |cx, args| ranges::zrange_by(cx, args, By::Rank, Descending)),
    run("zrangebyscore", Read, -4, First, |cx, args| ranges::zrange_by(cx, args, By::Score, Ascending)),
    run("zrevrangebyscore", Read, -4, First, |cx, args| ranges::zrange_by(cx, args, By::Score, Descending)),
    run("zrangebylex", Read, -4, First, |cx, args| ranges::zrange_by(cx, args, By::Name, Ascending)),
    run("zrevrangebylex", Read, -4, First, |cx, args| ranges::zrange_by(cx, args, By::Name, Descending)),
    run("zrangestore", Grow, -5, Two, ranges::zrangestore),
    removal("zremrangebyrank", 4, Removal::Range(By::Rank), |cx, args| ranges::remove(cx, args, By::Rank)),
    removal("zremrangebyscore", 4, Removal::Range(By::Score), |cx, args| ranges::remove(cx, args, By::Score)),
    removal("zremrangebylex", 4, Removal::Range(By::Name), |cx, args| ranges::remove(cx, args, By::Name)),
    run("zscan", Read, -3, First, |cx, args| collections::scan(cx, args, Kind::SortedSet)),
    run("zrandmember", Read, -2, First, |cx, args| random::members(cx, args, Kind::SortedSet)),
    run("zpopmin", Write, -2, First, |cx, args| sorted::zpop(cx, args, Ascending)).local(),
    run("zpopmax", Write, -2, First, |cx, args| sorted::zpop(cx, args, Descending)).local(),
    run("zmpop", Write, -4, SOURCES, sorted::zmpop).local(),
    run("zunion", Read, -3, SOURCES, |cx, args| algebra::sorted(cx, args, Union, Output::Reply)),
    run("zinter", Read, -3, SOURCES, |cx, args| algebra::sorted(cx, args, Intersection, Output::Reply)),
    run("zdiff", Read, -3, SOURCES, |cx, args| algebra::sorted(cx, args, Difference, Output::Reply)),
    run("zunionstore", Grow, -4, STORED, |cx, args| algebra::sorted(cx, args, Union, Output::Store)),
    run("zinterstore", Grow, -4, STORED, |cx, args| algebra::sorted(cx, args, Intersection, Output::Store)),
    run("zdiffstore", Grow, -4, STORED, |cx, args| algebra::sorted(cx, args, Difference, Output::Store)),
    run("zintercard", Read, -3, SOURCES, |cx, args| algebra::sorted(cx, args, Intersection, Output::Count)),
];

const TRANSACTIONS: &[Command] = &[
    special("multi", Connection, 1, Action::Multi),
    special("exec", Connection, 1, Action::Exec),
    special("discard", Connection, 1, Action::Discard),
    Command { names: All, ..special("watch", Read, -2, Action::Watch) }.local(),
    run("unwatch", Connection, 1, NoKeys, client::unwatch),
];

const PUBSUB: &[Command] = &[
    run("publish", Connection, 3, NoKeys, |cx, args| channels::publish(cx, args, Scope::Channel)),
    run("spublish", Connection, 3, First, |cx, args| channels::publish(cx, args, Scope::Shard)),
    subscription("subscribe", -2, NoKeys, |cx, args| channels::subscribe(cx, args, Scope::Channel)),
    subscription("psubscribe", -2, NoKeys, |cx, args| channels::subscribe(cx, args, Scope::Pattern)),
    subscription("ssubscribe", -2, All, |cx, args| channels::subscribe(cx, args, Scope::Shard)),
    subscription("unsubscribe", -1, NoKeys, |cx, args| channels::unsubscribe(cx, args, Scope::Channel)),
    subscription("punsubscribe", -1, NoKeys, |cx, args| channels::unsubscribe(cx, args, Scope::Pattern)),
    subscription("sunsubscribe", -1, All, |cx, args| channels::unsubscribe(cx, args, Scope::Shard)),
    run("pubsub", Connection, -2, NoKeys, channels::pubsub)
        .subcommands("CHANNELS NUMSUB NUMPAT SHARDCHANNELS SHARDNUMSUB"),
];

const CONNECTION: &[Command] = &[
    run("auth", Open, -2, NoKeys, client::auth),
    run("hello", Open, -1, NoKeys, client::hello),
    run("client", Connection, -2, NoKeys, client::client)
        .subcommands("ID GETNAME SETNAME SETINFO INFO LIST KILL NO-EVICT"),
    run("select", Connection, 2, NoKeys, client::select),
    run("ping", Probe, -1, NoKeys, client::ping),
    run("echo", Connection, 2, NoKeys, client::echo),
    special("wait", Read, 3, Action::Wait),
    special("reset", Open, 1, Action::Reset),
    special("quit", Open, -1, Action::Quit),
    special("post", Open, -1, Action::Http),
    special("host:", Open, -1, Action::Http),
];

const SERVER: &[Command] = &[
    run("info", Connection, -1, NoKeys, info::info),
    run("config", Connection, -2, NoKeys, info::config).subcommands("GET"),
    run("command", Connection, -1, NoKeys, |cx, args| describe::command(cx, args, Table { groups: GROUPS, lookup }))
        .subcommands("COUNT INFO LIST GETKEYS DOCS"),
    run("time", Connection, 1, NoKeys, info::time),
    run("role", Connection, 1, NoKeys, monitoring::role),
    run("slowlog", Connection, -2, NoKeys, monitoring::slowlog).subcommands("GET LEN RESET"),
    run("memory", Read, -2, NoKeys, monitoring::memory).subcommands("USAGE"),
    run("latency", Connection, -2, NoKeys, monitoring::latency).subcommands("LATEST HISTORY HISTOGRAM RESET"),
    run("module", Connection, -2, NoKeys, monitoring::module).subcommands("LIST"),
];

const SCRIPT_KEYS: Names = Names::Counted { at: 2, has_destination: false };
const SCRIPTS: &[Command] = &[
    run("eval", Script, -3, SCRIPT_KEYS, script),
    run("evalsha", Script, -3, SCRIPT_KEYS, script),
    run("eval_ro", Read, -3, SCRIPT_KEYS, script),
    run("evalsha_ro", Read, -3, SCRIPT_KEYS, script),
    run("script", Connection, -2, NoKeys, |cx, args| {
        cx.client.require(Role::Write, args.get(0))?;
        script(cx, args)
    })
    .subcommands("LOAD EXISTS FLUSH KILL"),
];

const fn run(name: &'static str, class: Class, arity: i8, names: Names, handler: Handler) -> Command {
    Command { names, ..special(name, class, arity, Action::Run(handler)) }
}

const fn removal(name: &'static str, arity: i8, removal: Removal, handler: Handler) -> Command {
    let names = match removal {
        Removal::Keys => All,
        Removal::Members(_) => KeyAndMembers,
        Removal::Range(_) => First,
    };
    Command { names, ..special(name, Write, arity, Action::Remove(removal, handler)) }
}

const fn subscription(name: &'static str, arity: i8, names: Names, handler: Handler) -> Command {
    Command { names, ..special(name, Connection, arity, Action::Subscribe(handler)) }
}

const fn special(name: &'static str, class: Class, arity: i8, action: Action) -> Command {
    Command { id: 0, name, class, action, arity, names: NoKeys, subcommands: "", is_local: false }
}

/// Several times the number of commands, so that most lookups compare one name.
const SLOTS: usize = 1_024;

/// The rows of all groups.
pub(super) fn commands() -> &'static [Command] {
    static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
        GROUPS.iter().flat_map(|group| group.commands).enumerate().map(|(id, row)| Command { id, ..*row }).collect()
    });
    &COMMANDS
}

/// A hash table of all commands, with linear probing.
static INDEX: LazyLock<[Option<&Command>; SLOTS]> = LazyLock::new(|| {
    let mut slots = [None; SLOTS];
    for command in commands() {
        if let Some(free) = probe(command.name.as_bytes()).find(|slot| slots[*slot].is_none()) {
            slots[free] = Some(command);
        }
    }
    slots
});

/// The slots in which a name can be, whatever its case.
#[inline]
fn probe(name: &[u8]) -> impl Iterator<Item = usize> + use<> {
    let hash = name.iter().take(24).fold(0, |hash, byte| (hash * 37 + usize::from(byte | 0x20)) % SLOTS);
    (hash..hash + SLOTS).map(|slot| slot % SLOTS)
}

#[inline]
pub(super) fn lookup(name: &[u8]) -> Option<&'static Command> {
    let slots = &*INDEX;
    probe(name).map_while(|slot| slots[slot]).find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

fn script(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let Some(interpreter) = &cx.shared.interpreter else {
        let disabled = "ERR scripts are disabled; start the node without --redis-scripts=false, or use MULTI and EXEC";
        return Err(Error::fixed(disabled).caused_by(Cause::Refused));
    };
    interpreter.run(cx, args)
}

impl Command {
    const fn local(self) -> Self {
        Self { is_local: true, ..self }
    }

    const fn subcommands(self, subcommands: &'static str) -> Self {
        Self { subcommands, ..self }
    }

    /// Looks up a command, and checks the number of its arguments.
    #[inline]
    pub(super) fn find(args: Args<'_>) -> Result<&'static Self> {
        let command = lookup(args.get(0)).ok_or_else(|| unknown_command(args))?;
        if !command.accepts(args.len()) {
            return Err(Error::arity(args.get(0)));
        }
        Ok(command)
    }
}
