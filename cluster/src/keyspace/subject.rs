//! What an entry of the store belongs to, and its current value as clients see it.

use std::borrow::Cow;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, COUNTER_DATABASE, Found, Key, Kind};
use rumormill_core::{Member, Now, ReservedKey, ServiceApi as _, Value};

use super::entry::{List, Name};

/// Something that clients can read. Most consist of several entries of the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject<'a> {
    IntKey(i64),
    Key(Key<'a>),
    Counter(Cow<'a, str>),
    Element { set: Cow<'a, str>, element: Cow<'a, str> },
}

impl<'a> Subject<'a> {
    /// Decodes the key of an entry. Returns `None` for a reserved key that clients do not see.
    pub(super) fn of(entry: Value<'a>) -> Option<Self> {
        if let Value::Int(int) = entry {
            return Some(Self::IntKey(int));
        }

        if let Some(key) = Key::of_entry(entry) {
            let is_window = key.database() == COUNTER_DATABASE;
            return Some(if is_window {
                Self::Counter(key.name().to_text()?.into_owned().into())
            } else {
                Self::Key(key)
            });
        }

        match ReservedKey::of(entry)? {
            ReservedKey::Counter { name, .. } | ReservedKey::CounterOffset { name, .. } => {
                Some(Self::Counter(name.into()))
            }
            ReservedKey::Element { set, element, .. } => {
                Some(Self::Element { set: set.into(), element: element.into() })
            }
            _ => None,
        }
    }

    /// The subject of a slot, if the slot is visible. Of the slots of a key, only one has a subject.
    pub(super) fn in_slot(member: &'a Member<Heap>, now: Now, slot: u32) -> Option<Self> {
        let occupant = member.store().map.occupant(slot).filter(|occupant| occupant.is_visible)?;
        match Self::of(occupant.key)? {
            Self::Key(_) if member.keys(now).key_in(slot).is_none() => None,
            subject => Some(subject),
        }
    }

    pub(super) fn exists(&self, member: &Member<Heap>, now: Now) -> bool {
        match self {
            Self::IntKey(int) => member.store().map.get(Value::Int(*int)).is_some(),
            Self::Key(key) => member.keys(now).get(key).is_some(),
            Self::Counter(name) => member.counter(name).is_some(),
            Self::Element { set, element } => member.set_contains(set, element),
        }
    }

    /// Reads a key. `None` if it does not exist, and for other subjects.
    pub(super) fn key_info<'s>(&'s self, member: &'s Member<Heap>, now: Now) -> Option<KeyInfo<'s>> {
        match self {
            Self::IntKey(int) => KeyInfo::of_int(member, now, *int),
            Self::Key(key) => KeyInfo::of(member, now, key),
            Self::Counter(_) | Self::Element { .. } => None,
        }
    }

    /// The key for interfaces that know only integers and text in database 0.
    pub(super) fn plain_key(&self) -> Option<Value<'_>> {
        match self {
            Self::IntKey(int) => Some(Value::Int(*int)),
            Self::Key(key) => plain_name(key).map(Value::Text),
            Self::Counter(_) | Self::Element { .. } => None,
        }
    }

    pub(super) fn list_and_name(&self) -> (List, Name) {
        match self {
            Self::IntKey(int) => (List::Keys(0), Name::of_int(*int)),
            Self::Key(key) => (List::Keys(key.database()), Name::of_bytes(&key.name().to_bytes())),
            Self::Counter(name) => (List::Counters, (&**name).into()),
            Self::Element { set, element } => (List::Elements((**set).into()), (&**element).into()),
        }
    }
}

/// The name of a key if it is text in database 0 that is not reserved.
pub(crate) fn plain_name<'k>(key: &'k Key<'_>) -> Option<&'k str> {
    Some(key.as_str()).filter(|text| ReservedKey::of(Value::Text(text)).is_none())
}

/// The key that a slot stands for, with its value and timestamp, if both are integers or text in database 0.
pub(crate) fn plain_entry<T>(
    member: &Member<Heap>,
    now: Now,
    slot: u32,
    read: impl FnOnce(Value<'_>, Value<'_>, u64) -> T,
) -> Option<T> {
    let subject = Subject::in_slot(member, now, slot)?;
    let key = subject.plain_key()?;
    let info = subject.key_info(member, now)?;
    Some(read(key, info.content.plain()?, info.stamp_us))
}

/// The value of a key.
#[derive(Debug)]
pub(crate) enum Content<'a> {
    String(Bytes<'a>),
    /// A hash, a set or a sorted set.
    Collection(Found<'a, 'a, Heap>),
}

impl<'a> Content<'a> {
    /// The value if it is an integer or text.
    pub(crate) fn plain(&self) -> Option<Value<'a>> {
        match *self {
            Self::String(Bytes::Integer(int)) => Some(Value::Int(int)),
            Self::String(Bytes::Text(text)) => Some(Value::Text(text)),
            Self::String(Bytes::Base64(_)) | Self::Collection(_) => None,
        }
    }
}

/// The name of a type in the HTTP API and in messages.
pub fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Hash => "hash",
        Kind::Set => "set",
        Kind::SortedSet => "zset",
        _ => "string",
    }
}

/// A key that exists.
#[derive(Debug)]
pub(crate) struct KeyInfo<'a> {
    pub(crate) content: Content<'a>,
    pub(crate) stamp_us: u64,
    pub(crate) remaining_ms: Option<u64>,
}

impl<'a> KeyInfo<'a> {
    /// O(log keys), however many fields the key has.
    pub(crate) fn of(member: &'a Member<Heap>, now: Now, key: &'a Key<'_>) -> Option<Self> {
        Self::read(member, now, key, true)
    }

    /// Without `reads_value`, a string appears as empty.
    pub(crate) fn read(member: &'a Member<Heap>, now: Now, key: &'a Key<'_>, reads_value: bool) -> Option<Self> {
        let found = member.keys(now).get(key)?;
        let stamp_us = found.stamp_us();
        let remaining_ms = found.remaining_ms();

        let empty = || if found.is_binary() { Bytes::Base64("") } else { Bytes::Text("") };
        let string = if reads_value { found.string() } else { (found.kind() == Kind::String).then(empty) };
        let content = string.map_or(Content::Collection(found), Content::String);
        Some(Self { content, stamp_us, remaining_ms })
    }

    pub(crate) fn of_int(member: &'a Member<Heap>, now: Now, key: i64) -> Option<Self> {
        let key = Value::Int(key);
        let (value, stamp_us) = member.store().map.get(key)?;
        let content = Content::String(match value {
            Value::Int(int) => Bytes::Integer(int),
            Value::Text(text) => Bytes::Text(text),
        });
        let remaining_ms = member.remaining_ms(now.at, key);
        Some(Self { content, stamp_us, remaining_ms })
    }
}

/// The TTL with which a string was written. A renewal does not change it.
pub(crate) fn written_ttl_ms(member: &Member<Heap>, key: Value<'_>) -> Option<u64> {
    member.store().map.written_ttl_ms(key)
}

/// A named counter that exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterInfo {
    pub(crate) total: i128,
    /// The part of the total that expires, and the milliseconds until then.
    pub(crate) window: Option<(i64, u64)>,
}

impl CounterInfo {
    pub(crate) fn of(member: &Member<Heap>, now: Now, name: &str) -> Option<Self> {
        let total = member.counter(name)?;
        let key = Key::new(COUNTER_DATABASE, name.as_bytes());
        let window = member.keys(now).get(&key).and_then(|found| match found.string()? {
            Bytes::Integer(value) => Some((value, found.remaining_ms()?)),
            Bytes::Text(_) | Bytes::Base64(_) => None,
        });
        Some(Self { total, window })
    }
}
