//! The functions of Lua's `string` library that use patterns.

use std::ops::Range;

use mlua::{Lua, LuaString, MultiValue, Value};

use super::guard::{Buffer, Limits};
use super::pattern::{Capture, Matcher, PatternError, STEPS_BETWEEN_CHECKS, significant, split_anchor};
use crate::error::Error;

/// This many steps of the matcher take about as long as one instruction.
const STEPS_PER_INSTRUCTION: usize = 4;

/// Runs a search of `text` within the limits.
fn with_matcher<T>(
    limits: &Limits,
    text: &[u8],
    search: impl FnOnce(&mut Matcher<'_>) -> Result<T, Failure>,
) -> mlua::Result<T> {
    let mut may_continue = || limits.check((STEPS_BETWEEN_CHECKS / STEPS_PER_INSTRUCTION) as u32).is_ok();
    search(&mut Matcher::new(text, &mut may_continue)).map_err(|failure| match failure {
        Failure::Lua(error) => error,
        Failure::Pattern(PatternError::Malformed(why)) => mlua::Error::runtime(why),
        // An interruption has recorded its own reason already.
        Failure::Pattern(PatternError::TooDeep | PatternError::Interrupted) => {
            limits.abort(Error::LUA_PATTERN_TOO_DEEP)
        }
    })
}

enum Failure {
    Lua(mlua::Error),
    Pattern(PatternError),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

impl From<PatternError> for Failure {
    fn from(error: PatternError) -> Self {
        Self::Pattern(error)
    }
}

const UNFINISHED: PatternError = PatternError::Malformed("unfinished capture");

/// Converts a position, which counts from 1, or from the end if it is negative.
fn offset(position: Option<f64>, len: usize) -> usize {
    let position = position.map_or(1, |position| position as i64);
    let offset = if position < 0 { position + len as i64 } else { position - 1 };
    offset.clamp(0, len as i64) as usize
}

/// The positions of a match if `bounds` has it, and then the captures. Without captures, `whole` takes their place.
fn results(
    lua: &Lua,
    text: &[u8],
    captures: &[Capture],
    bounds: Option<&Range<usize>>,
    whole: Option<Range<usize>>,
) -> Result<MultiValue, Failure> {
    let positions = bounds.into_iter().flat_map(|found| [found.start + 1, found.end]);
    let mut values: MultiValue = positions.map(|position| Value::Number(position as f64)).collect();

    let implicit_capture = if captures.is_empty() { whole.map(Capture::Text) } else { None };
    for capture in captures.iter().cloned().chain(implicit_capture) {
        values.push_back(match capture {
            Capture::Text(range) => Value::String(lua.create_string(&text[range])?),
            Capture::Position(at) => Value::Number((at + 1) as f64),
            Capture::Open(_) => return Err(UNFINISHED.into()),
        });
    }
    Ok(values)
}

fn no_match() -> MultiValue {
    MultiValue::from_iter([Value::Nil])
}

/// `string.find`.
pub(super) fn find(
    lua: &Lua,
    limits: &Limits,
    (text, pattern, from, is_plain): (LuaString, LuaString, Option<f64>, bool),
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let needle = pattern.as_bytes();
    let from = offset(from, text.len());
    let pattern = significant(&needle);
    let is_literal = is_plain || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));

    with_matcher(limits, &text, |matcher| {
        let found = if is_literal {
            matcher.find_plain(&needle, from)?
        } else {
            let (is_anchored, pattern) = split_anchor(pattern);
            matcher.find(pattern, from, is_anchored)?
        };
        match found {
            Some(found) => results(lua, &text, &matcher.captures, Some(&found), None),
            None => Ok(no_match()),
        }
    })
}

/// `string.match`.
pub(super) fn first_match(
    lua: &Lua,
    limits: &Limits,
    (text, pattern, from): (LuaString, LuaString, Option<f64>),
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let (is_anchored, pattern) = split_anchor(significant(&pattern));
    with_matcher(limits, &text, |matcher| match matcher.find(pattern, offset(from, text.len()), is_anchored)? {
        Some(found) => results(lua, &text, &matcher.captures, None, Some(found)),
        None => Ok(no_match()),
    })
}

/// One step of a loop over matches: the positions of the next match from an offset on, and its captures. `^` has no
/// special meaning.
pub(super) fn next_match(
    lua: &Lua,
    limits: &Limits,
    (text, pattern, from, is_anchored): (LuaString, LuaString, usize, bool),
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    with_matcher(limits, &text, |matcher| match matcher.find(significant(&pattern), from, is_anchored)? {
        Some(found) => results(lua, &text, &matcher.captures, Some(&found), Some(found.clone())),
        None => Ok(no_match()),
    })
}

/// `string.gsub` with a string as the replacement.
pub(super) fn replace(
    lua: &Lua,
    limits: &Limits,
    (text, pattern, template, count_max): (LuaString, LuaString, LuaString, Option<f64>),
) -> mlua::Result<(LuaString, usize)> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let template = template.as_bytes();
    let (is_anchored, pattern) = split_anchor(significant(&pattern));
    let count_max = count_max.map_or(usize::MAX, |count| count as usize).min(if is_anchored { 1 } else { usize::MAX });

    with_matcher(limits, &text, |matcher| {
        let mut out = Buffer::new(lua, limits);
        let mut count = 0;
        let mut copied = 0;
        let mut from = 0;
        while count < count_max
            && let Some(found) = matcher.find(pattern, from, is_anchored)?
        {
            out.push(&text[copied..found.start])?;
            matcher.spend(template.len())?;
            expand(&template, &text, &found, &matcher.captures, &mut out)?;

            count += 1;
            copied = found.end;
            // An empty match must not be found again.
            from = found.end.max(found.start + 1);
        }
        out.push(&text[copied..])?;
        Ok((out.finish()?, count))
    })
}

/// Appends a replacement, in which `%0` is the match and `%1` to `%9` are the captures.
fn expand(
    mut template: &[u8],
    text: &[u8],
    found: &Range<usize>,
    captures: &[Capture],
    out: &mut Buffer<'_>,
) -> Result<(), Failure> {
    while let Some(at) = template.iter().position(|byte| *byte == b'%') {
        out.push(&template[..at])?;
        let escaped = template.get(at + 1).copied().unwrap_or(0);
        match (escaped, captures.get(usize::from(escaped.wrapping_sub(b'1')))) {
            (b'0', _) | (b'1', None) => out.push(&text[found.clone()])?,
            (b'1'..=b'9', Some(Capture::Text(range))) => out.push(&text[range.clone()])?,
            (b'1'..=b'9', Some(Capture::Position(at))) => out.push((at + 1).to_string().as_bytes())?,
            (b'1'..=b'9', Some(Capture::Open(_))) => return Err(UNFINISHED.into()),
            (b'1'..=b'9', None) => return Err(PatternError::Malformed("invalid capture index").into()),
            _ => out.push(&[escaped])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    Ok(out.push(template)?)
}
