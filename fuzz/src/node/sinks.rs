//! Output sinks with a small capacity, one of which lends its buffer.

use rumormill_core::output::{Sink, SinkFull};

/// A sink with a capacity of `sink_bytes` bytes.
pub(super) struct Bounded {
    pub(super) bytes: Vec<u8>,
    pub(super) sink_bytes: usize,
}

impl Sink for Bounded {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        if self.bytes.len() + bytes.len() > self.sink_bytes {
            return Err(SinkFull);
        }

        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// Like [`Bounded`], but lends its buffer.
pub(super) struct Lending {
    memory: Vec<u8>,
    len: usize,
    sink_bytes: usize,
}

impl Lending {
    /// The maximum number of bytes lent: enough for a reply that is written in one block, but not for long messages.
    const LENT: usize = 1_500;

    pub(super) fn new(sink_bytes: usize) -> Self {
        Self { memory: vec![0; Self::LENT.min(sink_bytes)], len: 0, sink_bytes }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

impl Sink for Lending {
    const LENDS: bool = true;

    fn room(&mut self) -> &mut [u8] {
        &mut self.memory[self.len..]
    }

    fn take(&mut self, len: usize) {
        self.len += len;
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        if self.len + bytes.len() > self.sink_bytes {
            return Err(SinkFull);
        }

        self.memory.truncate(self.len);
        self.memory.extend_from_slice(bytes);
        self.len = self.memory.len();
        self.memory.resize(self.len.saturating_add(Self::LENT).min(self.sink_bytes), 0);
        Ok(())
    }
}
