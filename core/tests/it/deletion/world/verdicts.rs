//! Lets the cluster recover, and judges what it shows under load and in the end.

use rumormill_sim::State;

use super::{BUSY_INTERVAL_MS, World};
use crate::deletion::history::{Circumstances, Finding, Item};
use crate::support::CALM;

/// After the last crash, writes and bad links go on this long, so that the nodes also purge under them.
const BUSY_MIN_MS: u64 = 4_000;
/// Twice the longest pause of any retry.
const SPREAD_TIMEOUT_MS: u64 = 60_000;
const SILENCE_TIMEOUT_MS: u64 = 200_000;

impl World {
    fn circumstances(&self, item: &Item) -> Circumstances {
        let is_marked =
            |origin| self.running().any(|seat| self.row_of(seat, origin).is_some_and(|row| row.contains(origin.seq)));
        Circumstances {
            level: self.plan.level,
            forgotten_newcomer: self.forgotten_newcomer,
            is_marked: item.origin_of_newest_kept().is_some_and(is_marked),
        }
    }

    /// Keeps the cluster from converging until no node shows a deleted value.
    pub(super) fn write_until_deletions_spread(&mut self) -> Vec<Finding> {
        for elapsed_ms in (0..SPREAD_TIMEOUT_MS).step_by(BUSY_INTERVAL_MS as usize) {
            self.operate();
            self.keep_busy();
            self.run_for_ms(BUSY_INTERVAL_MS);

            if elapsed_ms < BUSY_MIN_MS {
                continue;
            }
            *self.cluster.links_mut() = CALM;
            if self.deleted_values().next().is_none() {
                break;
            }
        }

        self.deleted_values().map(|(item, seat)| item.judge_under_load(seat, self.circumstances(item))).collect()
    }

    /// Each item whose deleted value some node shows, with one such node.
    fn deleted_values(&self) -> impl Iterator<Item = (&Item, usize)> {
        self.items.iter().filter_map(|item| Some((item, self.running().find(|seat| item.shows_deleted_value(*seat))?)))
    }

    /// Lets the cluster fall silent, and judges its final state.
    pub(super) fn settle(&mut self) -> Vec<Finding> {
        for _ in 0..SILENCE_TIMEOUT_MS / 1_000 {
            self.operate();
            self.run_for_ms(1_000);
            if self.cluster.is_silent() {
                break;
            }
        }

        let first = self.running().next().unwrap();
        let state = State::of(self.member(first));
        if self.running().any(|seat| State::of(self.member(seat)) != state) {
            return vec![Finding::Failure(format!("the nodes differ: {}", self.cluster.summary()))];
        }
        if self.running().any(|seat| self.member(seat).store().map.tombstones() > 0) {
            return vec![Finding::Failure(format!("a tombstone stays: {}", self.cluster.summary()))];
        }

        self.items.iter().filter_map(|item| item.judge_at_end(first, self.circumstances(item))).collect()
    }
}
