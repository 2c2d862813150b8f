//! This node's incarnation, and the epoch in which it creates dots.
//!
//! The driver supplies an incarnation number that should increase with every start. The number can be too low if the
//! clock went backwards or two processes share a name. The node then sees its name with a higher number than its own,
//! and bumps its incarnation above that number.
//!
//! An epoch is numbered after the incarnation that created the state. Without a disk, every incarnation starts empty,
//! so the two numbers are equal.

use crate::id::mix2;
use crate::storage::{INCARNATION_MAX, INCARNATIONS_COUNTED};
use crate::time::Instant;

/// The delay before the second incarnation bump. It doubles with each bump, up to `MAX_BUMP_BACKOFF_MS`.
const INITIAL_BUMP_BACKOFF_MS: u64 = 1_000;
const MAX_BUMP_BACKOFF_MS: u64 = 300_000;
/// The range of the pseudorandom offset added to a bumped incarnation. Two processes of one node may bump above the
/// same number, if the peer that reports it has not heard of the first bump. The offset keeps their incarnations
/// distinct.
const BUMP_JITTER_US: u64 = 1 << 20;
/// After this many stalled polls, which take 3 s, a restarting node assumes that an earlier start has used its number.
const STALLED_POLLS_MAX: u8 = 15;

/// A change to a higher incarnation that has been scheduled.
#[derive(Clone, Copy, Debug)]
struct Bump {
    /// The number that the next incarnation must exceed.
    above: u64,
    /// The earliest time for the bump.
    at: Instant,
}

/// This node's incarnation and epoch, and any pending bump.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnIncarnation {
    incarnation: u64,
    epoch: u64,
    pending: Option<Bump>,
    bumped_at: Option<Instant>,
    /// The minimum time from the last bump to the next.
    pause_ms: u64,
    /// No bump happens before this time. Set by [`OwnIncarnation::postpone`].
    held_until: Instant,
    exhausted: bool,
    /// The polls whose answers have omitted something, since this node last learned an incarnation or an entry.
    stalled_polls: u8,
    /// Whether this process has converged with other members, which shows that they know it.
    pub(super) is_known: bool,
}

impl OwnIncarnation {
    /// Starts in the incarnation supplied by the driver, with an epoch of the same number.
    #[must_use]
    pub(super) const fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            epoch: incarnation,
            pending: None,
            bumped_at: None,
            pause_ms: INITIAL_BUMP_BACKOFF_MS,
            held_until: Instant::ZERO,
            exhausted: false,
            stalled_polls: 0,
            is_known: false,
        }
    }

    /// The incarnation number, which every message carries.
    #[must_use]
    pub(super) const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The epoch in which dots are created.
    #[must_use]
    pub(super) const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Continues an earlier epoch whose state was loaded from disk.
    pub(super) const fn resume_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Whether the next incarnation would exceed the maximum. The node then cannot continue under its name.
    #[must_use]
    pub(super) const fn is_exhausted(&self) -> bool {
        self.exhausted
    }

    /// Schedules a bump above `seen`, an incarnation of this node's name that this process did not use. The first bump
    /// is immediate; later ones back off from 1 s to 5 min.
    pub(super) fn schedule_bump_above(&mut self, seen: u64, now: Instant) {
        let at = match self.pending {
            Some(bump) => bump.at,
            None => self.bumped_at.map_or(now, |last| last.plus_ms(self.pause_ms).max(now)),
        };
        let highest_seen = self.pending.map_or(seen, |bump| bump.above.max(seen));
        self.pending = Some(Bump { above: highest_seen.max(self.incarnation), at });
    }

    /// Counts a poll whose answer has omitted something. Returns true if the node should bump, which happens only
    /// once. That suffices for a reused number, and on a slow channel each bump could stall enough polls for the next.
    pub(super) const fn count_stalled_poll(&mut self) -> bool {
        self.stalled_polls = self.stalled_polls.saturating_add(1);
        self.stalled_polls == STALLED_POLLS_MAX
    }

    /// Records that this node has learned a peer's incarnation or an entry, which may be what it was missing.
    pub(super) const fn note_progress(&mut self) {
        if self.stalled_polls < STALLED_POLLS_MAX {
            self.stalled_polls = 0;
        }
    }

    /// Delays any bump until `until`.
    pub(super) fn postpone(&mut self, until: Instant) {
        self.held_until = until;
    }

    /// When the pending bump is due.
    #[must_use]
    pub(super) fn due(&self) -> Option<Instant> {
        self.pending.map(|bump| bump.at.max(self.held_until))
    }

    /// Performs the pending bump and starts an epoch with the same number. Returns `None` if no bump is due or the
    /// numbers are exhausted.
    pub(super) fn bump_if_due(&mut self, now: Instant) -> Option<u64> {
        let Bump { above, at } = self.pending?;
        if now < at || now < self.held_until {
            return None;
        }

        self.pending = None;
        if above >= INCARNATION_MAX {
            self.exhausted = true;
            return None;
        }

        if self.bumped_at.is_some() {
            self.pause_ms = (2 * self.pause_ms).min(MAX_BUMP_BACKOFF_MS);
        }
        self.bumped_at = Some(now);

        let spread =
            if above > INCARNATIONS_COUNTED { mix2(self.incarnation, now.as_micros()) % BUMP_JITTER_US } else { 0 };
        self.incarnation = (above + 1 + spread).min(INCARNATION_MAX);
        self.epoch = self.incarnation;
        Some(self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Instant = Instant::from_millis;

    #[test]
    fn the_first_bump_is_immediate_and_later_ones_back_off() {
        let mut own = OwnIncarnation::new(5);
        let mut now = 1_000;
        let mut pauses = std::vec::Vec::new();
        for _ in 0..12 {
            own.schedule_bump_above(own.incarnation() + 3, MS(now));
            let due = own.due().unwrap();
            assert!(due == MS(now) || own.bump_if_due(MS(now)).is_none(), "a bump should not happen before it is due");
            pauses.push(due.ms_since(MS(now)));
            now += pauses.last().unwrap();
            let before = own.incarnation();
            assert_eq!(own.bump_if_due(MS(now)), Some(before + 4));
        }
        assert_eq!(pauses, [0, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 300_000, 300_000]);
    }

    #[test]
    fn a_bump_exceeds_the_highest_incarnation_seen() {
        let mut own = OwnIncarnation::new(5);
        own.schedule_bump_above(9, MS(0));
        own.schedule_bump_above(7, MS(0));
        assert_eq!((own.bump_if_due(MS(0)), own.incarnation(), own.epoch()), (Some(10), 10, 10));
        assert_eq!(own.bump_if_due(MS(0)), None);
    }

    #[test]
    fn concurrent_bumps_pick_different_incarnations() {
        const SEEN: u64 = 1_700_000_000_000_000;
        let taken = [(5, 0), (SEEN - 9, 0), (SEEN - 9, 1)].map(|(first, ms)| {
            let mut own = OwnIncarnation::new(first);
            own.schedule_bump_above(SEEN, MS(ms));
            own.bump_if_due(MS(ms)).unwrap()
        });
        assert!(taken[0] != taken[1] && taken[1] != taken[2], "{taken:?}");
        assert!(taken.iter().all(|taken| (SEEN + 1..=SEEN + BUMP_JITTER_US).contains(taken)), "{taken:?}");
    }

    #[test]
    fn no_bump_exceeds_the_maximum() {
        let mut own = OwnIncarnation::new(5);
        own.schedule_bump_above(INCARNATION_MAX, MS(0));
        assert_eq!((own.bump_if_due(MS(0)), own.is_exhausted(), own.incarnation()), (None, true, 5));
        assert_eq!(INCARNATION_MAX, (1 << 53) - 1, "the maximum should be the largest safe integer in JSON");
    }
}
