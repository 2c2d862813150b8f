//! Bounds the total memory of all connections' buffers.
//!
//! A connection has [`CONNECTION_BYTES`] of its own. Anything beyond comes from one shared [`Pool`], so clients with
//! small requests and replies keep working while others have exhausted it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The buffer memory that a connection may use without the pool.
pub(super) const CONNECTION_BYTES: usize = 16 << 10;

/// The memory that connections share.
#[derive(Debug)]
pub(super) struct Pool {
    size: usize,
    used: AtomicUsize,
}

impl Pool {
    pub(super) fn new(size: usize) -> Arc<Self> {
        Arc::new(Self { size, used: AtomicUsize::new(0) })
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn free(&self) -> usize {
        self.size.saturating_sub(self.used.load(Relaxed))
    }

    /// Whether connections should stop using memory that only makes them faster.
    pub(super) fn is_tight(&self) -> bool {
        self.free() < self.size / 2
    }
}

/// A part of the pool, which is returned on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Reservation {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        Self { pool: Arc::clone(pool), bytes: 0 }
    }

    pub(super) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size even if the pool is exhausted, for memory that is already allocated.
    #[inline]
    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.pool.used.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }

    /// Changes the size, unless it grows by more than is free.
    pub(super) fn try_set(&mut self, bytes: usize) -> bool {
        let fits = bytes.saturating_sub(self.bytes) <= self.pool.free();
        if fits {
            self.set(bytes);
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
