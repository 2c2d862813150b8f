//! The format of a request in a recording: its name in `history.jsonl`, followed by its arguments.

use crate::history::{Call, Micro};

const CALLS: &str = "echo \"TEXT\", generate, add 5, remove 5, increment 5, read, write k3 5, kv-read k3, delete k3, txn r3 w3=5, \
     send k3 5, poll k3=0, commit k3=0 and committed k3";

/// Formats a request in the syntax that [`read`] parses.
pub(super) fn write(call: &Call) -> String {
    match call {
        Call::Echo(text) => format!("echo {}", serde_json::Value::from(text.as_str())),
        Call::Generate => "generate".to_owned(),
        Call::Add(value) => format!("add {value}"),
        Call::Remove(value) => format!("remove {value}"),
        Call::Increment(delta) => format!("increment {delta}"),
        Call::Read => "read".to_owned(),
        Call::Write { key, value } => format!("write k{key} {value}"),
        Call::KvRead(key) => format!("kv-read k{key}"),
        Call::Delete(key) => format!("delete k{key}"),
        Call::Txn(micros) => {
            let micro = |micro: &Micro| match micro {
                Micro::Read(key, _) => format!(" r{key}"),
                Micro::Write(key, value) => format!(" w{key}={value}"),
            };
            format!("txn{}", micros.iter().map(micro).collect::<String>())
        }
        Call::Send { key, value } => format!("send k{key} {value}"),
        Call::Poll(offsets) => format!("poll{}", entries(offsets)),
        Call::Commit(offsets) => format!("commit{}", entries(offsets)),
        Call::Committed(keys) => format!("committed{}", keys.iter().map(|key| format!(" k{key}")).collect::<String>()),
    }
}

fn entries(offsets: &[(u64, i64)]) -> String {
    offsets.iter().map(|(key, offset)| format!(" k{key}={offset}")).collect()
}

/// Parses a request. `#` starts a comment, except inside a string.
pub(super) fn read(text: &str) -> Result<Call, String> {
    let text = text.trim();
    if let Some(echo) = text.strip_prefix("echo ") {
        return read_echo(echo);
    }

    let mut words = text.split('#').next().unwrap_or_default().split_whitespace();
    let wrong = || format!("unknown request '{text}'; the requests are {CALLS}");
    let call = match words.next() {
        Some("txn") => {
            return words.map(read_micro).collect::<Option<Vec<_>>>().map(Call::Txn).ok_or_else(wrong);
        }
        Some("poll") => return words.map(entry).collect::<Option<_>>().map(Call::Poll).ok_or_else(wrong),
        Some("commit") => return words.map(entry).collect::<Option<_>>().map(Call::Commit).ok_or_else(wrong),
        Some("committed") => {
            return words.map(|word| key(Some(word))).collect::<Option<_>>().map(Call::Committed).ok_or_else(wrong);
        }
        Some("send") => {
            let key = key(words.next());
            key.zip(number(words.next())).map(|(key, value)| Call::Send { key, value })
        }
        Some("generate") => Some(Call::Generate),
        Some("read") => Some(Call::Read),
        Some("add") => number(words.next()).map(Call::Add),
        Some("remove") => number(words.next()).map(Call::Remove),
        Some("increment") => number(words.next()).map(Call::Increment),
        Some("write") => {
            let key = key(words.next());
            key.zip(number(words.next())).map(|(key, value)| Call::Write { key, value })
        }
        Some("kv-read") => key(words.next()).map(Call::KvRead),
        Some("delete") => key(words.next()).map(Call::Delete),
        Some(_) | None => None,
    };

    if words.next().is_some() {
        return Err(wrong());
    }
    call.ok_or_else(wrong)
}

/// Parses a JSON string, optionally followed by a comment.
fn read_echo(text: &str) -> Result<Call, String> {
    let mut texts = serde_json::Deserializer::from_str(text).into_iter::<String>();
    let Some(Ok(payload)) = texts.next() else { return Err(format!("echo needs a quoted string, not {text}")) };
    let rest = text.get(texts.byte_offset()..).unwrap_or_default().trim();
    let is_over = rest.is_empty() || rest.starts_with('#');
    if is_over { Ok(Call::Echo(payload)) } else { Err(format!("unexpected '{rest}' after the string of echo")) }
}

fn read_micro(word: &str) -> Option<Micro> {
    if let Some(key) = word.strip_prefix('r') {
        return Some(Micro::Read(key.parse().ok()?, None));
    }
    let (key, value) = word.strip_prefix('w')?.split_once('=')?;
    Some(Micro::Write(key.parse().ok()?, value.parse().ok()?))
}

fn entry(word: &str) -> Option<(u64, i64)> {
    let (name, offset) = word.split_once('=')?;
    Some((key(Some(name))?, offset.parse().ok()?))
}

fn number(word: Option<&str>) -> Option<i64> {
    word?.parse().ok()
}

fn key(word: Option<&str>) -> Option<u64> {
    word?.strip_prefix('k')?.parse().ok()
}
