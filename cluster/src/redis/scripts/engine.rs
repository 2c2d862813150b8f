//! The Lua state: compiles scripts, and runs them in the caller's transaction.

use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState};

use super::cache::{Cache, split_shebang};
use super::guard::{CHECK_INTERVAL, Limits, OUT_OF_MEMORY};
use super::host::{self, SCRIPT_NAME, sha1_hex};
use super::values::{Converter, excerpt, from_reply, text_field, to_command};
use crate::redis::context::{Context, TimeLimit};
use crate::redis::error::{Cause, Error, Result};
use crate::redis::limits::{SCRIPT_BYTES_MAX, script_cache_bytes};
use crate::redis::observer::record_refusal;
use crate::redis::parser::{Args, Commands};
use crate::redis::reply::Replies;
use crate::redis::spec::{Action, Class, Command};
use crate::redis::table::lookup;
use crate::redis::transaction::run_atomically;

/// The garbage that may stay between scripts, unless the cached scripts take more.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

/// The most memory that one byte of a reply, or one argument besides its bytes, takes as a Lua value.
const VALUE_BYTES: usize = 64;
/// Larger buffers are not kept for the next script.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// Whether a script succeeded, its result or error, its protocol version, and the line of the error.
type Outcome = (bool, Value, u8, Option<usize>);

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Engine {
    lua: Lua,
    limits: Limits,
    /// The results of `sandbox.lua`.
    environment: Table,
    runner: Function,
    pub(super) cache: Cache,
    /// The memory that the last full collection left.
    live_bytes: usize,
    /// The buffers of `redis.call`.
    words: Commands,
    replies: Replies,
}

impl Engine {
    pub(super) fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let limits = Limits::default();
        let (for_hook, host) = (limits.clone(), host::functions(&lua, &limits)?);
        let (libraries, reset): (Table, Function) =
            lua.load(include_str!("libraries.lua")).set_name("@libraries").call(&host)?;
        let (environment, runner) =
            lua.load(include_str!("sandbox.lua")).set_name("@sandbox").call((host, libraries, reset))?;
        let triggers = HookTriggers::new().every_nth_instruction(CHECK_INTERVAL);
        lua.set_global_hook(triggers, move |_, _| for_hook.check(CHECK_INTERVAL).map(|()| VmState::Continue))?;
        let (cache, words, replies) = Default::default();
        Ok(Self { lua, limits, environment, runner, cache, live_bytes: 0, words, replies })
    }

    /// Compiles a script unless it is cached, and returns its hash.
    pub(super) fn load(&mut self, cx: &Context<'_, '_>, source: &[u8]) -> Result<String> {
        if source.len() > SCRIPT_BYTES_MAX {
            return Err(Error::SCRIPT_TOO_LARGE);
        }
        let sha = sha1_hex(source);
        if self.cache.contains(&sha) {
            return Ok(sha);
        }
        let (is_read_only, code) = split_shebang(source)?;
        self.collect_garbage();
        self.limit_memory(cx);
        let before = self.lua.used_memory();
        let function = host::compile(&self.lua, code, SCRIPT_NAME, self.environment.clone());
        // Now and then, a collection hides the size of the function.
        let bytes = self.lua.used_memory().saturating_sub(before).max(source.len());
        let function = function.and_then(|function| self.lua.create_registry_value(function)).map_err(|error| {
            let invalid = |why| Error::new(format!("ERR Error compiling script (new function): {why}"));
            host::message(&error).map_or(OUT_OF_MEMORY, invalid)
        })?;
        self.cache.insert(sha.clone(), function, is_read_only, bytes, script_cache_bytes(cx.shared.handle.status()));
        self.lua.expire_registry_values();
        Ok(sha)
    }

    /// Runs a cached script. The arguments from index 3 on are `keys` keys, and then the other arguments.
    pub(super) fn run(
        &mut self,
        cx: &mut Context<'_, '_>,
        sha: &str,
        (args, keys): (Args<'_>, usize),
        is_read_only: bool,
    ) -> Result {
        let script = self.cache.get(sha).ok_or(Error::fixed("NOSCRIPT No matching script. Please use EVAL."))?;
        if is_read_only && script.is_read_only == Some(false) {
            return Err(Error::fixed("ERR Can not execute a script with write flag using *_ro command."));
        }
        let (function, is_read_only) =
            (self.lua.registry_value(&script.function), script.is_read_only.unwrap_or(is_read_only));
        self.limit_memory(cx);
        let (database, mut cause) = (cx.client.database, Cause::Command);
        // The script's commands have their own replies and time limit.
        let time_limit = TimeLimit::until(self.limits.start(cx.shared.script_timeout));
        let outer = (std::mem::replace(&mut cx.time_limit, time_limit), cx.scratch_bytes);
        self.replies.limit = cx.out.limit;
        std::mem::swap(cx.out, &mut self.replies);
        let outcome = function.and_then(|function| self.call(cx, &function, (args, keys), is_read_only, &mut cause));
        std::mem::swap(cx.out, &mut self.replies);
        (cx.time_limit, cx.scratch_bytes) = outer;
        if self.words.memory() + self.replies.bytes.capacity() > RETAINED_BYTES_MAX {
            (self.words, self.replies) = Default::default();
        }
        let outcome = outcome.and_then(|(is_ok, value, protocol, line)| {
            if !is_ok {
                // `redis.call` raises the error of its command as a table.
                let error = raised(&value, sha, line);
                return Ok(Err(if value.is_table() { error.caused_by(cause) } else { error }));
            }
            Converter { out: cx.out, limits: &self.limits, has_booleans: protocol == 3 }.value(&value, 1).map(Ok)
        });
        if cx.client.database != database {
            cx.client.change().database = database;
        }
        let result = outcome.unwrap_or_else(|error| Err(raised(&Value::Error(error.into()), sha, None)));
        let result = self.limits.finish(result);
        self.collect_garbage();
        result
    }

    fn limit_memory(&self, cx: &Context<'_, '_>) {
        // The allocator adds about a quarter to Lua's small objects.
        self.limits.limit_memory(&self.lua, self.lua.used_memory() + cx.scratch_bytes / 5 * 4);
    }

    /// Sets `cause` when a command fails.
    fn call(
        &mut self,
        cx: &mut Context<'_, '_>,
        script: &Function,
        (args, keys): (Args<'_>, usize),
        is_read_only: bool,
        cause: &mut Cause,
    ) -> mlua::Result<Outcome> {
        let Self { lua, limits, runner, words, .. } = self;
        // See `command` in `sandbox.lua`.
        let command = |lua: &Lua, (protocol, count, mut values): (Option<u8>, Option<usize>, MultiValue)| {
            limits.check(0)?;
            cx.out.truncate(0);
            (cx.out.is_resp3, cx.scratch_bytes) = (protocol == Some(3), limits.free_memory(lua));
            let list = count.and_then(|_| values.pop_front());
            let arguments = (0..count.unwrap_or(values.len())).map(|index| match &list {
                Some(Value::Table(list)) => list.raw_get(index + 1).unwrap_or(Value::Nil),
                _ => values.pop_front().unwrap_or(Value::Nil),
            });
            let result = to_command(arguments, words, cx.scratch_bytes).and_then(|args| match protocol {
                Some(_) => run_command(cx, args, is_read_only),
                None => check_permission(cx, args),
            });
            match result {
                Ok(()) => {}
                Err(error) if error.is_fatal() => return Err(limits.abort(error)),
                Err(error) => {
                    // The refusal of this command has been counted, and is not one of `EVAL`.
                    *cause = if error.cause == Cause::Refused { Cause::Command } else { error.cause };
                    cx.out.replace(0, &error);
                }
            }
            match &cx.out.bytes[..] {
                mut integer @ [b':', ..] => from_reply(lua, &mut integer),
                mut reply => {
                    limits.with_memory(lua, reply.len().saturating_mul(VALUE_BYTES), || from_reply(lua, &mut reply))
                }
            }
        };
        // The function borrows the transaction, so safe code cannot keep it for the next script.
        lua.scope(|scope| {
            runner.call(limits.with_memory(lua, args.size() + args.len() * VALUE_BYTES, || {
                let key_names = lua.create_sequence_from(args.skip(3).take(keys).map(LuaString::wrap))?;
                let arguments = lua.create_sequence_from(args.skip(3 + keys).map(LuaString::wrap))?;
                mlua::Result::Ok((script, key_names, arguments, scope.create_function_mut(command)?))
            })?)
        })
    }

    /// Lua 5.1 does not collect when it reaches the limit, so one script's garbage could make the next one fail.
    fn collect_garbage(&mut self) {
        if self.lua.used_memory() > self.live_bytes + self.live_bytes.max(GARBAGE_BYTES_MAX) {
            // The collector itself allocates. No finalizer of a script can run, so it does not fail.
            let _ = self.lua.set_memory_limit(0).and_then(|_| self.lua.gc_collect());
            self.live_bytes = self.lua.used_memory();
        }
    }
}

/// Runs the command of a `redis.call`.
fn run_command(cx: &mut Context<'_, '_>, args: Args<'_>, is_read_only: bool) -> Result {
    let command = Command::find(args).map_err(|error| match lookup(args.get(0)) {
        Some(_) => Error::fixed("ERR Wrong number of args calling Redis command from script"),
        None => {
            record_refusal(cx.shared, cx.client, args, &error);
            Error::new(format!("ERR Unknown Redis command called from script: {}", error.reason()))
        }
    })?;
    let has_handler = matches!(command.action, Action::Run(_) | Action::Sliced(..) | Action::Wait);
    if !has_handler || command.class == Class::Open || command.is_scripting() {
        return Err(Error::fixed("ERR This Redis command is not allowed from script"));
    }
    if is_read_only && command.class >= Class::Write {
        return Err(Error::fixed("ERR Write commands are not allowed from read-only scripts."));
    }
    run_atomically(cx, command, args)?;
    cx.out.check_size()
}

/// `redis.acl_check_cmd`.
fn check_permission(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let command = lookup(args.get(0)).ok_or(Error::fixed("ERR Invalid command passed to redis.acl_check_cmd()"))?;
    cx.out.count(command.authorize(args, cx.client, cx.restrictions).is_ok());
    Ok(())
}

/// The reply for a value that a script has raised as an error.
fn raised(value: &Value, sha: &str, line: Option<usize>) -> Error {
    let text = match value {
        Value::String(text) if text == "not enough memory" => return OUT_OF_MEMORY,
        Value::String(text) => format!("ERR {}", excerpt(&text.as_bytes())),
        Value::Table(table) if let Some(text) = text_field(table, "err") => excerpt(&text.as_bytes()).into_owned(),
        Value::Table(_) => "ERR unknown error".into(),
        Value::Error(error) => match (host::message(error), line) {
            (None, _) => return OUT_OF_MEMORY,
            (Some(text), Some(line)) => format!("ERR user_script:{line}: {text}"),
            (Some(text), None) => format!("ERR {text}"),
        },
        other => format!("ERR {}", other.to_string().unwrap_or_default()),
    };
    let place = line.map(|line| format!(", on {SCRIPT_NAME}:{line}.")).unwrap_or_default();
    Error::new(format!("{text} script: {sha}{place}"))
}
