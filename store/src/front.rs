//! The first page of the log file: the owning node, the format version, and the last record known to be durable.
//!
//! The page has an identity, written once, and two *seals*. A seal stores the number and place of a durable record. It
//! is written after the record's sync, and reaches the disk with the next record's sync. Without seals, a corrupt last
//! record would look like a torn write and be dropped silently; with them, the store reports the corruption.
//!
//! | bytes | content |
//! |---|---|
//! | 0..16 | `rumormill store` and a newline |
//! | 16..20 | format version |
//! | 20..24 | the key that seeds checksums |
//! | 24..28 | length of the node's id |
//! | 28.. | the node's id, then zeros |
//! | 2044..2048 | CRC-32 of the preceding bytes |
//! | 3072..3092 | first seal: number, place in the log, CRC-32 of both |
//! | 3584..3604 | second seal. The seals are in separate sectors and are written alternately. |
//!
//! All numbers are little-endian.

/// Length of the page.
pub(crate) const LEN: usize = 4096;

/// The format version of this page and of the segments.
pub(crate) const VERSION: u32 = 2;

const MAGIC: &[u8; 16] = b"rumormill store\n";
const ID_AT: usize = 28;
const CHECKSUM_AT: usize = 2044;
const SEALS_AT: [usize; 2] = [3072, 3584];
const SEAL_LEN: usize = 20;

/// Why a first page is invalid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrontError {
    /// The magic bytes are missing.
    Magic,
    /// The format version is unsupported.
    Version(u32),
    /// The identity fails its checksum.
    Checksum,
    /// Both seals fail their checksums.
    Seals,
}

/// A record known to be durable. The default stands for an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) number: u64,
    /// Where the record starts in the log.
    pub(crate) place: u64,
}

impl Seal {
    fn to_bytes(self) -> [u8; SEAL_LEN] {
        let mut bytes = [0; SEAL_LEN];
        bytes[..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.place.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

/// Builds the first page of a new file. Any id that is a valid directory name fits.
pub(crate) fn new(node: &str, key: u32) -> [u8; LEN] {
    let mut page = [0; LEN];
    page[..16].copy_from_slice(MAGIC);
    page[16..20].copy_from_slice(&VERSION.to_le_bytes());
    page[20..24].copy_from_slice(&key.to_le_bytes());
    page[24..28].copy_from_slice(&(node.len() as u32).to_le_bytes());
    page[ID_AT..ID_AT + node.len()].copy_from_slice(node.as_bytes());
    let checksum = crc32fast::hash(&page[..CHECKSUM_AT]);
    page[CHECKSUM_AT..CHECKSUM_AT + 4].copy_from_slice(&checksum.to_le_bytes());
    for at in SEALS_AT {
        page[at..at + SEAL_LEN].copy_from_slice(&Seal::default().to_bytes());
    }
    page
}

/// Returns the file offset and encoding of the first or second seal.
pub(crate) fn seal(is_second: bool, seal: Seal) -> (u64, [u8; SEAL_LEN]) {
    (SEALS_AT[usize::from(is_second)] as u64, seal.to_bytes())
}

/// The decoded first page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Front {
    pub(crate) node: String,
    /// The key that seeds checksums.
    pub(crate) key: u32,
    /// The newest intact seal.
    pub(crate) sealed: Seal,
    /// Whether `sealed` is the second seal.
    pub(crate) is_second: bool,
    /// The number of the last record known to be durable.
    pub(crate) durable: u64,
}

pub(crate) fn read(page: &[u8; LEN]) -> Result<Front, FrontError> {
    if page[..16] != *MAGIC {
        return Err(FrontError::Magic);
    }
    let version = u32_at(page, 16);
    if version != VERSION {
        return Err(FrontError::Version(version));
    }
    if crc32fast::hash(&page[..CHECKSUM_AT]) != u32_at(page, CHECKSUM_AT) {
        return Err(FrontError::Checksum);
    }
    let id = ID_AT..ID_AT.saturating_add(u32_at(page, 24) as usize);
    let node = page.get(id).and_then(|id| std::str::from_utf8(id).ok()).ok_or(FrontError::Checksum)?;
    let seals = SEALS_AT.map(|at| {
        let seal = Seal { number: u64_at(page, at), place: u64_at(page, at + 8) };
        (page[at..at + SEAL_LEN] == seal.to_bytes()).then_some(seal)
    });
    let (sealed, is_second, durable) = match seals {
        [Some(first), Some(second)] if first.number < second.number => (second, true, second.number),
        [Some(first), Some(_)] => (first, false, first.number),
        // A power cut can tear a seal. The torn seal was for a later record, which was already durable.
        [Some(first), None] => (first, false, first.number.saturating_add(1)),
        [None, Some(second)] => (second, true, second.number.saturating_add(1)),
        [None, None] => return Err(FrontError::Seals),
    };
    Ok(Front { node: node.to_owned(), key: u32_at(page, 20), sealed, is_second, durable })
}

fn u32_at(page: &[u8; LEN], at: usize) -> u32 {
    u32::from_le_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]])
}

fn u64_at(page: &[u8; LEN], at: usize) -> u64 {
    u64::from(u32_at(page, at)) | u64::from(u32_at(page, at + 4)) << 32
}
