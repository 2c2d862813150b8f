//! Decides which of a page's skipped messages were meant as the expected output of a case.

use std::collections::HashSet;

use serde_json::Value;

use super::{Case, Exchange};

/// The lines of a page that are not under a heading of a case, in order, each with its number.
#[derive(Default)]
pub(super) struct Outline {
    marks: Vec<(usize, Mark)>,
}

pub(super) enum Mark {
    Text,
    /// The heading "Input".
    NextCase,
    Message(Value),
    /// A message that is not valid JSON, with its sender if that is legible.
    Damaged(Option<String>),
}

impl Outline {
    pub(super) fn push(&mut self, line: usize, mark: Mark) {
        self.marks.push((line, mark));
    }

    /// The messages from a case's node that follow line `after`, directly or beyond one line of text such as "and".
    /// Later ones are the examples of the page's text.
    pub(super) fn skipped_output(&self, case: &Case, after: usize) -> Vec<usize> {
        let input: Vec<Value> = case.input.iter().filter_map(|line| line.parse().ok()).collect();
        let nodes: HashSet<&str> = input.iter().filter_map(|message| message["dest"].as_str()).collect();
        let is_node = |src: &str| nodes.contains(src);

        let mut open: HashSet<Exchange> = case.requests().iter().map(Exchange::of_request).collect();
        for answered in case.expected.iter().filter_map(Exchange::of_reply) {
            open.remove(&answered);
        }

        let mut skipped = Vec::new();
        let mut is_after_text = false;
        let first = self.marks.partition_point(|(line, _)| *line <= after);
        for (line, mark) in &self.marks[first..] {
            let is_output = match mark {
                Mark::Text if !is_after_text => {
                    is_after_text = true;
                    continue;
                }
                Mark::Text | Mark::NextCase => false,
                Mark::Message(message) => {
                    let is_new = Exchange::of_reply(message).is_none_or(|exchange| open.contains(&exchange));
                    message["src"].as_str().is_some_and(is_node) && (is_new || !is_after_text)
                }
                Mark::Damaged(src) => src.as_deref().map_or(!is_after_text, is_node),
            };
            if !is_output {
                break;
            }
            skipped.push(*line);
        }
        skipped
    }
}
