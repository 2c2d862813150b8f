//! Formats times, and finds the times, nodes and transactions that a finding mentions, such as "acknowledged by n3 at
//! 4.21 s" or "T31" (the transaction at that index of the history). The wording of findings may change; a finding
//! without such phrases simply has no links.

use std::ops::Range;

use super::Run;
use super::text::seconds;
use crate::settings::{Micros, SECOND};

/// A reference to a node at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mention {
    /// The byte range of the reference in the text.
    pub(super) words: Range<usize>,
    pub(super) node: usize,
    pub(super) at_us: Micros,
}

/// Finds all references in a text, in order.
pub(super) fn mentions(run: &Run<'_>, text: &str) -> Vec<Mention> {
    let words: Vec<(usize, &str)> = words(text).collect();
    let (mut found, mut node) = (Vec::new(), None);
    for (i, (start, word)) in words.iter().enumerate() {
        if let Some(named) = number(word, 'n').filter(|node| *node < run.settings.seats()) {
            node = Some(named);
        } else if let Some(op) = number(word, 'T').and_then(|txn| run.history.ops.get(txn)) {
            let words = *start..start + word.len();
            found.push(Mention { words, node: op.node, at_us: op.completed_us });
        } else if *word == "at"
            && let (Some(node), Some((from, seconds)), Some((unit, "s"))) = (node, words.get(i + 1), words.get(i + 2))
            && let Ok(seconds) = seconds.parse::<f64>()
            && let Some(at_us) = moment(run, seconds)
        {
            found.push(Mention { words: *from..unit + 1, node, at_us: exact(run, node, at_us) });
        }
    }
    found
}

/// The distinct nodes that a text names, in order.
pub(super) fn nodes(run: &Run<'_>, text: &str) -> Vec<usize> {
    let mut nodes = Vec::new();
    for node in words(text).filter_map(|(_, word)| number(word, 'n')) {
        if node < run.settings.seats() && !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    nodes
}

/// Formats a time as findings do: seconds since the clients started.
pub(super) fn at(run: &Run<'_>, at_us: Micros) -> String {
    match at_us.checked_sub(run.trace.main_from_us) {
        Some(since_us) => seconds(since_us),
        None => format!("-{}", seconds(run.trace.main_from_us - at_us)),
    }
}

/// Splits a text into words without surrounding punctuation, each with its offset.
fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_sign = |c: char| !c.is_alphanumeric() && c != '-';
    text.split(char::is_whitespace).map(move |word| {
        let start = word.as_ptr() as usize - text.as_ptr() as usize;
        let inner = word.trim_start_matches(is_sign);
        (start + word.len() - inner.len(), inner.trim_end_matches(is_sign))
    })
}

fn number(word: &str, letter: char) -> Option<usize> {
    let digits = word.strip_prefix(letter)?;
    digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// Converts seconds since the clients started to a time within the run.
fn moment(run: &Run<'_>, seconds: f64) -> Option<Micros> {
    let at = run.trace.main_from_us as f64 + seconds * SECOND as f64;
    (at >= 0.0 && at <= run.trace.end_us as f64 + SECOND as f64).then_some(at as Micros)
}

/// Times in findings are rounded to two decimals. Returns the exact time of a matching event at the node, if there is
/// one.
fn exact(run: &Run<'_>, node: usize, at_us: Micros) -> Micros {
    let complaints = run.trace.complaints.iter().filter(|c| c.node == node).map(|c| c.at_us);
    let ops = run.history.ops.iter().filter(|op| op.node == node).flat_map(|op| [op.completed_us, op.invoked_us]);
    complaints.chain(ops).find(|at| at.abs_diff(at_us) <= SECOND / 200).unwrap_or(at_us)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::testing;

    fn found(text: &str) -> Vec<(String, usize, Micros)> {
        let mut sample = testing::empty_run();
        sample.trace.main_from_us = 50_000;
        sample.trace.end_us = 20 * SECOND;
        let all = mentions(&sample.run(), text);
        all.into_iter().map(|mention| (text[mention.words].to_owned(), mention.node, mention.at_us)).collect()
    }

    #[test]
    fn time_belongs_to_the_preceding_node() {
        let text = "3 values were lost: 17 (acknowledged by n3 at 4.21 s, missing from a read of n4 at 9.86 s), 23 é";
        assert_eq!(found(text), [("4.21 s".to_owned(), 3, 4_260_000), ("9.86 s".to_owned(), 4, 9_910_000)]);
        assert_eq!(found("n1 sent a message at -0.02 s: … n2."), [("-0.02 s".to_owned(), 1, 30_000)]);
    }

    #[test]
    fn invalid_times_and_nodes_are_not_linked() {
        for text in
            ["at 3 s", "n9 at 3 s", "n1 at once", "n1 at 99 s", "n1 at NaN s", "n1 at", "after 5.0 s, from n0", "T7"]
        {
            assert_eq!(found(text), [], "{text}");
        }
    }

    #[test]
    fn transactions_are_found_in_the_history() {
        let sample = testing::faulty_run();
        let all = mentions(&sample.run(), "T31 read k7=10 of T27, T9999999");
        assert_eq!(
            all.iter().map(|m| m.at_us).collect::<Vec<_>>(),
            [31, 27].map(|i| sample.history.ops[i].completed_us)
        );
        assert_eq!(nodes(&sample.run(), "n3, n4 and n3; n99"), [3, 4]);
    }
}
