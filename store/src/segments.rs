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
const SPARE_SLOTS: usize = 4;

/// A segment of the log. Its number is its place divided by [`SEGMENT`].
#[derive(Clone, Copy, Debug)]
struct Segment {
    slot: u32,
    /// The number of the first record that starts in this segment or later.
    first_record: u64,
}

/// Each slot of the file is either used or free, so their counts add up to the number of the next new slot.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    /// The segments by their numbers.
    used: BTreeMap<u64, Segment>,
    free: BTreeSet<u32>,
}

/// The file offset of a slot.
fn offset(slot: u32) -> u64 {
    front::LEN as u64 + u64::from(slot) * SEGMENT
}

impl Segments {
    /// Assigns each slot to the segment named by its first fragment, without verifying checksums.
    pub(crate) fn scan(disk: &dyn Disk) -> io::Result<Segments> {
        let mut segments = Segments::default();
        let slots = disk.len()?.saturating_sub(front::LEN as u64) / SEGMENT;
        for slot in 0..u32::try_from(slots).unwrap_or(u32::MAX) {
            let mut head = [0; HEAD];
            disk.read(offset(slot), &mut head)?;
            let head = Head::parse_unverified(&head);

            // Record numbers start at 1, so a blank or invalidated slot names no segment.
            let starts_segment = head.number > 0 && head.place.is_multiple_of(SEGMENT);
            if !starts_segment {
                segments.free.insert(slot);
                continue;
            }

            // Only in a corrupt file do two slots claim the same segment.
            let segment = Segment { slot, first_record: head.first_record() };
            if let Some(displaced) = segments.used.insert(head.place / SEGMENT, segment) {
                segments.free.insert(displaced.slot);
            }
        }
        Ok(segments)
    }

    /// The start of each segment, in order.
    pub(crate) fn places(&self) -> impl Iterator<Item = u64> {
        self.used.keys().map(|number| number * SEGMENT)
    }

    /// Translates a place in the log to a file offset.
    pub(crate) fn offset_of(&self, place: u64) -> Option<u64> {
        let segment = self.used.get(&(place / SEGMENT))?;
        Some(offset(segment.slot) + place % SEGMENT)
    }

    /// Returns the place of the segment in which `record` starts, searching no further than `max_place`.
    pub(crate) fn segment_of(&self, record: u64, max_place: u64) -> Option<u64> {
        let mut newest_first = self.used.range(..=max_place / SEGMENT).rev();
        let (number, _) = newest_first.find(|(_, segment)| segment.first_record <= record)?;
        Some(number * SEGMENT)
    }

    /// Allocates a slot for the segment at `place`.
    pub(crate) fn add(&mut self, disk: &dyn Disk, place: u64, first_record: u64) -> io::Result<()> {
        let slot = match self.free.pop_first() {
            Some(slot) => slot,
            None => {
                let slot = u32::try_from(self.used.len()).map_err(io::Error::other)?;
                disk.set_len(offset(slot) + SEGMENT)?;
                slot
            }
        };
        self.used.insert(place / SEGMENT, Segment { slot, first_record });
        Ok(())
    }

    /// Frees and invalidates the segments from `end` on, which contain parts of an unfinished record.
    pub(crate) fn roll_back(&mut self, disk: &dyn Disk, end: u64) -> io::Result<()> {
        let unfinished = self.used.split_off(&end.div_ceil(SEGMENT));
        for segment in unfinished.into_values() {
            self.free.insert(segment.slot);
            match disk.write(offset(segment.slot), &[0; HEAD]) {
                Ok(()) => {}
                // If even these few bytes do not fit, the fragment was never written either.
                Err(error) if crate::disk::is_full(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Frees the segments before the one in which record `oldest_needed` starts, but none from `sealed_place` on.
    pub(crate) fn free_obsolete(&mut self, disk: &dyn Disk, oldest_needed: u64, sealed_place: u64) {
        // This runs after every sync, so it must not visit the segments that stay.
        let started = self.used.iter().take_while(|(_, segment)| segment.first_record <= oldest_needed);
        let first_kept = started.last().map_or(0, |(number, _)| *number).min(sealed_place / SEGMENT);
        while let Some(oldest) = self.used.first_entry()
            && *oldest.key() < first_kept
        {
            let segment = oldest.remove();
            self.free.insert(segment.slot);
        }

        self.shrink_file(disk);
    }

    /// Truncates surplus free slots at the end of the file.
    fn shrink_file(&mut self, disk: &dyn Disk) {
        let slots = self.used.len() + self.free.len();
        let mut needed = slots;
        while self.free.len() > self.used.len() + SPARE_SLOTS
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
