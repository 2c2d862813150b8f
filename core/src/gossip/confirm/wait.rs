//! Asks the members that `Member::may_overwrite` and `Member::may_power_down` are waiting for.
//!
//! A strategy chooses its peers at random and at its own pace, and most peers of a sensor are asleep. A wait therefore
//! sends its own requests, and knows nothing of the strategy. The program repeats its call after each input, so nothing
//! here stores the list, and the requests end when the calls do.

use super::backoff::{MAX_PAUSE_MS, retry_pause_ms};
use super::copies::copy;
use crate::gossip::{Cause, Gossip, Reasons, Timer, Want};
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// A member counts as out of range after this many requests if it was never heard, and after twice as many otherwise.
const DIRECT_REQUESTS: u8 = 2;
/// A node in incarnation 0 takes a number once it has asked a member in range this often.
const UNNUMBERED_REQUESTS_MAX: u8 = 4;

/// The requests of the current wait.
#[derive(Clone, Copy, Debug)]
pub(in crate::gossip) struct Wait {
    asked_at: Instant,
    /// When the next request is due. Unlike the timer, this is kept once it has passed.
    retry_at: Instant,
    /// A hash of this node's state and view in the last request.
    asked_with: u32,
    /// The number of requests since the last progress.
    requests: u8,
    /// The number of requests to members in range that this node has made in incarnation 0.
    unnumbered_requests: u8,
}

impl Wait {
    pub(in crate::gossip) const NONE: Self =
        Self { asked_at: Instant::ZERO, retry_at: Instant::ZERO, asked_with: 0, requests: 0, unnumbered_requests: 0 };
}

/// What one call of a wait does.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    /// Whether the awaited members are due for [`Gossip::ask_awaited`].
    pub(crate) asks: bool,
    /// Whether they are probably in range, so that no other peer is needed.
    pub(crate) is_direct: bool,
}

impl<S: Storage> Gossip<S> {
    /// Advances a wait that is not over. `heard_at` is when the least recently heard of the awaited members was heard, and
    /// `sum` is this node's short digest.
    pub(crate) fn advance_wait(&mut self, heard_at: Option<Instant>, sum: u64, now: Instant) -> Turn {
        let state = (sum ^ self.view_name()) as u32;
        let wait = &mut self.wait;

        // An answer alone is no progress: a member with a full store would be asked nonstop.
        let has_progressed = heard_at >= Some(wait.asked_at) && state != wait.asked_with;
        let was_abandoned = now.ms_since(wait.retry_at) > MAX_PAUSE_MS;
        if has_progressed || was_abandoned {
            wait.requests = 0;
        }

        let asks = wait.requests == 0 || wait.retry_at <= now;
        let requests = if asks { wait.requests.saturating_add(1) } else { wait.requests };
        let max_direct_requests = if heard_at.is_some() { 2 * DIRECT_REQUESTS } else { DIRECT_REQUESTS };
        let is_direct = requests <= max_direct_requests;
        if asks {
            // Sensors that wait for the same gateway would otherwise keep colliding on a shared channel.
            let pause_ms = retry_pause_ms(requests);
            let pause_ms = if is_direct { pause_ms } else { self.shared.jittered(pause_ms) };
            self.wait =
                Wait { asked_at: now, retry_at: now.plus_ms(pause_ms), asked_with: state, requests, ..self.wait };

            if heard_at.is_none() && requests == DIRECT_REQUESTS + 1 {
                // Look for a neighbour, which also makes up for the discarded messages.
                let every_member = |_: &Self, _| true;
                self.request_digests(Cause::Wait, every_member);
            } else if !is_direct {
                self.ask_neighbour();
            }
        }

        self.shared.timers.set(Timer::Wait, self.wait.retry_at);
        debug_assert!(self.wait.retry_at >= now, "a wait that is not over has a timer ahead");
        Turn { asks, is_direct }
    }

    /// Counts a request to members in range, and leaves incarnation 0 if they keep this node waiting. A peer that knows
    /// an earlier start by that number sees no restart, and omits all that the earlier start has confirmed.
    pub(crate) fn bump_if_unnumbered(&mut self, now: Instant) {
        if self.incarnation() != 0 {
            return;
        }

        self.wait.unnumbered_requests = self.wait.unnumbered_requests.saturating_add(1);
        if self.wait.unnumbered_requests == UNNUMBERED_REQUESTS_MAX {
            self.schedule_incarnation_above(0, now);
        }
    }

    /// Makes the program repeat its call at this time.
    pub(crate) fn wait_until(&mut self, until: Instant) {
        self.shared.timers.set(Timer::Wait, until);
    }

    /// Whether the members that the program is waiting for count as out of range, even if they were heard before.
    pub(crate) fn is_wait_unanswered(&self) -> bool {
        self.wait.requests > 2 * DIRECT_REQUESTS
    }

    /// Asks the neighbour that has waited longest. The confirmation of a member out of range arrives through one of them,
    /// and the strategy polls them only rarely if that member has been missing for long. O(peers).
    fn ask_neighbour(&mut self) {
        let shared = &self.shared;
        let neighbours = shared.peers_by_rank().filter(|peer| shared.is_neighbour(*peer));
        if let Some(peer) = neighbours.min_by_key(|peer| shared.peers.link(*peer).sent_at()) {
            self.request(peer, Reasons::digest(Cause::Wait, Want::Reply));
        }
    }

    /// Queues a request. It carries this node's changes once it is known which of them the member is missing.
    pub(crate) fn ask_awaited(&mut self, member: NodeIndex) {
        if self.has_complete_report(member) {
            self.request(member, copy(Cause::Wait));
        }

        // A plain request is always answered, but a strategy may leave the entries to its next round.
        let may_be_behind = !self.has_caught_up(member) || self.wait.requests > DIRECT_REQUESTS;
        let want = if may_be_behind && self.has_heard(member) { Want::Gap } else { Want::Reply };
        self.request(member, Reasons::digest(Cause::Wait, want));
    }

    /// Discards the queued messages to peers that were never heard and are not `awaited`, as if they had been lost. On a
    /// slow radio, each would delay the wait by its airtime. O(queued messages).
    pub(crate) fn skip_sleepers(&mut self, is_awaited: impl Fn(NodeIndex) -> bool) {
        let peers = &mut self.shared.peers;
        // The head of the queue may be in the middle of a burst.
        let mut is_in_burst = self.sending.is_in_burst();

        // Rotate the queue once: each message that is kept moves to the back.
        let mut first_kept = None;
        while let Some((peer, reasons)) = peers.first()
            && Some(peer) != first_kept
        {
            peers.dequeue();
            let is_kept = is_in_burst || peers.link(peer).heard_at().is_some() || is_awaited(peer);
            if is_kept {
                first_kept.get_or_insert(peer);
                peers.enqueue(peer, reasons);
            }
            is_in_burst = false;
        }
    }

    /// Whether this node has everything that the peers had which it has heard. O(peers).
    pub(crate) fn has_reports_of_neighbours(&self) -> bool {
        self.shared.peers_by_rank().all(|peer| !self.has_heard(peer) || self.has_complete_report(peer))
    }
}
