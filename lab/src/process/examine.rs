//! Diagnoses a running node that does not reply.

use std::fs;
use std::io::{PipeReader, Read as _};
use std::process::Command;
use std::time::Duration;

use rustix::io::{ioctl_fionbio, ioctl_fionread};

use super::cause::Cause;

/// The time between the two samples of a process.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// A process that used more than this fraction of a CPU is busy.
const BUSY: f64 = 0.5;
/// Clock ticks per second in `/proc`.
const TICKS: f64 = 100.0;
/// The maximum number of bytes of unread input that are inspected.
const WAITING_MAX: u64 = 1 << 20;

/// Output that a node printed only after its stdin was closed.
#[derive(Debug, Default)]
pub(super) struct Late {
    /// The number of complete replies.
    pub(super) replies: usize,
    /// Whether the last line had no newline.
    pub(super) open: bool,
}

/// The symptoms of a node that does not answer.
#[derive(Debug, Default)]
pub(super) struct Silent {
    /// Whether it is using the CPU continuously.
    pub(super) is_busy: bool,
    pub(super) has_unread_input: bool,
    /// The sender of a reply in the unread input, if there is one.
    pub(super) reply_of: Option<String>,
    /// The error on its stderr.
    pub(super) cause: Option<Cause>,
    pub(super) late: Late,
}

impl Silent {
    /// Inspects and consumes the unread messages on a process's stdin.
    pub(super) fn drain_stdin(&mut self, stdin: &PipeReader) {
        let mut waiting = Vec::new();
        // The process shares the non-blocking mode, so the stdin of one that is reading must stay unchanged.
        if ioctl_fionread(stdin).is_ok_and(|bytes| bytes > 0) && ioctl_fionbio(stdin, true).is_ok() {
            // The read ends with `WouldBlock` once the pipe is empty.
            let _ = stdin.take(WAITING_MAX).read_to_end(&mut waiting);
        }
        self.has_unread_input = !waiting.is_empty();
        self.reply_of = waiting.split(|byte| *byte == b'\n').find_map(|line| {
            let message: serde_json::Value = serde_json::from_slice(line).ok()?;
            message["body"].get("in_reply_to")?;
            message["src"].as_str().filter(|src| !src.starts_with('c')).map(str::to_owned)
        });
    }

    /// Explains why the node does not answer.
    pub(super) fn describe(&self) -> String {
        if let Some(cause) = self.cause.as_ref().filter(|cause| cause.is_error) {
            return format!("one of its threads failed: {}", cause.describe());
        }
        let is_busy = self.is_busy;
        match (&self.reply_of, self.has_unread_input) {
            (Some(from), _) if is_busy => format!(
                "a handler busy-waits for the reply of {from}, which only the loop that called the handler can \
                 read: continue in a callback, or run handlers in threads"
            ),
            (Some(from), _) => format!(
                "a handler waits for the reply of {from}. The reply has arrived, but only the loop that called the \
                 handler can read it: continue in a callback, or run handlers in threads"
            ),
            (None, true) if is_busy => "a handler is in an endless loop, so no input is read".to_owned(),
            (None, true) => {
                "a handler never returned, so no input is read: does it wait for a lock that it already holds, or \
                 for a message that never arrived?"
                    .to_owned()
            }
            (None, false) if self.late.open => {
                "it prints no newline, and a message is only complete with one: use print(…), or append \"\\n\""
                    .to_owned()
            }
            (None, false) if self.late.replies > 0 => {
                "its replies arrived only when it exited: flush stdout after each line".to_owned()
            }
            (None, false) if is_busy => "it reads its input and then loops endlessly".to_owned(),
            (None, false) => {
                "it reads its input but prints nothing: is there a handler for this type, does a thread wait for a \
                 lock, or did a task fail silently (Java's submit swallows the exception)?"
                    .to_owned()
            }
        }
    }
}

/// A process's CPU state at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The CPU time used, in hundredths of a second.
    used: f64,
    /// Whether it is running or runnable.
    is_running: bool,
}

/// Samples a process. `None` if the system does not report it.
pub(super) fn sample(pid: u32) -> Option<Sample> {
    if !cfg!(target_os = "linux") {
        let ps = Command::new("ps").args(["-o", "state=", "-o", "time=", "-p", &pid.to_string()]).output().ok()?;
        return parse_ps(&String::from_utf8_lossy(&ps.stdout));
    }
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The program name is in parentheses and may contain spaces. After it, the state is the first field, and the times
    // are the 12th and 13th.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
    Some(Sample { used: ticks(11)? + ticks(12)?, is_running: fields.first() == Some(&"R") })
}

/// Parses a state and a CPU time, such as `R+ 1:02.50`.
fn parse_ps(line: &str) -> Option<Sample> {
    let (state, time) = line.trim().split_once(' ')?;
    let seconds = time.trim().split(':').try_fold(0.0, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))?;
    Some(Sample { used: seconds * TICKS, is_running: state.starts_with('R') })
}

/// Whether a process was busy between two samples.
pub(super) fn is_busy(before: Option<Sample>, after: Option<Sample>) -> bool {
    before.zip(after).is_some_and(|(before, after)| {
        let share = (after.used - before.used) / TICKS / SAMPLE_INTERVAL.as_secs_f64();
        share > BUSY || before.is_running && after.is_running
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_symptom_has_its_own_diagnosis() {
        let silent = Silent::default;
        let reply_of = || Some("seq-kv".to_owned());
        let cause = Cause::find("thread 'w' panicked at src/a.rs:1:1:\noops\n");
        let late = |replies, open| Late { replies, open };
        let rows = [
            (Silent { has_unread_input: true, reply_of: reply_of(), ..silent() }, "waits for the reply of seq-kv"),
            (
                Silent { has_unread_input: true, reply_of: reply_of(), is_busy: true, ..silent() },
                "busy-waits for the reply of seq-kv",
            ),
            (Silent { has_unread_input: true, ..silent() }, "a lock"),
            (Silent { has_unread_input: true, is_busy: true, ..silent() }, "is in an endless loop"),
            (Silent { cause, ..silent() }, "one of its threads failed: panic: oops (src/a.rs:1)"),
            (Silent { late: late(1, false), ..silent() }, "flush"),
            (Silent { late: late(0, true), ..silent() }, "no newline"),
            (silent(), "prints nothing"),
        ];
        for (silent, expected) in rows {
            assert!(silent.describe().contains(expected), "{expected}: {}", silent.describe());
        }
    }

    #[test]
    fn the_output_of_ps_is_parsed() {
        let parse = |line| parse_ps(line).map(|sample| (sample.used, sample.is_running));
        assert_eq!(
            ["R+     1:02.50\n", "S      0:00.00\n", ""].map(parse),
            [Some((6_250.0, true)), Some((0.0, false)), None]
        );
    }

    #[test]
    fn cpu_time_and_unread_input_are_observed() {
        use std::io::Write as _;
        let (unread, mut stdin) = std::io::pipe().unwrap();
        let mut child = Command::new("sleep").arg("9").stdin(unread.try_clone().unwrap()).spawn().unwrap();
        let message = b"{\"src\":\"lin-kv\",\"dest\":\"n0\",\"body\":{\"type\":\"read_ok\",\"in_reply_to\":1}}\n";
        stdin.write_all(message).unwrap();
        let mut silent = Silent::default();
        silent.drain_stdin(&unread);
        // The process may still be starting.
        let idle = (0..1_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            sample(child.id()).filter(|sample| !sample.is_running)
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((silent.has_unread_input, silent.reply_of.as_deref()), (true, Some("lin-kv")));
        assert!(idle.is_some() && !is_busy(idle, idle), "{idle:?}");
        assert!(is_busy(idle, idle.map(|sample| Sample { used: sample.used + 31.0, ..sample })));
        let running = idle.map(|sample| Sample { is_running: true, ..sample });
        assert!(is_busy(running, running) && !is_busy(running, idle));
    }
}
