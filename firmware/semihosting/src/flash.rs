//! Flash emulated by a host file, which survives killing the emulator. On a real board, the chip's HAL provides this.

use embedded_storage::nor_flash::{
    ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash, check_erase, check_read, check_write,
};

use super::File;

const PAGE: usize = 1_024;
const PAGES: usize = 20;

/// A whole chip with 20 pages of 1,024 bytes, of which the first four stand for the firmware.
#[derive(Debug)]
pub struct Flash(File);

impl Flash {
    /// Opens an existing file of 20,480 bytes.
    pub fn open(name: &str) -> Option<Self> {
        File::open(name).map(Self)
    }

    fn put(&mut self, at: u32, bytes: &[u8]) -> Result<(), NorFlashErrorKind> {
        if self.0.write(at, bytes) { Ok(()) } else { Err(NorFlashErrorKind::Other) }
    }
}

impl ErrorType for Flash {
    type Error = NorFlashErrorKind;
}

impl ReadNorFlash for Flash {
    const READ_SIZE: usize = 4;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        check_read(self, offset, bytes.len())?;
        if self.0.read(offset, bytes) { Ok(()) } else { Err(NorFlashErrorKind::Other) }
    }

    fn capacity(&self) -> usize {
        PAGES * PAGE
    }
}

impl NorFlash for Flash {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = PAGE;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        check_erase(self, from, to)?;
        for at in (from..to).step_by(64) {
            self.put(at, &[0xff; 64])?;
        }
        Ok(())
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len())?;
        self.put(offset, bytes)
    }
}
