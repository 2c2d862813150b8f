//! A node's disk during a search. A batch stays in flight until a separate step makes it durable, so the search covers
//! every event before and after that step.

use std::rc::Rc;

use rumormill_core::data_type::Application;
use rumormill_core::{Batch, Node, Now, RecoveryError};

use super::hash;

/// What a disk has, and the batch under way. States share the batches.
#[derive(Clone, Default)]
pub(super) struct Disk {
    log: Rc<Vec<(u64, Rc<[u8]>)>>,
    under_way: Option<(Batch, Rc<[u8]>)>,
}

impl Disk {
    /// Whether a batch is under way.
    pub(super) fn is_writing(&self) -> bool {
        self.under_way.is_some()
    }

    /// Takes the next batch of a node, if one is due and none is under way. `buffer` is used for it.
    pub(super) fn take<S: Application>(&mut self, node: &mut Node<S>, now: Now, buffer: &mut Vec<u8>) {
        buffer.clear();
        // To write into a `Vec` cannot fail.
        if !self.is_writing()
            && let Ok(Some(batch)) = node.poll_persist(now, buffer)
        {
            self.under_way = Some((batch, Rc::from(&**buffer)));
        }
    }

    /// The batch under way is durable. Gives its number.
    pub(super) fn finish(&mut self) -> Option<u64> {
        let (batch, bytes) = self.under_way.take()?;
        let log = Rc::make_mut(&mut self.log);
        log.push((batch.number, bytes));
        log.retain(|(number, _)| *number >= batch.forget_before);
        Some(batch.number)
    }

    /// The disk after a crash. The batch under way is gone.
    pub(super) fn after_crash(&self) -> Self {
        Self { log: Rc::clone(&self.log), under_way: None }
    }

    /// A node reads it, if it waits for that.
    pub(super) fn recover<S: Application>(&self, node: &mut Node<S>, now: Now) -> Result<(), RecoveryError> {
        let Some(mut recovery) = node.recovery() else { return Ok(()) };
        self.log.iter().try_for_each(|(number, batch)| recovery.read(*number, batch))?;
        recovery.finish(now).map(drop)
    }

    /// A hash of what it has.
    pub(super) fn hash(&self) -> u128 {
        self.log.iter().fold(0, |all, (number, batch)| hash::bytes(hash::word(all, *number), batch))
    }
}
