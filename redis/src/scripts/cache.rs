//! The compiled scripts of a node, and the flags in their first line.

use std::collections::HashMap;

use mlua::RegistryKey;

use crate::error::{Error, Result, quoted};

/// The memory of a script outside the interpreter.
const ENTRY_BYTES: usize = 256;

/// Whether a script may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    ReadOnly,
    ReadWrite,
}

#[derive(Debug)]
pub(super) struct Script {
    /// `mlua` can refer to only 8,000 values directly.
    pub(super) function: RegistryKey,
    /// What the script declares in its `#!lua` line, if it has one.
    pub(super) declared_access: Option<Access>,
    /// Clients rely on a script from `SCRIPT LOAD` to stay, because `EVALSHA` cannot be retried in a transaction.
    is_loaded: bool,
    bytes: usize,
    last_use: u64,
}

/// Scripts by their hash. Beyond the limit, those from `EVAL` are dropped, least recently used first.
#[derive(Debug, Default)]
pub(super) struct Cache {
    scripts: HashMap<String, Script>,
    uses: u64,
    /// The memory of the scripts from `SCRIPT LOAD`, and of the others.
    loaded_bytes: usize,
    evaluated_bytes: usize,
}

impl Cache {
    pub(super) fn contains(&self, sha: &str) -> bool {
        self.scripts.contains_key(sha)
    }

    /// Returns a script, and counts that as a use.
    pub(super) fn get(&mut self, sha: &str) -> Option<&mut Script> {
        let script = self.scripts.get_mut(sha)?;
        self.uses += 1;
        script.last_use = self.uses;
        Some(script)
    }

    pub(super) fn insert(
        &mut self,
        sha: String,
        function: RegistryKey,
        declared_access: Option<Access>,
        bytes: usize,
        limit: usize,
    ) {
        let bytes = bytes + ENTRY_BYTES;
        // Clients that use `EVAL` keep a share, however many scripts others have loaded.
        let limit = limit.saturating_sub(self.loaded_bytes).max(limit / 8);
        if self.evaluated_bytes + bytes > limit {
            self.shrink_to(limit / 2);
        }

        self.evaluated_bytes += bytes;
        self.uses += 1;
        self.scripts.insert(sha, Script { function, declared_access, is_loaded: false, bytes, last_use: self.uses });
    }

    fn shrink_to(&mut self, limit: usize) {
        let mut evaluated: Vec<_> = self.scripts.values().filter(|script| !script.is_loaded).collect();
        evaluated.sort_unstable_by_key(|script| script.last_use);

        let mut last_dropped = 0;
        for script in evaluated {
            if self.evaluated_bytes <= limit {
                break;
            }
            self.evaluated_bytes -= script.bytes;
            last_dropped = script.last_use;
        }
        self.scripts.retain(|_, script| script.is_loaded || script.last_use > last_dropped);
    }

    /// Keeps a cached script until `SCRIPT FLUSH`.
    pub(super) fn pin(&mut self, sha: &str, limit: usize) -> Result {
        let Some(script) = self.scripts.get_mut(sha).filter(|script| !script.is_loaded) else { return Ok(()) };
        if self.loaded_bytes + script.bytes > limit {
            return Err(Error::SCRIPT_CACHE_FULL);
        }

        script.is_loaded = true;
        self.loaded_bytes += script.bytes;
        self.evaluated_bytes -= script.bytes;
        Ok(())
    }
}

/// Returns [`Script::declared_access`], and the code after a `#!lua` line, which keeps its line numbers.
pub(super) fn split_shebang(source: &[u8]) -> Result<(Option<Access>, &[u8])> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let end = source.iter().position(|byte| *byte == b'\n').ok_or(Error::fixed("ERR Invalid script shebang"))?;
    let (line, code) = source.split_at(end);

    let invalid = |what: &str, word: &[u8]| Error::new(format!("ERR {what}: {}", quoted(word)));
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(invalid("Unexpected engine in script shebang", engine));
    }

    let mut access = Access::ReadWrite;
    for option in words {
        let flags = option.strip_prefix(b"flags=").ok_or_else(|| invalid("Unknown lua shebang option", option))?;
        if flags.is_empty() {
            continue;
        }
        for flag in flags.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => access = Access::ReadOnly,
                b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return Err(invalid("Unexpected flag in script shebang", flag)),
            }
        }
    }
    Ok((Some(access), code))
}
