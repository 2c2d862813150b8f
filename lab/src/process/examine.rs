//! Diagnoses a running node that does not reply. The diagnosis uses `/proc` on Linux and is less detailed elsewhere.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use rustix::fs::OFlags;

use super::cause::Cause;

/// How long a process is watched.
pub(super) const WATCHED: Duration = Duration::from_millis(300);
/// A process that used more than this share of a processor is busy.
const BUSY: f64 = 0.5;
/// The system counts the time of processors in hundredths of a second.
const TICKS: f64 = 100.0;
/// The most bytes of waiting messages that are read.
const WAITING_MAX: u64 = 1 << 20;

/// What a node printed after its stdin had been closed, and not before.
#[derive(Debug, Default)]
pub(super) struct Late {
    /// Whole lines that answer something.
    pub(super) replies: usize,
    /// The last line, without a line end.
    pub(super) open: bool,
}

/// A node that does not answer.
#[derive(Debug, Default)]
pub(super) struct Silent {
    /// Whether it computes all the time.
    pub(super) is_busy: bool,
    /// Whether messages wait on its stdin.
    pub(super) is_deaf: bool,
    /// Who sent the reply that waits among them, if there is one.
    pub(super) reply_of: Option<String>,
    /// The error on its stderr.
    pub(super) cause: Option<Cause>,
    pub(super) late: Late,
}

impl Silent {
    /// Looks at the messages that wait on the stdin of a process. They are gone afterwards.
    pub(super) fn look_at_stdin(&mut self, pid: u32) {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let stdin = File::options().read(true).custom_flags(flags).open(format!("/proc/{pid}/fd/0"));
        let mut waiting = Vec::new();
        // The end of what waits is an error: the read would block.
        let _ = stdin.map(|stdin| stdin.take(WAITING_MAX).read_to_end(&mut waiting));
        self.is_deaf = !waiting.is_empty();
        self.reply_of = waiting.split(|byte| *byte == b'\n').find_map(|line| {
            let message: serde_json::Value = serde_json::from_slice(line).ok()?;
            message["body"].get("in_reply_to")?;
            message["src"].as_str().filter(|src| !src.starts_with('c')).map(str::to_owned)
        });
    }

    /// Why it does not answer.
    pub(super) fn words(&self) -> String {
        if let Some(cause) = self.cause.as_ref().filter(|cause| cause.is_error) {
            return format!("one of its threads failed: {}", cause.words());
        }
        let is_busy = self.is_busy;
        match (&self.reply_of, self.is_deaf) {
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

/// What a process does at a moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    /// The time of processors that it has used, in hundredths of a second.
    used: f64,
    /// Whether it computes, or would if a processor were free.
    is_running: bool,
}

/// Looks at a process. `None` if the system does not show it.
pub(super) fn look(pid: u32) -> Option<Look> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the program is in brackets and may have blanks. Behind it, the state comes first, and times are the 12th and
    // 13th field.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
    Some(Look { used: ticks(11)? + ticks(12)?, is_running: fields.first() == Some(&"R") })
}

/// Whether a process was busy between two looks.
pub(super) fn is_busy(before: Option<Look>, after: Option<Look>) -> bool {
    before.zip(after).is_some_and(|(before, after)| {
        let share = (after.used - before.used) / TICKS / WATCHED.as_secs_f64();
        share > BUSY || before.is_running && after.is_running
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_that_waits_a_lock_a_busy_loop_and_a_dead_thread_are_told_apart() {
        let silent = Silent::default;
        let reply_of = || Some("seq-kv".to_owned());
        let cause = Cause::find("thread 'w' panicked at src/a.rs:1:1:\noops\n");
        let late = |replies, open| Late { replies, open };
        let rows = [
            (Silent { is_deaf: true, reply_of: reply_of(), ..silent() }, "waits for the reply of seq-kv"),
            (
                Silent { is_deaf: true, reply_of: reply_of(), is_busy: true, ..silent() },
                "busy-waits for the reply of seq-kv",
            ),
            (Silent { is_deaf: true, ..silent() }, "a lock"),
            (Silent { is_deaf: true, is_busy: true, ..silent() }, "is in an endless loop"),
            (Silent { cause, ..silent() }, "one of its threads failed: panic: oops (src/a.rs:1)"),
            (Silent { late: late(1, false), ..silent() }, "flush"),
            (Silent { late: late(0, true), ..silent() }, "no newline"),
            (silent(), "prints nothing"),
        ];
        for (silent, words) in rows {
            assert!(silent.words().contains(words), "{words}: {}", silent.words());
        }
    }

    #[test]
    fn a_process_shows_its_time_and_what_waits_on_its_stdin() {
        use std::io::Write as _;
        let mut child =
            std::process::Command::new("sleep").arg("9").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let message = b"{\"src\":\"lin-kv\",\"dest\":\"n0\",\"body\":{\"type\":\"read_ok\",\"in_reply_to\":1}}\n";
        child.stdin.as_mut().unwrap().write_all(message).unwrap();
        let mut silent = Silent::default();
        silent.look_at_stdin(child.id());
        // At first it is still starting.
        let idle = (0..1_000).find_map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            look(child.id()).filter(|look| !look.is_running)
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((silent.is_deaf, silent.reply_of.as_deref()), (true, Some("lin-kv")));
        assert!(idle.is_some() && !is_busy(idle, idle), "{idle:?}");
        assert!(is_busy(idle, idle.map(|look| Look { used: look.used + 31.0, ..look })));
        let running = idle.map(|look| Look { is_running: true, ..look });
        assert!(is_busy(running, running) && !is_busy(running, idle));
    }
}
