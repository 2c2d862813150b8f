//! Writes the core's batches to the log on a blocking thread, one at a time.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Node, Now};
use rumormill_store::node::{Disk, Written};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::config::Config;
use crate::counts::{Count, Counts};
use crate::task;

/// See the [module](self).
pub(super) struct DiskWriter {
    disk: Disk,
    /// The write in flight, which owns the data directory meanwhile. It returns its clone of `guard`.
    write: Option<JoinHandle<(Written, mpsc::Sender<()>)>>,
    /// See [`Wiring::disk_guard`](super::Wiring::disk_guard).
    guard: mpsc::Sender<()>,
    counts: Arc<Counts>,
    /// See [`Config::simulates_full_disk`].
    simulates_full_disk: fn(&Path) -> bool,
}

impl DiskWriter {
    pub(super) fn new(disk: Disk, guard: mpsc::Sender<()>, config: &Config) -> Self {
        let counts = Arc::clone(&config.counts);
        Self { disk, write: None, guard, counts, simulates_full_disk: config.simulates_full_disk }
    }

    /// Whether the node has a data directory.
    pub(super) fn is_on(&self) -> bool {
        self.disk.is_on()
    }

    /// Whether the last write found the disk full.
    pub(super) fn is_full(&self) -> bool {
        self.disk.is_full()
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.disk.is_deleted()
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    pub(super) fn bytes_in_flight(&self) -> usize {
        self.disk.bytes_in_flight()
    }

    /// Starts to write the next batch, if one is due and none is in flight. Returns whether it did.
    pub(super) fn start_write(&mut self, node: &mut Node<Heap>, now: Now) -> bool {
        if self.is_writing() {
            return false;
        }
        let Some(write) = self.disk.next_write(node, now) else { return false };

        // The write continues even if the replica task is dropped. Without a guard of its own, shutdown would report
        // the data directory as released while the write still holds it.
        let guard = self.guard.clone();
        let counts = Arc::clone(&self.counts);
        let simulates_full_disk = self.simulates_full_disk;
        self.write = Some(task::spawn_blocking(move || {
            let started = Instant::now();
            if simulates_full_disk(write.folder()) {
                return (write.reject(), guard);
            }
            let written = write.run();
            counts.add(Count::DiskMicros, started.elapsed().as_micros() as u64);
            (written, guard)
        }));
        true
    }

    /// Runs a function with the disk on a blocking thread. No write may be in flight.
    pub(super) async fn lend<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Disk) -> T + Send + 'static,
    ) -> io::Result<T> {
        let mut disk = std::mem::replace(&mut self.disk, Disk::new(None));
        let guard = self.guard.clone();
        let (result, disk, _guard) = task::spawn_blocking(move || (work(&mut disk), disk, guard)).await?;
        self.disk = disk;
        Ok(result)
    }

    /// Waits for the write in flight. Never resolves if there is none. Cancelling the call loses nothing.
    pub(super) async fn finished(&mut self) -> io::Result<Written> {
        let Some(handle) = &mut self.write else { return std::future::pending().await };
        let result = handle.await;
        self.write = None;
        result.map(|(written, _)| written).map_err(io::Error::other)
    }

    /// Passes the result of [`DiskWriter::finished`] to the core, which commits the batch or rolls it back.
    ///
    /// # Errors
    /// The contents of the disk are unknown, so the node has to stop.
    pub(super) fn handle_written(&mut self, node: &mut Node<Heap>, now: Now, written: Written) -> io::Result<()> {
        self.disk.handle_written(node, now, written)
    }
}
