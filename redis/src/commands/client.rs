//! Commands that concern the connection itself.

use rumormill_cluster::front_end::access::{Role, hash};

use super::monitoring::{kill_clients, list_clients};
use crate::context::{Context, DATABASES, Keyword, integer};
use crate::error::{Cause, Error, Result, quoted};
use crate::limits::CLIENT_NAME_BYTES_MAX;
use crate::parser::Args;
pub(crate) use crate::refusals::unknown_subcommand;
use crate::watch::{self, Watched};

/// The version of Redis whose replies this server follows. Clients choose commands by it.
pub(crate) const REDIS_VERSION: &str = "7.0.0";

/// A failed attempt keeps the previous role.
fn authenticate(cx: &mut Context<'_, '_>, password: &[u8]) -> Result {
    let Some(tokens) = &cx.shared.config.tokens else { return Ok(()) };
    let token = hash(password);
    let unknown = "WRONGPASS invalid username-password pair or user is disabled. The password is a token from \
                   --tokens-file";
    let role = cx.client.role_of(&token, &tokens.borrow()).ok_or(Error::fixed(unknown).caused_by(Cause::Denied))?;

    let settings = cx.client.change();
    settings.role = Some(role);
    settings.token = Some(token);
    Ok(())
}

/// The user name is ignored.
pub(crate) fn auth(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    match args.len() {
        2 if cx.shared.config.tokens.is_none() => Err(Error::fixed(
            "ERR AUTH <password> called without any password configured for the default user. Start the node with \
             --tokens-file, or send no password",
        )),
        2 | 3 => {
            authenticate(cx, args.get(args.len() - 1))?;
            cx.out.ok();
            Ok(())
        }
        _ => Err(Error::SYNTAX),
    }
}

fn set_name(cx: &mut Context<'_, '_>, name: &[u8]) -> Result {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Error::fixed("ERR Client names cannot contain spaces, newlines or special characters."));
    }
    if name.len() > CLIENT_NAME_BYTES_MAX {
        return Err(Error::CLIENT_NAME_TOO_LONG);
    }
    cx.client.change().name = name.to_vec();
    Ok(())
}

pub(crate) fn hello(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let is_resp3 = match (args.len() > 1).then(|| integer(args.get(1))) {
        None => cx.out.is_resp3,
        Some(Ok(version @ (2 | 3))) => version == 3,
        Some(Ok(_)) => return Err(Error::fixed("NOPROTO unsupported protocol version")),
        Some(Err(_)) => return Err(Error::fixed("ERR Protocol version is not an integer or out of range")),
    };

    let mut words = args.skip(2);
    let mut password = None;
    let mut name = None;
    while let Some(option) = words.next() {
        match Keyword::new(option).bytes() {
            b"auth" if words.len() >= 2 => password = words.nth(1),
            b"setname" if words.len() >= 1 => name = words.next(),
            _ => return Err(Error::new(format!("ERR Syntax error in HELLO option '{}'", quoted(option)))),
        }
    }

    if let Some(password) = password {
        authenticate(cx, password)?;
    }
    cx.client.require(Role::Metrics, args.get(0))?;
    if let Some(name) = name {
        set_name(cx, name)?;
    }
    cx.client.change().is_resp3 = is_resp3;

    let out = &mut *cx.out;
    out.is_resp3 = is_resp3;
    out.map(7);
    for word in ["server", "redis", "version", REDIS_VERSION, "proto"] {
        out.bulk(word.as_bytes());
    }
    out.integer(if is_resp3 { 3 } else { 2 });
    out.bulk(b"id");
    out.integer(cx.client.id as i64);
    for word in ["mode", "standalone", "role", "master", "modules"] {
        out.bulk(word.as_bytes());
    }
    out.array(0);
    Ok(())
}

pub(crate) fn client(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    match (Keyword::new(args.get(1)).bytes(), args.len()) {
        (b"id", 2) => cx.out.integer(cx.client.id as i64),
        (b"getname", 2) if cx.client.name.is_empty() => cx.out.null(),
        (b"getname", 2) => cx.out.bulk(&cx.client.name),
        (b"setname", 3) => {
            set_name(cx, args.get(2))?;
            cx.out.ok();
        }
        // No command reports the library's name and version.
        (b"setinfo", 4) => cx.out.ok(),
        (b"list", _) | (b"info", 2) => list_clients(cx, args)?,
        (b"kill", 3..) => kill_clients(cx, args)?,
        // Idle clients are never evicted.
        (b"no-evict", 3) => cx.out.ok(),
        (name, _) => {
            let error = unknown_subcommand(args, "CLIENT ID, GETNAME, SETNAME, SETINFO, INFO, LIST, KILL and NO-EVICT");
            // Libraries try this on every connection, and Redis rejects it too.
            return Err(if name == b"maint_notifications" { error.caused_by(Cause::Command) } else { error });
        }
    }
    Ok(())
}

pub(crate) fn select(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let database = u8::try_from(integer(args.get(1))?).ok().filter(|database| *database < DATABASES);
    cx.client.change().database = database.ok_or(Error::fixed("ERR DB index is out of range"))?;
    cx.out.ok();
    Ok(())
}

pub(crate) fn ping(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    // Load balancers probe with this command. A primary answers for all nodes, so its drain must not fail the probe.
    if !cx.shared.handle.status().role.is_on() {
        cx.shared.handle.status().readiness().map_err(|why| Error::not_ready(&why))?;
    }

    match args.len() {
        1 | 2 if cx.client.pubsub.is_subscribed() && !cx.out.is_resp3 => {
            cx.out.array(2);
            cx.out.bulk(b"pong");
            cx.out.bulk(args.get(1));
        }
        1 => cx.out.status(b"PONG"),
        2 => cx.out.bulk(args.get(1)),
        _ => return Err(Error::arity(args.get(0))),
    }
    Ok(())
}

pub(crate) fn echo(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.bulk(args.get(1));
    Ok(())
}

/// Checks that the keys of a `WATCH` are allowed and fit into the connection's memory, and replies.
pub(crate) fn allow_watch(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    args.skip(1).try_for_each(|name| cx.allow_local_check(name))?;
    let added_bytes: usize = args.skip(1).map(|name| watch::cost(&cx.key(name))).sum();
    if cx.client.watched.memory() + added_bytes > cx.out.limit {
        return Err(Error::BUFFERS_FULL);
    }
    cx.out.ok();
    Ok(())
}

pub(crate) fn unwatch(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.client.watched = Watched::default();
    cx.out.ok();
    Ok(())
}

/// The arguments of `WAIT`.
pub(crate) struct Wait {
    pub(crate) other_members: usize,
    /// 0 means no timeout.
    pub(crate) timeout_ms: u64,
}

impl Wait {
    pub(crate) fn parse(args: Args<'_>) -> Result<Self> {
        let other_members = integer(args.get(1))?.max(0) as usize;
        let timeout_ms =
            integer(args.get(2)).map_err(|_| Error::fixed("ERR timeout is not an integer or out of range"))?;
        let timeout_ms = u64::try_from(timeout_ms).map_err(|_| Error::fixed("ERR timeout is negative"))?;
        Ok(Self { other_members, timeout_ms })
    }
}

/// `WAIT` in a transaction or script, whose writes no other member can have yet.
pub(crate) fn wait(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    Wait::parse(args)?;
    cx.out.integer(0);
    Ok(())
}
