//! Shows the logged messages of a run: as a file, as the data of the sequence diagram, and in the terminal.
//! `diagram.js` draws the diagram.

mod evidence;
mod readable;
mod terminal;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::io::{self, Write};

use serde_json::json;

use super::Run;
use super::text::{count, escape, plural};
use crate::diagnostic::route::slow_value;
use crate::diagnostic::{Diagnostic, Evidence, Example};
use crate::settings::Settings;
use crate::trace::log::{Logged, MAX_LOGGED_BYTES, MAX_LOGGED_MESSAGES, MAX_STDERR_BYTES, MAX_STDERR_LINES, Party};
use crate::trace::{End, Trace};
use evidence::Row;

pub(super) use evidence::with_first_timeout;
pub(super) use terminal::terminal;

/// The longest bodies are shortened until all fit into this many bytes of the page.
const MAX_PAGE_BYTES: usize = 48 << 20;
/// A shortened body keeps at least this much, which usually includes its type and ids.
const MIN_BODY_BYTES: usize = 128;
/// What a row of the diagram can show of a message and its note, also on a phone.
const MAX_ROW_CHARS: usize = 76;
const MAX_TERMINAL_LINES: usize = 14;

/// Why each entry was not delivered, if it was not.
fn drops(trace: &Trace) -> Vec<Option<&'static str>> {
    let log = &trace.journeys.log;

    // An entry's first event is its sending, and the others are arrivals.
    let mut events = vec![0; log.entries.len()];
    for (entry, _) in &log.events {
        events[*entry] += 1;
    }

    let reason = |entry: &Logged| match entry.message.and_then(|message| trace.journeys.end(message)) {
        Some((End::Cut, _)) => "dropped by a partition",
        Some((End::Lost, _)) => "dropped by random loss",
        Some((End::ToDead, _)) => "dropped: the receiver was down",
        Some((End::UnderWay | End::Arrived, _)) => "in flight when the run ended",
        None if entry.to == Party::Nobody => "dropped: malformed, or its dest is unknown",
        None => "dropped: the process or the run ended",
    };
    log.entries.iter().zip(events).map(|(entry, events)| (events == 1).then(|| reason(entry))).collect()
}

/// Writes a line for each message, with tabs between the microseconds since the clients started, the sender, the
/// receiver, the outcome, the length of the body, and the body.
pub(crate) fn write_log(out: &mut dyn Write, settings: &Settings, trace: &Trace) -> io::Result<()> {
    write_lines(out, settings, trace, &|out, body| out.write_all(body))
}

type WriteBody<'a> = &'a dyn Fn(&mut dyn Write, &[u8]) -> io::Result<()>;

fn write_lines(out: &mut dyn Write, settings: &Settings, trace: &Trace, write_body: WriteBody<'_>) -> io::Result<()> {
    for (entry, drop) in trace.journeys.log.entries.iter().zip(drops(trace)) {
        let from = entry.from.name(settings);
        let to = entry.to.name(settings);
        let at_us = entry.sent_us as i64 - trace.main_from_us as i64;
        let outcome = drop.unwrap_or("delivered");
        out.write_all(format!("{at_us}\t{from}\t{to}\t{outcome}\t{}\t", entry.body.len()).as_bytes())?;
        write_body(out, &entry.body)?;
        out.write_all(b"\n")?;
    }
    out.flush()
}

/// Omits the middle of a body, because the type and the ids may be at either end.
fn shortened(body: &[u8], max: usize) -> Cow<'_, [u8]> {
    if body.len() <= max {
        body.into()
    } else {
        [&body[..max / 2], "…".as_bytes(), &body[body.len() - max / 2..]].concat().into()
    }
}

/// Percent-encodes what could end a `script` element or a line in it.
fn write_encoded(out: &mut dyn Write, mut text: &[u8]) -> io::Result<()> {
    while let Some(at) = memchr::memchr3(b'<', b'%', b'\r', text) {
        out.write_all(&text[..at])?;
        write!(out, "%{:02X}", text[at])?;
        text = &text[at + 1..];
    }
    out.write_all(text)
}

/// The length to which bodies are shortened, so that all fit into a page.
fn max_body_bytes(trace: &Trace) -> usize {
    let total = |max| trace.journeys.log.entries.iter().map(|entry| entry.body.len().min(max)).sum::<usize>();
    let mut max = MAX_PAGE_BYTES;
    while max / 2 >= MIN_BODY_BYTES && total(max) > MAX_PAGE_BYTES {
        max /= 2;
    }
    max
}

/// The part of the caption that says what is inexact or omitted. Bodies have at most `max` bytes.
fn describe_omissions(trace: &Trace, max: usize) -> String {
    let log = &trace.journeys.log;
    let mut caption = String::new();
    if !log.stderr.is_empty() {
        caption += " The order of stdout and stderr is approximate.";
    }
    if log.is_stderr_full()
        && let Some(last) = log.stderr.last()
    {
        caption += &format!(
            " From {:.2} s on, stderr is only in the folder nodes: a run keeps at most {} lines and {} MiB of it.",
            trace.seconds(last.at_us),
            count(MAX_STDERR_LINES),
            MAX_STDERR_BYTES >> 20
        );
    }
    if log.omitted > 0
        && let Some(last) = log.entries.last()
    {
        caption += &format!(
            " The log is missing the last {}, from {:.2} s on: a run keeps at most {} messages and {} MiB.",
            plural(log.omitted, "message"),
            trace.seconds(last.sent_us),
            count(MAX_LOGGED_MESSAGES),
            MAX_LOGGED_BYTES >> 20
        );
    }
    if log.entries.iter().any(|entry| entry.body.len() > max) {
        caption += &format!(
            " This page omits the middle of bodies over {} bytes; the run's .tsv file has them in full.",
            count(max)
        );
    }
    caption
}

/// The section of a page with the diagram. Empty if the run has no log. Without a `subject`, it opens at
/// `highlight`, or else at the slowest value.
pub(crate) fn section(run: &Run<'_>, subject: Option<&Diagnostic>, highlight: Option<&Example>) -> String {
    let Run { settings, trace, .. } = *run;
    let log = &trace.journeys.log;
    if log.entries.is_empty() {
        return String::new();
    }

    let max = max_body_bytes(trace);
    let (mut caption, evidence) = opening(run, subject, highlight);
    caption += &describe_omissions(trace, max);

    // `diagram.js` reads these tuples as arrays.
    let faults: Vec<_> = trace.faults.iter().map(|fault| (fault.at_us, &fault.label)).collect();
    let rows = evidence::rows(run, &evidence);
    let messages = rows.iter().filter_map(|(row, note)| {
        let Row::Message(at) = *row else { return None };
        let max = MAX_ROW_CHARS.saturating_sub(note.chars().count());
        Some((at, *note, Some(readable::in_evidence(trace, &evidence, &log.entries[at], max))))
    });
    // On the page, the lines of stderr are numbered after the messages.
    let logged = evidence::stderr(run, &evidence, &rows).into_iter().map(|line| (log.entries.len() + line, "", None));
    let data =
        json!({"start": trace.main_from_us, "faults": faults, "evidence": messages.chain(logged).collect::<Vec<_>>()});
    let events: Vec<String> = log.events.iter().map(|(entry, at_us)| format!("[{entry},{at_us}]")).collect();

    let mut lines = Vec::new();
    // Writing to a vector cannot fail.
    let _ = write_lines(&mut lines, settings, trace, &|out, body| write_encoded(out, &shortened(body, max)));
    let mut stderr = Vec::new();
    for line in &log.stderr {
        let _ = write_encoded(
            &mut stderr,
            format!("{}\t{}\tn{}\t{}\n", line.position, line.at_us, line.node, line.text).as_bytes(),
        );
    }

    format!(
        include_str!("section.html"),
        style = include_str!("diagram.css"),
        script = include_str!("diagram.js"),
        caption = escape(&caption),
        data = data.to_string().replace('<', "\\u003c"),
        events = events.join(","),
        lines = String::from_utf8_lossy(&lines),
        stderr = String::from_utf8_lossy(&stderr),
    )
}

/// The caption and the messages that the diagram opens at. A failure gets no messages other than its evidence.
fn opening(run: &Run<'_>, subject: Option<&Diagnostic>, highlight: Option<&Example>) -> (String, Evidence) {
    if let Some(subject) = subject.filter(|subject| shows_evidence(subject)) {
        return (String::new(), subject.evidence.clone());
    }
    let route = run
        .judgement
        .slowest
        .first()
        .and_then(|slow| slow_value(run.history, run.trace, slow.value, slow.last_node, 0.0));
    highlight.cloned().or(route).map_or_default(|example| (example.text, example.evidence))
}

/// A warning needs its messages only to support a cause.
fn shows_evidence(subject: &Diagnostic) -> bool {
    !subject.is_warning || subject.cause.is_some()
}

/// The evidence of a failure, under a heading, in lines of at most `width` characters.
pub(crate) fn behind_failure(run: &Run<'_>, subject: Option<&Diagnostic>, width: usize) -> Vec<String> {
    let Some(subject) = subject.filter(|subject| shows_evidence(subject)) else { return Vec::new() };
    let mut lines = terminal(run, &with_first_timeout(run, subject), width, MAX_TERMINAL_LINES);
    if !lines.is_empty() {
        let what = if subject.is_warning { "warning" } else { "failure" };
        lines.splice(0..0, [String::new(), format!("The messages behind the {what}:")]);
    }
    lines
}
