//! `rumormill-net ctl`: the command-line client.

mod batch;
mod call;
mod catch_up;
mod entries;
mod export;
mod failure;
mod formats;
mod import;
mod import_lock;
mod many;
mod named;
mod options;
mod outcome;
mod output;
mod parts;
mod progress;
mod redis;
mod scanner;
mod show;
mod spool;
mod tls;
mod typed;
mod watch;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory as _, Parser as _};
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::runtime;
use tokio::time::sleep;

use crate::redact::{self, redact};
use call::{Node, POLL_INTERVAL};
use entries::Target;
use failure::{Done, Failure};
use options::{Counters, Database, KeyKind, Options, What, ttl_parameter};
pub use output::print;

/// The path for writing a key. Version 0.1.0 lacks the endpoint that takes parameters.
fn address(key: &str, of: KeyKind, parameters: &[(&str, Option<&str>)]) -> String {
    let database = of.database.db.map(|db| db.to_string());
    let database = [("db", database.as_deref())];
    let given: Vec<_> =
        parameters.iter().chain(&database).filter_map(|(name, value)| Some((name, (*value)?))).collect();
    if given.is_empty() {
        return of.path(key);
    }
    let given = given.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    format!("/keys/{}?{}", utf8_percent_encode(key, NON_ALPHANUMERIC), given.collect::<Vec<_>>().join("&"))
}

/// Reads a file or stdin.
fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        io::stdin().read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(bytes)
}

/// A list shows the integer key 5 like the string "5". If the string does not exist, the error points to the integer.
async fn check_key(node: &Node<'_>, name: &str, of: KeyKind) -> Result<(), String> {
    let is_there = async |of: KeyKind| node.state(&of.path(name)).await.is_ok_and(|(_, is_there)| is_there);
    let integer = KeyKind { integer_key: true, ..of };
    if !of.integer_key
        && of.database.other().is_none()
        && name.parse::<i64>().is_ok()
        && !is_there(of).await
        && is_there(integer).await
    {
        return Err(format!(
            "the string key {name:?} does not exist, but the integer key {name} does; use --integer-key"
        ));
    }
    Ok(())
}

/// The command definition, for completions.
pub(crate) fn command() -> clap::Command {
    Options::command()
}

/// The exit code of a failure, as opposed to a negative answer.
const FAILED: u8 = 3;
/// The exit code of an addition that may have been applied and must not be repeated.
const MAYBE_COUNTED: u8 = 4;

/// Runs `ctl`. `args` starts with the command name.
///
/// # Errors
/// The node's error, or why it is unreachable.
pub fn main(args: &[OsString]) -> Result<(), String> {
    run(&parse(args)).map_err(|failure| redact(failure.why, args))
}

/// Parses the arguments, or exits with the help or a usage error.
fn parse(args: &[OsString]) -> Options {
    Options::try_parse_from(args).unwrap_or_else(|error| {
        // The closest suggestion would be a command that removes a member.
        let wrong = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
        if let Some(wrong @ ("rm" | "del")) = wrong.as_deref() {
            Options::command()
                .error(ErrorKind::InvalidSubcommand, format!("unknown command {wrong}; use `delete` to delete a key"))
                .exit()
        }
        redact::exit_with(&error, args)
    })
}

/// Runs `ctl` and prints any error to stderr. `args` starts with the command name.
///
/// The exit code is 0 for success or yes, 1 for no (not found, not ready), 2 for wrong usage, 3 for a failure, and 4 if
/// `incr` or `counters add` may have been applied. Commands from version 0.1.0, except `get`, exit with 1 on any failure.
#[must_use]
pub fn exit_code(args: &[OsString]) -> ExitCode {
    let options = parse(args);
    let Err(Failure { why, was_done }) = run(&options) else { return ExitCode::SUCCESS };
    // stderr may be closed.
    let _ = writeln!(io::stderr(), "error: {}", redact(why, args));
    let adds = matches!(options.what, What::Incr { .. } | What::Counters { what: Some(Counters::Add { .. }) });
    match was_done {
        Done::Maybe if adds => ExitCode::from(MAYBE_COUNTED),
        Done::Not | Done::Maybe if options.what.tells_failures() => ExitCode::from(FAILED),
        _ => ExitCode::FAILURE,
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let (text, is_good) = runtime.block_on(ask(options))?;
    print(&text)?;
    if is_good { Ok(()) } else { Err(Failure { why: "the node is unavailable".into(), was_done: Done::No }) }
}

/// The output of `rumormill-net ctl --node NODE` followed by `command`, for the demo.
pub(crate) async fn answer(node: &str, command: &str) -> Result<String, String> {
    let args = ["ctl", "--node", node].into_iter().chain(command.split(' '));
    let options = Options::try_parse_from(args).map_err(|error| error.to_string())?;
    ask(&options).await.map(|(text, _)| text).map_err(|failure| failure.why)
}

/// Polls until the node is ready or the time is up.
async fn ready(node: &Node<'_>, wait: Duration, is_json: bool) -> Result<(String, bool), String> {
    let began = Instant::now();
    loop {
        let answer = node.state("/ready").await;
        if began.elapsed() < wait && !matches!(answer, Ok((_, true))) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let (text, is_good) = answer?;
        let shown = serde_json::from_str(&text).ok().filter(|_| !is_json);
        return Ok((shown.map_or(text, |answer| show::text(&What::Health, &answer)), is_good));
    }
}

/// Makes the node leave, and waits until it is no longer a member.
async fn leave(node: &Node<'_>, wait: Duration) -> Result<(String, bool), String> {
    let began = Instant::now();
    node.start_leave(wait).await.map_err(|failure| failure.why)?;
    loop {
        let members = node.json("/members").await?["members"].take();
        if members.as_object().is_some_and(|members| members.len() <= 1) {
            return Ok(("ok: the node has left, and can be stopped\n".into(), true));
        }
        if began.elapsed() >= wait {
            return Err(format!(
                "the node is still handing over its data after {wait:?}; run the command again{}",
                describe_delays(&members)
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Names the other members that may be delaying a hand-over, as a continuation of the error message.
fn describe_delays(members: &Value) -> String {
    let delay = |(name, member): (&String, &Value)| match ["reachable", "ready", "agrees"].map(|it| member[it] == true)
    {
        [false, ..] => Some(format!("{name} is unreachable")),
        // Only the leaving node has no address for itself.
        _ if member["address"].is_null() => None,
        [_, false, _] => Some(format!("{name} is not ready")),
        [.., false] => Some(format!("{name} is not in sync")),
        _ => None,
    };
    let delays: Vec<_> = members.as_object().into_iter().flatten().filter_map(delay).collect();
    if delays.is_empty() { String::new() } else { format!(". It may be waiting for members: {}", delays.join(", ")) }
}

/// The output to print, and whether the answer is positive.
async fn ask(options: &Options) -> Result<(String, bool), Failure> {
    let node = Node::new(&options.node);
    if let What::Get { key, of, selector, .. } | What::Delete { key: Some(key), of, selector, .. } = &options.what
        && !selector.is_given()
    {
        check_key(&node, key, *of).await?;
    }
    let (method, path, body) = match &options.what {
        What::Health => (Method::GET, "/health".into(), String::new()),
        What::Members => (Method::GET, "/members".into(), String::new()),
        What::Links => (Method::GET, "/links".into(), String::new()),
        What::Join { member } => {
            let (name, host) = member.split_once('@').unwrap_or((member, ""));
            (Method::POST, format!("/members/{}", utf8_percent_encode(name, NON_ALPHANUMERIC)), host.into())
        }
        What::Remove { name } => {
            (Method::DELETE, format!("/members/{}", utf8_percent_encode(name, NON_ALPHANUMERIC)), String::new())
        }
        What::Leave { wait: Duration::ZERO } => (Method::POST, "/leave".into(), String::new()),
        What::Leave { wait } => return Ok(leave(&node, *wait).await?),
        What::Ready { wait } => return Ok(ready(&node, *wait, options.json).await?),
        What::Set(page) if !options.json && !page.is_part() => {
            let answer = json!({"values": many::items(&node, "/set", "values").await?});
            return Ok((show::text(&options.what, &answer), true));
        }
        What::Set(page) => (Method::GET, format!("/set?{}", page.query()), String::new()),
        What::Add { value, kind } => (Method::POST, "/set".into(), kind.json(value)),
        What::Counter { delta: None } => (Method::GET, "/counter".into(), String::new()),
        What::Counter { delta: Some(delta) } => (Method::POST, "/counter".into(), delta.to_string()),
        What::Counters { what } => return Ok((named::counters(&node, what.as_ref(), options.json).await?, true)),
        What::Sets { what } => return Ok((named::sets(&node, what.as_ref(), options.json).await?, true)),
        What::Keys { prefix, keys_only, count, page, database } => {
            let is_whole = !options.json && !count && !page.is_part();
            let mut path = many::below(prefix.as_deref().unwrap_or_default(), database.other()) + "&";
            // Version 0.1.0 has only this list, and scripts rely on its JSON and its cursors.
            let is_plain = prefix.is_none() && !keys_only && !count && database.db.is_none();
            if is_plain && !(is_whole && many::has_list(&node, "/keys").await?) {
                path = "/store?".into();
            }
            if *keys_only || *count {
                path += "keys_only&";
            }
            if is_whole {
                let mut entries = many::items(&node, path.trim_end_matches(['?', '&']), "entries").await?;
                entries.sort_by_cached_key(|entry| show::field(entry, "key"));
                return Ok((show::text(&options.what, &json!({"entries": entries})), true));
            }
            (Method::GET, path + &page.query(), String::new())
        }
        What::Incr { key, delta, selector, ttl, database, members } => {
            let (target, request) =
                (Target { key, database: *database, selector }, (Method::POST, delta.clone().into()));
            return Ok((target.edit(&node, request, *ttl, members.as_deref(), options.json).await?, true));
        }
        What::Get { key, of, raw, selector } if selector.is_given() => {
            return Ok((Target { key, database: of.database, selector }.get(&node, *raw, options.json).await?, true));
        }
        What::Put { key, value, file, of, ttl, copies, selector, .. } if selector.is_given() => {
            let value = file.as_deref().map_or_else(|| Ok(value.clone().unwrap_or_default().into()), read_file)?;
            let (target, members) = (Target { key, database: of.database, selector }, copies.members.as_deref());
            return Ok((target.edit(&node, (Method::PUT, value), *ttl, members, options.json).await?, true));
        }
        What::Delete { key: Some(key), of, copies, selector, .. } if selector.is_given() => {
            let (target, members) = (Target { key, database: of.database, selector }, copies.members.as_deref());
            return Ok((target.edit(&node, (Method::DELETE, Vec::new()), None, members, options.json).await?, true));
        }
        What::Get { key, of, raw, .. } => {
            if of.database.other().is_none() {
                let (status, body) = node.fetch(&of.path(key)).await?;
                // A conflict means that the key is binary, a hash or a set.
                if status != StatusCode::CONFLICT {
                    let answer = String::from_utf8_lossy(&call::found(status, body)?).into_owned();
                    return Ok((shown(options, answer), true));
                }
            }
            return Ok((typed::get(&node, key, of.database.number(), *raw, options.json).await?, true));
        }
        What::Ttl { key, database } => {
            return Ok((typed::ttl(&node, key, database.number(), options.json).await?, true));
        }
        What::Expire { key, database, members, .. } | What::Persist { key, database, members } => {
            let change = match options.what {
                What::Expire { ttl, .. } => format!("ttl={}", ttl_parameter(ttl)),
                _ => "persist".into(),
            };
            let path = many::key_path(key, database.number());
            return Ok((typed::set_ttl(&node, path, &change, members.as_deref(), options.json).await?, true));
        }
        What::Put { key, value, file, kind, of, ttl, copies, .. } => {
            let ttl = ttl.map(ttl_parameter);
            let parameters = [("members", copies.members.as_deref()), ("ttl", ttl.as_deref())];
            let value = match file.as_deref().map(read_file).transpose()? {
                Some(bytes)
                    if !of.integer_key
                        && typed::is_binary(&bytes)
                        && node.supports(Method::POST, "/import").await? =>
                {
                    let of = KeyKind { database: Database { db: Some(of.database.number()) }, ..*of };
                    let answer = node.change(Method::PUT, &address(key, of, &parameters), bytes).await?;
                    return Ok((shown(options, answer), true));
                }
                Some(bytes) => {
                    let why = "the file is binary, which needs a string key and a node of version 0.1.2 or later";
                    Value::from(String::from_utf8(bytes).map_err(|_| why.to_owned())?).to_string()
                }
                None => kind.json(value.as_deref().unwrap_or_default()),
            };
            let path = address(key, *of, &parameters);
            if !path.starts_with("/keys/") {
                (Method::PUT, path, value)
            } else if let Ok(text) = serde_json::from_str(&value) {
                (Method::PUT, path, text)
            } else {
                (Method::PUT, path + "&integer_value", value)
            }
        }
        What::Delete { prefix: Some(prefix), of, .. } => {
            if !prefix.ends_with('/') {
                let why = format!("{prefix:?} must end in /, so that keys with a similar prefix are not deleted");
                return Err(why.into());
            }
            return Ok((
                format!("ok: {} keys deleted\n", many::delete(&node, prefix, of.database.other()).await?),
                true,
            ));
        }
        What::Delete { key, of, copies, .. } => {
            let path = address(key.as_deref().unwrap_or_default(), *of, &[("members", copies.members.as_deref())]);
            (Method::DELETE, path, String::new())
        }
        What::Export(wait) => {
            export::export(&node, *wait).await?;
            return Ok((String::new(), true));
        }
        What::Import { wait, from: Some(url), .. } => return Ok((redis::import(&node, *wait, url).await?, true)),
        What::Import { wait, no_verify, from: None } => {
            return Ok((import::import(&node, *wait, !no_verify).await?, true));
        }
        What::Usage { prefix, limit } => {
            let prefix = utf8_percent_encode(prefix.as_deref().unwrap_or_default(), NON_ALPHANUMERIC);
            (Method::GET, format!("/usage?prefix={prefix}&limit={limit}"), String::new())
        }
        What::Stats => (Method::GET, "/stats".into(), String::new()),
        What::Options => (Method::GET, "/options".into(), String::new()),
        What::Changes => {
            watch::changes(&node).await?;
            return Ok((String::new(), true));
        }
        What::Watch { key, prefix, database } => {
            let path = match (key, database.other()) {
                (Some(key), None) => format!("/keys/{}?watch", utf8_percent_encode(key, NON_ALPHANUMERIC)),
                (Some(key), Some(database)) => many::key_path(key, database) + "&watch",
                (None, database) => many::below(prefix.as_deref().unwrap_or_default(), database) + "&watch",
            };
            watch::keys(&node, &path).await?;
            return Ok((String::new(), true));
        }
        What::Lines => {
            let mut lines = String::new();
            if io::stdin().is_terminal() {
                eprintln!("Type one request per line, and Ctrl-D at the end.");
            }
            io::stdin().read_to_string(&mut lines).map_err(|error| format!("standard input: {error}"))?;
            return Ok((node.ask(Method::POST, "/lines", lines).await?, true));
        }
    };
    let (answer, is_good) = match options.what {
        What::Health => node.state("/health").await?,
        _ => (node.ask(method, &path, body).await?, true),
    };
    Ok((shown(options, answer), is_good))
}

/// Formats a response for humans, unless JSON was requested.
fn shown(options: &Options, answer: String) -> String {
    let parsed = if options.json { None } else { serde_json::from_str(&answer).ok() };
    parsed.map_or(answer, |answer| show::text(&options.what, &answer))
}
