//! The limits of the running script.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mlua::{Lua, LuaString};

use crate::error::{Cause, Error, Result};
pub(super) use crate::limits::DEPTH_MAX;

/// The instructions between two checks. One instruction can copy a string as large as the memory.
pub(super) const CHECK_INTERVAL: u32 = 100;
pub(super) const OUT_OF_MEMORY: Error = Error::WORKSPACE_FULL;

/// Shared with the interpreter's hook.
#[derive(Clone, Debug, Default)]
pub(super) struct Limits {
    state: Arc<Mutex<State>>,
    /// The interpreter's current memory limit.
    memory: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` between scripts.
    deadline: Option<Instant>,
    /// Since the clock was read.
    instructions: u32,
    /// Once set, every check fails.
    end: Option<End>,
    /// The script has exceeded a limit whose error it may catch.
    was_too_deep: bool,
}

/// Why a script must end before it has finished.
#[derive(Debug)]
enum End {
    Failure(Error),
    /// One of its commands has asked to run again, and so the whole script will.
    Rerun,
}

impl End {
    /// The error that unwinds the interpreter.
    fn raise(&self) -> mlua::Error {
        match self {
            Self::Failure(error) => mlua::Error::runtime(&error.text),
            Self::Rerun => mlua::Error::runtime("the script starts again"),
        }
    }
}

impl Limits {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn limit_memory(&self, lua: &Lua, bytes: usize) {
        self.memory.store(bytes, Relaxed);
        // This fails only for a state that `mlua` has not created.
        let _ = lua.set_memory_limit(bytes);
    }

    /// Runs `allocate`, which creates at most `bytes` bytes of values and runs no script. If they fit, the limit is lifted
    /// meanwhile, because under a limit `mlua` makes a protected call for every value.
    #[inline]
    pub(super) fn with_memory<T>(&self, lua: &Lua, bytes: usize, allocate: impl FnOnce() -> T) -> T {
        let limit = self.memory.load(Relaxed);
        if lua.used_memory().saturating_add(bytes) < limit {
            let _ = lua.set_memory_limit(0);
        }
        let result = allocate();
        let _ = lua.set_memory_limit(limit);
        result
    }

    pub(super) fn free_memory(&self, lua: &Lua) -> usize {
        self.memory.load(Relaxed).saturating_sub(lua.used_memory())
    }

    /// Returns the deadline of the new script.
    pub(super) fn start(&self, timeout: Duration) -> Instant {
        let deadline = Instant::now() + timeout;
        *self.state() = State { deadline: Some(deadline), ..State::default() };
        deadline
    }

    /// Returns the script's own result, unless it has exceeded a limit or will run again.
    pub(super) fn finish(&self, result: Result) -> Result {
        let State { end, was_too_deep, .. } = std::mem::take(&mut *self.state());
        let error = match (end, result) {
            (Some(End::Rerun), _) | (None, Ok(())) => return Ok(()),
            (Some(End::Failure(error)), _) | (None, Err(error)) => error,
        };
        Err(if was_too_deep && !error.is_fatal() { error.caused_by(Cause::Limit) } else { error })
    }

    /// The error for data that is nested too deeply. A script that validates its input has to be able to catch it. If
    /// the script fails after exceeding [`DEPTH_MAX`], it changes nothing.
    pub(super) fn too_deep(&self, depth: usize, message: String) -> mlua::Error {
        self.state().was_too_deep |= depth > DEPTH_MAX;
        mlua::Error::RuntimeError(message)
    }

    /// Records why the script must end, and returns the error that ends it.
    pub(super) fn abort(&self, failure: Error) -> mlua::Error {
        self.state().end.get_or_insert(End::Failure(failure)).raise()
    }

    /// Like [`Limits::abort`] for a script that will run again, and has not failed.
    pub(super) fn interrupt(&self) -> mlua::Error {
        self.state().end.get_or_insert(End::Rerun).raise()
    }

    /// Fails if the script must end. The work since the last call was that of `instructions`, or unknown if that is 0.
    pub(super) fn check(&self, instructions: u32) -> mlua::Result<()> {
        let mut state = self.state();
        state.instructions = state.instructions.saturating_add(instructions);
        if instructions == 0 || state.instructions >= CHECK_INTERVAL {
            state.instructions = 0;
            if state.deadline.is_some_and(|deadline| Instant::now() > deadline) {
                state.end.get_or_insert(End::Failure(Error::TIMED_OUT));
            }
        }

        match &state.end {
            Some(end) => Err(end.raise()),
            None => Ok(()),
        }
    }
}

/// A string that is built outside of Lua. It must fit into the script's free memory together with its copy in Lua.
pub(super) struct Buffer<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    bytes: Vec<u8>,
    pub(super) limit: usize,
}

impl<'a> Buffer<'a> {
    pub(super) fn new(lua: &'a Lua, limits: &'a Limits) -> Self {
        Self { lua, limits, bytes: Vec::new(), limit: limits.free_memory(lua) / 2 }
    }

    fn check_fits(&self, more: usize) -> mlua::Result<()> {
        if more > self.limit - self.bytes.len() { Err(self.limits.abort(OUT_OF_MEMORY)) } else { Ok(()) }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.check_fits(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn finish(self) -> mlua::Result<LuaString> {
        self.lua.create_string(self.bytes)
    }

    /// `string.rep`.
    pub(super) fn repeat(self, text: &[u8], count: usize) -> mlua::Result<LuaString> {
        self.check_fits(text.len().saturating_mul(count))?;
        self.lua.create_string(if text.is_empty() { Vec::new() } else { text.repeat(count) })
    }
}
