//! Selects what a report leads with: one verdict, and the one diagnostic that decides it.

use std::ops::Deref;

use super::challenges::Failure;
use super::text::plural;
use super::{CHALLENGES, Challenge, Run, facts, limits, passed};
use crate::diagnostic::{Diagnostic, Maelstrom};
use crate::judgement::Validity;
use crate::settings::Workload;

/// Precedes the verdict on a challenge if the user gave no program.
pub(crate) const BUILT_IN: &str = "The built-in node ran. To test your own, add --bin PROGRAM.";

/// A run with the circumstances that change its report.
pub(crate) struct Report<'a> {
    run: Run<'a>,
    /// The challenge whose verdict replaces the lab's.
    pub challenge: Option<&'a Challenge>,
    pub is_built_in: bool,
}

impl<'a> Deref for Report<'a> {
    type Target = Run<'a>;

    fn deref(&self) -> &Run<'a> {
        &self.run
    }
}

/// The top of a report.
pub(crate) struct Lead<'a> {
    pub validity: Validity,
    pub verdict: String,
    /// The deciding failure. A valid run may have a missed limit, a warning or a finding of the lab alone here.
    pub subject: Option<Diagnostic>,
    /// The symptom of the subject, or else what was checked.
    pub reason: String,
    /// A sentence for a failure that Maelstrom would not report, or not always.
    pub caveat: Option<String>,
    /// Warnings that may explain any subject: an exception in a node's log, an overloaded machine, a forwarding loop.
    pub context: Vec<&'a Diagnostic>,
    /// The remaining diagnostics, the most important first.
    pub others: Vec<&'a Diagnostic>,
}

/// The first three fields of a [`Lead`], from which the others follow.
struct Decision {
    validity: Validity,
    verdict: String,
    subject: Option<Diagnostic>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(run: Run<'a>) -> Self {
        Self { run, challenge: None, is_built_in: false }
    }

    /// Whether a diagnostic affects the lab's verdict.
    pub(super) fn counts(&self, diagnostic: &Diagnostic) -> bool {
        !diagnostic.follows && !facts::ignored(self, diagnostic.checker)
    }

    /// The failure that decides the lab's verdict: a flood, or preferably one that Maelstrom checks too.
    pub(crate) fn deciding(&self) -> Option<&Diagnostic> {
        let worst = self
            .judgement
            .findings
            .iter()
            .filter(|diagnostic| self.counts(diagnostic) && diagnostic.validity == self.judgement.validity);
        worst
            .filter(|diagnostic| diagnostic.validity != Validity::Valid)
            .min_by_key(|diagnostic| (!diagnostic.is_harmful_flood(), diagnostic.maelstrom == Maelstrom::Ignores))
    }

    pub(crate) fn lead(&self) -> Lead<'_> {
        let Decision { validity, verdict, subject } = match self.challenge {
            Some(challenge) => self.decision_of_challenge(challenge),
            None => self.decision_of_lab(),
        };

        let mut others: Vec<&Diagnostic> = self.judgement.findings.iter().collect();
        others.sort_by_key(|diagnostic| {
            (!self.counts(diagnostic), std::cmp::Reverse(diagnostic.validity), diagnostic.mistake.is_none())
        });
        if let Some(subject) = &subject
            && let Some(at) = others.iter().position(|diagnostic| subject.is_like(diagnostic))
        {
            others.remove(at);
        }
        let is_context = |diagnostic: &mut &Diagnostic| {
            [Diagnostic::EXCEPTION, Diagnostic::MACHINE].contains(&diagnostic.checker)
                || diagnostic.is_warning_with_cause()
        };
        let context = others.extract_if(.., is_context).collect();

        let caveat = match &subject {
            Some(subject) if validity == Validity::Invalid => self.caveat(subject),
            _ => None,
        };
        Lead { validity, verdict, reason: self.reason(validity, subject.as_ref()), subject, caveat, context, others }
    }

    fn decision_of_challenge(&self, challenge: &Challenge) -> Decision {
        let id = challenge.id();
        let Some(failure) = challenge.failure(self) else {
            // A challenge may have several runs, so this is not its verdict yet.
            let (result, subject) = match self.reservation() {
                Some(reservation) => (passed(Some(&reservation), None), Some(reservation.diagnostic)),
                None => ("is ok".to_owned(), self.main_warning()),
            };
            let verdict = format!("Gossip Glomers {id}: this run {result}");
            return Decision { validity: Validity::Valid, verdict, subject };
        };

        // If a node has failed, that is the mistake to correct first.
        let root_cause = if failure.diagnostic.follows { self.deciding() } else { None };
        let subject = root_cause.unwrap_or(&failure.diagnostic);
        let verdict = format!("Gossip Glomers {id}: {}", failure.verdict(Some(subject)));
        Decision { validity: failure.validity, verdict, subject: Some(subject.clone()) }
    }

    fn decision_of_lab(&self) -> Decision {
        let validity = self.judgement.validity;
        let subject = match validity {
            Validity::Valid => self.missed_limit().map(|failure| failure.diagnostic).or_else(|| self.main_warning()),
            Validity::Unknown | Validity::Invalid => self.deciding().cloned(),
        };
        Decision { validity, verdict: facts::word(validity).to_owned(), subject }
    }

    /// The first warning, preferably one that proves a mistake, and then one with a cause.
    fn main_warning(&self) -> Option<Diagnostic> {
        let warnings =
            self.judgement.findings.iter().filter(|diagnostic| self.counts(diagnostic) && diagnostic.is_warning);
        warnings.min_by_key(|diagnostic| (diagnostic.mistake.is_none(), diagnostic.cause.is_none())).cloned()
    }

    /// The first limit that a run misses, if it has the settings of a challenge and obeys Maelstrom's rules.
    pub(super) fn missed_limit(&self) -> Option<Failure> {
        if limits::maelstrom_failure(self).is_some() {
            return None;
        }
        let mut matching = CHALLENGES.iter().filter(|challenge| challenge.matches(self.settings));
        matching.find_map(|challenge| challenge.failure(self))
    }

    /// For a valid lead, whether its verdict continues with "but".
    pub(super) fn has_qualified_pass(&self) -> bool {
        self.challenge.is_some() && self.reservation().is_some()
    }

    fn reason(&self, validity: Validity, subject: Option<&Diagnostic>) -> String {
        if validity == Validity::Valid
            && let Some(sliver) = self.sliver()
        {
            let symptom = subject.map_or_default(|subject| format!(" {}", subject.symptom));
            return format!("But {sliver}.{symptom}");
        }

        match (validity, subject) {
            (Validity::Valid, Some(subject)) if !self.has_qualified_pass() => format!("But: {}", subject.symptom),
            (_, Some(subject)) => subject.symptom.clone(),
            (Validity::Valid, None) => {
                self.challenge.map_or_else(|| self.checks(), |challenge| challenge.figures(self))
            }
            (Validity::Unknown, None) if self.judgement.invocations == 0 => "no operation was invoked".to_owned(),
            (Validity::Unknown, None) => "the run is incomplete".to_owned(),
            (Validity::Invalid, None) => "a required property was violated".to_owned(),
        }
    }

    /// The reason for a valid verdict: what was checked, and which findings were ignored.
    fn checks(&self) -> String {
        let mut text = "all checks passed".to_owned();
        let is_ignored = |diagnostic: &&Diagnostic| {
            facts::ignored(self, diagnostic.checker) && diagnostic.validity != Validity::Valid
        };
        let ignored = self.judgement.findings.iter().filter(is_ignored).count();
        if ignored > 0 {
            text += &format!(", except for {}", plural(ignored, "ignored finding"));
        }
        if !self.judgement.passed.is_empty() {
            text += &format!(" ({})", self.judgement.passed.join(", "));
        }
        text
    }

    fn caveat(&self, subject: &Diagnostic) -> Option<String> {
        let workload = self.settings.workload;
        let is_in_maelstrom = [Workload::GSet, Workload::PnCounter].contains(&workload)
            || CHALLENGES.iter().any(|challenge| challenge.workload == workload);
        let is_noticed = self.judgement.findings.iter().any(|diagnostic| diagnostic.maelstrom == Maelstrom::Checks);
        if is_noticed || !is_in_maelstrom {
            return None;
        }

        match subject.maelstrom {
            Maelstrom::Checks | Maelstrom::AcceptsReply | Maelstrom::Unrelated => None,
            Maelstrom::OftenMisses(why) => Some(format!("Maelstrom often accepts such a node, because {why}.")),
            Maelstrom::Ignores => limits::maelstrom_failure(self)
                .is_none()
                .then(|| "Maelstrom would accept this run: only the lab checks this.".to_owned()),
        }
    }
}
