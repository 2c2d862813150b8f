//! The mapping from log segments to file offsets.
//!
//! After its first page, the file is divided into segment-sized slots. The slots of obsolete segments are reused, so
//! the file stays bounded and most writes go to space that is already allocated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::disk::Disk;
use crate::fragment::{HEAD, Head, SEGMENT};
use crate::front;

/// The file shrinks when its free slots outnumber the used ones by more than this.
const SPARE: usize = 4;

/// A segment of the log. Its number is its place divided by [`SEGMENT`].
#[derive(Clone, Copy, Debug)]
struct Segment {
    slot: u32,
    /// The number of the first record that starts in this segment or later.
    first: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Segments {
    used: BTreeMap<u64, Segment>,
    free: BTreeSet<u32>,
}

/// The file offset of a slot.
fn offset(slot: u32) -> u64 {
    front::LEN as u64 + u64::from(slot) * SEGMENT
}

impl Segments {
    /// Assigns each slot to the segment named by its first fragment, without verifying checksums.
    pub(crate) fn claimed(disk: &dyn Disk) -> io::Result<Segments> {
        let mut segments = Segments::default();
        let slots = disk.len()?.saturating_sub(front::LEN as u64) / SEGMENT;
        for slot in 0..u32::try_from(slots).unwrap_or(u32::MAX) {
            let mut head = [0; HEAD];
            disk.read(offset(slot), &mut head)?;
            let head = Head::claimed(&head);
            let segment = Segment { slot, first: head.first_to_begin() };
            // Record numbers start at 1. Only in a corrupt file do two slots claim the same segment.
            let other = match head.number > 0 && head.place.is_multiple_of(SEGMENT) {
                true => segments.used.insert(head.place / SEGMENT, segment).map(|other| other.slot),
                false => Some(slot),
            };
            segments.free.extend(other);
        }
        Ok(segments)
    }

    /// Translates a place in the log to a file offset.
    pub(crate) fn find(&self, place: u64) -> Option<u64> {
        let segment = self.used.get(&(place / SEGMENT))?;
        Some(offset(segment.slot) + place % SEGMENT)
    }

    /// Returns the place of the segment in which `record` starts, searching no further than `at_most`.
    pub(crate) fn segment_of(&self, record: u64, at_most: u64) -> Option<u64> {
        let before = self.used.range(..=at_most / SEGMENT).rev();
        before.into_iter().find(|(_, segment)| segment.first <= record).map(|(number, _)| number * SEGMENT)
    }

    /// Allocates a slot for the segment at `place`. `first` is the first record that starts in it or later.
    pub(crate) fn add(&mut self, disk: &dyn Disk, place: u64, first: u64) -> io::Result<()> {
        let slot = match self.free.pop_first() {
            Some(slot) => slot,
            None => {
                let slot = u32::try_from(self.used.len()).map_err(io::Error::other)?;
                disk.set_len(offset(slot) + SEGMENT)?;
                slot
            }
        };
        self.used.insert(place / SEGMENT, Segment { slot, first });
        Ok(())
    }

    /// Frees and invalidates the segments from `end` on, which contain parts of an unfinished record.
    pub(crate) fn roll_back(&mut self, disk: &dyn Disk, end: u64) -> io::Result<()> {
        for segment in self.used.split_off(&end.div_ceil(SEGMENT)).into_values() {
            self.free.insert(segment.slot);
            match disk.write(offset(segment.slot), &[0; HEAD]) {
                // If even these few bytes do not fit, the fragment was never written either.
                Err(error) if !crate::disk::is_full(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Frees the segments before the one in which record `keep` starts, but none from `sealed` on.
    pub(crate) fn forget(&mut self, disk: &dyn Disk, keep: u64, sealed: u64) {
        let first = self.segment_of(keep, u64::MAX).unwrap_or(0).min(sealed) / SEGMENT;
        while let Some(oldest) = self.used.first_entry().filter(|oldest| *oldest.key() < first) {
            self.free.insert(oldest.remove().slot);
        }
        let slots = self.used.len() + self.free.len();
        let mut needed = slots;
        while self.free.len() > self.used.len() + SPARE
            && self.free.last().is_some_and(|last| *last as usize + 1 == needed)
        {
            self.free.pop_last();
            needed -= 1;
        }
        if needed < slots {
            // Failing to shrink the file is harmless.
            let _ = disk.set_len(offset(needed as u32));
        }
    }
}
