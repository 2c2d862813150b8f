//! The flash of a simulated chip.

pub(crate) mod field;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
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
    last_write: Range<usize>,
    erased_pages: usize,
    reads: usize,
    has_ecc: bool,
    /// The addresses of the words that fail their ECC check.
    unreadable: BTreeSet<usize>,
    /// The number of writes and erases that succeed before a single one fails halfway.
    until_failure: Option<usize>,
    /// The same, for a power cut.
    until_cut: Option<usize>,
    /// The number of erases that work before a single one leaves a bit at 0, and reports success.
    until_weak_erase: Option<usize>,
}

impl Chip {
    /// Counts a write or erase, and returns whether it fails.
    fn take_failure(&mut self) -> bool {
        let fails = count_down(&mut self.until_failure);
        let is_cut = count_down(&mut self.until_cut);
        if is_cut {
            self.power = Some(0);
        }
        fails || is_cut
    }

    /// Leaves each part of a page intact, erased, with some bits set, or with arbitrary bytes.
    fn interrupt_erase(&mut self, page: Range<usize>, word: usize, mut random: u64) {
        const REMAINS: [Remains; 5] =
            [Remains::Intact, Remains::Intact, Remains::Erased, Remains::SomeBitsSet, Remains::Arbitrary];

        let mut start = page.start;
        while start < page.end {
            // The parts grow, so that a mark and the first batch often fare differently.
            let words = 1 + next(&mut random) % (1 + (start - page.start) / word);
            let end = page.end.min(start + words * word);
            let remains = REMAINS[next(&mut random) % REMAINS.len()];

            for at in start..end {
                match remains {
                    Remains::Intact => {}
                    Remains::Erased => {
                        self.bytes[at] = 0xff;
                        self.unreadable.remove(&at);
                    }
                    Remains::SomeBitsSet => {
                        self.bytes[at] |= next(&mut random) as u8 & 0x81;
                        self.tear_word(at - at % word);
                    }
                    Remains::Arbitrary => {
                        self.bytes[at] = next(&mut random) as u8 & 0x7e;
                        self.tear_word(at - at % word);
                    }
                }
            }
            start = end;
        }
    }

    /// With ECC, a word whose write or erase was interrupted cannot be read.
    fn tear_word(&mut self, address: usize) {
        if self.has_ecc {
            self.unreadable.insert(address);
        }
    }
}

/// What an interrupted erase leaves of a part of its page.
#[derive(Clone, Copy)]
enum Remains {
    Intact,
    Erased,
    SomeBitsSet,
    Arbitrary,
}

/// Counts one call, and returns whether it is the one that the countdown was set for.
fn count_down(remaining_calls: &mut Option<usize>) -> bool {
    let is_due = *remaining_calls == Some(0);
    *remaining_calls = remaining_calls.and_then(|calls| calls.checked_sub(1));
    is_due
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
        Self(Rc::new(RefCell::new(Chip {
            power: None,
            until_failure: None,
            until_cut: None,
            ..self.0.borrow().clone()
        })))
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
        let chip = &mut *self.0.borrow_mut();
        chip.power = bytes;
        chip.until_cut = None;
    }

    /// Cuts the power halfway through a write or erase, after `calls` more.
    pub(crate) fn cut_after_calls(&self, calls: usize) {
        self.0.borrow_mut().until_cut = Some(calls);
    }

    /// Flips one bit of a byte.
    pub(crate) fn damage(&self, at: usize) {
        self.0.borrow_mut().bytes[at] ^= 0x10;
    }

    /// Flips one bit of the last write, which is normally the last batch.
    pub(crate) fn damage_last_write(&self) {
        self.damage(self.last_write().start);
    }

    /// Makes the word with this byte unreadable.
    pub(crate) fn fail_ecc(&self, at: usize) {
        self.0.borrow_mut().unreadable.insert(at - at % WORD);
    }

    /// Makes one write or erase fail, after `calls` more.
    pub(crate) fn fail_after(&self, calls: usize) {
        self.0.borrow_mut().until_failure = Some(calls);
    }

    /// Makes one erase leave a bit at 0 near the end of its page without an error, after `erases` more.
    pub(crate) fn weaken_erase_after(&self, erases: usize) {
        self.0.borrow_mut().until_weak_erase = Some(erases);
    }

    /// Whether the power was cut, which stops the program.
    pub(crate) fn is_off(&self) -> bool {
        self.0.borrow().power == Some(0)
    }

    /// Total bytes written.
    pub(crate) fn written(&self) -> usize {
        self.0.borrow().written
    }

    /// The addresses of the last write.
    pub(crate) fn last_write(&self) -> Range<usize> {
        self.0.borrow().last_write.clone()
    }

    /// Total page erases.
    pub(crate) fn erased_pages(&self) -> usize {
        self.0.borrow().erased_pages
    }

    fn is_readable(&self, from: u32, len: usize) -> bool {
        let from = from as usize;
        self.0.borrow().unreadable.range(from - from % WORD..from + len).next().is_none()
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
        if self.is_off() {
            return Err(NorFlashErrorKind::Other);
        }

        let chip = &mut *self.0.borrow_mut();
        let page = from as usize..to as usize;
        let power_before = chip.power.unwrap_or(0);
        chip.power = chip.power.map(|left| left.saturating_sub(PAGE / 32));
        chip.erased_pages += 1;

        let fails = chip.take_failure();
        if fails || chip.power == Some(0) {
            // The chip's history selects the damage, so that each case differs and can be repeated.
            let seed = chip.written << 20 | chip.erased_pages << 8 | power_before;
            chip.interrupt_erase(page, WORD, reseed(seed as u64));
            return Err(NorFlashErrorKind::Other);
        }

        chip.unreadable.retain(|at| !page.contains(at));
        chip.bytes[page].fill(0xff);

        let is_weak = count_down(&mut chip.until_weak_erase);
        if is_weak {
            chip.bytes[to as usize - 1] = 0xfe;
        }
        Ok(())
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len())?;
        if self.is_off() {
            return Err(NorFlashErrorKind::Other);
        }

        let from = offset as usize;
        let is_erased = self.0.borrow().bytes[from..][..bytes.len()].iter().all(|byte| *byte == 0xff);
        assert!(is_erased && self.is_readable(offset, bytes.len()), "a word was written twice without an erase");

        let chip = &mut *self.0.borrow_mut();
        chip.written += bytes.len();
        chip.last_write = from..from + bytes.len();

        // A failure writes half of the bytes, and a power cut as many as the power lasts for.
        let power_before = chip.power.unwrap_or(usize::MAX);
        let fails = chip.take_failure();
        let len = power_before.min(if fails { bytes.len() / 2 } else { bytes.len() });
        chip.power = chip.power.map(|left| left.saturating_sub(len));
        chip.bytes[from..][..len].copy_from_slice(&bytes[..len]);

        if len < bytes.len() {
            chip.tear_word((from + len) / WORD * WORD);
            return Err(NorFlashErrorKind::Other);
        }
        Ok(())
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
