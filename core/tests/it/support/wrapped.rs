//! Lets a test watch or change some of the calls that the simulator makes on a node.

use std::ops::{Deref, DerefMut};

use rumormill_core::storage::Heap;
use rumormill_core::{Batch, Instant, Node, NodeIndex, Now, RecoveryError, Rejected, Sum, Transmit};
use rumormill_sim::{Frame, Machine};

/// A node with a test's additions. The provided methods are those of [`Machine`], and only call the node.
pub(crate) trait Wrapper {
    type Inner: Machine;

    fn inner(&self) -> &Self::Inner;

    fn inner_mut(&mut self) -> &mut Self::Inner;

    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.inner_mut().handle_line(now, line)
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        self.inner_mut().poll_transmit(now, line)
    }

    fn poll_persist(&mut self, now: Now, batch: &mut Vec<u8>) -> Option<Batch> {
        self.inner_mut().poll_persist(now, batch)
    }

    fn recover(&mut self, now: Now, batches: &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<(), RecoveryError> {
        self.inner_mut().recover(now, batches)
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        self.inner().peer(peer, seats)
    }

    fn summary(&self) -> String {
        self.inner().summary()
    }
}

/// Makes a [`Machine`] of a [`Wrapper`], to which it dereferences.
#[derive(Debug)]
pub(crate) struct Wrapped<W>(pub(crate) W);

impl<W> Deref for Wrapped<W> {
    type Target = W;

    fn deref(&self) -> &W {
        &self.0
    }
}

impl<W> DerefMut for Wrapped<W> {
    fn deref_mut(&mut self) -> &mut W {
        &mut self.0
    }
}

impl<W: Wrapper> Machine for Wrapped<W> {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.0.handle_line(now, line)
    }

    fn overhear_line(&mut self, now: Now, to: usize, line: &[u8]) {
        self.0.inner_mut().overhear_line(now, to, line);
    }

    fn handle_timeout(&mut self, now: Now) {
        self.0.inner_mut().handle_timeout(now);
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        self.0.poll_transmit(now, line)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.0.inner().poll_timeout()
    }

    fn poll_persist(&mut self, now: Now, batch: &mut Vec<u8>) -> Option<Batch> {
        self.0.poll_persist(now, batch)
    }

    fn handle_persisted(&mut self, now: Now, number: u64) {
        self.0.inner_mut().handle_persisted(now, number);
    }

    fn handle_disk_full(&mut self, now: Now, number: u64) {
        self.0.inner_mut().handle_disk_full(now, number);
    }

    fn recover(&mut self, now: Now, batches: &mut dyn Iterator<Item = (u64, &[u8])>) -> Result<(), RecoveryError> {
        self.0.recover(now, batches)
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        self.0.peer(peer, seats)
    }

    fn digest(&self) -> Sum {
        self.0.inner().digest()
    }

    fn is_settled(&self) -> bool {
        self.0.inner().is_settled()
    }

    fn max_message_bytes(&self) -> usize {
        self.0.inner().max_message_bytes()
    }

    fn summary(&self) -> String {
        self.0.summary()
    }
}

/// Like [`Machine::poll_transmit`], but a message to a peer has the compact form.
pub(crate) fn poll_compact(node: &mut Node<Heap>, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
    const FRAME_BYTES: usize = 16;

    if node.next_peer().is_none() {
        return Machine::poll_transmit(node, now, line);
    }

    let mut message = Vec::new();
    let max_bytes = node.config().max_message_bytes - FRAME_BYTES;
    let to = node.poll_compact(now, max_bytes, &mut message).expect("a `Vec` is never full")?;
    let member = node.member().expect("the node has peers");
    Frame::put(member.id(member.me()), &message, line);
    Some(Transmit::Gossip(to))
}
