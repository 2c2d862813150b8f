//! Reads a log without changing it, and passes over the records that are damaged.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crate::directory::{Lock, LogFile, OpenError, ReadError, open_error};
use crate::fragment::{Head, SEGMENT};
use crate::front::Front;
use crate::log::{Reader, RecordInfo, read_front};
use crate::segments::Segments;

/// The log of a directory that no process uses.
#[doc(hidden)]
#[derive(Debug)]
pub struct Salvage {
    folder: PathBuf,
    file: File,
    front: Front,
    segments: Segments,
    _lock: Lock,
}

impl Salvage {
    /// Opens the log in a node's directory, which may be read-only.
    pub fn open(folder: &Path) -> Result<Self, OpenError> {
        let io_error = |error| OpenError::Io(folder.into(), error);
        let file = File::open(LogFile::Current.path(folder)).map_err(io_error)?;
        let lock = Lock::take(&file, folder)?;
        let front = read_front(&file).map_err(|refusal| open_error(folder, refusal))?;
        let segments = Segments::scan(&file).map_err(io_error)?;
        Ok(Self { folder: folder.into(), file, front, segments, _lock: lock })
    }

    /// The id of the node that has written the log.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.front.node
    }

    /// Passes every live record to `each`, in order. One whose checksum is wrong is `None`.
    pub fn read<E>(&self, mut each: impl FnMut(u64, Option<&[u8]>) -> Result<(), E>) -> Result<(), ReadError<E>> {
        let live = self.live_numbers()?;
        let mut next = *live.start();
        let mut pass_on = |number: u64, bytes: Option<&[u8]>| {
            for missing in next..number {
                each(missing, None)?;
            }
            if number >= next {
                next = number + 1;
                each(number, bytes)?;
            }
            Ok(())
        };

        self.visit_intact(|info, bytes| pass_on(info.number, Some(bytes)))?;
        pass_on(*live.end(), None).map_err(ReadError::Refused)
    }

    fn live_numbers<E>(&self) -> Result<RangeInclusive<u64>, ReadError<E>> {
        let (mut oldest_needed, mut last) = (1, 0);
        self.visit_intact(|info, _| {
            (oldest_needed, last) = (info.oldest_needed, info.number);
            Ok(())
        })?;
        Ok(oldest_needed..=last.max(self.front.last_durable))
    }

    /// Visits the records whose checksums are right, obsolete ones too.
    fn visit_intact<E>(&self, mut visit: impl FnMut(RecordInfo, &[u8]) -> Result<(), E>) -> Result<(), ReadError<E>> {
        let io_error = |error| ReadError::Directory(OpenError::Io(self.folder.clone(), error));
        let mut reader = Reader::new(&self.file, &self.segments, self.front.key, 0);
        for segment in self.segments.places() {
            reader.place = reader.place.max(segment);
            while reader.place < segment + SEGMENT {
                match next_here(&mut reader).map_err(io_error)? {
                    Some(info) => visit(info, &reader.record).map_err(ReadError::Refused)?,
                    // The length of a damaged record is not known. A client cannot forge the next one without the key.
                    None => reader.place += 1,
                }
            }
        }
        Ok(())
    }
}

/// Reads the record that starts exactly at the reader's place, if there is one.
fn next_here(reader: &mut Reader<'_>) -> io::Result<Option<RecordInfo>> {
    let place = reader.place;
    let head = reader.read_rest_of_segment(place)?.first_chunk().map(Head::parse_unverified);
    // A reused slot still has intact records of an older segment, which name another place.
    if head.is_some_and(|head| head.place == place && head.is_first) { reader.next() } else { Ok(None) }
}
