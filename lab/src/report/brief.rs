//! The terminal output of a challenge about one finding: the symptom, its evidence and its cause.

use super::text::{printable, wrap_at_most};
use super::{Lead, Report, sequence};
use crate::diagnostic::Diagnostic;

const MAX_PARAGRAPH_LINES: usize = 4;
const MAX_CONTEXT_LINES: usize = 2;
/// The evidence keeps this many lines, even if the text leaves fewer. Each cause rests on at most six messages, which
/// come first; the other two lines are for stderr and the footer.
const MIN_EVIDENCE_LINES: usize = 8;

/// Omits the least important evidence to fit into `height` lines.
pub(crate) fn brief(report: &Report<'_>, lead: &Lead<'_>, width: usize, height: usize) -> Vec<String> {
    let paragraph = |text: &str, max| wrap_at_most(&printable(text), width, max);
    let symptom = paragraph(&lead.reason, MAX_PARAGRAPH_LINES);
    let Some(subject) = &lead.subject else { return symptom };

    let mut notes: Vec<String> = subject
        .likely_cause()
        .iter()
        .chain(&lead.caveat)
        .flat_map(|text| paragraph(text, MAX_PARAGRAPH_LINES))
        .collect();
    // A warning gets no cause, because the screen has no space for its messages.
    notes.extend(
        lead.context
            .iter()
            .flat_map(|diagnostic| paragraph(&format!("Warning: {}", diagnostic.symptom), MAX_CONTEXT_LINES)),
    );

    let free = height.saturating_sub(symptom.len() + notes.len() + 2).max(MIN_EVIDENCE_LINES);
    let evidence = sequence::with_first_timeout(report, subject);
    let mut paragraphs = vec![symptom, sequence::terminal(report, &evidence, width, free)];
    paragraphs.retain(|lines| !lines.is_empty());
    paragraphs.push(notes);
    paragraphs.join(&String::new())
}

/// The evidence and the cause of a mistake in a run that passes. Empty if the cause is unknown.
pub(crate) fn explanation(report: &Report<'_>, mistake: &Diagnostic, width: usize) -> Vec<String> {
    let Some(cause) = mistake.likely_cause() else { return Vec::new() };

    let evidence = sequence::terminal(report, &mistake.evidence, width, MIN_EVIDENCE_LINES);
    let cause = wrap_at_most(&printable(&cause), width, MAX_PARAGRAPH_LINES);
    let paragraphs = [evidence, cause].into_iter().filter(|lines| !lines.is_empty());
    paragraphs.flat_map(|lines| std::iter::once(String::new()).chain(lines)).collect()
}
