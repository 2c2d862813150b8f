//! The string patterns of Lua 5.1, with a backtracking matcher that can be interrupted.
//!
//! This file uses only `std`, because the fuzz target includes it by path.

use std::ops::Range;

const CAPTURES_MAX: usize = 32;
/// The recursion limit. Each capture takes two levels, and each repetition one.
const DEPTH_MAX: usize = 200;
/// The matcher asks whether it may continue after this many steps.
pub(super) const STEPS_BETWEEN_CHECKS: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PatternError {
    /// The message is that of Lua.
    Malformed(&'static str),
    TooDeep,
    Interrupted,
}

type Result<T> = std::result::Result<T, PatternError>;

/// What a pair of parentheses has captured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    Text(Range<usize>),
    /// The offset of `()`.
    Position(usize),
    /// The closing parenthesis has not been reached.
    Open(usize),
}

/// Searches one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    /// The captures of the latest match.
    pub(super) captures: Vec<Capture>,
    steps: usize,
    /// Returns whether the search may continue.
    may_continue: &'a mut dyn FnMut() -> bool,
}

/// The part of a pattern that Lua reads: it ends at the first zero byte.
pub(super) fn significant(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Splits a pattern into whether it starts with `^`, and the rest.
pub(super) fn split_anchor(pattern: &[u8]) -> (bool, &[u8]) {
    pattern.strip_prefix(b"^").map_or((false, pattern), |rest| (true, rest))
}

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], may_continue: &'a mut dyn FnMut() -> bool) -> Self {
        Self { text, captures: Vec::new(), steps: 0, may_continue }
    }

    /// The first match that starts at `from`, or later unless `is_anchored` is set.
    pub(super) fn find(&mut self, pattern: &[u8], from: usize, is_anchored: bool) -> Result<Option<Range<usize>>> {
        for start in (from..=self.text.len()).take(if is_anchored { 1 } else { usize::MAX }) {
            self.captures.clear();
            if let Some(end) = self.match_rest(pattern, start, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// The first occurrence of `needle` at `from` or later.
    pub(super) fn find_plain(&mut self, needle: &[u8], from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=self.text.len() {
            if self.match_literal(start, needle)? {
                return Ok(Some(start..start + needle.len()));
            }
        }
        Ok(None)
    }

    pub(super) fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        while self.steps >= STEPS_BETWEEN_CHECKS {
            self.steps -= STEPS_BETWEEN_CHECKS;
            if !(self.may_continue)() {
                return Err(PatternError::Interrupted);
            }
        }
        Ok(())
    }

    fn match_literal(&mut self, at: usize, needle: &[u8]) -> Result<bool> {
        let candidate = self.text.get(at..at + needle.len()).filter(|bytes| bytes.first() == needle.first());
        self.spend(1 + candidate.map_or(0, |bytes| bytes.len() / 32))?;
        Ok(candidate == Some(needle))
    }

    fn match_class(&mut self, class: &[u8], at: usize) -> Result<bool> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| contains(class, *byte)))
    }

    /// Matches the rest of a pattern at an offset, and returns the end of the match.
    fn match_rest(&mut self, mut pattern: &[u8], mut at: usize, depth: usize) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err(PatternError::TooDeep);
        }
        loop {
            self.spend(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open_capture(Capture::Position(at), rest, at, depth),
                [b'(', rest @ ..] => return self.open_capture(Capture::Open(at), rest, at, depth),
                [b')', rest @ ..] => return self.close_capture(rest, at, depth),
                [b'%', b'b', opening, closing, rest @ ..] => (self.match_balanced(at, *opening, *closing)?, rest),
                [b'%', b'b', ..] => return Err(PatternError::Malformed("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.match_frontier(rest, at)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.match_repeated_capture(*digit, at)?, rest),
                _ => match split_class(pattern)? {
                    (class, [b'?', rest @ ..]) => {
                        if self.match_class(class, at)?
                            && let Some(end) = self.match_rest(rest, at + 1, depth + 1)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (class, [b'*', rest @ ..]) => return self.match_longest(class, 0, rest, at, depth),
                    (class, [b'+', rest @ ..]) => return self.match_longest(class, 1, rest, at, depth),
                    (class, [b'-', rest @ ..]) => return self.match_shortest(class, rest, at, depth),
                    (class, rest) => (self.match_class(class, at)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            pattern = rest;
            at = end;
        }
    }

    /// `*` and `+`: takes as many bytes of the class as possible, and gives them back until the rest matches.
    fn match_longest(
        &mut self,
        class: &[u8],
        min: usize,
        rest: &[u8],
        at: usize,
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut last = at;
        while self.match_class(class, last)? {
            last += 1;
        }

        for at in (at + min..=last).rev() {
            if let Some(end) = self.match_rest(rest, at, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// `-`: takes one more byte of the class until the rest matches.
    fn match_shortest(&mut self, class: &[u8], rest: &[u8], mut at: usize, depth: usize) -> Result<Option<usize>> {
        loop {
            let end = self.match_rest(rest, at, depth + 1)?;
            if end.is_some() || !self.match_class(class, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open_capture(&mut self, capture: Capture, rest: &[u8], at: usize, depth: usize) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(PatternError::Malformed("too many captures"));
        }

        self.captures.push(capture);
        let end = self.match_rest(rest, at, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close_capture(&mut self, rest: &[u8], at: usize, depth: usize) -> Result<Option<usize>> {
        let open = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            Capture::Text(_) | Capture::Position(_) => None,
        });
        let (index, start) = open.ok_or(PatternError::Malformed("invalid pattern capture"))?;

        self.captures[index] = Capture::Text(start..at);
        let end = self.match_rest(rest, at, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    /// `%bxy`.
    fn match_balanced(&mut self, at: usize, opening: u8, closing: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&opening) {
            return Ok(None);
        }

        let mut level = 1_usize;
        for (at, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.spend(1)?;
            if *byte == closing {
                level -= 1;
            } else if *byte == opening {
                level += 1;
            }
            if level == 0 {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// `%f[set]`. The text is surrounded by zero bytes.
    fn match_frontier<'p>(&mut self, pattern: &'p [u8], at: usize) -> Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(PatternError::Malformed("missing '[' after '%f' in pattern"));
        }
        let (class, rest) = split_class(pattern)?;
        self.spend(class.len())?;

        let is_member = |at: usize| contains(class, self.text.get(at).copied().unwrap_or(0));
        let is_frontier = !is_member(at.wrapping_sub(1)) && is_member(at);
        Ok((is_frontier.then_some(at), rest))
    }

    /// `%1` to `%9`.
    fn match_repeated_capture(&mut self, digit: u8, at: usize) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))).cloned() {
            Some(Capture::Text(range)) => {
                Ok(self.match_literal(at, &self.text[range.clone()])?.then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(PatternError::Malformed("invalid capture index")),
        }
    }
}

/// Splits a pattern after its first item that matches one byte.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let len = match pattern {
        [b'%'] => return Err(PatternError::Malformed("malformed pattern (ends with '%')")),
        [b'%', ..] => 2,
        [b'[', ..] => {
            // The first member may be `]`.
            let mut at = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
            loop {
                let member = pattern.get(at).ok_or(PatternError::Malformed("malformed pattern (missing ']')"))?;
                at += if *member == b'%' { 2 } else { 1 };
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(len.min(pattern.len())))
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_of_named_class(*name, byte),
        [b'[', b'^', members @ .., _] => !is_member(members, byte),
        [b'[', members @ .., _] => is_member(members, byte),
        literal => literal == [byte],
    }
}

fn is_member(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_found, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (is_of_named_class(*name, byte), rest),
            // A range that ends with `%` can leave another `%` as the last member. It escapes the closing bracket.
            [b'%'] => return byte == b']',
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_found {
            return true;
        }
        members = rest;
    }
}

/// An upper-case name is the complement, and any other name stands for itself.
fn is_of_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
