//! Prints evidence as a table of times, links and messages.

use serde_json::Value;

use super::super::Run;
use super::super::text::{cut, printable};
use super::evidence::{Row, rows, stderr};
use super::{drops, shortened};
use crate::diagnostic::Evidence;
use crate::trace::log::Logged;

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
            // In a protocol violation, the form of the message matters.
            let text = summary(entry).filter(|_| evidence.violation().is_none());
            let text = text.unwrap_or_else(|| String::from_utf8_lossy(&shortened(&entry.body, 4 * width)).into_owned());
            (entry.sent_us, [format!("{from} {arrow} {to}"), text, drops[at].unwrap_or(note).to_owned()])
        }
    };
    let rows: Vec<_> = rows.into_iter().map(cells).collect();
    let length = |text: &str| text.chars().count();
    let link_width = rows.iter().map(|(_, [link, ..])| length(link)).max().unwrap_or(0);
    let noted = rows.iter().filter(|(_, [.., note])| !note.is_empty());
    let text_width = noted.map(|(_, [_, text, _])| length(text)).max().unwrap_or(0).min(MAX_ALIGNED_CHARS);
    let lines = rows.iter().map(|(at_us, [link, text, note])| {
        let head = format!("{:>8.3} s  {link:<link_width$}  ", trace.seconds(*at_us));
        let free = width.saturating_sub(length(&head) + length(note) + 2).max(width / 4);
        format!("{head}{:<1$}  {note}", cut(text, free), text_width.min(free))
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

/// The type of a message and its fields without the ids: `broadcast 1`, or `write key="sum" value=7`.
fn summary(entry: &Logged) -> Option<String> {
    let Value::Object(mut body) = entry.json() else { return None };
    let kind = body.get("type")?.as_str()?.to_owned();
    body.retain(|key, _| !["type", "msg_id", "in_reply_to"].contains(&key.as_str()));
    let field = |(key, value): (&String, &Value)| {
        let is_list = value.as_array().is_some_and(|values| values.iter().all(Value::is_number));
        let value = cut(&value.to_string(), if is_list { MAX_ALIGNED_CHARS - 10 } else { usize::MAX });
        if body.len() == 1 { format!(" {value}") } else { format!(" {key}={value}") }
    };
    Some(kind + &body.iter().map(field).collect::<String>())
}
