//! `COMMAND`, which describes the rows of the command table.

use super::client::unknown_subcommand;
use crate::context::{Context, Keyword};
use crate::error::{Error, Result};
use crate::glob;
use crate::parser::Args;
use crate::reply::Replies;
use crate::spec::{Action, Class, Command, Group, Names};

type Row = (&'static Group, &'static Command);

/// The command table. It is passed in, because it contains this module's handler.
#[derive(Clone, Copy)]
pub(crate) struct Table {
    pub(crate) groups: &'static [Group],
    pub(crate) lookup: fn(&[u8]) -> Option<&'static Command>,
}

/// The commands that clients may send.
pub(crate) fn rows(groups: &'static [Group]) -> impl Iterator<Item = Row> {
    let all = groups.iter().flat_map(|group| group.commands.iter().map(move |command| (group, command)));
    all.filter(|(_, command)| !matches!(command.action, Action::Http))
}

fn find_row(table: Table, name: &[u8]) -> Option<Row> {
    let name = (table.lookup)(name)?.name;
    rows(table.groups).find(|(_, command)| command.name == name)
}

pub(crate) fn command(cx: &mut Context<'_, '_>, args: Args<'_>, table: Table) -> Result {
    let out = &mut *cx.out;
    match (Keyword::new(args.get(1)).bytes(), args.len()) {
        (_, 1) | (b"info", 2) => {
            out.array(rows(table.groups).count());
            for row in rows(table.groups) {
                describe(row, out);
            }
        }
        (b"info", _) => {
            out.array(args.len() - 2);
            for name in args.skip(2) {
                match find_row(table, name) {
                    Some(row) => describe(row, out),
                    None => out.null(),
                }
                out.check_size()?;
            }
        }
        (b"count", 2) => out.count(rows(table.groups).count()),
        (b"list", _) => list(table, args, out)?,
        (b"getkeys", 3..) => keys(table, args.tail(2), out)?,
        // If this succeeded, `redis-cli` would replace its built-in help by the reply.
        (b"docs", 2) => return Err(Error::fixed("ERR COMMAND DOCS needs the names of commands; see COMMAND LIST")),
        (b"docs", _) => {
            let known: Vec<_> = args.skip(2).filter_map(|name| find_row(table, name)).collect();
            out.map(known.len());
            for (group, command) in known {
                out.bulk(command.name.as_bytes());
                out.map(1);
                out.bulk(b"group");
                out.bulk(group.name.as_bytes());
            }
        }
        _ => return Err(unknown_subcommand(args, "COMMAND COUNT, INFO, LIST, GETKEYS and DOCS")),
    }
    Ok(())
}

fn flags(command: &Command) -> impl Iterator<Item = &'static str> + Clone {
    let of_class: &[&str] = match command.class {
        Class::Open => &["noscript", "loading", "stale", "no_auth"],
        Class::Connection => &["loading", "stale"],
        Class::Probe => &[],
        Class::Read => &["readonly"],
        Class::Write => &["write"],
        Class::Script => &["noscript"],
        Class::Grow => &["write", "denyoom"],
    };
    of_class.iter().copied().chain(matches!(command.names, Names::Counted { .. }).then_some("movablekeys"))
}

/// The ACL categories of Redis, without their `@`.
fn categories((group, command): Row) -> impl Iterator<Item = &'static str> + Clone {
    let of_class = match command.class {
        Class::Read => Some("read"),
        Class::Write | Class::Grow => Some("write"),
        Class::Open | Class::Connection | Class::Probe | Class::Script => None,
    };
    let of_group = match group.name {
        "generic" => Some("keyspace"),
        "sorted-set" => Some("sortedset"),
        "transactions" => Some("transaction"),
        "server" => None,
        name => Some(name),
    };
    of_class.into_iter().chain(of_group)
}

fn describe(row @ (_, command): Row, out: &mut Replies) {
    out.array(10);
    out.bulk(command.name.as_bytes());
    out.integer(command.arity.into());
    out.set(flags(command).count());
    for flag in flags(command) {
        out.status(flag.as_bytes());
    }

    // An index of -1 is the last argument.
    let [first_key, last_key, key_step] = match command.names {
        Names::NoKeys | Names::Counted { has_destination: false, .. } => [0, 0, 0],
        Names::First | Names::KeyAndMembers | Names::KeyAndPairs | Names::Counted { .. } => [1, 1, 1],
        Names::Two => [1, 2, 1],
        Names::All => [1, -1, 1],
        Names::Pairs => [1, -1, 2],
    };
    out.integer(first_key);
    out.integer(last_key);
    out.integer(key_step);

    out.set(categories(row).count());
    for category in categories(row) {
        out.status(format!("@{category}").as_bytes());
    }

    // Tips, key specifications and subcommands, which only clients of Redis Cluster read.
    for _ in 0..3 {
        out.set(0);
    }
}

fn list(table: Table, args: Args<'_>, out: &mut Replies) -> Result {
    let mut rows: Vec<_> = rows(table.groups).collect();
    let value = args.get(4).to_ascii_lowercase();
    match (Keyword::new(args.get(2)).bytes(), Keyword::new(args.get(3)).bytes(), args.len()) {
        (_, _, 2) => {}
        (b"filterby", b"module", 5) => rows.clear(),
        (b"filterby", b"aclcat", 5) => rows.retain(|row| categories(*row).any(|name| name.as_bytes() == value)),
        (b"filterby", b"pattern", 5) => rows.retain(|(_, command)| glob::matches(&value, command.name.as_bytes())),
        _ => return Err(Error::SYNTAX),
    }

    out.array(rows.len());
    for (_, command) in rows {
        out.bulk(command.name.as_bytes());
    }
    Ok(())
}

fn keys(table: Table, args: Args<'_>, out: &mut Replies) -> Result {
    let command = (table.lookup)(args.get(0)).ok_or(Error::fixed("ERR Invalid command specified"))?;
    if matches!(command.names, Names::NoKeys) {
        return Err(Error::fixed("ERR The command has no key arguments"));
    }
    if !command.accepts(args.len()) {
        return Err(Error::fixed("ERR Invalid number of arguments specified for command"));
    }

    out.array(command.keys(args).count());
    for key in command.keys(args) {
        out.bulk(key);
    }
    Ok(())
}
