//! When a leader sends its next request, and to whom.

use std::cmp::Reverse;
use std::sync::Arc;

use rumormill_core::Member;
use rumormill_core::storage::Heap;

use super::Leader;

const HEARTBEAT_INTERVAL_US: u64 = 500_000;
const RETRY_INTERVAL_US: u64 = 50_000;
/// While a round is in flight, further writes wait for half of its usual time, and at least this long, to share the
/// next one.
const BATCH_INTERVAL_US: u64 = 2_000;
/// The longest wait of a round for clients that are expected to write again.
const GATHER_US_MAX: u64 = 5_000;
/// The followers that a quorum does not need get one round in this time, which saves them most of their syncs. If a
/// needed one stalls, writes wait this long for another.
const SPARE_INTERVAL_US: u64 = 10_000;

impl<R> Leader<R> {
    /// When the next request is due.
    pub(crate) fn due_at(&self, member: &Member<Heap>) -> u64 {
        let has_writes = self.unsent.front().is_some_and(|waiter| !waiter.awaits_disk(member))
            || self.has_asks()
            || self.is_window_filling(member);
        let awaits_answers = !self.is_blocked && (self.confirmed_id < self.awaited_id || self.awaits_ceiling);

        let interval_us = if self.is_urgent {
            0
        } else if has_writes {
            self.write_interval_us(awaits_answers, member)
        } else if awaits_answers {
            RETRY_INTERVAL_US
        } else {
            HEARTBEAT_INTERVAL_US
        };
        let due_at = self.sent_at + interval_us;

        let has_spared_followers = self.broadcast_at < self.sent_at;
        if has_spared_followers { due_at.min(self.broadcast_at + SPARE_INTERVAL_US) } else { due_at }
    }

    /// The time from the latest request to the round for the writes that wait.
    ///
    /// Rounds can overlap on the network, but a disk syncs one batch at a time. Where disks take most of the time, few
    /// large rounds are therefore faster. The next one then waits for the one in flight, and briefly for the clients that
    /// have just got their replies, which usually write again.
    fn write_interval_us(&self, awaits_answers: bool, member: &Member<Heap>) -> u64 {
        let is_disk_bound = self.traffic.network_us.is_some_and(|us| 2 * us < self.round_trip_us);
        if awaits_answers {
            let usual_us = if is_disk_bound { 2 * self.round_trip_us } else { self.round_trip_us / 2 };
            return usual_us.clamp(BATCH_INTERVAL_US, RETRY_INTERVAL_US);
        }

        // Timers are too coarse for a part of a shorter round. One slow round must not delay the next for long.
        let is_worth_waiting = is_disk_bound && self.round_trip_us >= BATCH_INTERVAL_US;
        let gather_us = (self.round_trip_us / 4).min(GATHER_US_MAX);
        let expects_more = (1..self.busy_batches).contains(&self.unsent.len()) && !self.is_window_filling(member);
        if is_worth_waiting && expects_more { (self.released_at + gather_us).saturating_sub(self.sent_at) } else { 0 }
    }

    /// The followers that get the next request: all, or those with the latest confirmations that make a quorum with
    /// this node.
    pub(super) fn choose_receivers(&mut self, me: &str) -> Vec<Arc<str>> {
        let mut followers: Vec<_> = self.roster.followers.iter().cloned().collect();

        // `WAIT` counts every follower.
        let is_awaited_by_client = self.traffic.awaits_copies;
        let is_overdue = self.sent_at >= self.broadcast_at + SPARE_INTERVAL_US;
        let needs_all = self.is_urgent || is_awaited_by_client || is_overdue;
        if self.writer().is_some() && !needs_all {
            let stored_id = |name: &Arc<str>| self.answers.get(name).map(|answer| answer.stored.id);
            followers.sort_by_key(|name| (**name != *me, Reverse(stored_id(name))));

            let storage_of = |name: &str| Some(self.answers.get(name).map_or(0, |answer| answer.storage));
            let is_quorum = |len: &usize| {
                self.voters.has_quorum(|name| followers[..*len].iter().any(|chosen| **chosen == *name), storage_of)
            };
            // No smaller number can be a quorum.
            let needed = (self.voters.new.len() / 2 + 1..followers.len()).find(is_quorum);
            followers.truncate(needed.unwrap_or(usize::MAX));
        }

        if followers.len() == self.roster.followers.len() {
            self.broadcast_at = self.sent_at;
        }
        followers
    }
}
