//! Heap storage for strings: an arena for the key-value store, and scratch buffers for decoding.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;

use super::heap_buf::GrowingBuf;
use super::{Buf, Limits, Owners, Scratch, TEXTS, Text, Texts, longest_text};

/// Size of the header before each string: a 32-bit owner and a 32-bit length.
const HEADER: usize = 8;
/// Spare memory per key, because the page of a typed key can be larger than what its entries are charged.
const UNCHARGED_BYTES: usize = 32;
/// The owner of the garbage that a shortened string leaves.
const NO_OWNER: u32 = u32::MAX >> 1;
/// Bytes that compaction scans for each byte added.
const SCAN_RATIO: usize = 32;
/// Compaction starts when garbage exceeds a tenth of the live bytes plus this amount (less in a small arena).
const GARBAGE_SLACK: usize = 64 << 10;
/// A larger arena grows on demand, because a small machine may refuse to reserve a generous limit up front.
const RESERVED_BYTES: usize = 256 << 20;
/// The least amount of unused memory that is worth returning to the allocator.
const TRIM_BYTES_MIN: usize = 1 << 20;
const LARGE_BYTES: usize = 1 << 20;

/// An append-only string arena with incremental compaction. Each string is prefixed with its owner.
///
/// A released string stays in place until a compaction *pass* reaches it. A pass scans the memory from start to end and
/// moves live strings down over the garbage. It scans a few bytes for each byte added, so no write waits for a whole
/// pass. The memory is 1.5 times the guaranteed capacity, so a pass finishes before the memory runs out. A string is
/// rejected only if the total would exceed the limit, never because of fragmentation.
#[derive(Clone, Debug)]
pub struct Arena {
    memory: GrowingBuf<u8, RESERVED_BYTES>,
    /// The peak memory use at the end of a pass since the last trim.
    peak: usize,
    /// The size of the largest write so far, in bytes.
    longest: usize,
    /// The guaranteed capacity, in bytes of strings.
    limit: usize,
    /// The length of the longest string that the memory is sized for.
    text_bytes: usize,
    /// Total bytes of the live strings.
    live: usize,
    /// What is charged against the limit minus `live`, modulo the range of the type.
    excess: usize,
    strings: usize,
    pass: Option<Pass>,
    /// Whether `limit` is doubled: see [`Texts::widen`].
    wide: bool,
}

/// A compaction pass in progress. Memory below `to` is compacted, `to..from` is garbage, and memory from `from` onwards
/// is not yet scanned.
#[derive(Clone, Copy, Debug)]
struct Pass {
    from: usize,
    to: usize,
}

impl Pass {
    const START: Self = Self { from: 0, to: 0 };
}

/// The location of a string. `start` is the offset of its header.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    start: u32,
    len: u32,
}

impl Span {
    fn text(self) -> core::ops::Range<usize> {
        let start = self.start as usize + HEADER;
        start..start + self.len as usize
    }
}

fn header(owner: u32, len: usize) -> [u8; HEADER] {
    ((len as u64) << 32 | u64::from(owner)).to_le_bytes()
}

/// The memory for `bytes` of strings under `keys` keys, where one string has at most `text_bytes`.
fn memory_bytes(keys: usize, bytes: usize, text_bytes: usize) -> usize {
    let longest = HEADER + text_bytes;
    let guaranteed = bytes.saturating_add((2 * HEADER + UNCHARGED_BYTES) * keys);
    guaranteed.saturating_add(guaranteed / 2).saturating_add(8 * longest).min(u32::MAX as usize)
}

impl Arena {
    /// Total bytes of the live strings, including their headers.
    fn needed(&self) -> usize {
        self.live + HEADER * self.strings
    }

    /// Whether the node is nearly full, and needs the memory for the copies of large values.
    fn is_tight(&self) -> bool {
        self.longest > LARGE_BYTES && self.room() < self.limit / 3
    }

    fn is_pass_due(&self) -> bool {
        let needed = self.needed();
        let garbage_max = if self.is_tight() { needed / 32 } else { needed / 10 };
        self.memory.len() - needed > garbage_max + GARBAGE_SLACK.min(self.memory.limit() / 24)
    }

    /// Advances the pass by one string. Returns the number of bytes scanned.
    fn step(&mut self, owners: &mut (impl Owners<Span> + ?Sized)) -> usize {
        let Some(Pass { from, to }) = self.pass else { return 0 };
        let Some((owner, end)) = self.read_header(from) else {
            debug_assert!(from == self.memory.len(), "strings must be contiguous up to the end of the arena");
            self.peak = self.peak.max(from);
            self.memory.truncate(to);
            self.pass = None;
            return 0;
        };

        // A string is live if its owner's handle still points to it.
        let mut next = Pass { from: end, to };
        if let Some(span) = owners.handle_mut(owner).filter(|span| span.start as usize == from) {
            if from > to {
                self.memory.copy_within(from..end, to);
                span.start = to as u32;
            }
            next.to += end - from;
        }

        self.pass = Some(next);
        end - from
    }

    /// Returns the owner and end offset of the string whose header is at `at`; `None` at the end of the memory.
    fn read_header(&self, at: usize) -> Option<(u32, usize)> {
        let (owner, rest) = self.memory.get(at..)?.split_first_chunk()?;
        let (len, text) = rest.split_first_chunk()?;
        let len = u32::from_le_bytes(*len) as usize;
        (len <= text.len()).then_some((u32::from_le_bytes(*owner), at + HEADER + len))
    }

    /// Finishes the current pass and runs another full pass, which together remove all garbage.
    #[cold]
    fn compact_fully(&mut self, added: usize, owners: &mut (impl Owners<Span> + ?Sized)) -> bool {
        while self.pass.is_some() {
            self.step(owners);
        }

        self.pass = Some(Pass::START);
        while self.pass.is_some() {
            self.step(owners);
        }
        added <= self.memory.room()
    }
}

impl Texts for Arena {
    type Handle = Span;
    const SHARED: bool = true;

    fn with_limits(limits: &Limits) -> Self {
        let memory = memory_bytes(limits.keys, limits.store_text_bytes, limits.text_bytes);
        Self {
            memory: GrowingBuf::with_limit(memory),
            peak: 0,
            longest: 0,
            limit: limits.store_text_bytes,
            text_bytes: limits.text_bytes,
            live: 0,
            excess: 0,
            strings: 0,
            pass: None,
            wide: false,
        }
    }

    fn widen(&mut self, wide: bool) {
        if wide == self.wide {
            return;
        }

        self.wide = wide;
        if wide {
            self.limit *= 2;
            // The memory limit is never reduced again, because the contents may exceed the smaller limit for a while.
            self.memory.raise_limit(2 * self.memory.limit());
        } else {
            self.limit /= 2;
        }
    }

    fn try_grow(&mut self, keys: usize, bytes: usize) -> bool {
        let memory = memory_bytes(keys, bytes, self.text_bytes);
        let has_grown = self.memory.try_grow(memory);
        if !has_grown {
            return false;
        }

        let factor = if self.wide { 2 } else { 1 };
        self.limit = bytes.saturating_mul(factor);
        self.memory.raise_limit(memory.saturating_mul(factor).min(u32::MAX as usize));
        true
    }

    fn trim(&mut self) {
        // Steady overwrites vary the length by less than a fifth, so they usually cause no trim.
        let kept = if self.is_tight() { self.peak } else { self.peak / 5 * 4 };
        if kept > self.memory.len() + TRIM_BYTES_MIN {
            self.memory.shrink();
            self.peak = 0;
        }
    }

    fn garbage_and_longest(&self) -> (usize, usize) {
        (self.peak.max(self.memory.len()).saturating_sub(self.needed()), self.longest)
    }

    fn limit(&self) -> usize {
        self.limit
    }

    fn room(&self) -> usize {
        self.limit.saturating_sub(self.live.wrapping_add(self.excess))
    }

    fn make_room(&mut self, bytes: usize, freed: usize, owners: &mut (impl Owners<Span> + ?Sized)) -> bool {
        if bytes > self.room() + freed {
            return false;
        }

        // At most two strings are added, a key and a value.
        let added = bytes + 2 * HEADER;
        self.longest = self.longest.max(bytes);
        if self.pass.is_none() && self.is_pass_due() {
            self.pass = Some(Pass::START);
        }

        let mut bytes_to_scan = SCAN_RATIO * added;
        while self.pass.is_some() && bytes_to_scan > 0 {
            let scanned = self.step(owners);
            bytes_to_scan = bytes_to_scan.saturating_sub(scanned);
        }

        let fits = added <= self.memory.room();
        debug_assert!(fits, "a compaction pass must finish before the arena is full");
        if fits { true } else { self.compact_fully(added, owners) }
    }

    fn append(&mut self, text: &str, owner: u32) -> Option<Span> {
        let span = Span { start: self.memory.len() as u32, len: text.len() as u32 };
        if HEADER + text.len() > self.memory.room() {
            return None;
        }

        self.memory.extend_all(&owner.to_le_bytes());
        self.memory.extend_all(&span.len.to_le_bytes());
        self.memory.extend_all(text.as_bytes());
        self.live += text.len();
        self.strings += 1;
        Some(span)
    }

    fn release(&mut self, handle: &Span) {
        self.live -= handle.len as usize;
        self.strings -= 1;
    }

    fn get<'t>(&'t self, handle: &'t Span) -> &'t str {
        let text = self.memory.get(handle.text()).and_then(|bytes| core::str::from_utf8(bytes).ok());
        debug_assert!(text.is_some(), "a live handle must refer to a valid string");
        text.unwrap_or("")
    }

    #[inline]
    fn bytes<'t>(&'t self, handle: &'t Span) -> &'t [u8] {
        self.memory.get(handle.text()).unwrap_or(&[])
    }

    #[inline]
    fn overwrite(&mut self, handle: &Span, text: &str) -> bool {
        match self.memory.get_mut(handle.text()) {
            Some(place) if place.len() == text.len() => {
                place.copy_from_slice(text.as_bytes());
                true
            }
            _ => false,
        }
    }

    #[inline]
    fn append_bytes(&mut self, pieces: &[&[u8]], owner: u32) -> Option<Span> {
        let len: usize = pieces.iter().map(|piece| piece.len()).sum();
        let span = Span { start: self.memory.len() as u32, len: len as u32 };
        if HEADER + len > self.memory.room() {
            return None;
        }

        self.memory.extend_all(&header(owner, len));
        for piece in pieces {
            self.memory.extend_all(piece);
        }
        self.live += len;
        self.strings += 1;

        // These bytes are live, but the caller decides what to charge for them.
        self.charge(len, 0);
        Some(span)
    }

    fn set_owner(&mut self, handle: &Span, owner: u32) {
        self.memory[handle.start as usize..][..HEADER].copy_from_slice(&header(owner, handle.len as usize));
    }

    fn release_bytes(&mut self, handle: &Span) {
        self.release(handle);
        self.charge(0, handle.len as usize);
    }

    #[inline]
    fn bytes_mut(&mut self, handle: &Span) -> &mut [u8] {
        self.memory.get_mut(handle.text()).unwrap_or(&mut [])
    }

    fn resize(&mut self, handle: &mut Span, len: usize) {
        let start = handle.start as usize;
        let old = handle.text();
        let end = old.start + len;

        // Only the last string can grow. Any other one can shrink if the bytes that it leaves fit a header, by which a
        // pass recognizes them as garbage.
        let is_last = old.end == self.memory.len() && self.pass.is_none_or(|pass| pass.from <= start);
        if is_last && end <= self.memory.limit() {
            self.memory.resize(end, 0);
        } else if let Some(garbage) = old.end.checked_sub(end + HEADER) {
            self.memory[end..end + HEADER].copy_from_slice(&header(NO_OWNER, garbage));
        } else {
            return;
        }

        self.memory[start + HEADER / 2..old.start].copy_from_slice(&(len as u32).to_le_bytes());
        handle.len = len as u32;
        self.live = self.live + len - old.len();
        self.charge(len, old.len());
    }

    #[inline]
    fn charge(&mut self, old: usize, new: usize) {
        self.excess = self.excess.wrapping_add(new).wrapping_sub(old);
    }

    #[inline]
    fn is(&self, handle: &Span, text: &str) -> bool {
        handle.len as usize == text.len() && self.memory.get(handle.text()) == Some(text.as_bytes())
    }
}

/// A string that never grows beyond its initial allocation.
#[derive(Debug, Default)]
pub struct HeapText {
    text: String,
    limit: usize,
}

impl HeapText {
    /// Creates an empty string with capacity for `limit` bytes.
    #[must_use]
    pub(crate) fn with_limit(limit: usize) -> Self {
        Self { text: String::with_capacity(limit), limit }
    }
}

impl Clone for HeapText {
    /// The clone reserves the same capacity.
    fn clone(&self) -> Self {
        let mut clone = Self::with_limit(self.limit);
        clone.text.push_str(&self.text);
        clone
    }
}

impl Text for HeapText {
    fn as_str(&self) -> &str {
        &self.text
    }

    fn push(&mut self, char: char) -> bool {
        let fits = self.text.len() + char.len_utf8() <= self.limit;
        if fits {
            self.text.push(char);
        }
        fits
    }

    fn clear(&mut self) {
        self.text.clear();
    }
}

/// Scratch strings that are allocated when the node is created. `None` while they are borrowed.
#[derive(Clone, Debug)]
pub struct HeapScratch(Option<Box<[HeapText; TEXTS]>>);

impl Scratch for HeapScratch {
    type Text = HeapText;
    type Lent = Box<[HeapText; TEXTS]>;

    fn with_limits(limits: &Limits) -> Self {
        Self(Some(Box::new(core::array::from_fn(|_| HeapText::with_limit(longest_text(limits))))))
    }

    #[inline]
    fn lend(&mut self) -> Self::Lent {
        debug_assert!(self.0.is_some(), "the buffers must be returned before they are lent again");
        self.0.take().unwrap_or_default()
    }

    #[inline]
    fn give_back(&mut self, borrowed: Self::Lent) {
        self.0 = Some(borrowed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Heap, Storage};
    use proptest::prelude::*;
    use std::string::ToString as _;
    use std::vec::Vec;

    /// A table of strings, with a reference model.
    struct Table {
        arena: Arena,
        handles: Handles,
        model: Vec<Option<String>>,
        /// Total bytes added.
        added: usize,
    }

    struct Handles(Vec<Option<Span>>);

    impl Owners<Span> for Handles {
        fn handle_mut(&mut self, owner: u32) -> Option<&mut Span> {
            self.0.get_mut(owner as usize)?.as_mut()
        }
    }

    impl Table {
        fn new(owners: usize, store_text_bytes: usize, text_bytes: usize) -> Self {
            let limits = Limits { keys: owners.div_ceil(2), text_bytes, store_text_bytes, ..Heap::LIMITS };
            Self {
                arena: Arena::with_limits(&limits),
                handles: Handles(std::vec![None; owners]),
                model: std::vec![None; owners],
                added: 0,
            }
        }

        /// Sets an owner's string. Returns whether it fit.
        fn set(&mut self, owner: usize, text: &str) -> bool {
            let old = self.handles.0[owner];
            let freed = old.map_or(0, |span| span.len as usize);
            if !self.arena.make_room(text.len(), freed, &mut self.handles) {
                return false;
            }
            let span = self.arena.append(text, owner as u32).expect("space was reserved");
            // `make_room` may have moved the old string.
            if let Some(old) = self.handles.0[owner].replace(span) {
                self.arena.release(&old);
            }
            self.model[owner] = Some(text.to_string());
            self.added += text.len();
            true
        }

        fn check(&self) {
            for (handle, text) in self.handles.0.iter().zip(&self.model) {
                assert_eq!(handle.as_ref().map(|handle| self.arena.get(handle)), text.as_deref());
                assert!(handle.iter().zip(text).all(|(handle, text)| self.arena.is(handle, text)));
            }
            let live = self.model.iter().flatten().map(String::len).sum::<usize>();
            assert_eq!(self.arena.room(), self.arena.limit - live);
        }
    }

    fn text(seed: usize, len: usize) -> String {
        "abcdefghijklmnopqrstuvwxyz".repeat(len / 26 + 2)[seed * 7 % 26..][..len].into()
    }

    proptest! {
        #[test]
        fn strings_are_rejected_only_above_the_byte_limit(
            owners in 1_usize..40,
            bound in 0_usize..3_000,
            longest in 8_usize..400,
            steps in prop::collection::vec((0_usize..40, 0_usize..400, any::<bool>()), 0..600),
        ) {
            let mut table = Table::new(owners, bound, longest);
            for (step, (owner, len, short)) in steps.into_iter().enumerate() {
                let owner = owner % owners;
                let len = if short { len % 9 } else { len.min(longest) };
                let live: usize = table.model.iter().enumerate().filter(|(at, _)| *at != owner)
                    .filter_map(|(_, text)| text.as_ref()).map(String::len).sum();
                prop_assert_eq!(table.set(owner, &text(step, len)), live + len <= bound);
                table.check();
            }
        }
    }

    #[test]
    fn overwritten_space_is_reused_without_allocating() {
        for (owners, bound, longest) in [(2, 131_072, 65_536), (64, 1 << 20, 65_536), (1_000, 40_000, 256)] {
            let mut table = Table::new(owners, bound, longest);
            let reserved = table.arena.memory.limit();
            let mut random = 1_u64;
            // Fill the whole memory with strings of all sizes, mostly short.
            while table.added < 60 * bound {
                random = crate::id::mix(random + 1);
                let len = longest >> (random % 14);
                table.set((random >> 16) as usize % owners, &text(random as usize % 1_000, len));
            }
            table.check();
            assert!(table.added > 60 * bound && table.arena.memory.limit() == reserved);
        }
    }

    #[test]
    fn only_a_string_of_the_same_length_is_overwritten_in_place() {
        let mut table = Table::new(2, 100, 10);
        assert!(table.set(0, "abc") && table.set(1, "next"));
        let span = table.handles.0[0].unwrap();
        let used = table.arena.memory.len();

        assert_eq!(["ab", "abcd", "é!"].map(|text| table.arena.overwrite(&span, text)), [false, false, true]);

        table.model[0] = Some("é!".into());
        table.check();
        assert_eq!((table.arena.bytes(&span), table.arena.memory.len()), ("é!".as_bytes(), used));
    }

    #[test]
    fn compaction_work_per_write_is_bounded() {
        let mut table = Table::new(4_000, 4 << 20, 1_024);
        (0..4_000).for_each(|owner| assert!(table.set(owner, &text(owner, 1_000))));
        let mut max = 0;
        for round in 0..100_000 {
            let before = table.arena.pass.map_or(0, |pass| pass.from);
            assert!(table.set(round % 7, &text(round, 10)));
            let after = table.arena.pass.map_or(before, |pass| pass.from);
            max = max.max(after.saturating_sub(before));
        }
        table.check();
        assert!(
            max <= SCAN_RATIO * (10 + 2 * HEADER) + HEADER + 1_000,
            "compaction should be incremental, but one write scanned {max} bytes"
        );
    }

    #[test]
    fn a_store_of_few_short_strings_touches_little_memory() {
        let mut table = Table::new(10, 32 << 20, 65_536);
        for round in 0..1_000_000 {
            assert!(table.set(round % 10, &text(round, 20)));
        }
        assert!(table.arena.memory.len() < 2 * GARBAGE_SLACK, "{} bytes", table.arena.memory.len());
    }
}
