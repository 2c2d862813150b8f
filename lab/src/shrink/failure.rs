//! Identifies a run's failure, in order to decide whether another run fails in the same way.

use crate::diagnostic::Diagnostic;
use crate::judgement::{Judgement, Validity};
use crate::settings::Settings;

pub(crate) struct Failure<'a>(&'a Diagnostic);

impl<'a> Failure<'a> {
    /// The worst failure of a run. `None` if the run is valid.
    pub(crate) fn of(settings: &Settings, run: &'a Judgement) -> Option<Self> {
        let counts = |diagnostic: &&Diagnostic| {
            diagnostic.validity == run.validity && !settings.ignore.iter().any(|name| name == diagnostic.checker)
        };
        run.findings.iter().find(counts).filter(|diagnostic| diagnostic.validity != Validity::Valid).map(Self)
    }

    /// Whether another run breaks the same rule, and nothing worse. A run in which nothing was acknowledged does not
    /// count, because it fails for other reasons.
    pub(crate) fn is_in(&self, run: &Judgement) -> bool {
        let is_empty = |diagnostic: &Diagnostic| diagnostic.checker == Diagnostic::ACKNOWLEDGED;
        run.validity == self.0.validity
            && (is_empty(self.0) || !run.findings.iter().any(is_empty))
            && run.findings.iter().any(|diagnostic| diagnostic.is_like(self.0))
    }

    /// Formats the matching finding of another run as one line.
    pub(crate) fn shown(&self, run: &Judgement) -> String {
        let diagnostic = run.findings.iter().find(|diagnostic| diagnostic.is_like(self.0));
        diagnostic.map_or_default(|diagnostic| format!("{}: {}\n", diagnostic.checker, diagnostic.message()))
    }
}
