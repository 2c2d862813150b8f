//! The compact encoding of a gossip message, as specified under "Compact form" in `docs/internals/wire.md`.
//!
//! It is meant for radio links and datagrams. Integers are varints, members are identified by rank in the shared view,
//! and incarnations that the view determines are omitted. A peer that may have a different view receives full names.

mod read;
#[cfg(test)]
mod tests;

use super::form::{Form, Name, Part};
use super::size::{Framing, INCARNATION, LevelBytes, Sizes};
use super::{Digits, Header, Holders, Kind, Refuses, RowName, Want};
use crate::causality::{Arg, Entry, Tag, packed};
use crate::output::Sink;
use crate::storage::Limits;
use crate::wire::encode::{Count, Out, length};

/// The first byte of a message, which encodes the format version and message type. No JSON line starts with these
/// bytes.
const GOSSIP: u8 = 0x10;
const REPLICATE: u8 = 0x11;

/// Header flags: which fields are present, and some of their values.
mod flag {
    /// Nodes are identified by id, and incarnations are explicit.
    pub(super) const FULL: u32 = 1;
    pub(super) const ALL: u32 = 1 << 1;
    pub(super) const LISTED: u32 = 1 << 2;
    pub(super) const ORD: u32 = 1 << 3;
    pub(super) const ECHOED: u32 = 1 << 4;
    pub(super) const RELAY: u32 = 1 << 5;
    pub(super) const FLUSH: u32 = 1 << 6;
    pub(super) const STABLE: u32 = 1 << 7;
    pub(super) const TURN: u32 = 1 << 8;
    pub(super) const REFUSES: u32 = 1 << 9;
    pub(super) const NO_ROW: u32 = 1 << 10;
    pub(super) const FLOOR: u32 = 1 << 11;
    /// The GC round of versions up to 0.2, and its members. Both are only skipped.
    pub(super) const CUT: u32 = 1 << 12;
    pub(super) const REACHED: u32 = 1 << 14;
    /// Without `CUT`, the bit of `REACHED` has this meaning. Versions up to 0.2 ignore it then.
    pub(super) const READS_NOTES: u32 = REACHED;
    pub(super) const LEVEL: u32 = 1 << 15;
    /// Versions up to 0.2 reject this flag, and so cannot overhear a note and take it for an entry.
    pub(super) const HAS_NOTES: u32 = 1 << 16;
    /// All known flags. A message with any other flag comes from another version.
    pub(super) const KNOWN: u32 = ((1 << 17) - 1) & !(1 << 13);
}

/// Codes that appear where a row name is expected.
mod row {
    /// The message ends.
    pub(super) const END: u64 = 0;
    /// The entries follow.
    pub(super) const DATA: u64 = 1;
    /// The digest is sent to a random peer.
    pub(super) const OLD: u64 = 2;
    /// A row name follows as a string.
    pub(super) const TEXT: u64 = 3;
    /// An epoch of the sender follows.
    pub(super) const OWN: u64 = 4;
    /// The first code for a rank. Each rank has two codes; the second means that an explicit epoch follows.
    pub(super) const RANK: u64 = 5;
}

/// Codes for chunk items other than integers of the set. An item starts with a varint whose lowest bit is 0 for such an
/// integer, and 1 for a code. The higher bits are the integer or the code.
mod item {
    /// The chunk ends.
    pub(super) const END: u64 = 0;
    /// The number of superseded dots follows.
    pub(super) const SKIP: u64 = 1;
    /// The code for a one-byte entry. Each higher code adds one byte to the entry's length.
    pub(super) const ENTRY: u64 = 2;
}

/// An argument's type, stored in the two lowest bits of its varint.
mod arg {
    pub(super) const INT: u64 = 0;
    /// A string; the higher bits are its length in bytes.
    pub(super) const TEXT: u64 = 1;
    /// Eight bytes follow: a signed integer if the higher bits are 0, or an unsigned integer if they are 1.
    pub(super) const WIDE: u64 = 2;
}

/// Maximum varint lengths for 63-bit, 32-bit and 64-bit integers.
const LONG: usize = 9;
const SHORT: usize = 5;
const VARINT_MAX: usize = 10;
/// Maximum size of the length prefix of a string or an entry, including its type bits.
const LENGTH: usize = 3;
/// Sizes of the length prefix of a node id or row name, of a message type or other code, and of an entry's tag.
const NAME_LENGTH: usize = 1;
const CODE: usize = 1;
const TAG: usize = 1;
/// Sizes of the digest hashes and the view hash, in bytes.
const SUM: usize = 16;
const VIEW: usize = 8;

/// The compact binary encoding.
#[derive(Clone, Copy, Debug)]
pub struct Compact;

impl Compact {
    /// The smallest message size that fits the header, one digest row and any single entry.
    #[must_use]
    #[inline(always)]
    pub(crate) const fn min_bytes(limits: &Limits, relay: bool) -> usize {
        // The message type, the flags, the sender's incarnation and the two hashes.
        let header = CODE + SHORT + LONG + SUM + VIEW;
        let no_incarnations = CODE;

        // `ord`, `turn` and `flush`.
        let numbers = 3 * SHORT;
        // The echoed ordinal and incarnation, and the time for which the echo was held.
        let echo = SHORT + LONG + SHORT;
        let relay_id = NAME_LENGTH + limits.id_bytes;
        let control = if relay { numbers + echo + relay_id } else { 0 };

        header + control + no_incarnations + Self::part_sizes(limits).must
    }

    #[inline(always)]
    const fn part_sizes(limits: &Limits) -> Sizes {
        // The longest name of a row is the string `id@epoch`. In a digest, the frontier follows.
        let name = CODE + NAME_LENGTH + limits.id_bytes + "@".len() + INCARNATION;
        let digest_row = name + LONG;
        let random_marker = CODE;

        // A write contains two strings and a timestamp. A counter cell of another row contains that row's name.
        let write = 2 * (LENGTH + limits.text_bytes) + VARINT_MAX;
        let cell = name + VARINT_MAX;
        let arguments = if write > cell { write } else { cell };

        // The code `DATA`, the row and the preceding dot.
        let chunk_start = CODE + name + LONG;
        let entry = chunk_start + LENGTH + TAG + arguments;

        // The ends of the chunk and of the message, and the integer with the message id.
        let tail = 2 * CODE + VARINT_MAX;
        Sizes { must: digest_row + random_marker + entry + tail, tail, digest_row, entry }
    }
}

impl Form for Compact {
    const IS_LINE: bool = false;
    const FRAMING: Framing =
        Framing { incarnation: 1, incarnations: 0, late: 2, random: 1, chunk: 2, entry: 0, skip: 1 + LONG };
    const LEVEL: LevelBytes = LevelBytes { header: 3 + 2 * VARINT_MAX + SHORT, notes: 2 * (3 + VARINT_MAX) };

    fn sizes(limits: &Limits, _: bool) -> Sizes {
        Self::part_sizes(limits)
    }

    fn open<W: Sink>(out: &mut Out<'_, W>, _: &[u8], _: &str, kind: Kind) {
        out.raw(&[if kind == Kind::Replicate { REPLICATE } else { GOSSIP }]);
    }

    fn header<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, relay: Option<RowName<'_>>, until: usize) {
        let mut flags = flags(header, relay.is_some());

        // Drop optional fields, in this order, until the header fits.
        let optional_floor = if header.level.is_some() { 0 } else { flag::FLOOR };
        for optional in [optional_floor, flag::LISTED] {
            let header_len = || length(|out: &mut Out<'_, Count>| write_fields(out, header, relay, flags));
            if flags & optional != 0 && out.written() + header_len() > until {
                flags &= !optional;
            }
        }

        write_fields(out, header, relay, flags);
    }

    fn begin<W: Sink>(_: &mut Out<'_, W>) {}

    fn random<W: Sink>(out: &mut Out<'_, W>) {
        varint(out, row::OLD);
    }

    fn row<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, frontier: u64, _: bool) {
        write_row_name(out, name);
        varint(out, frontier);
    }

    fn incarnation<W: Sink>(out: &mut Out<'_, W>, node: &str, incarnation: u64, _: bool) {
        write_text(out, node);
        varint(out, incarnation);
    }

    /// Only the incarnation list has a terminator, and only in messages with full names.
    fn end<W: Sink>(out: &mut Out<'_, W>, part: Part, _: bool, ranked: bool) {
        if part == Part::Incarnations && !ranked {
            varint(out, 0);
        }
    }

    fn chunk<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, from: u64, is_first: bool) {
        if is_first {
            varint(out, row::DATA);
        }
        if name.is_own && name.rank.is_some() {
            varint(out, row::OWN);
            varint(out, name.epoch);
        } else {
            write_row_name(out, name);
        }
        varint(out, from);
    }

    fn skip<W: Sink>(out: &mut Out<'_, W>, dots: u64) {
        varint(out, item::SKIP << 1 | 1);
        varint(out, dots);
    }

    fn entry<W: Sink>(out: &mut Out<'_, W>, entry: &Entry<'_>) {
        match bare(entry) {
            Some(int) => varint(out, int << 1),
            None => {
                let len = body_len(entry) as u64;
                varint(out, (item::ENTRY - 1 + len) << 1 | 1);
                write_body(out, entry);
            }
        }
    }

    fn entry_len(entry: &Entry<'_>) -> usize {
        match bare(entry) {
            Some(int) => varint_len(int << 1),
            None => {
                // This integer is 1 more than the one that `entry` writes, which adds a byte for bodies of 62 and 8,190
                // bytes. Callers only need an upper bound, and an exact one would move the points of truncation.
                let len = body_len(entry);
                varint_len((item::ENTRY + len as u64) << 1) + len
            }
        }
    }

    fn end_chunk<W: Sink>(out: &mut Out<'_, W>) {
        varint(out, item::END << 1 | 1);
    }

    fn close<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, _: bool) {
        varint(out, row::END);

        let want = match header.want {
            Want::Nothing => 0,
            Want::Reply => 1,
            Want::Gap => 2,
        };
        // 0 encodes "no message id". Real ids never reach 2^60.
        let number = header.number.and_then(|id| u64::try_from(id).ok()).filter(|id| *id < 1 << 60);
        varint(out, number.map_or(0, |number| number + 1) << 3 | u64::from(header.full) << 2 | want);
    }
}

fn flags(header: &Header<'_>, has_relay: bool) -> u32 {
    let listed = |holders: &Holders<'_>| matches!(holders, Holders::Listed(_));
    let control = header.control.unwrap_or_default();

    let conditions = [
        (flag::FULL, !header.ranked),
        (flag::ALL, matches!(header.holders, Holders::All)),
        (flag::LISTED, listed(&header.holders)),
        (flag::ORD, header.control.is_some()),
        (flag::ECHOED, control.echoed.is_some()),
        (flag::RELAY, has_relay),
        (flag::FLUSH, control.flush_ms.is_some()),
        (flag::STABLE, control.stable),
        (flag::TURN, control.turn > 0),
        (flag::REFUSES, header.refuses == Refuses::Something),
        (flag::NO_ROW, header.refuses == Refuses::Row),
        (flag::FLOOR, header.floor_us > 0),
        (flag::LEVEL, header.level.is_some()),
    ];
    // Only a node on the heap has notes, so firmware needs no code for their flags.
    let notes = [(flag::READS_NOTES, header.reads_notes), (flag::HAS_NOTES, header.has_notes)];

    let combine = |flags, (flag, is_set): &(u32, bool)| flags | if *is_set { *flag } else { 0 };
    let flags = conditions.iter().fold(0, combine);
    if cfg!(feature = "alloc") { notes.iter().fold(flags, combine) } else { flags }
}

/// Writes the header fields that `flags` selects.
fn write_fields<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, relay: Option<RowName<'_>>, flags: u32) {
    let has = |flag| flags & flag != 0;
    let control = header.control.unwrap_or_default();

    varint(out, flags.into());
    if has(flag::FULL) {
        varint(out, header.incarnation);
    }
    if let Some(level) = header.level {
        let kind = level.probe.map_or(0, |probe| probe.kind as u64);
        // From the lowest bit: three bits of the kind, eight of the level, and the rest of the kind.
        varint(out, kind >> 3 << 11 | u64::from(level.level) << 3 | kind & 7);
        varint(out, level.wall_ms);
        if let Some(probe) = level.probe {
            varint(out, probe.id.into());
        }
    }

    // The delivery control fields of strategy `relay`.
    if has(flag::ORD) {
        varint(out, control.ord.into());
    }
    if let Some(echoed) = control.echoed {
        varint(out, echoed.ord.into());
        if has(flag::FULL) {
            varint(out, header.echoed_incarnation);
        }
        varint(out, echoed.held_ms.into());
    }
    match relay {
        Some(RowName::Text(id)) => write_text(out, core::str::from_utf8(id.raw()).unwrap_or("")),
        Some(RowName::Rank(rank, _)) => varint(out, rank.into()),
        Some(RowName::Own(_)) | None => {}
    }
    if has(flag::TURN) {
        varint(out, control.turn.into());
    }
    if let Some(flush_ms) = control.flush_ms {
        varint(out, flush_ms.into());
    }

    let sum = header.sum.unwrap_or_default();
    out.raw(&sum.vector.to_le_bytes());
    out.raw(&sum.state.to_le_bytes());
    out.raw(&header.view.unwrap_or(0).to_le_bytes());
    if has(flag::LISTED)
        && let Holders::Listed(listed) = &header.holders
    {
        write_digits(out, listed);
    }

    if has(flag::FLOOR) {
        varint(out, header.floor_us);
    }
}

/// Writes a member set: its length in bytes, then two hexadecimal digits per byte.
fn write_digits<W: Sink>(out: &mut Out<'_, W>, digits: &Digits<'_>) {
    varint(out, digits.count().div_ceil(2) as u64);
    let mut all = digits.iter();
    // Bounded by the number of digits.
    while let Some(low) = all.next() {
        let high = all.next().unwrap_or(0);
        out.raw(&[low | high << 4]);
    }
}

/// Writes a varint (LEB128): seven bits per byte, least significant first.
#[cfg_attr(feature = "fast", inline(always))]
fn varint<W: Sink>(out: &mut Out<'_, W>, int: u64) {
    match int {
        ..0x80 if cfg!(feature = "fast") => out.raw(&[int as u8]),
        ..0x4000 if cfg!(feature = "fast") => out.raw(&[int as u8 | 0x80, (int >> 7) as u8]),
        _ => {
            let (bytes, len) = packed::varint(int);
            out.short(bytes.get(..len).unwrap_or(&bytes));
        }
    }
}

const fn varint_len(int: u64) -> usize {
    (int | 1).ilog2() as usize / 7 + 1
}

/// Zigzag encoding: maps 0, −1, 1, −2 to 0, 1, 2, 3.
const fn zigzag(int: i64) -> u64 {
    (int << 1 ^ int >> 63).cast_unsigned()
}

/// Returns the zigzag-encoded value of an entry that adds an integer to the set, if its magnitude is below 2^61.
fn bare(entry: &Entry<'_>) -> Option<u64> {
    match entry.args() {
        [Arg::Int(int)] if entry.tag == Tag::BARE => Some(zigzag(*int)).filter(|int| int >> 62 == 0),
        _ => None,
    }
}

/// The length of what [`write_body`] writes.
#[inline(always)]
fn body_len(entry: &Entry<'_>) -> usize {
    let counted = || length(|out: &mut Out<'_, Count>| write_body(out, entry));
    let add = |len: usize, argument: &Arg<'_>| match *argument {
        Arg::Int(int) if zigzag(int) >> 62 == 0 => Some(len + varint_len(zigzag(int) << 2)),
        Arg::Text(text) => Some(len + varint_len((text.len() as u64) << 2) + text.len()),
        Arg::Int(_) | Arg::Big(_) | Arg::Row { .. } => None,
    };
    if cfg!(feature = "fast") { entry.args().iter().try_fold(1, add).unwrap_or_else(counted) } else { counted() }
}

/// Writes a length-prefixed string.
fn write_text<W: Sink>(out: &mut Out<'_, W>, text: &str) {
    varint(out, text.len() as u64);
    out.short(text.as_bytes());
}

fn write_row_name<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>) {
    match name.rank {
        Some((rank, view_implies_epoch)) => {
            varint(out, row::RANK + (u64::from(rank) << 1 | u64::from(!view_implies_epoch)));
            if !view_implies_epoch {
                varint(out, name.epoch);
            }
        }
        None => {
            varint(out, row::TEXT);
            write_row_text(out, name.node, name.epoch, 0);
        }
    }
}

/// Writes a row name as a string, prefixed with its length and, unless `kind` is 0, that argument type.
fn write_row_text<W: Sink>(out: &mut Out<'_, W>, node: &str, epoch: u64, kind: u64) {
    let digits = if epoch == 0 { 0 } else { 1 + decimal_len(epoch) };
    let len = (node.len() + digits) as u64;
    varint(out, if kind == 0 { len } else { len << 2 | kind });
    out.short(node.as_bytes());
    if epoch > 0 {
        out.raw(b"@");
        out.unsigned(epoch);
    }
}

/// The number of decimal digits of a positive integer. Without the feature `fast`, a loop takes less code.
fn decimal_len(int: u64) -> usize {
    if cfg!(feature = "fast") {
        1 + int.ilog10() as usize
    } else {
        length(|out: &mut Out<'_, Count>| out.unsigned(int))
    }
}

/// Writes an entry's tag and arguments.
fn write_body<W: Sink>(out: &mut Out<'_, W>, entry: &Entry<'_>) {
    out.raw(&[entry.tag.0]);
    for argument in entry.args() {
        match *argument {
            Arg::Int(int) if zigzag(int) >> 62 == 0 => varint(out, zigzag(int) << 2 | arg::INT),
            Arg::Int(int) => {
                varint(out, arg::WIDE);
                out.raw(&int.to_le_bytes());
            }
            Arg::Big(int) => {
                varint(out, 1 << 2 | arg::WIDE);
                out.raw(&int.to_le_bytes());
            }
            Arg::Text(text) => {
                varint(out, (text.len() as u64) << 2 | arg::TEXT);
                out.short(text.as_bytes());
            }
            Arg::Row { node, incarnation } => write_row_text(out, node, incarnation, arg::TEXT),
        }
    }
}
