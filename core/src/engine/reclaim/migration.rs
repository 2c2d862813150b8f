//! Assigns deadlines to the values that were written at feature level 0, in batches after the switch to level 1.
//!
//! Until its batch has run, a value is treated as at level 0: it stays visible, and a peer that receives it or a
//! recovery that loads it starts the whole TTL.

use super::Engine;
use super::expiry::{Expiry, NEVER};
use crate::replicated::Product;
use crate::storage::{Part as _, Storage};
use crate::time::Instant;

/// The slots of the map that one timer step visits.
const BATCH_SLOTS: u32 = 4_096;

#[derive(Clone)]
pub(super) struct Migration<S: Storage> {
    /// The deadlines of level 0.
    expiry: S::Chosen<Expiry<S>>,
    next_slot: u32,
}

impl<S: Product> Engine<S> {
    /// Called on the switch to level 1. Migrates the first batch.
    pub(in crate::engine) fn start_migration(&mut self, now: Instant) {
        let expiry = self.level0.expiry.take();
        self.level0.migration = expiry.and_then(|expiry| S::Chosen::new(Migration { expiry, next_slot: 0 }));
        self.migrate(now);
    }

    /// Migrates the next batch of slots, and sets the timer for the one after it.
    pub(super) fn migrate(&mut self, now: Instant) {
        let Some(Migration { expiry, next_slot }) = self.level0.migration.as_deref_mut() else { return };
        let slots = self.replica.store.map.slots();
        let start = *next_slot;
        let end = slots.min(start.saturating_add(BATCH_SLOTS));
        *next_slot = end;

        for at in start..end {
            let has_started = self.replica.store.map.start_keyspace_lifetime(at);
            if has_started {
                expiry.carry_over(&mut self.replica, at);
            }
        }

        if end < slots {
            self.gossip.schedule_expiry(now.plus_ms(1));
        } else {
            self.gossip.schedule_expiry(NEVER);
            self.level0.migration = None;
        }
    }
}
