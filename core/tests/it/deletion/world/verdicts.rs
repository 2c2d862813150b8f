//! Lets the cluster recover, and judges what it shows under load and in the end.

use rumormill_sim::State;

use super::{BUSY_INTERVAL_MS, World};
use crate::deletion::history::{Finding, Item, Span};
use crate::deletion::plan::Tombstones;
use crate::support::CALM;

/// After the last crash, writes and bad links go on this long, so that the nodes also purge under them.
const BUSY_MIN_MS: u64 = 4_000;
/// Twice the longest pause of any retry.
const SPREAD_TIMEOUT_MS: u64 = 60_000;
const SILENCE_TIMEOUT_MS: u64 = 200_000;

impl World {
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

        self.deleted_values().map(|(item, seat)| item.judge(seat, Span::UntilPause, self.circumstances())).collect()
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
            if self.cluster.is_silent() && self.is_whole() {
                break;
            }
        }

        if let Some(failure) = self.find_failure_of_cluster() {
            return vec![Finding::Failure(format!("{failure}: {}", self.cluster.summary()))];
        }

        let first = self.running().next().unwrap();
        let wrong_items = self.items.iter().filter(|item| !item.is_right_on(first));
        wrong_items.map(|item| item.judge(first, Span::Permanent, self.circumstances())).collect()
    }

    fn find_failure_of_cluster(&mut self) -> Option<&'static str> {
        let is_silent = self.cluster.is_silent();
        let members = || self.running().map(|seat| self.member(seat));
        let state = State::of(members().next().unwrap());

        if members().any(|member| State::of(member) != state) {
            Some("the nodes differ")
        } else if !self.is_whole() {
            Some("a running node is not a member")
        } else if members().any(|member| member.store().map.tombstones() > member.store().map.kept_tombstones()) {
            Some("a tombstone stays")
        } else if self.plan.tombstones == Tombstones::AllKept && self.watermark_us > 0 {
            Some("a tombstone is purged although there is space to keep it")
        } else if !is_silent {
            Some("the cluster does not fall silent")
        } else {
            None
        }
    }

    fn is_whole(&self) -> bool {
        self.running().all(|seat| self.running().all(|other| self.knows(seat, other)))
    }
}
