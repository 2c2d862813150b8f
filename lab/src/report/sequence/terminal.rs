//! Prints evidence as a table of times, links and messages.

use super::super::Run;
use super::super::text::{cut, printable};
use super::evidence::{Row, rows, stderr};
use super::{drops, readable};
use crate::diagnostic::Evidence;

/// Stderr gets at least a quarter of the lines, and at most this many.
const MAX_STDERR_ROWS: usize = 4;
/// A longer message does not move the notes of the others to the right.
const MAX_ALIGNED_CHARS: usize = 36;

/// At most `height` lines of at most `width` characters. Empty if the log has none of the evidence.
pub(crate) fn terminal(run: &Run<'_>, evidence: &Evidence, width: usize, height: usize) -> Vec<String> {
    let (trace, log) = (run.trace, &run.trace.journeys.log);
    if log.entries.is_empty() {
        return Vec::new();
    }
    let (mut rows, footer) = fit(run, evidence, height);
    rows.sort_by_cached_key(|(row, _)| match *row {
        Row::Fault(at) => (trace.faults[at].at_us, 0, 0),
        Row::Stderr(at) => (log.stderr[at].at_us, 1, at),
        Row::Message(at) => (log.entries[at].sent_us, 2, at),
    });
    let drops = drops(trace);
    let cells = |(row, note): (Row, &str)| match row {
        Row::Fault(at) => (trace.faults[at].at_us, [String::new(), trace.faults[at].label.clone(), String::new()]),
        Row::Stderr(at) => {
            let line = &log.stderr[at];
            (line.at_us, [format!("n{} logs", line.node), line.text.clone(), String::new()])
        }
        Row::Message(at) => {
            let entry = &log.entries[at];
            let [from, to] = [entry.from, entry.to].map(|party| party.name(run.settings));
            let arrow = if drops[at].is_some() { '✗' } else { '→' };
            (entry.sent_us, [format!("{from} {arrow} {to}"), String::new(), drops[at].unwrap_or(note).to_owned()])
        }
    };
    let mut rows: Vec<_> = rows.into_iter().map(|row| (row.0, cells(row))).collect();
    let length = |text: &str| text.chars().count();
    let link_width = rows.iter().map(|(_, (_, [link, ..]))| length(link)).max().unwrap_or(0);
    let head = |at_us, link: &str| format!("{:>8.3} s  {link:<link_width$}  ", trace.seconds(at_us));
    let free =
        |note: &str| width.saturating_sub(length(&head(trace.main_from_us, "")) + length(note) + 2).max(width / 4);
    for (row, (_, [_, text, note])) in &mut rows {
        *text = match *row {
            Row::Message(at) => readable::in_evidence(trace, evidence, &log.entries[at], free(note)),
            Row::Fault(_) | Row::Stderr(_) => cut(text, free(note)),
        };
    }
    let noted = rows.iter().filter(|(_, (_, [.., note]))| !note.is_empty());
    let text_width = noted.map(|(_, (_, [_, text, _]))| length(text)).max().unwrap_or(0).min(MAX_ALIGNED_CHARS);
    let lines = rows.iter().map(|(_, (at_us, [link, text, note]))| {
        format!("{}{text:<1$}  {note}", head(*at_us, link), text_width.min(free(note)))
    });
    lines.chain(footer).map(|line| cut(printable(&line).trim_end(), width)).collect()
}

/// Selects the rows, and a last line that says what is omitted or inexact.
fn fit<'a>(run: &Run<'_>, evidence: &'a Evidence, height: usize) -> (Vec<(Row, &'a str)>, Option<String>) {
    let mut rows = rows(run, evidence);
    let (all, logged) = (rows.len(), stderr(run, evidence, &rows).len());
    let free = height.saturating_sub(usize::from(all > height || logged > 0));
    rows.truncate(free - logged.min(free / 4));
    let mut lines = stderr(run, evidence, &rows);
    lines.truncate(MAX_STDERR_ROWS.min(free - rows.len()));
    let mut notes = Vec::new();
    notes.extend((all > rows.len()).then(|| format!("{} more in the report", all - rows.len())));
    notes.extend((!lines.is_empty()).then(|| "the order of stdout and stderr is approximate".to_owned()));
    rows.extend(lines.into_iter().map(|line| (Row::Stderr(line), "")));
    (rows, (!notes.is_empty()).then(|| format!("   ({})", notes.join("; "))))
}
