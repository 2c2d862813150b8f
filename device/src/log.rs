//! The batch log in flash. One of two banks holds the log; the other is free.
//!
//! When the active bank is full, the state is copied to the other one, which becomes active when its *mark* is written
//! last. The old bank stays valid until then, so repeated power cuts lose nothing.
//!
//! Batch contents are opaque to this module.

use embedded_storage::nor_flash::NorFlash;

/// Size of a batch header: number, length and checksum, 4 bytes each.
pub(crate) const HEAD: usize = 12;
/// Size of a bank's mark: its epoch and a checksum.
const MARK: usize = 8;
const ERASED: u8 = 0xff;

/// A flash write failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotWritten;

/// Why the log cannot be read. It is left unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable<E> {
    /// The flash returned an error.
    Flash,
    /// A previously written batch is missing.
    Damaged,
    /// A batch is longer than the buffer.
    TooLong,
    /// The callback rejected a batch.
    Refused(E),
}

#[derive(Clone, Debug)]
pub(crate) struct Log<F> {
    flash: F,
    /// The bank being written: 0 or 1.
    bank: usize,
    /// The offset of the next batch in that bank.
    at: usize,
    /// The number of bank switches. The bank with the highest epoch is active.
    epoch: u32,
}

impl<F: NorFlash> Log<F> {
    const ALIGN: usize = if F::WRITE_SIZE > 4 { F::WRITE_SIZE } else { 4 };

    /// Opens the log and passes its batches to `each` in order, stopping at the first error.
    pub(crate) fn open<E>(
        flash: F,
        buffer: &mut [u8],
        mut each: impl FnMut(u32, &[u8]) -> Result<(), E>,
    ) -> Result<Self, Unreadable<E>> {
        const { assert!(F::READ_SIZE <= 4 && F::WRITE_SIZE <= 64, "READ_SIZE must be <= 4, and WRITE_SIZE <= 64") }
        let mut log = Self { flash, bank: 1, at: usize::MAX, epoch: 0 };
        for bank in [0, 1] {
            let epoch = log.mark(bank).ok_or(Unreadable::Flash)?;
            if epoch > log.epoch {
                (log.bank, log.at, log.epoch) = (bank, Self::aligned(MARK), epoch);
            }
        }
        if log.epoch == 0 {
            // No bank is active, so the first batch will start one.
            return Ok(log);
        }
        while let Some((number, len)) = log.next().ok_or(Unreadable::Flash)? {
            let bytes = buffer.get_mut(..len.next_multiple_of(4)).ok_or(Unreadable::TooLong)?;
            log.flash.read(log.place(log.at + HEAD), bytes).map_err(|_| Unreadable::Flash)?;
            each(number, bytes.get(..len).unwrap_or(&[])).map_err(Unreadable::Refused)?;
            log.at += Self::aligned(HEAD + len);
        }
        // The last batch may be torn, but nothing can follow it, and an active bank has at least one batch.
        let behind = log.at.saturating_add(2 * buffer.len()).next_multiple_of(4);
        if log.at == Self::aligned(MARK) || !log.has(behind, log.size(), |_| ERASED) {
            return Err(Unreadable::Damaged);
        }
        if !log.has(log.at, log.size(), |_| ERASED) {
            // A torn batch cannot be overwritten, so treat the bank as full.
            log.at = usize::MAX;
        }
        Ok(log)
    }

    /// Whether the bank has space for a batch of `buffer` bytes.
    pub(crate) fn has_space(&self, buffer: usize) -> bool {
        self.at.checked_add(Self::aligned(buffer)).is_some_and(|end| end <= self.size())
    }

    /// Erases the other bank and continues there. It becomes active with [`Log::complete`].
    pub(crate) fn change_bank(&mut self) -> Result<(), NotWritten> {
        self.bank = 1 - self.bank;
        self.at = Self::aligned(MARK);
        let from = self.place(0);
        self.flash.erase(from, from + self.size() as u32).map_err(|_| NotWritten)
    }

    /// Activates the current bank, which must contain all needed batches.
    pub(crate) fn complete(&mut self) -> Result<(), NotWritten> {
        self.epoch += 1;
        let mut mark = [ERASED; 64];
        let mark = mark.get_mut(..Self::aligned(MARK)).ok_or(NotWritten)?;
        put_words(mark, [self.epoch, checksum(self.epoch, &[])]);
        self.write(0, mark)
    }

    /// Durably appends the `len` bytes that follow the header space in `buffer`.
    pub(crate) fn append(&mut self, number: u32, buffer: &mut [u8], len: usize) -> Result<(), NotWritten> {
        let all = Self::aligned(HEAD + len);
        let bytes = buffer.get_mut(..all).filter(|_| self.has_space(all)).ok_or(NotWritten)?;
        let (head, rest) = bytes.split_at_mut(HEAD);
        let (batch, padding) = rest.split_at_mut(len);
        padding.fill(ERASED);
        put_words(head, [number, len as u32, checksum(number, batch)]);
        self.write(self.at, bytes)?;
        self.at += all;
        Ok(())
    }

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), NotWritten> {
        self.flash.write(self.place(at), bytes).map_err(|_| NotWritten)?;
        let byte = |place: usize| bytes.get(place - at).copied().unwrap_or(ERASED);
        if self.has(at, at + bytes.len(), byte) { Ok(()) } else { Err(NotWritten) }
    }

    /// The size of one bank.
    fn size(&self) -> usize {
        self.flash.capacity() / 2 / F::ERASE_SIZE * F::ERASE_SIZE
    }

    /// Converts an offset in the current bank to a flash address.
    fn place(&self, at: usize) -> u32 {
        (self.bank * self.size() + at) as u32
    }

    /// Rounds up to the write alignment.
    const fn aligned(at: usize) -> usize {
        at.next_multiple_of(Self::ALIGN)
    }

    /// Returns a bank's epoch, 0 if its mark is invalid, or `None` on a flash error.
    fn mark(&mut self, bank: usize) -> Option<u32> {
        let mut mark = [0; MARK];
        self.flash.read((bank * self.size()) as u32, &mut mark).ok()?;
        let [epoch, check] = words(&mark);
        Some(if checksum(epoch, &[]) == check { epoch } else { 0 })
    }

    /// Returns the number and length of the next batch, if it is intact. The outer `None` is a flash error.
    fn next(&mut self) -> Option<Option<(u32, usize)>> {
        let Some(space) = self.size().checked_sub(self.at + HEAD) else { return Some(None) };
        let mut piece = [0; HEAD];
        self.flash.read(self.place(self.at), &mut piece).ok()?;
        let [number, len, check] = words(&piece);
        let len = len as usize;
        if len > space {
            return Some(None);
        }
        let mut sum = checksum(number, &[]);
        for at in (0..len).step_by(4) {
            let mut word = [0; 4];
            self.flash.read(self.place(self.at + HEAD + at), &mut word).ok()?;
            sum = add(sum, word.get(..len - at).unwrap_or(&word));
        }
        Some((sum == check).then_some((number, len)))
    }

    /// Whether the bank's bytes in `from..to` equal those from `byte`.
    fn has(&mut self, from: usize, to: usize, byte: impl Fn(usize) -> u8) -> bool {
        (from..to).step_by(4).all(|at| {
            let mut word = [0; 4];
            let is_read = self.flash.read(self.place(at), &mut word).is_ok();
            is_read && word.iter().zip(at..).all(|(found, place)| *found == byte(place))
        })
    }
}

fn put_words<const N: usize>(bytes: &mut [u8], words: [u32; N]) {
    for (place, word) in bytes.chunks_exact_mut(4).zip(words) {
        place.copy_from_slice(&word.to_le_bytes());
    }
}

fn words<const N: usize>(bytes: &[u8]) -> [u32; N] {
    let mut words = [0; N];
    for (word, bytes) in words.iter_mut().zip(bytes.chunks_exact(4)) {
        *word = bytes.try_into().map_or(0, u32::from_le_bytes);
    }
    words
}

fn checksum(number: u32, bytes: &[u8]) -> u32 {
    add(add(0x811c_9dc5, &number.to_le_bytes()), bytes)
}

/// Adds bytes to a checksum: FNV-1a.
fn add(sum: u32, bytes: &[u8]) -> u32 {
    bytes.iter().fold(sum, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}
