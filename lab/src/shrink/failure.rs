//! Identifies a run's failure, in order to decide whether another run fails in the same way.

use super::suspects::Suspects;
use crate::diagnostic::Diagnostic;
use crate::history::History;
use crate::judgement::Judgement;
use crate::trace::Trace;

pub(crate) struct Failure<'a>(&'a Diagnostic);

impl<'a> Failure<'a> {
    /// `deciding` is the finding that the run's verdict names.
    pub(crate) fn new(deciding: &'a Diagnostic) -> Self {
        Self(deciding)
    }

    /// The requests and nodes that the failure's evidence names in its run.
    pub(crate) fn suspects(&self, history: &History, trace: &Trace) -> Suspects {
        Suspects::of(&self.0.evidence, history, trace)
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
