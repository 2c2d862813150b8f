//! Writes a message between nodes, one part per call, and says when a part does not fit any more.
//!
//! The writer knows how much room is free, and how much has to be kept for the parts that must follow. The caller
//! decides what goes into a list, and in which order.

use core::marker::PhantomData;

use super::super::encode::{Count, Out, length};
use super::super::names::Kind;
use super::form::{Form, Name, Part, RowName};
use super::size::Sizes;
use super::{Header, Note, VALUE};
use crate::causality::Entry;
use crate::id::Value;
use crate::output::Sink;
use crate::storage::Limits;

/// How long a message may be, and how much of it has to be kept free. All numbers are bytes.
#[derive(Clone, Copy, Debug)]
pub struct Room<F> {
    limit: usize,
    sizes: Sizes,
    form: PhantomData<F>,
}

impl<F: Form> Room<F> {
    /// A message of at most `limit` bytes, newline included, with the fields of strategy `relay` or without.
    #[must_use]
    pub fn new(limit: usize, limits: &Limits, relay: bool) -> Self {
        Self { limit, sizes: F::sizes(limits, relay), form: PhantomData }
    }

    /// Also reserves space for the header fields and the notes of feature level 1.
    #[must_use]
    pub fn with_level(mut self) -> Self {
        self.sizes.must += F::LEVEL.total();
        self.sizes.entry += F::LEVEL.notes;
        self
    }
}

/// A message that is being written. Its parts have to be written in the order of these functions. Each part may be left
/// out.
pub struct Writer<'o, 'w, W: Sink, F: Form> {
    out: &'o mut Out<'w, W>,
    room: Room<F>,
    ranked: bool,
    has_data: bool,
}

names_itself!(impl[W: Sink, F: Form] Writer<'_, '_, W, F>, "Writer");

impl<'o, 'w, W: Sink, F: Form> Writer<'o, 'w, W, F> {
    /// Begins a message: see [`Form::open`].
    pub fn new(out: &'o mut Out<'w, W>, room: Room<F>, head: &[u8], to: &str, kind: Kind) -> Self {
        F::open(out, head, to, kind);
        Self { out, room, ranked: false, has_data: false }
    }

    /// Writes `value`, the single value for other implementations, into a line, if it fits.
    pub fn value(&mut self, value: Value<'_>) {
        if length(|out: &mut Out<'_, Count>| out.value(value)) + VALUE.len() <= self.spare() {
            self.out.str(VALUE);
            self.out.value(value);
        }
    }

    /// The byte before which all vectors have to end: they get half of the free room.
    #[must_use]
    pub fn end_of_vectors(&self) -> usize {
        self.out.written() + self.spare() / 2
    }

    /// Begins a vector of numbers in a line, which is cut before byte `end`.
    pub fn vector(&mut self, name: &str, end: usize) -> List<'_, 'w, W, F> {
        self.out.str(", \"");
        self.out.str(name);
        self.out.str("\": {");
        List::begun(self.out, Part::Digest, end, &self.room.sizes, false)
    }

    /// Writes the header up to the lists, with the name of the sender's relay.
    pub fn header(&mut self, header: &Header<'_>, relay: Option<RowName<'_>>) {
        self.ranked = header.ranked;
        F::header(self.out, header, relay, self.room.limit.saturating_sub(self.room.sizes.must));
    }

    /// Begins the list of sessions. The first session may take the room of the entries, but a row of the digest has to
    /// fit after it.
    pub fn sessions(&mut self) -> List<'_, 'w, W, F> {
        let Sizes { digest_row, entry, .. } = self.room.sizes;
        let least = digest_row + F::AROUND.sessions + 1;
        let spare = self.late_spare().saturating_sub(digest_row);
        let end = self.out.written() + (spare / 2).max(least).min(spare + entry);
        List::begun(self.out, Part::Sessions, end, &self.room.sizes, self.ranked)
    }

    /// Begins the digest. It gets half of the free room, and there is always room for one row.
    pub fn digest(&mut self) -> List<'_, 'w, W, F> {
        let budget = (self.late_spare() / 2).max(self.room.sizes.digest_row);
        F::begin(self.out);
        let end = self.out.written() + budget;
        List::begun(self.out, Part::Digest, end, &self.room.sizes, self.ranked)
    }

    /// Says that the digest goes to a random peer, if there is room for that.
    pub fn random(&mut self) {
        if self.late_spare() >= self.room.sizes.digest_row + F::AROUND.random {
            F::random(self.out);
        }
    }

    /// Begins the entries.
    pub fn data<'n>(&mut self) -> Data<'_, 'w, 'n, W, F> {
        let end = self.room.limit.saturating_sub(self.room.sizes.tail);
        let chunk = (Name::full("", 0), 0);
        let longest = self.room.sizes.entry + F::AROUND.skip;
        Data {
            out: self.out,
            end,
            most: end,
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
        debug_assert!(self.out.written() <= self.room.limit, "a message is as long as it may be at most");
    }

    /// How many bytes are free for parts that may be left out.
    fn spare(&self) -> usize {
        self.room.limit.saturating_sub(self.out.written() + self.room.sizes.must)
    }

    /// How many bytes are free once only digests and entries are left to write.
    fn late_spare(&self) -> usize {
        let Sizes { tail, entry, .. } = self.room.sizes;
        self.room.limit.saturating_sub(self.out.written() + tail + entry + F::AROUND.late)
    }
}

/// A list of numbers that is being written.
pub struct List<'l, 'w, W: Sink, F: Form> {
    out: &'l mut Out<'w, W>,
    part: Part,
    /// The byte before which the last number ends.
    end: usize,
    /// The longest row.
    longest: usize,
    ranked: bool,
    is_empty: bool,
    form: PhantomData<F>,
}

names_itself!(impl[W: Sink, F: Form] List<'_, '_, W, F>, "List");

impl<'l, 'w, W: Sink, F: Form> List<'l, 'w, W, F> {
    fn begun(out: &'l mut Out<'w, W>, part: Part, end: usize, sizes: &Sizes, ranked: bool) -> Self {
        Self { out, part, end, longest: sizes.digest_row, ranked, is_empty: true, form: PhantomData }
    }

    /// Writes a row with its number, if it fits. True if it does.
    #[inline(never)]
    pub fn row(&mut self, name: Name<'_>, number: u64) -> bool {
        // A row is measured only where the longest one would not fit.
        let piece = || length(|out: &mut Out<'_, Count>| F::row(out, name, number, false));
        if self.out.written() + self.longest > self.end && self.out.written() + piece() > self.end {
            return false;
        }
        F::row(self.out, name, number, self.is_empty);
        self.is_empty = false;
        true
    }

    /// Writes a node with its session, if it fits. True if it does.
    pub fn session(&mut self, node: &str, session: u64) -> bool {
        let piece = length(|out: &mut Out<'_, Count>| F::session(out, node, session, true));
        if self.out.written() + piece + F::AROUND.session > self.end {
            return false;
        }
        F::session(self.out, node, session, self.is_empty);
        self.is_empty = false;
        true
    }

    /// Ends the list.
    pub fn end(self) {
        F::end(self.out, self.part, self.is_empty, self.ranked);
    }
}

/// The entries, chunk by chunk. A chunk of which no item fits is left out.
pub struct Data<'o, 'w, 'n, W: Sink, F: Form> {
    out: &'o mut Out<'w, W>,
    /// The byte before which every entry has to end, and the same for the first one.
    end: usize,
    most: usize,
    /// The longest entry, with all that can stand before it.
    longest: usize,
    has_data: &'o mut bool,
    /// The row of the present chunk and the dot after which it begins.
    chunk: (Name<'n>, u64),
    /// Whether anything of the present chunk was written.
    open: bool,
    form: PhantomData<F>,
}

names_itself!(impl[W: Sink, F: Form] Data<'_, '_, '_, W, F>, "Data");

impl<'n, W: Sink, F: Form> Data<'_, '_, 'n, W, F> {
    /// From here on at most `bytes` bytes of entries follow. One entry may be longer than that.
    pub fn bound(&mut self, bytes: usize) {
        self.end = self.end.min(self.out.written().saturating_add(bytes));
    }

    /// Begins a chunk: the dots of a row after `from`.
    #[inline]
    pub fn begin(&mut self, name: Name<'n>, from: u64) {
        debug_assert!(!self.open, "a chunk ends before the next one begins");
        self.chunk = (name, from);
    }

    /// Writes an entry, and before it the number of dots that were superseded, if both fit. True if they do.
    #[inline]
    pub fn entry(&mut self, superseded: u64, entry: &Entry<'_>) -> bool {
        let skip = if superseded == 0 { 0 } else { F::AROUND.skip };
        // An entry is measured only where the longest one would not fit.
        if self.out.written() + self.longest > self.end && !self.fits(skip + F::entry_len(entry) + F::AROUND.entry) {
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
    pub fn annotated(&mut self, notes: [Option<Note>; 2], superseded: u64, entry: Option<&Entry<'_>>) -> bool {
        let notes = notes.map(|note| note.map(Note::entry));
        let bytes = || {
            let entries = notes.iter().flatten().chain(entry).map(|entry| F::entry_len(entry) + F::AROUND.entry);
            entries.sum::<usize>() + if superseded == 0 { 0 } else { F::AROUND.skip }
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

    /// Writes the number of dots that were superseded, if it fits. True if it does.
    pub fn skip(&mut self, superseded: u64) -> bool {
        let fits = self.fits(F::AROUND.skip);
        if fits {
            self.open();
            if superseded > 0 {
                F::skip(self.out, superseded);
            }
        }
        fits
    }

    /// Ends the chunk. True if anything of it was written.
    pub fn end(&mut self) -> bool {
        if self.open {
            F::end_chunk(self.out);
        }
        core::mem::take(&mut self.open)
    }

    #[inline]
    fn fits(&self, piece: usize) -> bool {
        let head = if self.open { 0 } else { self.head_len() };
        let end = if *self.has_data { self.end } else { self.most };
        self.out.written() + head + piece <= end
    }

    /// How many bytes open and close the chunk.
    #[inline(never)]
    fn head_len(&self) -> usize {
        let (name, from) = self.chunk;
        F::AROUND.chunk + length(|out: &mut Out<'_, Count>| F::chunk(out, name, from, false))
    }

    #[inline]
    fn open(&mut self) {
        if !core::mem::replace(&mut self.open, true) {
            let (name, from) = self.chunk;
            F::chunk(self.out, name, from, !core::mem::replace(self.has_data, true));
        }
    }
}
