//! The command table, and what is derived from it.

use super::Server;
use crate::commands::describe::rows;
use crate::spec::Command;
use crate::table::{GROUPS, commands, lookup};

const HEADER: &str = "| group | commands |\n|---|---|\n";

fn documented_row(title: &str, members: impl Iterator<Item = &'static Command>) -> String {
    let shown = |command: &Command| match command.subcommands {
        "" => format!("`{}`", command.name.to_uppercase()),
        subcommands => format!("`{}` ({})", command.name.to_uppercase(), subcommands.replace(' ', ", ")),
    };
    format!("| {title} | {} |\n", members.map(shown).collect::<Vec<_>>().join(" "))
}

#[test]
fn the_documented_commands_are_those_of_the_table() {
    let mut table = String::new();
    for title in GROUPS.iter().map(|group| group.title) {
        let members = rows(GROUPS).filter(|(group, command)| group.title == title && !command.is_local);
        table += &documented_row(title, members.map(|(_, command)| command));
    }
    let local_commands = rows(GROUPS).map(|(_, command)| command).filter(|command| command.is_local);
    table += &documented_row("with `--redis-local-nx`", local_commands);

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/redis.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(HEADER).unwrap();
    let (documented, after) = rest.split_once("\n\n").unwrap();
    if std::env::var_os("RUMORMILL_WRITE_DOCS").is_some() {
        std::fs::write(path, format!("{before}{HEADER}{table}\n{after}")).unwrap();
    } else {
        assert_eq!(documented, table.trim_end(), "set RUMORMILL_WRITE_DOCS=1 to update the page");
    }
}

#[test]
fn every_row_is_found_by_its_name_in_any_case() {
    for command in commands() {
        let found = lookup(command.name.to_uppercase().as_bytes()).unwrap();
        assert!(std::ptr::eq(found, command), "{} has two rows", command.name);
        assert_eq!(command.name, command.name.to_lowercase());
    }
    assert!(lookup(b"").is_none() && lookup(b"ge").is_none() && lookup(&[0xff; 100]).is_none());
}

#[tokio::test(start_paused = true)]
async fn command_describes_the_table() {
    let cases = format!(
        "COMMAND COUNT => :{count}
        COMMAND => *{count} *10 get :2 *1 +readonly :1 :1 :1 *2 +@read +@string *0 *0 *0 *10 ...
        COMMAND INFO nosuch MSET => *2 $-1 *10 mset :-3 *2 +write +denyoom :1 :-1 :2 ...
        COMMAND LIST FILTERBY PATTERN PEXPIREA? => *1 pexpireat
        COMMAND LIST FILTERBY ACLCAT nosuch => *0
        COMMAND GETKEYS MSET a 1 b 2 => *2 a b
        COMMAND GETKEYS HSET h f v => *1 h
        COMMAND GETKEYS EVAL s 2 a b c => *2 a b
        COMMAND GETKEYS GET => -ERR Invalid number of arguments...
        COMMAND GETKEYS PING => -ERR The command has no key arguments
        COMMAND DOCS get post => *2 get *2 group string",
        count = rows(GROUPS).count()
    );
    Server::with_defaults().await.connect().expect(&cases).await;
}
