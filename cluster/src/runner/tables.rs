//! An ordered copy of the store, for readers that cannot wait for the task of the node.
//!
//! The task changes it one entry after the other, before it answers whoever made the change. Readers hold a lock only while one entry is copied.
//! Entry `beta` of the map `flags` is the key `flags/beta` of the store. Keys without a slash are in no map. Counters and sets are reserved keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

use rumormill_core::storage::Heap;
use rumormill_core::{Applied, Event, Expiring, Member, ReservedKey, Value};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};

use crate::Error;

/// Bits of a version: as many as JSON and SQL keep.
const VERSION_BITS: u32 = 53;

/// A value of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    Int(i64),
    Text(Arc<str>),
}

impl Stored {
    #[must_use]
    pub fn as_value(&self) -> Value<'_> {
        match self {
            Self::Int(int) => Value::Int(*int),
            Self::Text(text) => Value::Text(text),
        }
    }

    fn of(value: Value<'_>) -> Self {
        match value {
            Value::Int(int) => Self::Int(int),
            Value::Text(text) => Self::Text(text.into()),
        }
    }

    /// A hash of the value, above 0. People keep it, so it is the same for ever.
    #[must_use]
    pub fn version(&self) -> u64 {
        let hash = match self {
            Self::Int(int) => Sha256::new_with_prefix([0]).chain_update(int.to_le_bytes()),
            Self::Text(text) => Sha256::new_with_prefix([1]).chain_update(text.as_bytes()),
        };
        let hash = hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        (hash >> (u64::BITS - VERSION_BITS)).max(1)
    }
}

// What these locks guard is whole at any time, also after a panic.
fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

fn lock<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Tables by name. One that is empty, and that nobody has open, is forgotten.
#[derive(Debug, Default)]
struct Shelf(RwLock<HashMap<Arc<str>, Arc<Table>>>);

impl Shelf {
    fn open(&self, name: &str) -> Arc<Table> {
        if let Some(table) = read(&self.0).get(name) {
            return Arc::clone(table);
        }
        Arc::clone(write(&self.0).entry(name.into()).or_default())
    }

    fn set(&self, name: &str, key: &str, new: Option<Value<'_>>) {
        if new.is_some() {
            return self.open(name).set(key, new);
        }
        let Some(table) = read(&self.0).get(name).cloned() else { return };
        table.set(key, None);
        if table.len() == 0 {
            let mut tables = write(&self.0);
            // Nobody has it open: there are only this one and that on the shelf.
            if Arc::strong_count(&table) == 2 {
                tables.remove(name);
            }
        }
    }

    /// Removes what is not there any more.
    fn keep(&self, is_there: impl Fn(&str, &str) -> bool) {
        let all: Vec<_> = read(&self.0).iter().map(|(name, table)| (Arc::clone(name), Arc::clone(table))).collect();
        for (name, table) in all {
            let mut from = Bound::Unbounded;
            while let Some((key, _)) = table.next(as_str(&from), Bound::Unbounded) {
                if !is_there(&name, &key) {
                    table.set(&key, None);
                }
                from = Bound::Excluded(key);
            }
        }
    }
}

/// All maps, sets and counters of a node.
#[derive(Debug, Default)]
pub struct Tables {
    maps: Shelf,
    /// The elements are the keys.
    sets: Shelf,
    counts: RwLock<HashMap<Arc<str>, Arc<Count>>>,
    /// Counters with additions that are to be written.
    added: Mutex<Vec<Arc<Count>>>,
    has_added: Notify,
}

/// What a reserved key was about that has changed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Touched {
    Counter(String),
    Element(String, String),
}

impl Touched {
    /// What an event of the node is about, with keys as they are stored.
    #[must_use]
    pub fn by(event: &Event<'_>) -> Option<Self> {
        match event {
            Event::Changed { change: Applied::Written { key, .. } | Applied::Deleted { key }, .. } => {
                Self::of(&ReservedKey::of(*key)?)
            }
            _ => None,
        }
    }

    fn of(key: &ReservedKey<'_>) -> Option<Self> {
        match key {
            ReservedKey::Counter { name, .. } => Some(Self::Counter((*name).into())),
            ReservedKey::Element { set, element, .. } => Some(Self::Element((*set).into(), (*element).into())),
            _ => None,
        }
    }
}

impl Tables {
    /// The map with this name.
    #[must_use]
    pub fn map(&self, name: &str) -> Arc<Table> {
        self.maps.open(name)
    }

    /// The set with this name.
    #[must_use]
    pub fn set_of(&self, name: &str) -> Arc<Table> {
        self.sets.open(name)
    }

    /// The counter with this name.
    #[must_use]
    pub fn count(&self, name: &str) -> Arc<Count> {
        if let Some(count) = read(&self.counts).get(name) {
            return Arc::clone(count);
        }
        let new = || Arc::new(Count::new(name.into()));
        Arc::clone(write(&self.counts).entry(name.into()).or_insert_with(new))
    }

    /// Takes an event of the node, with keys and values as they are stored. What it gives has to be [looked at](Self::look) in the state.
    #[must_use]
    pub fn take(&self, event: &Event<'_>) -> Option<Touched> {
        let Event::Changed { change, .. } = event else { return None };
        let (key, value) = match change {
            Applied::Written { key, value } => (*key, Some(*value)),
            Applied::Deleted { key } => (*key, None),
            _ => return None,
        };
        self.put(key, value)
    }

    fn put(&self, key: Value<'_>, value: Option<Value<'_>>) -> Option<Touched> {
        let Value::Text(text) = key else { return None };
        if let Some(reserved) = ReservedKey::of(key) {
            if let (ReservedKey::Element { set, element, .. }, Some(_)) = (reserved, value) {
                // One writer is enough. To look for the others is a search for each instance that there ever was.
                self.sets.set(set, element, Some(Value::Int(1)));
                return None;
            }
            return Touched::of(&reserved);
        }
        let (map, key) = text.split_once('/')?;
        self.maps.set(map, key, value.map(|value| Expiring::of(value).map_or(value, |expiring| expiring.value)));
        None
    }

    /// Takes a counter or an element from the state.
    pub fn look(&self, touched: &Touched, member: &Member<Heap>) {
        match touched {
            Touched::Counter(name) => {
                let total = member.counter(name);
                self.count(name).total.send_if_modified(|before| {
                    let total = total.unwrap_or_default().clamp(i64::MIN.into(), i64::MAX.into()) as i64;
                    std::mem::replace(before, total) != total
                });
                if total.is_none() {
                    let mut counts = write(&self.counts);
                    // Without a handle and without additions nobody but the table has it.
                    if counts.get(&**name).is_some_and(|count| Arc::strong_count(count) == 1) {
                        counts.remove(&**name);
                    }
                }
            }
            Touched::Element(set, element) => {
                self.sets.set(set, element, member.set_contains(set, element).then_some(Value::Int(1)));
            }
        }
    }

    /// Makes the copy equal to the store.
    pub fn compare(&self, member: &Member<Heap>) {
        let store = &member.store().map;
        let mut touched: BTreeSet<_> =
            store.stored().filter_map(|(key, value, _)| self.put(key, Some(value))).collect();
        self.maps.keep(|map, key| store.get(Value::Text(&format!("{map}/{key}"))).is_some());
        self.sets.keep(|set, element| member.set_contains(set, element));
        touched.extend(read(&self.counts).keys().map(|name| Touched::Counter(name.to_string())));
        touched.iter().for_each(|touched| self.look(touched, member));
    }

    /// Adds to a counter in memory; the task writes the sum. Gives the number of the sum.
    pub fn add(&self, count: &Arc<Count>, delta: i64) -> u64 {
        let mut sum = lock(&count.sum);
        sum.delta += i128::from(delta);
        let number = sum.number;
        if !std::mem::replace(&mut sum.is_queued, true) {
            lock(&self.added).push(Arc::clone(count));
            self.has_added.notify_one();
        }
        number
    }

    /// Whether additions wait.
    #[must_use]
    pub fn has_additions(&self) -> bool {
        !lock(&self.added).is_empty()
    }

    /// The last sum of a counter was written. What was added meanwhile can follow.
    pub fn go_on(&self) {
        if self.has_additions() {
            self.has_added.notify_one();
        }
    }

    /// Ends when something was added.
    pub async fn added(&self) {
        self.has_added.notified().await;
    }

    /// The counters with additions to write now. Those whose last sum is not durable yet wait.
    #[must_use]
    pub fn additions(&self) -> Vec<Arc<Count>> {
        lock(&self.added).extract_if(.., |count| !lock(&count.sum).is_under_way).collect()
    }

    /// What was to be written has to wait.
    pub fn put_back(&self, count: Arc<Count>, delta: i64) {
        let mut sum = lock(&count.sum);
        sum.delta += i128::from(delta);
        (sum.is_queued, sum.is_under_way) = (true, false);
        drop(sum);
        lock(&self.added).push(count);
    }
}

/// A counter, and what this process adds to it.
#[derive(Debug)]
pub struct Count {
    pub name: Arc<str>,
    pub total: watch::Sender<i64>,
    sum: Mutex<Sum>,
    /// The last sum that was written.
    written: watch::Sender<Written>,
}

/// Additions that were not written yet.
#[derive(Debug, Default)]
struct Sum {
    delta: i128,
    number: u64,
    is_queued: bool,
    is_under_way: bool,
}

/// What became of the sums up to a number.
#[derive(Debug, Default)]
struct Written {
    /// How many are done.
    sums: u64,
    /// The change of the last one that was made.
    change: u64,
    failed: Option<(u64, Error)>,
}

impl Count {
    fn new(name: Arc<str>) -> Self {
        Self { name, total: watch::Sender::new(0), sum: Mutex::default(), written: watch::Sender::default() }
    }

    /// Gives what is to be written now. What is beyond the integers of a counter waits for the next time.
    #[must_use]
    pub fn begin(&self) -> i64 {
        let mut sum = lock(&self.sum);
        let delta = sum.delta.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        sum.delta -= i128::from(delta);
        sum.number += 1;
        (sum.is_queued, sum.is_under_way) = (false, true);
        delta
    }

    /// The sum that was under way has its end.
    pub fn end(&self, made: Result<u64, Error>) {
        let mut sum = lock(&self.sum);
        sum.is_under_way = false;
        let number = sum.number;
        drop(sum);
        let has_followers = self.written.receiver_count() > 0;
        self.written.send_modify(|written| {
            match made {
                Ok(change) => written.change = change,
                Err(why) => {
                    if !has_followers {
                        why.log_unseen();
                    }
                    written.failed = Some((number, why));
                }
            }
            written.sums = number;
        });
    }

    /// Waits until the sum with this number was written, and gives its change. `None` if the node ends before.
    ///
    /// # Errors
    /// Why it was not.
    pub async fn written(&self, number: u64) -> Result<u64, Error> {
        let mut written = self.written.subscribe();
        let written = written.wait_for(|written| written.sums > number).await;
        let Ok(written) = written else { return Err(Error::Stopped) };
        match &written.failed {
            Some((failed, why)) if *failed == number + 1 => Err(why.clone()),
            _ => Ok(written.change),
        }
    }
}

/// A bound that borrows its key.
#[must_use]
pub fn as_str(bound: &Bound<Arc<str>>) -> Bound<&str> {
    match bound {
        Bound::Included(key) => Bound::Included(key),
        Bound::Excluded(key) => Bound::Excluded(key),
        Bound::Unbounded => Bound::Unbounded,
    }
}

/// A map, or a set.
#[derive(Debug, Default)]
pub struct Table {
    entries: RwLock<BTreeMap<Arc<str>, Stored>>,
    followers: Mutex<Vec<Weak<Follower>>>,
}

impl Table {
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Stored> {
        read(&self.entries).get(key).cloned()
    }

    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        read(&self.entries).contains_key(key)
    }

    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "nobody asks for that here")]
    pub fn len(&self) -> usize {
        read(&self.entries).len()
    }

    /// The first entry between two bounds, of which the first one must not be the larger one.
    #[must_use]
    pub fn next(&self, from: Bound<&str>, to: Bound<&str>) -> Option<(Arc<str>, Stored)> {
        read(&self.entries).range::<str, _>((from, to)).next().map(|(key, value)| (Arc::clone(key), value.clone()))
    }

    fn set(&self, key: &str, new: Option<Value<'_>>) {
        let mut entries = write(&self.entries);
        let before = entries.get_key_value(key);
        if before.map(|(_, value)| value.as_value()) == new {
            return;
        }
        let key = before.map_or_else(|| key.into(), |(key, _)| Arc::clone(key));
        match new {
            Some(new) => entries.insert(Arc::clone(&key), Stored::of(new)),
            None => entries.remove(&key),
        };
        drop(entries);
        lock(&self.followers).retain(|follower| {
            let follower = follower.upgrade();
            follower.is_some_and(|follower| {
                follower.mark(&key, new.is_some());
                true
            })
        });
    }

    /// Tells of all that differs from the versions that somebody knows, now and later.
    #[must_use]
    pub fn follow(&self, known: BTreeMap<Arc<str>, u64>) -> Arc<Follower> {
        let changed = known.keys().cloned().collect();
        let state = Mutex::new(Known { versions: known, changed, looked: Bound::Unbounded, has_looked: false });
        let follower = Arc::new(Follower { state, changed: Notify::new() });
        let mut followers = lock(&self.followers);
        followers.retain(|follower| follower.strong_count() > 0);
        followers.push(Arc::downgrade(&follower));
        follower
    }
}

/// What somebody knows of a map who follows it.
#[derive(Debug)]
struct Known {
    versions: BTreeMap<Arc<str>, u64>,
    /// Keys that have to be looked at. Each of them is in the map, or known: so there is a bound.
    changed: BTreeSet<Arc<str>>,
    /// Up to here all keys were looked at that were there at the beginning.
    looked: Bound<Arc<str>>,
    has_looked: bool,
}

/// Somebody who follows a map. It remembers which keys have changed, not how.
#[derive(Debug)]
pub struct Follower {
    state: Mutex<Known>,
    changed: Notify,
}

impl Follower {
    fn mark(&self, key: &Arc<str>, is_there: bool) {
        let mut known = lock(&self.state);
        if is_there || known.versions.contains_key(key) {
            known.changed.insert(Arc::clone(key));
            drop(known);
            self.changed.notify_one();
        } else {
            // It came and went, and nobody has heard of it.
            known.changed.remove(key);
        }
    }

    /// Ends when something may have changed since the last look.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The next key that is not as it is known, with its value and the version of that. Without `tells_removals` those that are gone wait.
    #[must_use]
    pub fn next(&self, table: &Table, tells_removals: bool) -> Option<(Arc<str>, Option<Stored>, u64)> {
        loop {
            let mut known = lock(&self.state);
            let changed = known.changed.iter().find(|key| tells_removals || table.contains(key)).cloned();
            let key = match changed {
                Some(key) => {
                    known.changed.remove(&key);
                    key
                }
                None if known.has_looked => return None,
                None => match table.next(as_str(&known.looked), Bound::Unbounded) {
                    Some((key, _)) => {
                        known.looked = Bound::Excluded(Arc::clone(&key));
                        key
                    }
                    None => {
                        known.has_looked = true;
                        return None;
                    }
                },
            };
            let before = known.versions.get(&key).copied();
            // From now on it is known, so that its removal is told, whenever that comes.
            known.versions.entry(Arc::clone(&key)).or_default();
            drop(known);
            let value = table.get(&key);
            let version = value.as_ref().map(Stored::version);
            let mut known = lock(&self.state);
            match version {
                Some(version) => known.versions.insert(Arc::clone(&key), version),
                None => known.versions.remove(&key),
            };
            if before != version {
                return Some((key, value, version.unwrap_or_default()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(tables: &Tables, key: &str, value: i64) {
        assert_eq!(tables.put(Value::Text(key), Some(Value::Int(value))), None);
    }

    fn delete(tables: &Tables, key: &str) {
        assert_eq!(tables.put(Value::Text(key), None), None);
    }

    #[test]
    fn versions_are_the_same_for_ever() {
        assert_eq!(Stored::Int(42).version(), 1_151_384_934_964_408);
        assert_eq!(Stored::Text("42".into()).version(), 8_235_026_922_546_192);
    }

    #[test]
    fn a_follower_hears_of_each_difference_once_and_keeps_no_more_than_there_is() {
        let tables = Tables::default();
        let table = tables.map("a");
        for (key, value) in [("a/1", 1), ("a/2", 2), ("a/3", 3), ("b/1", 9), ("none", 9)] {
            put(&tables, key, value);
        }
        let known = [("2", Stored::Int(2).version()), ("3", 7), ("4", 8)].map(|(key, version)| (key.into(), version));
        let follower = table.follow(known.into());
        let next = |removals| {
            follower
                .next(&table, removals)
                .map(|(key, value, _)| (key.to_string(), value.map(|value| value.as_value() == Value::Int(3))))
        };
        assert_eq!(next(false), Some(("3".into(), Some(true))), "2 is as it was, and 4 is gone");
        assert_eq!(next(false), Some(("1".into(), Some(false))));
        assert_eq!(next(false), None);
        assert_eq!(next(true), Some(("4".into(), None)));
        for key in 0..100 {
            put(&tables, &format!("a/new {key}"), 0);
            delete(&tables, &format!("a/new {key}"));
        }
        put(&tables, "a/1", 5);
        put(&tables, "a/1", 3);
        assert_eq!(lock(&follower.state).changed.len(), 1);
        assert_eq!(next(true), Some(("1".into(), Some(true))));
        assert_eq!(next(true), None);
        delete(&tables, "b/1");
        assert_eq!(read(&tables.maps.0).len(), 1, "a map that is empty and not open is forgotten");
    }
}
