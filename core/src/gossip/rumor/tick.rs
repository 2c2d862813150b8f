//! The ticks of strategy `rumor`, which spread the counter periodically instead of pushing each change.
//!
//! A client can ask how long its addition took to reach all peers. A node with clients therefore requests
//! acknowledgements as soon as its additions pause, and in return requests fewer answers under load.

use super::{MAX_RETRY_INTERVAL_MS, Rumor, Timer};
use crate::causality::Rows;
use crate::gossip::Cause;
use crate::gossip::fanout::Draw;
use crate::gossip::peers::{DIGEST_RETRY_INTERVAL_MS, Reasons};
use crate::gossip::policy::Policy as _;
use crate::gossip::shared::Shared;
use crate::header::Want;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Rumor<S> {
    const HAS_CLIENTS: bool = S::ADJUSTABLE || S::LIMITS.clients > 0;

    /// Notes a local addition. One that has to wait for the interval after a tick shows that the node is under load.
    #[inline]
    pub(super) fn note_addition(&mut self, shared: &Shared<S>, now: Instant) {
        if Self::HAS_CLIENTS {
            self.is_adding = self.last_tick.is_some_and(|last| last.plus_ms(shared.interval(Lane::Tick)) > now);
        }
    }

    /// Schedules a tick for a change of the counter. It follows one interval after the last tick, and never coincides
    /// with the change.
    #[inline]
    pub(super) fn schedule_tick(&self, shared: &mut Shared<S>, now: Instant) {
        let interval = shared.interval(Lane::Tick);
        let at = match self.last_tick.map(|last| last.plus_ms(interval)) {
            Some(next) if next > now => next,
            Some(_) | None => now.plus_ms(interval),
        };
        shared.timers.advance(Timer::Tick, at);
    }

    pub(super) fn arm_tick(shared: &mut Shared<S>, now: Instant) {
        if !shared.timers.is_armed(Timer::Tick) {
            let at = now.plus_ms(shared.interval(Lane::Tick));
            shared.timers.set(Timer::Tick, at);
        }
    }

    /// Sends this node's counter to `fanout` random peers that may answer, and are not known to have it.
    pub(super) fn tick(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if self.stop_if_converged(shared) {
            return;
        }

        self.rounds += 1;
        self.last_tick = Some(now);
        let pause = self.pause_ms(shared, Lane::Tick, now);

        let is_adding = Self::HAS_CLIENTS && self.is_adding;
        self.is_adding = false;
        let own_row = if Self::HAS_CLIENTS && !is_adding { rows.newest_of(shared.me()) } else { None };
        let awaited_seq = own_row.map_or(0, |row| rows.get(row).frontier);

        // `next` becomes the earliest time at which another peer is due.
        let mut next = if is_adding { now } else { now.plus_ms(MAX_RETRY_INTERVAL_MS) };
        let mut chosen = 0;
        let mut draw = Draw::default();
        while let Some(peer) = shared.draw(&mut draw) {
            if !shared.is_undecided(peer) {
                continue;
            }

            let link = *shared.peers.link(peer);
            // Any message sent to the peer within the last interval also carried the counter.
            let spaced_at = link.sent_at().map_or(Instant::ZERO, |at| at.plus_ms(shared.interval(Lane::Tick)));
            let awaits_ack = shared.peers.own_acked(peer) < awaited_seq;
            // No answer is in flight unless one was requested.
            let may_repeat = awaits_ack && !link.is_asked;
            let at = if may_repeat { spaced_at } else { link.next_digest(shared.key()).max(spaced_at) };
            if at > now {
                next = next.min(at);
                continue;
            }
            if chosen == shared.round_size {
                next = now;
                break;
            }

            let is_news = Self::HAS_CLIENTS && !link.was_sent(shared.key());
            let max_unanswered = if is_news { 2 } else { 1 };
            let want = if awaits_ack || link.unanswered() >= max_unanswered { Want::Reply } else { Want::Nothing };
            let why = Reasons { lane: Some(Lane::Tick), ..Reasons::digest(Cause::Tick, want) };
            shared.peers.enqueue(peer, why);
            if Self::HAS_CLIENTS {
                shared.peers.link_mut(peer).is_asked = want == Want::Reply;
            }
            next = next.min(now.plus_ms(DIGEST_RETRY_INTERVAL_MS));
            chosen += 1;
        }

        shared.timers.set(Timer::Tick, next.max(now.plus_ms(pause)));
    }
}
