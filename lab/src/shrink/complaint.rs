//! Compares failures for users of the library. The lab itself compares rules, in `failure`.

use std::collections::BTreeSet;

use crate::judgement::{Finding, Judgement, Validity};
use crate::settings::Settings;

/// The checker that reports a run in which nothing was acknowledged.
const ACKNOWLEDGED: &str = "acknowledged";

/// Identifies a failure. One checker can report several different failures.
///
/// A [`Judgement`] has only the text of its findings, so the comparison is a heuristic: two findings match if they have
/// the same checker and severity, and mostly the same words. `--shrink` does not use this type, and compares the rule
/// that each run breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Complaint {
    /// The name of the checker.
    pub checker: &'static str,
    /// The severity.
    pub validity: Validity,
    /// The words of the message, without numbers, names and examples.
    words: BTreeSet<String>,
}

impl Complaint {
    /// The worst failure of a run. `None` if the run is valid.
    #[must_use]
    pub fn of(settings: &Settings, judgement: &Judgement) -> Option<Self> {
        let counts = |finding: &&Finding| {
            finding.validity == judgement.validity && !settings.ignore.iter().any(|name| name == finding.checker)
        };
        let worst = judgement.findings.iter().find(counts).filter(|finding| finding.validity != Validity::Valid)?;
        Some(Self { checker: worst.checker, validity: worst.validity, words: words(&worst.message) })
    }

    /// Whether another run has the same failure from the same checker, and nothing worse. A run in which nothing was
    /// acknowledged does not count, because it fails for other reasons.
    #[must_use]
    pub fn is_in(&self, judgement: &Judgement) -> bool {
        let is_empty = judgement.findings.iter().any(|finding| {
            finding.checker == ACKNOWLEDGED && finding.validity != Validity::Valid && self.checker != ACKNOWLEDGED
        });
        judgement.validity == self.validity && !is_empty && self.found(judgement).is_some()
    }

    /// Formats the matching finding of another run as one line.
    #[must_use]
    pub fn shown(&self, judgement: &Judgement) -> String {
        self.found(judgement).map_or_else(String::new, |finding| format!("{}: {}\n", finding.checker, finding.message))
    }

    fn found<'a>(&self, judgement: &'a Judgement) -> Option<&'a Finding> {
        judgement.findings.iter().find(|finding| {
            finding.checker == self.checker
                && finding.validity == self.validity
                && are_alike(&self.words, &words(&finding.message))
        })
    }
}

/// The words before the first colon, after which examples follow. Numbers and the names of nodes, clients, keys and
/// transactions are dropped, and singular and plural are merged.
fn words(message: &str) -> BTreeSet<String> {
    let head = message.split(':').next().unwrap_or_default().to_lowercase();
    let words = head.split(|char: char| !char.is_alphanumeric()).filter(|word| !word.is_empty());
    let is_name = |word: &&str| word.trim_start_matches(['n', 'c', 'k', 't']).bytes().all(|byte| byte.is_ascii_digit());
    let same = |word: &str| match word {
        "was" | "were" | "is" | "are" => "be".to_owned(),
        "has" | "have" => "have".to_owned(),
        _ => word.trim_end_matches('s').to_owned(),
    };
    words.filter(|word| !is_name(word)).map(same).collect()
}

/// Whether the sets share at least two thirds of their union.
fn are_alike(one: &BTreeSet<String>, other: &BTreeSet<String>) -> bool {
    3 * one.intersection(other).count() >= 2 * one.union(other).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_findings_of_the_same_kind_are_alike() {
        let alike = |one: &str, other: &str| are_alike(&words(one), &words(other));
        assert!(alike(
            "25 values were lost: 11 (acknowledged by n1 at 0.33 s)",
            "1 value was lost: 3 (acknowledged …)"
        ));
        assert!(alike(
            "In the end 5 nodes missed values that others returned: n0 …",
            "In the end 1 node missed values that others returned: n2"
        ));
        assert!(alike(
            "n1 replied to a request a second time at 0.24 s: …",
            "n0 replied to a request a second time at 1.5 s"
        ));
        let anomalies = [
            "G1a, reads of values whose transaction failed, 9 times: T1",
            "G1b, reads of values that their transaction overwrote, 1 time: T1",
        ];
        assert!(!alike(anomalies[0], anomalies[1]));
        let protocol = [
            "n1 sent a reply with an unexpected key at 0.24 s: x",
            "n2 sent a reply with a missing key or a value of the wrong type at 0.18 s: x",
        ];
        assert!(!alike(protocol[0], protocol[1]));
    }
}
