//! The changes that HTTP and the library make within a typed key. Each is one call of the core's transaction, the same
//! as for the Redis command that it names.

use rumormill_core::Receipt;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, Kind, Transaction, TypeError};

/// The size limit of the key and of the field or member that an [`Edit`] names.
pub const NAME_BYTES_MAX: usize = 16 << 10;

/// A change within a key. Every edit except `Remove` creates a missing key.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// `INCRBY`
    Increment { delta: i64 },
    /// `HSET`
    SetField { name: Vec<u8>, value: Vec<u8> },
    /// `HINCRBY`
    IncrementField { name: Vec<u8>, delta: i64 },
    /// `SADD`
    AddMember { name: Vec<u8> },
    /// `ZADD`
    SetScore { name: Vec<u8>, score: f64 },
    /// `ZINCRBY`
    IncrementScore { name: Vec<u8>, delta: f64 },
    /// `HDEL`, `SREM` or `ZREM`
    Remove { kind: Kind, name: Vec<u8> },
}

/// What an edit returns. It travels in the `counter` of the receipt, and the edit determines which accessor applies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome(pub(super) i128);

impl Outcome {
    pub(crate) fn of(receipt: &Receipt) -> Self {
        Self(receipt.counter)
    }

    /// The sum after `Increment` or `IncrementField`.
    pub(crate) fn sum(self) -> i64 {
        self.0 as i64
    }

    /// The score after `IncrementScore`.
    pub(crate) fn score(self) -> f64 {
        f64::from_bits(self.0 as u64)
    }

    /// Whether any other edit has added or removed a field or member.
    pub(crate) fn is_resized(self) -> bool {
        self.0 > 0
    }
}

impl Edit {
    /// The length of the field or member.
    pub(super) fn name_len(&self) -> usize {
        match self {
            Self::Increment { .. } => 0,
            Self::SetField { name, .. }
            | Self::IncrementField { name, .. }
            | Self::AddMember { name }
            | Self::SetScore { name, .. }
            | Self::IncrementScore { name, .. }
            | Self::Remove { name, .. } => name.len(),
        }
    }

    pub(super) fn value_len(&self) -> usize {
        if let Self::SetField { value, .. } = self { value.len() } else { 0 }
    }

    pub(super) fn apply(&self, keys: &mut Transaction<'_, Heap>, key: &Key<'_>) -> Result<Outcome, TypeError> {
        Ok(Outcome(match self {
            Self::Increment { delta } => keys.increment(key, *delta)?.into(),
            Self::SetField { name, value } => keys.set_fields(key, [(&name[..], &value[..])])? as i128,
            Self::IncrementField { name, delta } => keys.increment_field(key, name, *delta)?.into(),
            Self::AddMember { name } => keys.add_members(key, [&name[..]])? as i128,
            // `set_scores` would store NaN as 0.
            Self::SetScore { score, .. } if score.is_nan() => return Err(TypeError::NotANumber),
            Self::SetScore { name, score } => keys.set_scores(key, [(&name[..], *score)])? as i128,
            Self::IncrementScore { name, delta } => keys.increment_score(key, name, *delta)?.to_bits().into(),
            Self::Remove { kind, name } => keys.remove(key, *kind, [&name[..]])? as i128,
        }))
    }
}
