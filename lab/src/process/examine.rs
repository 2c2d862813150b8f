//! Diagnoses a running node that does not reply.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::cause::Cause;
use crate::trace::patterns::ServiceLoad;

/// The time between two samples of a process.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// A runnable process that is not busy after this many samples is starved.
const MAX_SAMPLES: usize = 30;
/// A process that uses this many seconds of CPU time while it is watched is busy.
const BUSY_SECONDS: f64 = 0.15;
/// A blocked handler is unlikely to wait for more replies than this.
const MAX_AWAITED_REPLIES: usize = 32;
/// Clock ticks per second in `/proc`.
const TICKS: f64 = 100.0;

/// How a process uses the CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cpu {
    #[default]
    Idle,
    Busy,
    /// The process is runnable, but gets almost no CPU time.
    Starved,
}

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
    pub(super) cpu: Cpu,
    /// The input that it has not read.
    pub(super) unread: Vec<u8>,
    /// The time since it last read, if it ever did.
    pub(super) idle: Option<Duration>,
    /// Whether it read input well after the unanswered request was sent.
    pub(super) is_reading: bool,
    /// Whether it printed a line during the run.
    pub(super) has_printed: bool,
    /// Whether it replied between the end of the run and the closing of its stdin.
    pub(super) has_replied_late: bool,
    /// The error on its stderr.
    pub(super) cause: Option<Cause>,
    pub(super) late: Late,
    /// Its requests to a service until the run ended. Without replies, such a node is idle afterwards.
    pub(super) service: Option<ServiceLoad>,
}

impl Silent {
    /// States what was observed, and the cause if that follows from it. A cause repeats what it rests on, because
    /// some findings show it without the observation.
    pub(super) fn describe(&self) -> (String, Option<String>) {
        if let Some(cause) = self.cause.as_ref().filter(|cause| cause.is_error) {
            return (format!("one of its threads failed: {}", cause.describe()), None);
        }
        if let Some(load) = &self.service
            && (self.unread.is_empty() || load.error.is_some())
        {
            return (
                format!("it keeps sending requests to {}, but no reply to its client", load.service),
                load.cause(),
            );
        }

        let (observed, cause) = if self.cpu == Cpu::Starved {
            ("it is runnable, but gets almost no CPU time", None)
        } else if self.has_replied_late {
            ("it was still sending replies after the run", None)
        } else if !self.unread.is_empty() {
            match self.idle {
                None => ("it has not read any input", None),
                Some(_) if self.is_reading => ("it is still reading, but its input piles up", None),
                Some(idle) => return self.describe_blocked(idle),
            }
        } else if self.late.open {
            let cause = "it prints no newline after a message; use print(…), or append \"\\n\".";
            ("its output ends in the middle of a line", Some(cause))
        } else if self.late.replies > 0 && self.has_printed {
            ("its last replies arrived only after its stdin was closed", None)
        } else if self.late.replies > 0 {
            let cause = "its replies stay in a buffer until it exits; flush stdout after each line.";
            ("it printed nothing until its stdin was closed", Some(cause))
        } else if self.cpu == Cpu::Busy {
            ("it reads its input and keeps a CPU busy", None)
        } else {
            let cause = "the node has read the request and is idle, so its handler is missing, waits, or has failed.";
            ("it reads its input, is idle, and sends no reply", Some(cause))
        };
        (observed.to_owned(), cause.map(str::to_owned))
    }

    fn describe_blocked(&self, idle: Duration) -> (String, Option<String>) {
        let lines = || self.unread.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let repliers = lines().filter_map(|line| {
            let message: serde_json::Value = serde_json::from_slice(line).ok()?;
            message["body"]["in_reply_to"].as_i64()?;
            message["src"].as_str().map(str::to_owned)
        });
        let repliers: Vec<String> = repliers.collect();

        let waits = if self.cpu == Cpu::Busy { "busy-waits" } else { "waits" };
        let cause = match repliers.first() {
            Some(_) if repliers.len() > MAX_AWAITED_REPLIES => {
                format!(
                    "{} replies are unread, so it sends requests faster than it handles their replies",
                    repliers.len()
                )
            }
            Some(from) => format!(
                "a handler {waits} for the reply of {from}, which is unread on stdin, because only the loop that \
                 called the handler can read it; continue in a callback, or run handlers in threads"
            ),
            None if self.cpu == Cpu::Busy => {
                "it computes and reads no input, so a handler is very slow or in an endless loop".to_owned()
            }
            None => {
                "it is idle and reads no input, so its main loop is in a long sleep, or a wait for a lock or a message"
                    .to_owned()
            }
        };

        let state = if self.cpu == Cpu::Busy { "keeps a CPU busy" } else { "is idle" };
        let seconds = idle.as_secs_f64();
        let unread = lines().count();
        let replies = repliers.len();
        let observed = format!(
            "it {state} and has read nothing for {seconds:.1} s (unread messages: {unread}, of which replies: \
             {replies})"
        );
        (observed, Some(cause + "."))
    }
}

/// A process's CPU state at one moment.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The CPU time used, in hundredths of a second.
    used: f64,
    /// Whether it is running or runnable.
    is_running: bool,
}

/// Samples a process. `None` if the system does not report it.
fn sample(pid: u32) -> Option<Sample> {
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

/// Samples processes until each is idle or busy, which takes longer on an overloaded machine.
pub(super) fn watch(pids: &[u32]) -> Vec<Cpu> {
    let first: Vec<_> = pids.iter().map(|pid| sample(*pid)).collect();
    let mut states = vec![Cpu::Starved; pids.len()];
    for _ in 0..MAX_SAMPLES {
        std::thread::sleep(SAMPLE_INTERVAL);
        for (at, state) in states.iter_mut().enumerate().filter(|(_, state)| **state == Cpu::Starved) {
            *state = first[at].zip(sample(pids[at])).map_or(Cpu::Idle, |(first, last)| classify(first, last));
        }
        if !states.contains(&Cpu::Starved) {
            break;
        }
    }
    states
}

fn classify(first: Sample, last: Sample) -> Cpu {
    if last.used - first.used >= BUSY_SECONDS * TICKS {
        Cpu::Busy
    } else if last.is_running {
        Cpu::Starved
    } else {
        Cpu::Idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_symptom_has_its_own_diagnosis() {
        let silent = Silent::default;
        let reply = "{\"src\":\"seq-kv\",\"body\":{\"in_reply_to\":1}}\n";
        let blocked =
            |unread: &str, cpu| Silent { unread: unread.into(), cpu, idle: Some(Duration::from_secs(6)), ..silent() };
        let cause = Cause::find("thread 'w' panicked at src/a.rs:1:1:\noops\n");
        let late = |replies, open| Late { replies, open };
        let rows = [
            (blocked(reply, Cpu::Idle), "replies: 1). Likely cause: a handler waits for the reply of seq-kv"),
            (blocked(reply, Cpu::Busy), "busy-waits for the reply of seq-kv"),
            (blocked(&reply.repeat(99), Cpu::Idle), "faster than it handles"),
            (blocked("\n", Cpu::Idle), "a lock"),
            (blocked("\n", Cpu::Busy), "in an endless loop"),
            (blocked("\n", Cpu::Starved), "almost no CPU time"),
            (Silent { is_reading: true, ..blocked(reply, Cpu::Busy) }, "piles up"),
            (Silent { idle: None, ..blocked("\n", Cpu::Busy) }, "not read any input"),
            (Silent { has_replied_late: true, ..silent() }, "after the run"),
            (Silent { late: late(1, false), has_printed: true, ..silent() }, "after its stdin was closed"),
            (Silent { cause, ..silent() }, "one of its threads failed: panic: oops (src/a.rs:1)"),
            (Silent { late: late(1, false), ..silent() }, "flush"),
            (Silent { late: late(0, true), ..silent() }, "no newline"),
            (silent(), "sends no reply"),
        ];
        for (silent, expected) in rows {
            let (observed, cause) = silent.describe();
            let text = format!("{observed}. Likely cause: {}", cause.unwrap_or_default());
            assert!(text.contains(expected), "{expected}: {text}");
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
    fn a_runnable_process_is_busy_only_if_it_gets_cpu_time() {
        let first = Sample { used: 50.0, is_running: true };
        let after = |used, is_running| classify(first, Sample { used, is_running });
        assert_eq!([after(81.0, false), after(51.0, true), after(51.0, false)], [Cpu::Busy, Cpu::Starved, Cpu::Idle]);
    }
}
