//! Lua scripts: `EVAL`, `EVALSHA`, their read-only forms, and `SCRIPT`.
//!
//! A script runs as one transaction, and only its effects replicate. As in Redis, a script that raises an error keeps
//! its earlier writes. One that exceeds a limit changes nothing. `sandbox.lua` defines what a script can use.
//!
//! The C libraries of Redis cannot be interrupted, so `libraries.lua` and `host.rs` provide them within the limits.

mod cache;
mod engine;
mod guard;
mod host;
mod json;
mod msgpack;
mod packing;
mod pattern;
mod strings;
mod values;

use std::borrow::Cow;
use std::sync::{Mutex, PoisonError};

use crate::commands::client::unknown_subcommand;
use crate::context::{Context, Interpreter, Keyword, integer};
use crate::error::{Error, Result, quoted};
use crate::limits::script_cache_bytes;
use crate::parser::Args;
use cache::Access;
use engine::{Engine, Invocation};

/// The interpreter of a node, which is created on first use. Only the replica task locks it.
#[derive(Debug, Default)]
pub(super) struct Scripts(Mutex<Option<Engine>>);

impl Interpreter for Scripts {
    fn run(&self, cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
        let mut place = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let engine = match &mut *place {
            Some(engine) => engine,
            None => place.insert(Engine::new().map_err(|why| Error::new(format!("ERR cannot start Lua: {why}")))?),
        };

        match (Keyword::new(args.get(0)).bytes(), Keyword::new(args.get(1)).bytes(), args.len()) {
            (name @ (b"eval" | b"eval_ro"), ..) => {
                let invocation = parse_invocation(name, args)?;
                let sha = engine.load(cx, args.get(1))?;
                engine.run(cx, &sha, invocation)?;
            }
            (name @ (b"evalsha" | b"evalsha_ro"), ..) => {
                let invocation = parse_invocation(name, args)?;
                engine.run(cx, &lowercase_sha(args.get(1)), invocation)?;
            }
            (_, b"load", 3) => {
                let sha = engine.load(cx, args.get(2))?;
                engine.cache.pin(&sha, script_cache_bytes(cx.shared.handle.status()))?;
                cx.out.bulk(sha.as_bytes());
            }
            (_, b"exists", 3..) => {
                cx.out.array(args.len() - 2);
                for sha in args.skip(2) {
                    cx.out.count(engine.cache.contains(&lowercase_sha(sha)));
                }
            }
            (_, b"kill", 2) => return Err(Error::fixed("NOTBUSY No scripts in execution right now.")),
            (_, b"flush", 2 | 3) => {
                if !matches!(Keyword::new(args.get(2)).bytes(), b"" | b"sync" | b"async") {
                    return Err(Error::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
                }
                *place = None;
                cx.out.ok();
            }
            _ => return Err(unknown_subcommand(args, "SCRIPT LOAD, EXISTS, FLUSH and KILL")),
        }
        Ok(())
    }
}

fn lowercase_sha(argument: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(argument) {
        Ok(text) if !argument.iter().any(u8::is_ascii_uppercase) => text.into(),
        _ => quoted(argument).to_ascii_lowercase().into(),
    }
}

/// `command` is in lower case.
fn parse_invocation<'a>(command: &[u8], args: Args<'a>) -> Result<Invocation<'a>> {
    let access = if command.ends_with(b"_ro") { Access::ReadOnly } else { Access::ReadWrite };
    match usize::try_from(integer(args.get(2))?) {
        Ok(key_count) if key_count <= args.len() - 3 => Ok(Invocation { args, key_count, access }),
        Ok(_) => Err(Error::fixed("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(Error::fixed("ERR Number of keys can't be negative")),
    }
}
