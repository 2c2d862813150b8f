//! The log of records in one file.
//!
//! A log for this purpose can do with one write and one sync for a record, to space that the file already has. An engine
//! that can also change records in any order needs several pages for that, and the sync of those takes about twice as long.
//!
//! A record is written behind the last one, cut into fragments where a segment ends. It is durable when the sync after it
//! has returned. After a power cut the last record can be incomplete. Its checksum tells, and it is dropped: nobody was told
//! that it was durable.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::sync::Arc;

use crate::AppendError;
use crate::disk::{self, Disk};
use crate::fragment::{self, HEAD, Head, SEGMENT};
use crate::front::{self, Front, Seal, Wrong};
use crate::segments::Segments;

/// Why a log cannot be read.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The records are those of another node.
    Foreign(String),
    /// The file has the format of another version.
    Version(u32),
    /// The file is not as it was written.
    Damaged(String),
    /// The disk failed.
    Io(io::Error),
}

impl Display for Refusal {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Foreign(node) => write!(to, "the records are those of node {node:?}"),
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

/// A record that was found.
#[derive(Clone, Copy, Debug)]
struct Found {
    number: u64,
    keep: u64,
    place: u64,
}

/// Reads one record after the other.
struct Reader<'a> {
    disk: &'a dyn Disk,
    segments: &'a Segments,
    key: u32,
    /// Where the next record begins, or empty space before it.
    place: u64,
    /// The segment that was read last, and its place.
    segment: Vec<u8>,
    segment_place: Option<u64>,
    /// The bytes of the last record.
    record: Vec<u8>,
}

impl<'a> Reader<'a> {
    fn new(disk: &'a dyn Disk, segments: &'a Segments, key: u32, place: u64) -> Reader<'a> {
        Reader { disk, segments, key, place, segment: Vec::new(), segment_place: None, record: Vec::new() }
    }

    /// What the log has from `place` to the end of the segment. Nothing if there is no such segment.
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

    /// Steps over the end of a record that began in an earlier segment.
    fn skip_end_of_record(&mut self) -> io::Result<()> {
        if let Some(head) = self.rest(self.place)?.first_chunk().map(Head::claimed)
            && !head.begins
        {
            self.place += (HEAD + usize::from(head.len)) as u64;
        }
        Ok(())
    }

    /// Reads the next record into `self.record`. None if there is no complete one: then the place stays as it is.
    fn next(&mut self) -> io::Result<Option<Found>> {
        let mut record = std::mem::take(&mut self.record);
        record.clear();
        let (mut end, mut before) = (self.place, self.key);
        let mut found = None;
        let is_complete = loop {
            let (place, begins) = (fragment::next_place(end), found.is_none());
            let Some((head, bytes, checksum)) = fragment::read(before, self.rest(place)?) else { break false };
            let Found { number, .. } = *found.get_or_insert(Found { number: head.number, keep: head.keep, place });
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

/// The log of records.
#[derive(Debug)]
pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    key: u32,
    segments: Segments,
    /// The last record. The number is 0 if there is none.
    last: Found,
    /// Where the last record ends.
    end: u64,
    /// The last seal that was written, and the last one that is durable.
    sealed: Seal,
    durable_seal: Seal,
    /// Whether the last seal is the second one of the file.
    is_second: bool,
    /// The fragment that is written.
    fragment: Vec<u8>,
    /// Nobody knows what is on the disk.
    is_failed: bool,
}

impl Log {
    /// Makes an empty log in an empty file. `key` is a number that clients do not know.
    pub(crate) fn make(disk: &Arc<dyn Disk>, node: &str, key: u32) -> Result<(), Refusal> {
        disk.write(0, &front::new(node, key))?;
        Ok(disk.sync()?)
    }

    /// Opens a log and checks all of it. A log that is refused is not changed.
    pub(crate) fn open(disk: Arc<dyn Disk>, node: &str) -> Result<Log, Refusal> {
        if disk.len()? < front::LEN as u64 {
            return Err(damaged("the file was cut off"));
        }
        let mut page = [0; front::LEN];
        disk.read(0, &mut page)?;
        let Front { key, sealed, is_second, durable, .. } = match front::read(&page) {
            Ok(front) if front.node == node => front,
            Ok(front) => return Err(Refusal::Foreign(front.node)),
            Err(Wrong::Version(version)) => return Err(Refusal::Version(version)),
            Err(Wrong::Magic) => return Err(damaged("the file does not begin like a file of records")),
            Err(Wrong::Checksum | Wrong::Seals) => return Err(damaged("the first page of the file has changed")),
        };
        let segments = Segments::claimed(&*disk)?;
        let (last, end) = find_last(&mut Reader::new(&*disk, &segments, key, sealed.place), sealed.number)?;
        if last.number < durable {
            return Err(damaged(format_args!("record {durable} was durable and is not as it was written")));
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
        // The log is accepted, and what a power cut has left of a further record goes.
        log.segments.take_back(&*log.disk, end)?;
        // After a kill, the last record may be in the memory of the system only. Who reads it relies on it.
        log.disk.sync()?;
        log.segments.forget(&*log.disk, last.keep, sealed.place);
        Ok(log)
    }

    /// The number of the next record.
    pub(crate) fn next_number(&self) -> u64 {
        self.last.number + 1
    }

    /// Gives each record to `each`, in order. `refuse` makes an error of what is wrong with a record.
    pub(crate) fn read<E>(
        &self,
        mut each: impl FnMut(u64, &[u8]) -> Result<(), E>,
        refuse: impl Fn(Refusal) -> E,
    ) -> Result<(), E> {
        let Found { number: last, keep, place } = self.last;
        if last == 0 {
            return Ok(());
        }
        let missing = |number| refuse(damaged(format_args!("record {number} is not as it was written")));
        let first = self.segments.segment_of(keep, place).ok_or_else(|| missing(keep))?;
        let mut reader = Reader::new(&*self.disk, &self.segments, self.key, first);
        reader.skip_end_of_record().map_err(|error| refuse(error.into()))?;
        let mut expected = None;
        while expected != Some(last + 1) {
            let wanted = expected.unwrap_or(keep);
            let found = reader.next().map_err(|error| refuse(error.into()))?.ok_or_else(|| missing(wanted))?;
            // The segment may begin with records that are not needed.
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

    /// Writes a record. When it returns without an error, the record is durable, and those before `forget_before` are
    /// gone. The record itself is always kept, because the next number follows from it.
    pub(crate) fn append(&mut self, number: u64, bytes: &[u8], forget_before: u64) -> Result<(), AppendError> {
        let failed =
            |doing: &str, error: &dyn Display| AppendError::Failed(io::Error::other(format!("{doing}: {error}")));
        if self.is_failed {
            return Err(failed("writing records", &"the log has failed before"));
        }
        // Until the end of this call, an early return means that nobody knows.
        self.is_failed = true;
        if number != self.next_number() {
            return Err(failed("writing records", &format_args!("record {number} instead of {}", self.next_number())));
        }
        let record =
            Found { number, keep: forget_before.clamp(self.last.keep, number), place: fragment::next_place(self.end) };
        let end = match self.put(record, bytes) {
            Ok(end) => end,
            Err(error) if disk::is_full(&error) => {
                let undone = self.segments.take_back(&*self.disk, self.end);
                undone.map_err(|error| failed("taking back a record without room", &error))?;
                self.is_failed = false;
                return Err(AppendError::NoRoom);
            }
            Err(error) => return Err(failed("writing records", &error)),
        };
        // No room is no excuse here: nobody knows which part of the record is on the disk.
        self.disk.sync().map_err(|error| failed("making records durable", &error))?;
        (self.last, self.end, self.durable_seal) = (record, end, self.sealed);
        self.segments.forget(&*self.disk, record.keep, self.durable_seal.place);
        self.is_failed = false;
        self.seal();
        Ok(())
    }

    /// Writes the fragments of a record, and returns where the last one ends.
    fn put(&mut self, record: Found, mut bytes: &[u8]) -> io::Result<u64> {
        let Found { number, keep, mut place } = record;
        let mut before = self.key;
        loop {
            let begins = place == record.place;
            let room = (SEGMENT - place % SEGMENT) as usize - HEAD;
            let (part, following) = bytes.split_at(bytes.len().min(room));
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

    /// Notes that the last record was durable, so that damage to it is told from an interrupted write.
    fn seal(&mut self) {
        let seal = Seal { number: self.last.number, place: self.last.place };
        let (at, bytes) = front::seal(!self.is_second, seal);
        // The record is durable without its seal, and the next one would bring a broken disk to light.
        if self.disk.write(at, &bytes).is_ok() {
            (self.sealed, self.is_second) = (seal, !self.is_second);
        }
    }
}

/// The last complete record of a log, and where it ends. The reader begins at record `sealed`, or at the first one.
fn find_last(reader: &mut Reader<'_>, sealed: u64) -> io::Result<(Found, u64)> {
    let mut last = Found { number: 0, keep: 1, place: 0 };
    let (mut expected, mut end) = (sealed.max(1), reader.place);
    while let Some(found) = reader.next()?.filter(|found| found.number == expected) {
        (last, expected, end) = (found, expected + 1, reader.place);
    }
    Ok((last, end))
}
