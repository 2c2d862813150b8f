//! Reads words, marks and batches from flash, through a cache of one block. All addresses are multiples of 4.

use core::ops::Range;

use embedded_storage::nor_flash::NorFlash;

use super::{HEAD, Log, Mark, checksum, extend_checksum};

/// The block is on the stack, which is scarce during a start.
const BLOCK_BYTES: usize = 128;
const ERASED_WORD: u32 = u32::MAX;

/// The header of an intact batch.
pub(super) struct BatchHead {
    pub(super) number: u32,
    /// The length of the contents.
    pub(super) len: usize,
}

pub(super) struct Reader<'f, F> {
    flash: &'f mut F,
    block: [u8; BLOCK_BYTES],
    /// The address of the block that was read last, and whether that succeeded.
    start: usize,
    is_cached: bool,
}

impl<'f, F: NorFlash> Reader<'f, F> {
    pub(super) fn new(flash: &'f mut F) -> Self {
        Self { flash, block: [0; BLOCK_BYTES], start: usize::MAX, is_cached: false }
    }

    /// Returns `None` if the word cannot be read. Flash with ECC reports a half-written word like that.
    pub(super) fn word(&mut self, at: usize) -> Option<u32> {
        let start = at - at % BLOCK_BYTES;
        if start != self.start {
            let len = self.flash.capacity().checked_sub(start)?.min(BLOCK_BYTES);
            let block = self.block.get_mut(..len)?;
            self.start = start;
            self.is_cached = self.flash.read(start as u32, block).is_ok();
        }

        let word = self.block.get_mut(at - start..)?.first_chunk_mut()?;
        if !self.is_cached {
            // One bad word must not hide the rest of its block. This also repeats a read that has failed only once.
            self.flash.read(at as u32, word).ok()?;
        }
        Some(u32::from_le_bytes(*word))
    }

    pub(super) fn is_blank(&mut self, range: Range<usize>) -> bool {
        range.step_by(4).all(|at| self.word(at) == Some(ERASED_WORD))
    }

    /// Whether some word is readable and not blank.
    pub(super) fn has_data(&mut self, range: Range<usize>) -> bool {
        range.step_by(4).any(|at| self.word(at).is_some_and(|word| word != ERASED_WORD))
    }

    /// Returns the mark at this address, if it is intact.
    pub(super) fn mark(&mut self, at: usize) -> Option<Mark> {
        let mark = self.word(at)?;
        (self.word(at + 4)? == checksum(mark, &[])).then_some(Mark(mark))
    }

    /// If an intact batch starts at `at` and ends by `end`, returns its header. Copies as much of its contents as fits
    /// into `buffer`.
    pub(super) fn batch(&mut self, at: usize, end: usize, buffer: &mut [u8]) -> Option<BatchHead> {
        let space = end.checked_sub(at + HEAD)?;
        let number = self.word(at)?;
        let len = self.word(at + 4)? as usize;
        if len > space {
            return None;
        }
        let stored_sum = self.word(at + 8)?;

        let mut sum = checksum(number, &[]);
        for offset in (0..len).step_by(4) {
            let word = self.word(at + HEAD + offset)?.to_le_bytes();
            let without_padding = word.get(..len - offset).unwrap_or(&word);
            sum = extend_checksum(sum, without_padding);
            if let Some(place) = buffer.get_mut(offset..).and_then(<[u8]>::first_chunk_mut) {
                *place = word;
            }
        }
        (sum == stored_sum).then_some(BatchHead { number, len })
    }

    /// Whether the range contains an intact batch of at most `bytes_max`, at any address.
    pub(super) fn has_batch(&mut self, range: Range<usize>, bytes_max: usize) -> bool {
        let end = range.end;
        range.step_by(Log::<F>::ALIGN).any(|at| self.batch(at, end.min(at + bytes_max), &mut []).is_some())
    }
}
