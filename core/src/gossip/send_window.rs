//! How fast a peer is handed the entries that it lacks: at most a window of bytes, or one longer entry, may be under
//! way to it.
//!
//! Entries are under way until the peer's digest shows that they have arrived. The window grows while they arrive
//! quickly and shrinks when they do not (slow start: Jacobson, "Congestion avoidance and control", 1988). So the bytes
//! under way to a peer are bounded, whatever it asks for and however often. A peer that cannot take an entry is offered
//! it at growing intervals.

use crate::causality::RowId;
use crate::rare::{Rare, reached};
use crate::time::Instant;

/// The window at first, in bytes.
const WINDOW_FIRST: u32 = 64 << 10;
/// The smallest and the largest window, in bytes.
const WINDOW_LEAST: u32 = 16 << 10;
const WINDOW_MOST: u32 = 8 << 20;
/// How many messages with entries may be under way, whatever their size.
const MESSAGES_MOST: u16 = 16;
/// Entries of less than this part of the bytes before them are not waited for.
const SMALL: u32 = 8;
/// A window that arrives within this time makes the window grow, in milliseconds.
const QUICK_MS: u32 = 500;
/// A window that takes longer than this makes it shrink, in milliseconds.
const SLOW_MS: u32 = 2_000;
/// How long the first window is expected to take, in milliseconds.
const FIRST_MS: u32 = 300;
/// How long a window may take beyond three times the expected time, in milliseconds.
const SLACK_MS: u64 = 1_000;
/// The longest pause between two offers of entries that do not arrive, in milliseconds.
const LONGEST_MS: u64 = 30_000;
/// The pause after a burst, for each of its messages, in milliseconds: nothing more is handed over before it ends.
const PAUSE_MS: u64 = 100;

/// The last dot of a message, by which it is known that the message has arrived. The echo of its ordinal says so as well, if it has one;
/// else that is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) row: RowId,
    pub(super) seq: u64,
    pub(super) ord: u32,
}

/// What is under way to one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendWindow {
    /// The message that has to arrive next.
    goal: Option<Goal>,
    /// When the first and the last of the messages under way were sent.
    since: Instant,
    at: Instant,
    bytes: u32,
    /// The bytes that were sent with the goal.
    part: u32,
    /// The bytes that were sent after it, if messages have ordinals.
    after: u32,
    messages: u16,
    window: u32,
    expected_ms: u32,
    /// How many times in a row a whole window did not arrive.
    tries: u8,
    /// The row of the last unreached goal, and the low bits of the peer's frontier in it.
    shown: (RowId, u32),
    /// Before this moment there is no burst, and nothing is handed over.
    paused_until: Instant,
}

impl SendWindow {
    /// Nothing is under way.
    pub(super) const NEW: Self = Self {
        goal: None,
        since: Instant::ZERO,
        at: Instant::ZERO,
        bytes: 0,
        part: 0,
        after: 0,
        messages: 0,
        window: WINDOW_FIRST,
        expected_ms: FIRST_MS,
        tries: 0,
        shown: (RowId(0), 0),
        paused_until: Instant::ZERO,
    };

    pub(super) fn goal(&self) -> Option<Goal> {
        self.goal
    }

    /// How many bytes may be sent after the goal.
    pub(super) fn window(&self) -> usize {
        self.window.saturating_sub(self.after) as usize
    }

    /// Whether so much is under way that the peer should say soon what has arrived.
    pub(super) fn is_half_full(&self) -> bool {
        self.goal.is_some() && self.bytes >= self.window / 2
    }

    fn is_full(&self) -> bool {
        self.goal.is_some() && (self.bytes >= self.window || self.messages >= MESSAGES_MOST)
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now.ms_since(self.at) >= self.patience_ms()
    }

    /// Whether more may be sent.
    pub(super) fn may_go_on(&self, now: Instant) -> bool {
        self.may_burst(now) && self.has_room(now)
    }

    /// Whether a window is not full, or what is under way is overdue.
    pub(super) fn has_room(&self, now: Instant) -> bool {
        reached(Rare::WindowFull, self.is_full());
        !self.is_full() || self.is_overdue(now)
    }

    /// Whether a burst, several messages at once, may be sent.
    pub(super) fn may_burst(&self, now: Instant) -> bool {
        self.paused_until <= now
    }

    /// `messages` were sent at once.
    pub(super) fn burst(&mut self, messages: u8, now: Instant) {
        if messages > 1 {
            self.paused_until = now.plus_ms(PAUSE_MS * u64::from(messages));
        }
    }

    /// A window that has not arrived after this time counts as lost, in milliseconds.
    fn patience_ms(&self) -> u64 {
        ((3 * u64::from(self.expected_ms) + SLACK_MS) << self.tries.min(6)).min(LONGEST_MS)
    }

    /// Entries of `bytes` bytes were sent in `messages` messages at once, which end with `last`. `cut`: the peer lacks more, which follows
    /// when it has answered.
    pub(super) fn sent(&mut self, last: Goal, bytes: usize, messages: u8, cut: bool, now: Instant) {
        if self.is_overdue(now) {
            self.lost();
        }
        if self.goal.is_none() {
            (self.since, self.bytes, self.after, self.messages) = (now, self.after, 0, 0);
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // News that go out meanwhile are much smaller than the parts. They may lie behind a gap, and must not put off the end of the wait.
        // Neither must pushes into a full window: under constant writes they would keep it from ever timing out.
        // An ordinal is echoed in any case.
        if self.goal.is_none() || cut || (last.ord == 0 && bytes >= self.part / SMALL && !self.is_full()) {
            (self.goal, self.at, self.part, self.after) = (Some(last), now, bytes, 0);
        } else if last.ord > 0 {
            self.after = self.after.saturating_add(bytes);
        }
        self.bytes = self.bytes.saturating_add(bytes);
        if cut {
            self.bytes = self.bytes.max(self.window);
        }
        if last.ord == 0 {
            self.messages = self.messages.saturating_add(messages.into());
        }
    }

    /// What is under way counts as lost.
    pub(super) fn lost(&mut self) {
        if self.is_full() {
            reached(Rare::WindowLost, true);
            self.tries = self.tries.saturating_add(1);
            self.window = (self.window / 2).max(WINDOW_LEAST);
        }
        (self.goal, self.after) = (None, 0);
    }

    /// The peer has not reached the goal, and its frontier in the goal's row is `frontier`. If that has advanced, the peer
    /// can take entries and some were merely lost, so the pauses stop growing.
    pub(super) fn short_of_goal(&mut self, row: RowId, frontier: u64) {
        if self.shown.0 == row && self.shown.1 != frontier as u32 {
            self.tries = 0;
        }
        self.shown = (row, frontier as u32);
    }

    /// The goal has arrived, and all that was sent before it.
    pub(super) fn arrived(&mut self, now: Instant) {
        if self.bytes >= self.window / 2 {
            let took_ms = u32::try_from(now.ms_since(self.since)).unwrap_or(u32::MAX);
            self.expected_ms = took_ms.min(LONGEST_MS as u32);
            if took_ms < QUICK_MS && self.window < WINDOW_MOST {
                self.window *= 2;
                self.expected_ms *= 2;
            } else if took_ms > SLOW_MS {
                self.window = (self.window / 2).max(WINDOW_LEAST);
            }
        }
        let after = self.after;
        self.done();
        self.after = after;
    }

    /// The peer holds all that it was sent.
    pub(super) fn done(&mut self) {
        (self.goal, self.bytes, self.after, self.messages, self.tries) = (None, 0, 0, 0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Goal = Goal { row: RowId(0), seq: 9, ord: 0 };
    const MS: fn(u64) -> Instant = Instant::from_millis;
    const WINDOW: usize = WINDOW_FIRST as usize;

    #[test]
    fn what_arrives_quickly_makes_the_window_grow_and_what_is_slow_does_not() {
        let mut flow = SendWindow::NEW;
        flow.sent(LAST, WINDOW, 1, false, MS(0));
        assert!(!flow.may_go_on(MS(100)), "a window is under way");
        flow.arrived(MS(100));
        assert!(flow.may_go_on(MS(100)));
        assert_eq!(flow.window(), 2 * WINDOW);
        flow.sent(LAST, 2 * WINDOW, 1, false, MS(100));
        flow.arrived(MS(1_100));
        assert_eq!(flow.window(), 2 * WINDOW);
        flow.sent(LAST, 2 * WINDOW, 1, false, MS(1_100));
        flow.arrived(MS(4_000));
        assert_eq!(flow.window(), WINDOW);
    }

    #[test]
    fn what_is_less_than_a_window_holds_up_nothing_and_tells_nothing_about_it() {
        let mut flow = SendWindow::NEW;
        for ms in 0..10 {
            assert!(flow.may_go_on(MS(ms)));
            flow.sent(LAST, 100, 1, false, MS(ms));
        }
        flow.arrived(MS(20));
        assert_eq!(flow.window(), WINDOW);
        (0..16).for_each(|ms| flow.sent(LAST, 1, 1, false, MS(ms)));
        assert!(!flow.may_go_on(MS(16)), "so many messages are under way");
    }

    #[test]
    fn news_that_go_out_meanwhile_do_not_put_off_the_end_of_the_wait() {
        let mut flow = SendWindow::NEW;
        flow.sent(LAST, WINDOW, 1, false, MS(0));
        let patience = (0..).find(|ms| flow.may_go_on(MS(*ms))).unwrap();
        for ms in (0..patience).step_by(100) {
            flow.sent(Goal { row: RowId(1), seq: ms, ord: 0 }, 100, 1, false, MS(ms));
            assert_eq!(flow.goal(), Some(LAST));
        }
        assert!(flow.may_go_on(MS(patience)));
    }

    #[test]
    fn what_does_not_arrive_is_offered_ever_more_rarely() {
        let mut flow = SendWindow::NEW;
        let mut now = 0;
        let mut pauses = std::vec::Vec::new();
        for _ in 0..8 {
            flow.sent(LAST, WINDOW, 1, false, MS(now));
            let pause = (0..).find(|ms| flow.may_go_on(MS(now + ms))).unwrap();
            pauses.push(pause);
            now += pause;
        }
        assert_eq!(pauses, [1_900, 3_800, 7_600, 15_200, 30_000, 30_000, 30_000, 30_000]);
        flow.done();
        flow.sent(LAST, WINDOW, 1, false, MS(now));
        assert!(flow.may_go_on(MS(now + 1_900)), "the pauses begin anew");
    }

    #[test]
    fn pushes_into_a_full_window_do_not_postpone_its_timeout() {
        let mut flow = SendWindow::NEW;
        flow.sent(LAST, WINDOW, 1, false, MS(0));
        let timeout_ms = flow.patience_ms();
        flow.sent(LAST, WINDOW, 1, false, MS(timeout_ms - 1));
        assert!(flow.may_go_on(MS(timeout_ms)));
    }

    #[test]
    fn the_timeout_stops_growing_when_part_of_a_window_arrives() {
        let mut flow = SendWindow::NEW;
        let first_ms = flow.patience_ms();
        flow.sent(LAST, WINDOW, 1, false, MS(0));
        flow.short_of_goal(LAST.row, 3);
        flow.sent(LAST, WINDOW, 1, false, MS(first_ms));
        flow.short_of_goal(LAST.row, 3);
        assert_eq!(flow.patience_ms(), 2 * first_ms);
        flow.short_of_goal(LAST.row, 4);
        assert_eq!(flow.patience_ms(), first_ms);
    }

    #[test]
    fn what_was_lost_is_not_under_way_any_more() {
        let mut flow = SendWindow::NEW;
        flow.sent(LAST, WINDOW - 1, 1, false, MS(0));
        flow.sent(LAST, 100, 1, false, MS(60_000));
        assert!(flow.may_go_on(MS(60_001)), "a hundred bytes are under way");
    }

    #[test]
    fn after_several_messages_at_once_there_is_a_pause() {
        let mut flow = SendWindow::NEW;
        flow.burst(1, MS(0));
        assert!(flow.may_go_on(MS(0)));
        flow.burst(4, MS(0));
        assert!(!flow.may_go_on(MS(399)) && !flow.may_burst(MS(399)));
        assert!(flow.may_go_on(MS(400)));
    }

    /// The window after `bytes` of it have arrived `took_ms` after they were sent.
    fn after(flow: &mut SendWindow, bytes: usize, took_ms: u64) -> usize {
        flow.sent(LAST, bytes, 1, false, MS(0));
        flow.arrived(MS(took_ms));
        flow.window()
    }

    #[test]
    fn the_window_is_64_kib_at_first_and_stays_between_16_kib_and_8_mib() {
        let mut flow = SendWindow::NEW;
        assert_eq!(flow.window(), 65_536);
        let grown: std::vec::Vec<usize> = (0..9)
            .map(|_| {
                let window = flow.window();
                after(&mut flow, window, 499)
            })
            .collect();
        assert_eq!(grown[..6], [1 << 17, 1 << 18, 1 << 19, 1 << 20, 1 << 21, 1 << 22]);
        assert_eq!(grown[6..], [8_388_608; 3]);
        let shrunk: std::vec::Vec<usize> = (0..11)
            .map(|_| {
                let window = flow.window();
                after(&mut flow, window, 2_001)
            })
            .collect();
        assert_eq!(shrunk[7..], [1 << 15, 16_384, 16_384, 16_384]);
    }

    #[test]
    fn only_what_fills_half_of_the_window_and_is_quick_or_slow_changes_it() {
        for (bytes, took_ms, factor) in [
            (WINDOW / 2, 499, 4),
            (WINDOW / 2 - 1, 499, 2),
            (WINDOW, 500, 2),
            (WINDOW, 2_000, 2),
            (WINDOW, 2_001, 1),
            (WINDOW / 2 - 1, 2_001, 2),
        ] {
            let mut flow = SendWindow::NEW;
            assert_eq!(2 * after(&mut flow, bytes, took_ms), factor * WINDOW, "{bytes} {took_ms}");
        }
    }

    #[test]
    fn a_window_may_take_three_times_as_long_as_the_last_one_and_a_second() {
        // A window that grows is expected to take twice as long.
        for (took_ms, patience_ms) in [(100, 1_600), (400, 3_400), (500, 2_500), (1_000, 4_000), (60_000, 30_000)] {
            let mut flow = SendWindow::NEW;
            let window = after(&mut flow, WINDOW, took_ms);
            flow.sent(LAST, window, 1, false, MS(100_000));
            assert!(!flow.may_go_on(MS(100_000 + patience_ms - 1)), "{took_ms}");
            assert!(flow.may_go_on(MS(100_000 + patience_ms)), "{took_ms}");
        }
    }

    #[test]
    fn a_window_that_does_not_arrive_is_halved() {
        let mut flow = SendWindow::NEW;
        let windows = [0, 100_000, 200_000, 300_000].map(|ms| {
            let window = flow.window();
            flow.sent(LAST, window, 1, false, MS(ms));
            flow.window()
        });
        assert_eq!(windows, [WINDOW, WINDOW / 2, WINDOW / 4, WINDOW / 4]);
    }
}
