//! Batching of the library's counter additions.
//!
//! The first addition to a counter queues a [`Batch`]. Later additions join that batch until the replica task closes
//! it, so a hot counter costs one write per batch. Each batch has its own result.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// Maximum number of counters with an open batch.
pub(crate) const OPEN_BATCHES_MAX: usize = 1 << 17;

/// The result of a batch, once it has one. `T` is the result of a write.
pub(crate) type BatchResult<T> = watch::Receiver<Option<T>>;

/// Additions to one counter that are written together.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    pub(super) name: Arc<str>,
    /// Only changes under the lock of [`OpenBatches`], and only while the batch is open.
    delta: Arc<AtomicI64>,
    pub(super) result: watch::Sender<Option<T>>,
}

/// The writers' side of a [`Batch`].
#[derive(Debug)]
struct OpenBatch<T> {
    sum: Arc<AtomicI64>,
    result: BatchResult<T>,
}

type Open<T> = HashMap<Arc<str>, OpenBatch<T>>;

/// The batches that still accept additions, by counter name.
#[derive(Debug)]
pub(crate) struct OpenBatches<T>(Mutex<Open<T>>);

impl<T> OpenBatches<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    fn lock(&self) -> MutexGuard<'_, Open<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    /// Adds to the counter's open batch, or opens one and passes it to `enqueue`. Returns `None` if that fails.
    pub(crate) fn add(
        &self,
        name: &Arc<str>,
        delta: i64,
        enqueue: impl FnOnce(Batch<T>) -> bool,
    ) -> Option<BatchResult<T>> {
        let mut open = self.lock();
        if let Some(OpenBatch { sum, result }) = open.get(name)
            && let Some(total) = sum.load(Relaxed).checked_add(delta)
        {
            sum.store(total, Relaxed);
            return Some(result.clone());
        }
        if open.len() >= OPEN_BATCHES_MAX {
            return None;
        }

        // The lock keeps the replica task from closing the batch before it is listed as open.
        let sum = Arc::new(AtomicI64::new(delta));
        let (sender, result) = watch::channel(None);
        let is_queued = enqueue(Batch { name: Arc::clone(name), delta: Arc::clone(&sum), result: sender });
        if !is_queued {
            return None;
        }
        open.insert(Arc::clone(name), OpenBatch { sum, result: result.clone() });
        Some(result)
    }

    /// Makes the next addition to a counter open a new batch.
    pub(crate) fn close(&self, name: &str) {
        self.lock().remove(name);
    }

    /// Closes a batch if it is still open, and returns its sum.
    pub(super) fn take(&self, batch: &Batch<T>) -> i64 {
        let mut open = self.lock();
        // A newer batch may be open under this name, after `close` or an overflow of the sum. That one stays open.
        if open.get(&batch.name).is_some_and(|current| Arc::ptr_eq(&current.sum, &batch.delta)) {
            open.remove(&batch.name);
        }
        batch.delta.load(Relaxed)
    }
}
