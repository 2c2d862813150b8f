//! What a node knows about its link to one peer. The only evidence is which messages were answered.

use crate::gossip::NEVER;
use crate::time::Instant;

/// Each stage of a failing link lasts for this many unanswered messages.
const MESSAGES_PER_STAGE: u8 = 4;
/// The minimum interval between two messages with the same digest to a peer that has not responded.
pub(in crate::gossip) const DIGEST_RETRY_INTERVAL_MS: u64 = 500;

/// Whether a peer answers. Any message from the peer counts as an answer, and makes the link responsive. Every four
/// messages without one move the link a step to the right:
///
/// ```text
/// Unknown ────▶ OutOfRange
/// Responsive ─▶ Doubtful ─▶ Lost
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gossip) enum LinkState {
    /// The peer has never been in range, but has hardly been tried.
    Unknown,
    /// The peer has never been in range. It is probably several hops away.
    OutOfRange,
    Responsive,
    /// On a lossy link, that is common, so the peer gets four more attempts.
    Doubtful,
    /// The peer was in range. It is probably down, asleep or partitioned.
    Lost,
}

impl LinkState {
    /// Whether the next message will probably arrive.
    pub(in crate::gossip) const fn is_healthy(self) -> bool {
        matches!(self, Self::Unknown | Self::Responsive)
    }

    /// Whether the peer has been in range, and probably still is.
    pub(in crate::gossip) const fn is_neighbour(self) -> bool {
        matches!(self, Self::Responsive | Self::Doubtful)
    }

    /// Whether the peer is unlikely to answer.
    pub(in crate::gossip) const fn is_distant(self) -> bool {
        matches!(self, Self::Lost | Self::OutOfRange)
    }
}

/// The kinds of message, ordered by how much it means if one stays unanswered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::gossip) enum MessageKind {
    /// Only a digest. The node that completes an agreement sends one to every peer.
    Notice,
    Entries,
    Request,
}

/// The link to one incarnation of a peer.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Link {
    /// [`NEVER`] if there was no such message.
    heard_at: Instant,
    sent_at: Instant,
    /// The hash of the digest and view in the last message to the peer.
    sent_key: u64,
    /// The messages sent since the peer was last heard.
    unanswered: u8,
    /// The messages sent since the link entered its state, or since the last answer.
    attempts: u8,
    state: LinkState,
    /// The last tick to the peer requested an answer, and the peer has not been heard since.
    pub(in crate::gossip) is_asked: bool,
    /// The highest kind among the unanswered messages. Only a node with spanning trees records it.
    unanswered_kind: MessageKind,
}

impl Link {
    /// A link that has not been tried.
    pub(super) const NEW: Self = Self {
        heard_at: NEVER,
        sent_at: NEVER,
        sent_key: 0,
        unanswered: 0,
        attempts: 0,
        state: LinkState::Unknown,
        is_asked: false,
        unanswered_kind: MessageKind::Notice,
    };

    pub(in crate::gossip) const fn state(&self) -> LinkState {
        self.state
    }

    /// A message with the digest and view `key` was sent to the peer. Returns true if the peer has become distant.
    pub(in crate::gossip) fn record_sent(&mut self, key: u64, now: Instant) -> bool {
        let was_distant = self.state.is_distant();
        self.sent_at = now;
        self.sent_key = key;

        self.unanswered = self.unanswered.saturating_add(1);
        self.attempts += 1;
        if self.attempts >= MESSAGES_PER_STAGE {
            self.degrade();
        }
        self.state.is_distant() && !was_distant
    }

    /// Records what the message that was just sent has contained.
    pub(in crate::gossip) fn record_kind(&mut self, kind: MessageKind) {
        self.unanswered_kind = self.unanswered_kind.max(kind);
    }

    fn degrade(&mut self) {
        self.attempts = 0;
        self.state = match self.state {
            LinkState::Unknown | LinkState::OutOfRange => LinkState::OutOfRange,
            LinkState::Responsive => LinkState::Doubtful,
            LinkState::Doubtful | LinkState::Lost => LinkState::Lost,
        };
    }

    /// A message from the peer to this node has arrived.
    pub(in crate::gossip) fn mark_heard(&mut self, now: Instant) {
        self.state = LinkState::Responsive;
        self.attempts = 0;
        self.unanswered = 0;
        self.heard_at = now;
        self.is_asked = false;
        self.unanswered_kind = MessageKind::Notice;
    }

    /// A message from the peer to another member has arrived. That does not prove that the peer hears this node.
    pub(in crate::gossip) fn mark_overheard(&mut self) {
        self.state = match self.state {
            LinkState::Unknown => LinkState::Responsive,
            LinkState::OutOfRange => LinkState::Lost,
            state @ (LinkState::Responsive | LinkState::Doubtful | LinkState::Lost) => state,
        };
    }

    /// The peer runs, but will not answer.
    pub(in crate::gossip) fn mark_out_of_range(&mut self) {
        self.state = LinkState::OutOfRange;
    }

    /// Other members have confirmed that the peer is running and knows the cluster.
    pub(in crate::gossip) fn mark_confirmed(&mut self) {
        self.state = if self.heard_at == NEVER { LinkState::Unknown } else { LinkState::Responsive };
        self.attempts = 0;
        self.unanswered = 0;
    }

    /// The peer may have lost its state, so its earlier messages prove nothing. Its next one resolves the doubt.
    pub(in crate::gossip) fn mark_suspected(&mut self) {
        self.heard_at = NEVER;
        if self.state.is_healthy() {
            self.degrade();
        }
    }

    /// When the peer was last heard.
    pub(in crate::gossip) fn heard_at(&self) -> Option<Instant> {
        (self.heard_at != NEVER).then_some(self.heard_at)
    }

    /// Whether the peer was heard at most `ms` milliseconds ago.
    pub(in crate::gossip) fn was_heard_within(&self, ms: u64, now: Instant) -> bool {
        self.heard_at().is_some_and(|at| now.ms_since(at) <= ms)
    }

    /// When the last message to the peer was sent.
    pub(in crate::gossip) fn sent_at(&self) -> Option<Instant> {
        (self.sent_at != NEVER).then_some(self.sent_at)
    }

    /// The number of messages sent since the peer was last heard.
    pub(in crate::gossip) const fn unanswered(&self) -> u8 {
        self.unanswered
    }

    /// Whether the peer was sent more than notices, and nothing suggests that they arrive.
    pub(in crate::gossip) fn is_silent(&self) -> bool {
        self.unanswered > 0 && self.unanswered_kind > MessageKind::Notice && self.state != LinkState::Responsive
    }

    /// Whether the peer has ignored a request, and the next message will degrade its link.
    pub(in crate::gossip) fn is_failing(&self, now: Instant) -> bool {
        let owes_answer = self.unanswered_kind == MessageKind::Request;
        let is_overdue = owes_answer && now.ms_since(self.sent_at) > DIGEST_RETRY_INTERVAL_MS;
        is_overdue && self.unanswered >= MESSAGES_PER_STAGE - 1
    }

    /// Whether the last message to the peer carried the digest and view `key`.
    pub(in crate::gossip) fn was_sent(&self, key: u64) -> bool {
        self.sent_at != NEVER && self.sent_key == key
    }

    /// The earliest time at which `key` may be sent. An unanswered digest is not repeated while its answer may be in
    /// flight.
    pub(in crate::gossip) fn next_digest(&self, key: u64) -> Instant {
        let is_repeated = self.unanswered > 0 && self.was_sent(key);
        if is_repeated { self.sent_at.plus_ms(DIGEST_RETRY_INTERVAL_MS) } else { Instant::ZERO }
    }

    /// Whether the peer was heard within the last `ms` milliseconds, or has not had time to send a first response.
    pub(in crate::gossip) fn is_fresh(&self, now: Instant, ms: u64) -> bool {
        if self.heard_at == NEVER { self.state.is_healthy() } else { self.was_heard_within(ms, now) }
    }
}

#[cfg(test)]
mod tests {
    use super::LinkState::{Doubtful, Lost, OutOfRange, Responsive, Unknown};
    use super::*;

    const MS: fn(u64) -> Instant = Instant::from_millis;

    /// The link to a peer that was never heard, after this many unanswered messages.
    fn unheard(unanswered: usize) -> Link {
        after_unanswered(Link::NEW, unanswered)
    }

    /// The link to a peer that was heard at 0 ms, after this many unanswered messages.
    fn heard(unanswered: usize) -> Link {
        let mut link = Link::NEW;
        link.mark_heard(MS(0));
        after_unanswered(link, unanswered)
    }

    fn after_unanswered(mut link: Link, messages: usize) -> Link {
        for _ in 0..messages {
            link.record_sent(7, MS(0));
        }
        link
    }

    #[test]
    fn every_four_unanswered_messages_degrade_a_link_and_one_answer_restores_it() {
        let counts = [0, 3, 4, 7, 8, 300];
        assert_eq!(counts.map(|count| heard(count).state()), [Responsive, Responsive, Doubtful, Doubtful, Lost, Lost]);
        assert_eq!([3, 4, 300].map(|count| unheard(count).state()), [Unknown, OutOfRange, OutOfRange]);

        let mut link = unheard(300);
        assert_eq!(link.unanswered(), u8::MAX);
        link.mark_heard(MS(1));
        assert_eq!((link.state(), link.unanswered(), link.heard_at()), (Responsive, 0, Some(MS(1))));
    }

    #[test]
    fn only_the_message_that_makes_a_peer_distant_reports_it() {
        let mut link = heard(0);

        for message in 1..=20 {
            let has_become_distant = link.record_sent(7, MS(0));
            assert_eq!(has_become_distant, message == 8, "message {message}");
        }
    }

    #[test]
    fn overhearing_shows_that_a_peer_is_in_range_but_is_no_answer() {
        for (mut link, state) in [(unheard(3), Responsive), (unheard(4), Lost), (heard(4), Doubtful)] {
            let unanswered = link.unanswered();
            link.mark_overheard();
            assert_eq!((link.state(), link.unanswered()), (state, unanswered));
        }
    }

    #[test]
    fn a_suspected_peer_is_not_healthy_until_it_is_confirmed() {
        for (mut link, state) in [(heard(0), Doubtful), (unheard(0), OutOfRange)] {
            link.mark_suspected();
            assert_eq!((link.state(), link.heard_at()), (state, None));
            link.mark_confirmed();
            assert_eq!(link.state(), Unknown);
        }
    }

    #[test]
    fn an_unanswered_digest_is_not_repeated_within_500_ms() {
        let mut link = Link::NEW;
        link.record_sent(7, MS(1_000));
        assert_eq!(link.next_digest(7), MS(1_500));
        assert_eq!(link.next_digest(8), Instant::ZERO, "a different digest should be due immediately");
        link.mark_heard(MS(1_100));
        assert_eq!(link.next_digest(7), Instant::ZERO);
    }

    #[test]
    fn a_peer_is_fresh_if_recently_heard_or_not_yet_overdue() {
        assert!(unheard(3).is_fresh(MS(90_000), 1_000) && !unheard(4).is_fresh(MS(0), 1_000));
        assert!(heard(4).is_fresh(MS(1_000), 1_000) && !heard(0).is_fresh(MS(1_001), 1_000));
    }

    #[test]
    fn a_link_is_failing_only_after_three_messages_and_an_overdue_request() {
        let asked = |unanswered| Link { unanswered_kind: MessageKind::Request, ..heard(unanswered) };
        let overdue = MS(DIGEST_RETRY_INTERVAL_MS + 1);

        assert!(asked(3).is_failing(overdue));
        assert!(!asked(3).is_failing(MS(DIGEST_RETRY_INTERVAL_MS)), "the answer may be in flight");
        assert!(!asked(2).is_failing(overdue), "a single loss is common");
        assert!(!heard(3).is_failing(overdue), "no answer was requested");
    }

    #[test]
    fn an_unanswered_notice_does_not_make_a_peer_silent() {
        let mut link = unheard(1);

        link.record_kind(MessageKind::Notice);
        assert!(!link.is_silent());

        link.record_kind(MessageKind::Entries);
        link.record_kind(MessageKind::Notice);
        assert!(link.is_silent());
    }

    #[test]
    fn was_sent_matches_only_the_last_digest() {
        assert!(!Link::NEW.was_sent(0));
        assert!(unheard(1).was_sent(7) && !unheard(1).was_sent(8));
    }
}
