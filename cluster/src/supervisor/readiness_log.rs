//! Logs why the node is not ready. An operator may be unable to reach `/ready`, and a library node has none.

use std::mem::discriminant;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::handle::Handle;
use crate::status::NotReady;

/// Users filter logs by this target.
const TARGET: &str = "rumormill_cluster::readiness_log";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A start usually takes less than this. It is also the pause between two lines that only differ in their details.
const WARNING_DELAY: Duration = Duration::from_secs(10);
const REMINDER_INTERVAL: Duration = Duration::from_mins(5);

/// Logs each change of readiness. Never returns.
pub(super) async fn run(handle: &Handle) -> ! {
    let mut log = ReadinessLog::default();
    loop {
        sleep(POLL_INTERVAL).await;
        match log.observe(handle.readiness().await, Instant::now()) {
            Some(Line::Ready) => tracing::info!(target: TARGET, "the node is ready"),
            Some(Line::Notice(why)) => tracing::info!(target: TARGET, "not ready: {}", handle.status().reword(why)),
            Some(Line::Warning(why)) => tracing::warn!(target: TARGET, "not ready: {}", handle.status().reword(why)),
            None => {}
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Line {
    Ready,
    Notice(NotReady),
    Warning(NotReady),
}

/// The last line about the current period of not being ready.
struct Logged {
    why: NotReady,
    at: Instant,
    /// The start of the period.
    since: Instant,
}

impl Logged {
    fn is_next_line_due(&self, why: &NotReady, now: Instant) -> bool {
        if discriminant(&self.why) != discriminant(why) {
            return true;
        }
        // A line from the start of the period was only a notice, so it is soon repeated.
        let is_reminder = self.why == *why && self.at - self.since >= WARNING_DELAY;
        let pause = if is_reminder { REMINDER_INTERVAL } else { WARNING_DELAY };
        now - self.at >= pause
    }
}

#[derive(Default)]
struct ReadinessLog {
    last: Option<Logged>,
}

impl ReadinessLog {
    fn observe(&mut self, readiness: Result<(), NotReady>, now: Instant) -> Option<Line> {
        let Err(why) = readiness else {
            let was_not_ready = self.last.take().is_some();
            return was_not_ready.then_some(Line::Ready);
        };
        let is_due = self.last.as_ref().is_none_or(|last| last.is_next_line_due(&why, now));
        if !is_due {
            return None;
        }

        let since = self.last.as_ref().map_or(now, |last| last.since);
        self.last = Some(Logged { why: why.clone(), at: now, since });
        let is_intended = matches!(why, NotReady::Stopping | NotReady::Application);
        Some(if is_intended || now - since < WARNING_DELAY { Line::Notice(why) } else { Line::Warning(why) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines with their times, for the readiness at each second.
    fn lines(seconds: u64, readiness: impl Fn(u64) -> Result<(), NotReady>) -> Vec<(u64, Line)> {
        let mut log = ReadinessLog::default();
        let start = Instant::now();

        let mut lines = Vec::new();
        for at in 0..seconds {
            if let Some(line) = log.observe(readiness(at), start + Duration::from_secs(at)) {
                lines.push((at, line));
            }
        }
        lines
    }

    #[test]
    fn each_reason_is_logged_and_a_lasting_one_becomes_a_warning() {
        let logged = lines(500, |at| match at {
            2..4 => Err(NotReady::Behind),
            4..400 => Err(NotReady::DiskFull),
            _ => Ok(()),
        });

        // A reason becomes a warning after 10 s, which is repeated every 5 minutes.
        let expected = [
            (2, Line::Notice(NotReady::Behind)),
            (4, Line::Notice(NotReady::DiskFull)),
            (14, Line::Warning(NotReady::DiskFull)),
            (314, Line::Warning(NotReady::DiskFull)),
            (400, Line::Ready),
        ];
        assert_eq!(logged, expected);
    }

    #[test]
    fn changing_details_are_logged_every_ten_seconds() {
        let logged = lines(35, |at| Err(NotReady::Joining(at.to_string().into())));
        assert_eq!(logged.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [0, 10, 20, 30]);
    }
}
