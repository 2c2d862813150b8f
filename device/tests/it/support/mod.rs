//! The flash of a simulated chip.

use std::cell::RefCell;
use std::rc::Rc;

use embedded_storage::nor_flash::{
    ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash, check_erase, check_read, check_write,
};

/// A chip with small pages, which fill quickly.
pub(crate) type Flash = PagedFlash<512>;

/// A handle to the chip, whose contents survive power cuts.
#[derive(Clone, Debug)]
pub(crate) struct PagedFlash<const PAGE: usize>(Rc<RefCell<Chip>>);

#[derive(Debug)]
struct Chip {
    bytes: Vec<u8>,
    /// The number of bytes that can be written before power fails. Erasing 32 bytes counts as one.
    power: Option<usize>,
    written: usize,
    erased_pages: usize,
}

impl<const PAGE: usize> PagedFlash<PAGE> {
    /// Returns an erased chip.
    pub(crate) fn new(pages: usize) -> Self {
        Self(Rc::new(RefCell::new(Chip { bytes: vec![0xff; pages * PAGE], power: None, written: 0, erased_pages: 0 })))
    }

    /// Cuts the power after `bytes` more bytes. `None` restores it.
    pub(crate) fn cut_after(&self, bytes: Option<usize>) {
        self.0.borrow_mut().power = bytes;
    }

    /// Flips one bit of a byte.
    pub(crate) fn damage(&self, at: usize) {
        self.0.borrow_mut().bytes[at] ^= 0x10;
    }

    /// Whether the power was cut, which stops the program.
    pub(crate) fn is_off(&self) -> bool {
        self.0.borrow().power == Some(0)
    }

    /// Total bytes written.
    pub(crate) fn written(&self) -> usize {
        self.0.borrow().written
    }

    /// Total page erases.
    pub(crate) fn erased_pages(&self) -> usize {
        self.0.borrow().erased_pages
    }

    fn change(&self, from: u32, bytes: impl Iterator<Item = u8>, is_erasure: bool) -> Result<(), NorFlashErrorKind> {
        let chip = &mut *self.0.borrow_mut();
        for (at, (place, byte)) in chip.bytes[from as usize..].iter_mut().zip(bytes).enumerate() {
            match &mut chip.power {
                Some(0) => return Err(NorFlashErrorKind::Other),
                Some(left) if !is_erasure || at % 32 == 0 => *left -= 1,
                Some(_) | None => {}
            }
            *place = byte;
        }
        Ok(())
    }
}

impl<const PAGE: usize> ErrorType for PagedFlash<PAGE> {
    type Error = NorFlashErrorKind;
}

impl<const PAGE: usize> ReadNorFlash for PagedFlash<PAGE> {
    const READ_SIZE: usize = 4;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        check_read(self, offset, bytes.len())?;
        bytes.copy_from_slice(&self.0.borrow().bytes[offset as usize..][..bytes.len()]);
        if self.is_off() { Err(NorFlashErrorKind::Other) } else { Ok(()) }
    }

    fn capacity(&self) -> usize {
        self.0.borrow().bytes.len()
    }
}

impl<const PAGE: usize> NorFlash for PagedFlash<PAGE> {
    const WRITE_SIZE: usize = 8;
    const ERASE_SIZE: usize = PAGE;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        check_erase(self, from, to)?;
        self.0.borrow_mut().erased_pages += (to - from) as usize / PAGE;
        self.change(from, (from..to).map(|_| 0xff), true)
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len())?;
        let is_erased = self.0.borrow().bytes[offset as usize..][..bytes.len()].iter().all(|byte| *byte == 0xff);
        assert!(is_erased || self.is_off(), "a word was written twice without an erase");
        self.0.borrow_mut().written += bytes.len();
        self.change(offset, bytes.iter().copied(), false)
    }
}
