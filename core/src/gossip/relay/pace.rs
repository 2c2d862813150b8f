//! The time between two flushes, where nobody has chosen one: it follows the network, the number of members and the load.

use super::delivery::{after, since};
use super::{INTERVAL_MS, Relay};
use crate::gossip::shared::Shared;
use crate::storage::Storage;
use crate::time::Instant;

/// A flush adds half of the time to the next one to the delay of a change, so it is worth little to have more flushes than
/// this in a round trip.
const FLUSHES_PER_TRIP: u64 = 4;
/// The shortest and the longest time between two flushes under load, in microseconds. Shorter ones cost more than they bring,
/// because processes need some time to wake up.
const LEAST_US: u64 = 8_000;
const MOST_US: u64 = 100_000;
/// A flush is a message to each peer: with many peers there are fewer flushes. In microseconds.
const PER_PEER_US: u64 = 500;
/// Up to five changes in four intervals are a light load. To wait for a flush then gathers almost nothing, and costs a timer at two
/// nodes. So the interval is this many times shorter.
const SHORTER: u64 = 4;
/// So many changes may come faster than that before the load counts as heavy. Twice as many are remembered.
const BURST_CHANGES: u64 = 16;

/// The time between two flushes under load in a network with this round trip, in microseconds.
fn adapted_us(rtt_us: u64, peers: usize) -> u64 {
    (rtt_us / FLUSHES_PER_TRIP).max(PER_PEER_US * peers as u64).clamp(LEAST_US, MOST_US)
}

/// The mean time between two changes of the heaviest load that is light, in microseconds.
fn light_us(adapted_us: u64) -> u64 {
    adapted_us * 4 / 5
}

impl<S: Storage> Relay<S> {
    /// Sets the time between two flushes: the chosen one, that of network and load, or the default.
    pub(super) fn pace(&mut self, shared: &Shared<S>, now: Instant) {
        self.is_adapted = shared.adaptive_interval && shared.chosen_interval().is_none();
        self.pace_with(self.adapted_us(shared), shared, now);
    }

    fn pace_with(&mut self, adapted_us: u64, shared: &Shared<S>, now: Instant) {
        self.is_light = self.is_adapted && since(self.drained_at, now) <= BURST_CHANGES * light_us(adapted_us);
        self.interval_us = if self.is_light {
            adapted_us / SHORTER
        } else if self.is_adapted {
            adapted_us
        } else {
            u64::from(shared.chosen_interval().unwrap_or(INTERVAL_MS)) * 1_000
        };
    }

    /// Counts a change of any member as load. Each member sees all changes, so all come to the same interval.
    #[inline(never)]
    pub(super) fn count_load(&mut self, shared: &Shared<S>, now: Instant) {
        let adapted_us = self.adapted_us(shared);
        let light_us = light_us(adapted_us);
        self.drained_at = after(self.drained_at.max(now), light_us).min(after(now, 2 * BURST_CHANGES * light_us));
        self.pace_with(adapted_us, shared, now);
    }

    fn adapted_us(&self, shared: &Shared<S>) -> u64 {
        // The first flushes find out what the round trip is.
        let rtt_us = if self.path.is_measured() { self.path.rtt_us() } else { 0 };
        adapted_us(rtt_us, shared.ranks.len().saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::adapted_us;

    #[test]
    fn the_interval_follows_the_round_trip_and_the_number_of_peers() {
        for (rtt_us, peers, expected) in [
            (200, 4, 8_000),
            (60_000, 4, 15_000),
            (60_000, 48, 24_000),
            (300_000, 4, 75_000),
            (1_000_000, 4, 100_000),
            (200, 1_000, 100_000),
        ] {
            assert_eq!(adapted_us(rtt_us, peers), expected, "{rtt_us} {peers}");
        }
    }
}
