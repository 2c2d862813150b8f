//! Fallbacks for builds without the feature `fast`. Each item is a plain implementation or a no-op.

use core::marker::PhantomData;

use super::super::encode::Out;
use super::super::json::{Malformed, Scanner, Token};
use super::super::message::Message;
use super::super::short::Short;
use crate::output::Sink;

/// A cache of layouts that stays empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Layouts;

impl Layouts {
    pub(crate) fn read(&mut self, _: &[u8], _: &mut Message<'_>) -> bool {
        false
    }

    pub(crate) fn learn(&mut self, _: &[u8], _: &Message<'_>) {}
}

/// A tape that caches nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tape;

impl Tape {
    pub(crate) const fn new() -> Self {
        Self
    }

    /// Reads a value as [`Scanner::value`] does.
    pub(crate) fn value<'a>(&mut self, scanner: &mut Scanner<'a>, depth: u32) -> Result<Token<'a>, Malformed> {
        scanner.value(depth)
    }

    pub(crate) const fn kept(&self) -> Kept<'_> {
        Kept(PhantomData)
    }
}

/// An empty cache.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kept<'t>(PhantomData<&'t ()>);

impl Kept<'_> {
    pub(crate) const fn next(&mut self) -> Option<i64> {
        None
    }

    pub(crate) const fn begin(&mut self, _at: usize) -> Option<usize> {
        None
    }
}

/// An uninhabited block, so every line is written piece by piece.
#[derive(Debug)]
pub(crate) struct Block<'b>(!, PhantomData<&'b ()>);

impl<'b> Block<'b> {
    /// Always `None`.
    pub(crate) const fn within(_free: &'b mut [u8]) -> Option<Self> {
        None
    }

    /// Never called.
    #[must_use]
    pub(crate) const fn finish(self) -> Option<usize> {
        match self.0 {}
    }

    /// Never called.
    pub(crate) const fn literal<const N: usize>(&mut self, _text: &[u8; N]) {
        match self.0 {}
    }

    /// Never called.
    pub(crate) const fn short<const N: usize>(&mut self, _text: &Short<N>) {
        match self.0 {}
    }

    /// Never called.
    pub(crate) const fn unsigned(&mut self, _int: u64) {
        match self.0 {}
    }

    /// Never called.
    pub(crate) const fn serial(&mut self, _serial: &Serial) {
        match self.0 {}
    }
}

/// A monotonic message counter.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Serial {
    number: u64,
}

impl Serial {
    /// The current value.
    #[must_use]
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// Increments the counter, wrapping to 0.
    pub(crate) const fn advance(&mut self) {
        self.number = self.number.wrapping_add(1);
    }

    /// Writes the number.
    pub(crate) fn write<W: Sink>(&self, out: &mut Out<'_, W>) {
        out.unsigned(self.number);
    }
}

/// Whether two slices are equal.
pub(crate) fn same(a: &[u8], b: &[u8]) -> bool {
    a == b
}

/// Copies between slices of equal length.
pub(crate) fn copy(to: &mut [u8], from: &[u8]) {
    // Unlike `copy_from_slice`, this adds no length check or panic path to the firmware.
    to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
}

/// Always `None`, so the caller uses the general parser.
pub(crate) const fn short_integer(_chars: &[u8]) -> Option<(i64, usize)> {
    None
}

/// Always `None`, so the caller uses the general encoder.
pub(crate) const fn digits(_int: u64) -> Option<([u8; 8], usize)> {
    None
}
