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
    pub(crate) fn to_bytes(self) -> [u8; SEAL_LEN] {
        let mut bytes = [0; SEAL_LEN];
        bytes[..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.place.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

/// One of the two places for a seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SealSlot {
    First,
    Second,
}

impl SealSlot {
    pub(crate) fn offset(self) -> usize {
        match self {
            Self::First => 3072,
            Self::Second => 3584,
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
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

    for slot in [SealSlot::First, SealSlot::Second] {
        page[slot.offset()..][..SEAL_LEN].copy_from_slice(&Seal::default().to_bytes());
    }
    page
}

/// The decoded first page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Front {
    pub(crate) node: String,
    /// The key that seeds checksums.
    pub(crate) key: u32,
    /// The newest intact seal.
    pub(crate) seal: Seal,
    pub(crate) seal_slot: SealSlot,
    /// The number of the last record known to be durable.
    pub(crate) last_durable: u64,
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

    let first = read_seal(page, SealSlot::First);
    let second = read_seal(page, SealSlot::Second);
    let (seal, seal_slot) = match (first, second) {
        (Some(first), Some(second)) if first.number < second.number => (second, SealSlot::Second),
        (Some(first), _) => (first, SealSlot::First),
        (None, Some(second)) => (second, SealSlot::Second),
        (None, None) => return Err(FrontError::Seals),
    };

    // A power cut can tear a seal. The torn seal was for a later record, which was already durable.
    let has_torn_seal = first.is_none() || second.is_none();
    let last_durable = if has_torn_seal { seal.number.saturating_add(1) } else { seal.number };

    Ok(Front { node: node.to_owned(), key: u32_at(page, 20), seal, seal_slot, last_durable })
}

/// Returns `None` if the seal fails its checksum.
fn read_seal(page: &[u8; LEN], slot: SealSlot) -> Option<Seal> {
    let at = slot.offset();
    let seal = Seal { number: u64_at(page, at), place: u64_at(page, at + 8) };
    (page[at..at + SEAL_LEN] == seal.to_bytes()).then_some(seal)
}

fn u32_at(page: &[u8; LEN], at: usize) -> u32 {
    u32::from_le_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]])
}

fn u64_at(page: &[u8; LEN], at: usize) -> u64 {
    u64::from(u32_at(page, at)) | u64::from(u32_at(page, at + 4)) << 32
}
