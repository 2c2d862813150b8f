//! Counters.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use tokio::sync::Notify;

use super::watch::{Source, Watch};
use super::write::PendingWrite;
use crate::error::Error;
use crate::handle::Handle;
use crate::keyspace::Subscription;
use crate::replica::Op;
use crate::supervisor::Supervisor;

/// A counter that all members share. Concurrent additions are never lost or counted twice.
///
/// It uses one key for each member that has added to it. These keys count towards
/// [`max_keys`](crate::Builder::max_keys).
#[derive(Clone)]
pub struct Counter {
    node: Arc<Supervisor>,
    name: Arc<str>,
}

fn total(handle: &Handle, name: &str) -> i64 {
    handle.index().counter(name).unwrap_or(0).clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

impl Counter {
    pub(super) fn new(node: &Arc<Supervisor>, name: &str) -> Self {
        Self { node: Arc::clone(node), name: name.into() }
    }

    /// The total known to this node, saturated to the range of `i64`. It includes a local addition once that
    /// [`add`](Self::add) has completed.
    #[must_use]
    pub fn get(&self) -> i64 {
        total(self.node.handle(), &self.name)
    }

    /// Adds to the counter. This is cheap and needs no `.await`.
    ///
    /// Additions are buffered in memory while earlier ones are being written or the node is joining. A crash loses the
    /// buffered additions, usually those of the last few milliseconds. An addition is applied before any later write of
    /// the caller. Additions to one counter may be combined into one write, unless a [`reset`](Self::reset) comes
    /// between them.
    pub fn add(&self, delta: i64) -> PendingWrite {
        let handle = self.node.handle();
        PendingWrite::submitted(handle, handle.add_to_counter(&self.name, delta))
    }

    /// Removes all additions that this node has seen. Concurrent additions on other members remain.
    ///
    /// While the cluster is at [feature level](crate::Builder::feature_level) 0, if another member adds concurrently
    /// with the reset, all of that member's earlier additions can reappear in the total.
    #[must_use = "await it, or `detach` it"]
    pub fn reset(&self) -> PendingWrite {
        PendingWrite::submit(self.node.handle(), Op::CounterDelete { name: Arc::clone(&self.name) })
    }

    /// Reports the current total, and then each new total.
    #[must_use]
    pub fn watch(&self) -> Watch<i64> {
        let handle = self.node.handle().clone();
        Watch::new(Totals { changed: handle.index().watch_counter(&self.name), handle, reported: None })
    }
}

impl Debug for Counter {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Counter").field("name", &self.name).field("value", &self.get()).finish_non_exhaustive()
    }
}

struct Totals {
    handle: Handle,
    changed: Subscription<Notify>,
    reported: Option<i64>,
}

impl Source<i64> for Totals {
    async fn next(&mut self) -> Result<i64, Error> {
        loop {
            let total = total(&self.handle, self.changed.name());
            if self.reported.replace(total) != Some(total) {
                return Ok(total);
            }
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                _ = self.handle.status().stopped() => return Err(self.handle.status().stop_error()),
            }
        }
    }
}
