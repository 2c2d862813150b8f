//! Executes the request lines of one client concurrently, but in order.
//!
//! The replica task orders commands only within one queue. All lines in flight therefore use the same queue, and a line
//! that needs the other one waits for them. A read follows the client's own writes through the queue of writes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::sync::RwLock;

use super::Handle;
use super::lines::queue_of;
use crate::replica::Queue;

/// Requests of one client that may be in flight at once.
pub(crate) const PIPELINE_DEPTH: usize = 64;
/// Their replies may take one part in this many of the clients' free memory. The allocator keeps what they have used,
/// and that reduces the pool for later requests.
const REPLY_PARTS: usize = 16;

/// The lines in flight.
struct InFlight {
    queue: Queue,
    /// Each line holds a shared lock.
    lines: Arc<RwLock<()>>,
    /// Each write holds a clone.
    writes: Arc<()>,
}

impl InFlight {
    /// Waits until a line may be queued. Returns its queue, and a guard to keep until it is answered.
    async fn admit(&mut self, needed: Queue) -> (Queue, impl Send + use<>) {
        let write = (needed == Queue::Writes).then(|| Arc::clone(&self.writes));
        let has_writes = Arc::strong_count(&self.writes) > 1;
        let queue = if has_writes { Queue::Writes } else { Queue::Reads };

        if self.queue != queue {
            self.queue = queue;
            // The exclusive lock is granted once all lines in the other queue have been answered.
            drop(self.lines.write().await);
        }

        let line = Arc::clone(&self.lines).read_owned().await;
        (queue, (write, line))
    }
}

impl Handle {
    /// Executes a client's lines on this node, and returns the reply lines in request order.
    pub fn lines<L: AsRef<[u8]> + Send>(
        self,
        lines: impl Stream<Item = L> + Send,
    ) -> impl Stream<Item = Vec<u8>> + Send {
        let in_flight = InFlight { queue: Queue::Reads, lines: Arc::default(), writes: Arc::default() };
        let state = (self.clone(), Box::pin(lines), in_flight);
        let replies = stream::unfold(state, |(handle, mut lines, mut in_flight)| async move {
            let line = lines.next().await?;
            let (queue, guard) = in_flight.admit(queue_of(line.as_ref())).await;
            // Queuing must not be left to the concurrent futures, which can make progress in any order.
            let reply = handle.submit_line(queue, line.as_ref()).await;
            let reply = async move {
                let _guard = guard;
                reply.await
            };
            Some((reply, (handle, lines, in_flight)))
        });

        // Each reply in flight can have the largest entry.
        let pools = &self.status().pools;
        let depth = pools.clients.free() / REPLY_PARTS / pools.entry_bytes.load(Relaxed).max(1);
        replies.buffered(depth.clamp(1, PIPELINE_DEPTH)).filter_map(std::future::ready)
    }
}
