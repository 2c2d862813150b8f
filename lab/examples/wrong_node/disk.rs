//! A driver that reports changes as durable too early. It writes the correct data, but late.

use rumormill_core::storage::Heap;
use rumormill_core::{Node, Now};

use super::defects::Defect;

/// The size of each batch's header: its number and its length.
const HEAD: usize = 16;

/// Whether the node has a disk.
pub(crate) fn is_used(defect: Defect) -> bool {
    defect == Defect::AcknowledgesEarly
}

/// Recovers a node that is waiting for its disk from the stored batches. Unreadable data is silently dropped.
pub(crate) fn recover(node: &mut Node<Heap>, now: Now, mut kept: &[u8]) {
    let Some(mut recovery) = node.recovery() else { return };
    while let Some((head, rest)) = kept.split_at_checked(HEAD) {
        let word = |at: usize| head[at..at + 8].iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        let number = word(0);
        let length = word(8) as usize;
        let Some((batch, rest)) = rest.split_at_checked(length) else { break };
        if recovery.read(number, batch).is_err() {
            break;
        }
        kept = rest;
    }

    let _ = recovery.finish(now);
}

/// Reports all the node's batches as durable, and returns them to be written later.
pub(crate) fn claim_durable(node: &mut Node<Heap>, now: Now) -> Vec<Vec<u8>> {
    let mut claimed = Vec::new();
    let mut batch = Vec::new();
    while let Ok(Some(written)) = node.poll_persist(now, &mut batch) {
        let head = [written.number.to_be_bytes(), (batch.len() as u64).to_be_bytes()].concat();
        claimed.push([head, std::mem::take(&mut batch)].concat());
        node.handle_persisted(now, written.number);
    }
    claimed
}
