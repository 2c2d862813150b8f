//! The per-peer state of strategy `relay`: message sequence numbers (*ordinals*), their acknowledgements (*echoes*),
//! round-trip time (RTT) and deadlines.

use crate::gossip::sparse_table::Unknown;
use crate::header::Ack;
use crate::id::NodeIndex;
use crate::time::Instant;

/// The value of a deadline that is not set.
pub(super) const NEVER: Instant = Instant::from_micros(u64::MAX);
/// The RTT assumed until the first sample.
const INITIAL_RTT_US: u64 = 300_000;
/// The margin added to every response timeout.
const SLACK_US: u64 = 100_000;

/// Returns `at` plus `us` microseconds, saturating.
#[cfg_attr(not(feature = "fast"), inline(never))]
pub(super) const fn after(at: Instant, us: u64) -> Instant {
    Instant::from_micros(at.as_micros().saturating_add(us))
}

/// `None` for [`NEVER`]. The sentinel takes half the memory of an `Option`.
pub(super) fn unless_never(at: Instant) -> Option<Instant> {
    (at != NEVER).then_some(at)
}

/// Microseconds from `earlier` to `now`.
#[cfg_attr(not(feature = "fast"), inline(never))]
pub(super) const fn since(now: Instant, earlier: Instant) -> u64 {
    now.as_micros().saturating_sub(earlier.as_micros())
}

/// An RTT sample above this multiple of [`RttEstimator::rto_us`] is discarded as an outlier caused by a suspended
/// process, unless all samples have been that high for [`OUTLIER_PERIOD_MS`].
const OUTLIER_FACTOR: u64 = 4;
const OUTLIER_PERIOD_MS: u32 = 2_000;
/// The outlier threshold for the first sample.
const MAX_FIRST_SAMPLE_US: u64 = 5_000_000;
/// The number of recent send times kept. With more messages in flight, only [`Delivery::rtt_lower_bound_us`] is known.
const SEND_TIMES: usize = 8;
/// Send times are stored as 32 bits in units of 2^4 microseconds, and wrap after 19 hours.
const SEND_TIME_SHIFT: u32 = 4;
/// Stored send times are discarded after this long without a message. `SEND_TIMES` such pauses fit into 19 hours, so a
/// wrapped value is never used.
const SEND_TIME_EXPIRY_US: u64 = 3_600_000_000;

/// The smoothed round trip to a peer and its mean deviation, in microseconds (Jacobson, "Congestion avoidance and
/// control", 1988).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RttEstimator {
    rtt_us: u32,
    var_us: u32,
    /// When the current run of outliers started, or 0 if there is none.
    outliers_since_ms: u32,
}

impl RttEstimator {
    pub(super) fn is_measured(self) -> bool {
        self.rtt_us > 0
    }

    pub(super) fn rtt_us(self) -> u64 {
        if self.is_measured() { u64::from(self.rtt_us) } else { INITIAL_RTT_US }
    }

    pub(super) fn var_us(self) -> u64 {
        if self.is_measured() { u64::from(self.var_us) } else { INITIAL_RTT_US / 16 }
    }

    /// The retransmission timeout: the time after which a response is overdue.
    pub(super) fn rto_us(self) -> u64 {
        self.rtt_us() + 4 * self.var_us() + SLACK_US
    }

    /// Adds an RTT sample. Returns false if it was discarded as an outlier.
    ///
    /// A sample far above the estimate is attributed to a suspended process, unless all samples have been that high for
    /// [`OUTLIER_PERIOD_MS`]. The number of outliers proves nothing: a resumed process reads many messages together,
    /// and all their echoes are delayed by the suspension.
    pub(super) fn sample(&mut self, sample_us: u64, now: Instant) -> bool {
        let max_us = if self.is_measured() { OUTLIER_FACTOR * self.rto_us() } else { MAX_FIRST_SAMPLE_US };
        let since_ms = core::mem::take(&mut self.outliers_since_ms);
        if sample_us > max_us {
            let now_ms = ((now.as_micros() / 1_000) as u32).max(1);
            if since_ms == 0 || now_ms.wrapping_sub(since_ms) < OUTLIER_PERIOD_MS {
                self.outliers_since_ms = if since_ms == 0 { now_ms } else { since_ms };
                return false;
            }

            // The path has really become slower, so the estimate starts again.
            self.rtt_us = 0;
            self.var_us = 0;
        }

        let sample = i64::try_from(sample_us.clamp(1, 60_000_000)).unwrap_or(1);
        if self.is_measured() {
            let rtt = i64::from(self.rtt_us);
            let var = i64::from(self.var_us);
            self.var_us = (var + ((sample - rtt).abs() - var) / 4) as u32;
            self.rtt_us = (rtt + (sample - rtt) / 8).max(1) as u32;
        } else {
            self.rtt_us = sample as u32;
            self.var_us = (sample / 16) as u32;
        }
        true
    }
}

/// The delivery state for one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    /// When the last message was sent.
    pub(super) sent_at: Instant,
    /// When the message with the highest ordinal arrived.
    pub(super) heard_at: Instant,
    /// When the last message with entries was sent.
    pub(super) data_at: Instant,
    /// When the peer is asked for a reply or, if it was already asked, becomes suspected.
    pub(super) deadline: Instant,
    /// When this node must acknowledge the peer's entries.
    pub(super) ack_due: Instant,
    /// When this node requests its missing entries from the peer.
    pub(super) gap_due: Instant,
    /// When the peer was last sent entries that it had requested or had long been missing.
    pub(super) filled_at: Instant,
    /// The ordinal of the first message sent at `filled_at`.
    pub(super) filled_ord: u32,
    /// Ordinal of the last message to the peer.
    pub(super) sent_ord: u32,
    /// Highest ordinal received.
    pub(super) heard_ord: u32,
    /// Ordinal of the last message with entries, until it is echoed; then 0.
    pub(super) data_ord: u32,
    /// The ordinal that must be echoed before `deadline`.
    pub(super) awaited_ord: u32,
    /// The number of the last snapshot that the peer was sent completely, or 0 for none.
    pub(super) snapshot: u32,
    /// The relay named in the peer's latest message.
    pub(super) relay: Option<NodeIndex>,
    pub(super) path: RttEstimator,
    /// The send times of the latest messages, indexed by ordinal modulo `SEND_TIMES`.
    send_times: [u32; SEND_TIMES],
    /// The lowest ordinal whose send time is valid.
    first_timed_ord: u32,
    /// The earliest time of the next retransmission.
    pub(super) retransmit_at: Instant,
    /// The number of consecutive retransmissions.
    pub(super) retransmissions: u8,
    /// The number of consecutive gap requests sent to the peer.
    pub(super) gap_tries: u8,
    /// This node has requested the missing entries that the peer's digest shows.
    pub(super) gap_asked: bool,
    /// The deadline has passed once, and the peer was asked for a reply.
    pub(super) asked: bool,
    /// The peer did not reply and is considered unreachable.
    pub(super) suspected: bool,
    /// The peer sent entries and has not been sent a message since.
    pub(super) unanswered: bool,
    /// The queued message is part of a flush.
    pub(super) flushed: bool,
    /// The queued message is a digest, and this peer was chosen at random to receive it.
    pub(super) random: bool,
    /// The peer refuses entries, so it cannot be the relay.
    pub(super) refuses: bool,
    /// The peer has rows in which this node has no entry.
    pub(super) has_unknown_rows: bool,
    /// The peer was notified that the cluster has converged.
    pub(super) notified: bool,
    /// The peer's messages have no ordinals because it uses another strategy.
    pub(super) unordered: bool,
    /// The last message that should have carried entries had to ask for the peer's digest instead.
    pub(super) was_withheld: bool,
}

impl Unknown for Delivery {
    const UNKNOWN: &'static Self = &Self {
        sent_at: Instant::ZERO,
        heard_at: Instant::ZERO,
        data_at: Instant::ZERO,
        deadline: NEVER,
        ack_due: NEVER,
        gap_due: NEVER,
        filled_at: Instant::ZERO,
        filled_ord: 0,
        sent_ord: 0,
        heard_ord: 0,
        data_ord: 0,
        awaited_ord: 0,
        snapshot: 0,
        relay: None,
        path: RttEstimator { rtt_us: 0, var_us: 0, outliers_since_ms: 0 },
        send_times: [0; SEND_TIMES],
        first_timed_ord: 1,
        retransmit_at: Instant::ZERO,
        retransmissions: 0,
        gap_tries: 0,
        gap_asked: false,
        asked: false,
        suspected: false,
        unanswered: false,
        flushed: false,
        random: false,
        refuses: false,
        has_unknown_rows: false,
        notified: false,
        unordered: false,
        was_withheld: false,
    };
}

impl Delivery {
    /// The earliest deadline for this peer.
    pub(super) fn next_deadline(&self) -> Instant {
        self.deadline.min(self.ack_due).min(self.gap_due)
    }

    /// The acknowledgement to include in the next message to the peer.
    pub(super) fn echo(&self, now: Instant) -> Option<Ack> {
        let held_ms = u32::try_from(since(now, self.heard_at) / 1_000).unwrap_or(u32::MAX);
        (self.heard_ord > 0).then_some(Ack { ord: self.heard_ord, held_ms })
    }

    /// Processes an echo and stops waiting for the message that it acknowledges. Entries sent after that message get
    /// another `loss_timeout_us`. Returns an RTT sample in microseconds if the message's send time is still known.
    ///
    /// `acknowledges` is whether the echo may end the wait. That is always so, unless a test has disabled
    /// [`Rule::Echo`](crate::gossip::Rule::Echo); the peer's digest must then also show all that this node has.
    pub(super) fn handle_echo(
        &mut self,
        echo: Ack,
        acknowledges: bool,
        now: Instant,
        loss_timeout_us: u64,
    ) -> Option<u64> {
        if echo.ord > self.sent_ord {
            return None;
        }

        if echo.ord >= self.data_ord {
            self.data_ord = 0;
        }
        if self.deadline != NEVER && echo.ord >= self.awaited_ord && acknowledges {
            self.asked = false;
            self.deadline = NEVER;
            if self.data_ord > 0 {
                self.awaited_ord = self.data_ord;
                self.deadline = after(self.data_at.max(now), loss_timeout_us);
            }
        }

        self.rtt_sample_us(echo, now)
    }

    /// A lower bound on the RTT, if the send time of the echoed message has been overwritten. That message is older
    /// than the oldest one whose send time is kept.
    pub(super) fn rtt_lower_bound_us(&self, echo: Ack, now: Instant) -> Option<u64> {
        let oldest_kept = self.sent_ord.saturating_sub(SEND_TIMES as u32 - 1);
        let is_overwritten = (self.first_timed_ord..oldest_kept).contains(&echo.ord);
        if is_overwritten { self.rtt_sample_us(Ack { ord: oldest_kept, ..echo }, now) } else { None }
    }

    fn rtt_sample_us(&self, echo: Ack, now: Instant) -> Option<u64> {
        self.since_send(echo.ord, now)?.checked_sub(u64::from(echo.held_ms) * 1_000)
    }

    /// Microseconds since the message with this ordinal was sent, if its send time is still known.
    fn since_send(&self, ord: u32, now: Instant) -> Option<u64> {
        let is_known = ord >= self.first_timed_ord
            && self.sent_ord.checked_sub(ord).is_some_and(|age| (age as usize) < SEND_TIMES)
            && since(now, self.sent_at) <= SEND_TIME_EXPIRY_US;
        if !is_known {
            return None;
        }

        let elapsed = encode_send_time(now).wrapping_sub(self.send_times[ord as usize % SEND_TIMES]);
        Some(u64::from(elapsed) << SEND_TIME_SHIFT)
    }

    /// The ordinal of the next message to the peer.
    pub(super) fn next_ord(&self) -> u32 {
        self.sent_ord.saturating_add(1)
    }

    /// Assigns the next ordinal to an outgoing message and records its send time.
    pub(super) fn record_send(&mut self, now: Instant) {
        if since(now, self.sent_at) > SEND_TIME_EXPIRY_US {
            self.first_timed_ord = self.next_ord();
        }

        self.sent_ord = self.next_ord();
        self.sent_at = now;
        self.send_times[self.sent_ord as usize % SEND_TIMES] = encode_send_time(now);
    }

    /// Marks sent entries for retransmission and returns true, unless the backoff has not expired. The backoff doubles
    /// from `min_us` up to 30 s while retransmissions have no effect.
    pub(super) fn retransmit(&mut self, min_us: u64, now: Instant) -> bool {
        if now < self.retransmit_at {
            return false;
        }

        self.retransmit_at = after(now, (min_us << self.retransmissions.min(6)).min(30_000_000));
        self.retransmissions = self.retransmissions.saturating_add(1);
        self.snapshot = 0;
        true
    }

    /// Stops waiting for echoes of messages sent by this node's previous incarnation.
    pub(super) fn clear_echoes(&mut self) {
        self.deadline = NEVER;
        self.data_ord = 0;
        self.asked = false;
        self.first_timed_ord = self.next_ord();
    }

    /// Whether the last entries or their echo may still be in flight.
    pub(super) fn in_flight(&self, path: RttEstimator, now: Instant) -> bool {
        self.data_ord > 0 && since(now, self.data_at) <= path.rtt_us() + 2 * path.var_us()
    }

    /// Stops assuming that the peer has received what it was sent.
    pub(super) fn reset_assumed(&mut self) {
        self.data_ord = 0;
        self.snapshot = 0;
    }

    /// Marks the peer as unreachable. Stops assuming that it has received what it was sent, and cancels pending
    /// acknowledgements to it.
    pub(super) fn suspect(&mut self) {
        self.deadline = NEVER;
        self.ack_due = NEVER;
        self.gap_due = NEVER;
        self.gap_asked = false;
        self.data_ord = 0;
        self.snapshot = 0;
        self.asked = false;
        self.suspected = true;
        self.unanswered = false;
    }

    /// Resets the state for a new incarnation of the peer. Keeps outgoing ordinals, the RTT estimate and any suspicion.
    pub(super) fn on_new_incarnation(&mut self) {
        let Self { sent_at, sent_ord, path, suspected, .. } = *self;
        *self = Self { sent_at, sent_ord, first_timed_ord: self.next_ord(), path, suspected, ..*Self::UNKNOWN };
    }
}

/// Encodes `now` as 32 bits in units of 2^4 microseconds.
const fn encode_send_time(now: Instant) -> u32 {
    (now.as_micros() >> SEND_TIME_SHIFT) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Instant = Instant::from_millis;

    fn measured(rtt_ms: u64) -> RttEstimator {
        let mut path = RttEstimator::default();
        for _ in 0..40 {
            assert!(path.sample(rtt_ms * 1_000, MS(0)));
        }
        path
    }

    #[test]
    fn before_any_sample_a_long_round_trip_is_assumed() {
        let path = RttEstimator::default();
        assert_eq!((path.rtt_us(), path.var_us(), path.rto_us()), (300_000, 18_750, 475_000));
    }

    #[test]
    fn samples_are_smoothed() {
        let mut path = measured(200);
        assert!(path.rtt_us() == 200_000 && path.var_us() < 10);
        path.sample(280_000, MS(0));
        assert_eq!(path.rtt_us(), 210_000);
        assert!((19_990..20_010).contains(&path.var_us()));
    }

    #[test]
    fn outliers_from_a_suspension_are_discarded() {
        let mut path = measured(200);
        for ms in 0..9 {
            assert!(!path.sample(15_000_000, MS(1_000 + ms)), "outliers should be discarded");
        }
        assert_eq!(path.rtt_us(), 200_000);

        assert!(path.sample(200_000, MS(1_100)));
        assert!(!path.sample(15_000_000, MS(3_100)), "only consecutive outliers should count");
        assert_eq!(path.rtt_us(), 200_000);
    }

    #[test]
    fn persistent_outliers_become_the_new_rtt() {
        let mut path = measured(200);
        assert!(!path.sample(15_000_000, MS(1_000)) && !path.sample(15_000_000, MS(2_999)));
        assert!(path.sample(15_000_000, MS(3_000)));
        assert_eq!(path.rtt_us(), 15_000_000);
        path.sample(15_800_000, MS(3_100));
        assert_eq!(path.rtt_us(), 15_100_000, "later samples should be smoothed again");
    }

    #[test]
    fn a_first_sample_above_five_seconds_is_an_outlier() {
        let mut path = RttEstimator::default();
        path.sample(5_000_001, MS(1));
        assert!(!path.is_measured());
        path.sample(5_000_000, MS(1));
        assert_eq!(path.rtt_us(), 5_000_000);
    }

    /// Handles an echo that also acknowledges entries. Returns the RTT sample.
    fn acknowledge(delivery: &mut Delivery, echo: Ack, now: Instant, loss_timeout_us: u64) -> Option<u64> {
        delivery.handle_echo(echo, true, now, loss_timeout_us)
    }

    /// The state after sending two messages with entries, at 0 and 100 ms.
    fn delivery() -> Delivery {
        let mut delivery = Delivery { deadline: MS(900), awaited_ord: 1, ..*Delivery::UNKNOWN };
        for (ord, ms) in [(1, 0), (2, 100)] {
            delivery.record_send(MS(ms));
            delivery.data_ord = ord;
            delivery.data_at = MS(ms);
        }
        delivery
    }

    #[test]
    fn an_rtt_sample_excludes_the_peers_hold_time() {
        let sample = |ord| acknowledge(&mut delivery(), Ack { ord, held_ms: 50 }, MS(350), 0);
        assert_eq!([sample(1), sample(2)], [Some(300_000), Some(200_000)]);
    }

    #[test]
    fn the_last_eight_send_times_expire_after_an_idle_hour() {
        let sample = |delivery: &mut Delivery, ord, ms| acknowledge(delivery, Ack { ord, held_ms: 0 }, MS(ms), 0);
        let mut delivery = *Delivery::UNKNOWN;
        for ord in 1..=9 {
            delivery.record_send(MS(100 * ord));
        }

        // The ninth send time has replaced the first. Samples are in microseconds.
        let samples = [1, 2, 9].map(|ord| sample(&mut delivery, ord, 1_000));
        assert_eq!(samples, [None, Some(800_000), Some(100_000)]);

        // The last message was sent at 900 ms.
        let hour = 3_600_000;
        assert_eq!(sample(&mut delivery, 9, 900 + hour), Some(hour * 1_000));
        assert_eq!(sample(&mut delivery, 9, 901 + hour), None);

        let mut other = delivery;
        other.record_send(MS(900 + hour));
        assert!(sample(&mut other, 9, 901 + hour).is_some(), "send times should survive a one-hour pause");

        delivery.record_send(MS(1_000 + hour));
        let samples = [9, 10].map(|ord| sample(&mut delivery, ord, 1_200 + hour));
        assert_eq!(samples, [None, Some(200_000)]);

        // After either side restarts, earlier messages yield no samples.
        delivery.clear_echoes();
        assert_eq!(sample(&mut delivery, 10, 1_200 + hour), None);

        delivery.record_send(MS(1_300 + hour));
        delivery.on_new_incarnation();
        assert_eq!(sample(&mut delivery, 11, 1_400 + hour), None);
    }

    #[test]
    fn an_overwritten_send_time_yields_a_lower_bound() {
        let bound = |delivery: &Delivery, ord| delivery.rtt_lower_bound_us(Ack { ord, held_ms: 50 }, MS(2_000));
        let mut delivery = *Delivery::UNKNOWN;
        for ord in 1..=10 {
            delivery.record_send(MS(100 * ord));
        }
        let bounds = [0, 1, 2, 3, 11].map(|ord| bound(&delivery, ord));
        assert_eq!(bounds, [None, Some(1_650_000), Some(1_650_000), None, None]);

        delivery.on_new_incarnation();
        for ord in 11..=19 {
            delivery.record_send(MS(100 * ord));
        }
        assert_eq!([10, 11].map(|ord| bound(&delivery, ord)), [None, Some(750_000)]);
    }

    #[test]
    fn an_echo_of_an_unsent_message_is_ignored() {
        let mut delivery = delivery();
        assert_eq!(delivery.handle_echo(Ack { ord: 3, held_ms: 0 }, true, MS(200), 0), None);
        assert_eq!((delivery.deadline, delivery.data_ord), (MS(900), 2));
    }

    #[test]
    fn an_earlier_echo_moves_the_deadline_to_the_later_message() {
        let mut delivery = delivery();

        acknowledge(&mut delivery, Ack { ord: 1, held_ms: 0 }, MS(200), 700_000);
        assert_eq!((delivery.deadline, delivery.awaited_ord, delivery.data_ord), (MS(900), 2, 2));

        acknowledge(&mut delivery, Ack { ord: 1, held_ms: 0 }, MS(300), 700_000);
        assert_eq!(delivery.deadline, MS(900), "a duplicate echo should not move the deadline");

        acknowledge(&mut delivery, Ack { ord: 2, held_ms: 0 }, MS(300), 700_000);
        assert_eq!((delivery.deadline, delivery.data_ord), (NEVER, 0));
    }

    #[test]
    fn entries_are_in_flight_for_a_round_trip_and_two_deviations() {
        let delivery = delivery();
        assert!(
            delivery.in_flight(RttEstimator::default(), MS(437))
                && !delivery.in_flight(RttEstimator::default(), MS(438))
        );
    }

    #[test]
    fn suspicion_cancels_acknowledgements_and_assumptions() {
        let mut delivery = Delivery { snapshot: 3, unanswered: true, ack_due: MS(1), gap_due: MS(1), ..delivery() };
        delivery.suspect();

        assert_eq!(delivery.next_deadline(), NEVER);
        assert_eq!(delivery.snapshot, 0);
        assert!(!delivery.unanswered && delivery.suspected);
    }

    #[test]
    fn a_new_incarnation_keeps_only_ordinals_and_rtt() {
        let mut delivery =
            Delivery { heard_ord: 9, snapshot: 3, notified: true, refuses: true, path: measured(200), ..delivery() };
        delivery.on_new_incarnation();
        assert_eq!((delivery.sent_ord, delivery.sent_at, delivery.path.rtt_us()), (2, MS(100), 200_000));
        assert_eq!((delivery.heard_ord, delivery.snapshot), (0, 0));
        assert!(!delivery.notified && !delivery.refuses);
        assert_eq!(delivery.next_deadline(), NEVER);
    }

    #[test]
    fn a_sample_of_up_to_four_times_the_rto_is_accepted() {
        let max = 4 * measured(200).rto_us();
        assert!(measured(200).sample(max, MS(0)));
        assert!(!measured(200).sample(max + 1, MS(0)));
    }

    #[test]
    fn after_the_first_sample_the_deviation_is_a_sixteenth_of_it() {
        let mut path = RttEstimator::default();
        path.sample(160_000, MS(0));
        assert_eq!((path.rtt_us(), path.var_us(), path.rto_us()), (160_000, 10_000, 300_000));
    }

    #[test]
    fn nothing_is_in_flight_before_entries_are_sent() {
        let delivery = Delivery { data_at: MS(100), ..*Delivery::UNKNOWN };
        assert!(!delivery.in_flight(RttEstimator::default(), MS(100)));
    }
}
