//! Finds the newest log in flash, and decides whether a newer one may have been lost.
//!
//! An older log has an older incarnation, and repeating an incarnation repeats the seal's nonces. Damage that no power
//! cut explains is therefore an error. The rest cannot be told from a power cut: a bad last batch, or a bank without a
//! mark. The start then *skips* more incarnations than one bank can record, and rewrites both banks. Neither bank is
//! thus ever further behind than the next skip reaches, unless a power cut separates the two rewrites.

use core::ops::Range;

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::RecoveryError;
use rumormill_core::journal::{Record, Records};

use super::{HEAD, Log, MARK, Mark, Reader};
use crate::StartError;

const DAMAGED: StartError = StartError::Recovery(RecoveryError::Damaged);
/// The batch that records a start is longer than this.
const START_BYTES_MIN: usize = HEAD + 4;
/// The size that is assumed for the banks of a log that does not record it, because the area may have shrunk since.
const UNRECORDED_BANK_BYTES: usize = 1 << 20;

/// Receives the number and the contents of a batch.
type Each<'e> = &'e mut dyn FnMut(u32, &[u8]) -> Result<(), RecoveryError>;

/// What to do with flash that is neither blank nor a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherData {
    Refuse,
    Erase,
}

impl<F: NorFlash> Log<F> {
    /// Opens the log and passes its batches to `each` in order. Also returns how many incarnations the start must skip.
    /// Writes nothing.
    // Not inlined, so that the reader's block is released on return.
    #[inline(never)]
    pub(crate) fn open(
        flash: F,
        other_data: OtherData,
        buffer: &mut [u8],
        each: Each<'_>,
    ) -> Result<(Self, u64), StartError> {
        const { assert!(F::READ_SIZE <= 4 && F::WRITE_SIZE <= 64, "READ_SIZE must be <= 4, and WRITE_SIZE <= 64") }
        let mut log = Self::unopened(flash);
        let (pages, size, buffer_bytes) = (log.pages(), log.size(), buffer.len());
        let mut banks = Banks { reader: Reader::new(&mut log.flash), size, buffer };
        let marks = [banks.reader.mark(0), banks.reader.mark(size)];
        if marks.iter().flatten().any(|mark| mark.has_size() && *mark != Mark::new(mark.count(), pages)) {
            return Err(StartError::Resized);
        }
        let is_certain = if let Some(bank) = banks.newest(marks)? {
            let [own, other] = if bank == 0 { marks } else { [marks[1], marks[0]] };
            let end = banks.replay(bank, each)?;
            let is_torn = banks.is_torn(end..(bank + 1) * size)?;
            let is_first = own.is_some_and(|mark| mark.count() == 1) && banks.reader.is_blank(size..size + MARK + HEAD);
            (log.active, log.bank, log.at, log.mark) =
                (bank, bank, end - bank * size, own.or(other).unwrap_or_default());
            // A moved bank is a whole skip behind its successor, so it must be rewritten before the device sends.
            let has_marks = is_first || own.is_some() && other.is_some_and(|mark| mark != Mark::moved(pages));
            // A bank without space for a whole buffer may have had a successor.
            has_marks && !is_torn && log.has_space(buffer_bytes) && !log.is_at_page_end()
        } else {
            (log.is_blank, log.copies_due) = (banks.is_blank(other_data)?, 1);
            log.is_blank
        };
        if is_certain {
            return Ok((log, 0));
        }
        log.rewrite();
        let lost_bytes = if log.mark.has_size() { size } else { size.max(UNRECORDED_BANK_BYTES) };
        Ok((log, (lost_bytes / START_BYTES_MIN) as u64))
    }
}

/// The two banks, while they are read.
struct Banks<'b, F> {
    reader: Reader<'b, F>,
    size: usize,
    buffer: &'b mut [u8],
}

impl<F: NorFlash> Banks<'_, F> {
    /// The addresses of a bank's batches.
    fn batches(&self, bank: usize) -> Range<usize> {
        bank * self.size + Log::<F>::aligned(MARK)..(bank + 1) * self.size
    }

    /// Returns the newest bank that has a complete state.
    fn newest(&mut self, marks: [Option<Mark>; 2]) -> Result<Option<usize>, StartError> {
        if let [Some(first), Some(second)] = marks {
            return Ok(Some(usize::from(second.count() == (first.count() + 1) & Mark::COUNT)));
        }
        // A mark may be torn or damaged, or outlive its batches in an interrupted erase, so the batches decide.
        let mut newest = None;
        for (bank, mark) in marks.iter().enumerate() {
            let Range { start, end } = self.batches(bank);
            let first = self.reader.batch(start, end, &mut []).map(|(number, _)| number);
            if mark.is_some() || self.has_checkpoint(bank)? {
                newest = newest.max(Some((first, bank)));
            }
        }
        Ok(newest.map(|(_, bank)| bank))
    }

    fn has_checkpoint(&mut self, bank: usize) -> Result<bool, StartError> {
        let mut is_whole = false;
        self.read(bank, &mut |_, batch| {
            is_whole |= Records::new(batch).map_while(|record| record).any(|it| matches!(it, Record::Whole { .. }));
            Ok(())
        })?;
        Ok(is_whole)
    }

    /// Like [`Banks::read`], for the active bank, which has at least one batch.
    fn replay(&mut self, bank: usize, each: Each<'_>) -> Result<usize, StartError> {
        Some(self.read(bank, each)?).filter(|end| *end > self.batches(bank).start).ok_or(DAMAGED)
    }

    /// Passes batches to `each` for as long as they are intact. Returns the address after the last.
    fn read(&mut self, bank: usize, each: Each<'_>) -> Result<usize, StartError> {
        let Range { start: mut at, end } = self.batches(bank);
        while let Some((number, len)) = self.reader.batch(at, end, self.buffer) {
            let batch = self.buffer.get(..len.next_multiple_of(4)).and_then(|words| words.get(..len));
            each(number, batch.ok_or(StartError::Buffer)?).map_err(StartError::Recovery)?;
            at += Log::<F>::aligned(HEAD + len);
        }
        Ok(at)
    }

    /// Whether the rest of the active bank has a half-written batch. Fails if it has more than that.
    fn is_torn(&mut self, Range { start, end }: Range<usize>) -> Result<bool, StartError> {
        // The previous firmware may have had a larger buffer.
        let behind = end.min(start + Log::<F>::aligned(2 * self.buffer.len()));
        let is_torn = !self.reader.is_blank(start..behind);
        if is_torn && self.reader.has_batch(start..behind, self.buffer.len()) || !self.reader.is_blank(behind..end) {
            return Err(DAMAGED);
        }
        Ok(is_torn)
    }

    /// Whether an area without a complete state is blank. Fails if it must not be overwritten.
    fn is_blank(&mut self, other_data: OtherData) -> Result<bool, StartError> {
        let (first, end) = (self.batches(0).start, 2 * self.size);
        // A power cut during the first start leaves a part of the first batch in bank 0, and no mark. Further cuts can
        // then leave anything in bank 1.
        let behind = first + Log::<F>::aligned(self.buffer.len());
        let reader = &mut self.reader;
        let rest = if reader.is_blank(first..behind) { end } else { self.size };
        if end == 0 || reader.word(0).or(reader.word(self.size)).is_none() {
            Err(StartError::Flash)
        } else if reader.is_blank(0..end) {
            Ok(true)
        } else if reader.has_batch(0..end, self.buffer.len()) {
            Err(DAMAGED)
        } else if other_data == OtherData::Refuse && (reader.has_data(0..first) || reader.has_data(behind..rest)) {
            Err(StartError::OtherData)
        } else {
            Ok(false)
        }
    }
}
