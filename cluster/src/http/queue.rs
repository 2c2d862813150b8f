//! A queue to one client that is bounded in bytes as well as in length, so that a stalled client holds little memory.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::buffers::OWN_BYTES;
use crate::memory::pool::{Direction, Pool, Reservation};

struct Queued<T> {
    item: T,
    /// The item's share of the queue's bytes.
    _permit: OwnedSemaphorePermit,
    reservation: Reservation,
}

pub(super) struct Sender<T> {
    items: mpsc::Sender<Queued<T>>,
    free_bytes: Arc<Semaphore>,
    max_bytes: u32,
    pool: Arc<Pool>,
}

pub(super) struct Receiver<T> {
    items: mpsc::Receiver<Queued<T>>,
    /// The server buffers an item until it asks for the next.
    last: Option<Reservation>,
}

/// An item larger than `max_bytes` fits only into an empty queue.
pub(super) fn channel<T>(max_len: usize, max_bytes: u32, pool: &Arc<Pool>) -> (Sender<T>, Receiver<T>) {
    let (items, receiver) = mpsc::channel(max_len);
    let free_bytes = Arc::new(Semaphore::new(max_bytes as usize));
    (Sender { items, free_bytes, max_bytes, pool: Arc::clone(pool) }, Receiver { items: receiver, last: None })
}

impl<T> Sender<T> {
    fn permits(&self, bytes: usize) -> u32 {
        bytes.min(self.max_bytes as usize) as u32
    }

    /// What the pool is charged for an item whose permits were just acquired.
    fn charge(&self, bytes: usize) -> usize {
        let queued_bytes = self.max_bytes as usize - self.free_bytes.available_permits();
        if queued_bytes > OWN_BYTES { bytes } else { 0 }
    }

    /// Waits for space, and only then builds an item of about `bytes` bytes. Returns `None` if the client has gone, the
    /// pool stays exhausted, or `item` returns `None`.
    pub(super) async fn send_with(&self, bytes: usize, item: impl FnOnce() -> Option<T>) -> Option<()> {
        let place = self.items.reserve().await.ok()?;
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(self.permits(bytes)).await.ok()?;
        let mut reservation = Reservation::new(&self.pool, Direction::Output);
        if !reservation.wait_for_up_to(self.charge(bytes)).await {
            return None;
        }

        place.send(Queued { item: item()?, _permit: permit, reservation });
        Some(())
    }

    /// Waits for space for an item that is already allocated. Returns `None` if the client has gone.
    pub(super) async fn send(&self, item: T, bytes: usize) -> Option<()> {
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(self.permits(bytes)).await.ok()?;
        let mut reservation = Reservation::new(&self.pool, Direction::Output);
        reservation.set(self.charge(bytes));
        self.items.send(Queued { item, _permit: permit, reservation }).await.ok()
    }

    /// Returns whether the item was queued.
    pub(super) fn try_send(&self, item: T, bytes: usize) -> bool {
        let Ok(permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(self.permits(bytes)) else { return false };
        let mut reservation = Reservation::new(&self.pool, Direction::Output);
        let charge = self.charge(bytes);
        if charge > 0 {
            if self.pool.is_tight() {
                return false;
            }
            if !reservation.try_set(charge) {
                return false;
            }
        }

        self.items.try_send(Queued { item, _permit: permit, reservation }).is_ok()
    }

    pub(super) async fn closed(&self) {
        self.items.closed().await;
    }
}

impl<T> Receiver<T> {
    pub(super) async fn recv(&mut self) -> Option<T> {
        self.last = None;
        let Queued { item, reservation, .. } = self.items.recv().await?;
        self.last = Some(reservation);
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_bounds_apply_and_an_oversized_item_travels_alone() {
        let (sender, mut receiver) = channel(2, 10, &Pool::new(0));

        // The queue takes two items, of 10 bytes together.
        assert!(sender.try_send(6, 6));
        assert!(!sender.try_send(6, 6), "too many bytes");
        assert!(sender.try_send(4, 4));
        assert!(!sender.try_send(0, 0), "too many items");

        assert_eq!(receiver.recv().await, Some(6));
        assert!(!sender.try_send(99, 99));
        assert_eq!(receiver.recv().await, Some(4));
        assert!(sender.try_send(99, 99));

        drop(receiver);
        assert_eq!(sender.send(1, 1).await, None);
    }
}
