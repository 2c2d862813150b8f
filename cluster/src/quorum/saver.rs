//! Writes a member's [record](super::record) on a blocking thread, whenever it has changed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::line::Descent;
use super::record::{self, Record, Saved};
use super::roster::Kinds;
use crate::task;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct DataDirectory {
    path: PathBuf,
    /// Keeps shutdown waiting for a write.
    guard: mpsc::Sender<()>,
}

/// A write that has completed.
struct Written {
    saved: Saved,
    has_swapped: bool,
}

/// See the [module](self).
pub(super) struct Saver {
    disk: Option<DataDirectory>,
    /// The random id of this node's storage. A node that may have lost writes gets a new one.
    pub(super) storage: u64,
    pub(super) saved: Saved,
    /// The kinds of the voters, for the next write.
    pub(super) kinds: Arc<Kinds>,
    /// Only one write is in flight, because two could finish out of order, or damage both files.
    write: Option<JoinHandle<io::Result<Written>>>,
    /// Since when the record has been waiting for the disk.
    pub(super) unsaved_since: Option<Instant>,
    /// The next log has to replace the current one.
    is_swapping: bool,
}

impl Saver {
    /// Also returns what the previous process has saved. Blocks while it reads.
    pub(super) fn open(disk: Option<(&Path, &mpsc::Sender<()>)>) -> (Self, Saved) {
        let (loaded, storage) = disk.and_then(|(folder, _)| record::load(folder)).unwrap_or_default();

        // A new storage id has yet to be saved, together with the record.
        let record = if storage.is_some() { loaded.record.clone() } else { Record::default() };
        let saver = Self {
            disk: disk.map(|(path, guard)| DataDirectory { path: path.into(), guard: guard.clone() }),
            storage: storage.unwrap_or_else(record::random_id),
            saved: Saved { record, ..loaded.clone() },
            kinds: Arc::clone(&loaded.kinds),
            write: None,
            unsaved_since: None,
            is_swapping: false,
        };
        (saver, loaded)
    }

    pub(super) fn folder(&self) -> Option<&Path> {
        Some(&self.disk.as_ref()?.path)
    }

    /// Rule *Swap*: makes the next write replace the log too.
    pub(super) fn swap_logs(&mut self) {
        self.is_swapping = self.disk.is_some();
    }

    pub(super) fn is_swapping(&self) -> bool {
        self.is_swapping
    }

    /// Starts a write if one is needed, and none is in flight.
    pub(super) fn start(&mut self, record: &Record, descent: &Descent) {
        let is_same = self.saved.record == *record && self.saved.descent == *descent && self.saved.kinds == self.kinds;
        if self.write.is_some() || (is_same && !self.is_swapping) {
            return;
        }

        let saved = Saved { record: record.clone(), descent: descent.clone(), kinds: Arc::clone(&self.kinds) };
        let Some(DataDirectory { path, guard }) = self.disk.clone() else {
            // A diskless node forgets its vote in a restart. It also gets a new storage id, so no majority of the
            // current voters counts it.
            self.saved = saved;
            return;
        };

        let is_retry = self.unsaved_since.is_some();
        self.unsaved_since.get_or_insert_with(Instant::now);

        let storage = self.storage;
        let replaced = self.is_swapping.then(|| self.saved.descent.clone());
        let write = move || {
            match &replaced {
                Some(old) => record::swap_logs(&path, old, &saved, storage)?,
                None => record::save(&path, &saved, storage)?,
            }
            Ok(Written { saved, has_swapped: replaced.is_some() })
        };
        self.write = Some(task::spawn(async move {
            if is_retry {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            // The write owns the guard, because it continues even if this task is dropped.
            let (result, _guard) = task::spawn_blocking(move || (write(), guard)).await?;
            result
        }));
    }

    /// Waits for the write in flight. Never resolves if there is none. Cancelling the call loses nothing.
    pub(super) async fn finished(&mut self) -> io::Result<()> {
        let Some(write) = &mut self.write else { return std::future::pending().await };
        let result = write.await;
        self.write = None;

        let Written { saved, has_swapped } = result??;
        self.saved = saved;
        self.unsaved_since = None;
        self.is_swapping &= !has_swapped;
        Ok(())
    }
}
