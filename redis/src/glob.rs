//! Glob patterns with the syntax of Redis: `*`, `?`, `[a-c]`, `[^a]`, and `\` as the escape.

use super::error::{Error, Result};
use super::limits::MATCH_STEPS_MAX;

#[derive(Clone, Copy, Debug)]
pub(super) struct Pattern<'a>(pub(super) &'a [u8]);

impl Pattern<'_> {
    pub(super) const ALL: Self = Self(b"*");

    pub(super) fn matches(self, name: &[u8]) -> Result<bool> {
        let mut steps = MATCH_STEPS_MAX;
        matches_within(self.0, name, &mut steps).ok_or(Error::MATCH_TOO_SLOW)
    }

    /// An upper bound on the work that a match can take, in units of about one key lookup.
    pub(super) fn cost(self, name: &[u8]) -> usize {
        1 + self.0.len().saturating_mul(name.len()).min(MATCH_STEPS_MAX) / 512
    }
}

/// For a pattern or a name that is known to be short.
pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    Pattern(pattern).matches(name).unwrap_or(false)
}

/// Subtracts the compared bytes from `steps`, and returns `None` if they do not suffice.
///
/// O(pattern · name): after a mismatch only the last `*` is extended, because that covers extending any earlier one.
pub(super) fn matches_within(mut pattern: &[u8], mut name: &[u8], steps: &mut usize) -> Option<bool> {
    // What is left of the pattern and of the name after the latest `*`.
    let mut last_star = None;
    loop {
        *steps = steps.checked_sub(1)?;
        match (pattern, name) {
            ([b'*'], _) | ([], []) => return Some(true),
            ([b'*', after_star @ ..], _) => {
                last_star = Some((after_star, name));
                pattern = after_star;
            }
            (_, [byte, rest @ ..]) if let Some(after) = match_byte(pattern, *byte, steps) => {
                pattern = after;
                name = rest;
            }
            _ => {
                // The star takes one more byte of the name.
                let Some((after_star, [_, rest @ ..])) = last_star else { return Some(false) };
                last_star = Some((after_star, rest));
                pattern = after_star;
                name = rest;
            }
        }
    }
}

/// The rest of the pattern, if its first item matches the byte.
fn match_byte<'p>(pattern: &'p [u8], byte: u8, steps: &mut usize) -> Option<&'p [u8]> {
    let (is_negated, mut class) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (true, class),
        [b'[', class @ ..] => (false, class),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => return (*literal == byte).then_some(rest),
    };

    let mut is_member = false;
    loop {
        let (from, to, rest) = match class {
            // The end of the pattern also closes a class.
            [b']', rest @ ..] | rest @ [] => return (is_member != is_negated).then_some(rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (from.min(to)..=from.max(to)).contains(&&byte);
        class = rest;
        *steps = steps.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The obvious implementation, which takes exponential time.
    fn backtracking(pattern: &[u8], name: &[u8]) -> bool {
        match (pattern, name) {
            ([b'*', rest @ ..], _) => (0..=name.len()).any(|skipped| backtracking(rest, &name[skipped..])),
            (_, []) => pattern.is_empty(),
            (_, [byte, rest @ ..]) => match_byte(pattern, *byte, &mut 0).is_some_and(|after| backtracking(after, rest)),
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
        assert_eq!(Pattern(("a*".repeat(100) + "b").as_bytes()).matches(&[b'a'; 1_000]), Ok(false));

        // These need more than 10,000 comparisons.
        for slow in [format!("*{}b", "a".repeat(100)), format!("*[{}]", "b".repeat(100))] {
            assert_eq!(matches_within(slow.as_bytes(), &[b'a'; 1_000], &mut 10_000), None);
        }
    }

    proptest! {
        #[test]
        fn backtracking_to_the_last_star_suffices(pattern in r"[ab*?\[\]^\\-]{0,7}", name in "[ab]{0,6}") {
            let pattern = pattern.as_bytes();
            let name = name.as_bytes();
            prop_assert_eq!(matches(pattern, name), backtracking(pattern, name));
        }
    }
}
