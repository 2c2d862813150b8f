//! Upper bounds on the parts of a gossip message. All other message sizes are sums of these.
//!
//! Each bound includes a few spare bytes, which are part of the format: the minimum message sizes follow from them.

use super::super::encode::{Count, DEST, Out, SRC, length};
use super::super::names::{Key, Kind};
use super::{
    AGREE, ALL, AND, DATA, DIGEST, ECHOED, END, FLOOR, FLUSH, FULL, INC, LIVES, MSG_ID, OLD, ORD, REFUSES, RELAY,
    STABLE, SUM, TURN, TYPE, TYPE_END, WANT,
};
use crate::causality::{Arg, Entry};
use crate::id::json_len;
use crate::storage::{INCARNATION_MAX, Limits};

/// Digits of the largest incarnation or epoch.
pub(super) const INCARNATION: usize = INCARNATION_MAX.ilog10() as usize + 1;
/// Digits of the largest ordinal, time or turn.
const SHORT: usize = u32::MAX.ilog10() as usize + 1;
/// Digits of the largest sequence number, counter cell or message id.
const LONG: usize = u64::MAX.ilog10() as usize + 1;
/// Hexadecimal digits of 64 bits.
const HEX: usize = 16;
/// A bracket, a brace or a quote.
const DELIMITER: usize = 1;
/// The separator between a key and its value.
const COLON: usize = 2;

/// `inc`, `sum`, `agree` with all members, and `refuses`.
const HEADER: usize = INC.len()
    + INCARNATION
    + SUM.len()
    + 2 * HEX
    + DELIMITER
    + AGREE.len()
    + HEX
    + ALL.len()
    + DELIMITER
    + REFUSES.len()
    + DELIMITER;
/// The fields after the lists, as strategy `rumor` writes them.
const CLOSING: usize = WANT.len() + DELIMITER + MSG_ID.len() + LONG + END.len();
/// The longest `floor`.
pub(super) const FLOOR_FIELD: usize = FLOOR.len() + LONG;
/// An empty digest.
const EMPTY_DIGEST: usize = DIGEST.len() + DELIMITER;
/// The beginning of a message, without the two ids.
const ENVELOPE: usize = SRC.len() + DEST.len() + TYPE.len() + Kind::Replicate.name().len() + TYPE_END.len();
/// The two vectors of the counter, if they are empty.
const EMPTY_VECTORS: usize = vector(Key::PCounters) + vector(Key::NCounters);

const fn vector(key: Key) -> usize {
    AND.len() + DELIMITER + key.name().len() + DELIMITER + COLON + 2 * DELIMITER
}

/// The framing overhead of each part of a message, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    /// The separators around an incarnation.
    pub(crate) incarnation: usize,
    /// The opening of the incarnation list.
    pub(crate) incarnations: usize,
    /// The framing of the digest and the first entry.
    pub(crate) late: usize,
    /// The marker for a digest that is sent to a random peer.
    pub(crate) random: usize,
    /// The framing of a chunk, excluding its row name and starting dot.
    pub(crate) chunk: usize,
    /// The separators around an entry.
    pub(crate) entry: usize,
    /// A count of superseded dots.
    pub(crate) skip: usize,
}

/// The maximum number of bytes that the keyspace adds to a message.
#[derive(Clone, Copy, Debug)]
pub struct LevelBytes {
    /// The additional header bytes, including the GC watermark, which the keyspace always sends.
    pub(crate) header: usize,
    /// The notes before one entry.
    pub(crate) notes: usize,
}

impl LevelBytes {
    /// Header and notes together.
    #[must_use]
    pub(crate) const fn total(self) -> usize {
        self.header + self.notes
    }
}

/// `inc` as `[incarnation, level, wall, kind, id]`, and two notes of the form `["!", 1, n]`.
pub(super) const LEVEL_JSON: LevelBytes = LevelBytes {
    header: 2 * DELIMITER + 4 * AND.len() + 3 + LONG + 1 + SHORT + FLOOR_FIELD,
    notes: 2 * (3 * AND.len() + 2 * DELIMITER + 3 + 1 + LONG),
};

/// The space that a message must reserve, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The mandatory parts that follow the optional ones: the vectors in a JSON line, or the optional header fields
    /// otherwise.
    pub(crate) must: usize,
    /// The parts after the entries.
    pub(crate) tail: usize,
    /// A row of the digest.
    pub(crate) digest_row: usize,
    /// A chunk with the largest entry.
    pub(crate) entry: usize,
}

impl Sizes {
    /// The sizes for a JSON line, with or without the fields of strategy `relay`.
    #[must_use]
    pub(crate) const fn json(limits: &Limits, relay: bool) -> Self {
        let digest_row = digest_row(limits);
        let entry = largest_entry(limits);
        let control = if relay { control(limits) } else { 0 };
        let tail = if relay { TAIL + TAIL_RELAY } else { TAIL };
        Self { must: REST + control + digest_row + entry, tail, digest_row, entry }
    }
}

/// The framing overhead in a JSON line. The writer measures the start of each chunk (row name, starting dot and their
/// separators) itself, so those separators are subtracted from `chunk`.
pub(super) const FRAMING_JSON: Framing = Framing {
    incarnation: FRAMING_INCARNATION - 2 * DELIMITER - COLON,
    incarnations: LIVES.len(),
    late: LATE,
    random: EMPTY_OLD,
    chunk: CHUNK - AND.len() - DELIMITER - AND.len(),
    entry: FRAMING_ENTRY,
    skip: SKIP,
};

/// Fixed text and numbers after the vectors, without the fields that strategy `relay` adds.
pub(super) const REST: usize = HEADER + EMPTY_DIGEST + DATA.len() + DELIMITER + CLOSING + 29;
/// The longest text after the entries: the bracket that ends them, and the closing fields.
pub(super) const TAIL: usize = DELIMITER + CLOSING + 9;
/// The bytes that strategy `relay` adds to [`TAIL`].
pub(super) const TAIL_RELAY: usize = FULL.len();
/// Fixed text around a digest and the first entry.
pub(super) const LATE: usize = EMPTY_DIGEST + DATA.len() + 23;
/// The empty `old` field, which marks a digest that is sent to a random peer.
pub(super) const EMPTY_OLD: usize = OLD.len() + 5;
/// The separators of a row in a list: a comma before it, and a colon.
pub(super) const FRAMING_ROW: usize = AND.len() + COLON;
/// The separators of an incarnation in a list, with the brace that ends the list.
pub(super) const FRAMING_INCARNATION: usize = AND.len() + 2 * DELIMITER + COLON + DELIMITER + 1;
/// The text that opens and closes a chunk, without its row and its first dot. The first chunk also opens the list.
pub(super) const CHUNK: usize = DATA.len() + DELIMITER + AND.len() + DELIMITER + 1;
/// A count of superseded dots.
pub(super) const SKIP: usize = AND.len() + DELIMITER + LONG + DELIMITER;
/// The separator before an entry.
pub(super) const FRAMING_ENTRY: usize = AND.len();

/// The longest name of a row, with quotes and `@`.
const fn row_name(limits: &Limits) -> usize {
    DELIMITER + limits.id_bytes + DELIMITER + INCARNATION + DELIMITER
}

/// The longest row of a digest.
#[must_use]
pub(crate) const fn digest_row(limits: &Limits) -> usize {
    row_name(limits) + LONG + FRAMING_ROW
}

/// A chunk that contains only the largest entry.
#[must_use]
pub(crate) const fn largest_entry(limits: &Limits) -> usize {
    row_name(limits) + LONG + CHUNK + entry(limits)
}

/// The largest entry of the built-in data types.
const fn entry(limits: &Limits) -> usize {
    // `["w", key, value, µs]`: a timestamp has at most 17 digits until the year 5138.
    let write = DELIMITER + 3 + 2 * (AND.len() + 2 * DELIMITER + limits.text_bytes) + AND.len() + 17 + DELIMITER;
    // `["p", row, n]`: a cell is below 2^63.
    let cell = DELIMITER + 3 + AND.len() + row_name(limits) + AND.len() + 19 + DELIMITER;
    if write > cell { write } else { cell }
}

/// Whether an entry of a custom data type can be sent. Its tag must need no JSON escape, each string must be within the
/// string limit, and the entry must be no longer than the largest built-in entry.
#[must_use]
pub(crate) fn fits_in_message(of_user: &Entry<'_>, limits: &Limits) -> bool {
    let tag = of_user.tag.0;
    let fits = |arg: &Arg<'_>| match *arg {
        Arg::Int(_) | Arg::Big(_) => true,
        Arg::Text(text) => json_len(text) <= limits.text_bytes,
        Arg::Row { .. } => false,
    };
    let is_valid_tag = tag.is_ascii_graphic() && !matches!(tag, b'"' | b'\\') && tag != Entry::NOTHING.tag.0;
    is_valid_tag
        && of_user.args().iter().all(fits)
        && length(|out: &mut Out<'_, Count>| out.entry(of_user)) <= entry(limits)
}

/// The smallest message size that fits the header, one digest row and any single entry.
#[must_use]
pub(crate) const fn min_bytes(limits: &Limits) -> usize {
    ENVELOPE + 2 * limits.id_bytes + EMPTY_VECTORS + REST + digest_row(limits) + largest_entry(limits) + 9
}

/// The bytes that strategy `relay` adds: `ord`, `echoed`, `relay`, `turn`, `flush`, `stable` and `full`.
#[must_use]
pub(crate) const fn control(limits: &Limits) -> usize {
    let echoed = ECHOED.len() + SHORT + AND.len() + INCARNATION + AND.len() + SHORT + DELIMITER;
    let relay = RELAY.len() + limits.id_bytes + DELIMITER;
    let numbers = ORD.len() + TURN.len() + FLUSH.len() + 3 * SHORT;
    echoed + relay + numbers + STABLE.len() + FULL.len() + 4
}
