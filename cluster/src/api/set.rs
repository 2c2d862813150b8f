//! Sets of integers or strings.

use std::borrow::Borrow;
use std::fmt::{self, Debug, Formatter};
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value as Json;

use super::iter::Iter;
use super::write::PendingWrite;
use crate::error::Error;
use crate::replica::Op;
use crate::supervisor::Supervisor;

/// An add-wins set that all members share: an element stays if one member inserts it while another removes it.
///
/// Elements are strings or integers that fit into 64 bits, even as `u128`, and `5` equals `"5"`.
/// The set's name and an element may have at most 160 bytes together. For longer elements, or to watch changes, use
/// the keys of a [`Map`](crate::Map).
pub struct Set<T> {
    node: Arc<Supervisor>,
    name: Arc<str>,
    of: PhantomData<fn() -> T>,
}

fn encode<Q: Serialize + ?Sized>(element: &Q) -> Result<String, Error> {
    let text = serde_json::to_value(element).and_then(|json| match json {
        Json::String(text) => Ok(text),
        Json::Number(number) if number.is_i64() || number.is_u64() => Ok(number.to_string()),
        other => Err(serde_json::Error::custom(format!("a set element must be an integer or a string, not {other}"))),
    });
    text.map_err(|source| Error::Serde { key: String::new(), source: Arc::new(source) })
}

fn decode<T: DeserializeOwned>(element: &str) -> Result<T, Error> {
    let as_string = serde_json::from_value(Json::from(element));
    let decoded = as_string.or_else(|why| serde_json::from_str(element).map_err(|_| why));
    decoded.map_err(|source| Error::Serde { key: element.into(), source: Arc::new(source) })
}

impl<T> Set<T> {
    pub(super) fn new(node: &Arc<Supervisor>, name: &str) -> Self {
        Self { node: Arc::clone(node), name: name.into(), of: PhantomData }
    }

    /// Whether the set contains an element.
    #[must_use]
    pub fn contains<Q: Serialize + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        encode(element).is_ok_and(|element| self.node.handle().index().set_contains(&self.name, &element))
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.node.handle().index().set_len(&self.name)
    }

    /// Whether the set has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an element.
    #[must_use = "await it, or `detach` it"]
    pub fn insert<Q: Serialize + ?Sized>(&self, element: &Q) -> PendingWrite
    where
        T: Borrow<Q>,
    {
        self.submit(encode(element).map(|element| Op::SetAdd { set: Arc::clone(&self.name), element }))
    }

    /// Removes an element. Insertions that this node has not received yet are unaffected.
    #[must_use = "await it, or `detach` it"]
    pub fn remove<Q: Serialize + ?Sized>(&self, element: &Q) -> PendingWrite
    where
        T: Borrow<Q>,
    {
        self.submit(encode(element).map(|element| Op::SetRemove { set: Arc::clone(&self.name), element }))
    }

    /// Removes all elements that this node knows.
    #[must_use = "await it, or `detach` it"]
    pub fn clear(&self) -> PendingWrite {
        self.submit(Ok(Op::SetDelete { set: Arc::clone(&self.name) }))
    }

    fn submit(&self, op: Result<Op, Error>) -> PendingWrite {
        match op {
            Ok(op) => PendingWrite::submit(self.node.handle(), op),
            Err(error) => PendingWrite::rejected(self.node.handle(), error),
        }
    }
}

impl<T: DeserializeOwned> Set<T> {
    /// All elements, sorted as strings.
    #[must_use]
    pub fn iter(&self) -> Iter<T> {
        Iter::new(self.node.handle(), &self.name, Bound::Unbounded, Bound::Unbounded, |index, set, from| {
            let element = index.next_element(set, from)?;
            let decoded = decode(&element);
            Some((element, decoded))
        })
    }
}

impl<T> Clone for Set<T> {
    fn clone(&self) -> Self {
        Self { node: Arc::clone(&self.node), name: Arc::clone(&self.name), of: PhantomData }
    }
}

impl<T> Debug for Set<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Set").field("name", &self.name).field("len", &self.len()).finish_non_exhaustive()
    }
}
