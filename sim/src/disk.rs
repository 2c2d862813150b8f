//! A simulated disk: a log of opaque batches, each of which becomes durable after a delay.

use std::collections::VecDeque;
use std::sync::Arc;

use rand_core::{Rng as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_core::Batch;

use crate::Micros;

/// How a disk behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Writes succeed.
    #[default]
    Works,
    /// Writes fail for lack of space.
    Full,
    /// The disk is stalled. The batch in flight resumes when the disk works again.
    Stands,
    /// The next batch fails and may or may not be stored. Then the disk works again.
    Fails,
}

/// The result of writing a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The batch is durable.
    Durable,
    /// The disk was full, and nothing was stored.
    NoRoom,
    /// The write failed, and the batch may or may not be stored.
    Failed,
}

#[derive(Clone, Debug)]
struct InFlight {
    batch: Batch,
    bytes: Arc<[u8]>,
    due_us: Micros,
    fits: bool,
}

/// A node's disk. As with a real data directory, at most one batch is in flight.
///
/// Whether the batch in flight survives a power cut is random. So is whether obsolete batches are deleted immediately
/// or later, because the node must handle both.
#[derive(Clone, Debug)]
pub struct Disk {
    batches: VecDeque<(u64, Arc<[u8]>)>,
    in_flight: Option<InFlight>,
    condition: Condition,
    max_us: Micros,
    random: XorShiftRng,
}

impl Disk {
    /// Creates an empty disk on which a write takes a random time of up to `max_us` microseconds.
    #[must_use]
    pub fn new(max_us: Micros, seed: u64) -> Self {
        let random = XorShiftRng::seed_from_u64(seed ^ u64::from_be_bytes(*b"the disk"));
        Self { batches: VecDeque::new(), in_flight: None, condition: Condition::Works, max_us, random }
    }

    /// Iterates over the stored batches in order.
    pub fn batches(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.batches.iter().map(|(number, bytes)| (*number, &**bytes))
    }

    /// Returns whether a batch is in flight.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Sets the maximum duration of later writes.
    pub fn set_most_us(&mut self, max_us: Micros) {
        self.max_us = max_us;
    }

    /// Sets the disk's behaviour.
    pub fn set_condition(&mut self, condition: Condition) {
        self.condition = condition;
    }

    /// Starts writing a batch.
    ///
    /// # Panics
    /// Another batch is in flight.
    pub fn write(&mut self, now: Micros, batch: Batch, bytes: &[u8]) {
        assert!(self.in_flight.is_none(), "only one batch may be in flight at a time");
        let due_us = now + 1 + self.random.next_u64() % self.max_us.max(1);
        let fits = self.condition != Condition::Full;
        self.in_flight = Some(InFlight { batch, bytes: Arc::from(bytes), due_us, fits });
    }

    /// Returns when the batch in flight completes; `None` if there is none or the disk is stalled.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Micros> {
        let in_flight = self.in_flight.as_ref()?;
        (self.condition != Condition::Stands).then_some(in_flight.due_us)
    }

    /// Returns the number and result of the batch that has completed by `now`, if any.
    pub fn poll(&mut self, now: Micros) -> Option<(u64, Written)> {
        if self.poll_timeout()? > now {
            return None;
        }

        let number = self.in_flight.as_ref()?.batch.number;
        if self.condition == Condition::Fails {
            self.condition = Condition::Works;
            self.cut_power();
            return Some((number, Written::Failed));
        }

        let in_flight = self.in_flight.take()?;
        if !in_flight.fits {
            return Some((number, Written::NoRoom));
        }
        self.keep(in_flight);
        Some((number, Written::Durable))
    }

    /// Simulates a power cut or crash: the batch in flight is randomly kept or lost.
    pub fn cut_power(&mut self) {
        let survives = self.random.next_u64().is_multiple_of(2);
        let Some(in_flight) = self.in_flight.take() else { return };
        if in_flight.fits && survives {
            self.keep(in_flight);
        }
    }

    fn keep(&mut self, InFlight { batch, bytes, .. }: InFlight) {
        debug_assert!(
            self.batches.back().is_none_or(|(last, _)| last + 1 == batch.number),
            "batch numbers must be consecutive"
        );
        self.batches.push_back((batch.number, bytes));

        let defers_deletion = self.random.next_u64().is_multiple_of(4);
        while !defers_deletion && self.batches.front().is_some_and(|(number, _)| *number < batch.forget_before) {
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_DELAY_US: u64 = 1_000;

    fn batch(number: u64) -> Batch {
        Batch { number, forget_before: 0 }
    }

    #[test]
    fn batch_is_durable_only_after_its_delay() {
        let mut disk = Disk::new(MAX_DELAY_US, 1);
        let written_us = 5;

        disk.write(written_us, batch(1), b"one");
        let due_us = disk.poll_timeout().unwrap();
        assert!((written_us + 1..=written_us + MAX_DELAY_US).contains(&due_us));

        assert_eq!(disk.poll(due_us - 1), None);
        assert_eq!(disk.batches().count(), 0);

        assert_eq!(disk.poll(due_us), Some((1, Written::Durable)));
        assert_eq!(disk.batches().collect::<Vec<_>>(), [(1, &b"one"[..])]);
        assert_eq!(disk.poll_timeout(), None);
        assert!(!disk.is_busy());
    }

    #[test]
    fn power_cut_loses_at_most_the_batch_in_flight() {
        let mut survivals = 0;
        for seed in 0..1_000 {
            let mut disk = Disk::new(MAX_DELAY_US, seed);
            disk.write(0, batch(1), b"one");
            disk.poll(MAX_DELAY_US);
            disk.write(MAX_DELAY_US, batch(2), b"two");

            disk.cut_power();

            assert!(!disk.is_busy(), "seed {seed}");
            assert_eq!(disk.batches().next(), Some((1, &b"one"[..])), "seed {seed}");
            survivals += disk.batches().count() - 1;
        }

        // The batch in flight survives about half of the power cuts.
        assert!((450..550).contains(&survivals), "{survivals}");
    }

    #[test]
    fn full_disk_stores_nothing_and_allows_a_retry() {
        let mut disk = Disk::new(MAX_DELAY_US, 1);

        disk.set_condition(Condition::Full);
        disk.write(0, batch(1), b"one");
        disk.set_condition(Condition::Works);
        assert_eq!(disk.poll(MAX_DELAY_US), Some((1, Written::NoRoom)));
        assert_eq!(disk.batches().count(), 0);

        disk.write(MAX_DELAY_US, batch(1), b"one");
        assert_eq!(disk.poll(2 * MAX_DELAY_US), Some((1, Written::Durable)));
        assert_eq!(disk.batches().count(), 1);
    }

    #[test]
    fn stalled_disk_resumes_its_batch() {
        let mut disk = Disk::new(MAX_DELAY_US, 1);
        disk.write(0, batch(1), b"one");

        disk.set_condition(Condition::Stands);
        assert_eq!(disk.poll_timeout(), None);
        assert_eq!(disk.poll(5 * MAX_DELAY_US), None);

        disk.set_condition(Condition::Works);
        assert_eq!(disk.poll(5 * MAX_DELAY_US), Some((1, Written::Durable)));
    }
}
