//! The flash of a simulated chip.

pub(crate) mod field;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use embedded_storage::nor_flash::{
    ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash, check_erase, check_read, check_write,
};
use rumormill_core::Config;
use rumormill_sim::seeds::reseed;

/// A chip with small pages, which fill quickly.
pub(crate) type Flash = PagedFlash<512>;

/// A handle to the chip, whose contents survive power cuts.
#[derive(Clone, Debug)]
pub(crate) struct PagedFlash<const PAGE: usize, const WORD: usize = 8>(Rc<RefCell<Chip>>);

#[derive(Clone, Debug, Default)]
struct Chip {
    bytes: Vec<u8>,
    /// The number of bytes that can be written before power fails. Erasing 32 bytes counts as one.
    power: Option<usize>,
    written: usize,
    erased_pages: usize,
    reads: usize,
    has_ecc: bool,
    /// The addresses of the words that fail their ECC check.
    unreadable: BTreeSet<usize>,
    /// The number of writes and erases that succeed before a single one fails halfway.
    until_failure: Option<usize>,
}

impl<const PAGE: usize, const WORD: usize> PagedFlash<PAGE, WORD> {
    /// Returns an erased chip.
    pub(crate) fn new(pages: usize) -> Self {
        Self::of(vec![0xff; pages * PAGE])
    }

    pub(crate) fn of(bytes: Vec<u8>) -> Self {
        Self(Rc::new(RefCell::new(Chip { bytes, ..Chip::default() })))
    }

    /// From now on, a word is unreadable after an interrupted write or erase.
    pub(crate) fn with_ecc(self) -> Self {
        self.0.borrow_mut().has_ecc = true;
        self
    }

    /// Returns another chip with the same contents.
    pub(crate) fn copy(&self) -> Self {
        Self(Rc::new(RefCell::new(Chip { power: None, until_failure: None, ..self.0.borrow().clone() })))
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        self.0.borrow().bytes.clone()
    }

    /// Total calls to `read`.
    pub(crate) fn reads(&self) -> usize {
        self.0.borrow().reads
    }

    /// Cuts the power after `bytes` more bytes. `None` restores it.
    pub(crate) fn cut_after(&self, bytes: Option<usize>) {
        self.0.borrow_mut().power = bytes;
    }

    /// Flips one bit of a byte.
    pub(crate) fn damage(&self, at: usize) {
        self.0.borrow_mut().bytes[at] ^= 0x10;
    }

    /// Makes the word with this byte unreadable.
    pub(crate) fn fail_ecc(&self, at: usize) {
        self.0.borrow_mut().unreadable.insert(at - at % WORD);
    }

    /// Makes one write or erase fail, after `calls` more.
    pub(crate) fn fail_after(&self, calls: usize) {
        self.0.borrow_mut().until_failure = Some(calls);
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

    fn is_readable(&self, from: u32, len: usize) -> bool {
        let from = from as usize;
        self.0.borrow().unreadable.range(from - from % WORD..from + len).next().is_none()
    }

    fn change(
        &self,
        from: u32,
        bytes: impl ExactSizeIterator<Item = u8>,
        is_erasure: bool,
    ) -> Result<(), NorFlashErrorKind> {
        if self.is_off() {
            return Err(NorFlashErrorKind::Other);
        }
        let chip = &mut *self.0.borrow_mut();
        let fails_at = (chip.until_failure == Some(0)).then_some(from as usize + bytes.len() / 2);
        chip.until_failure = chip.until_failure.and_then(|calls| calls.checked_sub(1));
        for (at, byte) in (from as usize..).zip(bytes) {
            if chip.power == Some(0) || fails_at == Some(at) {
                chip.unreadable.extend(chip.has_ecc.then_some(at - at % WORD));
                return Err(NorFlashErrorKind::Other);
            }
            chip.power = chip.power.map(|left| left - usize::from(!is_erasure || at % 32 == 0));
            chip.bytes[at] = byte;
            if !chip.unreadable.is_empty() {
                chip.unreadable.remove(&at);
            }
        }
        Ok(())
    }
}

impl<const PAGE: usize, const WORD: usize> ErrorType for PagedFlash<PAGE, WORD> {
    type Error = NorFlashErrorKind;
}

impl<const PAGE: usize, const WORD: usize> ReadNorFlash for PagedFlash<PAGE, WORD> {
    const READ_SIZE: usize = 4;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        check_read(self, offset, bytes.len())?;
        bytes.copy_from_slice(&self.0.borrow().bytes[offset as usize..][..bytes.len()]);
        self.0.borrow_mut().reads += 1;
        if self.is_off() || !self.is_readable(offset, bytes.len()) { Err(NorFlashErrorKind::Other) } else { Ok(()) }
    }

    fn capacity(&self) -> usize {
        self.0.borrow().bytes.len()
    }
}

impl<const PAGE: usize, const WORD: usize> NorFlash for PagedFlash<PAGE, WORD> {
    const WRITE_SIZE: usize = WORD;
    const ERASE_SIZE: usize = PAGE;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        check_erase(self, from, to)?;
        assert_eq!((to - from) as usize, PAGE, "an erase should cover one page");
        self.0.borrow_mut().erased_pages += 1;
        self.change(from, (from..to).map(|_| 0xff), true)
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len())?;
        let is_erased = self.0.borrow().bytes[offset as usize..][..bytes.len()].iter().all(|byte| *byte == 0xff);
        assert!(
            is_erased && self.is_readable(offset, bytes.len()) || self.is_off(),
            "a word was written twice without an erase"
        );
        self.0.borrow_mut().written += bytes.len();
        self.change(offset, bytes.iter().copied(), false)
    }
}

/// SplitMix64.
pub(crate) fn next(random: &mut u64) -> usize {
    *random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
    rumormill_core::id::mix(*random) as usize
}

/// The default configuration, with the seed of this run.
pub(crate) fn config() -> Config {
    Config { seed: reseed(0), ..Config::default() }
}
