//! Plays a sample conversation with one process.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::{self, PipeReader, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::cause::Cause;
use super::stdin::Stdin;
use super::{DATA_DIR, LOG_SEARCH_BYTES, Program, StdoutEvent, TICK, read_lines, signal_group, wait_briefly};
use crate::bench::is_message;
use crate::samples::{Case, Exchange, differences, is_same_reply};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node gets this long to correct a wrong reply, to answer its input before its stdin is closed, and to crash on an
/// input that needs no reply.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
const NOT_SUPPORTED: i64 = 10;
const MAX_OTHER_LINES: usize = 1_000;
const MAX_OTHER_BYTES: usize = 64 << 10;

/// A line of the node that is not the next expected one.
#[derive(Debug)]
pub(crate) struct OtherLine {
    pub text: String,
    /// Whether the line answers a request for which the case lists no reply.
    pub is_unlisted_reply: bool,
    pub is_message: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Played {
    /// How many of the expected lines appeared.
    pub matched: usize,
    /// The first of the other lines.
    pub others: Vec<OtherLine>,
    pub other_count: usize,
    /// How many of all other lines are not messages.
    pub non_messages: usize,
    /// Why no further line was awaited, if one is missing.
    pub ended: String,
    /// The requests of clients that got no reply, by their position among the requests.
    pub unanswered: BTreeMap<usize, Value>,
    /// The keys of `unanswered` for each exchange, in order.
    open: HashMap<Exchange, VecDeque<usize>>,
    /// For each exchange, the position of the last expected line that belongs to it.
    last_listed: HashMap<Exchange, usize>,
    /// A crash, or an unexpected error "not supported".
    pub failure: Option<String>,
    pub has_exited: bool,
    pub stderr: String,
}

impl Played {
    fn new(case: &Case, timeout: Duration) -> Self {
        let mut played = Self { ended: format!("within {} ms", timeout.as_millis()), ..Self::default() };
        for (at, request) in case.requests().into_iter().enumerate() {
            played.open.entry(Exchange::of_request(&request)).or_default().push_back(at);
            played.unanswered.insert(at, request);
        }

        let listed = case.expected.iter().enumerate();
        played.last_listed = listed.filter_map(|(at, line)| Some((Exchange::of_reply(line)?, at))).collect();
        played
    }

    /// Removes and returns the first unanswered request of an exchange.
    fn take_request(&mut self, exchange: &Exchange) -> Option<Value> {
        let at = self.open.get_mut(exchange)?.pop_front()?;
        self.unanswered.remove(&at)
    }

    /// Records a line of the node. Returns whether it is a wrong version of the next expected line.
    fn record_line(&mut self, case: &Case, text: &[u8]) -> bool {
        let line: Value = serde_json::from_slice(text).unwrap_or_default();
        let exchange = Exchange::of_reply(&line);
        let request = exchange.as_ref().and_then(|exchange| self.take_request(exchange));

        let expected = &case.expected[self.matched..];
        if expected.first().is_some_and(|expected| differences("", Some(expected), Some(&line)).is_empty()) {
            self.matched += 1;
            return false;
        }

        let last_listed = exchange.and_then(|exchange| self.last_listed.get(&exchange));
        let is_listed = last_listed.is_some_and(|at| *at >= self.matched);
        if !is_listed && line["body"]["type"] == "error" && line["body"]["code"] == NOT_SUPPORTED {
            let kind = request.as_ref().map_or("a message".to_owned(), |request| request["body"]["type"].to_string());
            self.failure.get_or_insert(format!("the node answered {kind} with error 10, not supported"));
        }

        let is_wrong_version = expected.first().is_some_and(|expected| is_same_reply(expected, &line));
        if is_wrong_version {
            // The report needs this line more than the last of the others.
            self.others.truncate(MAX_OTHER_LINES - 1);
        }
        let is_message = is_message(text);
        self.non_messages += usize::from(!is_message);
        let text = String::from_utf8_lossy(&text[..text.len().min(MAX_OTHER_BYTES)]).into_owned();
        self.others.push(OtherLine { text, is_unlisted_reply: request.is_some() && !is_listed, is_message });
        self.others.truncate(MAX_OTHER_LINES);
        self.other_count += 1;
        is_wrong_version
    }
}

/// When the node's stdin is closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Close {
    /// Only if an expected line does not arrive otherwise.
    IfNeeded,
    /// Directly after the input, as in a pipe.
    Immediately,
}

/// Runs a fresh process until the case is decided or `is_interrupted`, and kills it.
pub(crate) fn play(
    case: &Case,
    program: &Program,
    close: Close,
    is_interrupted: impl Fn() -> bool,
) -> io::Result<Played> {
    let (mut stdin, input) = Stdin::open()?;
    let (errors, stderr) = io::pipe()?;
    let mut child = Command::new(&program.path)
        .args(&program.args)
        .env_remove(DATA_DIR)
        .process_group(0)
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()?;

    let (to_lab, lines) = mpsc::sync_channel(1);
    if let Some(stdout) = child.stdout.take() {
        thread::spawn(move || read_lines(stdout, 0, 0, &to_lab));
    }
    let (to_log, log) = mpsc::channel();
    thread::spawn(move || to_log.send(read_tail(errors)));
    stdin.send((case.input.join("\n") + "\n").into_bytes());

    let started = Instant::now();
    let timeout = case.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut played = Played::new(case, timeout);
    let last_input = case.input.last().and_then(|line| line.parse().ok());
    let ends_with_request = last_input.as_ref() == played.unanswered.values().next_back();
    let linger = if ends_with_request { TICK } else { GRACE_PERIOD };

    let mut limit = timeout;
    let mut unterminated = "";
    let mut is_closed = false;
    while let Some(left) = limit.checked_sub(started.elapsed())
        && !is_interrupted()
    {
        let is_matched = played.matched == case.expected.len();
        // Some nodes print only at the end of their input, and others exit there without waiting for their threads.
        if close == Close::Immediately
            || !is_matched && stdin.idle().is_some_and(|idle| idle >= GRACE_PERIOD.min(timeout / 2))
        {
            stdin.finish();
            is_closed = true;
        }

        match lines.recv_timeout(left.min(TICK)).map(|line| line.event) {
            Ok(StdoutEvent::Line(text)) => {
                let before = played.matched;
                let is_wrong = played.record_line(case, &text);
                if played.matched > before {
                    limit = timeout;
                }

                let wait = if played.matched != case.expected.len() {
                    if is_wrong { GRACE_PERIOD } else { timeout }
                } else if played.unanswered.is_empty() {
                    linger
                } else {
                    DEFAULT_TIMEOUT
                };
                limit = limit.min(started.elapsed() + wait);
            }
            Ok(StdoutEvent::Unterminated) => unterminated = "; its last line has no newline",
            Ok(StdoutEvent::End) => {
                let status = wait_briefly(&mut child);
                let how = status.map_or("closed its stdout".to_owned(), |how| format!("exited ({how})"));
                played.ended = format!("before the node {how}{unterminated}");
                played.has_exited = true;

                // A node may fail at the end of its input, which Maelstrom never lets it see, if its work is done.
                let has_failed = status.is_none_or(|status| !status.success());
                let has_work = !played.unanswered.is_empty();
                let is_crash = if is_closed { has_failed && has_work } else { has_failed || has_work };
                if is_matched && is_crash {
                    played.failure = Some(format!("the node {how}{unterminated}"));
                }
                break;
            }
            Err(_) => {}
        }
    }

    signal_group(&child, Signal::KILL);
    child.wait()?;

    played.stderr = String::from_utf8_lossy_owned(log.recv_timeout(DEFAULT_TIMEOUT).unwrap_or_default());
    if !played.unanswered.is_empty()
        && !played.has_exited
        && let Some(cause) = Cause::find(&played.stderr).filter(|cause| cause.is_error)
    {
        played.failure.get_or_insert(format!("a handler crashed: {}", cause.describe()));
    }
    Ok(played)
}

/// Reads a pipe to its end, and returns the last [`LOG_SEARCH_BYTES`] bytes.
fn read_tail(mut pipe: PipeReader) -> Vec<u8> {
    let mut tail = Vec::new();
    while let Ok(1..) = (&mut pipe).take(LOG_SEARCH_BYTES).read_to_end(&mut tail) {
        tail.drain(..tail.len().saturating_sub(LOG_SEARCH_BYTES as usize));
    }
    tail
}
