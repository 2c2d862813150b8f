//! Decodes compact messages. The whole message is validated first, so a corrupt message changes nothing.

use super::{Compact, GOSSIP, REPLICATE, arg, flag, item, row};
use crate::causality::{Sum, Tag};
use crate::storage::INCARNATION_MAX;
use crate::wire::chunks::{Item, RawEntry, SEQ_MAX};
use crate::wire::gossip::{
    Ack, Control, Digits, Header, Holders, Kind, LevelHeader, Lists, OF_VIEW, Probe, ProbeKind, ReadChunks, Received,
    Refuses, RowName, Str, Want,
};
use crate::wire::json::Token;

/// What one step through a list has read.
#[derive(PartialEq)]
enum Step {
    Item,
    End,
}

/// The unread bytes of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    fn take(&mut self, len: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(len).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut int = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte carries only one bit.
            let overflows = bits << shift >> shift != bits;
            let is_padded = byte == 0 && shift > 0;
            if overflows || is_padded {
                return None;
            }

            int |= bits << shift;
            if byte < 0x80 {
                return Some(int);
            }
        }
        None
    }

    fn small(&mut self) -> Option<u32> {
        u32::try_from(self.varint()?).ok()
    }

    fn incarnation(&mut self) -> Option<u64> {
        self.varint().filter(|incarnation| *incarnation <= INCARNATION_MAX)
    }

    fn word(&mut self) -> Option<u64> {
        self.take(8).and_then(<[u8]>::first_chunk::<8>).map(|bytes| u64::from_le_bytes(*bytes))
    }

    fn text(&mut self) -> Option<Str<'a>> {
        let len = self.varint()?;
        core::str::from_utf8(self.take(len)?).ok().map(Str::literal)
    }

    /// Reads a row name, or returns the marker found in its place as `Err`.
    fn row(&mut self) -> Option<Result<RowName<'a>, u64>> {
        Some(match self.varint()? {
            mark @ (row::END | row::DATA | row::OLD) => Err(mark),
            row::TEXT => Ok(RowName::Text(self.text()?)),
            row::OWN => Ok(RowName::Own(self.incarnation()?)),
            code => {
                let rank = (code - row::RANK) >> 1;
                let has_epoch = (code - row::RANK) & 1 == 1;
                let epoch = if has_epoch { Some(self.incarnation()?) } else { None };
                Ok(RowName::Rank(u32::try_from(rank).ok()?, epoch))
            }
        })
    }

    /// Validates a list by calling `step` until it reports the end. Returns the list without its terminator.
    fn list(&mut self, mut step: impl FnMut(&mut Self) -> Option<Step>) -> Option<Cursor<'a>> {
        let begin = self.0;
        // Bounded by the length of the message: each iteration reads at least one byte.
        loop {
            let len = begin.len() - self.0.len();
            if step(self)? == Step::End {
                return begin.get(..len).map(Cursor);
            }
        }
    }

    /// Reads the rows of a digest and the marker after them. Ranks are valid only if the header is `ranked`, because
    /// they refer to the message's view.
    fn rows(&mut self, ranked: bool) -> Option<(Cursor<'a>, u64)> {
        let mut mark = row::END;
        let rows = self.list(|cursor| match cursor.row()? {
            Ok(RowName::Own(_)) => None,
            Ok(RowName::Rank(..)) if !ranked => None,
            Ok(_) => cursor.varint().map(|_frontier| Step::Item),
            Err(found) => {
                mark = found;
                Some(Step::End)
            }
        })?;
        Some((rows, mark))
    }

    /// Reads the header up to the lists, and the name of the sender's relay. Returns `None` for an unknown version.
    fn header(&mut self) -> Option<(Header<'a>, Option<RowName<'a>>)> {
        let flags = self.small().filter(|flags| flags & !flag::KNOWN == 0)?;
        let has = |flag| flags & flag != 0;
        let ranked = !has(flag::FULL);
        let incarnation = if ranked { OF_VIEW } else { self.incarnation()? };
        let level = if has(flag::LEVEL) { Some(self.level()?) } else { None };

        // The delivery control fields of strategy `relay`. Without an ordinal, they are read but ignored.
        let ord = if has(flag::ORD) { Some(self.small()?).filter(|ord| *ord > 0) } else { None };
        let mut echoed = None;
        let mut echoed_incarnation = 0;
        if has(flag::ECHOED) {
            let ord = self.small()?;
            echoed_incarnation = if ranked { OF_VIEW } else { self.incarnation()? };
            echoed = Some(Ack { ord, held_ms: self.small()? });
        }
        let relay = match (has(flag::RELAY), ranked) {
            (true, true) => Some(RowName::Rank(self.small()?, None)),
            (true, false) => Some(RowName::Text(self.text()?)),
            (false, _) => None,
        };
        let turn = if has(flag::TURN) { self.small()? } else { 0 };
        let flush_ms = if has(flag::FLUSH) { Some(self.small()?) } else { None };

        let sum = Sum { vector: self.word()?, state: self.word()? };
        let view = self.word()?;
        let holders = match (has(flag::ALL), has(flag::LISTED)) {
            (true, _) => Holders::All,
            (false, true) => self.members()?,
            (false, false) => Holders::Sender,
        };

        let floor_us = if has(flag::FLOOR) { self.varint()? } else { 0 };
        if has(flag::CUT) {
            self.small()?;
            if has(flag::REACHED) {
                self.members()?;
            }
        }

        let refuses = match (has(flag::NO_ROW), has(flag::REFUSES)) {
            (true, _) => Refuses::Row,
            (false, true) => Refuses::Something,
            (false, false) => Refuses::Nothing,
        };
        let stable = has(flag::STABLE);
        let control = ord.map(|ord| Control { ord, echoed, relay: None, turn, flush_ms, stable, random: false });
        let header = Header {
            ranked,
            reads_notes: has(flag::READS_NOTES) && !has(flag::CUT),
            has_notes: has(flag::HAS_NOTES),
            incarnation,
            level,
            control,
            echoed_incarnation: if ord.is_some() { echoed_incarnation } else { 0 },
            sum: Some(sum),
            view: Some(view),
            holders,
            refuses,
            floor_us,
            ..Header::default()
        };
        Some((header, if ord.is_some() { relay } else { None }))
    }

    fn level(&mut self) -> Option<LevelHeader> {
        let bits = self.varint()?;
        let wall_ms = self.varint()?;

        // From the lowest bit: three bits of the probe's kind, eight of the level, and the rest of the kind.
        let level = (bits >> 3) as u8;
        let probe = match bits >> 11 << 3 | bits & 7 {
            0 => None,
            code => Some(Probe { kind: ProbeKind::of(code)?, id: self.small()? }),
        };
        (level > 0).then_some(LevelHeader { level, wall_ms, probe })
    }

    fn members(&mut self) -> Option<Holders<'a>> {
        let len = self.varint()?;
        self.take(len).map(|bytes| Holders::Listed(Digits::Packed(bytes)))
    }

    /// Reads the header fields that follow the lists.
    fn end(&mut self, header: &mut Header<'_>) -> Option<()> {
        let bits = self.varint()?;
        header.want = match bits & 3 {
            0 => Want::Nothing,
            1 => Want::Reply,
            2 => Want::Gap,
            _ => return None,
        };
        header.number = (bits >> 3).checked_sub(1).map(u64::cast_signed);
        header.full = bits & 4 != 0;
        Some(())
    }

    fn skip_incarnation(&mut self) -> Option<Step> {
        let id = self.text()?;
        if id.raw().is_empty() {
            return Some(Step::End);
        }

        self.incarnation()?;
        Some(Step::Item)
    }

    fn skip_chunk(&mut self, ranked: bool) -> Option<Step> {
        match self.row()? {
            Ok(RowName::Rank(..)) if !ranked => return None,
            Ok(_) => {}
            Err(row::END) => return Some(Step::End),
            Err(_) => return None,
        }

        let after = self.varint()?;
        if after >= SEQ_MAX {
            return None;
        }
        self.list(Self::skip_item)?;
        Some(Step::Item)
    }

    fn skip_item(&mut self) -> Option<Step> {
        let bits = self.varint()?;
        let is_integer = bits & 1 == 0;
        if is_integer {
            return Some(Step::Item);
        }

        match bits >> 1 {
            item::END => Some(Step::End),
            item::SKIP => {
                let dots = self.varint()?;
                (1..SEQ_MAX).contains(&dots).then_some(Step::Item)
            }
            code => self.take(code + 1 - item::ENTRY).map(|_entry| Step::Item),
        }
    }
}

/// The lists of a compact message.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    incarnations: Cursor<'a>,
    digest: Cursor<'a>,
    data: Option<Cursor<'a>>,
}

impl Compact {
    /// Decodes a message and its type. Returns `None` if it is malformed or from a later version. O(length of the
    /// message).
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<(Kind, Received<'_, Packed<'_>>)> {
        let mut cursor = Cursor(message);
        let kind = match cursor.byte()? {
            GOSSIP => Kind::Gossip,
            REPLICATE => Kind::Replicate,
            _ => return None,
        };
        let (mut header, relay) = cursor.header()?;

        let incarnations = if header.ranked { Cursor(&[]) } else { cursor.list(Cursor::skip_incarnation)? };

        let (digest, mut mark) = cursor.rows(header.ranked)?;
        let random = mark == row::OLD;
        if random {
            mark = cursor.varint().filter(|mark| matches!(*mark, row::END | row::DATA))?;
        }

        let data = if mark == row::DATA { Some(cursor.list(|cursor| cursor.skip_chunk(header.ranked))?) } else { None };

        cursor.end(&mut header)?;
        if let Some(control) = &mut header.control {
            control.random = random;
        }
        let lists = Packed { incarnations, digest, data };
        cursor.0.is_empty().then_some((kind, Received { header, relay, lists }))
    }
}

/// The rows of a validated digest.
#[derive(Clone, Copy, Debug)]
pub struct PackedRows<'a>(Cursor<'a>);

impl<'a> Iterator for PackedRows<'a> {
    type Item = (RowName<'a>, u64);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.row()?.ok()?, self.0.varint()?))
    }
}

impl<'a> Lists<'a> for Packed<'a> {
    const IS_COMPACT: bool = true;
    const HAS_ESCAPES: bool = false;
    type Chunks = PackedChunks<'a>;
    type Rows = PackedRows<'a>;

    fn incarnations(&self) -> impl Iterator<Item = (Str<'a>, u64)> {
        let mut cursor = self.incarnations;
        core::iter::from_fn(move || Some((cursor.text()?, cursor.varint()?)))
    }

    fn rows(&self) -> PackedRows<'a> {
        PackedRows(self.digest)
    }

    fn data(&self) -> Option<PackedChunks<'a>> {
        self.data.map(PackedChunks)
    }
}

/// The entries of a validated message.
#[derive(Clone, Copy, Debug)]
pub struct PackedChunks<'a>(Cursor<'a>);

impl<'a> ReadChunks<'a> for PackedChunks<'a> {
    fn chunk(&mut self) -> Option<(RowName<'a>, u64)> {
        Some((self.0.row()?.ok()?, self.0.varint()?))
    }

    fn item(&mut self) -> Option<Item<'a>> {
        let bits = self.0.varint()?;
        Some(match bits >> 1 {
            int if bits & 1 == 0 => Item::Int(unzigzag(int)),
            item::END => return None,
            item::SKIP => Item::Skip(self.0.varint()?),
            len => Item::Entry(entry(Cursor(self.0.take(len + 1 - item::ENTRY)?))),
        })
    }

    fn peek_keys(&self) -> impl Iterator<Item = &'a [u8]> {
        let mut cursor = self.0;
        core::iter::from_fn(move || {
            let bits = cursor.varint()?;
            match bits >> 1 {
                _ if bits & 1 == 0 => Some(&[][..]),
                item::END => None,
                item::SKIP => cursor.varint().map(|_| &[][..]),
                len => Some(first_string(Cursor(cursor.take(len + 1 - item::ENTRY)?)).unwrap_or_default()),
            }
        })
    }
}

/// The first argument of an entry, if that is a string.
fn first_string(mut entry: Cursor<'_>) -> Option<&[u8]> {
    let _tag = entry.byte()?;
    let bits = entry.varint().filter(|bits| bits & 3 == arg::TEXT)?;
    entry.take(bits >> 2)
}

const fn unzigzag(int: u64) -> i64 {
    (int >> 1).cast_signed() ^ -((int & 1).cast_signed())
}

/// Decodes an entry. An entry that this version cannot decode becomes a placeholder that every data type rejects.
fn entry(mut cursor: Cursor<'_>) -> RawEntry<'_> {
    let mut args = [Token::Null; RawEntry::ARGS_MAX];
    let tag = cursor.byte().unwrap_or(0);
    let mut len = 0;
    while !cursor.0.is_empty() {
        let argument = argument(&mut cursor);
        match (argument, args.get_mut(len)) {
            (Some(token), Some(place)) => *place = token,
            (_, _) => return RawEntry::new(Tag(tag), [Token::Null; RawEntry::ARGS_MAX], 1),
        }
        len += 1;
    }
    RawEntry::new(Tag(tag), args, len)
}

fn argument<'a>(cursor: &mut Cursor<'a>) -> Option<Token<'a>> {
    let bits = cursor.varint()?;
    match (bits & 3, bits >> 2) {
        (arg::INT, int) => Some(Token::Int(unzigzag(int))),
        (arg::TEXT, len) => core::str::from_utf8(cursor.take(len)?).ok().map(|text| Token::Text(Str::literal(text))),
        (arg::WIDE, unsigned @ (0 | 1)) => {
            // As in JSON, a number is `Big` only above the range of `i64`.
            let word = cursor.word()?;
            Some(if unsigned & (word >> 63) == 1 { Token::Big(word) } else { Token::Int(word.cast_signed()) })
        }
        _ => None,
    }
}
