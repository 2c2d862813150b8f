//! The compiled scripts of a node, and the flags in their first line.

use std::collections::HashMap;

use mlua::Function;

use crate::redis::error::{Error, Result, quoted};

const SCRIPTS_MAX: usize = 1_024;
/// The limit on the total size of the source code.
const SOURCE_BYTES_MAX: usize = 512 << 10;

#[derive(Debug)]
pub(super) struct Script {
    pub(super) function: Function,
    /// What the script declares in a `#!lua` line: whether it has the flag `no-writes`.
    pub(super) is_read_only: Option<bool>,
    /// Clients rely on a script from `SCRIPT LOAD` to stay, because `EVALSHA` cannot be retried in a transaction.
    pub(super) is_loaded: bool,
    source_bytes: usize,
    last_use: u64,
}

/// Scripts by their hash. Beyond the limits, those from `EVAL` are dropped first, least recently used first.
#[derive(Debug, Default)]
pub(super) struct Cache {
    scripts: HashMap<String, Script>,
    uses: u64,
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

    pub(super) fn insert(&mut self, sha: String, function: Function, is_read_only: Option<bool>, source_bytes: usize) {
        let mut bytes = source_bytes + self.scripts.values().map(|script| script.source_bytes).sum::<usize>();
        while (self.scripts.len() >= SCRIPTS_MAX || bytes > SOURCE_BYTES_MAX)
            && let Some((victim, _)) = self.scripts.iter().min_by_key(|(_, it)| (it.is_loaded, it.last_use))
        {
            bytes -= self.scripts.remove(&victim.clone()).map_or(0, |script| script.source_bytes);
        }
        self.scripts
            .insert(sha, Script { function, is_read_only, is_loaded: false, source_bytes, last_use: self.uses });
    }
}

/// Returns [`Script::is_read_only`], and the code after a `#!lua` line, which keeps its line numbers.
pub(super) fn split_shebang(source: &[u8]) -> Result<(Option<bool>, &[u8])> {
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
    let mut is_read_only = false;
    for option in words {
        let flags = option.strip_prefix(b"flags=").ok_or_else(|| invalid("Unknown lua shebang option", option))?;
        for flag in flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty()) {
            match flag {
                b"no-writes" => is_read_only = true,
                b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => return Err(invalid("Unexpected flag in script shebang", flag)),
            }
        }
    }
    Ok((Some(is_read_only), code))
}
