//! The Lua state: compiles scripts, and runs them in the caller's transaction.

use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, VmState};

use super::cache::{Access, Cache, split_shebang};
use super::guard::{CHECK_INTERVAL, Limits, OUT_OF_MEMORY};
use super::host::{self, SCRIPT_NAME, sha1_hex};
use super::values::{Converter, excerpt, from_reply, text_field, to_command};
use crate::context::{Context, TimeLimit};
use crate::error::{Cause, Error, Result};
use crate::limits::{SCRIPT_BYTES_MAX, script_cache_bytes};
use crate::observer::record_refusal;
use crate::parser::{Args, Commands};
use crate::reply::Replies;
use crate::spec::{Action, Class, Command};
use crate::table::lookup;
use crate::transaction::run_atomically;

/// The garbage that may stay between scripts, unless the cached scripts take more.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

/// The most memory that one byte of a reply, or one argument besides its bytes, takes as a Lua value.
const VALUE_BYTES: usize = 64;
/// Larger buffers are not kept for the next script.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// What `EVAL` or one of its variants asks for.
#[derive(Clone, Copy)]
pub(super) struct Invocation<'a> {
    /// From index 3 on: the keys, and then the script's other arguments.
    pub(super) args: Args<'a>,
    pub(super) key_count: usize,
    pub(super) access: Access,
}

/// How a script has ended.
enum Outcome {
    /// `protocol` is the RESP version that the script has chosen.
    Returned { value: Value, protocol: u8 },
    /// `cause` is that of the script's latest failed command.
    Raised { value: Value, line: Option<usize>, cause: Cause },
}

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
        let host = host::functions(&lua, &limits)?;
        let (libraries, reset): (Table, Function) =
            lua.load(include_str!("libraries.lua")).set_name("@libraries").call(&host)?;
        let (environment, runner) =
            lua.load(include_str!("sandbox.lua")).set_name("@sandbox").call((host, libraries, reset))?;

        let hook_limits = limits.clone();
        let triggers = HookTriggers::new().every_nth_instruction(CHECK_INTERVAL);
        lua.set_global_hook(triggers, move |_, _| {
            hook_limits.check(CHECK_INTERVAL)?;
            Ok(VmState::Continue)
        })?;

        Ok(Self {
            lua,
            limits,
            environment,
            runner,
            cache: Cache::default(),
            live_bytes: 0,
            words: Commands::default(),
            replies: Replies::default(),
        })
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

        let (declared_access, code) = split_shebang(source)?;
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

        self.cache.insert(sha.clone(), function, declared_access, bytes, script_cache_bytes(cx.shared.handle.status()));
        self.lua.expire_registry_values();
        Ok(sha)
    }

    /// Runs a cached script, and appends its result.
    pub(super) fn run(&mut self, cx: &mut Context<'_, '_>, sha: &str, mut invocation: Invocation<'_>) -> Result {
        let script = self.cache.get(sha).ok_or(Error::fixed("NOSCRIPT No matching script. Please use EVAL."))?;
        if invocation.access == Access::ReadOnly && script.declared_access == Some(Access::ReadWrite) {
            return Err(Error::fixed("ERR Can not execute a script with write flag using *_ro command."));
        }
        invocation.access = script.declared_access.unwrap_or(invocation.access);
        let function = self.lua.registry_value(&script.function);
        self.limit_memory(cx);

        // The script's commands have their own replies and time limit, and its `SELECT` ends with it.
        let outer_database = cx.client.database;
        let outer_scratch_bytes = cx.scratch_bytes;
        let time_limit = TimeLimit::until(self.limits.start(cx.shared.script_timeout));
        let outer_time_limit = std::mem::replace(&mut cx.time_limit, time_limit);
        self.replies.limit = cx.out.limit;
        std::mem::swap(cx.out, &mut self.replies);

        let outcome = match function {
            Ok(function) => self.call(cx, &function, invocation),
            Err(error) => Err(error),
        };

        std::mem::swap(cx.out, &mut self.replies);
        cx.time_limit = outer_time_limit;
        cx.scratch_bytes = outer_scratch_bytes;
        if cx.client.database != outer_database {
            cx.client.change().database = outer_database;
        }
        if self.words.memory() + self.replies.bytes.capacity() > RETAINED_BYTES_MAX {
            self.words = Commands::default();
            self.replies = Replies::default();
        }

        let result = self.reply(cx.out, outcome, sha);
        let result = self.limits.finish(result);
        self.collect_garbage();
        result
    }

    /// Appends what a script has returned, or returns its error.
    fn reply(&self, out: &mut Replies, outcome: mlua::Result<Outcome>, sha: &str) -> Result {
        let interpreter_error = |error: mlua::Error| raised(&Value::Error(error.into()), sha, None);
        match outcome.map_err(interpreter_error)? {
            Outcome::Returned { value, protocol } => {
                let mut converter = Converter { out, limits: &self.limits, has_booleans: protocol == 3 };
                converter.append_value(&value, 1).map_err(interpreter_error)
            }
            // `redis.call` raises the error of its command as a table.
            Outcome::Raised { value, line, cause } if value.is_table() => {
                Err(raised(&value, sha, line).caused_by(cause))
            }
            Outcome::Raised { value, line, .. } => Err(raised(&value, sha, line)),
        }
    }

    fn limit_memory(&self, cx: &Context<'_, '_>) {
        // The allocator adds about a quarter to Lua's small objects.
        self.limits.limit_memory(&self.lua, self.lua.used_memory() + cx.scratch_bytes / 5 * 4);
    }

    /// Calls a script through `run` in `sandbox.lua`.
    fn call(
        &mut self,
        cx: &mut Context<'_, '_>,
        script: &Function,
        invocation: Invocation<'_>,
    ) -> mlua::Result<Outcome> {
        let Self { lua, limits, runner, words, .. } = self;
        let Invocation { args, key_count, access } = invocation;
        let mut cause = Cause::Command;

        // See `command` in `sandbox.lua`.
        let command = |lua: &Lua, (protocol, count, mut values): (Option<u8>, Option<usize>, MultiValue)| {
            limits.check(0)?;
            cx.out.truncate(0);
            cx.out.is_resp3 = protocol == Some(3);
            cx.scratch_bytes = limits.free_memory(lua);

            // With a count, the arguments come in one table.
            let list = if count.is_some() { values.pop_front() } else { None };
            let arguments = (0..count.unwrap_or(values.len())).map(|index| match &list {
                Some(Value::Table(list)) => list.raw_get(index + 1).unwrap_or(Value::Nil),
                _ => values.pop_front().unwrap_or(Value::Nil),
            });
            let result = match to_command(arguments, words, cx.scratch_bytes) {
                Ok(args) if protocol.is_some() => run_command(cx, args, access),
                Ok(args) => report_permission(cx, args),
                Err(error) => Err(error),
            };
            if cx.rerun.is_some() {
                return Err(limits.interrupt());
            }
            match result {
                Ok(()) => {}
                Err(error) if error.is_fatal() => return Err(limits.abort(error)),
                Err(error) => {
                    // The refusal of this command has been counted, and is not one of `EVAL`.
                    cause = if error.cause == Cause::Refused { Cause::Command } else { error.cause };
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
        let (is_ok, value, protocol, line): (bool, Value, u8, Option<usize>) = lua.scope(|scope| {
            let parameters = limits.with_memory(lua, args.size() + args.len() * VALUE_BYTES, || {
                let key_names = lua.create_sequence_from(args.skip(3).take(key_count).map(LuaString::wrap))?;
                let arguments = lua.create_sequence_from(args.skip(3 + key_count).map(LuaString::wrap))?;
                mlua::Result::Ok((script, key_names, arguments, scope.create_function_mut(command)?))
            })?;
            runner.call(parameters)
        })?;
        Ok(if is_ok { Outcome::Returned { value, protocol } } else { Outcome::Raised { value, line, cause } })
    }

    /// Lua 5.1 does not collect when it reaches the limit, so one script's garbage could make the next one fail.
    fn collect_garbage(&mut self) {
        if self.lua.used_memory() > self.live_bytes + self.live_bytes.max(GARBAGE_BYTES_MAX) {
            // The collector itself allocates. No finalizer of a script can run, so it does not fail.
            if self.lua.set_memory_limit(0).is_ok() {
                let _ = self.lua.gc_collect();
            }
            self.live_bytes = self.lua.used_memory();
        }
    }
}

/// Runs the command of a `redis.call`.
fn run_command(cx: &mut Context<'_, '_>, args: Args<'_>, access: Access) -> Result {
    let command = match Command::find(args) {
        Ok(command) => command,
        Err(_) if lookup(args.get(0)).is_some() => {
            return Err(Error::fixed("ERR Wrong number of args calling Redis command from script"));
        }
        Err(error) => {
            record_refusal(cx.shared, cx.client, args, &error);
            return Err(Error::new(format!("ERR Unknown Redis command called from script: {}", error.reason())));
        }
    };

    let has_handler =
        matches!(command.action, Action::Run(_) | Action::Stepwise(..) | Action::Remove(..) | Action::Wait);
    if !has_handler || command.class == Class::Open || command.is_scripting() {
        return Err(Error::fixed("ERR This Redis command is not allowed from script"));
    }
    if access == Access::ReadOnly && command.class >= Class::Write {
        return Err(Error::fixed("ERR Write commands are not allowed from read-only scripts."));
    }

    run_atomically(cx, command, args)?;
    cx.out.check_size()
}

/// `redis.acl_check_cmd`.
fn report_permission(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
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
    let place = line.map_or_default(|line| format!(", on {SCRIPT_NAME}:{line}."));
    Error::new(format!("{text} script: {sha}{place}"))
}
