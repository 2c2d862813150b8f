//! Recent samples of commands and traffic for the status page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::counts::{Count, Counts};

/// The time between two samples.
pub(super) const STEP: Duration = Duration::from_secs(5);
/// Ten minutes of samples.
pub(super) const SAMPLES: usize = 120;

/// The activity during one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sample {
    /// Redis commands.
    pub(super) commands: u64,
    /// The traffic between nodes.
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// The samples, oldest first.
pub(super) type History = Arc<VecDeque<Sample>>;

fn total(counts: &Counts) -> Sample {
    let sum = |counted: &[Count]| counted.iter().map(|count| counts.get(*count)).sum();
    Sample {
        commands: counts.redis_commands(),
        messages: sum(&[Count::SentDatagram, Count::SentStream, Count::ReceivedDatagram, Count::ReceivedStream]),
        bytes: sum(&[Count::SentBytes, Count::ReceivedBytes]),
    }
}

/// Records samples until the last receiver is dropped.
pub(super) async fn record(counts: Arc<Counts>, history: watch::Sender<History>) {
    let mut steps = interval(STEP);
    // Do not catch up on ticks missed while the process was suspended.
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    steps.tick().await;

    let mut before = total(&counts);
    while !history.is_closed() {
        steps.tick().await;
        let now = total(&counts);
        let sample = Sample {
            commands: now.commands - before.commands,
            messages: now.messages - before.messages,
            bytes: now.bytes - before.bytes,
        };

        history.send_modify(|history| {
            let history = Arc::make_mut(history);
            let surplus = (history.len() + 1).saturating_sub(SAMPLES);
            drop(history.drain(..surplus));
            history.push_back(sample);
        });
        before = now;
    }
}
