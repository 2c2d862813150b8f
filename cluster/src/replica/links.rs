//! Divides the memory for outgoing gossip among the connections.
//!
//! A message may always use what the pool has free. Replication must progress with any pool, so an idle link may also
//! send one ordinary message, and the links take turns with huge ones. A slow link does not keep that turn from the
//! others. The core is told the limit before it writes a message, so nothing is written only to be dropped.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::Instant;

use crate::memory::pool::{Direction, Pool, Reservation, SLOW_TIME};
use crate::transport::{BULK_BYTES, Bytes, HUGE_BYTES};

/// A message of this size to a member that is catching up counts as supplying it. It is half the core's smallest
/// window.
pub(super) const SUPPLY_BYTES: usize = 8 << 10;
/// The places in a queue that only bulk messages may take during a transfer. Digests pile up behind it and are soon
/// repeated, but a dropped part would be sent again only after a long timeout.
const BULK_RESERVE: usize = 2;
/// A link may have recovered since a transfer that ended this long ago.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

/// From queueing a huge message until it was delivered or abandoned.
type Transfer = Range<Instant>;

/// The connection to a peer.
pub(super) struct Link {
    pub(super) id: u64,
    queue: mpsc::Sender<Bytes>,
    /// The previous huge message. Each bulk message that is queued or in flight has a clone.
    previous: Arc<Mutex<Option<Transfer>>>,
    /// When the latest huge message was queued, until it is delivered.
    huge: Weak<Instant>,
    /// A message of at least [`SUPPLY_BYTES`] was queued since the last tick.
    pub(super) has_supplied: bool,
}

impl Link {
    pub(super) fn new(id: u64, queue: mpsc::Sender<Bytes>) -> Self {
        Self { id, queue, previous: Arc::default(), huge: Weak::new(), has_supplied: false }
    }

    pub(super) fn is_transmitting(&self) -> bool {
        Arc::strong_count(&self.previous) > 1
    }

    fn has_huge(&self) -> bool {
        self.huge.strong_count() > 0
    }

    /// How long the previous huge message took, or zero unless it ended within `age_max`.
    fn previous_duration(&self, age_max: Duration) -> Duration {
        let previous = self.previous.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match previous {
            Some(transfer) if transfer.end.elapsed() < age_max => transfer.end - transfer.start,
            _ => Duration::ZERO,
        }
    }

    fn is_slow(&self) -> bool {
        self.previous_duration(Duration::MAX) >= SLOW_TIME
            || self.huge.upgrade().is_some_and(|queued_at| queued_at.elapsed() >= SLOW_TIME)
    }

    /// Takes the buffer of a huge message, and copies any other.
    pub(super) fn send(&mut self, message: &mut Vec<u8>, pool: &Arc<Pool>) -> Result<(), TrySendError<()>> {
        if message.len() < BULK_BYTES && self.is_transmitting() && self.queue.capacity() <= BULK_RESERVE {
            return Err(TrySendError::Full(()));
        }

        let bulk = |bytes, queued_at| {
            let message = BulkMessage { bytes, queued_at, previous: Arc::clone(&self.previous) };
            Reservation::new(pool, Direction::Output).attach(message)
        };
        let permit = self.queue.try_reserve()?;
        self.has_supplied |= message.len() >= SUPPLY_BYTES;
        permit.send(match message.len() {
            ..BULK_BYTES => Bytes::copy_from_slice(message),
            BULK_BYTES..HUGE_BYTES => bulk(message.clone(), None),
            _ => {
                let queued_at = Arc::new(Instant::now());
                self.huge = Arc::downgrade(&queued_at);
                bulk(std::mem::take(message), Some(queued_at))
            }
        });
        Ok(())
    }
}

/// The buffer of a bulk message, which the transport drops after the delivery.
struct BulkMessage {
    bytes: Vec<u8>,
    /// Only a huge message is timed.
    queued_at: Option<Arc<Instant>>,
    previous: Arc<Mutex<Option<Transfer>>>,
}

impl Drop for BulkMessage {
    fn drop(&mut self) {
        if let Some(queued_at) = &self.queued_at {
            *self.previous.lock().unwrap_or_else(PoisonError::into_inner) = Some(**queued_at..Instant::now());
        }
    }
}

impl AsRef<[u8]> for BulkMessage {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Default)]
pub(super) struct Links {
    pub(super) by_peer: HashMap<Arc<str>, Link>,
}

impl Links {
    pub(super) fn is_transmitting(&self) -> bool {
        self.by_peer.values().any(Link::is_transmitting)
    }

    /// The bytes of entries that the next message to a peer may have. `is_needed` returns whether the peer belongs to
    /// the most advanced majority. O(peers) while a huge message is in flight.
    pub(super) fn allowance(&self, peer: &str, pool: &Pool, is_needed: impl FnOnce() -> bool) -> usize {
        // The message will be dropped or buffered, so a huge one would be written in vain.
        let Some(link) = self.by_peer.get(peer) else { return HUGE_BYTES / 2 };
        let used = pool.used_for(Direction::Output);
        let free = pool.free_for(Direction::Output);
        if link.is_transmitting() {
            // The minimum lets ordinary entries pass a long transfer. The maximum keeps a link to one huge message.
            return free.clamp(BULK_BYTES, if link.has_huge() { HUGE_BYTES / 2 } else { usize::MAX });
        }

        let holders = || self.by_peer.values().filter(|link| link.has_huge());
        // The turn is free. It has no limit, because an entry that exceeds the pool could otherwise never be sent.
        if used < HUGE_BYTES || holders().count() == 0 {
            return usize::MAX;
        }

        // Slow links lose their turn, but at most two messages exceed the pool. Another slow link has to be needed.
        let can_overtake = holders().all(Link::is_slow) && (holders().count() == 1 || used <= pool.capacity());
        let has_turn = can_overtake && (!link.is_slow() || is_needed());
        if has_turn { usize::MAX } else { free.max(HUGE_BYTES - BULK_BYTES) }
    }

    /// The peer whose huge message should be abandoned if the majority needs `waiting`. It has already taken twice as
    /// long as any recent one to `waiting`. The oldest message in flight is exempt, so one always gets through.
    pub(super) fn obstacle(&self, waiting: &str) -> Option<&str> {
        let link = self.by_peer.get(waiting)?;
        if link.is_transmitting() {
            return None;
        }
        let timeout = SLOW_TIME.max(2 * link.previous_duration(RECOVERY_TIME));

        let holders = || self.by_peer.iter().filter_map(|(peer, link)| Some((*link.huge.upgrade()?, &**peer)));
        let (queued_at, peer) = holders().max()?;
        (holders().count() > 1 && queued_at.elapsed() >= timeout).then_some(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq)]
    enum Majority {
        NeedsPeer,
        HasOthers,
    }

    #[tokio::test(start_paused = true)]
    async fn links_take_turns_with_huge_messages_and_a_slow_one_loses_its_turn() {
        let pool = Pool::new(HUGE_BYTES);
        let mut links = Links::default();
        let mut queues = HashMap::new();
        for peer in ["a", "b", "c"] {
            let (queue, sent) = mpsc::channel(16);
            links.by_peer.insert(peer.into(), Link::new(1, queue));
            queues.insert(peer, sent);
        }

        // Queues a huge message if the link may, and returns whether it did.
        let mut try_send = |peer: &str, majority: Majority| {
            if links.allowance(peer, &pool, || majority == Majority::NeedsPeer) < HUGE_BYTES {
                return false;
            }
            links.by_peer.get_mut(peer).unwrap().send(&mut vec![0; HUGE_BYTES], &pool).is_ok()
        };

        // One message fills the pool, and nobody else has a turn.
        assert!(try_send("a", Majority::HasOthers));
        assert!(!try_send("a", Majority::HasOthers));
        assert!(!try_send("b", Majority::HasOthers));

        // Once that link is slow, one other link may overtake it.
        tokio::time::sleep(SLOW_TIME).await;
        assert!(!try_send("a", Majority::HasOthers));
        assert!(try_send("b", Majority::HasOthers));
        assert!(!try_send("c", Majority::HasOthers));

        tokio::time::sleep(SLOW_TIME).await;
        assert!(!try_send("c", Majority::NeedsPeer), "at most two messages should exceed the pool");

        // The second message is delivered, but so late that its link counts as slow too.
        drop(queues.get_mut("b").unwrap().try_recv());
        assert!(!try_send("b", Majority::HasOthers), "a second slow link should have to be needed");
        assert!(try_send("b", Majority::NeedsPeer));
    }
}
