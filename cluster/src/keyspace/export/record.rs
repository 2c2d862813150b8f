//! The records that `GET /export` streams to `ctl export`.
//!
//! A record has an *id*, which names a key, an entry of a collection, a counter or an element. An id can occur several
//! times, and its last record counts. Sorted by id, the records are in the order of a backup's lines, and the entries
//! of a collection follow its key.

/// The media type of a stream of records.
pub const MEDIA_TYPE: &str = "application/vnd.rumormill.export";

/// The size of the [`Lengths`] that start a frame.
pub const HEADER_BYTES: usize = 8;

/// The start of a frame. The id and the value follow.
#[derive(Clone, Copy, Debug)]
pub struct Lengths {
    pub id: usize,
    pub value: usize,
}

impl Lengths {
    #[must_use]
    pub fn decode(header: [u8; HEADER_BYTES]) -> Self {
        let both = u64::from_be_bytes(header);
        Self { id: (both >> 32) as usize, value: both as u32 as usize }
    }

    /// Both lengths must be below 4 GiB, as those of all stored strings are.
    #[must_use]
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        ((self.id as u64) << 32 | self.value as u64).to_be_bytes()
    }
}

/// The value of a frame. All JSON is one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A whole line of the backup.
    Line(&'a [u8]),
    /// The line of a large collection, without `entries`. Those are the entries with the same `reading`, which numbers
    /// the times that the export has read any collection from its start.
    Collection {
        reading: u32,
        json: &'a [u8],
    },
    Entry {
        reading: u32,
        json: &'a [u8],
    },
    Deleted,
    /// The last record of a consistent export.
    End {
        /// The node had the data of its cluster from the first record to the last.
        was_caught_up: bool,
    },
    /// The last record of an export that cannot be consistent, with the reason.
    Aborted(&'a str),
}

impl<'a> Record<'a> {
    /// Appends the frame of this record. Its value is a tag, a number and a text.
    pub fn append_to(self, id: &[u8], stream: &mut Vec<u8>) {
        let (tag, number, text) = match self {
            Self::Line(json) => (b'l', 0, json),
            Self::Collection { reading, json } => (b'c', reading, json),
            Self::Entry { reading, json } => (b'e', reading, json),
            Self::Deleted => (b'd', 0, &[][..]),
            Self::End { was_caught_up } => (b'.', was_caught_up.into(), &[][..]),
            Self::Aborted(why) => (b'!', 0, why.as_bytes()),
        };

        let header = Lengths { id: id.len(), value: 1 + size_of::<u32>() + text.len() }.encode();
        for part in [&header[..], id, &[tag], &number.to_be_bytes(), text] {
            stream.extend_from_slice(part);
        }
    }

    /// Decodes the value of a frame. Returns `None` if it is not a record.
    #[must_use]
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        let (tag, rest) = value.split_first()?;
        let (number, text) = rest.split_first_chunk()?;
        let number = u32::from_be_bytes(*number);
        Some(match tag {
            b'l' => Self::Line(text),
            b'c' => Self::Collection { reading: number, json: text },
            b'e' => Self::Entry { reading: number, json: text },
            b'd' => Self::Deleted,
            b'.' => Self::End { was_caught_up: number != 0 },
            b'!' => Self::Aborted(str::from_utf8(text).ok()?),
            _ => return None,
        })
    }
}

/// A complete frame.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    pub id: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Removes the first frame from `stream`, unless a part of it is still missing.
    pub fn take(stream: &mut &'a [u8]) -> Option<Self> {
        let (header, rest) = stream.split_first_chunk()?;
        let lengths = Lengths::decode(*header);
        let (id, rest) = rest.split_at_checked(lengths.id)?;
        let (value, rest) = rest.split_at_checked(lengths.value)?;
        *stream = rest;
        Some(Self { id, value })
    }
}
