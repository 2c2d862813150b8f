//! Plays a sample conversation with one process.

use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::stdin::Stdin;
use super::{DATA_DIR, LOG_SEARCH_BYTES, Program, StdoutEvent, TICK, read_lines, signal_group, wait_briefly};
use crate::samples::{Case, differences, is_same_reply};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node gets this long to correct a wrong reply, and to answer its input before its stdin is closed.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
const MAX_OTHER_LINES: usize = 1_000;
const MAX_OTHER_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct Played {
    /// How many of the expected lines appeared.
    pub matched: usize,
    /// The first of the other lines, and their total number.
    pub others: Vec<String>,
    pub other_count: usize,
    /// Why no further line was awaited, if one is missing.
    pub ended: String,
    pub stderr: String,
}

/// Runs a fresh process until the case is decided or `is_interrupted`, and kills it.
pub(crate) fn play(case: &Case, program: &Program, is_interrupted: impl Fn() -> bool) -> io::Result<Played> {
    let ((mut stdin, input), (mut errors, stderr)) = (Stdin::open()?, io::pipe()?);
    let mut child = Command::new(&program.path)
        .args(&program.args)
        .env_remove(DATA_DIR)
        .process_group(0)
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()?;
    let ((to_lab, lines), (to_log, log), stdout) = (mpsc::sync_channel(1), mpsc::channel(), child.stdout.take());
    thread::spawn(move || stdout.map(|stdout| read_lines(stdout, 0, 0, &to_lab)));
    thread::spawn(move || {
        let mut tail = Vec::new();
        while (&mut errors).take(LOG_SEARCH_BYTES).read_to_end(&mut tail).is_ok_and(|read| read > 0) {
            tail.drain(..tail.len().saturating_sub(LOG_SEARCH_BYTES as usize));
        }
        to_log.send(tail)
    });
    stdin.send((case.input.join("\n") + "\n").into_bytes());

    let (started, timeout) = (Instant::now(), case.timeout.unwrap_or(DEFAULT_TIMEOUT));
    let mut played = Played { ended: format!("within {} ms", timeout.as_millis()), ..Played::default() };
    let (mut limit, mut unterminated) = (timeout, "");
    while let Some(expected) = case.expected.get(played.matched)
        && let Some(left) = limit.checked_sub(started.elapsed())
        && !is_interrupted()
    {
        // Some nodes print only at the end of their input, and others exit there without waiting for their threads.
        if stdin.idle().is_some_and(|idle| idle >= GRACE_PERIOD.min(timeout / 2)) {
            stdin.finish();
        }
        match lines.recv_timeout(left.min(TICK)).map(|line| line.event) {
            Ok(StdoutEvent::Line(text)) => {
                let line = serde_json::from_slice(&text).unwrap_or_default();
                if differences("", Some(expected), Some(&line)).is_empty() {
                    (played.matched, limit) = (played.matched + 1, timeout);
                    continue;
                }
                if is_same_reply(expected, &line) {
                    limit = limit.min(started.elapsed() + GRACE_PERIOD);
                    // The report needs this line more than the last of the others.
                    played.others.truncate(MAX_OTHER_LINES - 1);
                }
                played.other_count += 1;
                played.others.push(String::from_utf8_lossy(&text[..text.len().min(MAX_OTHER_BYTES)]).into_owned());
                played.others.truncate(MAX_OTHER_LINES);
            }
            Ok(StdoutEvent::Unterminated) => unterminated = "; its last line has no newline",
            Ok(StdoutEvent::End) => {
                let how =
                    wait_briefly(&mut child).map_or("closed its stdout".to_owned(), |how| format!("exited ({how})"));
                played.ended = format!("before the node {how}{unterminated}");
                break;
            }
            Err(_) => {}
        }
    }
    signal_group(&child, Signal::KILL);
    child.wait()?;
    played.stderr = String::from_utf8_lossy(&log.recv_timeout(DEFAULT_TIMEOUT).unwrap_or_default()).into_owned();
    Ok(played)
}
