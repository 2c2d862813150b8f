//! Writes a gossip message part by part, and reports when a part no longer fits.
//!
//! The writer tracks the free space and reserves enough for the mandatory parts that follow. The caller chooses the
//! contents and order of each list.

use core::marker::PhantomData;

use super::super::encode::{Count, Out, length};
use super::super::names::Kind;
use super::form::{Form, Name, Part, RowName};
use super::size::Sizes;
use super::{Header, Note, VALUE};
use crate::causality::Entry;
use crate::id::Value;
use crate::output::Sink;
use crate::storage::{LARGE_ENTRY_BYTES, Limits};

/// The values of the argument `is_first` of [`Form`].
const FIRST_ITEM: bool = true;
const LATER_ITEM: bool = false;

/// A message's size limit and the space reserved for mandatory parts, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimit<F> {
    limit: usize,
    sizes: Sizes,
    form: PhantomData<F>,
}

impl<F: Form> SizeLimit<F> {
    /// Creates the budget for a message of at most `limit` bytes, including the newline. `relay` reserves space for
    /// that strategy's fields.
    #[must_use]
    pub fn new(limit: usize, limits: &Limits, relay: bool) -> Self {
        Self { limit, sizes: F::sizes(limits, relay), form: PhantomData }
    }

    /// Also reserves space for the header fields and the notes of the keyspace.
    #[must_use]
    pub(crate) fn with_level(mut self) -> Self {
        self.sizes.must += F::LEVEL.total();
        self.sizes.entry += F::LEVEL.notes;
        self
    }

    /// Adds space for one large entry, which the header and the lists cannot use. The space is in addition to that for
    /// two ordinary strings, so it also covers the longer length prefixes. See `Data::reserve_huge_entry`.
    #[must_use]
    pub(crate) fn with_large_entry(self) -> Self {
        self.with_entry_bytes(LARGE_ENTRY_BYTES)
    }

    /// Adds space that only entries can use.
    #[must_use]
    pub(crate) fn with_entry_bytes(mut self, bytes: usize) -> Self {
        self.limit = self.limit.saturating_add(bytes);
        self.sizes.must += bytes;
        self.sizes.entry += bytes;
        self
    }
}

/// A message being written. Call the methods in the order they are declared; any part may be omitted.
pub struct Writer<'o, 'w, W: Sink, F: Form> {
    out: &'o mut Out<'w, W>,
    size_limit: SizeLimit<F>,
    ranked: bool,
    has_data: bool,
}

opaque_debug!(impl[W: Sink, F: Form] Writer<'_, '_, W, F>, "Writer");

impl<'o, 'w, W: Sink, F: Form> Writer<'o, 'w, W, F> {
    /// Starts a message: see [`Form::open`].
    pub fn new(out: &'o mut Out<'w, W>, size_limit: SizeLimit<F>, head: &[u8], to: &str, kind: Kind) -> Self {
        F::open(out, head, to, kind);
        Self { out, size_limit, ranked: false, has_data: false }
    }

    /// Writes the `value` field that other implementations read, if it fits. JSON lines only.
    pub(crate) fn value(&mut self, value: Value<'_>) {
        if length(|out: &mut Out<'_, Count>| out.value(value)) + VALUE.len() <= self.spare() {
            self.out.str(VALUE);
            self.out.value(value);
        }
    }

    /// The offset before which all counter vectors must end. They get half of the free space.
    #[must_use]
    pub(crate) fn end_of_vectors(&self) -> usize {
        self.out.written() + self.spare() / 2
    }

    /// Starts a counter vector in a JSON line. The vector is truncated before offset `end`.
    pub(crate) fn vector(&mut self, name: &str, end: usize) -> List<'_, 'w, W, F> {
        self.out.str(", \"");
        self.out.str(name);
        self.out.str("\": {");
        self.list(Part::Digest, end)
    }

    /// Writes the header up to the lists, with the name of the sender's relay.
    pub fn header(&mut self, header: &Header<'_>, relay: Option<RowName<'_>>) {
        self.ranked = header.ranked;
        F::header(self.out, header, relay, self.size_limit.limit.saturating_sub(self.size_limit.sizes.must));
    }

    /// Starts the incarnation list. The first incarnation may use the space reserved for entries, but one digest row
    /// must still fit after it.
    pub fn incarnations(&mut self) -> List<'_, 'w, W, F> {
        let Sizes { digest_row, entry, .. } = self.size_limit.sizes;
        let min = digest_row + F::FRAMING.incarnations + 1;
        let spare = self.late_spare().saturating_sub(digest_row);
        let end = self.out.written() + (spare / 2).max(min).min(spare + entry);
        self.list(Part::Incarnations, end)
    }

    /// Starts the digest. It gets half of the free space, and always enough for one row.
    pub fn digest(&mut self) -> List<'_, 'w, W, F> {
        let budget = (self.late_spare() / 2).max(self.size_limit.sizes.digest_row);
        F::begin(self.out);
        let end = self.out.written() + budget;
        self.list(Part::Digest, end)
    }

    /// Marks the digest as sent to a random peer, if the marker fits.
    pub fn random(&mut self) {
        if self.late_spare() >= self.size_limit.sizes.digest_row + F::FRAMING.random {
            F::random(self.out);
        }
    }

    /// Starts the entries.
    pub fn data<'n>(&mut self) -> Data<'_, 'w, 'n, W, F> {
        let end = self.size_limit.limit.saturating_sub(self.size_limit.sizes.tail);
        let chunk = (Name::full("", 0), 0);
        let longest = self.size_limit.sizes.entry + F::FRAMING.skip;
        Data {
            out: self.out,
            end,
            hard_end: end,
            longest,
            has_data: &mut self.has_data,
            chunk,
            open: false,
            form: PhantomData,
        }
    }

    /// Writes the rest of the header, and ends the message.
    pub fn finish(self, header: &Header<'_>) {
        F::close(self.out, header, self.has_data);
        debug_assert!(self.out.written() <= self.size_limit.limit, "a message must not exceed the size limit");
    }

    /// An empty list whose items must end before offset `end`.
    fn list(&mut self, part: Part, end: usize) -> List<'_, 'w, W, F> {
        let longest = self.size_limit.sizes.digest_row;
        List { out: self.out, part, end, longest, ranked: self.ranked, is_empty: true, form: PhantomData }
    }

    /// The bytes available for optional parts.
    fn spare(&self) -> usize {
        self.size_limit.limit.saturating_sub(self.out.written() + self.size_limit.sizes.must)
    }

    /// The bytes available once only the digest and entries remain to be written.
    fn late_spare(&self) -> usize {
        let Sizes { tail, entry, .. } = self.size_limit.sizes;
        self.size_limit.limit.saturating_sub(self.out.written() + tail + entry + F::FRAMING.late)
    }
}

/// A list of numbers that is being written.
pub struct List<'l, 'w, W: Sink, F: Form> {
    out: &'l mut Out<'w, W>,
    part: Part,
    /// The offset before which the list's items must end.
    end: usize,
    /// The maximum size of a row.
    longest: usize,
    ranked: bool,
    is_empty: bool,
    form: PhantomData<F>,
}

opaque_debug!(impl[W: Sink, F: Form] List<'_, '_, W, F>, "List");

impl<W: Sink, F: Form> List<'_, '_, W, F> {
    /// Writes a row with its number. Returns false if it does not fit.
    #[inline(never)]
    pub fn row(&mut self, name: Name<'_>, number: u64) -> bool {
        // Measure the row only if a maximum-size row would not fit.
        let piece = || length(|out: &mut Out<'_, Count>| F::row(out, name, number, LATER_ITEM));
        if self.out.written() + self.longest > self.end && self.out.written() + piece() > self.end {
            return false;
        }
        F::row(self.out, name, number, self.is_empty);
        self.is_empty = false;
        true
    }

    /// Writes a node with its incarnation. Returns false if it does not fit.
    pub fn incarnation(&mut self, node: &str, incarnation: u64) -> bool {
        let piece = length(|out: &mut Out<'_, Count>| F::incarnation(out, node, incarnation, FIRST_ITEM));
        if self.out.written() + piece + F::FRAMING.incarnation > self.end {
            return false;
        }
        F::incarnation(self.out, node, incarnation, self.is_empty);
        self.is_empty = false;
        true
    }

    /// Ends the list.
    pub fn end(self) {
        F::end(self.out, self.part, self.is_empty, self.ranked);
    }
}

/// Writes the entries, chunk by chunk. A chunk is omitted if none of its items fit.
pub struct Data<'o, 'w, 'n, W: Sink, F: Form> {
    out: &'o mut Out<'w, W>,
    /// Entries must end before offset `end`, except the first entry, which may extend to `hard_end`.
    end: usize,
    hard_end: usize,
    /// The maximum size of an entry, including everything that can precede it.
    longest: usize,
    has_data: &'o mut bool,
    /// The current chunk's row, and the dot after which the chunk starts.
    chunk: (Name<'n>, u64),
    /// Whether any part of the current chunk was written.
    open: bool,
    form: PhantomData<F>,
}

opaque_debug!(impl[W: Sink, F: Form] Data<'_, '_, '_, W, F>, "Data");

impl<'n, W: Sink, F: Form> Data<'_, '_, 'n, W, F> {
    /// Limits the remaining entries to `bytes` bytes. The message's first entry may exceed this limit.
    pub(crate) fn bound(&mut self, bytes: usize) {
        self.end = self.end.min(self.out.written().saturating_add(bytes));
    }

    /// Lets only the message's first entry use the space that [`SizeLimit::with_large_entry`] has added.
    /// `huge_bytes` is what [`SizeLimit::with_entry_bytes`] has added to that.
    pub(crate) fn reserve_huge_entry(&mut self, huge_bytes: usize) {
        self.end = self.hard_end.saturating_sub(LARGE_ENTRY_BYTES + huge_bytes);
    }

    /// The bytes that are left for a transaction. At the start of a message it may use the space that [`Data::bound`]
    /// and [`Data::reserve_huge_entry`] withhold.
    pub(crate) fn space(&self) -> usize {
        let limit = if *self.has_data { self.end } else { self.hard_end };
        limit.saturating_sub(self.out.written() + self.head_len())
    }

    /// Makes sure that entries of this size can be written, as far as [`Data::space`] allows.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.end = self.end.max(self.out.written() + self.head_len() + bytes).min(self.hard_end);
    }

    /// Whether entries of this size fit without [`Data::reserve`].
    pub(crate) fn has_space(&self, bytes: usize) -> bool {
        self.out.written() + self.head_len() + bytes <= self.end
    }

    /// Whether any entry or skip was written.
    pub(crate) fn has_data(&self) -> bool {
        *self.has_data
    }

    /// Starts a chunk: the dots of a row after `from`.
    #[inline]
    pub fn begin(&mut self, name: Name<'n>, from: u64) {
        debug_assert!(!self.open, "the previous chunk must be closed before a new one starts");
        self.chunk = (name, from);
    }

    /// Writes a count of superseded dots followed by an entry. Returns false, writing nothing, unless both fit.
    #[inline]
    pub fn entry(&mut self, superseded: u64, entry: &Entry<'_>) -> bool {
        let skip = if superseded == 0 { 0 } else { F::FRAMING.skip };
        // Measure the entry only if a maximum-size entry would not fit.
        if self.out.written() + self.longest > self.end && !self.fits(skip + F::entry_len(entry) + F::FRAMING.entry) {
            return false;
        }
        self.open();
        if superseded > 0 {
            F::skip(self.out, superseded);
        }
        F::entry(self.out, entry);
        true
    }

    /// Writes notes, then a skip, then an entry if there is one. Returns false and writes nothing unless all fit.
    pub(crate) fn annotated(&mut self, notes: [Option<Note>; 2], superseded: u64, entry: Option<&Entry<'_>>) -> bool {
        let notes = notes.map(|note| note.map(Note::entry));
        let bytes = || {
            let entries = notes.iter().flatten().chain(entry).map(|entry| F::entry_len(entry) + F::FRAMING.entry);
            entries.sum::<usize>() + if superseded == 0 { 0 } else { F::FRAMING.skip }
        };
        if self.out.written() + self.longest > self.end && !self.fits(bytes()) {
            return false;
        }
        self.open();
        notes.iter().flatten().for_each(|note| F::entry(self.out, note));
        if superseded > 0 {
            F::skip(self.out, superseded);
        }
        if let Some(entry) = entry {
            F::entry(self.out, entry);
        }
        true
    }

    /// Writes a count of superseded dots. Returns false if it does not fit.
    pub fn skip(&mut self, superseded: u64) -> bool {
        let fits = self.fits(F::FRAMING.skip);
        if fits {
            self.open();
            if superseded > 0 {
                F::skip(self.out, superseded);
            }
        }
        fits
    }

    /// Ends the chunk. Returns whether any part of it was written.
    pub fn end(&mut self) -> bool {
        if self.open {
            F::end_chunk(self.out);
        }
        core::mem::take(&mut self.open)
    }

    #[inline]
    fn fits(&self, piece: usize) -> bool {
        let head = if self.open { 0 } else { self.head_len() };
        let end = if *self.has_data { self.end } else { self.hard_end };
        self.out.written() + head + piece <= end
    }

    /// The bytes needed to open and close the chunk.
    #[inline(never)]
    fn head_len(&self) -> usize {
        let (name, from) = self.chunk;
        F::FRAMING.chunk + length(|out: &mut Out<'_, Count>| F::chunk(out, name, from, LATER_ITEM))
    }

    #[inline]
    fn open(&mut self) {
        if self.open {
            return;
        }

        let is_first = !*self.has_data;
        self.open = true;
        *self.has_data = true;

        let (name, from) = self.chunk;
        F::chunk(self.out, name, from, is_first);
    }
}
