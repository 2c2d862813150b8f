//! Finds the events of a diagnostic in the log, and the lines of stderr that belong to them.

use std::collections::HashSet;

use super::super::Run;
use crate::diagnostic::{Diagnostic, Event, Evidence};
use crate::settings::{Micros, SECOND};
use crate::trace::levels::is_error;
use crate::trace::log::{Log, Logged, Party};

/// A line of stderr that is further from a message than this does not belong to it.
const NEARBY_US: Micros = SECOND / 10;
const MAX_LINES_PER_EVENT: usize = 3;
/// The words with which libraries log each message that a node receives or sends.
const ECHO_WORDS: [&str; 16] = [
    "received", "receive", "recv", "got", "in", "from", "sent", "send", "sending", "out", "to", "message", "msg",
    "info", "debug", "trace",
];

/// An index into the log's entries, the trace's faults or the log's stderr.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Row {
    Message(usize),
    Fault(usize),
    Stderr(usize),
}

/// The evidence for a terminal. If no cause is known, it includes the first request that timed out, because a node that
/// ignores only one type of request is not reported as silent.
pub(crate) fn with_first_timeout(run: &Run<'_>, subject: &Diagnostic) -> Evidence {
    let mut evidence = subject.evidence.clone();
    if subject.cause.is_some() {
        return evidence;
    }

    let mut timeouts = run.history.ops.iter().filter(|op| op.timed_out(run.settings.timeout_us));
    let Some(first) = timeouts.next() else { return evidence };
    let note = match timeouts.count() {
        0 => "no reply in time".to_owned(),
        more => format!("no reply in time; first of {}", more + 1),
    };

    let request = Event::Request(first.index);
    evidence.events.retain(|(event, _)| *event != request);
    evidence.supported_by(Evidence::default().noted(request, note))
}

/// The messages and faults of the evidence with their notes, the most important first.
pub(super) fn rows<'a>(run: &Run<'_>, evidence: &'a Evidence) -> Vec<(Row, &'a str)> {
    let find = |is_wanted: &dyn Fn(&Logged) -> bool| {
        run.trace.journeys.log.entries.iter().position(is_wanted).map(Row::Message)
    };
    let row = |event: Event| match event {
        Event::Request(op) => find(&|entry| entry.op == Some(op) && entry.to.server().is_some()),
        Event::Reply(op) => find(&|entry| entry.op == Some(op) && entry.from.server().is_some()),
        Event::Message(message) => find(&|entry| entry.message == Some(message)),
        Event::Logged(entry) => Some(Row::Message(entry)),
        Event::Fault(fault) => Some(Row::Fault(fault)),
        Event::Violation(_) => None,
    };

    // A row keeps the note of its first event.
    let mut seen = HashSet::new();
    let mut rows = Vec::new();
    for (event, note) in &evidence.events {
        let Some(row) = row(*event) else { continue };
        let is_new = seen.insert(row);
        if is_new {
            rows.push((row, note.as_str()));
        }
    }
    rows
}

/// What nodes logged before a violation, before they sent one of these messages, and after they received one. The
/// closest line of each event comes first, except that errors before a violation precede other lines.
pub(super) fn stderr(run: &Run<'_>, evidence: &Evidence, rows: &[(Row, &str)]) -> Vec<usize> {
    let log = &run.trace.journeys.log;
    if log.stderr.is_empty() {
        return Vec::new();
    }

    let mut before: Vec<Vec<usize>> = Vec::new();
    let mut after: Vec<Vec<usize>> = Vec::new();
    if let Some(complaint) = evidence.violation().map(|at| &run.trace.complaints[at]) {
        let lines = near(log, Party::Server(complaint.node), complaint.at_us);
        let earlier = lines.filter(|at| log.stderr[*at].at_us <= complaint.at_us).rev();
        let mut lines: Vec<usize> = run.trace.error_before_exit(complaint).into_iter().chain(earlier).collect();
        lines.sort_by_key(|at| !is_error(&log.stderr[*at].text));
        lines.dedup();
        before.push(lines);
    }
    for (row, _) in rows {
        let Row::Message(entry) = *row else { continue };
        let Logged { from, to, .. } = log.entries[entry];
        let mut events = (0..log.events.len()).filter(|at| log.events[*at].0 == entry);
        if let Some(sent) = events.next() {
            let mut lines: Vec<usize> =
                turn(log, from, sent).filter(|at| log.stderr[*at].position <= sent).rev().collect();
            // A node often logs several messages before the lab has read the first.
            lines.sort_by_key(|at| !log.stderr[*at].text.contains(&to.name(run.settings)));
            before.push(lines);
        }
        if let Some(arrived) = events.next() {
            after.push(turn(log, to, arrived).collect());
        }
    }

    let mut selected = Vec::new();
    for rank in 0..MAX_LINES_PER_EVENT {
        for line in before.iter().chain(&after).filter_map(|lines| lines.get(rank)) {
            if !selected.contains(line) {
                selected.push(*line);
            }
        }
    }
    selected
}

fn near(log: &Log, node: Party, at_us: Micros) -> impl DoubleEndedIterator<Item = usize> {
    let from = log.stderr.partition_point(|line| line.at_us < at_us.saturating_sub(NEARBY_US));
    let until = log.stderr.partition_point(|line| line.at_us < at_us + NEARBY_US);
    (from..until).filter(move |at| Party::Server(log.stderr[*at].node) == node && !is_echo(&log.stderr[*at].text))
}

/// Whether a line only repeats a message, as in `2030/01/01 10:00:00 Received {c1 n0 {"type":"read"}}`.
pub(super) fn is_echo(line: &str) -> bool {
    let Some((before, message)) = line.split_once('{') else { return false };
    // Times, node names and source locations have digits. Rust's loggers also name the module, as in `[… INFO node]`
    // or `maelstrom::runtime:`.
    let is_origin = |word: &str| {
        let ends_header = word.ends_with(']') && !word.contains('[') && !is_problem(word);
        word.contains(|c: char| c.is_ascii_digit()) || word.contains("::") || ends_header
    };
    let words = before.split_whitespace().filter(|word| !is_origin(word));
    let mut words = words.map(|word| word.trim_matches(|c: char| !c.is_alphabetic())).filter(|word| !word.is_empty());

    // A line that was cut may have lost its type.
    let has_type = message.contains("\"type\"") || message.contains("'type'");
    let is_message = message.ends_with('…') || (message.ends_with('}') && has_type);
    is_message && words.all(|word| ECHO_WORDS.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

/// Whether a word is the log level of a line that reports a problem.
fn is_problem(word: &str) -> bool {
    ["warn", "error"].iter().any(|level| word.to_ascii_lowercase().starts_with(level))
}

/// The lines that a node logged between its last input up to an event and its next one.
fn turn(log: &Log, node: Party, event: usize) -> impl DoubleEndedIterator<Item = usize> {
    let mut sent = 0;
    let mut from = 0;
    let mut until = log.events.len();
    for (at, (entry, _)) in log.events.iter().enumerate() {
        // An entry's first event is its sending, and the others are arrivals.
        if *entry == sent {
            sent += 1;
        } else if log.entries[*entry].to == node && at <= event {
            from = at + 1;
        } else if log.entries[*entry].to == node {
            until = at;
            break;
        }
    }
    near(log, node, log.events[event].1).filter(move |at| (from..=until).contains(&log.stderr[*at].position))
}
