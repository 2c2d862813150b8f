//! The state of publish and subscribe: who subscribes to what, and the messages on their way to a client.
//!
//! A `PUBLISH` waits in its connection's [`PubSub`] until the batch is committed. It then goes to the local [`Hub`], and
//! as a peer message to the hubs of the other nodes. A hub puts it into the [`Mailbox`] of each subscriber, which the
//! subscriber's connection empties. Messages are only delivered inside the replica task, and never during a batch.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rumormill_cluster::front_end::{Direction, Messenger, Pool, Publication, Reservation, Topic, own_position};
use rumormill_core::storage::Heap;
use rumormill_core::{Member, Receipt};

use super::glob;
use super::limits::{MATCH_STEPS_MAX, backlog_bytes};
use super::mailbox::{ITEM_BYTES, Mailbox, Message};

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
pub(super) fn may_match(pattern: &[u8], channel: &[u8]) -> bool {
    pattern.is_empty() || !channel.is_empty()
}

/// The subscribers of one name, by the address of their mailbox.
type Subscribers = HashMap<usize, Arc<Mailbox>>;

/// The subscriptions of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Registry {
    /// By [`Scope`]. Each name has a subscriber.
    names: [HashMap<Arc<[u8]>, Subscribers>; 3],
}

impl Registry {
    pub(super) fn names(&self, scope: Scope) -> impl ExactSizeIterator<Item = &[u8]> {
        self.names[scope as usize].keys().map(|name| &**name)
    }

    pub(super) fn subscribers(&self, scope: Scope, name: &[u8]) -> usize {
        self.names[scope as usize].get(name).map_or(0, HashMap::len)
    }

    /// The number of subscriptions that a message reaches. It is incomplete if no `steps` of matching are left.
    pub(super) fn receivers(&self, scope: Scope, channel: &[u8], steps: &mut usize) -> usize {
        self.matching(scope, channel, steps).map(|(_, subscribers)| subscribers.len()).sum()
    }

    /// The subscribers of a channel, and those of each matching pattern with that pattern.
    fn matching(
        &self,
        scope: Scope,
        channel: &[u8],
        steps: &mut usize,
    ) -> impl Iterator<Item = (Option<&[u8]>, &Subscribers)> {
        let patterns = (scope == Scope::Channel).then_some(&self.names[Scope::Pattern as usize]).into_iter().flatten();
        let patterns = patterns.filter(move |(pattern, _)| {
            glob::matches_within(pattern, channel, steps) == Some(true) && may_match(pattern, channel)
        });
        let direct = self.names[scope as usize].get(channel).map(|subscribers| (None, subscribers));
        direct.into_iter().chain(patterns.map(|(pattern, subscribers)| (Some(&**pattern), subscribers)))
    }

    fn insert(&mut self, scope: Scope, name: &Arc<[u8]>, mailbox: &Arc<Mailbox>) {
        let subscribers = self.names[scope as usize].entry(Arc::clone(name)).or_default();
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
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Hub {
    registry: Mutex<Registry>,
    pool: Arc<Pool>,
}

impl Hub {
    /// A hub that receives the messages of other nodes.
    pub(super) fn new(messenger: &Messenger, pool: &Arc<Pool>) -> Arc<Self> {
        let hub = Arc::new(Self { registry: Mutex::default(), pool: Arc::clone(pool) });
        let listener = Arc::clone(&hub);
        messenger.listen(Topic::Publish, move |_, body| {
            listener.deliver(body, listener.is_exhausted(), |payload| listener.reservation().attach(payload.to_vec()));
        });
        hub
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reservation(&self) -> Reservation {
        Reservation::new(&self.pool, Direction::Output)
    }

    fn is_exhausted(&self) -> bool {
        self.pool.used_for(Direction::Output) >= self.pool.capacity()
    }

    /// Passes a message in the format of [`encode`] to the local subscribers. `keep` makes the copy of the payload that
    /// they share, and is called at most once.
    fn deliver(&self, body: &[u8], mut is_exhausted: bool, keep: impl Fn(&[u8]) -> Bytes) {
        let Some((scope, channel, payload)) = decode(body) else { return };

        let mut kept = None;
        let mut steps = MATCH_STEPS_MAX;
        for (pattern, subscribers) in self.registry().matching(scope, channel, &mut steps) {
            let words: &[&[u8]] = match pattern {
                Some(pattern) => &[b"pmessage", pattern, channel],
                None if scope == Scope::Shard => &[b"smessage", channel],
                None => &[b"message", channel],
            };
            let shared_payload = kept.get_or_insert_with(|| keep(payload));
            let message = Message::new(words, shared_payload.clone(), &self.pool);

            for mailbox in subscribers.values() {
                mailbox.push(&message, is_exhausted);
            }
            is_exhausted = self.is_exhausted();
        }
    }
}

/// The body of a peer message: the scope, the length of the channel in two bytes, little-endian, and both strings.
fn encode(scope: Scope, channel: &[u8], payload: &[u8]) -> Publication {
    Publication::new(&[&[scope as u8], &(channel.len() as u16).to_le_bytes(), channel, payload])
}

fn decode(body: &[u8]) -> Option<(Scope, &[u8], &[u8])> {
    let (&[code, length @ ..], rest) = body.split_first_chunk::<3>()?;
    let scope = [Scope::Channel, Scope::Shard].into_iter().find(|scope| *scope as u8 == code)?;
    let (channel, payload) = rest.split_at_checked(u16::from_le_bytes(length).into())?;
    Some((scope, channel, payload))
}

/// A message that waits for the commit of its transaction.
#[derive(Debug)]
struct Unsent {
    body: Publication,
    /// `None` until the transaction has ended.
    receipt: Option<Receipt>,
}

/// The subscriptions and the uncommitted messages of one connection. Dropping it unsubscribes.
#[derive(Debug, Default)]
pub(super) struct PubSub {
    /// Set by the first subscription.
    subscriber: Option<(Arc<Hub>, Arc<Mailbox>)>,
    /// By [`Scope`].
    names: [BTreeSet<Arc<[u8]>>; 3],
    subscription_bytes: usize,
    unsent: Vec<Unsent>,
    unsent_bytes: usize,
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

    pub(super) fn subscribe(&mut self, hub: &Arc<Hub>, scope: Scope, name: &[u8]) {
        let (hub, mailbox) = self.subscriber.get_or_insert_with(|| (Arc::clone(hub), Mailbox::new(&hub.pool)));
        let name = Arc::from(name);
        let is_new = self.names[scope as usize].insert(Arc::clone(&name));
        if is_new {
            self.subscription_bytes += name.len() + ITEM_BYTES;
            hub.registry().insert(scope, &name, mailbox);
        }
    }

    pub(super) fn unsubscribe(&mut self, scope: Scope, name: &[u8]) {
        let Some((hub, mailbox)) = &self.subscriber else { return };
        let was_subscribed = self.names[scope as usize].remove(name);
        if was_subscribed {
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
            mailbox.seal(is_resp3);
        }
    }

    /// Adds a message to the current transaction. The channel must be shorter than 64 KiB.
    pub(super) fn publish(&mut self, scope: Scope, channel: &[u8], payload: &[u8]) {
        let body = encode(scope, channel, payload);
        self.unsent_bytes += body.len() + ITEM_BYTES;
        self.unsent.push(Unsent { body, receipt: None });
    }

    /// Keeps the messages of the current transaction if it has a receipt, and discards them otherwise.
    #[inline]
    pub(super) fn end_transaction(&mut self, receipt: Option<&Receipt>) {
        let Some(receipt) = receipt else {
            while let Some(message) = self.unsent.pop_if(|message| message.receipt.is_none()) {
                self.unsent_bytes -= message.body.len() + ITEM_BYTES;
            }
            return;
        };

        for message in self.unsent.iter_mut().rev().take_while(|message| message.receipt.is_none()) {
            message.receipt = Some(*receipt);
        }
    }

    /// Sends the messages whose transactions were committed. The batch must have no writes left that wait for the disk.
    #[inline]
    pub(super) fn send(&mut self, hub: &Hub, messenger: &Messenger, member: &Member<Heap>) {
        self.unsent_bytes = 0;
        for Unsent { body, receipt } in std::mem::take(&mut self.unsent) {
            if receipt.is_some_and(|receipt| member.is_committed(&receipt) == Ok(true)) {
                let is_exhausted = hub.is_exhausted();
                let body =
                    messenger.broadcast_after(own_position(member), body, hub.reservation(), backlog_bytes(&hub.pool));
                hub.deliver(&body, is_exhausted, |payload| body.slice_ref(payload));
            }
        }
    }
}

impl Drop for PubSub {
    fn drop(&mut self) {
        self.unsubscribe_all();
    }
}
