//! Selects the finding that qualifies a pass, as in "passed by Maelstrom's rules, but …". A learner trusts the last
//! line of the output, so that line must not hide what the checkers have found.

use super::Report;
use super::text::{cut_at_word, printable};
use crate::diagnostic::{Diagnostic, Maelstrom};
use crate::judgement::{Finding, Validity};

/// The checkers of the form and the amount of messages. The others check what clients receive.
const TRAFFIC_CHECKERS: [&str; 4] = ["protocol", "throughput", "storm", "silence"];
/// A shorter clause is only the name of an anomaly, such as `G1a`.
const MIN_CLAUSE_BYTES: usize = 12;
const MAX_CLAUSE_CHARS: usize = 90;

/// How much a finding matters. The fields are in order of importance, and a greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Severity {
    is_invalid: bool,
    concerns_results: bool,
    has_cause: bool,
}

/// The most serious finding about the nodes in a run that passes a challenge.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub diagnostic: Diagnostic,
}

impl Reservation {
    pub(crate) fn severity(&self) -> Severity {
        Severity::of(&self.diagnostic)
    }

    /// The first clause of the symptom, to follow "but".
    pub(super) fn clause(&self) -> String {
        let symptom = &self.diagnostic.symptom;
        let separators = [": ", ", ", ". "].into_iter().flat_map(|separator| symptom.match_indices(separator));
        let end = separators.map(|(at, _)| at).filter(|at| *at >= MIN_CLAUSE_BYTES).min().unwrap_or(symptom.len());
        let mut clause = printable(&cut_at_word(symptom[..end].trim_end_matches('.'), MAX_CLAUSE_CHARS));

        // A name such as `G1a` keeps its capital letter.
        let starts_with_word = clause.split(' ').next().is_some_and(|word| word.chars().all(char::is_alphabetic));
        if starts_with_word && let Some(initial) = clause.get_mut(..1) {
            initial.make_ascii_lowercase();
        }
        clause
    }
}

impl Severity {
    fn of(diagnostic: &Diagnostic) -> Self {
        Self {
            is_invalid: diagnostic.validity == Validity::Invalid,
            concerns_results: !TRAFFIC_CHECKERS.contains(&diagnostic.checker),
            has_cause: diagnostic.cause.is_some(),
        }
    }
}

/// The verdict on a pass. Scripts rely on its first word.
pub(crate) fn passed(reservation: Option<&Reservation>) -> String {
    match reservation {
        Some(reservation) => format!("passed by Maelstrom's rules, but {}", reservation.clause()),
        None => "passed".to_owned(),
    }
}

impl Report<'_> {
    /// The reservation about this run, if it passes. Remarks and findings about the lab's machine are none.
    pub(crate) fn reservation(&self) -> Option<Reservation> {
        let is_overloaded = self.diagnostics.iter().any(|diagnostic| diagnostic.checker == Finding::MACHINE);
        let is_reservation = |diagnostic: &&Diagnostic| {
            let is_remark = diagnostic.validity == Validity::Valid && !diagnostic.is_warning;
            let is_about_machine =
                diagnostic.maelstrom == Maelstrom::Unrelated || (is_overloaded && diagnostic.checker == "throughput");
            self.counts(diagnostic) && !is_remark && !is_about_machine
        };

        // Of equally serious findings, the first is taken.
        let candidates = self.diagnostics.iter().filter(is_reservation);
        let worst = candidates.min_by_key(|diagnostic| std::cmp::Reverse(Severity::of(diagnostic)))?;
        Some(Reservation { diagnostic: worst.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    fn warning(checker: &'static str, symptom: &str) -> Diagnostic {
        Diagnostic { checker, is_warning: true, ..Diagnostic::new("rule", Validity::Valid, symptom.to_owned()) }
    }

    fn failure(checker: &'static str, symptom: &str) -> Diagnostic {
        Diagnostic { validity: Validity::Invalid, ..warning(checker, symptom) }
    }

    fn verdict(diagnostics: &[Diagnostic]) -> String {
        let sample = testing::quiet_run();
        passed(Report::new(sample.run(), diagnostics).reservation().as_ref())
    }

    #[test]
    fn failures_come_before_warnings_and_results_before_traffic() {
        let mut findings = Vec::new();
        for (finding, clause) in [
            (warning("protocol", "n0 gossips early."), "n0 gossips early"),
            (warning("txn", "No read has a value."), "no read has a value"),
            (failure("protocol", "n0 replied twice."), "n0 replied twice"),
            (failure("phantom", "2 values are invented."), "2 values are invented"),
        ] {
            findings.push(finding);
            assert_eq!(verdict(&findings), format!("passed by Maelstrom's rules, but {clause}"));
        }
    }

    #[test]
    fn remarks_and_an_overloaded_machine_leave_a_pass_plain() {
        let remark = Diagnostic { is_warning: false, ..warning("kafka", "3 polls were stale.") };
        let overload = Diagnostic { maelstrom: Maelstrom::Unrelated, ..warning(Finding::MACHINE, "Overloaded.") };
        let low_rate = warning("throughput", "Clients invoked 20 of about 200 operations.");

        assert_eq!(verdict(&[remark, overload, low_rate.clone()]), "passed");
        assert!(verdict(&[low_rate]).ends_with("but clients invoked 20 of about 200 operations"));
    }

    #[test]
    fn only_the_first_clause_of_a_symptom_is_quoted() {
        for (symptom, clause) in [
            ("3 reads show a value. For example: 9 by n0.", "3 reads show a value"),
            ("A reply listed a value more than once, 3 times: 7.", "a reply listed a value more than once"),
            ("n1 replied twice at 2.31 s: {}", "n1 replied twice at 2.31 s"),
            ("G1a, reads of failed writes, 2 times", "G1a, reads of failed writes"),
        ] {
            assert_eq!(Reservation { diagnostic: warning("txn", symptom) }.clause(), clause);
        }
    }
}
