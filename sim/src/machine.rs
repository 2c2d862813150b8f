//! The interface between the simulator and a node.

use std::assert_matches;

use rumormill_core::causality::Sum;
use rumormill_core::data_type::Application;
use rumormill_core::id::NodeIndex;
use rumormill_core::storage::{HUGE_ENTRY_BYTES, HUGE_TEXT_BYTES, LARGE_ENTRY_BYTES, LARGE_TEXT_BYTES};
use rumormill_core::{Batch, Instant, Member, Node, Now, RecoveryError, Rejected, Transmit};

use crate::frame::Frame;

/// A node that the simulator can drive: the inputs and outputs of [`Node`], and accessors for its state.
pub trait Machine {
    /// Handles a line without its newline, or a compact message in the simulator's framing.
    ///
    /// # Errors
    /// The node rejected the input.
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected>;

    /// Handles a message for the node in seat `to`. See [`Cluster::let_nodes_overhear`](crate::Cluster::let_nodes_overhear).
    fn overhear_line(&mut self, _now: Now, _to: usize, _line: &[u8]) {}

    /// Runs due timers.
    fn handle_timeout(&mut self, now: Now);

    /// Appends the next pending message, including its newline. Returns `None` if there is none.
    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit>;

    /// Returns the deadline for [`Machine::handle_timeout`]. After an input it is in the future, because due timers
    /// have already run. A [`Node`] or [`Member`] also checks its invariants here, even in a release build.
    fn poll_timeout(&self) -> Option<Instant>;

    /// Appends the next batch for the disk. Returns `None` if none is due or the node has no disk.
    fn poll_persist(&mut self, _now: Now, _batch: &mut Vec<u8>) -> Option<Batch> {
        None
    }

    /// Reports that the batch with this number is durable.
    fn handle_persisted(&mut self, _now: Now, _number: u64) {}

    /// Reports that the disk was too full for the batch with this number.
    fn handle_disk_full(&mut self, _now: Now, _number: u64) {}

    /// Loads the stored batches, if the node is waiting for recovery.
    ///
    /// # Errors
    /// The node cannot recover from these batches.
    fn recover(&mut self, _now: Now, _batches: &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<(), RecoveryError> {
        Ok(())
    }

    /// Returns a peer's id, or `None` if the peer's index is its rank among the sorted ids of all `seats`.
    fn peer(&self, _peer: NodeIndex, _seats: usize) -> Option<&str> {
        None
    }

    /// Returns a digest that is equal on nodes with the same state.
    fn digest(&self) -> Sum;

    /// Returns whether the node knows that all members have its state.
    fn is_settled(&self) -> bool;

    /// Returns the maximum size of a message to a peer, including the newline.
    fn max_message_bytes(&self) -> usize;

    /// Summarizes the node's state, for test failure messages.
    fn summary(&self) -> String {
        format!("{:?}, settled: {}, next: {:?}", self.digest(), self.is_settled(), self.poll_timeout())
    }
}

/// The methods that a node and a member have in common.
macro_rules! driven {
    () => {
        fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
            match Frame::open(line) {
                Some((from, message)) => self.handle_compact(now, from, message),
                None => Self::handle_line(self, now, line),
            }
        }

        fn handle_timeout(&mut self, now: Now) {
            Self::handle_timeout(self, now);
        }

        fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
            // A `Vec` is never full.
            Self::poll_transmit(self, now, line).unwrap_or_default()
        }

        fn poll_persist(&mut self, now: Now, batch: &mut Vec<u8>) -> Option<Batch> {
            Self::poll_persist(self, now, batch).unwrap_or_default()
        }

        fn handle_persisted(&mut self, now: Now, number: u64) {
            Self::handle_persisted(self, now, number);
        }

        fn handle_disk_full(&mut self, now: Now, number: u64) {
            Self::handle_disk_full(self, now, number);
        }

        fn is_settled(&self) -> bool {
            Self::is_settled(self)
        }
    };
}

/// A node that has not joined a cluster yet has an empty state.
impl<S: Application> Machine for Node<S> {
    driven!();

    fn poll_timeout(&self) -> Option<Instant> {
        if let Some(member) = self.member() {
            member.assert_invariants();
        }
        Self::poll_timeout(self).map(|wakeup| wakeup.at)
    }

    fn recover(&mut self, now: Now, batches: &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<(), RecoveryError> {
        let Some(mut recovery) = self.recovery() else { return Ok(()) };
        for (number, batch) in batches {
            recovery.read(number, batch)?;
        }
        recovery.finish(now).map(drop)
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        Machine::peer(self.member()?, peer, seats)
    }

    fn max_message_bytes(&self) -> usize {
        self.member().map_or(self.config().max_message_bytes, Machine::max_message_bytes)
    }

    fn digest(&self) -> Sum {
        self.member().map_or_default(Member::digest)
    }

    fn summary(&self) -> String {
        self.member().map_or_else(|| "waiting for init".to_owned(), Machine::summary)
    }
}

impl<S: Application> Machine for Member<S> {
    driven!();

    fn poll_timeout(&self) -> Option<Instant> {
        self.assert_invariants();
        Self::poll_timeout(self).map(|wakeup| wakeup.at)
    }

    fn overhear_line(&mut self, now: Now, _: usize, line: &[u8]) {
        if let Some((from, message)) = Frame::open(line) {
            let heard = self.handle_overheard(now, from, message);
            assert_matches!(heard, Ok(()) | Err(Rejected::Stranger), "an overheard message was refused: {heard:?}");
        }
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        let members = &self.replica().causality.members;
        (members.listed() != seats || members.known() > seats).then(|| self.id(peer))
    }

    fn max_message_bytes(&self) -> usize {
        let entry_bytes = match self.store().map.text_bytes() {
            HUGE_TEXT_BYTES => HUGE_ENTRY_BYTES,
            LARGE_TEXT_BYTES => LARGE_ENTRY_BYTES,
            _ => 0,
        };
        self.config().max_message_bytes + entry_bytes
    }

    fn digest(&self) -> Sum {
        Self::digest(self)
    }

    fn summary(&self) -> String {
        let store = self.store();
        format!(
            "{:?}, set: {}, counter: {}, map: {}, settled: {}, next: {:?}",
            self.digest(),
            store.set.len(),
            store.counter.value(),
            store.map.len(),
            self.is_settled(),
            self.poll_timeout()
        )
    }
}

impl<M: Machine + ?Sized> Machine for Box<M> {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        (**self).handle_line(now, line)
    }

    fn overhear_line(&mut self, now: Now, to: usize, line: &[u8]) {
        (**self).overhear_line(now, to, line);
    }

    fn handle_timeout(&mut self, now: Now) {
        (**self).handle_timeout(now);
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        (**self).poll_transmit(now, line)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        (**self).poll_timeout()
    }

    fn poll_persist(&mut self, now: Now, batch: &mut Vec<u8>) -> Option<Batch> {
        (**self).poll_persist(now, batch)
    }

    fn handle_persisted(&mut self, now: Now, number: u64) {
        (**self).handle_persisted(now, number);
    }

    fn handle_disk_full(&mut self, now: Now, number: u64) {
        (**self).handle_disk_full(now, number);
    }

    fn recover(&mut self, now: Now, batches: &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<(), RecoveryError> {
        (**self).recover(now, batches)
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        (**self).peer(peer, seats)
    }

    fn digest(&self) -> Sum {
        (**self).digest()
    }

    fn is_settled(&self) -> bool {
        (**self).is_settled()
    }

    fn max_message_bytes(&self) -> usize {
        (**self).max_message_bytes()
    }

    fn summary(&self) -> String {
        (**self).summary()
    }
}
