//! The state of publish and subscribe: who subscribes to what, and the messages on their way to a client.
//!
//! A `PUBLISH` waits in its connection's [`PubSub`] until the batch is committed. It then goes to the local [`Hub`], and
//! as a peer message to the hubs of the other nodes. A hub copies it into the [`Mailbox`] of each subscriber, which the
//! subscriber's connection empties. Messages are only delivered inside the replica task, and never during a batch.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Receipt};
use tokio::sync::Notify;

use super::budget::CONNECTION_BYTES;
use super::glob;
use super::reply::Replies;
use crate::messages::{Messenger, Topic};
use crate::pool::{Direction, Pool, Reservation};
use crate::replica::own_position;

/// The messages that may wait for one subscriber, unless a quarter of the pool is less.
const MAILBOX_BYTES_MAX: usize = 16 << 20;
/// The messages that may wait without the pool.
const OWN_MAILBOX_BYTES: usize = CONNECTION_BYTES / 2;
/// An upper bound on the memory of a subscription or of an uncommitted message, besides its strings.
pub(super) const ITEM_BYTES: usize = 256;

/// A namespace of subscriptions. The value is the wire code of a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Channel = 0,
    Shard = 1,
    /// Patterns match the names of ordinary channels.
    Pattern = 2,
}

impl Scope {
    const ALL: [Self; 3] = [Self::Channel, Self::Shard, Self::Pattern];
}

/// As in Redis, a channel with an empty name matches only the empty pattern.
pub(super) fn matches(pattern: &[u8], channel: &[u8]) -> bool {
    glob::matches(pattern, channel) && (pattern.is_empty() || !channel.is_empty())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The messages for one client, encoded.
#[derive(Debug)]
pub(super) struct Mailbox {
    state: Mutex<Mail>,
    changed: Notify,
}

#[derive(Debug)]
struct Mail {
    bytes: Vec<u8>,
    /// The length of the messages that precede the replies of the current batch.
    sealed: usize,
    is_resp3: bool,
    /// A message did not fit, so the client has to be disconnected.
    has_overflowed: bool,
    reservation: Reservation,
}

impl Mail {
    /// Returns false if the limit or the pool does not allow `additional` bytes.
    fn reserve(&mut self, additional: usize) -> bool {
        let (needed, limit) =
            (self.bytes.len() + additional, MAILBOX_BYTES_MAX.min(self.reservation.pool().size() / 4));
        if needed <= self.bytes.capacity() {
            return true;
        }
        let capacity = needed.max((2 * self.bytes.capacity()).min(limit));
        let fits = needed <= limit && self.reservation.try_set(capacity.saturating_sub(OWN_MAILBOX_BYTES));
        if fits {
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        fits
    }

    /// Removes the first `len` bytes.
    fn take(&mut self, len: usize) -> Vec<u8> {
        let rest = self.bytes.split_off(len.min(self.bytes.len()));
        self.sealed = 0;
        self.reservation.set(rest.capacity().saturating_sub(OWN_MAILBOX_BYTES));
        std::mem::replace(&mut self.bytes, rest)
    }
}

impl Mailbox {
    /// Appends a message, which is an array without its first byte.
    fn push(&self, message: &[u8]) {
        let mut mail = lock(&self.state);
        let was_empty = mail.bytes.is_empty();
        if mail.has_overflowed || !mail.reserve(1 + message.len()) {
            mail.has_overflowed = true;
            mail.take(usize::MAX);
        } else {
            let marker = if mail.is_resp3 { b'>' } else { b'*' };
            mail.bytes.push(marker);
            mail.bytes.extend_from_slice(message);
        }
        if was_empty || mail.has_overflowed {
            self.changed.notify_one();
        }
    }

    /// Waits for messages if they are `wanted`, and takes them. Returns `None` as soon as a message was lost.
    pub(super) async fn receive(&self, wanted: bool) -> Option<Vec<u8>> {
        loop {
            match &mut *lock(&self.state) {
                Mail { has_overflowed: true, .. } => return None,
                mail if wanted && !mail.bytes.is_empty() => return Some(mail.take(usize::MAX)),
                _ => {}
            }
            self.changed.notified().await;
        }
    }

    /// Takes the messages that have to be sent before the replies of the last batch. `None` if a message was lost.
    pub(super) fn take_sealed(&self) -> Option<Vec<u8>> {
        match &mut *lock(&self.state) {
            Mail { has_overflowed: true, .. } => None,
            Mail { sealed: 0, .. } => Some(Vec::new()),
            mail => Some(mail.take(mail.sealed)),
        }
    }
}

/// The subscribers of one name, by the address of their mailbox.
type Subscribers = HashMap<usize, Arc<Mailbox>>;

/// The subscriptions of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Registry {
    /// By [`Scope`]. Each name has a subscriber.
    names: [HashMap<Arc<[u8]>, Subscribers>; 3],
    /// The total size of the patterns, which bounds the work for a message.
    pattern_bytes: usize,
}

impl Registry {
    pub(super) fn names(&self, scope: Scope) -> impl ExactSizeIterator<Item = &[u8]> {
        self.names[scope as usize].keys().map(|name| &**name)
    }

    pub(super) fn subscribers(&self, scope: Scope, name: &[u8]) -> usize {
        self.names[scope as usize].get(name).map_or(0, HashMap::len)
    }

    pub(super) fn pattern_bytes(&self) -> usize {
        self.pattern_bytes
    }

    /// The number of subscriptions that a message reaches.
    pub(super) fn receivers(&self, scope: Scope, channel: &[u8]) -> usize {
        self.matching(scope, channel).map(|(_, subscribers)| subscribers.len()).sum()
    }

    /// The subscribers of a channel, and those of each matching pattern with that pattern.
    fn matching(&self, scope: Scope, channel: &[u8]) -> impl Iterator<Item = (Option<&[u8]>, &Subscribers)> {
        let patterns = self.names[Scope::Pattern as usize].iter().take_while(move |_| scope == Scope::Channel);
        let patterns = patterns.filter(move |(pattern, _)| matches(pattern, channel));
        let direct = self.names[scope as usize].get(channel).map(|subscribers| (None, subscribers));
        direct.into_iter().chain(patterns.map(|(pattern, subscribers)| (Some(&**pattern), subscribers)))
    }

    fn insert(&mut self, scope: Scope, name: &Arc<[u8]>, mailbox: &Arc<Mailbox>) {
        let subscribers = self.names[scope as usize].entry(Arc::clone(name)).or_default();
        if subscribers.is_empty() && scope == Scope::Pattern {
            self.pattern_bytes += name.len() + 1;
        }
        subscribers.insert(Arc::as_ptr(mailbox).addr(), Arc::clone(mailbox));
    }

    fn remove(&mut self, scope: Scope, name: &[u8], mailbox: &Arc<Mailbox>) {
        let names = &mut self.names[scope as usize];
        let Some(subscribers) = names.get_mut(name) else { return };
        subscribers.remove(&Arc::as_ptr(mailbox).addr());
        // Iterating costs as much as the capacity, which the pool no longer covers either.
        subscribers.shrink_to(2 * subscribers.len());
        if subscribers.is_empty() {
            names.remove(name);
            names.shrink_to(2 * names.len());
            self.pattern_bytes -= if scope == Scope::Pattern { name.len() + 1 } else { 0 };
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Hub(Mutex<Registry>);

impl Hub {
    /// A hub that receives the messages of other nodes.
    pub(super) fn new(messenger: &Messenger) -> Arc<Self> {
        let hub = Arc::new(Self::default());
        let listener = Arc::clone(&hub);
        messenger.listen(Topic::Publish, move |_, body| listener.deliver(body));
        hub
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, Registry> {
        lock(&self.0)
    }

    /// Passes a message in the format of [`encode`] to the local subscribers.
    fn deliver(&self, body: &[u8]) {
        let Some((scope, channel, payload)) = decode(body) else { return };
        for (pattern, subscribers) in self.registry().matching(scope, channel) {
            let words: &[&[u8]] = match pattern {
                Some(pattern) => &[b"pmessage", pattern, channel, payload],
                None if scope == Scope::Shard => &[b"smessage", channel, payload],
                None => &[b"message", channel, payload],
            };
            let mut message = Replies::new(usize::MAX);
            message.array(words.len());
            words.iter().for_each(|word| message.bulk(word));
            subscribers.values().for_each(|mailbox| mailbox.push(&message.bytes[1..]));
        }
    }
}

/// The body of a peer message: the scope, the length of the channel in two bytes, little-endian, and both strings.
fn encode(scope: Scope, channel: &[u8], payload: &[u8]) -> Vec<u8> {
    [&[scope as u8][..], &(channel.len() as u16).to_le_bytes(), channel, payload].concat()
}

fn decode(body: &[u8]) -> Option<(Scope, &[u8], &[u8])> {
    let (&[code, length @ ..], rest) = body.split_first_chunk::<3>()?;
    let scope = [Scope::Channel, Scope::Shard].into_iter().find(|scope| *scope as u8 == code)?;
    let (channel, payload) = rest.split_at_checked(u16::from_le_bytes(length).into())?;
    Some((scope, channel, payload))
}

/// The subscriptions and the uncommitted messages of one connection. Dropping it unsubscribes.
#[derive(Debug, Default)]
pub(super) struct PubSub {
    /// Set by the first subscription.
    subscriber: Option<(Arc<Hub>, Arc<Mailbox>)>,
    /// By [`Scope`].
    names: [BTreeSet<Arc<[u8]>>; 3],
    subscription_bytes: usize,
    /// Each message with the receipt of its transaction, once that has ended.
    unsent: Vec<(Vec<u8>, Option<Receipt>)>,
    unsent_bytes: usize,
    /// An upper bound on the work of matching the unsent messages with patterns.
    pub(super) matching_work: usize,
}

impl PubSub {
    pub(super) fn mailbox(&self) -> Option<&Arc<Mailbox>> {
        self.subscriber.as_ref().map(|(_, mailbox)| mailbox)
    }

    pub(super) fn names(&self, scope: Scope) -> &BTreeSet<Arc<[u8]>> {
        &self.names[scope as usize]
    }

    #[inline]
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscription_bytes > 0
    }

    pub(super) fn subscription_bytes(&self) -> usize {
        self.subscription_bytes
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// What the unsent messages add to the size of a batch.
    #[inline]
    pub(super) fn unsent_weight(&self) -> usize {
        self.unsent_bytes + self.matching_work
    }

    pub(super) fn subscribe(&mut self, hub: &Arc<Hub>, pool: &Arc<Pool>, scope: Scope, name: &[u8]) {
        let (hub, mailbox) = self.subscriber.get_or_insert_with(|| {
            let reservation = Reservation::new(pool, Direction::Output);
            let mail = Mail { bytes: Vec::new(), sealed: 0, is_resp3: false, has_overflowed: false, reservation };
            (Arc::clone(hub), Arc::new(Mailbox { state: Mutex::new(mail), changed: Notify::new() }))
        });
        let name = Arc::from(name);
        if self.names[scope as usize].insert(Arc::clone(&name)) {
            self.subscription_bytes += name.len() + ITEM_BYTES;
            hub.registry().insert(scope, &name, mailbox);
        }
    }

    pub(super) fn unsubscribe(&mut self, scope: Scope, name: &[u8]) {
        if let Some((hub, mailbox)) = self.subscriber.as_ref().filter(|_| self.names[scope as usize].remove(name)) {
            self.subscription_bytes -= name.len() + ITEM_BYTES;
            hub.registry().remove(scope, name, mailbox);
        }
    }

    pub(super) fn unsubscribe_all(&mut self) {
        for scope in Scope::ALL {
            while let Some(name) = self.names(scope).first().cloned() {
                self.unsubscribe(scope, &name);
            }
        }
    }

    /// Makes the messages so far precede the replies of the batch that has just run, and encodes later ones in the
    /// protocol that the batch has left.
    #[inline]
    pub(super) fn end_batch(&self, is_resp3: bool) {
        if let Some(mailbox) = self.mailbox() {
            let mail = &mut *lock(&mailbox.state);
            (mail.sealed, mail.is_resp3) = (mail.bytes.len(), is_resp3);
        }
    }

    /// Adds a message to the current transaction. The channel must be shorter than 64 KiB.
    pub(super) fn publish(&mut self, scope: Scope, channel: &[u8], payload: &[u8]) {
        let body = encode(scope, channel, payload);
        self.unsent_bytes += body.len() + ITEM_BYTES;
        self.unsent.push((body, None));
    }

    /// Keeps the messages of the current transaction if it has a receipt, and discards them otherwise.
    #[inline]
    pub(super) fn end_transaction(&mut self, receipt: Option<&Receipt>) {
        let Some(receipt) = receipt else {
            while let Some((body, _)) = self.unsent.pop_if(|(_, receipt)| receipt.is_none()) {
                self.unsent_bytes -= body.len() + ITEM_BYTES;
            }
            return;
        };
        let current = self.unsent.iter_mut().rev().take_while(|(_, receipt)| receipt.is_none());
        current.for_each(|(_, place)| *place = Some(*receipt));
    }

    /// Sends the messages whose transactions were committed. The batch must have no writes left that wait for the disk.
    #[inline]
    pub(super) fn send(&mut self, hub: &Hub, messenger: &Messenger, member: &Member<Heap>) {
        (self.unsent_bytes, self.matching_work) = (0, 0);
        for (body, receipt) in std::mem::take(&mut self.unsent) {
            if receipt.is_some_and(|receipt| member.is_committed(&receipt) == Ok(true)) {
                hub.deliver(&body);
                messenger.broadcast_after(own_position(member), &body);
            }
        }
    }
}

impl Drop for PubSub {
    fn drop(&mut self) {
        self.unsubscribe_all();
    }
}
