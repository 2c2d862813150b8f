//! Pauses the input while the queue of changes that wait for the disk is full.

use rumormill_core::data_type::Application;
use rumormill_core::{Node, Now};
use rumormill_store::node::{Disk, Write};

/// Whether input waits for the disk.
#[derive(Default)]
pub(crate) struct Backpressure {
    /// A batch that was taken from the queue to free it, and is due to be written.
    pub(crate) write: Option<Write>,
    pub(crate) is_paused: bool,
    /// A wait for the disk timed out, so input does not pause again until a batch completes.
    pub(crate) has_timed_out: bool,
}

impl Backpressure {
    /// Whether the next line must wait because a change in it could not be staged. If the queue is full, first tries
    /// to take a batch from it.
    pub(crate) fn must_wait(
        &mut self,
        node: &mut Node<impl Application>,
        disk: &mut Disk,
        now: impl Fn() -> Now,
    ) -> bool {
        if !node.is_backlogged() {
            self.is_paused = false;
            return false;
        }

        if self.write.is_none() {
            self.write = disk.next_write(node, now());
        }

        self.is_paused = disk.is_busy() && !self.has_timed_out;
        self.is_paused
    }
}
