//! The Lua state: compiles and caches scripts, and runs them in the caller's transaction.

use std::collections::{HashMap, VecDeque};

use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};

use super::limits::{CHECK_INTERVAL, Limits, MEMORY_BYTES_MAX, OUT_OF_MEMORY};
use super::values::{excerpt, from_reply, text_field, to_command, to_reply};
use crate::redis::context::{Context, TimeLimit};
use crate::redis::error::{Cause, Error, Result};
use crate::redis::parser::Args;
use crate::redis::reply::Replies;
use crate::redis::table::{Class, Command};
use crate::redis::transaction::run_atomically;

/// The size limit of a script. It also bounds the compiler, which cannot be interrupted.
const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// The cache drops its oldest scripts beyond this many, or this many bytes of source.
const CACHED_SCRIPTS_MAX: usize = 1_024;
const CACHED_BYTES_MAX: usize = 512 << 10;

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Engine {
    lua: Lua,
    limits: Limits,
    /// The results of `sandbox.lua`.
    environment: Table,
    runner: Function,
    cache: HashMap<String, Function>,
    /// The hashes and sizes of the cached scripts, oldest first.
    cached: VecDeque<(String, usize)>,
}

impl Engine {
    pub(super) fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let limits = Limits::default();
        let (for_hook, for_sandbox) = (limits.clone(), limits.clone());
        let host = (
            lua.create_function(move |_, ()| for_sandbox.check(0))?,
            lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?,
            lua.create_function(|_, (_level, text): (Value, LuaString)| {
                tracing::debug!("a script logs {:?}", excerpt(&text.as_bytes()));
                Ok(())
            })?,
        );
        let (environment, runner) = lua.load(include_str!("sandbox.lua")).set_name("@sandbox").call(host)?;
        let triggers = HookTriggers::new().every_nth_instruction(CHECK_INTERVAL);
        lua.set_global_hook(triggers, move |_, _| for_hook.check(CHECK_INTERVAL).map(|()| VmState::Continue))?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { lua, limits, environment, runner, cache: HashMap::new(), cached: VecDeque::new() })
    }

    pub(super) fn contains(&self, sha: &str) -> bool {
        self.cache.contains_key(sha)
    }

    /// Compiles a script unless it is cached, and returns its hash.
    pub(super) fn load(&mut self, source: &[u8]) -> Result<String> {
        if source.len() > SCRIPT_BYTES_MAX {
            return Err(Error::fixed("ERR a script may have 64 KiB; pass data as arguments"));
        }
        let sha = sha1_hex(source);
        if self.contains(&sha) {
            return Ok(sha);
        }
        self.collect_garbage();
        // Lua does not verify bytecode.
        let chunk = self.lua.load(source).set_mode(ChunkMode::Text).set_name("@user_script");
        let script = chunk.set_environment(self.environment.clone()).into_function().map_err(|error| {
            let why = if let mlua::Error::SyntaxError { message, .. } = error { message } else { error.to_string() };
            Error::new(format!("ERR Error compiling script (new function): {}", excerpt(why.as_bytes())))
        })?;
        self.cache.insert(sha.clone(), script);
        self.cached.push_back((sha.clone(), source.len()));
        let mut bytes: usize = self.cached.iter().map(|(_, bytes)| bytes).sum();
        while (self.cached.len() > CACHED_SCRIPTS_MAX || bytes > CACHED_BYTES_MAX)
            && let Some((oldest, its_bytes)) = self.cached.pop_front()
        {
            self.cache.remove(&oldest);
            bytes -= its_bytes;
        }
        Ok(sha)
    }

    /// Runs a cached script. The arguments from index 3 on are `keys` keys, and then the other arguments.
    pub(super) fn run(&self, cx: &mut Context<'_, '_>, sha: &str, args: Args<'_>, keys: usize) -> Result {
        let script = self.cache.get(sha).ok_or(Error::fixed("NOSCRIPT No matching script. Please use EVAL."))?;
        self.collect_garbage();
        let (database, mut cause) = (cx.client.database, Cause::Command);
        let outcome = self.call(cx, script, args, keys, &mut cause).and_then(|(is_ok, value)| match value {
            Value::Error(error) => Err(*error),
            value if is_ok => to_reply(&value, 0, cx.out, &self.limits).map(Ok),
            // `redis.call` raises the error of its command as a table.
            value @ Value::Table(_) => Ok(Err(raised(&value, sha).caused_by(cause))),
            value => Ok(Err(raised(&value, sha))),
        });
        cx.client.database = database;
        self.limits.finish()?;
        outcome.unwrap_or_else(|error| Err(failure(&error, sha)))
    }

    /// Returns whether the script succeeded, and its result or error. Sets `cause` when a command fails.
    fn call(
        &self,
        cx: &mut Context<'_, '_>,
        script: &Function,
        args: Args<'_>,
        keys: usize,
        cause: &mut Cause,
    ) -> mlua::Result<(bool, Value)> {
        let key_names = self.lua.create_sequence_from(args.skip(3).take(keys).map(LuaString::wrap))?;
        let arguments = self.lua.create_sequence_from(args.skip(3 + keys).map(LuaString::wrap))?;
        let mut replies = Replies::new(cx.out.limit);
        let Context { tx, client, shared, restrictions, .. } = cx;
        let time_limit = TimeLimit::until(self.limits.start());
        let mut inner = Context { tx, out: &mut replies, client, shared, restrictions, time_limit };
        self.lua.scope(|scope| {
            let command = scope.create_function_mut(|lua, (arguments, count): (Table, usize)| {
                self.limits.check(0)?;
                inner.out.bytes.clear();
                match run_command(&mut inner, &arguments, count) {
                    Ok(()) => {}
                    Err(error) if error.is_fatal => return Err(self.limits.abort(error)),
                    Err(error) => {
                        *cause = error.cause;
                        inner.out.replace(0, &error);
                    }
                }
                from_reply(lua, &mut &inner.out.bytes[..])
            })?;
            self.runner.call((script, key_names, arguments, command))
        })
    }

    /// Lua 5.1 does not collect when it reaches the limit, so one script's garbage could make the next one fail.
    fn collect_garbage(&self) {
        if self.lua.used_memory() > MEMORY_BYTES_MAX / 4 {
            // The collector itself allocates. No finalizer of a script can run, so it does not fail.
            let _ = self.lua.set_memory_limit(0).and_then(|_| self.lua.gc_collect());
            let _ = self.lua.set_memory_limit(MEMORY_BYTES_MAX);
        }
    }
}

/// Runs the command of a `redis.call`.
fn run_command(cx: &mut Context<'_, '_>, arguments: &Table, count: usize) -> Result {
    let words = to_command(arguments, count)?;
    let args = words.get(0).ok_or(Error::SYNTAX)?;
    let command = Command::find(args)?;
    if command.class == Class::Open || command.is_scripting() {
        return Err(Error::fixed("ERR This Redis command is not allowed from script"));
    }
    run_atomically(cx, command, args)?;
    cx.out.check_size()
}

/// The reply for a value that a script has raised as an error.
fn raised(value: &Value, sha: &str) -> Error {
    let (code, text) = match value {
        Value::String(text) if text == "not enough memory" => return OUT_OF_MEMORY,
        Value::String(text) => ("ERR ", Some(text.clone())),
        Value::Table(table) => ("", text_field(table, "err")),
        _ => ("", None),
    };
    let text = text.map_or_else(|| "ERR unknown error".into(), |text| excerpt(&text.as_bytes()).into_owned());
    Error::new(format!("{code}{text} script: {sha}"))
}

/// The reply for an error of the interpreter, or of a function that is written in Rust.
fn failure(error: &mlua::Error, sha: &str) -> Error {
    match error {
        mlua::Error::MemoryError(_) => OUT_OF_MEMORY,
        mlua::Error::CallbackError { cause, .. } => failure(cause, sha),
        other => Error::new(format!("ERR {} script: {sha}", excerpt(other.to_string().as_bytes()))),
    }
}
