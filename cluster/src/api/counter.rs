//! Counters.

use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::watch::{Source, Watch};
use super::write::{PendingWrite, ttl_ms};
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
    saturate(handle.index().counter(name).unwrap_or(0))
}

pub(super) fn saturate(total: i128) -> i64 {
    total.clamp(i64::MIN.into(), i64::MAX.into()) as i64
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

    /// Adds to the counter's current window, and returns the total known to this node.
    ///
    /// If there is no window, this opens one that ends after `ttl`. Later additions, also those of [`add`](Self::add),
    /// join the window without extending it, and leave the total with it. Windows that members open concurrently are
    /// added up, so during a partition each side sees only its own additions.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(node: rumormill_cluster::Node) -> Result<(), rumormill_cluster::Error> {
    /// let attempts = node.counter("logins/alice");
    /// if attempts.add_with_ttl(1, Duration::from_secs(60)).await? > 5 {
    ///     println!("too many attempts; retry in {:?}", attempts.ttl().unwrap_or_default());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "await it, or `detach` it"]
    pub fn add_with_ttl(&self, delta: i64, ttl: Duration) -> PendingWrite<i64> {
        let op = Op::CounterAddWithTtl { name: Arc::clone(&self.name), delta, ttl_ms: ttl_ms(ttl) };
        PendingWrite::returning(self.node.handle(), op, |receipt| saturate(receipt.counter))
    }

    /// The time until the current [window](Self::add_with_ttl) ends; `None` if there is none.
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.node.handle().index().counter_ttl(&self.name)
    }

    /// Removes all additions that this node has seen. Concurrent additions on other members remain.
    #[must_use = "await it, or `detach` it"]
    pub fn reset(&self) -> PendingWrite {
        PendingWrite::submit(self.node.handle(), Op::CounterDelete { name: Arc::clone(&self.name) })
    }

    /// Reports the current total, and then each new total.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), rumormill_cluster::Error> {
    /// # let network = rumormill_cluster::test_util::Network::new();
    /// # let [node] = network.start(["one"]).await;
    /// let visits = node.counter("visits");
    /// let mut totals = visits.watch();
    /// assert_eq!(totals.next().await?, 0);
    /// visits.add(3);
    /// assert_eq!(totals.next().await?, 3);
    /// # Ok(())
    /// # }
    /// ```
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
            if self.reported != Some(total) {
                self.reported = Some(total);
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
