//! Measures how long the writes of peers take to reach this node: its wall clock minus their timestamps.

use super::Engine;
use crate::causality::{Dot, Entry};
use crate::replicated::{LwwMap, Outcome, Product, Replicated as _};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Now;

/// Maximum number of delays that are kept. A lower limit on rumors reduces it.
const DELAYS_KEPT: usize = 256;

/// The delays of the writes that arrived last.
#[derive(Clone)]
pub(super) struct Arrivals<S: Storage> {
    /// A ring buffer.
    delays_us: S::PerRumor<u64>,
    /// The position of the next delay.
    next: usize,
}

impl<S: Storage> Arrivals<S> {
    #[inline(always)]
    pub(super) fn new(limits: &Limits) -> Self {
        Self { delays_us: S::PerRumor::with_limit(limits.rumors.min(DELAYS_KEPT)), next: 0 }
    }

    fn record(&mut self, delay_us: u64) {
        if self.next >= self.delays_us.limit().min(DELAYS_KEPT) {
            self.next = 0;
        }

        match self.delays_us.get_mut(self.next) {
            Some(oldest) => *oldest = delay_us,
            None => _ = self.delays_us.push(delay_us),
        }
        self.next += 1;
    }
}

impl<S: Product> Engine<S> {
    /// Records the delay of a merged entry, if the entry is a peer's write or deletion and has changed the map.
    #[inline]
    pub(super) fn record_arrival(&mut self, dot: Dot, entry: &Entry<'_>, outcome: Outcome, now: Now) {
        let Some(arrivals) = self.arrivals.as_deref_mut() else { return };
        let has_changed_state = matches!(outcome, Outcome::News | Outcome::TooFarAhead { news: true });
        if !has_changed_state || !LwwMap::<S>::owns(entry.tag) {
            return;
        }

        // After a restart, peers also return this node's own writes.
        let causality = &self.replica.causality;
        if causality.rows.get(dot.row).node != causality.members.me()
            && let Some(wall_us) = now.wall_us
            && let Some(stamp_us) = LwwMap::<S>::stamp_of(entry)
        {
            arrivals.record(wall_us.saturating_sub(stamp_us));
        }
    }

    /// How long the recent writes of peers took to arrive, in no particular order.
    pub(crate) fn arrival_delays_us(&self) -> &[u64] {
        self.arrivals.as_deref().map_or(&[], |arrivals| &arrivals.delays_us)
    }
}
