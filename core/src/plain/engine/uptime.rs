//! Logs the uptime on which the plain map's deadlines are stored, and measures the downtime after a restart. A log gets
//! this clock with its first key that has a TTL. The records are those of the keyspace.
//!
//! An expiry is a deletion on all members, so one wall clock must not shorten a TTL. The downtime counts only up to the
//! start of the longest-running peer, whose own deadlines cover the rest. That time is the peer's incarnation, which
//! the programs take from the wall clock. A peer that counts its starts thus confirms no downtime.

use crate::engine::Engine;
use crate::journal::{Clock, Clocks};
use crate::plain::deadlines::{Deadlines, NEVER};
use crate::replicated::Product;
use crate::time::{Instant, Now};

/// While keys have deadlines, the uptime is logged each time that it has grown by this fraction of the process's age.
/// A crash loses the rest, so a node that keeps crashing still counts most of its time.
const LOG_FRACTION: u64 = 16;
const LOG_INTERVAL_MIN_MS: u64 = 1_000;
const LOG_INTERVAL_MAX_MS: u64 = 60_000;
/// For this long after a start, the downtime needs the confirmation of all peers, and then of those that were heard.
const ALL_PEERS_WAIT_MS: u64 = 2_000;

/// The readings of wall clocks, in microseconds, between which this node was down.
#[derive(Clone, Copy)]
struct Downtime {
    from_us: u64,
    until_us: u64,
}

#[derive(Clone, Copy)]
pub(super) struct ClockLog {
    /// When to log the uptime next.
    pub(super) due: Instant,
    /// Present until the peers have confirmed or shortened it.
    downtime: Option<Downtime>,
}

impl ClockLog {
    pub(super) const NEW: Self = Self { due: NEVER, downtime: None };
}

impl<S: Product> Engine<S> {
    /// Continues the uptime of a recovered log, whose last clock record is `clock`. Does nothing with the keyspace.
    pub(crate) fn resume_plain_clock(&mut self, clock: Clock, now: Now) {
        let Some(expiry) = self.plain.expiry.as_deref_mut() else { return };
        expiry.deadlines.resume(clock.uptime_us, now.at);

        let until_us = now.wall_us.filter(|_| clock.anchor_wall_us > 0);
        let downtime = until_us.map(|until_us| Downtime { from_us: clock.anchor_wall_us, until_us });
        if let Some(log) = expiry.clock_log.as_deref_mut() {
            *log = ClockLog { due: now.at.plus_ms(LOG_INTERVAL_MIN_MS), downtime };
        }
    }

    /// The clock record for the next batch, if the log of the plain map has a clock. O(members).
    pub(crate) fn plain_clock_records(&self, now: Now) -> Option<Clocks> {
        let uptime_us = self.plain.expiry.as_deref()?.deadlines.uptime()?.at(now.at);

        // With a slow clock as its beginning, a downtime would seem to end at the start of a peer that has kept running.
        // So the beginning is no earlier than any such start, and is unknown if none is known.
        let latest_start_us = self.peers().filter_map(|peer| self.gossip.incarnation_of(peer)).max();
        let earliest_us = if self.gossip.has_peers() { latest_start_us } else { Some(0) };
        let anchor_wall_us = now.wall_us.zip(earliest_us).map_or(0, |(wall_us, earliest_us)| wall_us.max(earliest_us));

        let clock = Clock { uptime_us, anchor_uptime_us: uptime_us, anchor_wall_us };
        Some(Clocks { own: clock, cluster: clock })
    }

    /// Called while keys have deadlines. Makes a batch due if the logged uptime is missing or old.
    pub(super) fn log_uptime(&mut self, deadlines: &mut Deadlines<S>, log: &mut ClockLog, now: Instant) {
        let Some(journal) = self.journal.as_deref_mut() else { return };
        let age_ms = match deadlines.uptime() {
            Some(_) if now < log.due => return,
            Some(uptime) => {
                journal.expedite(now);
                now.ms_since(uptime.started_at)
            }
            None => {
                deadlines.set_uptime(0, now);
                // Only the beginning of a checkpoint states the record version.
                journal.restart();
                0
            }
        };
        log.due = now.plus_ms((age_ms / LOG_FRACTION).clamp(LOG_INTERVAL_MIN_MS, LOG_INTERVAL_MAX_MS));
    }

    /// Brings the recovered deadlines forward by the downtime that the peers confirm. Returns true while it waits for
    /// them. O(members), and O(keys) once.
    pub(super) fn credit_downtime(&mut self, deadlines: &mut Deadlines<S>, log: &mut ClockLog, now: Instant) -> bool {
        let Some((Downtime { from_us, until_us }, uptime)) = log.downtime.zip(deadlines.uptime()) else { return false };

        let start_us = |peer| self.gossip.last_heard(peer).1.and(self.gossip.incarnation_of(peer));
        let earliest_start_us = self.peers().filter_map(start_us).min();
        let has_heard_all = self.peers().all(|peer| start_us(peer).is_some());
        let is_overdue = now.ms_since(uptime.started_at) >= ALL_PEERS_WAIT_MS;
        if !(has_heard_all || (is_overdue && earliest_start_us.is_some())) {
            return true;
        }
        log.downtime = None;

        let confirmed_us = until_us.min(earliest_start_us.unwrap_or(u64::MAX)).saturating_sub(from_us);
        let mut has_changed = false;
        for deadline in deadlines.recovered().filter(|_| confirmed_us > 0) {
            *deadline = Instant::from_micros(deadline.as_micros().saturating_sub(confirmed_us));
            has_changed = true;
        }

        if has_changed && let Some(journal) = self.journal.as_deref_mut() {
            journal.restart();
        }
        false
    }
}
