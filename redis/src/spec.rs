//! A row of the command table, and the checks that precede every command. This module does not know the table.

use rumormill_cluster::front_end::access::Role;
use rumormill_core::typed::{Kind, parse_integer};

use super::commands::channels;
use super::context::{Client, Context, Restrictions};
use super::error::{Cause, Error, Result};
use super::parser::Args;
use Names::{All, First, KeyAndMembers, KeyAndPairs, NoKeys, Pairs, Two};

/// Runs a command and appends its reply.
pub(super) type Handler = fn(&mut Context<'_, '_>, Args<'_>) -> Result;

/// What a command needs. Each class needs more than those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    /// Nothing, not even a token.
    Open,
    /// Any token.
    Connection,
    /// A node that has caught up, so that a load balancer can probe with `PING`.
    Probe,
    Read,
    Write,
    /// A script, whose commands are checked one by one.
    Script,
    /// A write that can add data, and so needs free capacity.
    Grow,
}

/// Which arguments are keys, and which are fields or members. All of them have a size limit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Names {
    NoKeys,
    /// The first argument is a key.
    First,
    /// The first two arguments are keys, and any others are members or options.
    Two,
    /// All arguments are keys.
    All,
    /// Keys alternate with values.
    Pairs,
    /// A key, and then fields, members, scores or options.
    KeyAndMembers,
    /// A key, and then fields that alternate with values.
    KeyAndPairs,
    /// The keys follow their number, which is at index `at`. A destination is the first argument.
    Counted {
        at: usize,
        has_destination: bool,
    },
}

/// What the ends of a range are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

/// What a command removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// The keys that it lists.
    Keys,
    /// The fields or members that it lists after a key.
    Members(Kind),
    /// A range of a sorted set.
    Range(By),
}

/// A command that takes several steps unless it is in a transaction or script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stepwise {
    Keys,
    Scan,
    Flush,
    /// An [`Action::Remove`] that has turned out too large.
    Remove(Removal),
}

/// How a command runs.
#[derive(Clone, Copy)]
pub(super) enum Action {
    Run(Handler),
    /// The handler is for transactions and scripts.
    Stepwise(Stepwise, Handler),
    /// Like `Run`, but takes several steps if it is too large for one, unless it is in a transaction or script.
    Remove(Removal, Handler),
    /// Changes the subscriptions. It has a reply for each name, so it cannot be in a transaction or script.
    Subscribe(Handler),
    /// Blocks the connection, unless it is in a transaction or script.
    Wait,
    Watch,
    Multi,
    Exec,
    Discard,
    Quit,
    Reset,
    /// The start of an HTTP request, with which a web page may try to reach this port.
    Http,
}

/// A row of the command table.
#[derive(Clone, Copy)]
pub(super) struct Command {
    /// The position in the table.
    pub(super) id: usize,
    /// In lower case.
    pub(super) name: &'static str,
    pub(super) class: Class,
    pub(super) action: Action,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub(super) arity: i8,
    pub(super) names: Names,
    /// The supported subcommands, separated by spaces.
    pub(super) subcommands: &'static str,
    /// Whether the handler always calls [`Context::allow_local_check`].
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes the documentation"))]
    pub(super) is_local: bool,
}

/// Commands that belong together.
pub(super) struct Group {
    /// The heading in the documentation.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes the documentation"))]
    pub(super) title: &'static str,
    /// The group in `COMMAND DOCS` of Redis.
    pub(super) name: &'static str,
    pub(super) commands: &'static [Command],
}

impl Command {
    /// Whether the command takes this many arguments, including its name.
    #[inline]
    pub(super) fn accepts(&self, arguments: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        arguments == arity || (self.arity < 0 && arguments > arity)
    }

    /// Whether the argument at an index is a key, field or member.
    pub(super) fn is_name(&self, index: usize) -> bool {
        match self.names {
            NoKeys => false,
            First => index == 1,
            Two | All | KeyAndMembers => true,
            Pairs => index % 2 == 1,
            KeyAndPairs => index == 1 || index.is_multiple_of(2),
            // The commands of a script are checked one by one.
            Names::Counted { .. } => !self.is_scripting(),
        }
    }

    pub(super) fn has_one_key(&self) -> bool {
        matches!(self.names, First | KeyAndMembers | KeyAndPairs)
    }

    /// Whether the command uses no other keys than its [`Command::keys`], in any database.
    #[inline]
    pub(super) fn names_all_keys(&self) -> bool {
        match self.names {
            NoKeys => false,
            // A script can use keys that it does not declare.
            Names::Counted { .. } => !self.is_scripting(),
            First | Two | All | Pairs | KeyAndMembers | KeyAndPairs => true,
        }
    }

    pub(super) fn is_scripting(&self) -> bool {
        matches!(self.name, "eval" | "evalsha" | "eval_ro" | "evalsha_ro" | "script")
    }

    /// The keys among the arguments of this command.
    pub(super) fn keys<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut destination = None;
        let mut first = 1;
        let count = match self.names {
            NoKeys => 0,
            First | KeyAndMembers | KeyAndPairs => 1,
            Two => 2,
            All | Pairs => usize::MAX,
            Names::Counted { at, has_destination } => {
                destination = has_destination.then(|| args.get(1));
                first = at + 1;
                parse_integer(args.get(at)).map_or(0, |count| count.max(0) as usize)
            }
        };
        let step = if matches!(self.names, Pairs) { 2 } else { 1 };
        destination.into_iter().chain(args.skip(first).step_by(step).take(count))
    }

    /// Notes for LRU eviction that the command uses its keys.
    #[inline]
    pub(super) fn touch(&self, cx: &Context<'_, '_>, args: Args<'_>) {
        // A new value has its timestamp. As in Redis, inspecting a key does not count as using it.
        let is_exempt = || {
            let replaces = matches!(self.name, "set" | "setex" | "psetex" | "mset" | "del" | "unlink");
            replaces || matches!(self.name, "exists" | "type" | "ttl" | "pttl" | "expiretime" | "pexpiretime")
        };
        if cx.shared.handle.eviction_policy().is_lru() && self.class >= Class::Read && !is_exempt() {
            self.keys(args).for_each(|name| cx.shared.handle.touch(cx.key(name).as_str()));
        }
    }

    /// Checks that a subscribed RESP2 client may run the command.
    pub(super) fn allow_while_subscribed(&self, args: Args<'_>) -> Result {
        if matches!(self.action, Action::Subscribe(_) | Action::Quit | Action::Reset) || self.name == "ping" {
            return Ok(());
        }
        Err(channels::not_while_subscribed(args, !self.subcommands.is_empty()))
    }

    /// Checks that the client may run the command, and that the node has the data for it.
    #[inline]
    pub(super) fn authorize(&self, args: Args<'_>, client: &Client, restrictions: &Restrictions) -> Result {
        let role = match self.class {
            Class::Open => return Ok(()),
            Class::Connection | Class::Probe => Role::Metrics,
            Class::Read => Role::Read,
            Class::Write | Class::Script | Class::Grow => Role::Write,
        };
        client.require(role, args.get(0))?;

        if self.class == Class::Read
            && let Some(error) = &restrictions.reads
        {
            return Err(error.clone());
        }
        if restrictions.is_loading && self.class >= Class::Probe {
            return Err(Error::fixed("LOADING this node has not caught up with its cluster; retry, or use another")
                .caused_by(Cause::Unavailable));
        }
        Ok(())
    }
}

/// Checks that the node accepts the writes of a class.
#[inline]
pub(super) fn admit(class: Class, restrictions: &Restrictions) -> Result {
    if class >= Class::Write
        && let Some(error) = &restrictions.writes
    {
        return Err(error.clone());
    }
    if class == Class::Grow
        && let Some(policy) = restrictions.full
    {
        return Err(Error::store_full(policy));
    }
    Ok(())
}
