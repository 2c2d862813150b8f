//! Restricts a flash driver to the pages that the log may use.

use core::ops::Range;

use embedded_storage::nor_flash::{
    ErrorType, NorFlash, NorFlashError as _, NorFlashErrorKind, ReadNorFlash, check_erase, check_read, check_write,
};

/// A range of pages of a flash chip.
///
/// A [`Device`](crate::Device) uses all the flash that it is given, and the driver of a chip usually exposes the whole
/// chip, including the firmware. Reserve some pages in your linker script, and pass only those.
#[derive(Debug)]
pub struct Partition<F> {
    chip: F,
    range: Range<u32>,
}

impl<F: NorFlash> Partition<F> {
    /// Selects a range of the driver's offsets, which may differ from memory addresses.
    ///
    /// # Errors
    /// The range exceeds the chip, or does not start and end at page boundaries.
    pub fn new(chip: F, range: Range<u32>) -> Result<Self, NorFlashErrorKind> {
        check_erase(&chip, range.start, range.end)?;
        Ok(Self { chip, range })
    }
}

impl<F> ErrorType for Partition<F> {
    type Error = NorFlashErrorKind;
}

impl<F: NorFlash> ReadNorFlash for Partition<F> {
    const READ_SIZE: usize = F::READ_SIZE;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        check_read(self, offset, bytes.len())?;
        self.chip.read(self.range.start + offset, bytes).map_err(|error| error.kind())
    }

    fn capacity(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }
}

impl<F: NorFlash> NorFlash for Partition<F> {
    const WRITE_SIZE: usize = F::WRITE_SIZE;
    const ERASE_SIZE: usize = F::ERASE_SIZE;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        check_erase(self, from, to)?;
        self.chip.erase(self.range.start + from, self.range.start + to).map_err(|error| error.kind())
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len())?;
        self.chip.write(self.range.start + offset, bytes).map_err(|error| error.kind())
    }
}
