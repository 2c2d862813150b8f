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
use crate::fragment::{self, HEAD, Head, SEGMENT};
use crate::front::{self, Front, FrontError, Seal};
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

/// A record's number, oldest needed record and position.
#[derive(Clone, Copy, Debug)]
struct RecordInfo {
    number: u64,
    keep: u64,
    place: u64,
}

/// Reads records sequentially.
struct Reader<'a> {
    disk: &'a dyn Disk,
    segments: &'a Segments,
    key: u32,
    /// The start of the next record, or of the padding before it.
    place: u64,
    /// The cached segment and its place.
    segment: Vec<u8>,
    segment_place: Option<u64>,
    /// The bytes of the last record.
    record: Vec<u8>,
}

impl<'a> Reader<'a> {
    fn new(disk: &'a dyn Disk, segments: &'a Segments, key: u32, place: u64) -> Reader<'a> {
        Reader { disk, segments, key, place, segment: Vec::new(), segment_place: None, record: Vec::new() }
    }

    /// Returns the bytes from `place` to the end of its segment, or nothing if the segment does not exist.
    fn rest(&mut self, place: u64) -> io::Result<&[u8]> {
        let begin = place - place % SEGMENT;
        if self.segment_place != Some(begin) {
            let Some(at) = self.segments.find(begin) else { return Ok(&[]) };
            self.segment_place = None;
            if self.segment.is_empty() {
                self.segment = vec![0; SEGMENT as usize];
            }
            self.disk.read(at, &mut self.segment)?;
            self.segment_place = Some(begin);
        }
        Ok(&self.segment[(place - begin) as usize..])
    }

    /// Skips the tail of a record that started in an earlier segment.
    fn skip_end_of_record(&mut self) -> io::Result<()> {
        if let Some(head) = self.rest(self.place)?.first_chunk().map(Head::claimed)
            && !head.begins
        {
            self.place += (HEAD + usize::from(head.len)) as u64;
        }
        Ok(())
    }

    /// Reads the next record into `self.record`. Returns `None`, without advancing, if no complete record follows.
    fn next(&mut self) -> io::Result<Option<RecordInfo>> {
        let mut record = std::mem::take(&mut self.record);
        record.clear();
        let (mut end, mut before) = (self.place, self.key);
        let mut found = None;
        let is_complete = loop {
            let (place, begins) = (fragment::next_place(end), found.is_none());
            let Some((head, bytes, checksum)) = fragment::read(before, self.rest(place)?) else { break false };
            let RecordInfo { number, .. } =
                *found.get_or_insert(RecordInfo { number: head.number, keep: head.keep, place });
            if (head.number, head.begins) != (number, begins) {
                break false;
            }
            record.extend_from_slice(bytes);
            (end, before) = (place + (HEAD + bytes.len()) as u64, checksum);
            if head.ends {
                break true;
            }
        };
        self.record = record;
        if is_complete {
            self.place = end;
        }
        Ok(found.filter(|_| is_complete))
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
    /// The last seal that was written, and the last one that is durable.
    sealed: Seal,
    durable_seal: Seal,
    /// Whether `sealed` is in the file's second seal slot.
    is_second: bool,
    /// Scratch buffer for the fragment being written.
    fragment: Vec<u8>,
    /// The disk's content is unknown.
    is_failed: bool,
}

impl Log {
    /// Initializes an empty file as an empty log. `key` must be unknown to clients.
    pub(crate) fn make(disk: &Arc<dyn Disk>, node: &str, key: u32) -> Result<(), Refusal> {
        disk.write(0, &front::new(node, key))?;
        Ok(disk.sync()?)
    }

    /// Opens and verifies a log. A refused log is left unchanged.
    pub(crate) fn open(disk: Arc<dyn Disk>, node: &str) -> Result<Log, Refusal> {
        if disk.len()? < front::LEN as u64 {
            return Err(damaged("the file is truncated"));
        }
        let mut page = [0; front::LEN];
        disk.read(0, &mut page)?;
        let Front { key, sealed, is_second, durable, .. } = match front::read(&page) {
            Ok(front) if front.node == node => front,
            Ok(front) => return Err(Refusal::Foreign(front.node)),
            Err(FrontError::Version(version)) => return Err(Refusal::Version(version)),
            Err(FrontError::Magic) => return Err(damaged("the file is not a rumormill log")),
            Err(FrontError::Checksum | FrontError::Seals) => {
                return Err(damaged("the first page of the file is corrupt"));
            }
        };
        let segments = Segments::claimed(&*disk)?;
        let (last, end) = find_last(&mut Reader::new(&*disk, &segments, key, sealed.place), sealed.number)?;
        if last.number < durable {
            return Err(damaged(format_args!("record {durable} was durable but is missing or corrupt")));
        }
        let mut log = Log {
            disk,
            key,
            segments,
            last,
            end,
            sealed,
            is_second,
            durable_seal: sealed,
            fragment: Vec::new(),
            is_failed: false,
        };
        log.read(|_, _| Ok(()), |refusal| refusal)?;
        // The log is valid, so remove the remains of a torn record.
        log.segments.roll_back(&*log.disk, end)?;
        // After a kill, the last record may exist only in the page cache, but the reader will rely on it.
        log.disk.sync()?;
        log.segments.forget(&*log.disk, last.keep, sealed.place);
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
        let RecordInfo { number: last, keep, place } = self.last;
        if last == 0 {
            return Ok(());
        }
        let missing = |number| refuse(damaged(format_args!("record {number} is missing or corrupt")));
        let first = self.segments.segment_of(keep, place).ok_or_else(|| missing(keep))?;
        let mut reader = Reader::new(&*self.disk, &self.segments, self.key, first);
        reader.skip_end_of_record().map_err(|error| refuse(error.into()))?;
        let mut expected = None;
        while expected != Some(last + 1) {
            let wanted = expected.unwrap_or(keep);
            let found = reader.next().map_err(|error| refuse(error.into()))?.ok_or_else(|| missing(wanted))?;
            // The segment may start with obsolete records.
            if found.number > wanted || expected.is_some_and(|expected| found.number != expected) {
                return Err(missing(wanted));
            }
            if found.number >= keep {
                each(found.number, &reader.record)?;
            }
            expected = Some(found.number + 1);
        }
        Ok(())
    }

    /// Appends a record durably and drops those before `forget_before`. The new record is always kept, because the next
    /// number is derived from it.
    pub(crate) fn append(&mut self, number: u64, bytes: &[u8], forget_before: u64) -> Result<(), AppendError> {
        let failed =
            |doing: &str, error: &dyn Display| AppendError::Failed(io::Error::other(format!("{doing}: {error}")));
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
            keep: forget_before.clamp(self.last.keep, number),
            place: fragment::next_place(self.end),
        };
        let end = match self.put(record, bytes) {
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
        (self.last, self.end, self.durable_seal) = (record, end, self.sealed);
        self.segments.forget(&*self.disk, record.keep, self.durable_seal.place);
        self.is_failed = false;
        self.seal();
        Ok(())
    }

    /// Writes the fragments of a record, and returns where the last one ends.
    fn put(&mut self, record: RecordInfo, mut bytes: &[u8]) -> io::Result<u64> {
        let RecordInfo { number, keep, mut place } = record;
        let mut before = self.key;
        loop {
            let begins = place == record.place;
            let space = (SEGMENT - place % SEGMENT) as usize - HEAD;
            let (part, following) = bytes.split_at(bytes.len().min(space));
            let head = Head { place, number, keep, len: part.len() as u16, begins, ends: following.is_empty() };
            if place % SEGMENT == 0 {
                self.segments.add(&*self.disk, place, head.first_to_begin())?;
            }
            let at = self.segments.find(place).ok_or_else(|| io::Error::other("the log has lost its last segment"))?;
            before = head.write(before, part, &mut self.fragment);
            self.disk.write(at, &self.fragment)?;
            place += self.fragment.len() as u64;
            if head.ends {
                return Ok(place);
            }
            (place, bytes) = (fragment::next_place(place), following);
        }
    }

    /// Seals the last record, so that corruption of it can be distinguished from a torn write.
    fn seal(&mut self) {
        let seal = Seal { number: self.last.number, place: self.last.place };
        let (at, bytes) = front::seal(!self.is_second, seal);
        // The record is durable without its seal, and the next append will detect a broken disk.
        if self.disk.write(at, &bytes).is_ok() {
            (self.sealed, self.is_second) = (seal, !self.is_second);
        }
    }
}

/// Returns the last complete record and its end. The reader must be positioned at record `sealed`, or at the first one.
fn find_last(reader: &mut Reader<'_>, sealed: u64) -> io::Result<(RecordInfo, u64)> {
    let mut last = RecordInfo { number: 0, keep: 1, place: 0 };
    let (mut expected, mut end) = (sealed.max(1), reader.place);
    while let Some(found) = reader.next()?.filter(|found| found.number == expected) {
        (last, expected, end) = (found, expected + 1, reader.place);
    }
    Ok((last, end))
}
