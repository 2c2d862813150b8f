//! Keeps a primary that was suspended from executing before it has checked its followers (rule *Suspension*).

use std::time::Duration;

use rumormill_core::Instant;

use crate::rule::Rule;
use crate::time::InstantExt as _;

/// A longer gap between two steps of the election means that the process was suspended, and may have been replaced.
const GAP_MAX: Duration = Duration::from_secs(2);
/// How long a claimant then waits to learn which of its links have closed.
pub(super) const RESUME_DELAY: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub(super) enum Watchdog {
    Awake {
        until: Instant,
    },
    /// The election takes no step, because the ballots are out of date.
    Resuming {
        until: Instant,
    },
}

impl Watchdog {
    pub(super) fn starting_at(now: Instant) -> Self {
        Self::Awake { until: now.after(GAP_MAX) }
    }

    pub(super) fn is_valid(self, now: Instant) -> bool {
        matches!(self, Self::Awake { until } if now <= until) || !Rule::Suspension.is_on()
    }

    /// The end of the wait after a suspension, if that is still ahead.
    pub(super) fn resumes_at(self, now: Instant) -> Option<Instant> {
        match self {
            Self::Resuming { until } if now < until => Some(until),
            Self::Resuming { .. } | Self::Awake { .. } => None,
        }
    }

    /// The state of a claimant after its next step of the election.
    pub(super) fn renewed(self, now: Instant) -> Self {
        let has_waited = matches!(self, Self::Resuming { until } if now.since(until) < GAP_MAX);
        if self.is_valid(now) || has_waited {
            return Self::starting_at(now);
        }

        tracing::warn!("this process was suspended or overloaded; checking whether it is still the Redis primary");
        Self::Resuming { until: now.after(RESUME_DELAY) }
    }
}
