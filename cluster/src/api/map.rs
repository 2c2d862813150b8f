//! Typed maps, ordered by key.

use std::borrow::Borrow;
use std::fmt::{self, Debug, Formatter};
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::typed;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::iter::Iter;
use super::key::Key;
use super::value::{decode, encode};
use super::watch::{Source, Watch};
use super::write::{PendingWrite, ttl_ms};
use crate::error::Error;
use crate::handle::Handle;
use crate::keyspace::{Cached, MapWatch, RESERVED, Stored, Subscription, type_name};
use crate::replica::Op;
use crate::status::Status;
use crate::supervisor::Supervisor;

/// A last-writer-wins map that all members share.
///
/// Reads are local and never wait. There are no locks or conditional writes: two members can both find a key absent and
/// write it. Keys have the same length limit as values.
///
/// Entry `beta` of the map `flags` is the [`Key`] `flags/beta`, so any client can also store bytes, a hash or a set in it.
/// [`get`](Self::get) and [`iter`](Self::iter) decode only text and integers. [`len`](Self::len), [`keys`](Self::keys) and
/// [`key`](Self::key) cover all types.
pub struct Map<V> {
    node: Arc<Supervisor>,
    /// The escaped name and a slash. It precedes each of the map's keys in the store.
    prefix: Arc<str>,
    of: PhantomData<fn() -> V>,
}

fn wrong_type(key: &str, value: &Cached) -> Error {
    let why = match value {
        Cached::Collection(kind) => format!("the key is a {}; read it with `Map::key`", type_name(*kind)),
        Cached::Plain(_) | Cached::Binary(_) => "the value is binary; read it with `get_bytes`".into(),
    };
    Error::Serde { key: key.into(), source: Box::<dyn std::error::Error + Send + Sync>::from(why).into() }
}

fn read<V: DeserializeOwned>(key: &str, value: &Cached) -> Result<V, Error> {
    let Cached::Plain(value) = value else { return Err(wrong_type(key, value)) };
    decode(value).map_err(|source| Error::Serde { key: key.into(), source: Arc::new(source) })
}

impl<V> Map<V> {
    pub(super) fn new(node: &Arc<Supervisor>, name: &str) -> Self {
        // Escaping the slash ensures that no prefix starts with another one.
        let name = name.replace('%', "%25").replace('/', "%2F").replace(RESERVED, "%EF%B7%90");
        Self { node: Arc::clone(node), prefix: format!("{name}/").into(), of: PhantomData }
    }

    fn full_key(&self, key: &str) -> String {
        [&self.prefix, key].concat()
    }

    fn typed_key(&self, key: &str) -> typed::Key<'static> {
        typed::Key::new(0, self.full_key(key).as_bytes()).into_owned()
    }

    /// Reads a value, which counts as a use of its key.
    fn lookup(&self, key: &str) -> Result<Option<Cached>, Error> {
        let handle = self.node.handle();
        handle.check_readable()?;

        let key = self.full_key(key);
        let Some(value) = handle.index().get(&key) else { return Ok(None) };
        handle.touch(&key);
        Ok(Some(value))
    }

    /// An entry as a [`Key`], which reads and changes values of any type.
    #[must_use]
    pub fn key(&self, key: &str) -> Key {
        Key::new(&self.node, self.typed_key(key))
    }

    /// The keys in order, of any type.
    #[must_use]
    pub fn keys(&self) -> Iter<String> {
        let from = Bound::Included(Arc::clone(&self.prefix));
        Iter::new(self.node.handle(), &self.prefix, from, Bound::Unbounded, |index, prefix, from| {
            let (full_key, _) = index.next_entry(prefix, from)?;
            Some((Arc::clone(&full_key), Ok(full_key[prefix.len()..].to_owned())))
        })
    }

    /// Whether the key has a value, of any type. Unlike [`get`](Self::get), this cannot report that the node has not
    /// [caught up](crate::Node::joined) yet.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.node.handle().index().get(&self.full_key(key)).is_some()
    }

    /// The number of keys, of any type.
    #[must_use]
    pub fn len(&self) -> usize {
        self.node.handle().index().map_len(&self.prefix)
    }

    /// Whether the map has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes a key. If the key is absent here, the removal still succeeds and overrides older writes on other
    /// members.
    #[must_use = "await it, or `detach` it"]
    pub fn remove(&self, key: &str) -> PendingWrite {
        PendingWrite::submit(self.node.handle(), Op::Delete { key: self.full_key(key) })
    }

    /// Writes a value. A `Map<String>` also accepts a `&str`.
    ///
    /// The write fails with [`Error::Serde`] if JSON cannot represent the value, as with NaN and the infinities.
    #[must_use = "await it, or `detach` it"]
    pub fn insert<Q: Serialize + ?Sized>(&self, key: &str, value: &Q) -> PendingWrite
    where
        V: Borrow<Q>,
    {
        self.put(key, value, None)
    }

    /// Like [`insert`](Self::insert), but the key expires after `ttl` unless it is written again. The TTL is rounded up to
    /// whole milliseconds.
    ///
    /// The deadline survives restarts and is copied to new members. Each member expires its own copy with its own
    /// timer, so the key expires even if the writer has crashed or another member's clock is wrong.
    #[must_use = "await it, or `detach` it"]
    pub fn insert_with_ttl<Q: Serialize + ?Sized>(&self, key: &str, value: &Q, ttl: Duration) -> PendingWrite
    where
        V: Borrow<Q>,
    {
        self.put(key, value, Some(ttl_ms(ttl)))
    }

    /// Replaces the TTL of an existing key without writing its value, and returns whether the key exists on this node.
    ///
    /// Unlike a second [`insert_with_ttl`](Self::insert_with_ttl), this never undoes a concurrent
    /// [`remove`](Self::remove) on another member.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(node: rumormill_cluster::Node) -> Result<(), rumormill_cluster::Error> {
    /// let sessions = node.map::<String>("sessions");
    /// if !sessions.expire("4f1c", Duration::from_secs(1800)).await? {
    ///     println!("the user has logged out, or the session has expired");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "await it, or `detach` it"]
    pub fn expire(&self, key: &str, ttl: Duration) -> PendingWrite<bool> {
        self.set_ttl(key, Some(ttl_ms(ttl)))
    }

    /// Like [`expire`](Self::expire), but removes the TTL.
    #[must_use = "await it, or `detach` it"]
    pub fn persist(&self, key: &str) -> PendingWrite<bool> {
        self.set_ttl(key, None)
    }

    fn set_ttl(&self, key: &str, ttl_ms: Option<u64>) -> PendingWrite<bool> {
        let op = Op::Expire { key: self.typed_key(key), ttl_ms };
        PendingWrite::returning(self.node.handle(), op, |receipt| receipt.stamp_us > 0)
    }

    /// The time until a key expires. `None` if it has no TTL or does not exist.
    #[must_use]
    pub fn ttl(&self, key: &str) -> Option<Duration> {
        self.node.handle().index().ttl(&self.full_key(key))
    }

    /// Writes bytes as they are, without JSON, so that HTTP and Redis clients read exactly these bytes. The key expires
    /// after `ttl` if there is one.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(node: rumormill_cluster::Node) -> Result<(), rumormill_cluster::Error> {
    /// let icons = node.map::<()>("icons");
    /// icons.insert_bytes("logo", b"\x89PNG", None).await?;
    /// assert_eq!(icons.get_bytes("logo")?.as_deref(), Some(&b"\x89PNG"[..]));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "await it, or `detach` it"]
    pub fn insert_bytes(&self, key: &str, value: &[u8], ttl: Option<Duration>) -> PendingWrite {
        let op = Op::Set { key: self.typed_key(key), value: value.to_vec(), ttl_ms: ttl.map(ttl_ms) };
        PendingWrite::submit(self.node.handle(), op)
    }

    /// The bytes of a value as they are stored. An integer or a counter is returned as decimal digits.
    ///
    /// # Errors
    /// [`Error::Serde`] if the key is a hash or a set, which [`key`](Self::key) reads. [`Error::NotJoined`] as for
    /// [`get`](Self::get).
    pub fn get_bytes(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some(value) = self.lookup(key)? else { return Ok(None) };
        let bytes = match value {
            Cached::Plain(Stored::Int(int)) => int.to_string().into_bytes(),
            Cached::Plain(Stored::Text(text)) => text.as_bytes().to_vec(),
            Cached::Binary(bytes) => bytes.to_vec(),
            Cached::Collection(_) => return Err(wrong_type(key, &value)),
        };
        Ok(Some(bytes))
    }

    fn put<Q: Serialize + ?Sized>(&self, key: &str, value: &Q, ttl_ms: Option<u64>) -> PendingWrite {
        let handle = self.node.handle();
        match encode(value) {
            Ok(value) => PendingWrite::submit(handle, Op::Put { key: self.full_key(key), value, ttl_ms }),
            Err(source) => PendingWrite::rejected(handle, Error::Serde { key: key.into(), source: Arc::new(source) }),
        }
    }
}

impl<V: DeserializeOwned> Map<V> {
    /// The value of a key.
    ///
    /// # Errors
    /// [`Error::Serde`] if the value has another type, for example because a newer version of your program wrote it,
    /// or because it is binary, a hash or a set, which [`key`](Self::key) reads. [`Error::NotJoined`] while the node
    /// fetches its data again after a failover.
    pub fn get(&self, key: &str) -> Result<Option<V>, Error> {
        self.lookup(key)?.map(|value| read(key, &value)).transpose()
    }

    /// All entries in key order. Binary values, hashes and sets are skipped; [`keys`](Self::keys) includes them.
    #[must_use]
    pub fn iter(&self) -> Iter<(String, V)> {
        self.range(..)
    }

    /// The entries whose keys are in a range, such as `"a".."b"`.
    #[must_use]
    pub fn range<'a>(&self, keys: impl RangeBounds<&'a str>) -> Iter<(String, V)> {
        let with_prefix = |bound: Bound<&&str>| bound.map(|key| self.full_key(key).into());
        let from = match keys.start_bound() {
            Bound::Unbounded => Bound::Included(Arc::clone(&self.prefix)),
            bound => with_prefix(bound),
        };
        let to = with_prefix(keys.end_bound());

        Iter::new(self.node.handle(), &self.prefix, from, to, |index, prefix, from| {
            let (mut full_key, mut value) = index.next_entry(prefix, from)?;
            while !matches!(value, Cached::Plain(_)) {
                (full_key, value) = index.next_entry(prefix, Bound::Excluded(&full_key))?;
            }

            let key = &full_key[prefix.len()..];
            let entry = read(key, &value).map(|value| (key.to_owned(), value));
            Some((full_key, entry))
        })
    }

    /// Reports the current entries and each change, including removal and expiry. It starts once the node has joined.
    ///
    /// Changes of different keys can arrive in another order than they were made, and before the last of the current
    /// entries. Keys take turns, so a key that changes often does not hide the others from a slow reader.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), rumormill_cluster::Error> {
    /// # let [node] = rumormill_cluster::test_util::Network::new().start(["one"]).await;
    /// let flags = node.map::<bool>("flags");
    /// let mut changes = flags.watch();
    /// flags.insert("beta", &true).await?;
    /// let change = changes.next().await?;
    /// assert_eq!((change.key.as_str(), change.value?), ("beta", Some(true)));
    ///
    /// flags.remove("beta").await?;
    /// assert_eq!(changes.next().await?.value?, None);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn watch(&self) -> Watch<Change<V>>
    where
        V: 'static,
    {
        self.reconcile(std::iter::empty::<(&str, u64)>())
    }

    /// Like [`watch`](Self::watch), but resumes after a restart, for example to update a search index or a cache. Pass
    /// each key that you have processed, with its last [`Change::version`], as `known`. Only keys that were added,
    /// changed or removed since then are reported.
    ///
    /// A diskless node that started alone cannot tell a removed key from one that it has not received yet. It therefore
    /// reports the removal of a `known` key that it has never had only after it has caught up with another member.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), rumormill_cluster::Error> {
    /// # let [node] = rumormill_cluster::test_util::Network::new().start(["one"]).await;
    /// let titles = node.map::<String>("titles");
    /// titles.insert("a", "Gossip").await?;
    /// let processed = titles.watch().next().await?;
    ///
    /// // Later, with the keys and versions that your program has saved:
    /// titles.insert("b", "Rumors").await?;
    /// let mut changes = titles.reconcile([(processed.key, processed.version)]);
    /// assert_eq!(changes.next().await?.key, "b");
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn reconcile<K: Into<String>>(&self, known: impl IntoIterator<Item = (K, u64)>) -> Watch<Change<V>>
    where
        V: 'static,
    {
        let handle = self.node.handle().clone();
        let known = known.into_iter().map(|(key, version)| (self.full_key(&key.into()).into(), version)).collect();
        let watch = handle.index().watch_map(&self.prefix, known);
        let status = handle.status().clone();
        Watch::new(Changes { handle, status, watch, has_joined: false, has_all_keys: false, of: PhantomData })
    }
}

impl<V> Clone for Map<V> {
    fn clone(&self) -> Self {
        Self { node: Arc::clone(&self.node), prefix: Arc::clone(&self.prefix), of: PhantomData }
    }
}

impl<V> Debug for Map<V> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Map").field("prefix", &self.prefix).field("len", &self.len()).finish_non_exhaustive()
    }
}

/// A key of a [`Map`] that has changed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Change<V> {
    /// The key.
    pub key: String,
    /// What [`Map::get`] now returns. `Ok(None)` means that the key was removed.
    pub value: Result<Option<V>, Error>,
    /// A hash of the value, for [`Map::reconcile`]. It is below 2^53, so JSON and SQL store it exactly. It is 0 if the
    /// value cannot be decoded. The next `reconcile` then reports the key again, so an upgraded program can process it.
    pub version: u64,
}

struct Changes<V> {
    handle: Handle,
    status: Status,
    watch: Subscription<MapWatch>,
    has_joined: bool,
    /// Whether an absent key counts as removed, rather than as not yet received. See [`Map::reconcile`].
    has_all_keys: bool,
    of: PhantomData<fn() -> V>,
}

impl<V> Changes<V> {
    /// A node learns of its members before it has their data.
    fn has_caught_up_with_members(&self) -> bool {
        let has_members = self.status.replica().members.len() > 1;
        has_members && self.status.joined().is_ok()
    }
}

impl<V: DeserializeOwned + 'static> Source<Change<V>> for Changes<V> {
    async fn next(&mut self) -> Result<Change<V>, Error> {
        if !self.has_joined {
            self.status.wait_until_joined().await?;
            self.has_joined = true;
        }

        loop {
            self.has_all_keys = self.has_all_keys || self.handle.has_disk() || self.has_caught_up_with_members();
            if let Some((key, value, version)) = self.watch.next(self.handle.index(), self.has_all_keys) {
                let key = &key[self.watch.name().len()..];
                let value = value.map(|value| read(key, &value)).transpose();
                let version = if value.is_ok() { version } else { 0 };
                return Ok(Change { key: key.to_owned(), value, version });
            }

            tokio::select! {
                biased;
                () = self.watch.changed() => {}
                changed = self.status.changed() => changed?,
            }
            tokio::task::coop::consume_budget().await;
        }
    }
}
