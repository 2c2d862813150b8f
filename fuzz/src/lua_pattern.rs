//! Checks the string patterns of Lua scripts.

// Included by path, because the cluster crate would bring tokio, quinn and Lua into this build.
#[path = "../../redis/src/scripts/pattern.rs"]
mod pattern;

use pattern::{Capture, Matcher, PatternError};

/// How often one search may ask whether it can continue.
const CHECKS_MAX: usize = 100;

/// The first line is a pattern, and the rest is the text. A search stops on request, a match and its captures
/// lie within the text, and an escaped pattern finds what a plain search finds.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let source = parts.next().unwrap_or_default();
    let text = parts.next().unwrap_or_default();

    let source = pattern::significant(source);
    let (is_anchored, body) = pattern::split_anchor(source);
    let mut checks = 0;
    let mut may_continue = || {
        checks += 1;
        assert!(checks <= CHECKS_MAX, "the search continued after it was interrupted");
        checks < CHECKS_MAX
    };
    let mut matcher = Matcher::new(text, &mut may_continue);
    if let Ok(Some(found)) = matcher.find(body, 0, is_anchored) {
        assert!(text.get(found.clone()).is_some() && (found.start == 0 || !is_anchored));
        for capture in &matcher.captures {
            let (start, end) = match capture {
                Capture::Text(range) => (range.start, range.end),
                Capture::Position(at) | Capture::Open(at) => (*at, *at),
            };
            assert!(found.start <= start && start <= end && end <= found.end);
        }
    }

    let mut escaped = Vec::new();
    for &byte in source {
        if !byte.is_ascii_alphanumeric() {
            escaped.push(b'%');
        }
        escaped.push(byte);
    }

    let mut always = || true;
    let mut matcher = Matcher::new(text, &mut always);
    let plain: Result<_, PatternError> = matcher.find_plain(source, 0);
    assert_eq!(matcher.find(&escaped, 0, false), plain);
}
