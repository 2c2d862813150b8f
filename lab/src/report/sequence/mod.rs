//! Shows the logged messages of a run: as a file, as the data of the sequence diagram, and in the terminal.
//! `diagram.js` draws the diagram. Its subject is the focus of the spacetime diagram.

mod evidence;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::io::{self, Write};

use serde_json::json;

use super::Run;
use super::spacetime::window;
use super::text::{count, cut, escape, plural, printable};
use crate::settings::Settings;
use crate::trace::log::{Logged, MAX_LOGGED_BYTES, MAX_LOGGED_MESSAGES, Party};
use crate::trace::{End, Trace};

/// The longest bodies are shortened until all fit into this many bytes of the page.
const MAX_PAGE_BYTES: usize = 48 << 20;
/// A shortened body keeps at least this much, which usually includes its type and ids.
const MIN_BODY_BYTES: usize = 128;
const MAX_TERMINAL_MESSAGES: usize = 10;

/// Why each entry was not delivered, if it was not.
fn drops(trace: &Trace) -> Vec<Option<&'static str>> {
    let log = &trace.journeys.log;
    let mut events = vec![0; log.entries.len()];
    log.events.iter().for_each(|(entry, _)| events[*entry] += 1);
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
        let (from, to) = (entry.from.name(settings), entry.to.name(settings));
        let (at_us, outcome) = (entry.sent_us as i64 - trace.main_from_us as i64, drop.unwrap_or("delivered"));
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

/// The section of a page with the diagram. Empty if the run has no log.
pub(crate) fn section(run: &Run<'_>) -> String {
    let Run { settings, trace, .. } = *run;
    let log = &trace.journeys.log;
    if log.entries.is_empty() {
        return String::new();
    }
    let mut max = MAX_PAGE_BYTES;
    while max / 2 >= MIN_BODY_BYTES
        && log.entries.iter().map(|entry| entry.body.len().min(max)).sum::<usize>() > MAX_PAGE_BYTES
    {
        max /= 2;
    }
    let focus = window::best(run);
    let mut caption = focus.why.clone();
    if let Some(last) = log.entries.last().filter(|_| log.omitted > 0) {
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
    let faults: Vec<_> = trace.faults.iter().map(|fault| (fault.at_us, &fault.label)).collect();
    let data = json!({"start": trace.main_from_us, "faults": faults, "evidence": evidence::select(run, &focus)});
    let events: Vec<String> = log.events.iter().map(|(entry, at_us)| format!("[{entry},{at_us}]")).collect();
    let mut lines = Vec::new();
    // Writing to a vector cannot fail.
    let _ = write_lines(&mut lines, settings, trace, &|out, body| write_encoded(out, &shortened(body, max)));
    format!(
        include_str!("section.html"),
        style = include_str!("diagram.css"),
        script = include_str!("diagram.js"),
        caption = escape(&caption),
        data = data.to_string().replace('<', "\\u003c"),
        events = events.join(","),
        lines = String::from_utf8_lossy(&lines),
    )
}

/// The messages behind a failure, under a heading, in lines of at most `width` characters.
pub(crate) fn terminal(run: &Run<'_>, width: usize) -> Vec<String> {
    let entries = &run.trace.journeys.log.entries;
    if entries.is_empty() {
        return Vec::new();
    }
    let focus = window::best(run);
    let heading = if window::first_finding(run).is_some() { "The messages behind the failure:" } else { &focus.why };
    let (mut chosen, drops) = (evidence::select(run, &focus), drops(run.trace));
    chosen.truncate(MAX_TERMINAL_MESSAGES);
    chosen.sort_unstable();
    let line = |at: usize| {
        let Logged { sent_us, from, to, body, .. } = &entries[at];
        let link = format!("{} → {}", from.name(run.settings), to.name(run.settings));
        let drop = drops[at].map(|why| format!("✗ {why}  ")).unwrap_or_default();
        let head = format!("{:>8.3} s {link:<12} {drop}", run.trace.seconds(*sent_us));
        let body = shortened(body, width.saturating_sub(head.chars().count() + 1));
        cut(&printable(&(head + &String::from_utf8_lossy(&body))), width)
    };
    [String::new(), cut(heading, width)].into_iter().chain(chosen.into_iter().map(line)).collect()
}
