//! The ticks of strategy `rumor`, which spread the counter periodically instead of pushing each change.

use super::{MAX_RETRY_INTERVAL_MS, Rumor, Timer};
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
    pub(super) fn tick(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.stop_if_converged(shared) {
            return;
        }

        self.rounds += 1;
        self.last_tick = Some(now);
        let pause = self.pause_ms(shared, Lane::Tick, now);

        // `next` becomes the earliest time at which another peer is due.
        let mut next = now.plus_ms(MAX_RETRY_INTERVAL_MS);
        let mut chosen = 0;
        let mut draw = Draw::default();
        while let Some(peer) = shared.draw(&mut draw) {
            if !shared.is_undecided(peer) {
                continue;
            }

            let link = *shared.peers.link(peer);
            // Any message sent to the peer within the last interval also carried the counter.
            let spaced_at = link.sent_at().map_or(Instant::ZERO, |at| at.plus_ms(shared.interval(Lane::Tick)));
            let at = link.next_digest(shared.key()).max(spaced_at);
            if at > now {
                next = next.min(at);
                continue;
            }
            if chosen == shared.round_size {
                next = now;
                break;
            }

            let want = if link.unanswered() >= 1 { Want::Reply } else { Want::Nothing };
            let why = Reasons { lane: Some(Lane::Tick), ..Reasons::digest(Cause::Tick, want) };
            shared.peers.enqueue(peer, why);
            next = next.min(now.plus_ms(DIGEST_RETRY_INTERVAL_MS));
            chosen += 1;
        }

        shared.timers.set(Timer::Tick, next.max(now.plus_ms(pause)));
    }
}
