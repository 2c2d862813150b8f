//! Selects the finding that qualifies a pass, as in "passed by Maelstrom's rules, but …". A learner trusts the last
//! line of the output, so that line must neither hide a mistake nor object to a correct solution.
//!
//! Each checker marks which of its findings prove a mistake. This module knows no checker and no rule.

use super::text::printable;
use super::{Report, Run};
use crate::diagnostic::Diagnostic;
use crate::judgement::Validity;
use crate::load::Sliver;

/// How much a mistake matters. The fields are in order of importance, and a greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Severity {
    is_invalid: bool,
    affects_results: bool,
    has_cause: bool,
}

/// A mistake of the nodes in a run that passes a challenge.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub diagnostic: Diagnostic,
    pub severity: Severity,
    /// The words after "but".
    pub(super) clause: String,
}

impl Reservation {
    /// `None` if the finding proves no mistake.
    pub(crate) fn of(diagnostic: &Diagnostic) -> Option<Self> {
        let is_invalid = diagnostic.validity == Validity::Invalid;
        let clause = match &diagnostic.mistake {
            Some(mistake) => printable(&mistake.clause),
            // A failure must not go unmentioned because its checker did not expect it in a pass.
            None if is_invalid => format!("the checker `{}` has found a mistake", diagnostic.checker),
            None => return None,
        };

        let affects_results = diagnostic.mistake.as_ref().is_some_and(|mistake| mistake.affects_results);
        let severity = Severity { is_invalid, affects_results, has_cause: diagnostic.cause.is_some() };
        Some(Self { diagnostic: diagnostic.clone(), severity, clause })
    }
}

/// The verdict on a pass, with its count if it rests on a `sliver` of the load. Scripts rely on its first word.
pub(crate) fn passed(reservation: Option<&Reservation>, sliver: Option<Sliver>) -> String {
    let mistake =
        reservation.map_or_default(|reservation| format!(" by Maelstrom's rules, but {}", reservation.clause));
    let count = sliver.map_or_default(|sliver| format!(" ({sliver})"));
    format!("passed{mistake}{count}")
}

impl Run<'_> {
    pub(crate) fn sliver(&self) -> Option<Sliver> {
        Sliver::of(self.settings, self.history, self.trace)
    }
}

impl Report<'_> {
    /// The most serious mistake in this run, if it passes. Of equally serious ones, the first is taken.
    pub(crate) fn reservation(&self) -> Option<Reservation> {
        let mistakes =
            self.judgement.findings.iter().filter(|diagnostic| self.counts(diagnostic)).filter_map(Reservation::of);
        mistakes.min_by_key(|reservation| std::cmp::Reverse(reservation.severity))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    fn habit() -> Diagnostic {
        Diagnostic { checker: "any", is_warning: true, ..Diagnostic::new("rule", Validity::Valid, String::new()) }
    }

    fn failure() -> Diagnostic {
        Diagnostic { validity: Validity::Invalid, is_warning: false, ..habit() }
    }

    fn verdict(diagnostics: &[Diagnostic]) -> String {
        let mut sample = testing::quiet_run();
        sample.judgement.findings = diagnostics.to_vec();
        passed(sample.report().reservation().as_ref(), None)
    }

    #[test]
    fn failures_come_before_warnings_and_results_before_traffic() {
        let mut findings = Vec::new();
        for finding in [
            habit().wrong_traffic("values circle"),
            habit().wrong_results("no read has a value"),
            failure().wrong_traffic("n0 replied twice"),
            failure().wrong_results("2 values are invented"),
        ] {
            let clause = &finding.mistake.as_ref().unwrap().clause;
            findings.push(finding.clone());

            assert_eq!(verdict(&findings), format!("passed by Maelstrom's rules, but {clause}"));
        }
    }

    #[test]
    fn a_habit_leaves_a_pass_plain_and_hides_no_mistake() {
        let explained_habit = Diagnostic { cause: Some("fast retries".to_owned()), ..habit() };
        let mistake = habit().wrong_traffic("values circle").clone();

        assert_eq!(verdict(std::slice::from_ref(&explained_habit)), "passed");
        assert_eq!(verdict(&[explained_habit, mistake]), "passed by Maelstrom's rules, but values circle");
    }

    #[test]
    fn a_failure_without_a_clause_still_qualifies_a_pass() {
        assert_eq!(verdict(&[failure()]), "passed by Maelstrom's rules, but the checker `any` has found a mistake");
    }
}
