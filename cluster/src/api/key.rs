//! Typed keys, as Redis and HTTP clients see them.

use std::borrow::Cow;
use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{self, Found, Kind, TypeError, parse_integer};
use rumormill_core::{Receipt, ServiceApi as _};
use tokio::sync::Notify;

use super::snapshot::Value;
use super::watch::{Source, Watch};
use super::write::{PendingWrite, ttl_ms};
use crate::clock::deadline_after;
use crate::error::Error;
use crate::handle::Handle;
use crate::keyspace::Subscription;
use crate::replica::{Edit, Op, Outcome};
use crate::supervisor::Supervisor;

/// The pause of a watch after the node has not answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A string, counter, hash, set or sorted set: the same key that Redis clients, `/keys` and `ctl` use.
///
/// The first write creates the key and decides its type. Methods for another type then fail with [`Error::WrongType`],
/// except [`set`](Self::set) and [`delete`](Self::delete). A hash or set exists only while it has entries. Names, fields,
/// members and values are bytes. Reads are local, and see every write that has completed on this node.
///
/// Concurrent increments all count, and concurrent changes of different fields or members all apply. Deleting or
/// setting the key discards concurrent changes; a [`Counter`](crate::Counter) and a [`Set`](crate::Set) keep them.
///
/// ```
/// # use std::time::Duration;
/// # async fn example(node: rumormill_cluster::Node) -> Result<(), rumormill_cluster::Error> {
/// let attempts = node.key("logins/alice").with_ttl(Duration::from_secs(60));
/// if attempts.increment(1).await? > 5 {
///     println!("too many attempts; retry in {:?}", attempts.ttl().await?);
/// }
///
/// let user = node.key("users/alice");
/// user.set_field("city", "Lisbon").await?;
/// assert_eq!(user.field("city").await?.as_deref(), Some(&b"Lisbon"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Key {
    node: Arc<Supervisor>,
    key: typed::Key<'static>,
    ttl_ms: Option<u64>,
}

/// Reads a key in the replica task. Returns `None` if the key does not exist.
async fn read<T: Send + 'static>(
    handle: &Handle,
    key: &typed::Key<'static>,
    read: impl FnOnce(&Found<'_, '_, Heap>) -> T + Send + 'static,
) -> Result<Option<T>, Error> {
    check_readable(handle).await?;
    let key = key.clone();
    let found = handle.read(move |member, now| member.keys(now).get(&key).map(|found| read(&found))).await;
    found.map_err(|_| unanswered(handle))
}

/// Yields now and then, so that a loop that retries a refused read lets the node catch up.
async fn check_readable(handle: &Handle) -> Result<(), Error> {
    let checked = handle.check_readable();
    if checked.is_err() {
        tokio::task::coop::consume_budget().await;
    }
    checked
}

fn unanswered(handle: &Handle) -> Error {
    if handle.status().has_stopped() { handle.status().stop_error() } else { Error::Busy }
}

fn bytes(name: impl AsRef<[u8]>) -> Vec<u8> {
    name.as_ref().to_vec()
}

fn sum(receipt: &Receipt) -> i64 {
    Outcome::of(receipt).sum()
}

fn is_resized(receipt: &Receipt) -> bool {
    Outcome::of(receipt).is_resized()
}

/// Keys of any type.
impl Key {
    pub(super) fn new(node: &Arc<Supervisor>, key: typed::Key<'static>) -> Self {
        Self { node: Arc::clone(node), key, ttl_ms: None }
    }

    /// Makes the writes of this handle give the key a TTL. [`set`](Self::set) starts the TTL again. Writes that
    /// increment, or set a field, member or score, apply it only if the key has none, so they do not extend it.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl_ms: Some(ttl_ms(ttl)), ..self }
    }

    /// The whole value as of one moment, or `None` if the key does not exist. A large collection is copied in steps. If
    /// it changes meanwhile, the node pauses other requests and copies it again.
    ///
    /// # Errors
    /// The node has stopped, [does not answer](Error::Busy), or is [fetching its data
    /// again](Error::NotJoined). This applies to all reads.
    pub async fn value(&self) -> Result<Option<Value>, Error> {
        check_readable(self.node.handle()).await?;
        self.node.handle().touch(self.key.as_str());
        Value::read(self.node.handle(), &self.key).await.map_err(|_| unanswered(self.node.handle()))
    }

    /// Reports the current [`value`](Self::value), and then each new one. It starts once the node has joined.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), rumormill_cluster::Error> {
    /// # let network = rumormill_cluster::test_util::Network::new();
    /// # let [node] = network.start(["one"]).await;
    /// use rumormill_cluster::Value;
    ///
    /// let motto = node.key("motto");
    /// let mut values = motto.watch();
    /// assert_eq!(values.next().await?, None);
    /// motto.set("hello").await?;
    /// assert_eq!(values.next().await?, Some(Value::String("hello".into())));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn watch(&self) -> Watch<Option<Value>> {
        let handle = self.node.handle().clone();
        let changed = handle.index().watch_key(&self.key);
        Watch::new(Values { handle, key: self.key.clone(), changed, reported: None })
    }

    /// The time until the key expires. `None` if it has no TTL or does not exist.
    ///
    /// # Errors
    /// See [`value`](Self::value).
    pub async fn ttl(&self) -> Result<Option<Duration>, Error> {
        let ttl = read(self.node.handle(), &self.key, |found| found.remaining_ms().map(Duration::from_millis));
        Ok(ttl.await?.flatten())
    }

    /// Replaces the TTL, and returns whether the key exists on this node (`PEXPIRE`).
    #[must_use = "await it, or `detach` it"]
    pub fn expire(&self, ttl: Duration) -> PendingWrite<bool> {
        self.set_ttl(Some(ttl_ms(ttl)))
    }

    /// Removes the TTL, and returns whether the key exists on this node (`PERSIST`).
    #[must_use = "await it, or `detach` it"]
    pub fn persist(&self) -> PendingWrite<bool> {
        self.set_ttl(None)
    }

    /// Deletes the key (`DEL`), also if another member has created it earlier and this node has not received it yet.
    #[must_use = "await it, or `detach` it"]
    pub fn delete(&self) -> PendingWrite {
        PendingWrite::submit(self.node.handle(), Op::Remove { key: self.key.clone() })
    }

    fn set_ttl(&self, ttl_ms: Option<u64>) -> PendingWrite<bool> {
        let op = Op::Expire { key: self.key.clone(), ttl_ms };
        PendingWrite::returning(self.node.handle(), op, |receipt| receipt.stamp_us > 0)
    }

    fn edit<T>(&self, edit: Edit, output: fn(&Receipt) -> T) -> PendingWrite<T> {
        let op = Op::Edit { key: self.key.clone(), edit, ttl_ms: self.ttl_ms };
        PendingWrite::returning(self.node.handle(), op, output)
    }

    /// Reads a part of a key that must have this type.
    async fn read_part<T: Send + 'static>(
        &self,
        kind: Kind,
        part: impl FnOnce(&Found<'_, '_, Heap>) -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, Error> {
        self.node.handle().touch(self.key.as_str());
        let outcome = read(self.node.handle(), &self.key, move |found| {
            if found.kind() == kind { Ok(part(found)) } else { Err(TypeError::WrongType) }
        });
        match outcome.await? {
            Some(part) => part.map_err(Error::of_type),
            None => Ok(None),
        }
    }
}

/// Strings and counters. A counter is a string that is an integer.
impl Key {
    /// The string (`GET`).
    ///
    /// # Errors
    /// [`Error::WrongType`] if the key is not a string.
    pub async fn get(&self) -> Result<Option<Vec<u8>>, Error> {
        self.read_part(Kind::String, |found| found.string_bytes().map(Cow::into_owned)).await
    }

    /// The counter, or 0 if the key does not exist.
    ///
    /// # Errors
    /// [`Error::WrongType`] if the key is not a 64-bit integer.
    pub async fn count(&self) -> Result<i64, Error> {
        let Some(digits) = self.get().await? else { return Ok(0) };
        parse_integer(&digits).ok_or_else(|| Error::of_type(TypeError::NotAnInteger))
    }

    /// Replaces a key of any type, and its TTL, with a string (`SET`).
    #[must_use = "await it, or `detach` it"]
    pub fn set(&self, value: impl AsRef<[u8]>) -> PendingWrite {
        let op = Op::Set { key: self.key.clone(), value: bytes(value), ttl_ms: self.ttl_ms };
        PendingWrite::submit(self.node.handle(), op)
    }

    /// Adds to the counter, and returns the sum known to this node (`INCRBY`). After an error, retry an increment only
    /// if [`Error::nothing_changed`] is true.
    #[must_use = "await it, or `detach` it"]
    pub fn increment(&self, delta: i64) -> PendingWrite<i64> {
        self.edit(Edit::Increment { delta }, sum)
    }
}

/// Hashes.
impl Key {
    /// The value of a field (`HGET`).
    ///
    /// # Errors
    /// [`Error::WrongType`] if the key is not a hash.
    pub async fn field(&self, field: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let name = bytes(field);
        self.read_part(Kind::Hash, move |found| found.field_bytes(&name).map(Cow::into_owned)).await
    }

    /// Writes a field, and returns whether it is new (`HSET`).
    #[must_use = "await it, or `detach` it"]
    pub fn set_field(&self, field: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PendingWrite<bool> {
        self.edit(Edit::SetField { name: bytes(field), value: bytes(value) }, is_resized)
    }

    /// Adds to a field, and returns the sum known to this node (`HINCRBY`).
    #[must_use = "await it, or `detach` it"]
    pub fn increment_field(&self, field: impl AsRef<[u8]>, delta: i64) -> PendingWrite<i64> {
        self.edit(Edit::IncrementField { name: bytes(field), delta }, sum)
    }

    /// Removes a field, and returns whether it existed (`HDEL`).
    #[must_use = "await it, or `detach` it"]
    pub fn remove_field(&self, field: impl AsRef<[u8]>) -> PendingWrite<bool> {
        self.edit(Edit::Remove { kind: Kind::Hash, name: bytes(field) }, is_resized)
    }
}

/// Sets.
impl Key {
    /// Whether the set has this member (`SISMEMBER`).
    ///
    /// # Errors
    /// [`Error::WrongType`] if the key is not a set.
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        let name = bytes(member);
        let is_member = self.read_part(Kind::Set, move |found| Some(found.contains(&name))).await?;
        Ok(is_member.unwrap_or(false))
    }

    /// Adds a member, and returns whether it is new (`SADD`).
    #[must_use = "await it, or `detach` it"]
    pub fn insert(&self, member: impl AsRef<[u8]>) -> PendingWrite<bool> {
        self.edit(Edit::AddMember { name: bytes(member) }, is_resized)
    }

    /// Removes a member, and returns whether it existed (`SREM`).
    #[must_use = "await it, or `detach` it"]
    pub fn remove(&self, member: impl AsRef<[u8]>) -> PendingWrite<bool> {
        self.edit(Edit::Remove { kind: Kind::Set, name: bytes(member) }, is_resized)
    }
}

/// Sorted sets. A write that would make a score NaN fails with [`Error::Options`].
impl Key {
    /// The score of a member (`ZSCORE`).
    ///
    /// # Errors
    /// [`Error::WrongType`] if the key is not a sorted set.
    pub async fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, Error> {
        let name = bytes(member);
        self.read_part(Kind::SortedSet, move |found| found.score(&name)).await
    }

    /// Writes the score of a member, and returns whether the member is new (`ZADD`).
    #[must_use = "await it, or `detach` it"]
    pub fn set_score(&self, member: impl AsRef<[u8]>, score: f64) -> PendingWrite<bool> {
        self.edit(Edit::SetScore { name: bytes(member), score }, is_resized)
    }

    /// Adds to the score of a member, and returns the sum known to this node (`ZINCRBY`).
    #[must_use = "await it, or `detach` it"]
    pub fn increment_score(&self, member: impl AsRef<[u8]>, delta: f64) -> PendingWrite<f64> {
        self.edit(Edit::IncrementScore { name: bytes(member), delta }, |receipt| Outcome::of(receipt).score())
    }

    /// Removes a member with its score, and returns whether it existed (`ZREM`).
    #[must_use = "await it, or `detach` it"]
    pub fn remove_score(&self, member: impl AsRef<[u8]>) -> PendingWrite<bool> {
        self.edit(Edit::Remove { kind: Kind::SortedSet, name: bytes(member) }, is_resized)
    }
}

impl Debug for Key {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        let name = self.key.name().to_bytes().escape_ascii().to_string();
        to.debug_struct("Key").field("database", &self.key.database()).field("name", &name).finish_non_exhaustive()
    }
}

struct Values {
    handle: Handle,
    key: typed::Key<'static>,
    changed: Subscription<Notify>,
    /// `None` before the first report, and `Some(None)` after a report that the key does not exist.
    reported: Option<Option<Value>>,
}

impl Source<Option<Value>> for Values {
    async fn next(&mut self) -> Result<Option<Value>, Error> {
        loop {
            if self.reported.is_none() {
                self.handle.status().clone().wait_until_joined().await?;
            } else {
                tokio::select! {
                    biased;
                    () = self.changed.notified() => {}
                    _ = self.handle.status().stopped() => return Err(self.handle.status().stop_error()),
                }
            }

            match Value::read(&self.handle, &self.key).await.map_err(|_| unanswered(&self.handle)) {
                Ok(value) if self.reported.as_ref() == Some(&value) => {}
                Ok(value) => {
                    self.reported = Some(value.clone());
                    return Ok(value);
                }
                Err(Error::Busy) => {
                    // The node is overloaded or about to stop. Read again unless it stops.
                    self.handle.until(deadline_after(RETRY_INTERVAL), self.handle.status().stopped()).await;
                    self.changed.notify_one();
                }
                Err(error) => return Err(error),
            }
        }
    }
}
