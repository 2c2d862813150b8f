//! Hints for a user whose first input line is not a valid message.

use rumormill_core::Rejected;

/// A valid first message for the user to copy.
pub(crate) const EXAMPLE: &str =
    r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#;

/// Some editors and shells prepend this to their output.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Strips a leading byte order mark. Returns `None` if there is none.
pub(crate) fn without_mark(line: &[u8]) -> Option<&[u8]> {
    line.strip_prefix(BYTE_ORDER_MARK)
}

/// Explains why `line` is not a valid first message.
pub(crate) fn explain(why: &Rejected, line: &[u8]) -> &'static str {
    let line = line.trim_ascii();
    if line.is_empty() {
        return "the first line is blank: each line must be a message";
    }
    if matches!(why, Rejected::Unanswerable) {
        return "the first message cannot be answered: it needs \"src\", and an integer \"msg_id\" in its body";
    }
    if line.starts_with(b"{'") || line.starts_with(b"{ '") {
        return "the first line uses single quotes, but JSON needs double quotes";
    }
    if line.starts_with(b"{") && !line.ends_with(b"}") {
        return "the first line is incomplete: a message must be on one line";
    }
    "the first line is not a message: expected a JSON object on one line, with \"src\", \"dest\" and \"body\""
}

#[cfg(test)]
mod tests {
    use rumormill_core::storage::Heap;
    use rumormill_core::{Config, Node, Now, Options};

    use super::*;

    #[test]
    fn each_mistake_has_a_hint_and_the_example_is_valid() {
        let node = || Node::<Heap>::with_options(Options::new(Config::default())).unwrap();
        let now = Now::monotonic_ms(0);
        for (line, words) in [
            (" ", "blank"),
            ("{", "on one line"),
            ("{'src':'c1'}", "double quotes"),
            (r#"{"src":"c1","dest":"n1","body":{"type":"init","node_id":"n1","node_ids":["n1"]}}"#, "msg_id"),
            ("hello", "not a message"),
            (r#"{"type":"init"}"#, "not a message"),
        ] {
            let why = node().handle_line(now, line.as_bytes()).unwrap_err();
            assert!(explain(&why, line.as_bytes()).contains(words), "{line}: {}", explain(&why, line.as_bytes()));
        }
        assert!(node().handle_line(now, EXAMPLE.as_bytes()).is_ok());
        assert_eq!(without_mark("\u{feff}{}".as_bytes()), Some(&b"{}"[..]));
    }
}
