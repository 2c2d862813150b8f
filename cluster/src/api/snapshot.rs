//! Copies the whole value of a key out of the replica task.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key, Kind};

use crate::handle::Handle;
use crate::keyspace::versions::{Version, Versions};
use crate::replica::OpError;

/// The fields or members that one step copies.
const PAGE_SIZE: usize = 512;

/// The whole value of a [`Key`](crate::Key).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// A string, or a counter as decimal digits.
    String(Vec<u8>),
    /// The fields of a hash with their values.
    Hash(BTreeMap<Vec<u8>, Vec<u8>>),
    /// The members of a set.
    Set(BTreeSet<Vec<u8>>),
    /// The members of a sorted set with their scores, ordered by score and then by name.
    SortedSet(Vec<(Vec<u8>, f64)>),
}

/// A copy in progress.
struct Snapshot {
    value: Value,
    /// The cursor of the next page, and the version of the key that the earlier pages show. `None` once it is complete.
    rest: Option<(u64, Version)>,
}

impl Value {
    /// Reads a key as of one moment. Other requests run between the pages of a collection.
    pub(super) async fn read(handle: &Handle, key: &Key<'static>) -> Result<Option<Self>, OpError> {
        let mut snapshot = None;
        loop {
            let key = key.clone();
            let step = handle.read_keyspace(move |member, keyspace, now| {
                let (found, (_, versions)) = (member.keys(now).get(&key)?, keyspace.for_job());
                Some(Snapshot::step(snapshot, &key, &found, versions))
            });
            snapshot = step.await?;
            if snapshot.as_ref().is_none_or(|snapshot| snapshot.rest.is_none()) {
                return Ok(snapshot.map(|snapshot| snapshot.value.sorted()));
            }
            tokio::task::yield_now().await;
        }
    }

    fn empty(kind: Kind) -> Self {
        match kind {
            Kind::Hash => Self::Hash(BTreeMap::new()),
            Kind::Set => Self::Set(BTreeSet::new()),
            Kind::SortedSet => Self::SortedSet(Vec::new()),
            _ => Self::String(Vec::new()),
        }
    }

    /// Adds the page at `cursor`. Returns the next cursor, which is 0 after the last page.
    fn add_page(&mut self, found: &Found<'_, '_, Heap>, cursor: u64) -> u64 {
        let (page, next) = found.scan_bytes(cursor, PAGE_SIZE);
        let page = page.into_iter().map(|field| field.map(Cow::into_owned));
        match self {
            Self::String(string) => *string = found.string_bytes().unwrap_or_default().into_owned(),
            Self::Hash(fields) => fields.extend(page.map(|[name, value]| (name, value))),
            Self::Set(members) => members.extend(page.map(|[name, _]| name)),
            Self::SortedSet(scores) => scores.extend(page.map(|[name, _]| {
                let score = found.score(&name).unwrap_or(0.0);
                (name, score)
            })),
        }
        next
    }

    fn sorted(mut self) -> Self {
        if let Self::SortedSet(scores) = &mut self {
            scores.sort_unstable_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0)));
        }
        self
    }
}

impl Snapshot {
    fn step(previous: Option<Self>, key: &Key<'_>, found: &Found<'_, '_, Heap>, versions: &mut Versions) -> Self {
        let (mut value, cursor, has_changed) = match previous {
            Some(Self { value, rest: Some((cursor, version)) }) if version.is_current() => (value, cursor, false),
            stale => (Value::empty(found.kind()), 0, stale.is_some()),
        };
        let mut next = value.add_page(found, cursor);
        // Starting over page by page might never end for a key that keeps changing.
        while has_changed && next != 0 {
            next = value.add_page(found, next);
        }
        Self { value, rest: (next != 0).then(|| (next, versions.watch(key))) }
    }
}
