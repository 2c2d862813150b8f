//! Inputs of the `altered` target: human-readable scripts with one step per line.
//!
//! | line | step |
//! |---|---|
//! | `!` options, first line only | see [`Setup`] |
//! | `a=V`, `b=V` | the value V is added to the set at the first or the second node |
//! | `a+N`, `b+N` | N is added to the counter |
//! | `aK:V`, `bK:V` | V is written under the key K |
//! | `a/K`, `b/K` | the key K is deleted |
//! | `a@N,K`, `b@N,K` | the key K is written with a TTL of N milliseconds |
//! | `~N` | N milliseconds pass |
//! | `*`, `#`, `"`, `&`, `-` | the next message of the first node is altered, see [`crate::edit`] |
//! | `/` | what follows is done to the message after that |

use rumormill_core::{Change, Operation, Protocol, Strategy, Value};

use super::{FIRST, SECOND, value};
use crate::edit::{Edit, number};

/// A step of a script.
pub(super) enum Step<'a> {
    Change(usize, Change<'a>),
    Execute(usize, Operation<'a>),
    Pass(u64),
    Edit(Edit),
    NextMessage,
}

/// The options of a script, each a letter and a number, such as `!r1m200`.
pub(super) struct Setup {
    /// `rN`: the strategy at index N of `Strategy::ALL`, such as `r1` for `relay`. The default is `rumor`.
    pub(super) strategy: Strategy,
    /// `s1`: tables that a few entries fill.
    pub(super) small: bool,
    /// `mN`: the message size limit, in bytes above the minimum.
    pub(super) message_bytes: usize,
    /// `v2`: the keyspace.
    pub(super) protocol: Protocol,
}

impl Setup {
    /// Parses the options of a script.
    pub(super) fn of(script: &[u8]) -> Self {
        let mut setup =
            Self { strategy: Strategy::Rumor, small: false, message_bytes: 1_000, protocol: Protocol::PlainMap };
        let first = script.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let Some(options) = first.strip_prefix(b"!") else { return setup };

        for (at, letter) in options.iter().enumerate() {
            let number = number(&options[at + 1..]);
            match letter {
                b'r' => setup.strategy = Strategy::ALL.get(number as usize).copied().unwrap_or_default(),
                b's' => setup.small = number == 1,
                b'm' => setup.message_bytes = number.min(10_000) as usize,
                b'v' => setup.protocol = if number == 2 { Protocol::Keyspace } else { Protocol::PlainMap },
                _ => {}
            }
        }
        setup
    }
}

/// The steps of a script, after its options.
pub(super) fn steps(script: &[u8]) -> impl Iterator<Item = Step<'_>> {
    script.split(|byte| *byte == b'\n').filter_map(|line| match line {
        [b'a', b'/' | b'@', ..] => Some(Step::Execute(FIRST, operation(&line[1..])?)),
        [b'b', b'/' | b'@', ..] => Some(Step::Execute(SECOND, operation(&line[1..])?)),
        [b'a', rest @ ..] => Some(Step::Change(FIRST, change(rest)?)),
        [b'b', rest @ ..] => Some(Step::Change(SECOND, change(rest)?)),
        [b'~', digits @ ..] => Some(Step::Pass(number(digits))),
        [b'/', ..] => Some(Step::NextMessage),
        line => Edit::of(line).map(Step::Edit),
    })
}

fn operation(line: &[u8]) -> Option<Operation<'_>> {
    let text = std::str::from_utf8(line).ok()?;
    if let Some(key) = text.strip_prefix('/') {
        return Some(Operation::Delete { key: value(key) });
    }
    let (_, key) = text.split_once(',')?;
    Some(Operation::Put { key: value(key), value: Value::Int(1), ttl_ms: Some(number(&line[1..])) })
}

fn change(line: &[u8]) -> Option<Change<'_>> {
    let text = std::str::from_utf8(line).ok()?;
    match line {
        [b'=', ..] => Some(Change::Broadcast(value(&text[1..]))),
        [b'+', ..] => Some(Change::Add(text[1..].parse().ok()?)),
        _ => {
            let (key, written) = text.split_once(':')?;
            Some(Change::Write { key: value(key), value: value(written) })
        }
    }
}
