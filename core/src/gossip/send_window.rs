//! Flow control: at most one window of bytes, or one larger entry, may be in flight to a peer.
//!
//! Entries are in flight until the peer's digest shows that they have arrived. The window grows while they arrive
//! quickly and shrinks when they do not (slow start: Jacobson, "Congestion avoidance and control", 1988). The bytes in
//! flight are therefore bounded, however much and however often the peer requests. Entries that a peer refuses are
//! offered again with exponential backoff.
//!
//! One entry can take longer than any timeout on a slow link. A driver with a reliable transport therefore reports
//! that it is still transmitting, and nothing counts as lost in the meantime.

use crate::causality::RowId;
use crate::rare::{Rare, reached};
use crate::time::Instant;

const INITIAL_WINDOW_BYTES: u32 = 64 << 10;
const MIN_WINDOW_BYTES: u32 = 16 << 10;
const MAX_WINDOW_BYTES: u32 = 8 << 20;
/// The maximum number of messages with entries in flight, regardless of their size.
const MAX_MESSAGES_IN_FLIGHT: u16 = 16;
/// A send smaller than the awaited one divided by this does not replace it as the goal.
const SMALL_SEND_DIVISOR: u32 = 8;
/// The window grows if it is acknowledged within this time.
const GROW_THRESHOLD_MS: u32 = 500;
/// The window shrinks if its acknowledgement takes longer than this.
const SHRINK_THRESHOLD_MS: u32 = 2_000;
/// The expected delivery time of the first window.
const INITIAL_DELIVERY_MS: u32 = 300;
/// The timeout is three times the expected delivery time plus this margin.
const TIMEOUT_MARGIN_MS: u64 = 1_000;
/// The maximum timeout, and thus the longest interval between offers of entries that do not arrive.
const MAX_TIMEOUT_MS: u64 = 30_000;
/// After a burst, no entries are sent for this long per message of the burst.
const BURST_PAUSE_MS: u64 = 100;

/// How long a report that the transport is still transmitting remains valid. It covers the interval between reports,
/// and the acknowledgement of the last byte.
const TRANSMITTING_MS: u64 = 1_000;

/// Identifies the message whose acknowledgement is awaited. It has arrived when the peer reports its last dot or echoes
/// its ordinal. `ord` is 0 if the message has no ordinal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) row: RowId,
    pub(super) seq: u64,
    pub(super) ord: u32,
}

/// The flow control state for one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendWindow {
    /// The message whose acknowledgement is awaited.
    goal: Option<Goal>,
    /// When the first message in flight was sent. `at` is when the goal was sent, which is in the future while the
    /// transport is transmitting it.
    since: Instant,
    at: Instant,
    bytes: u32,
    /// The bytes sent together with the goal.
    part: u32,
    /// The bytes sent after the goal. Counted only if messages have ordinals.
    after: u32,
    messages: u16,
    window: u32,
    expected_ms: u32,
    /// The number of consecutive timeouts of a full window.
    tries: u8,
    /// The row of the last unreached goal, and the low bits of the peer's frontier in it.
    shown: (RowId, u32),
    /// The end of the pause after a burst. No burst or delta is sent before then.
    paused_until: Instant,
    /// See `Peers::is_catching_up`.
    pub(super) is_catching_up: bool,
}

impl SendWindow {
    /// The initial state, with nothing in flight.
    pub(super) const NEW: Self = Self {
        goal: None,
        since: Instant::ZERO,
        at: Instant::ZERO,
        bytes: 0,
        part: 0,
        after: 0,
        messages: 0,
        window: INITIAL_WINDOW_BYTES,
        expected_ms: INITIAL_DELIVERY_MS,
        tries: 0,
        shown: (RowId(0), 0),
        paused_until: Instant::ZERO,
        is_catching_up: false,
    };

    pub(super) fn goal(&self) -> Option<Goal> {
        self.goal
    }

    /// The number of bytes that may still be sent after the goal.
    pub(super) fn window(&self) -> usize {
        self.window.saturating_sub(self.after) as usize
    }

    /// Whether enough is in flight that the peer should acknowledge soon.
    pub(super) fn is_half_full(&self) -> bool {
        self.goal.is_some() && self.bytes >= self.window / 2
    }

    fn is_full(&self) -> bool {
        self.goal.is_some() && (self.bytes >= self.window || self.messages >= MAX_MESSAGES_IN_FLIGHT)
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now.ms_since(self.at) >= self.loss_timeout_ms()
    }

    /// Whether more entries may be sent: the window is open and no pause after a burst is running.
    pub(super) fn may_send(&self, now: Instant) -> bool {
        self.may_burst(now) && self.window_is_open(now)
    }

    /// Whether the window has space or has timed out.
    pub(super) fn window_is_open(&self, now: Instant) -> bool {
        reached(Rare::WindowFull, self.is_full());
        !self.is_full() || self.is_overdue(now)
    }

    /// Whether several messages may be sent back to back.
    pub(super) fn may_burst(&self, now: Instant) -> bool {
        self.paused_until <= now
    }

    /// Records that `messages` messages were sent back to back, and pauses if there were several.
    pub(super) fn record_burst(&mut self, messages: u8, now: Instant) {
        if messages > 1 {
            self.paused_until = now.plus_ms(BURST_PAUSE_MS * u64::from(messages));
        }
    }

    /// Ends the pause after a burst if no acknowledgement is awaited.
    pub(super) fn end_pause_if_acknowledged(&mut self) {
        if self.goal.is_none() {
            self.paused_until = Instant::ZERO;
        }
    }

    /// Records that the transport is still transmitting a message. The timeout starts only afterwards.
    pub(super) fn record_transmitting(&mut self, now: Instant) {
        self.at = now.plus_ms(TRANSMITTING_MS);
    }

    pub(super) fn is_transmitting(&self, now: Instant) -> bool {
        now < self.at
    }

    /// The time after which unacknowledged data counts as lost.
    fn loss_timeout_ms(&self) -> u64 {
        let first_timeout_ms = 3 * u64::from(self.expected_ms) + TIMEOUT_MARGIN_MS;
        let doublings = self.tries.min(6);
        (first_timeout_ms << doublings).min(MAX_TIMEOUT_MS)
    }

    /// Records a burst of `messages` messages with `bytes` bytes of entries, ending with `last`. `truncated` means that
    /// more data follows after the peer replies.
    pub(super) fn record_sent(&mut self, last: Goal, bytes: usize, messages: u8, truncated: bool, now: Instant) {
        if self.is_overdue(now) {
            self.record_loss();
        }
        if self.goal.is_none() {
            // What was sent after the previous goal is still in flight.
            self.bytes = self.after;
            self.after = 0;
            self.messages = 0;
            self.since = now;
        }

        let has_ordinal = last.ord > 0;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        // New changes sent during a bulk transfer are much smaller than its parts and may lie beyond a gap, so they
        // must not extend the timeout. Neither may pushes into a full window, which under constant writes would never
        // time out. A message with an ordinal need not become the goal, because ordinals are always echoed.
        let is_small = bytes < self.part / SMALL_SEND_DIVISOR;
        let replaces_goal = truncated || (!has_ordinal && !is_small && !self.is_full());
        if self.goal.is_none() || replaces_goal {
            self.goal = Some(last);
            self.at = now;
            self.part = bytes;
            self.after = 0;
        } else if has_ordinal {
            self.after = self.after.saturating_add(bytes);
        }

        self.bytes = self.bytes.saturating_add(bytes);
        if truncated {
            // Close the window until the peer has acknowledged this part.
            self.bytes = self.bytes.max(self.window);
        }
        if !has_ordinal {
            self.messages = self.messages.saturating_add(messages.into());
        }
    }

    /// Treats the data in flight as lost. If the window was full, halves it and backs off.
    pub(super) fn record_loss(&mut self) {
        if self.is_full() {
            reached(Rare::WindowLost, true);
            self.tries = self.tries.saturating_add(1);
            self.window = (self.window / 2).max(MIN_WINDOW_BYTES);
        }

        self.goal = None;
        self.after = 0;
    }

    /// Records that the peer has not reached the goal, and that its frontier in the goal's row is `frontier`. If the
    /// frontier has advanced, the peer accepts entries and some were merely lost, so the backoff is reset and the
    /// result is true.
    pub(super) fn record_frontier(&mut self, row: RowId, frontier: u64) -> bool {
        let (last_row, last_frontier) = self.shown;
        let has_advanced = last_row == row && last_frontier != frontier as u32;
        if has_advanced {
            self.tries = 0;
        }
        self.shown = (row, frontier as u32);
        has_advanced
    }

    /// Expects the next progress to take no longer than the one just seen. The time of a whole window is too long for
    /// that if it included a loss.
    pub(super) fn restart_timeout(&mut self, now: Instant) {
        let took_ms = u32::try_from(now.ms_since(self.at)).unwrap_or(u32::MAX);
        self.expected_ms = self.expected_ms.min(took_ms);
        self.at = self.at.max(now);
    }

    /// Records that the goal and everything before it have arrived, and resizes the window.
    pub(super) fn record_arrival(&mut self, now: Instant) {
        if self.bytes >= self.window / 2 {
            let took_ms = u32::try_from(now.ms_since(self.since)).unwrap_or(u32::MAX);
            self.expected_ms = took_ms.min(MAX_TIMEOUT_MS as u32);
            if took_ms < GROW_THRESHOLD_MS && self.window < MAX_WINDOW_BYTES {
                self.window *= 2;
                self.expected_ms *= 2;
            } else if took_ms > SHRINK_THRESHOLD_MS {
                self.window = (self.window / 2).max(MIN_WINDOW_BYTES);
            }
        }

        // The bytes after the goal have not been acknowledged.
        let after = self.after;
        self.acknowledge_all();
        self.after = after;
    }

    /// Stops counting the bytes in flight if they fill the window, unless the transport is still transmitting them. The
    /// pause after a burst still applies, and so does the limit of many small messages.
    pub(super) fn release_if_full(&mut self, now: Instant) {
        if self.bytes >= self.window && !self.is_transmitting(now) {
            self.acknowledge_all();
        }
    }

    /// Records that the peer has everything it was sent.
    pub(super) fn acknowledge_all(&mut self) {
        self.goal = None;
        self.bytes = 0;
        self.after = 0;
        self.messages = 0;
        self.tries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Goal = Goal { row: RowId(0), seq: 9, ord: 0 };
    const MS: fn(u64) -> Instant = Instant::from_millis;
    const WINDOW: usize = INITIAL_WINDOW_BYTES as usize;

    /// Records one message that ends with [`LAST`] and is not truncated.
    fn send(flow: &mut SendWindow, bytes: usize, at_ms: u64) {
        flow.record_sent(LAST, bytes, 1, false, MS(at_ms));
    }

    #[test]
    fn the_window_grows_only_after_fast_delivery() {
        let mut flow = SendWindow::NEW;
        send(&mut flow, WINDOW, 0);
        assert!(!flow.may_send(MS(100)), "a full window should block sending");
        flow.record_arrival(MS(100));
        assert!(flow.may_send(MS(100)));
        assert_eq!(flow.window(), 2 * WINDOW);
        send(&mut flow, 2 * WINDOW, 100);
        flow.record_arrival(MS(1_100));
        assert_eq!(flow.window(), 2 * WINDOW);
        send(&mut flow, 2 * WINDOW, 1_100);
        flow.record_arrival(MS(4_000));
        assert_eq!(flow.window(), WINDOW);
    }

    #[test]
    fn a_small_send_neither_blocks_nor_resizes_the_window() {
        let mut flow = SendWindow::NEW;
        for ms in 0..10 {
            assert!(flow.may_send(MS(ms)));
            send(&mut flow, 100, ms);
        }
        flow.record_arrival(MS(20));
        assert_eq!(flow.window(), WINDOW);
        for ms in 0..16 {
            send(&mut flow, 1, ms);
        }
        assert!(!flow.may_send(MS(16)), "the limit on messages in flight should block sending");
    }

    #[test]
    fn small_sends_do_not_extend_the_timeout() {
        let mut flow = SendWindow::NEW;
        send(&mut flow, WINDOW, 0);
        let timeout_ms = (0..).find(|ms| flow.may_send(MS(*ms))).unwrap();
        for ms in (0..timeout_ms).step_by(100) {
            flow.record_sent(Goal { row: RowId(1), seq: ms, ord: 0 }, 100, 1, false, MS(ms));
            assert_eq!(flow.goal(), Some(LAST));
        }
        assert!(flow.may_send(MS(timeout_ms)));
    }

    #[test]
    fn timeouts_back_off_exponentially() {
        let mut flow = SendWindow::NEW;
        let mut now = 0;
        let mut pauses = std::vec::Vec::new();
        for _ in 0..8 {
            send(&mut flow, WINDOW, now);
            let pause = (0..).find(|ms| flow.may_send(MS(now + ms))).unwrap();
            pauses.push(pause);
            now += pause;
        }
        assert_eq!(pauses, [1_900, 3_800, 7_600, 15_200, 30_000, 30_000, 30_000, 30_000]);
        flow.acknowledge_all();
        send(&mut flow, WINDOW, now);
        assert!(flow.may_send(MS(now + 1_900)), "the backoff should be reset");
    }

    #[test]
    fn pushes_into_a_full_window_do_not_postpone_its_timeout() {
        let mut flow = SendWindow::NEW;
        send(&mut flow, WINDOW, 0);
        let timeout_ms = flow.loss_timeout_ms();
        send(&mut flow, WINDOW, timeout_ms - 1);
        assert!(flow.may_send(MS(timeout_ms)));
    }

    #[test]
    fn the_timeout_stops_growing_when_part_of_a_window_arrives() {
        let mut flow = SendWindow::NEW;
        let first_ms = flow.loss_timeout_ms();
        send(&mut flow, WINDOW, 0);
        flow.record_frontier(LAST.row, 3);
        send(&mut flow, WINDOW, first_ms);
        flow.record_frontier(LAST.row, 3);
        assert_eq!(flow.loss_timeout_ms(), 2 * first_ms);
        flow.record_frontier(LAST.row, 4);
        assert_eq!(flow.loss_timeout_ms(), first_ms);
    }

    #[test]
    fn progress_corrects_a_timeout_that_a_loss_has_inflated() {
        let mut flow = SendWindow::NEW;
        let window = after(&mut flow, WINDOW, 6_000);
        send(&mut flow, window, 10_000);
        flow.restart_timeout(MS(10_200));
        assert!(!flow.may_send(MS(11_799)) && flow.may_send(MS(11_800)));
    }

    #[test]
    fn the_timeout_starts_when_the_transport_has_finished() {
        let mut flow = SendWindow::NEW;
        send(&mut flow, 1_000_000, 0);
        for ms in (0..=60_000).step_by(500) {
            assert!(!flow.may_send(MS(ms)), "{ms}");
            flow.record_transmitting(MS(ms));
        }
        assert!(flow.is_transmitting(MS(60_999)) && !flow.is_transmitting(MS(61_000)));
        assert!(!flow.may_send(MS(62_899)) && flow.may_send(MS(62_900)));
    }

    #[test]
    fn lost_bytes_are_no_longer_in_flight() {
        let mut flow = SendWindow::NEW;
        send(&mut flow, WINDOW - 1, 0);
        send(&mut flow, 100, 60_000);
        assert!(flow.may_send(MS(60_001)), "only the last 100 bytes should count as in flight");
    }

    #[test]
    fn a_burst_is_followed_by_a_pause() {
        let mut flow = SendWindow::NEW;
        flow.record_burst(1, MS(0));
        assert!(flow.may_send(MS(0)));
        flow.record_burst(4, MS(0));
        assert!(!flow.may_send(MS(399)) && !flow.may_burst(MS(399)));
        assert!(flow.may_send(MS(400)));
    }

    /// Sends `bytes`, acknowledges them after `took_ms`, and returns the new window size.
    fn after(flow: &mut SendWindow, bytes: usize, took_ms: u64) -> usize {
        send(flow, bytes, 0);
        flow.record_arrival(MS(took_ms));
        flow.window()
    }

    #[test]
    fn the_window_starts_at_64_kib_within_16_kib_to_8_mib() {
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
    fn only_a_fast_or_slow_delivery_of_half_a_window_resizes_it() {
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
    fn the_timeout_is_three_times_the_last_delivery_plus_a_second() {
        // A doubled window is expected to take twice as long.
        for (took_ms, loss_timeout_ms) in [(100, 1_600), (400, 3_400), (500, 2_500), (1_000, 4_000), (60_000, 30_000)] {
            let mut flow = SendWindow::NEW;
            let window = after(&mut flow, WINDOW, took_ms);
            send(&mut flow, window, 100_000);
            assert!(!flow.may_send(MS(100_000 + loss_timeout_ms - 1)), "{took_ms}");
            assert!(flow.may_send(MS(100_000 + loss_timeout_ms)), "{took_ms}");
        }
    }

    #[test]
    fn a_window_that_does_not_arrive_is_halved() {
        let mut flow = SendWindow::NEW;
        let windows = [0, 100_000, 200_000, 300_000].map(|ms| {
            let window = flow.window();
            send(&mut flow, window, ms);
            flow.window()
        });
        assert_eq!(windows, [WINDOW, WINDOW / 2, WINDOW / 4, WINDOW / 4]);
    }
}
