//! A node's disk during a search. A batch stays in flight until a separate step makes it durable, so the search covers
//! every event before and after that step.

use std::rc::Rc;

use rumormill_core::data_type::Application;
use rumormill_core::{Batch, Node, Now, RecoveryError};

use super::hash;

/// A disk's durable batches and the batch in flight. States share the batches.
#[derive(Clone, Default)]
pub(super) struct Disk {
    log: Rc<Vec<(u64, Rc<[u8]>)>>,
    in_flight: Option<(Batch, Rc<[u8]>)>,
}

impl Disk {
    /// Whether a batch is in flight.
    pub(super) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Takes a node's next batch, if one is due and none is in flight. `buffer` is scratch space.
    pub(super) fn take<S: Application>(&mut self, node: &mut Node<S>, now: Now, buffer: &mut Vec<u8>) {
        buffer.clear();
        // Writing to a `Vec` cannot fail.
        if !self.is_writing()
            && let Ok(Some(batch)) = node.poll_persist(now, buffer)
        {
            self.in_flight = Some((batch, Rc::from(&**buffer)));
        }
    }

    /// Makes the batch in flight durable, and returns its number.
    pub(super) fn finish(&mut self) -> Option<u64> {
        let (batch, bytes) = self.in_flight.take()?;
        let log = Rc::make_mut(&mut self.log);
        log.push((batch.number, bytes));
        log.retain(|(number, _)| *number >= batch.forget_before);
        Some(batch.number)
    }

    /// The disk after a crash, without the batch in flight.
    pub(super) fn after_crash(&self) -> Self {
        Self { log: Rc::clone(&self.log), in_flight: None }
    }

    /// Recovers a node from this disk, if it is waiting for recovery.
    pub(super) fn recover<S: Application>(&self, node: &mut Node<S>, now: Now) -> Result<(), RecoveryError> {
        let Some(mut recovery) = node.recovery() else { return Ok(()) };
        for (number, batch) in self.log.iter() {
            recovery.read(*number, batch)?;
        }
        recovery.finish(now).map(drop)
    }

    /// A hash of the durable batches.
    pub(super) fn hash(&self) -> u128 {
        self.log.iter().fold(0, |all, (number, batch)| hash::bytes(hash::word(all, *number), batch))
    }
}
