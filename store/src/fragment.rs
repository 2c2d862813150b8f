//! A fragment: the part of a record that lies in one segment.
//!
//! A *place* is a byte position in the logical log. Places only grow, so each fragment has a unique one. A fragment
//! never crosses a segment boundary.
//!
//! | bytes | content |
//! |---|---|
//! | 0..4 | CRC-32 of the rest of the header and the payload |
//! | 4..6 | payload length |
//! | 6 | 1: first fragment of a record; 2: last; 3: both |
//! | 7 | 0 |
//! | 8..16 | the place of this fragment |
//! | 16..24 | the record's number |
//! | 24..32 | the oldest record still needed once this one is durable |
//!
//! All numbers are little-endian. The checksum of a record's first fragment is seeded with the file's key, and each
//! later one with the previous checksum. Client-chosen bytes therefore cannot pass as a fragment, and fragments from
//! two attempts to write a record cannot combine.

/// Length of a segment. Every segment starts with a fragment.
pub(crate) const SEGMENT: u64 = 64 << 10;
/// Length of a fragment header.
pub(crate) const HEAD: usize = 32;

const FIRST: u8 = 1;
const LAST: u8 = 2;

/// A fragment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) place: u64,
    pub(crate) number: u64,
    /// The oldest record still needed once this one is durable.
    pub(crate) oldest_needed: u64,
    /// The length of the payload.
    pub(crate) len: u16,
    /// Whether the fragment starts its record.
    pub(crate) is_first: bool,
    /// Whether the fragment ends its record.
    pub(crate) is_last: bool,
}

impl Head {
    /// Encodes the fragment into `to` and returns its checksum. `seed` is the previous checksum, or the file's key.
    pub(crate) fn write(&self, seed: u32, payload: &[u8], to: &mut Vec<u8>) -> u32 {
        let flags = u8::from(self.is_first) * FIRST + u8::from(self.is_last) * LAST;

        to.clear();
        to.extend_from_slice(&[0; 4]);
        to.extend_from_slice(&self.len.to_le_bytes());
        to.extend_from_slice(&[flags, 0]);
        for number in [self.place, self.number, self.oldest_needed] {
            to.extend_from_slice(&number.to_le_bytes());
        }
        to.extend_from_slice(payload);

        let checksum = checksum(seed, &to[4..]);
        to[..4].copy_from_slice(&checksum.to_le_bytes());
        checksum
    }

    pub(crate) fn parse_unverified(bytes: &[u8; HEAD]) -> Head {
        let number = |at: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(number)
        };
        Head {
            place: number(8),
            number: number(16),
            oldest_needed: number(24),
            len: u16::from_le_bytes([bytes[4], bytes[5]]),
            is_first: bytes[6] & FIRST != 0,
            is_last: bytes[6] & LAST != 0,
        }
    }

    /// For the first fragment of a segment: the number of the first record that starts in this segment or later.
    pub(crate) fn first_record(&self) -> u64 {
        if self.is_first { self.number } else { self.number.saturating_add(1) }
    }
}

/// A fragment whose checksum was verified.
pub(crate) struct Fragment<'a> {
    pub(crate) head: Head,
    pub(crate) payload: &'a [u8],
    pub(crate) checksum: u32,
}

/// Parses and verifies the fragment at the start of `bytes`. `seed` is the previous checksum, or the file's key.
pub(crate) fn read(seed: u32, bytes: &[u8]) -> Option<Fragment<'_>> {
    let (head_bytes, rest) = bytes.split_first_chunk::<HEAD>()?;
    let head = Head::parse_unverified(head_bytes);
    let payload = rest.get(..usize::from(head.len))?;

    let checksum = checksum(seed, &bytes[4..HEAD + payload.len()]);
    let is_intact = head_bytes[..4] == checksum.to_le_bytes();
    is_intact.then_some(Fragment { head, payload, checksum })
}

/// Returns the place of the fragment that follows `end`, skipping a segment tail too short for any payload.
pub(crate) fn next_place(end: u64) -> u64 {
    let space = SEGMENT - end % SEGMENT;
    if space <= HEAD as u64 { end.saturating_add(space) } else { end }
}

fn checksum(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}
