//! Explains why an input line was skipped, and how to correct it.

use rumormill_core::{Malformed, Rejected};

/// A valid first message for the user to copy.
pub(crate) const EXAMPLE: &str =
    r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#;

pub(crate) const TOO_LONG: &str = "the line is too long; shorten it, or raise --max-line-bytes";

const OTHER_PROTOCOL: &str = "the sender has the other protocol, so the two nodes exchange no data; start all nodes with \
    --feature-level 2, or all without it. A node before version 0.2.0 must be upgraded to 0.2.0 first";

/// Returns the cause and the remedy for a rejected line.
pub(crate) fn explain(why: Rejected, line: &[u8]) -> &'static str {
    match why {
        Rejected::Malformed(Malformed::Syntax { at }) => explain_syntax(line, at),
        Rejected::Malformed(Malformed::TooDeep) => "the line is nested too deeply; use at most 32 levels",
        Rejected::Malformed(_) => {
            r#"the line has no envelope; send a request as {"src":"c1","dest":"n1","body":{"type":...,"msg_id":1}}"#
        }
        Rejected::Unanswerable => {
            r#"a request needs short strings as "src" and "dest", and an integer "msg_id" in its body"#
        }
        Rejected::Misdelivered => r#"the message is not for this node; set "dest" to the "node_id" of init"#,
        Rejected::Stranger => r#"the gossip is not from a peer; set "src" to another of the "node_ids" of init"#,
        Rejected::OtherProtocol => OTHER_PROTOCOL,
        // No input of this process causes the other rejections.
        _ => why.reason(),
    }
}

/// Recognizes the usual mistakes in a line that is valid JSON only up to the offset `at`.
fn explain_syntax(line: &[u8], at: usize) -> &'static str {
    let (valid, rest) = line.split_at_checked(at).unwrap_or((line, &[]));

    if line.trim_ascii().is_empty() {
        "the line is blank; each line must be a message"
    } else if line.contains(&0) || str::from_utf8(line).is_err() {
        "the line is not UTF-8 text; save the input as UTF-8"
    } else if line.starts_with("\u{feff}".as_bytes()) {
        "the line starts with a byte order mark; save the input without one"
    } else if ["'", "\u{201c}", "\u{201d}"].iter().any(|quote| rest.starts_with(quote.as_bytes())) {
        "the line has single or typographic quotes; JSON needs plain double quotes"
    } else if rest.trim_ascii().is_empty() {
        "the line is incomplete; a message must be on one line"
    } else if valid.trim_ascii_end().ends_with(b"}") && rest.starts_with(b"{") {
        "the line has several messages; put each on its own line"
    } else {
        r#"the line is not valid JSON; a message is an object on one line, with "src", "dest" and "body""#
    }
}
