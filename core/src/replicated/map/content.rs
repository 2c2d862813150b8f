//! The two forms in which a value reaches the map: encoded as in an entry, or raw.

use super::slot::{Stored, text_len};
use super::usage::Measure;
use crate::id::{Value, json_len};
#[cfg(feature = "alloc")]
use crate::replicated::raw::Raw;
use crate::storage::{Storage, Texts};

/// A value that is about to be stored.
pub(crate) trait Content: Copy {
    /// The bytes that it is charged.
    fn size(self, measure: Measure) -> usize;
    /// See [`Value::hash`].
    fn hash(self) -> u64;
    /// Whether its encoding has at most `limit` bytes as JSON.
    fn is_within<S: Storage>(self, limit: usize) -> bool;
    /// Overwrites a stored value in place if that is possible, and returns whether it did.
    fn overwrite<T: Texts>(self, old: &Stored<T::Handle>, texts: &mut T) -> bool;
    /// Stores the value after [`Texts::make_room`].
    fn keep<T: Texts>(self, texts: &mut T, owner: u32, measure: Measure) -> Option<Stored<T::Handle>>;
}

impl Content for Value<'_> {
    fn hash(self) -> u64 {
        Value::hash(&self)
    }

    #[inline(always)]
    fn size(self, measure: Measure) -> usize {
        match measure {
            #[cfg(feature = "alloc")]
            Measure::Packed => Raw::decoded_len(self),
            _ => text_len(Some(self)),
        }
    }

    #[inline(always)]
    fn is_within<S: Storage>(self, limit: usize) -> bool {
        match self {
            // JSON needs at most 6 bytes for each byte, so short strings are not scanned.
            Value::Text(text) => (S::ADJUSTABLE && text.len() <= limit / 6) || json_len(text) <= limit,
            Value::Int(_) => true,
        }
    }

    #[inline(always)]
    fn overwrite<T: Texts>(self, old: &Stored<T::Handle>, texts: &mut T) -> bool {
        match (old, self) {
            (Stored::Text(handle), Value::Text(text)) => texts.overwrite(handle, text),
            _ => false,
        }
    }

    #[inline(always)]
    fn keep<T: Texts>(self, texts: &mut T, owner: u32, _: Measure) -> Option<Stored<T::Handle>> {
        match self {
            Value::Int(int) => Some(Stored::Int(int)),
            Value::Text(text) => texts.append(text, owner).map(Stored::Text),
        }
    }
}

#[cfg(feature = "alloc")]
impl Content for Raw<'_> {
    fn hash(self) -> u64 {
        Raw::hash(self)
    }

    #[inline]
    fn size(self, measure: Measure) -> usize {
        if measure == Measure::Packed { self.len() } else { self.encoded_len() }
    }

    #[inline]
    fn is_within<S: Storage>(self, limit: usize) -> bool {
        match self {
            Raw::Text(bytes) if bytes.len() > limit / 6 => {
                bytes.iter().map(|byte| usize::from(crate::id::escaped_len(*byte))).sum::<usize>() <= limit
            }
            Raw::Int(_) | Raw::Text(_) | Raw::Binary { .. } => self.encoded_len() <= limit,
        }
    }

    #[inline]
    fn overwrite<T: Texts>(self, old: &Stored<T::Handle>, texts: &mut T) -> bool {
        let handle = match (old, self) {
            (Stored::Text(handle), Raw::Text(_)) => handle,
            // With a prefix of another length, the same number of bytes can be charged differently.
            (Stored::Binary(handle, size), Raw::Binary { .. })
                if [self.len(), self.encoded_len()].contains(&(*size as usize)) =>
            {
                handle
            }
            _ => return false,
        };

        let place = texts.bytes_mut(handle);
        let fits = place.len() == self.len();
        if fits {
            self.copy_to(place);
        }
        fits
    }

    #[inline]
    fn keep<T: Texts>(self, texts: &mut T, owner: u32, measure: Measure) -> Option<Stored<T::Handle>> {
        if let Raw::Int(int) = self {
            return Some(Stored::Int(int));
        }

        let handle = match self {
            Raw::Text(bytes) => texts.append_bytes(&[bytes], owner)?,
            _ => texts.append_bytes(&self.pieces(), owner)?,
        };

        let size = self.size(measure);
        texts.charge(0, size);
        Some(if matches!(self, Raw::Text(_)) { Stored::Text(handle) } else { Stored::Binary(handle, size as u32) })
    }
}
