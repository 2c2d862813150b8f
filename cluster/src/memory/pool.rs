//! Memory that tasks reserve before they allocate a large buffer.
//!
//! A node has one [`Pool`] for its clients and one for its peers. The replica task sizes both from what the data leaves
//! of the memory budget (`replica/balance.rs`).
//!
//! Memory that is not in use can always be taken back, and a request that will fit waits its turn. Owners return idle
//! memory by themselves, at the latest when the pool [is tight](Pool::is_tight).
//!
//! Reservations are counted by size class, so that a request [does not wait](Reservation::try_set) behind larger ones.
//! Requests that grow without knowing their final size [take turns](Reservation::is_crowded) once about half of the
//! pool is in use, or each would get a part and none could finish.

mod turns;

use std::collections::HashMap;
use std::fmt::{self, Debug, Formatter};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{self as sync, Notify};
use tokio::time::{Instant, sleep};

pub use turns::Turn;
use turns::Turns;

/// How long a task waits while the queue does not move.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A link or a client that needs this long for its turn is slow, and the next one no longer waits for it.
pub(crate) const SLOW_TIME: Duration = Duration::from_millis(500);
/// How often the first task of a queue tries again, and how often the others do.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
pub(crate) const QUEUED_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A smaller reservation is never revoked.
const REVOCABLE_BYTES_MIN: usize = 256 << 10;
/// The first size class ends at 32 KiB, and each further one at twice the size.
const SIZE_CLASSES: usize = 16;

fn size_class(bytes: usize) -> usize {
    ((bytes >> 14).max(1).ilog2() as usize).min(SIZE_CLASSES - 1)
}

/// The pools of a node.
#[derive(Debug)]
pub struct Pools {
    pub clients: Arc<Pool>,
    pub(crate) peers: Arc<Pool>,
    /// The size of the largest stored entry so far, in base64.
    pub(crate) entry_bytes: AtomicUsize,
    /// The collection that an import is uploading. It counts as data, so the store limits it instead of this pool.
    pub(crate) upload: Arc<Pool>,
}

impl Default for Pools {
    /// The sizes for a node without a budget.
    fn default() -> Self {
        Self { clients: Pool::new(256 << 20), peers: Pool::new(160 << 20), entry_bytes: 0.into(), upload: Pool::new(0) }
    }
}

/// What memory is reserved for. Neither direction can take the other's guaranteed share, so unread replies do not block
/// writes, and two nodes that send to each other do not deadlock.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Input,
    Output,
}

/// Makes the owner of a reservation drop it, and returns false if it declines.
type Revoke = Arc<dyn Fn() -> bool + Send + Sync>;

/// A reservation that can be revoked.
#[derive(Clone)]
struct Revocable {
    bytes: usize,
    revoke: Revoke,
}

/// The tasks that wait for memory in one direction.
#[derive(Default)]
struct Queue {
    /// The first task has this lock, and the others get it in order.
    turn: AssertUnwindSafe<sync::Mutex<()>>,
    /// What the first task needs. New reservations leave that much, so that they cannot starve it.
    claimed: AtomicUsize,
    /// How often the first task has got its memory.
    served: AtomicUsize,
}

/// Memory that tasks reserve before they allocate a large buffer.
#[derive(Default)]
pub struct Pool {
    size: AtomicUsize,
    guaranteed: AtomicUsize,
    /// This and the next two are indexed by [`Direction`].
    used: [AtomicUsize; 2],
    queues: [Queue; 2],
    used_by_class: [[AtomicUsize; SIZE_CLASSES]; 2],
    pub turns: Turns,
    /// The free bytes that other work occupies for a short time. Reservations wait for them.
    withheld: AtomicUsize,
    /// The free bytes that caches occupy.
    lent: AtomicUsize,
    /// Notified when reservations need some of those.
    pub(crate) recalled: Notify,
    /// The large revocable reservations, by the address of their callback.
    revocable: Mutex<HashMap<usize, Revocable>>,
}

impl Debug for Pool {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Pool").field("size", &self.size).field("used", &self.used).finish_non_exhaustive()
    }
}

impl Pool {
    pub fn new(size: usize) -> Arc<Self> {
        Arc::new(Self { size: size.into(), ..Self::default() })
    }

    /// `guaranteed` bytes are kept for each direction.
    pub(crate) fn resize(&self, size: usize, guaranteed: usize) {
        self.size.store(size, Relaxed);
        self.guaranteed.store(guaranteed, Relaxed);
    }

    /// Records how much of the pool caches occupy. That memory still counts as free.
    pub(crate) fn lend(&self, bytes: usize) {
        self.lent.store(bytes, Relaxed);
    }

    pub(crate) fn withhold(&self, bytes: usize) {
        self.withheld.store(bytes, Relaxed);
    }

    pub fn withheld(&self) -> usize {
        self.withheld.load(Relaxed)
    }

    pub fn size(&self) -> usize {
        self.size.load(Relaxed)
    }

    /// The maximum that one direction can reserve.
    pub fn capacity(&self) -> usize {
        self.size().saturating_sub(self.guaranteed.load(Relaxed))
    }

    pub fn used(&self) -> usize {
        self.used_for(Direction::Input) + self.used_for(Direction::Output)
    }

    pub fn used_for(&self, direction: Direction) -> usize {
        self.used[direction as usize].load(Relaxed)
    }

    pub fn free(&self) -> usize {
        self.size().saturating_sub(self.used())
    }

    pub fn free_for(&self, direction: Direction) -> usize {
        let in_pool = self.free().saturating_sub(self.withheld());
        let in_direction = self.capacity().saturating_sub(self.used_for(direction));
        in_pool.min(in_direction)
    }

    /// What the first task that waits in one direction needs.
    fn claim_of(&self, direction: Direction) -> usize {
        self.queues[direction as usize].claimed.load(Relaxed)
    }

    /// The free bytes that are kept for the first waiting task. Beyond its guaranteed share, a direction also leaves
    /// what the other one waits for.
    fn claimed(&self, direction: Direction) -> usize {
        let is_borrowing = self.used_for(direction) > self.guaranteed.load(Relaxed);
        if is_borrowing {
            self.claim_of(Direction::Input).max(self.claim_of(Direction::Output))
        } else {
            self.claim_of(direction)
        }
    }

    /// The bytes that a request of any size may take without [`Reservation::try_set`].
    pub fn uncontended(&self, direction: Direction) -> usize {
        let margin = self.used_for(direction).min(self.capacity() / 16);
        self.free_for(direction).saturating_sub(self.claimed(direction).max(margin))
    }

    /// Whether connections should stop using memory that only makes them faster.
    pub fn is_tight(&self) -> bool {
        self.used() + self.claim_of(Direction::Input) + self.claim_of(Direction::Output) > self.capacity() / 2
    }

    /// By how much the reservations exceed a pool that has shrunk.
    fn excess(&self) -> usize {
        let of_output = self.used_for(Direction::Output).saturating_sub(self.capacity());
        self.used().saturating_sub(self.size()).max(of_output)
    }

    /// Whether clients have to return memory. A pool varies a little with the store's garbage, which must not cost a
    /// connection.
    pub fn has_excess(&self) -> bool {
        self.excess() > self.size() / 16
    }

    fn revocable(&self) -> MutexGuard<'_, HashMap<usize, Revocable>> {
        self.revocable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Revokes the largest reservations until they cover the [excess](Pool::excess). Returns their number.
    pub(crate) fn revoke_excess(&self) -> usize {
        // The callbacks run without the lock, which an owner takes when it drops its reservation.
        let mut candidates: Vec<_> = self.revocable().values().cloned().collect();
        candidates.sort_unstable_by_key(|candidate| candidate.bytes);

        let mut excess = self.excess();
        let mut revoked = 0;
        while excess > 0
            && let Some(Revocable { bytes, revoke }) = candidates.pop()
        {
            excess = excess.saturating_sub(bytes);
            let is_revoked = revoke();
            if is_revoked {
                revoked += 1;
            }
        }
        revoked
    }
}

/// A part of a pool, which is returned on drop.
pub struct Reservation {
    pool: Arc<Pool>,
    direction: Direction,
    bytes: usize,
    revoke: Option<Revoke>,
}

impl Debug for Reservation {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Reservation").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Reservation {
    pub fn new(pool: &Arc<Pool>, direction: Direction) -> Self {
        Self { pool: Arc::clone(pool), direction, bytes: 0, revoke: None }
    }

    /// For memory that a client can keep indefinitely. `revoke` is called when data needs the memory.
    pub fn revocable(
        pool: &Arc<Pool>,
        direction: Direction,
        revoke: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { pool: Arc::clone(pool), direction, bytes: 0, revoke: Some(Arc::new(revoke)) }
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size even if the pool is exhausted, for memory that is already allocated.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.change(bytes);
        }
    }

    fn change(&mut self, bytes: usize) {
        let pool = &self.pool;
        let before = std::mem::replace(&mut self.bytes, bytes);

        // The wrapped difference subtracts if the reservation shrinks.
        pool.used[self.direction as usize].fetch_add(bytes.wrapping_sub(before), Relaxed);
        let classes = &pool.used_by_class[self.direction as usize];
        classes[size_class(before)].fetch_sub(before, Relaxed);
        classes[size_class(bytes)].fetch_add(bytes, Relaxed);

        if bytes > before && pool.free() < pool.lent.load(Relaxed) {
            pool.recalled.notify_one();
        }

        let Some(revoke) = &self.revoke else { return };
        let id = Arc::as_ptr(revoke).addr();
        if bytes >= REVOCABLE_BYTES_MIN {
            pool.revocable().insert(id, Revocable { bytes, revoke: Arc::clone(revoke) });
        } else if before >= REVOCABLE_BYTES_MIN {
            pool.revocable().remove(&id);
        }
    }

    /// What the other reservations have in this size class and the larger ones.
    fn others_from(&self, class: usize) -> usize {
        let classes = self.pool.used_by_class[self.direction as usize].iter().skip(class);
        let own = if size_class(self.bytes) >= class { self.bytes } else { 0 };
        classes.map(|used| used.load(Relaxed)).sum::<usize>().saturating_sub(own)
    }

    /// Whether an unfinished request needs a turn to grow to this size. It began to take memory at `since`.
    ///
    /// About half of the pool is kept for the request whose turn it is. Slow requests stop an eighth earlier than the
    /// others, which can thus pass them. Small requests can also use an eighth of what the larger ones leave.
    pub fn is_crowded(&self, bytes: usize, since: Instant) -> bool {
        let capacity = self.pool.capacity();
        let larger = self.others_from(size_class(bytes) + 1);
        let up_to_this_size = self.others_from(0).saturating_sub(larger) + bytes;
        if up_to_this_size <= capacity.saturating_sub(larger) / 8 {
            return false;
        }

        let available = self.pool.free_for(self.direction) + self.bytes;
        let kept_sixteenths = if since.elapsed() < SLOW_TIME { 7 } else { 9 };
        available < bytes + capacity / 16 * kept_sixteenths
    }

    /// Changes the size, unless it grows by more than is free, or could starve the first waiting task. That task can
    /// count on the memory of larger reservations, because this same rule keeps them from being replaced.
    pub fn try_set(&mut self, bytes: usize) -> bool {
        // The owner of a reservation may have to grow it before it can return it.
        let claimed = if self.bytes == 0 { self.pool.claimed(self.direction) } else { 0 };
        let larger = self.others_from(size_class(bytes) + 1);
        self.try_set_leaving(bytes, claimed.saturating_sub(larger))
    }

    /// Changes the size if `left` bytes stay free.
    fn try_set_leaving(&mut self, bytes: usize, left: usize) -> bool {
        // Requests of one size never fill the pool so far that a much smaller one has to wait for them.
        let margin = self.others_from(size_class(bytes)).min(bytes / 2).min(self.pool.capacity() / 16);
        let free = self.pool.free_for(self.direction).saturating_sub(left.max(margin));
        let fits = bytes.saturating_sub(self.bytes) <= free;
        if fits {
            self.set(bytes);
        }
        fits
    }

    /// Like [`Reservation::try_set`], but waits its turn for a size that the pool can provide. It gives up when the
    /// queue has not moved for `timeout`.
    pub async fn wait_for(&mut self, bytes: usize, timeout: Duration) -> bool {
        if self.try_set(bytes) {
            return true;
        }

        let pool = Arc::clone(&self.pool);
        let queue = &pool.queues[self.direction as usize];
        let mut turn = pin!(queue.turn.lock());
        let mut claim = None;
        let mut served = queue.served.load(Relaxed);
        let mut moved_at = Instant::now();
        loop {
            if self.try_set(bytes) {
                break;
            }
            // The first task of the queue may use the bytes that are kept for it.
            if claim.is_some() && self.try_set_leaving(bytes, 0) {
                break;
            }

            let served_now = queue.served.load(Relaxed);
            if served_now != served {
                served = served_now;
                moved_at = Instant::now();
            }
            if moved_at.elapsed() >= timeout || bytes > pool.capacity() {
                return false;
            }

            tokio::select! {
                turn = &mut turn, if claim.is_none() => {
                    // A reply that needs the whole pool must not hold up all others while it waits for a slow client.
                    let max = if matches!(self.direction, Direction::Output) { pool.capacity() / 2 } else { bytes };
                    queue.claimed.store((bytes - self.bytes).min(max), Relaxed);
                    claim = Some(Claim { queue, _turn: turn });
                }
                () = sleep(if claim.is_some() { RETRY_INTERVAL } else { QUEUED_RETRY_INTERVAL }) => {}
            }
        }

        if claim.is_some() {
            queue.served.fetch_add(1, Relaxed);
        }
        true
    }

    /// Like [`Reservation::wait_for`], for work that must be possible with any pool: it settles for the whole capacity.
    pub(crate) async fn wait_for_up_to(&mut self, bytes: usize) -> bool {
        self.wait_for(bytes.min(self.pool.capacity()), WAIT_TIMEOUT).await
    }

    /// Keeps the size of `buffer` reserved until its last clone is dropped.
    pub fn attach(mut self, buffer: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        self.set(buffer.as_ref().len());
        guarded(buffer, self)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The first place in a queue, until it is dropped.
struct Claim<'a> {
    queue: &'a Queue,
    _turn: sync::MutexGuard<'a, ()>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.queue.claimed.store(0, Relaxed);
    }
}

/// Keeps `guard` until the last clone of `buffer` is dropped.
pub(crate) fn guarded(buffer: impl AsRef<[u8]> + Send + 'static, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { buffer, _guard: guard })
}

struct Guarded<B, G> {
    buffer: B,
    _guard: G,
}

impl<B: AsRef<[u8]>, G> AsRef<[u8]> for Guarded<B, G> {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn small_requests_do_not_starve_a_large_one() {
        let pool = Pool::new(10);
        for mut small in (0..10).map(|_| Reservation::new(&pool, Direction::Input)) {
            tokio::spawn(async move {
                while small.wait_for(1, WAIT_TIMEOUT).await {
                    sleep(RETRY_INTERVAL).await;
                    small.set(0);
                }
            });
        }
        sleep(RETRY_INTERVAL).await;
        assert!(Reservation::new(&pool, Direction::Input).wait_for(9, WAIT_TIMEOUT).await);
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_are_served_in_order_for_as_long_as_the_queue_moves() {
        let (pool, order) = (Pool::new(10), Mutex::new(Vec::new()));
        let work = async |number| {
            let mut reservation = Reservation::new(&pool, Direction::Output);
            assert!(reservation.wait_for(6, WAIT_TIMEOUT).await);
            order.lock().unwrap().push(number);
            sleep(WAIT_TIMEOUT / 2).await;
        };
        futures_util::future::join_all((0..8).map(work)).await;
        assert_eq!((order.into_inner().unwrap(), pool.claimed(Direction::Output)), ((0..8).collect(), 0));
    }
}
