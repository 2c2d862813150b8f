//! The log of records in one file.
//!
//! An append-only log needs one write to preallocated space and one sync per record. An engine that supports random
//! updates writes several pages, and syncing those takes about twice as long.
//!
//! Records are appended, split into fragments at segment boundaries, and durable once the following sync returns. A
//! power cut can tear the last record. Its checksum reveals that, and it is dropped, which is safe because it was never
//! acknowledged.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::sync::Arc;

use crate::AppendError;
use crate::disk::{self, Disk};
use crate::fragment::{self, Fragment, HEAD, Head, SEGMENT};
use crate::front::{self, Front, FrontError, Seal, SealSlot};
use crate::segments::Segments;

/// Why a log cannot be read.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The log belongs to another node.
    Foreign(String),
    /// The format version is unsupported.
    Version(u32),
    /// The file is corrupt.
    Damaged(String),
    /// The disk failed.
    Io(io::Error),
}

impl Display for Refusal {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Foreign(node) => write!(to, "the records belong to node {node:?}"),
            Refusal::Version(version) => write!(to, "the records have format {version}"),
            Refusal::Damaged(what) => to.write_str(what),
            Refusal::Io(error) => error.fmt(to),
        }
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::Io(error)
    }
}

fn damaged(what: impl Display) -> Refusal {
    Refusal::Damaged(what.to_string())
}

fn failed(action: &str, cause: &dyn Display) -> AppendError {
    AppendError::Failed(io::Error::other(format!("{action}: {cause}")))
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordInfo {
    pub(crate) number: u64,
    /// The oldest record that is still needed once this one is durable.
    pub(crate) oldest_needed: u64,
    /// Where the record starts.
    place: u64,
}

/// Reads records sequentially.
pub(crate) struct Reader<'a> {
    disk: &'a dyn Disk,
    segments: &'a Segments,
    key: u32,
    /// The start of the next record, or of the padding before it.
    pub(crate) place: u64,
    /// The cached segment and its place.
    segment: Vec<u8>,
    segment_place: Option<u64>,
    /// The bytes of the last record.
    pub(crate) record: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, segments: &'a Segments, key: u32, place: u64) -> Reader<'a> {
        Reader { disk, segments, key, place, segment: Vec::new(), segment_place: None, record: Vec::new() }
    }

    /// Returns the bytes from `place` to the end of its segment, or nothing if the segment does not exist.
    pub(crate) fn read_rest_of_segment(&mut self, place: u64) -> io::Result<&[u8]> {
        let segment_place = place - place % SEGMENT;
        if self.segment_place != Some(segment_place) {
            let Some(offset) = self.segments.offset_of(segment_place) else { return Ok(&[]) };

            // A failed read may overwrite a part of the cached segment.
            self.segment_place = None;
            if self.segment.is_empty() {
                self.segment = vec![0; SEGMENT as usize];
            }
            self.disk.read(offset, &mut self.segment)?;
            self.segment_place = Some(segment_place);
        }
        Ok(&self.segment[(place - segment_place) as usize..])
    }

    /// Skips the tail of a record that started in an earlier segment.
    fn skip_end_of_record(&mut self) -> io::Result<()> {
        let rest = self.read_rest_of_segment(self.place)?;
        if let Some(head) = rest.first_chunk().map(Head::parse_unverified)
            && !head.is_first
        {
            self.place += (HEAD + usize::from(head.len)) as u64;
        }
        Ok(())
    }

    /// Reads the next record into `self.record`. Returns `None`, without advancing, if no complete record follows.
    pub(crate) fn next(&mut self) -> io::Result<Option<RecordInfo>> {
        let mut record = std::mem::take(&mut self.record);
        record.clear();

        let mut end = self.place;
        let mut previous_checksum = self.key;
        let mut found = None;
        let is_complete = loop {
            let place = fragment::next_place(end);
            let rest = self.read_rest_of_segment(place)?;
            let Some(Fragment { head, payload, checksum }) = fragment::read(previous_checksum, rest) else {
                break false;
            };

            // All fragments of a record have its number, and only one is marked as the first.
            let is_first = found.is_none();
            let info =
                found.get_or_insert(RecordInfo { number: head.number, oldest_needed: head.oldest_needed, place });
            if head.number != info.number || head.is_first != is_first {
                break false;
            }

            record.extend_from_slice(payload);
            end = place + (HEAD + payload.len()) as u64;
            previous_checksum = checksum;
            if head.is_last {
                break true;
            }
        };
        self.record = record;

        if !is_complete {
            return Ok(None);
        }
        self.place = end;
        Ok(found)
    }
}

#[derive(Debug)]
pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    key: u32,
    segments: Segments,
    /// The last record. The number is 0 if there is none.
    last: RecordInfo,
    /// Where the last record ends.
    end: u64,
    /// The last seal that was written, which becomes durable with the next sync.
    written_seal: Seal,
    /// Where `written_seal` is. The next seal takes the other slot, so a torn write leaves this one intact.
    seal_slot: SealSlot,
    /// After a power cut, the search for the last record may start at this seal, so its segment must not be reused.
    durable_seal: Seal,
    /// Scratch buffer for the fragment being written.
    fragment: Vec<u8>,
    /// The disk's content is unknown.
    is_failed: bool,
}

impl Log {
    /// Initializes an empty file as an empty log. `key` must be unknown to clients.
    pub(crate) fn create(disk: &Arc<dyn Disk>, node: &str, key: u32) -> io::Result<()> {
        disk.write(0, &front::new(node, key))?;
        disk.sync()
    }

    /// Opens and verifies a log. A refused log is left unchanged.
    pub(crate) fn open(disk: Arc<dyn Disk>, node: &str) -> Result<Log, Refusal> {
        let front = read_front(&*disk)?;
        if front.node != node {
            return Err(Refusal::Foreign(front.node));
        }

        let segments = Segments::scan(&*disk)?;
        let mut reader = Reader::new(&*disk, &segments, front.key, front.seal.place);
        let (last, end) = find_last(&mut reader, front.seal.number)?;
        drop(reader);
        if last.number < front.last_durable {
            return Err(damaged(format_args!("record {} was durable but is missing or corrupt", front.last_durable)));
        }

        let mut log = Log {
            disk,
            key: front.key,
            segments,
            last,
            end,
            written_seal: front.seal,
            seal_slot: front.seal_slot,
            durable_seal: front.seal,
            fragment: Vec::new(),
            is_failed: false,
        };

        // Verify all live records before the first write, which removes the remains of a torn record.
        log.read(|_, _| Ok(()), |refusal| refusal)?;
        log.segments.roll_back(&*log.disk, end)?;

        // After a kill, the last record may exist only in the page cache, but the reader will rely on it.
        log.disk.sync()?;
        log.segments.free_obsolete(&*log.disk, last.oldest_needed, log.durable_seal.place);
        Ok(log)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.last.number + 1
    }

    /// Passes each live record to `each`, in order. `refuse` converts a read failure into the caller's error type.
    pub(crate) fn read<E>(
        &self,
        mut each: impl FnMut(u64, &[u8]) -> Result<(), E>,
        refuse: impl Fn(Refusal) -> E,
    ) -> Result<(), E> {
        let RecordInfo { number: last, oldest_needed, place: last_place } = self.last;
        if last == 0 {
            return Ok(());
        }

        let missing = |number| refuse(damaged(format_args!("record {number} is missing or corrupt")));
        let first_segment =
            self.segments.segment_of(oldest_needed, last_place).ok_or_else(|| missing(oldest_needed))?;
        let mut reader = Reader::new(&*self.disk, &self.segments, self.key, first_segment);
        reader.skip_end_of_record().map_err(|error| refuse(error.into()))?;

        let mut expected = None;
        while expected != Some(last + 1) {
            let wanted = expected.unwrap_or(oldest_needed);
            let found = reader.next().map_err(|error| refuse(error.into()))?.ok_or_else(|| missing(wanted))?;

            let is_in_sequence = match expected {
                Some(expected) => found.number == expected,
                // The segment may start with obsolete records.
                None => found.number <= oldest_needed,
            };
            if !is_in_sequence {
                return Err(missing(wanted));
            }

            if found.number >= oldest_needed {
                each(found.number, &reader.record)?;
            }
            expected = Some(found.number + 1);
        }
        Ok(())
    }

    /// Appends a record durably and drops those before `forget_before`. The new record is always kept, because the next
    /// number is derived from it.
    pub(crate) fn append(&mut self, number: u64, bytes: &[u8], forget_before: u64) -> Result<(), AppendError> {
        if self.is_failed {
            return Err(failed("writing records", &"an earlier write failed"));
        }

        // Any early return leaves the disk in an unknown state.
        self.is_failed = true;
        if number != self.next_number() {
            return Err(failed("writing records", &format_args!("record {number} instead of {}", self.next_number())));
        }

        let record = RecordInfo {
            number,
            oldest_needed: forget_before.clamp(self.last.oldest_needed, number),
            place: fragment::next_place(self.end),
        };
        let end = match self.write_fragments(record, bytes) {
            Ok(end) => end,
            Err(error) if disk::is_full(&error) => {
                let undone = self.segments.roll_back(&*self.disk, self.end);
                undone.map_err(|error| failed("rolling back a record on a full disk", &error))?;
                self.is_failed = false;
                return Err(AppendError::NoRoom);
            }
            Err(error) => return Err(failed("writing records", &error)),
        };

        // Even "no space" is fatal here: it is unknown how much of the record reached the disk.
        self.disk.sync().map_err(|error| failed("making records durable", &error))?;
        self.last = record;
        self.end = end;
        self.durable_seal = self.written_seal;

        self.segments.free_obsolete(&*self.disk, record.oldest_needed, self.durable_seal.place);
        self.is_failed = false;
        self.seal();
        Ok(())
    }

    /// Writes the fragments of a record, and returns where the last one ends.
    fn write_fragments(&mut self, record: RecordInfo, mut bytes: &[u8]) -> io::Result<u64> {
        let RecordInfo { number, oldest_needed, mut place } = record;
        let mut previous_checksum = self.key;
        loop {
            let space = (SEGMENT - place % SEGMENT) as usize - HEAD;
            let (payload, rest) = bytes.split_at(bytes.len().min(space));
            let head = Head {
                place,
                number,
                oldest_needed,
                len: payload.len() as u16,
                is_first: place == record.place,
                is_last: rest.is_empty(),
            };

            if place % SEGMENT == 0 {
                self.segments.add(&*self.disk, place, head.first_record())?;
            }
            let offset =
                self.segments.offset_of(place).ok_or_else(|| io::Error::other("the log has lost its last segment"))?;
            previous_checksum = head.write(previous_checksum, payload, &mut self.fragment);
            self.disk.write(offset, &self.fragment)?;

            let end = place + self.fragment.len() as u64;
            if head.is_last {
                return Ok(end);
            }
            place = fragment::next_place(end);
            bytes = rest;
        }
    }

    /// Seals the last record, so that corruption of it can be distinguished from a torn write.
    fn seal(&mut self) {
        let seal = Seal { number: self.last.number, place: self.last.place };
        let slot = self.seal_slot.other();

        // The record is durable without its seal, and the next append will detect a broken disk.
        let written = self.disk.write(slot.offset() as u64, &seal.to_bytes());
        if written.is_ok() {
            self.written_seal = seal;
            self.seal_slot = slot;
        }
    }
}

pub(crate) fn read_front(disk: &dyn Disk) -> Result<Front, Refusal> {
    if disk.len()? < front::LEN as u64 {
        return Err(damaged("the file is truncated"));
    }

    let mut page = [0; front::LEN];
    disk.read(0, &mut page)?;
    front::read(&page).map_err(|error| match error {
        FrontError::Version(version) => Refusal::Version(version),
        FrontError::Magic => damaged("the file is not a rumormill log"),
        FrontError::Checksum | FrontError::Seals => damaged("the first page of the file is corrupt"),
    })
}

/// Returns the last complete record and its end. The reader must be positioned at record `sealed`, or at the first one.
fn find_last(reader: &mut Reader<'_>, sealed: u64) -> io::Result<(RecordInfo, u64)> {
    let mut last = RecordInfo { number: 0, oldest_needed: 1, place: 0 };
    let mut end = reader.place;
    let mut expected = sealed.max(1);

    while let Some(found) = reader.next()? {
        // A reused slot still has intact records of an older segment.
        if found.number != expected {
            break;
        }
        last = found;
        end = reader.place;
        expected += 1;
    }
    Ok((last, end))
}
