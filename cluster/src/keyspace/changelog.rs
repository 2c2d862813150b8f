//! Numbered changes for HTTP watches. Recent changes are retained so that a client can resume after a disconnect.
//!
//! The changelog also owns the running [`Exports`], because whatever breaks the sequence of changes must end them too.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::Value as Json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::entry::{List, Name};
use super::export::Exports;
use super::json;

/// Bounds of the replay buffer: changes, and bytes of strings in them.
const RETAINED_CHANGES: usize = 16_384;
const RETAINED_BYTES: usize = 64 << 20;
/// The replay buffer is released after this time without subscribers.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// Changes queued per subscriber. A slower subscriber is dropped and has to resume.
const QUEUE_CAPACITY: usize = 256;
/// New subscriptions between two sweeps for closed ones, at least.
const SWEEP_INTERVAL: usize = 256;

/// A change of a key, counter or set element.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) of: (List, Name),
    /// The new value as [`json::content`] renders it, or null after a deletion. For a set element: whether it is in the
    /// set.
    pub(crate) value: Json,
    /// For a large string, its timestamp instead of `value`. A subscriber reads it from the store, unless it is
    /// superseded.
    pub(crate) stored_us: Option<u64>,
}

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        let (list, name) = &self.of;
        let set_bytes = if let List::Elements(set) = list { set.len() } else { 0 };
        let (_, value_bytes) = json::size(&self.value);
        set_bytes + name.bytes.len() + value_bytes
    }
}

/// What a client watches.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    One((List, Name)),
    Prefix(List, String),
}

impl Filter {
    fn matches(&self, of: &(List, Name)) -> bool {
        let (list, name) = of;
        match self {
            Self::One(one) => one == of,
            Self::Prefix(watched, prefix) => watched == list && name.bytes.starts_with(prefix.as_bytes()),
        }
    }
}

type Queue = mpsc::Sender<Weak<Change>>;

/// A new or resumed subscription. Only the replay buffer owns the changes, so a slow client adds no memory to it. A
/// client that finds a change gone has to start over.
#[derive(Debug)]
pub(crate) struct Subscribed {
    /// The number of the latest change.
    pub(crate) last: u64,
    /// The changes since the one that the client resumes from.
    pub(crate) missed: Vec<Weak<Change>>,
    /// Future changes. Closed if the client is too slow.
    pub(crate) changes: mpsc::Receiver<Weak<Change>>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Changelog {
    last: u64,
    /// When a subscriber was last seen. Nothing is recorded while this is `None`.
    active_at: Option<Instant>,
    /// The number from which counters and sets are recorded too, once a client has watched one.
    named_since: Option<u64>,
    retained: VecDeque<Arc<Change>>,
    retained_bytes: usize,
    /// Replaces [`RETAINED_BYTES`].
    max_bytes: Option<usize>,
    by_name: HashMap<(List, Name), Vec<Queue>>,
    by_prefix: Vec<(Filter, Queue)>,
    subscribed_since_sweep: usize,
    pub(crate) exports: Exports,
}

impl Changelog {
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn bytes(&self) -> usize {
        self.retained_bytes + self.retained.len() * size_of::<Change>() + self.exports.bytes()
    }

    pub(crate) fn set_max_bytes(&mut self, bytes: usize) {
        self.max_bytes = Some(bytes);
    }

    pub(super) fn records_keys(&self) -> bool {
        self.active_at.is_some()
    }

    pub(super) fn records_named(&self) -> bool {
        self.named_since.is_some()
    }

    /// Drops all subscribers, aborts all exports, and stops recording. The gap in the numbers keeps clients from
    /// resuming across it.
    pub(super) fn reset(&mut self) {
        *self = Self { last: self.last + 1, max_bytes: self.max_bytes, ..Self::default() };
    }

    /// Releases the replay buffer if no client has watched for a while, and the exports that have no client.
    pub(super) fn release_if_idle(&mut self) {
        self.exports.release_abandoned();
        let Some(active_at) = self.active_at else { return };
        self.sweep();
        if !self.by_name.is_empty() || !self.by_prefix.is_empty() {
            self.active_at = Some(Instant::now());
        } else if active_at.elapsed() >= IDLE_TIMEOUT {
            let exports = std::mem::take(&mut self.exports);
            self.reset();
            self.exports = exports;
        }
    }

    pub(super) fn record(&mut self, of: (List, Name), value: Json, stored_us: Option<u64>) {
        if !self.records_keys() {
            return;
        }
        self.last += 1;
        let change = Arc::new(Change { number: self.last, of, value, stored_us });

        // A subscriber is kept only if its queue takes the change.
        let deliver = |queue: &Queue| queue.try_send(Arc::downgrade(&change)).is_ok();
        if let Some(queues) = self.by_name.get_mut(&change.of) {
            queues.retain(deliver);
        }
        self.by_prefix.retain(|(filter, queue)| if filter.matches(&change.of) { deliver(queue) } else { true });

        // The latest change is retained at any size, because the queues do not own it.
        self.retained_bytes += change.bytes();
        self.retained.push_back(change);
        let max_bytes = self.max_bytes.unwrap_or(RETAINED_BYTES);
        while self.retained.len() > RETAINED_CHANGES || (self.retained_bytes > max_bytes && self.retained.len() > 1) {
            let Some(oldest) = self.retained.pop_front() else { return };
            self.retained_bytes -= oldest.bytes();
        }
    }

    /// Subscribes from now on, or resumes after the change `resume_after`. Returns `None` if that is no longer
    /// possible.
    pub(crate) fn subscribe(&mut self, filter: Filter, resume_after: Option<u64>) -> Option<Subscribed> {
        self.active_at = Some(Instant::now());
        let watches_keys = matches!(filter, Filter::One((List::Keys(_), _)) | Filter::Prefix(List::Keys(_), _));
        if !watches_keys {
            let since = *self.named_since.get_or_insert(self.last);
            if resume_after.is_some_and(|number| number < since) {
                return None;
            }
        }

        // The client cannot resume after a number from the future, or if a missed change is no longer retained.
        let missed_count = usize::try_from(self.last.checked_sub(resume_after.unwrap_or(self.last))?).ok()?;
        let first_missed = self.retained.len().checked_sub(missed_count)?;
        let missed = self.retained.range(first_missed..).filter(|change| filter.matches(&change.of));
        let missed = missed.map(Arc::downgrade).collect();

        self.subscribed_since_sweep += 1;
        if self.subscribed_since_sweep > SWEEP_INTERVAL.max(self.by_name.len()) {
            self.sweep();
        }

        let (queue, changes) = mpsc::channel(QUEUE_CAPACITY);
        match filter {
            Filter::One(name) => self.by_name.entry(name).or_default().push(queue),
            Filter::Prefix(..) => self.by_prefix.push((filter, queue)),
        }
        Some(Subscribed { last: self.last, missed, changes })
    }

    /// Removes the subscribers that have disconnected.
    fn sweep(&mut self) {
        self.subscribed_since_sweep = 0;
        self.by_name.retain(|_, queues| {
            queues.retain(|queue| !queue.is_closed());
            !queues.is_empty()
        });
        self.by_prefix.retain(|(_, queue)| !queue.is_closed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(log: &mut Changelog, key: &str, value: i64) {
        log.record((List::Keys(0), key.into()), value.into(), None);
    }

    fn key(name: &str) -> Filter {
        Filter::One((List::Keys(0), name.into()))
    }

    #[test]
    fn a_client_resumes_until_the_replay_buffer_has_overflowed() {
        let mut log = Changelog::default();
        write(&mut log, "a", 0);
        let mut first = log.subscribe(key("a"), None).unwrap();
        write(&mut log, "a", 1);
        write(&mut log, "b", 2);
        let known = first.changes.try_recv().unwrap().upgrade().unwrap();
        assert_eq!((known.number, &known.value), (1, &1.into()));
        assert!(first.changes.try_recv().is_err(), "a write to the unwatched key b should not be sent");

        // With the write to `b`, these fill the replay buffer exactly.
        for value in 0..RETAINED_CHANGES as i64 - 1 {
            write(&mut log, if value % 2 == 0 { "a" } else { "b" }, value);
        }
        let resumed = log.subscribe(key("a"), Some(known.number)).unwrap();
        assert_eq!(resumed.missed.len(), RETAINED_CHANGES / 2);

        // The first subscriber's queue overflowed, so it was closed.
        assert_eq!(std::iter::from_fn(|| first.changes.try_recv().ok()).count(), QUEUE_CAPACITY);
        assert!(first.changes.is_closed());

        // Resuming fails after an overflow, from the future, and across a reset.
        write(&mut log, "b", 0);
        assert!(log.subscribe(key("a"), Some(known.number)).is_none());
        assert!(log.subscribe(key("a"), Some(log.last() + 1)).is_none());
        log.reset();
        assert!(log.subscribe(key("a"), Some(log.last() - 1)).is_none());
    }

    #[test]
    fn a_stalled_subscriber_keeps_no_change_beyond_the_replay_buffer() {
        let mut log = Changelog::default();
        log.set_max_bytes(10);
        let mut stalled = log.subscribe(key("a"), None).unwrap();

        for value in ["first", "longer than the buffer"] {
            log.record((List::Keys(0), "a".into()), value.into(), None);
        }

        let first = stalled.changes.try_recv().unwrap();
        let latest = stalled.changes.try_recv().unwrap();
        assert!(first.upgrade().is_none());
        assert!(latest.upgrade().is_some());
    }

    #[test]
    fn closed_subscriptions_are_swept() {
        let mut log = Changelog::default();
        for client in 0..10 * SWEEP_INTERVAL {
            log.subscribe(key(&client.to_string()), None).unwrap();
            log.subscribe(Filter::Prefix(List::Keys(0), client.to_string()), None).unwrap();
        }
        assert!(log.by_name.len() + log.by_prefix.len() <= 2 * SWEEP_INTERVAL + 2, "{}", log.by_name.len());
    }

    #[tokio::test(start_paused = true)]
    async fn the_replay_buffer_is_released_only_without_subscribers() {
        let mut log = Changelog::default();
        let subscription = log.subscribe(key("a"), None).unwrap();
        write(&mut log, "a", 1);

        tokio::time::advance(IDLE_TIMEOUT).await;
        log.release_if_idle();
        assert_eq!(log.retained.len(), 1);

        drop(subscription);
        tokio::time::advance(IDLE_TIMEOUT).await;
        log.release_if_idle();
        assert_eq!(log.retained.len(), 0);

        write(&mut log, "a", 2);
        assert!(log.subscribe(key("a"), Some(1)).is_none(), "resuming past an unrecorded write should fail");
    }
}
