//! The uptime clock on which deadlines are kept.
//!
//! While the process runs, the uptime follows the monotonic clock. Only the downtime before a restart is measured with
//! wall clocks, first with this node's own. If the peers' clocks then show a shorter downtime, the uptime is set back,
//! so that a wrong clock lets values expire late rather than early. It is set forward only if this node's clock has
//! gone back, and two peers agree.
//!
//! A value that expires early here is freed, and then counts as deleted on all members. Nodes that restart with fast
//! clocks must therefore not confirm each other's downtime. If any peer has *kept running* since the clocks were saved,
//! only the clocks of such peers count. A peer's start is its incarnation, which the programs take from the wall clock.

use super::peers::{Peer, Renewals};
use super::wall_clocks::{CLOCK_TOLERANCE_US, offset_us, wall_at};
use super::{Context, Engine, NEVER};
use crate::id::{NodeIndex, Value};
use crate::journal::{Clock, Clocks};
use crate::keyspace::map::Stage;
use crate::replicated::Product;
use crate::time::{Instant, Now};

/// If a timer fires more than this late, the process is assumed to have been suspended.
const SUSPENSION_MS: u64 = 500;
/// While values have deadlines or wait to be freed, a timer fires at least this often to detect a suspension.
const WATCHDOG_INTERVAL_MS: u64 = 1_000;
/// Messages that were sent during a suspension can arrive for this long after it.
const BACKLOG_MS: u64 = 5_000;
/// A resumed node waits for the renewals that it has missed for as long as it was suspended, but at most this long.
const RENEWALS_TIMEOUT_MS: u64 = 2_000;
/// It repeats its request at this interval, because its connections may have ended. Once it has caught up with all
/// peers that have answered, it stops waiting instead.
const RENEWALS_RETRY_INTERVAL_MS: u64 = 200;
/// The node waits this long for more peers if the first one contradicts the downtime, or if none that confirms it has
/// kept running.
const SECOND_OPINION_TIMEOUT_MS: u64 = 2_000;

/// A resumed node's wait for the renewals that it has missed.
#[derive(Clone, Copy, Debug)]
struct RenewalWait {
    ask_at: Instant,
    until: Instant,
}

/// The last change that was staged at some uptime.
#[derive(Clone, Copy, Debug, Default)]
struct StagedAt {
    index: u64,
    uptime_us: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uptime {
    /// The uptime was `base_us` at `base_at`.
    base_at: Instant,
    base_us: u64,
    /// The clocks from the log, kept until the downtime has been checked against the peers' wall clocks.
    unverified: Option<Clocks>,
    /// The log has deadlines, and no peer has had the chance to contradict the downtime yet.
    has_doubtful_deadlines: bool,
    /// Present if this node's clock has gone back, and so could not measure the downtime: the hash of the version
    /// vector when the clocks were saved. The uptime may jump ahead only while that is unchanged, or new values would
    /// expire.
    unmeasured: Option<u64>,
    /// The cluster's clock from the log, if both this node and a peer have confirmed it. It stays in the log until a
    /// second peer is heard, because the median of two clocks can be the wrong one.
    confirmed: Option<Clock>,
    /// When the clocks that are known decide, if no other peer is heard.
    disputed_until: Option<Instant>,
    /// The offsets of this node's wall clock and of the cluster's, when one of them has last stepped.
    stepped_offsets: [i64; 2],
    /// The end of the last suspension.
    resumed_at: Option<Instant>,
    renewals: Option<RenewalWait>,
    /// The time of the last input.
    advanced_at: Instant,
    /// All writes that were accepted before this uptime are committed.
    durable_us: u64,
    /// The next value of `durable_us`, once its change is committed.
    staged: StagedAt,
}

impl Uptime {
    fn at(&self, now: Instant) -> u64 {
        self.base_us.saturating_add(now.as_micros().saturating_sub(self.base_at.as_micros()))
    }

    fn instant_of(&self, uptime_us: u64) -> Instant {
        Instant::from_micros(self.base_at.as_micros().saturating_add(uptime_us.saturating_sub(self.base_us)))
    }

    /// The time since a suspension has ended, while messages that were sent during it can still arrive.
    pub(super) fn since_suspension_ms(&self, now: Instant) -> Option<u64> {
        self.resumed_at.map(|at| now.ms_since(at)).filter(|ms| *ms < BACKLOG_MS)
    }

    pub(super) fn durable_us(&self) -> u64 {
        self.durable_us
    }
}

/// Estimates the uptime at wall time `wall_us`. `None` if that time precedes the moment at which `clock` was saved.
fn uptime_by_wall(clock: Clock, wall_us: u64) -> Option<u64> {
    let is_later = clock.anchor_wall_us > 0 && wall_us.saturating_add(CLOCK_TOLERANCE_US) >= clock.anchor_wall_us;
    is_later.then(|| clock.anchor_uptime_us.saturating_add(wall_us.saturating_sub(clock.anchor_wall_us)))
}

impl<S: Product> Context<'_, S> {
    fn set_map_time(&mut self) {
        self.replica.store.map.set_time(self.state.uptime.at(self.now), true);
    }

    /// Starts the clock after a log that has none. Its values were loaded at uptime 0.
    pub(super) fn start_uptime(&mut self) {
        self.state.uptime = Uptime { base_at: self.now, advanced_at: self.now, ..Uptime::default() };
        self.set_map_time();
    }

    /// Continues the clock of a recovered log.
    pub(super) fn resume_uptime(&mut self, clocks: Clocks, wall_us: Option<u64>) {
        let wall_us = wall_us.filter(|wall_us| self.replica.causality.clock.is_possible(*wall_us));
        let by_wall = wall_us.and_then(|wall_us| uptime_by_wall(clocks.own, wall_us));

        // An uptime below the log's would revive values that had expired before the restart.
        let base_us = by_wall.unwrap_or(0).max(clocks.own.uptime_us);

        let unverified = self.gossip.has_peers().then_some(clocks);
        let is_unmeasured = by_wall.is_none() && clocks.cluster.anchor_uptime_us == clocks.cluster.uptime_us;
        let unmeasured = is_unmeasured.then(|| self.replica.sum().vector);
        self.state.uptime =
            Uptime { base_at: self.now, base_us, unverified, unmeasured, advanced_at: self.now, ..Uptime::default() };
        self.set_map_time();

        self.replica.store.map.rewind(&self.replica.causality, |_| {});
        self.state.uptime.has_doubtful_deadlines = unverified.is_some() && self.has_deadlines();
    }

    fn has_deadlines(&self) -> bool {
        let map = &self.replica.store.map;
        map.hidden() + map.queued(Stage::Expiring) > 0
    }

    /// Saves the clocks, which every batch records. The next downtime then starts after a step of a clock or the start
    /// of a peer, even if this node is idle.
    pub(super) fn save_clocks(&mut self) {
        if self.has_deadlines()
            && let Some(journal) = &mut self.journal
        {
            journal.expedite(self.now);
        }
    }

    #[inline]
    fn save_clocks_after_step(&mut self, wall_us: u64) {
        let median_us = self.state.wall_clocks.median_us(Some(wall_us), self.now).unwrap_or(wall_us);
        let offsets = [wall_us, median_us].map(|clock_us| offset_us(clock_us, self.now));

        let known = &mut self.state.uptime.stepped_offsets;
        let has_stepped = known.iter().zip(offsets).any(|(known, offset)| known.abs_diff(offset) > CLOCK_TOLERANCE_US);
        if has_stepped {
            *known = offsets;
            self.save_clocks();
        }
    }

    /// Checks the downtime against the peers' wall clocks. If it was overestimated, sets the uptime back, which can
    /// make expired values visible again. Returns false while it is disputed, because no deadline can be set meanwhile.
    pub(super) fn verify_downtime(&mut self) -> bool {
        let needs_second_opinion = self.state.needs_second_opinion();
        let uptime = &mut self.state.uptime;
        let offsets = self.state.wall_clocks.offsets();
        let Some((Clocks { cluster, .. }, latest)) = uptime.unverified.zip(offsets.last()) else {
            uptime.has_doubtful_deadlines = false;
            return true;
        };

        // The peer with the latest clock shows the longest downtime, and the one with the earliest clock the shortest.
        let running_us = self.now.as_micros().saturating_sub(uptime.base_at.as_micros());
        let without_downtime_us = cluster.anchor_uptime_us.saturating_add(running_us);
        let estimate =
            |offset: &i64| Some(uptime_by_wall(cluster, wall_at(*offset, self.now))?.max(without_downtime_us));

        // A peer that has kept running expires the values itself, so it is safe to count too little beside it.
        let peers = self.state.peers.all();
        let has_kept_running =
            |peer: &&Peer| peer.has_started_by(cluster.anchor_wall_us.saturating_add(CLOCK_TOLERANCE_US));
        let latest_running = peers.iter().filter(has_kept_running).filter_map(|peer| peer.wall_offset_us).max();
        let longest_us = match &latest_running {
            Some(offset) => estimate(offset).or(Some(without_downtime_us)),
            None => estimate(latest),
        };

        let now_us = uptime.at(self.now);
        let is_confirmed = longest_us.is_some_and(|longest_us| now_us <= longest_us.saturating_add(CLOCK_TOLERANCE_US));
        let may_jump = uptime.unmeasured == Some(self.replica.sum().vector) && self.replica.staged() == 0;
        let later_us = offsets.first().and_then(estimate).filter(|shortest_us| may_jump && *shortest_us > now_us);

        let is_disputed = !is_confirmed || later_us.is_some();
        let shortens_deadlines =
            uptime.has_doubtful_deadlines && now_us > without_downtime_us.saturating_add(CLOCK_TOLERANCE_US);
        let may_miss_running_peer = latest_running.is_none() && offsets.len() < peers.len();
        if (is_disputed && needs_second_opinion) || (shortens_deadlines && may_miss_running_peer) {
            let until = *uptime.disputed_until.get_or_insert(self.now.plus_ms(SECOND_OPINION_TIMEOUT_MS));
            if self.now < until {
                return false;
            }
        }

        let clocks_agree = longest_us.is_some_and(|longest_us| longest_us.abs_diff(now_us) <= CLOCK_TOLERANCE_US);
        uptime.confirmed = clocks_agree.then_some(cluster);
        uptime.unverified = None;
        uptime.disputed_until = None;
        uptime.has_doubtful_deadlines = false;

        // A jump ahead expires values, which cannot be undone once they are freed, so one peer's clock is not enough.
        if offsets.len() > 1
            && let Some(later_us) = later_us
        {
            self.set_uptime(later_us);
        } else if !is_confirmed && let Some(longest_us) = longest_us {
            self.rewind_uptime(longest_us);
        }
        self.save_clocks();
        true
    }

    fn set_uptime(&mut self, uptime_us: u64) {
        self.state.uptime.base_at = self.now;
        self.state.uptime.base_us = uptime_us;
        self.set_map_time();
    }

    /// Sets the uptime back, and discards what was concluded from later uptimes. A check-in's result would otherwise
    /// confirm entries that are hidden only afterwards, and `durable_us` would cover renewals that are still staged.
    fn rewind_uptime(&mut self, uptime_us: u64) {
        self.set_uptime(uptime_us);
        self.state.uptime.durable_us = 0;
        self.state.uptime.staged = StagedAt::default();
        self.restart_check_in();
        self.state.check_in.confirmed = None;

        self.replica.store.map.rewind(&self.replica.causality, |dot| {
            if let Some(events) = &mut self.events {
                events.push_applied(dot);
            }
        });
        self.gossip.handle_state_change(self.now);
    }

    /// Asks for the renewals that this node has missed during a suspension, and waits for them if a deadline is due.
    fn fetch_renewals(&mut self, suspended_ms: u64) {
        let Some((_, deadline_us)) = self.replica.store.map.first_queued(Stage::Expiring) else { return };
        self.gossip.ask_all();

        let uptime = &mut self.state.uptime;
        let until = self.now.plus_ms(suspended_ms.min(RENEWALS_TIMEOUT_MS));
        if self.gossip.has_peers() && uptime.instant_of(deadline_us) < until {
            uptime.renewals.get_or_insert(RenewalWait { ask_at: self.now.plus_ms(RENEWALS_RETRY_INTERVAL_MS), until });
            for peer in self.state.peers.all_mut() {
                peer.renewals = Renewals::Unknown;
            }
        }
    }

    /// Returns true while expiry is postponed, so that no event reports a renewed key as deleted.
    pub(super) fn wait_for_renewals(&mut self) -> bool {
        let Some(wait) = &mut self.state.uptime.renewals else { return false };
        let is_retry_due = wait.ask_at <= self.now;
        let is_any = |renewals| self.state.peers.all().iter().any(|peer| peer.renewals == renewals);
        let is_caught_up = || is_any(Renewals::Received) && !is_any(Renewals::Missing);
        if wait.until <= self.now || (is_retry_due && is_caught_up()) {
            self.state.uptime.renewals = None;
            return false;
        }

        if is_retry_due {
            wait.ask_at = self.now.plus_ms(RENEWALS_RETRY_INTERVAL_MS);
            self.gossip.ask_all();
        }
        true
    }

    /// Ends the wait for renewals once this node has caught up with every peer, because the first to answer may be
    /// behind too. `vector` is the hash of the sender's version vector.
    pub(super) fn check_renewals(&mut self, from: NodeIndex, vector: u64) {
        let Some(wait) = &mut self.state.uptime.renewals else { return };
        if let Some(peer) = self.state.peers.get_mut(from).filter(|peer| peer.renewals != Renewals::Received) {
            let has_caught_up = self.gossip.covers_peer(from, vector, &self.replica.causality.rows);
            peer.renewals = if has_caught_up { Renewals::Received } else { Renewals::Missing };
        }

        if self.state.peers.all().iter().all(|peer| peer.renewals == Renewals::Received) {
            wait.until = self.now;
            self.state.wake_at = self.now;
        }
    }

    /// When the expiry timer has to run.
    pub(super) fn next_expiry(&self) -> Instant {
        if let Some(wait) = self.state.uptime.renewals {
            return wait.ask_at.min(wait.until);
        }

        let map = &self.replica.store.map;
        let deadline =
            map.first_queued(Stage::Expiring).map(|(_, deadline_us)| self.state.uptime.instant_of(deadline_us));
        let is_watched =
            self.gossip.has_peers() && (deadline.is_some() || map.hidden() > 0 || map.keyspace_holes().is_some());
        let watchdog = if is_watched { self.now.plus_ms(WATCHDOG_INTERVAL_MS) } else { NEVER };
        deadline.unwrap_or(NEVER).min(watchdog)
    }
}

impl<S: Product> Engine<S> {
    /// Brings the clocks to the time of an input, and detects a suspension.
    #[inline(never)]
    pub(crate) fn advance_keyspace_clock(&mut self, now: Now) {
        let max_ahead_us = self.config.max_clock_ahead_ms.saturating_mul(1_000);
        let Some(mut cx) = self.context(now.at) else { return };

        let late_ms = now.at.ms_since(cx.state.wake_at);
        if late_ms > SUSPENSION_MS {
            // Reset the expected wake-up time, so that the next call does not detect the same suspension again.
            cx.state.wake_at = now.at;
            cx.state.uptime.resumed_at = Some(now.at);
            cx.fetch_renewals(late_ms);
        }

        cx.set_map_time();
        if let Some(wall_us) = now.wall_us {
            cx.correct_wall_clock(wall_us, max_ahead_us);
            cx.save_clocks_after_step(wall_us);
        }
        let uptime = &mut cx.state.uptime;
        let before = core::mem::replace(&mut uptime.advanced_at, now.at);
        cx.replica.causality.clock.advance_future(now.at.as_micros().saturating_sub(before.as_micros()));

        // Under constant writes, some change is always staged. `durable_us` therefore trails: it advances to the uptime
        // of a sample once the changes staged by then are committed.
        if uptime.staged.index <= cx.replica.commit_index() {
            let now_us = cx.replica.store.map.keyspace_now_us();
            uptime.durable_us = if cx.replica.staged() == 0 { now_us } else { uptime.staged.uptime_us };
            uptime.staged = StagedAt { index: cx.replica.staged_index(), uptime_us: now_us };
        }
    }

    /// [`Engine::begin_input`] for one of several inputs that mostly have the same time.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(in crate::keyspace) fn continue_input(&mut self, now: Now) {
        if self.uses_keyspace() && self.keyspace.as_deref().is_some_and(|state| state.uptime.advanced_at == now.at) {
            self.replica.store.map.clear_keyspace_text_cache();
        } else {
            self.begin_input(now);
        }
    }

    /// Whether entries have to wait for the check of the downtime. A peer would keep remaining times that are too
    /// short, and the values that it frees would then count as deleted everywhere.
    #[inline]
    pub(in crate::keyspace) fn has_doubtful_deadlines(&self) -> bool {
        self.keyspace.as_deref().is_some_and(|state| state.uptime.has_doubtful_deadlines)
    }

    /// See [`ServiceApi::awaits_renewals`](crate::ServiceApi::awaits_renewals).
    pub(in crate::keyspace) fn awaits_renewals(&self) -> bool {
        self.keyspace.as_deref().is_some_and(|state| state.uptime.renewals.is_some() && !state.is_finished)
    }

    /// The clock records for the next batch; `None` with the plain map.
    pub(crate) fn keyspace_clock_records(&self, now: Now) -> Option<Clocks> {
        if !self.uses_keyspace() {
            return None;
        }
        let state = self.keyspace.as_deref()?;
        let uptime_us = state.uptime.at(now.at);

        // An unverified downtime keeps the old anchors, so that it can still be corrected after another restart.
        if let Some(Clocks { own, cluster }) = state.uptime.unverified {
            return Some(Clocks { own: Clock { uptime_us, ..own }, cluster: Clock { uptime_us, ..cluster } });
        }

        let median_us = state.wall_clocks.median_us(now.wall_us, now.at);
        let anchored_at = |wall_us: Option<u64>| Clock {
            uptime_us,
            anchor_uptime_us: uptime_us,
            anchor_wall_us: wall_us.unwrap_or(0),
        };
        let cluster = match state.uptime.confirmed {
            Some(confirmed) if state.needs_second_opinion() => Clock { uptime_us, ..confirmed },
            _ => anchored_at(median_us),
        };
        Some(Clocks { own: anchored_at(now.wall_us.or(median_us)), cluster })
    }

    /// The uptime in microseconds. With the plain map it is the monotonic clock.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(in crate::keyspace) fn uptime_us(&self, now: Instant) -> u64 {
        self.keyspace.as_deref().map_or(now.as_micros(), |state| state.uptime.at(now))
    }

    /// See [`Member::remaining_ms`](crate::Member::remaining_ms).
    pub(in crate::keyspace) fn remaining_ms(&self, key: Value<'_>, now: Instant) -> Option<u64> {
        let map = &self.replica.store.map;
        let deadline_us = map.deadline(map.find(key).filter(|at| map.is_shown(*at))?)?;
        Some(deadline_us.saturating_sub(self.keyspace.as_deref()?.uptime.at(now)).div_ceil(1_000))
    }
}
