//! All deadlines of gossip, in one table. This module does not know what happens when a timer expires.

use super::NEVER;
use crate::output::{self, Wakeup};
use crate::time::Instant;

/// What gossip can wait for. If several timers are due at once, the first one names the wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// Starts gossip on a node that receives nothing. Armed from `init` until gossip has started.
    AutoStart,
    /// Moves this node to a higher incarnation. Armed while such a bump is pending.
    Incarnation,
    /// Lets the engine expire keys with the plain map. The engine arms and stops it.
    Expiry,
    /// Repeats the polls after a diskless restart. Armed while the node is polling, unless it has given up until the
    /// next answer.
    Restart,
    /// Repeats the check of a recovered disk. Armed while the journal waits for the peers.
    Recovery,
    /// Makes the program repeat `may_overwrite` or `may_power_down`. Each call that has to wait for a member arms it.
    Wait,
    /// Repeats the polls of a handover. Each check that finds the handover incomplete arms it.
    Handover,
    /// `rumor`: pushes the pending rumors. Armed by a change.
    Push,
    /// `rumor`: sends the counter. Armed from a change of the counter until the node has converged.
    Tick,
    /// `rumor`: starts a digest exchange or a poll. Armed until the node has converged.
    Exchange,
    /// `rumor`: probes a distant peer. Armed while a peer is distant, until the node has converged.
    Probe,
    /// `relay`: the earliest of the deadlines in its schedules and per-peer records.
    Relay,
}

impl Timer {
    /// All timers, in discriminant order.
    const ALL: [Self; 12] = [
        Self::AutoStart,
        Self::Incarnation,
        Self::Expiry,
        Self::Restart,
        Self::Recovery,
        Self::Wait,
        Self::Handover,
        Self::Push,
        Self::Tick,
        Self::Exchange,
        Self::Probe,
        Self::Relay,
    ];
    /// The timers of strategy `rumor`.
    pub(super) const RUMOR: [Self; 4] = [Self::Push, Self::Tick, Self::Exchange, Self::Probe];

    /// The name under which drivers know the timer.
    const fn public(self) -> output::Timer {
        match self {
            Self::AutoStart
            | Self::Incarnation
            | Self::Expiry
            | Self::Restart
            | Self::Recovery
            | Self::Wait
            | Self::Handover => output::Timer::Incarnation,
            Self::Push => output::Timer::Push,
            Self::Tick => output::Timer::Tick,
            Self::Exchange | Self::Probe => output::Timer::AntiEntropy,
            Self::Relay => output::Timer::Relay,
        }
    }
}

/// The deadline of each [`Timer`], or [`NEVER`] if it is not armed.
#[derive(Clone, Debug)]
pub(super) struct Timers {
    deadlines: [Instant; Timer::ALL.len()],
    /// The minimum of `deadlines`, because every input line checks it.
    earliest: Instant,
}

impl Timers {
    pub(super) const STOPPED: Self = Self { deadlines: [NEVER; Timer::ALL.len()], earliest: NEVER };

    #[inline]
    pub(super) fn get(&self, timer: Timer) -> Instant {
        self.deadlines.get(timer as usize).copied().unwrap_or(NEVER)
    }

    #[inline]
    pub(super) fn is_armed(&self, timer: Timer) -> bool {
        self.get(timer) != NEVER
    }

    pub(super) fn is_expired(&self, timer: Timer, now: Instant) -> bool {
        self.get(timer) <= now
    }

    /// Replaces the deadline of a timer.
    pub(super) fn set(&mut self, timer: Timer, at: Instant) {
        let Some(deadline) = self.deadlines.get_mut(timer as usize) else { return };
        if *deadline != at {
            *deadline = at;
            self.earliest = self.deadlines.iter().copied().fold(NEVER, Instant::min);
        }
    }

    /// Arms a timer, unless it is due earlier.
    #[inline]
    pub(super) fn advance(&mut self, timer: Timer, at: Instant) {
        if at < self.get(timer) {
            self.set(timer, at);
        }
    }

    pub(super) fn stop(&mut self, timer: Timer) {
        self.set(timer, NEVER);
    }

    pub(super) fn stop_all(&mut self, timers: &[Timer]) {
        timers.iter().for_each(|timer| self.stop(*timer));
    }

    /// Stops a timer if it has expired. Returns true if it has.
    pub(super) fn take_expired(&mut self, timer: Timer, now: Instant) -> bool {
        let is_expired = self.is_expired(timer, now);
        if is_expired {
            self.stop(timer);
        }
        is_expired
    }

    /// Whether any timer has expired.
    #[inline]
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.earliest <= now
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Wakeup> {
        let at = self.earliest;
        if at == NEVER {
            return None;
        }

        let timer = Timer::ALL.iter().find(|timer| self.get(**timer) == at)?;
        Some(Wakeup { at, why: timer.public() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Instant = Instant::from_millis;

    #[test]
    fn each_timer_has_its_own_deadline_and_the_earliest_wakes_the_node() {
        let mut timers = Timers::STOPPED;
        for (timer, ms) in Timer::ALL.into_iter().zip(1..) {
            timers.set(timer, MS(ms));
        }

        for (timer, ms) in Timer::ALL.into_iter().zip(1..) {
            assert_eq!(timers.next(), Some(Wakeup { at: MS(ms), why: timer.public() }));
            assert!(!timers.is_due(MS(ms - 1)) && !timers.take_expired(timer, MS(ms - 1)));
            assert!(timers.is_due(MS(ms)) && timers.take_expired(timer, MS(ms)));
        }
        assert_eq!(timers.next(), None);
    }

    #[test]
    fn advancing_never_postpones_a_timer() {
        let mut timers = Timers::STOPPED;
        for ms in [5, 9, 3, 4] {
            timers.advance(Timer::Probe, MS(ms));
        }
        assert_eq!(timers.get(Timer::Probe), MS(3));
    }
}
