//! Maps: keys with values of one type, ordered by key.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Change as Made, Member, Now, UpdateError, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::life::{Life, Shared};
use crate::runner::tables::{Follower, Stored, Table, as_str};
use crate::value::{RESERVED, decode, encode};
use crate::watch::Source;
use crate::{Error, PendingWrite, Watch};

/// A map that all members share. The last write of a key wins.
///
/// Reads do not wait: they show what this node has. Two members can both find a key free and write it. There are no locks. Keys may be as long as values.
pub struct Map<V> {
    life: Arc<Life>,
    table: Arc<Table>,
    /// What stands before each key in the store.
    prefix: Arc<str>,
    of: PhantomData<fn() -> V>,
}

/// The name of a map as it stands before its keys. No name is the beginning of another one.
fn escape(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F").replace(RESERVED, "%EF%B7%90")
}

fn read<V: DeserializeOwned>(key: &str, value: &Stored) -> Result<V, Error> {
    decode(value).map_err(|source| Error::Serde { key: key.into(), source: Arc::new(source) })
}

impl<V> Map<V> {
    pub(crate) fn new(life: &Arc<Life>, name: &str) -> Self {
        let name = escape(name);
        let table = life.shared.tables.map(&name);
        Self { life: Arc::clone(life), table, prefix: format!("{name}/").into(), of: PhantomData }
    }

    /// Whether there is a value, of whatever type.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.table.contains(key)
    }

    /// How many keys there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes a key. It is no error if there is none: the removal may meet an older write at another member.
    #[must_use = "await it, or `detach` it"]
    pub fn remove(&self, key: &str) -> PendingWrite {
        let key = format!("{}{key}", self.prefix);
        self.life
            .shared
            .change(move |member, now| member.update(now, Made::Delete { key: Value::Text(&key) }).map(drop))
    }

    /// Writes a value. `V` can be `String` and the value a `str`.
    #[must_use = "await it, or `detach` it"]
    pub fn insert<Q: Serialize + ?Sized>(&self, key: &str, value: &Q) -> PendingWrite
    where
        V: Borrow<Q>,
    {
        self.write(key, value, |member, now, key, value| member.update(now, Made::Write { key, value }).map(drop))
    }

    /// As [`insert`](Self::insert), and the key is removed after this time, in whole seconds, unless it is written again: for sessions, or to see who is
    /// at work. If this process has ended, others remove it, one to five seconds later.
    ///
    /// No wall clock counts: each member counts the time from when it got the key, and from zero again after a restart. So a key stays for as long as
    /// all members are restarted more often than `ttl`. For days or weeks, put the end into the value, and compare it when you read.
    #[must_use = "await it, or `detach` it"]
    pub fn insert_with_ttl<Q: Serialize + ?Sized>(&self, key: &str, value: &Q, ttl: Duration) -> PendingWrite
    where
        V: Borrow<Q>,
    {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        let seconds = u32::try_from(seconds).unwrap_or(u32::MAX).max(1);
        self.write(key, value, move |member, now, key, value| member.write_with_ttl(now, key, value, seconds).map(drop))
    }

    fn write<Q: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &Q,
        write: impl FnOnce(&mut Member<Heap>, Now, Value<'_>, Value<'_>) -> Result<(), UpdateError> + Send + 'static,
    ) -> PendingWrite {
        let shared = &self.life.shared;
        let value = encode(value).map_err(|source| Error::Serde { key: key.into(), source: Arc::new(source) });
        let key = format!("{}{key}", self.prefix);
        match value.and_then(|value| shared.check_length(&key, &value).map(|()| value)) {
            Ok(value) => shared.change(move |member, now| write(member, now, Value::Text(&key), value.as_value())),
            Err(why) => PendingWrite::new(shared, Err(why)),
        }
    }
}

impl<V: DeserializeOwned> Map<V> {
    /// The value of a key.
    ///
    /// # Errors
    /// [`Error::Serde`] if the value has another type: perhaps a newer version of your program has written it.
    pub fn get(&self, key: &str) -> Result<Option<V>, Error> {
        self.table.get(key).map(|value| read(key, &value)).transpose()
    }

    /// All entries in the order of their keys. Each is read when it is asked for, as it is then.
    #[must_use]
    pub fn iter(&self) -> Iter<(String, V)> {
        self.range(..)
    }

    /// The entries whose keys are in a range, as `"a".."b"`.
    #[must_use]
    pub fn range<'a>(&self, keys: impl RangeBounds<&'a str>) -> Iter<(String, V)> {
        let read = |key: &str, value: &Stored| read(key, value).map(|value| (key.to_owned(), value));
        Iter::new(&self.table, (keys.start_bound().cloned(), keys.end_bound().cloned()), read)
    }

    /// What is there, and then what changes. It begins when the node has joined.
    #[must_use]
    pub fn watch(&self) -> Watch<Change<V>>
    where
        V: 'static,
    {
        self.reconcile([("", 0); 0])
    }

    /// As [`watch`](Self::watch), but tells only of what differs from the versions that are known: also of what changed while nobody watched, and of
    /// keys that are gone. So a search index or a cache can go on after a restart.
    ///
    /// A node without a disk that began alone tells of no removals until it has met another member: it could not know.
    #[must_use]
    pub fn reconcile<K: Into<String>>(&self, known: impl IntoIterator<Item = (K, u64)>) -> Watch<Change<V>>
    where
        V: 'static,
    {
        let known: BTreeMap<_, _> = known.into_iter().map(|(key, version)| (key.into().into(), version)).collect();
        let (table, follower) = (Arc::clone(&self.table), self.table.follow(known));
        let shared = Arc::clone(&self.life.shared);
        Watch::new(Changes { shared, table, follower, has_joined: false, has_met: false, of: PhantomData })
    }
}

impl<V> Clone for Map<V> {
    fn clone(&self) -> Self {
        let Self { life, table, prefix, of } = self;
        Self { life: Arc::clone(life), table: Arc::clone(table), prefix: Arc::clone(prefix), of: *of }
    }
}

impl<V> Debug for Map<V> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Map").field("prefix", &self.prefix).field("len", &self.len()).finish_non_exhaustive()
    }
}

/// A key of a [`Map`] that is not as it was.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Change<V> {
    /// The key.
    pub key: String,
    /// What [`Map::get`] gives now. `Ok(None)`: it is gone.
    pub value: Result<Option<V>, Error>,
    /// For [`Map::reconcile`]: another value has another version. It is below 2^53, so JSON and SQL keep it. That of a value that cannot be read is 0,
    /// so a newer version of your program gets it again.
    pub version: u64,
}

struct Changes<V> {
    shared: Arc<Shared>,
    table: Arc<Table>,
    follower: Arc<Follower>,
    has_joined: bool,
    /// Whether this node can know what is gone.
    has_met: bool,
    of: PhantomData<fn() -> V>,
}

impl<V: DeserializeOwned + 'static> Source<Change<V>> for Changes<V> {
    async fn next(&mut self) -> Result<Change<V>, Error> {
        if !self.has_joined {
            self.shared.joined().await?;
            self.has_joined = true;
        }
        let (mut view, _) = self.shared.clients.follow();
        loop {
            self.has_met |= self.shared.has_disk || view.borrow_and_update().members.len() > 1;
            if let Some((key, value, version)) = self.follower.next(&self.table, self.has_met) {
                let value = value.map(|value| read(&key, &value)).transpose();
                let version = if value.is_ok() { version } else { 0 };
                return Ok(Change { key: key.to_string(), value, version });
            }
            tokio::select! {
                () = self.follower.changed() => {}
                Ok(()) = view.changed(), if !self.has_met => {}
                _ = self.shared.ended() => return Err(self.shared.why_ended()),
            }
        }
    }
}

type Range = (Bound<Arc<str>>, Bound<Arc<str>>);

/// Entries in their order. Each is read when it is asked for.
pub struct Iter<T> {
    table: Arc<Table>,
    /// What is left; nothing if there is nothing.
    range: Option<Range>,
    read: fn(&str, &Stored) -> Result<T, Error>,
}

impl<T> Iter<T> {
    pub(crate) fn new(
        table: &Arc<Table>,
        range: (Bound<&str>, Bound<&str>),
        read: fn(&str, &Stored) -> Result<T, Error>,
    ) -> Self {
        let is_empty = match range {
            (Bound::Excluded(from), Bound::Excluded(to)) => from >= to,
            (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => from > to,
            _ => false,
        };
        let range = (!is_empty).then(|| (range.0.map(Arc::from), range.1.map(Arc::from)));
        Self { table: Arc::clone(table), range, read }
    }
}

impl<T> Iterator for Iter<T> {
    type Item = Result<T, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let (from, to) = self.range.as_mut()?;
        let Some((key, value)) = self.table.next(as_str(from), as_str(to)) else {
            self.range = None;
            return None;
        };
        let read = (self.read)(&key, &value);
        *from = Bound::Excluded(key);
        Some(read)
    }
}

impl<T> Debug for Iter<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Iter").field("range", &self.range).finish_non_exhaustive()
    }
}
