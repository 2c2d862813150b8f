//! Copies the whole value of a key out of the replica task.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::ServiceApi as _;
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
    /// `None` once the copy is complete.
    rest: Option<NextPage>,
}

struct NextPage {
    cursor: u64,
    /// The version of the key that the earlier pages show.
    version: Version,
}

impl Value {
    /// Reads a key as of one moment. Other requests run between the pages of a collection.
    pub(super) async fn read(handle: &Handle, key: &Key<'static>) -> Result<Option<Self>, OpError> {
        let mut snapshot = None;
        loop {
            let key = key.clone();
            let step = handle.read_keyspace(move |member, keyspace, now| {
                let found = member.keys(now).get(&key)?;
                let (_, versions) = keyspace.for_job();
                Some(Snapshot::step(snapshot, &key, &found, versions))
            });
            snapshot = step.await?;
            match snapshot {
                None => return Ok(None),
                Some(Snapshot { value, rest: None }) => return Ok(Some(value.sorted())),
                Some(_) => tokio::task::yield_now().await,
            }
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
            scores.sort_unstable_by(|(name, score), (other_name, other_score)| {
                score.total_cmp(other_score).then_with(|| name.cmp(other_name))
            });
        }
        self
    }
}

impl Snapshot {
    /// Copies the next page, or the whole value if the key has changed since the previous page.
    fn step(previous: Option<Self>, key: &Key<'_>, found: &Found<'_, '_, Heap>, versions: &mut Versions) -> Self {
        let mut value = Value::empty(found.kind());
        let mut cursor = 0;
        let mut has_changed = false;
        match previous {
            Some(Self { value: copied, rest: Some(page) }) if page.version.is_current() => {
                value = copied;
                cursor = page.cursor;
            }
            Some(stale) => {
                // Free the partial copy before making another.
                drop(stale);
                has_changed = true;
            }
            None => {}
        }

        let mut next = value.add_page(found, cursor);
        // Starting over page by page might never end for a key that keeps changing.
        while has_changed && next != 0 {
            next = value.add_page(found, next);
        }

        let rest = if next == 0 { None } else { Some(NextPage { cursor: next, version: versions.watch(key) }) };
        Self { value, rest }
    }
}
