//! The buffer for messages to stdout.

use rumormill_core::{Sink, SinkFull};

/// Initial size of the buffer, in bytes.
const INITIAL_BYTES: usize = 512 << 10;
/// Maximum size retained after a flush, in bytes.
const RETAINED_BYTES_MAX: usize = 4 << 20;

/// A growable output buffer. Its spare capacity is initialised, so that messages can be encoded directly into it.
#[derive(Debug)]
pub(crate) struct Output {
    memory: Vec<u8>,
    len: usize,
}

impl Default for Output {
    fn default() -> Self {
        Self { memory: vec![0; INITIAL_BYTES], len: 0 }
    }
}

impl Output {
    /// Returns the buffered bytes.
    #[must_use]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[..self.len]
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the buffer is empty.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Empties the buffer and releases excess memory.
    pub(crate) fn clear(&mut self) {
        self.len = 0;
        self.memory.truncate(RETAINED_BYTES_MAX);
        self.memory.shrink_to(RETAINED_BYTES_MAX);
    }
}

impl Sink for Output {
    const LENDS: bool = true;

    #[inline]
    fn room(&mut self) -> &mut [u8] {
        &mut self.memory[self.len..]
    }

    #[inline]
    fn take(&mut self, len: usize) {
        self.len += len;
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        let end = self.len + bytes.len();
        if end > self.memory.len() {
            self.memory.resize(end.next_power_of_two().max(INITIAL_BYTES), 0);
        }

        self.memory[self.len..end].copy_from_slice(bytes);
        self.len = end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_grows_and_releases_excess_memory() {
        let mut output = Output::default();
        let mut expected = Vec::new();
        for len in [3, INITIAL_BYTES, 5, 2 * RETAINED_BYTES_MAX] {
            let bytes = vec![len as u8; len];
            assert_eq!(output.put(&bytes), Ok(()));
            expected.extend_from_slice(&bytes);
            if let Some(free) = output.room().get_mut(..2) {
                free.copy_from_slice(b"ab");
                output.take(2);
                expected.extend_from_slice(b"ab");
            }
            assert!(output.bytes() == expected);
        }
        output.clear();
        assert!(output.is_empty() && output.memory.capacity() <= RETAINED_BYTES_MAX);
    }
}
