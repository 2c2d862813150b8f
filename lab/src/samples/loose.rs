//! Groups the messages that stand under no heading into cases, by their direction.

use std::collections::HashSet;

use serde_json::Value;

use super::outline::Outline;
use super::{Case, Page};

/// A message under no heading.
pub(super) struct Loose {
    pub line: usize,
    pub text: String,
    pub message: Value,
    /// The title and the timeout, if text separates the message from the previous one.
    pub after_text: Option<Case>,
}

impl Loose {
    fn is_init(&self) -> bool {
        self.message["body"]["type"] == "init"
    }
}

/// Adds each conversation to the cases if it has input and output, and otherwise to the skipped lines.
pub(super) fn add(page: &mut Page, mut loose: &[Loose], outline: &Outline) {
    // Beside whole cases, a conversation without `init` only illustrates the text.
    let needs_init = loose.iter().any(Loose::is_init);
    while let Some(first) = loose.first() {
        let (mut case, length) = conversation(loose);
        let (own, rest) = loose.split_at(length);
        case.skipped = outline.skipped_output(&case, own[length - 1].line);

        let has_output = !case.expected.is_empty() || !case.skipped.is_empty();
        let is_illustration = needs_init && !first.is_init();
        if !has_output || is_illustration {
            page.skipped.extend(own.iter().map(|message| message.line));
        } else {
            page.cases.push(case);
        }
        loose = rest;
    }
}

/// The first case, and the number of its messages. A message is output if its sender has received input.
fn conversation(loose: &[Loose]) -> (Case, usize) {
    let mut case = loose[0].after_text.clone().unwrap_or_default();
    if !loose[0].message["body"]["in_reply_to"].is_null() {
        return (case, 1);
    }

    let mut nodes = HashSet::new();
    for (at, next) in loose.iter().enumerate() {
        let is_output = nodes.contains(&next.message["src"]);
        // Text may stand between a case's input and its first output.
        let is_new = if case.expected.is_empty() {
            next.after_text.is_some() && !is_output
        } else {
            next.after_text.is_some() || next.is_init()
        };
        if at > 0 && is_new {
            return (case, at);
        }

        if is_output {
            case.expected.push(next.message.clone());
        } else {
            nodes.insert(&next.message["dest"]);
            case.input.push(next.text.clone());
        }
    }
    (case, loose.len())
}
