//! Short inline strings, for JSON-encoded ids and message prefixes.

use super::encode::Out;
use super::fast::same;
use super::json::Str;
use crate::id::{Id, json_len};
use crate::output::{Sink, SinkFull};

/// A short string at the start of a fully initialized block of `N` bytes, where `N` is at most 255. Copying the whole
/// block copies the string with a fixed-size move, whatever its length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Short<const N: usize> {
    pub(super) block: [u8; N],
    pub(super) len: u8,
}

impl<const N: usize> Default for Short<N> {
    fn default() -> Self {
        const { assert!(N <= u8::MAX as usize) };
        Self { block: [0; N], len: 0 }
    }
}

impl<const N: usize> Short<N> {
    /// The string's bytes.
    #[must_use]
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.block.get(..self.len()).unwrap_or(&[])
    }

    /// The length in bytes.
    #[must_use]
    #[inline]
    pub(crate) fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// Whether the string is empty.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Replaces the contents with `text`. Returns false, leaving the string empty, if `text` is too long.
    pub(crate) fn assign(&mut self, text: &[u8]) -> bool {
        self.clear();
        self.put(text).is_ok()
    }

    /// Replaces the contents with the JSON encoding of `id`. Returns false if the id is empty or longer than `max`
    /// bytes; the contents are then unspecified.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(crate) fn assign_id(&mut self, id: &Str<'_>, max: usize) -> bool {
        if id.is_escaped() {
            return self.assign_escaped(id, max);
        }

        // An id that was read without escapes is also written without escapes.
        let raw = id.raw();
        // The id is usually the same as in the previous line.
        let is_unchanged = !raw.is_empty() && same(raw, self.bytes());
        if is_unchanged {
            return true;
        }
        self.assign_plain(raw, max)
    }

    #[inline(never)]
    fn assign_plain(&mut self, raw: &[u8], max: usize) -> bool {
        self.clear();
        if raw.is_empty() || raw.len() > max {
            return false;
        }
        self.assign(raw)
    }

    #[cold]
    fn assign_escaped(&mut self, id: &Str<'_>, max: usize) -> bool {
        self.clear();
        let mut scratch = Id::new();
        let Some(text) = id.unescape(&mut scratch).filter(|text| !text.is_empty() && json_len(text) <= max) else {
            return false;
        };

        let mut out = Out::new(self);
        out.escaped(text);
        out.finish().is_ok()
    }

    /// Empties the string.
    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }
}

impl<const N: usize> Sink for Short<N> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        let place = self.block.get_mut(usize::from(self.len)..).and_then(|free| free.get_mut(..bytes.len()));
        place.ok_or(SinkFull)?.copy_from_slice(bytes);
        self.len += bytes.len() as u8;
        Ok(())
    }
}
