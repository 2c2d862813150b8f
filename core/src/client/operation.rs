//! Typed client operations on keys, named counters and named sets.
//!
//! The line protocol and [`Member::execute`](crate::Member::execute) both end here, so they validate and fail alike.

use super::problem::ProblemText;
use super::{Problem, check_text_limit, too_long};
use crate::engine::Engine;
use crate::id::Value;
use crate::keyspace::typed_entry::BASE64_PREFIX;
use crate::replicated::{Bound, NAMES_BYTES_MAX, Named, Product, WriteError, is_reserved};
use crate::storage::{Limits, Text};
use crate::time::Instant;
use crate::wire::{BadField, Key, Why};

// The message below names this limit.
const _: () = assert!(NAMES_BYTES_MAX == 160);
const BAD_NAME: Problem = Problem::Own {
    code: Problem::MALFORMED_REQUEST,
    text: "a counter name, or a set name plus its element, must have at most 160 bytes and no U+FDD0",
};
const TOO_LONG_WITH_TTL: Problem =
    Problem::Own { code: Problem::MALFORMED_REQUEST, text: "no data type accepts the change, or it is too long" };
const OVERFLOW: Problem =
    Problem::Own { code: Problem::MALFORMED_REQUEST, text: "the result would overflow its integer type" };
pub(super) const RESERVED: Why = Why::Not("free of the reserved prefix U+FDD0");

/// A write requested by a client. Unlike a [`Change`](crate::Change), it cannot touch reserved keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Writes a value under a key.
    Put {
        /// The key.
        key: Value<'a>,
        /// The value.
        value: Value<'a>,
        /// Milliseconds until the key expires, or `None` to keep it. The plain map rounds up to seconds.
        ttl_ms: Option<u64>,
    },
    /// Deletes a key, whether or not it exists on this node.
    Delete {
        /// The key.
        key: Value<'a>,
    },
    /// Adds to a named counter.
    CounterAdd {
        /// The counter's name.
        name: &'a str,
        /// The amount to add.
        delta: i64,
    },
    /// Deletes a named counter.
    CounterDelete {
        /// The counter's name.
        name: &'a str,
    },
    /// Adds an element to a named set.
    SetAdd {
        /// The set's name.
        set: &'a str,
        /// The element.
        element: &'a str,
    },
    /// Removes an element from a named set.
    SetRemove {
        /// The set's name.
        set: &'a str,
        /// The element.
        element: &'a str,
    },
    /// Removes all elements of a named set.
    SetDelete {
        /// The set's name.
        set: &'a str,
    },
    /// Adds to a named counter's current window, or opens a window that expires after `ttl_ms` with all that was added
    /// to it. Needs the keyspace.
    #[cfg(feature = "alloc")]
    CounterAddWithTtl {
        /// The counter's name.
        name: &'a str,
        /// The amount to add.
        delta: i64,
        /// The length of a new window in milliseconds.
        ttl_ms: u64,
    },
}

/// The cause of an [`OperationError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum OperationErrorKind {
    /// A key, value or name exceeds the string limit. A value is measured as stored, including its TTL.
    TooLong {
        /// The limit in bytes, measured as JSON.
        max_bytes: usize,
    },
    /// The name of a counter, or of a set and its element together, is too long or contains U+FDD0.
    BadName {
        /// The limit in bytes, measured as JSON.
        max_bytes: usize,
    },
    /// A key or value starts with U+FDD0.
    Reserved,
    /// The key does not exist.
    NotFound,
    /// A table or the disk is full.
    Full(Bound),
    /// A transaction writes more than its limit, or than one batch of the log takes.
    TransactionTooLarge,
    /// This node's part of the counter would overflow.
    Overflow,
    /// The clock has no later timestamp.
    EndOfTime,
    /// This node is leaving the cluster or was removed from it.
    Removed,
    /// The write was rolled back before it became durable because the node started a new epoch. It is safe to retry.
    RolledBack,
    /// The write needs the keyspace, and this node has the plain map.
    NeedsKeyspace,
    /// The key is a hash, a set or binary, and this interface has only integers and text.
    WrongType,
    /// The request is invalid in another way, which the error's message explains.
    Invalid,
}

/// Why an [`Operation`] or a read failed. `Display` prints the text of the line protocol's error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationError {
    pub(crate) kind: OperationErrorKind,
    pub(crate) problem: Problem,
}

impl OperationError {
    pub(crate) const NOT_FOUND: Self = Self { kind: OperationErrorKind::NotFound, problem: Problem::KeyNotFound };

    #[cfg(feature = "alloc")]
    pub(crate) const WRONG_TYPE: Self = Self {
        kind: OperationErrorKind::WrongType,
        problem: Problem::Own {
            code: Problem::PRECONDITION_FAILED,
            text: "the key is a hash, a set or binary; read it through /keys or Redis",
        },
    };

    /// The cause.
    #[must_use]
    pub const fn kind(&self) -> OperationErrorKind {
        self.kind
    }

    /// The error code of the line protocol.
    #[must_use]
    pub const fn code(&self) -> u64 {
        self.problem.code()
    }

    pub(crate) const fn full(bound: Bound) -> Self {
        Self { kind: OperationErrorKind::Full(bound), problem: Problem::Full(bound) }
    }

    fn too_long(name: &'static str, limits: &Limits) -> Self {
        let kind = OperationErrorKind::TooLong { max_bytes: limits.text_bytes };
        Self { kind, problem: Problem::OwnField { name, why: too_long(limits) } }
    }

    /// Translates the rejection of a transaction, whose strings are only limited by the store.
    #[cfg(feature = "alloc")]
    #[cold]
    pub(crate) fn refused_by_keyspace<S: Product>(error: WriteError, engine: &Engine<S>) -> Self {
        match error {
            WriteError::TooLong => {
                Self::too_long("value", &Limits { text_bytes: engine.replica.store.map.text_bytes(), ..*engine.limits })
            }
            other => Self::refused(other, "value", engine),
        }
    }

    /// Translates the engine's rejection. `field` names the string that may have been too long.
    #[cold]
    pub(crate) fn refused<S: Product>(error: WriteError, field: &'static str, engine: &Engine<S>) -> Self {
        let kind = match error {
            WriteError::TooLong | WriteError::InvalidEntry => return Self::too_long(field, &engine.limits),
            WriteError::Overflow => return Self { kind: OperationErrorKind::Overflow, problem: OVERFLOW },
            WriteError::Full(bound) => OperationErrorKind::Full(bound),
            WriteError::Row(_) | WriteError::Impostor => OperationErrorKind::Full(Bound::Rows(engine.limits.rows)),
            WriteError::ClockAhead | WriteError::EndOfTime => OperationErrorKind::EndOfTime,
            WriteError::Removed => OperationErrorKind::Removed,
            #[cfg(feature = "alloc")]
            WriteError::NeedsKeyspace => OperationErrorKind::NeedsKeyspace,
            #[cfg(feature = "alloc")]
            WriteError::TransactionTooLarge | WriteError::TransactionTooLargeToLog => {
                OperationErrorKind::TransactionTooLarge
            }
        };
        Self { kind, problem: Problem::of_rejected_change(error, &engine.limits) }
    }
}

impl core::fmt::Display for OperationError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        ProblemText { problem: self.problem, name: "" }.fmt(f)
    }
}

impl core::error::Error for OperationError {}

#[cfg(feature = "defmt")]
impl defmt::Format for OperationError {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{}", self.kind);
    }
}

/// What an operation reports besides success.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Executed {
    /// The timestamp of a `Put` or `Delete`.
    pub(crate) stamp_us: u64,
    /// The total after a `CounterAdd`, including additions that are not durable yet.
    pub(crate) counter: i128,
}

/// Validates and applies an operation. `scratch` has space for one string.
// Inlined so that a caller with a constant variant, as on devices, keeps only that arm.
#[inline(always)]
pub(crate) fn execute<S: Product>(
    engine: &mut Engine<S>,
    operation: Operation<'_>,
    scratch: &mut impl Text,
    now: Instant,
) -> Result<Executed, OperationError> {
    match operation {
        Operation::Put { key, value, ttl_ms: None } => put(engine, key, value, now),
        Operation::Put { key, value, ttl_ms: Some(ttl_ms) } => put_with_ttl(engine, key, value, ttl_ms, scratch, now),
        Operation::Delete { key } => delete(engine, key, now),
        Operation::CounterAdd { name, delta } => add_to_counter(engine, name, delta, now),
        #[cfg(feature = "alloc")]
        Operation::CounterAddWithTtl { name, delta, ttl_ms } => {
            add_to_keyspace_counter(engine, name, delta, ttl_ms, now)
        }
        Operation::CounterDelete { name } => {
            check_length(Value::Text(name), "counter", &engine.limits)?;
            delete_named(engine, &Named::Counter(name), "counter", now)
        }
        Operation::SetAdd { set, element } => {
            check_element(set, element, &engine.limits)?;
            engine.insert(set, element, now).map_err(|error| OperationError::refused(error, "element", engine))?;
            Ok(Executed::default())
        }
        Operation::SetRemove { set, element } => {
            check_element(set, element, &engine.limits)?;
            delete_named(engine, &Named::Element { set, element }, "element", now)
        }
        Operation::SetDelete { set } => {
            check_length(Value::Text(set), "set", &engine.limits)?;
            delete_named(engine, &Named::Set(set), "set", now)
        }
    }
}

#[inline(always)]
fn put<S: Product>(
    engine: &mut Engine<S>,
    key: Value<'_>,
    value: Value<'_>,
    now: Instant,
) -> Result<Executed, OperationError> {
    check_plain(key, Key::Key, &engine.limits)?;
    check_plain(value, Key::Value, &engine.limits)?;

    match engine.write_key_now(key, Some(value), now) {
        Ok(stamp_us) => Ok(Executed { stamp_us, counter: 0 }),
        Err(error) => Err(OperationError::refused(error, "value", engine)),
    }
}

#[inline(always)]
fn put_with_ttl<S: Product>(
    engine: &mut Engine<S>,
    key: Value<'_>,
    value: Value<'_>,
    ttl_ms: u64,
    scratch: &mut impl Text,
    now: Instant,
) -> Result<Executed, OperationError> {
    check_plain(key, Key::Key, &engine.limits)?;
    // The value is stored behind the TTL prefix, so it may itself start with U+FDD0, unless the keyspace would then
    // read it as binary data.
    if S::ADJUSTABLE && matches!(value, Value::Text(text) if text.starts_with(BASE64_PREFIX)) {
        check_plain(value, Key::Value, &engine.limits)?;
    }
    check_length(value, "value", &engine.limits)?;

    match engine.write_with_ttl(key, value, ttl_ms, scratch, now) {
        Ok((_, stamp_us)) => Ok(Executed { stamp_us, counter: 0 }),
        Err(WriteError::TooLong) => {
            let kind = OperationErrorKind::TooLong { max_bytes: engine.limits.text_bytes };
            Err(OperationError { kind, problem: TOO_LONG_WITH_TTL })
        }
        Err(error) => Err(OperationError::refused(error, "value", engine)),
    }
}

#[inline(always)]
fn delete<S: Product>(engine: &mut Engine<S>, key: Value<'_>, now: Instant) -> Result<Executed, OperationError> {
    check_plain(key, Key::Key, &engine.limits)?;

    match engine.write_key_now(key, None, now) {
        Ok(stamp_us) => Ok(Executed { stamp_us, counter: 0 }),
        Err(error) => Err(OperationError::refused(error, "key", engine)),
    }
}

#[inline(always)]
fn add_to_counter<S: Product>(
    engine: &mut Engine<S>,
    name: &str,
    delta: i64,
    now: Instant,
) -> Result<Executed, OperationError> {
    check_length(Value::Text(name), "counter", &engine.limits)?;
    check_name(&Named::Counter(name))?;

    let added = engine.add_to_counter(name, delta, now);
    let (_, staged) = added.map_err(|error| OperationError::refused(error, "counter", engine))?;

    let committed = engine.counter(name).unwrap_or(0);
    Ok(Executed { stamp_us: 0, counter: committed + staged })
}

/// Adds to a counter with a TTL, which only the keyspace supports.
#[cfg(feature = "alloc")]
#[inline(always)]
fn add_to_keyspace_counter<S: Product>(
    engine: &mut Engine<S>,
    name: &str,
    delta: i64,
    ttl_ms: u64,
    now: Instant,
) -> Result<Executed, OperationError> {
    check_length(Value::Text(name), "counter", &engine.limits)?;
    check_name(&Named::Counter(name))?;

    let staged = match engine.add_to_keyspace_window(name, delta, Some(ttl_ms), now) {
        Ok(Some((_, staged))) => staged,
        Ok(None) => 0,
        Err(error) => return Err(OperationError::refused_by_keyspace(error, engine)),
    };

    let committed = engine.counter(name).unwrap_or(0);
    Ok(Executed { stamp_us: 0, counter: committed + staged })
}

/// Deletes a counter, a set or an element. `field` is the request's field that an error names.
#[inline(always)]
fn delete_named<S: Product>(
    engine: &mut Engine<S>,
    named: &Named<'_>,
    field: &'static str,
    now: Instant,
) -> Result<Executed, OperationError> {
    engine.delete_named(named, now).map_err(|error| OperationError::refused(error, field, engine))?;
    Ok(Executed::default())
}

/// Checks that a key or value is within the string limit and not reserved.
pub(crate) fn check_plain(value: Value<'_>, key: Key, limits: &Limits) -> Result<(), OperationError> {
    if is_reserved(value) {
        let problem = Problem::Field(BadField { key, why: RESERVED });
        return Err(OperationError { kind: OperationErrorKind::Reserved, problem });
    }
    check_length(value, key.name(), limits)
}

fn check_length(value: Value<'_>, field: &'static str, limits: &Limits) -> Result<(), OperationError> {
    check_text_limit(value, limits).map(drop).map_err(|_| OperationError::too_long(field, limits))
}

fn check_element(set: &str, element: &str, limits: &Limits) -> Result<(), OperationError> {
    check_length(Value::Text(set), "set", limits)?;
    check_length(Value::Text(element), "element", limits)?;
    check_name(&Named::Element { set, element })
}

fn check_name(named: &Named<'_>) -> Result<(), OperationError> {
    let kind = OperationErrorKind::BadName { max_bytes: NAMES_BYTES_MAX };
    named.is_allowed().ok_or(OperationError { kind, problem: BAD_NAME })
}
