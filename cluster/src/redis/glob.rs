//! Glob patterns with the syntax of Redis: `*`, `?`, `[a-c]`, `[^a]`, and `\` as the escape.

use super::error::{Error, Result};

const PATTERN_BYTES_MAX: usize = 1_024;

/// A pattern of a bounded size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pattern<'a>(&'a [u8]);

impl<'a> Pattern<'a> {
    pub(super) const ALL: Self = Self(b"*");

    pub(super) fn new(pattern: &'a [u8]) -> Result<Self> {
        let too_long = Error::fatal("ERR a pattern may have 1024 bytes");
        if pattern.len() <= PATTERN_BYTES_MAX { Ok(Self(pattern)) } else { Err(too_long) }
    }

    pub(super) fn matches(self, name: &[u8]) -> bool {
        matches(self.0, name)
    }

    /// An upper bound on the work that a match can take, in units of about one key lookup.
    pub(super) fn cost(self, name: &[u8]) -> usize {
        1 + self.0.len() * name.len() / 512
    }
}

/// O(pattern · name): after a mismatch only the last `*` is extended, because that covers extending any earlier one.
pub(super) fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    let mut last_star = None;
    loop {
        match (pattern, name) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => (last_star, pattern) = (Some((rest, name)), rest),
            (_, [byte, rest @ ..]) if let Some(after) = match_byte(pattern, *byte) => (pattern, name) = (after, rest),
            _ => {
                let Some((after_star, [_, rest @ ..])) = last_star else { return false };
                (last_star, pattern, name) = (Some((after_star, rest)), after_star, rest);
            }
        }
    }
}

/// The rest of the pattern, if its first item matches the byte.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_negated, mut class) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (true, class),
        [b'[', class @ ..] => (false, class),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => return (*literal == byte).then_some(rest),
    };
    let mut is_member = false;
    loop {
        let (one, other, rest) = match class {
            // The end of the pattern also closes a class.
            [b']', rest @ ..] | rest @ [] => return (is_member != is_negated).then_some(rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [one, b'-', other, rest @ ..] => (one, other, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (one.min(other)..=one.max(other)).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn backtracking(pattern: &[u8], name: &[u8]) -> bool {
        match (pattern, name) {
            ([b'*', rest @ ..], _) => (0..=name.len()).any(|skipped| backtracking(rest, &name[skipped..])),
            (_, []) => pattern.is_empty(),
            (_, [byte, rest @ ..]) => match_byte(pattern, *byte).is_some_and(|after| backtracking(after, rest)),
        }
    }

    #[test]
    fn patterns_have_the_syntax_of_redis() {
        for (pattern, matching, other) in [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "hllo", "hlloo"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("[c-a]", "b", "d"),
            (r"a\*", "a*", "ab"),
            (r"[\]]", "]", r"\"),
            (r"a\", r"a\", "a"),
            ("[ab", "b", "[ab"),
            ("", "", "a"),
        ] {
            let matches = |name: &str| matches(pattern.as_bytes(), name.as_bytes());
            assert!(matches(matching) && !matches(other), "{pattern}");
        }
        // With backtracking into every star, this would not terminate.
        assert!(!matches(("a*".repeat(100) + "b").as_bytes(), &[b'a'; 1_000]));
    }

    proptest! {
        #[test]
        fn backtracking_to_the_last_star_suffices(pattern in r"[ab*?\[\]^\\-]{0,7}", name in "[ab]{0,6}") {
            let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
            prop_assert_eq!(matches(pattern, name), backtracking(pattern, name));
        }
    }
}
