//! Prints evidence as a table of times, links and messages.

use super::super::Run;
use super::super::text::{cut, printable};
use super::evidence::{Row, rows, stderr};
use super::{drops, readable};
use crate::diagnostic::Evidence;
use crate::settings::Micros;

/// Stderr gets at least a quarter of the lines, and at most this many.
const MAX_STDERR_ROWS: usize = 4;
/// A longer message does not move the notes of the others to the right.
const MAX_ALIGNED_CHARS: usize = 36;

/// A row of the table without its text, whose length depends on the other columns.
struct Line<'a> {
    row: Row,
    at_us: Micros,
    /// `n0 → n1`, or `n0 logs`.
    link: String,
    note: &'a str,
}

impl<'a> Line<'a> {
    /// If a message was dropped, the reason replaces its note.
    fn new(run: &Run<'_>, row: Row, note: &'a str, drops: &[Option<&'static str>]) -> Self {
        let log = &run.trace.journeys.log;
        match row {
            Row::Fault(at) => Self { row, at_us: run.trace.faults[at].at_us, link: String::new(), note: "" },
            Row::Stderr(at) => {
                let line = &log.stderr[at];
                Self { row, at_us: line.at_us, link: format!("n{} logs", line.node), note: "" }
            }
            Row::Message(at) => {
                let entry = &log.entries[at];
                let arrow = if drops[at].is_some() { '✗' } else { '→' };
                let link = format!("{} {arrow} {}", entry.from.name(run.settings), entry.to.name(run.settings));
                Self { row, at_us: entry.sent_us, link, note: drops[at].unwrap_or(note) }
            }
        }
    }
}

/// At most `height` lines of at most `width` characters. Empty if the log has none of the evidence.
pub(crate) fn terminal(run: &Run<'_>, evidence: &Evidence, width: usize, height: usize) -> Vec<String> {
    let trace = run.trace;
    let log = &run.trace.journeys.log;
    if log.entries.is_empty() {
        return Vec::new();
    }

    let (rows, footer) = fit(run, evidence, height);
    let drops = drops(trace);
    let mut lines: Vec<Line<'_>> = rows.into_iter().map(|(row, note)| Line::new(run, row, note, &drops)).collect();
    // At equal times, faults come first, then stderr, then messages.
    lines.sort_by_key(|line| match line.row {
        Row::Fault(_) => (line.at_us, 0, 0),
        Row::Stderr(at) => (line.at_us, 1, at),
        Row::Message(at) => (line.at_us, 2, at),
    });

    // Each text gets the width that the time, the link and its note leave.
    let length = |text: &str| text.chars().count();
    let link_width = lines.iter().map(|line| length(&line.link)).max().unwrap_or(0);
    let head = |at_us, link: &str| format!("{:>8.3} s  {link:<link_width$}  ", trace.seconds(at_us));
    let free =
        |note: &str| width.saturating_sub(length(&head(trace.main_from_us, "")) + length(note) + 2).max(width / 4);
    let text_of = |line: &Line<'_>| match line.row {
        Row::Message(at) => readable::in_evidence(trace, evidence, &log.entries[at], free(line.note)),
        Row::Fault(at) => cut(&trace.faults[at].label, free(line.note)),
        Row::Stderr(at) => cut(&log.stderr[at].text, free(line.note)),
    };
    let texts: Vec<String> = lines.iter().map(text_of).collect();

    // The notes are aligned.
    let noted = lines.iter().zip(&texts).filter(|(line, _)| !line.note.is_empty());
    let text_width = noted.map(|(_, text)| length(text)).max().unwrap_or(0).min(MAX_ALIGNED_CHARS);
    let table = lines.iter().zip(&texts).map(|(line, text)| {
        let padded_width = text_width.min(free(line.note));
        format!("{}{text:<padded_width$}  {}", head(line.at_us, &line.link), line.note)
    });
    table.chain(footer).map(|line| cut(printable(&line).trim_end(), width)).collect()
}

/// Selects the rows, and a last line that says what is omitted or inexact.
fn fit<'a>(run: &Run<'_>, evidence: &'a Evidence, height: usize) -> (Vec<(Row, &'a str)>, Option<String>) {
    let mut rows = rows(run, evidence);
    let all = rows.len();
    let logged = stderr(run, evidence, &rows).len();
    let needs_footer = all > height || logged > 0;
    let free = height.saturating_sub(usize::from(needs_footer));

    rows.truncate(free - logged.min(free / 4));
    let mut lines = stderr(run, evidence, &rows);
    lines.truncate(MAX_STDERR_ROWS.min(free - rows.len()));

    let mut notes = Vec::new();
    if all > rows.len() {
        notes.push(format!("{} more in the report", all - rows.len()));
    }
    if !lines.is_empty() {
        notes.push("the order of stdout and stderr is approximate".to_owned());
    }

    rows.extend(lines.into_iter().map(|line| (Row::Stderr(line), "")));
    (rows, (!notes.is_empty()).then(|| format!("   ({})", notes.join("; "))))
}
