//! Decodes gossip messages. In a JSON line, a field that does not conform to `docs/internals/wire.md` is treated as absent.

use super::super::chunks::{Chunks, Item, SEQ_MAX};
use super::super::field::Scalar;
use super::super::iter::{Items, Pairs};
use super::super::json::{Str, Token};
use super::super::message::Message;
use super::super::names::{Key, Kind};
use super::{Ack, Control, Digits, Header, Holders, LevelHeader, OF_VIEW, Probe, ProbeKind, Refuses, RowName, Want};
use crate::causality::Sum;
use crate::storage::INCARNATION_MAX;

/// A decoded gossip message.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "the value is on the stack only while it is read, and most are large")]
pub enum Inbound<'a> {
    /// A message from this implementation, recognized by its incarnation.
    Ours(Received<'a, Line<'a>>),
    /// A message from another implementation.
    Foreign(Foreign<'a>),
    /// The `inc` field is not a valid incarnation.
    Unreadable,
}

/// A message from this implementation.
#[derive(Clone, Debug)]
pub struct Received<'a, L> {
    /// All fields except the lists.
    pub header: Header<'a>,
    /// The name of the sender's relay.
    pub relay: Option<RowName<'a>>,
    /// The lists, still in their wire encoding.
    pub lists: L,
}

/// The lists of a decoded message.
pub trait Lists<'a>: Clone {
    /// Whether this is the compact form, which has more short names than a line.
    const IS_COMPACT: bool;
    /// Whether strings can contain escapes.
    const HAS_ESCAPES: bool;
    /// The reader for entries.
    type Chunks: ReadChunks<'a>;
    /// The iterator over the digest.
    type Rows: Iterator<Item = (RowName<'a>, u64)> + Clone;

    /// The incarnations that the sender reports.
    fn incarnations(&self) -> impl Iterator<Item = (Str<'a>, u64)>;
    /// The digest, row by row.
    fn rows(&self) -> Self::Rows;
    /// The entries, if any.
    fn data(&self) -> Option<Self::Chunks>;

    /// The sender's non-zero frontiers.
    fn digest(&self) -> impl Iterator<Item = (RowName<'a>, u64)> {
        self.rows().map(|(name, frontier)| (name, frontier.min(SEQ_MAX))).filter(|(_, frontier)| *frontier > 0)
    }

    /// Returns a cursor for looking up successive rows in the digest.
    fn search(&self) -> Search<Self::Rows> {
        Search { digest: self.rows(), rest: self.rows() }
    }
}

/// The entries of a message, chunk by chunk.
pub trait ReadChunks<'a> {
    /// Returns the next chunk's row and the dot after which it starts. Read all items of the previous chunk first.
    fn chunk(&mut self) -> Option<(RowName<'a>, u64)>;
    /// Returns the next item of the current chunk, or `None` at its end.
    fn item(&mut self) -> Option<Item<'a>>;

    /// For each remaining item of the current chunk, the string with which it starts, or an empty one. This is a hint
    /// for prefetching, which a form leaves out if it would have to decode its items twice.
    fn peek_keys(&self) -> impl Iterator<Item = &'a [u8]> {
        core::iter::empty()
    }
}

impl<'a> ReadChunks<'a> for Chunks<'a> {
    #[inline]
    fn chunk(&mut self) -> Option<(RowName<'a>, u64)> {
        Chunks::chunk(self).map(|chunk| (chunk.row, chunk.from))
    }

    #[inline]
    fn item(&mut self) -> Option<Item<'a>> {
        Chunks::item(self)
    }
}

/// Looks up rows in a digest by name. Entries arrive in nearly the same order as the digest, so each lookup resumes
/// where the previous one ended.
#[derive(Clone, Debug)]
pub struct Search<R> {
    digest: R,
    rest: R,
}

impl<'a, R: Iterator<Item = (RowName<'a>, u64)> + Clone> Search<R> {
    /// Returns the digest's frontier for the row with exactly this name, or 0 if there is none. `may_begin_again`
    /// decides whether the lookup may restart from the beginning, which costs O(length of the digest).
    pub(crate) fn find(&mut self, row: RowName<'_>, may_begin_again: impl FnOnce() -> bool) -> u64 {
        let mut found = self.rest.find(|(name, _)| name.is(row));
        if found.is_none() && may_begin_again() {
            self.rest = self.digest.clone();
            found = self.rest.find(|(name, _)| name.is(row));
        }

        found.map_or(0, |(_, frontier)| frontier)
    }
}

impl RowName<'_> {
    /// Whether both names have the same encoding.
    fn is(&self, other: RowName<'_>) -> bool {
        match (self, other) {
            (Self::Text(one), RowName::Text(other)) => one.raw() == other.raw(),
            (Self::Rank(one, epoch), RowName::Rank(other, other_epoch)) => *one == other && *epoch == other_epoch,
            (Self::Own(one), RowName::Own(other)) => *one == other,
            (Self::Text(_) | Self::Own(_) | Self::Rank(..), _) => false,
        }
    }
}

/// The lists of a line.
#[derive(Clone, Debug)]
pub struct Line<'a> {
    incarnations: &'a str,
    digest: &'a str,
    is_ranked: bool,
    /// The message that contains the entries.
    message: &'a Message<'a>,
}

/// The rows of a digest in a JSON line. An invalid frontier is read as 0.
#[derive(Clone, Debug)]
pub struct LineRows<'a> {
    pairs: Pairs<'a>,
    is_ranked: bool,
}

impl<'a> Iterator for LineRows<'a> {
    type Item = (RowName<'a>, u64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (name, frontier) = self.pairs.next()?;
        let rank = if self.is_ranked { parse_rank(name) } else { None };
        let name = rank.map_or(RowName::Text(name), |rank| RowName::Rank(rank, None));
        Some((name, as_u64(frontier).unwrap_or(0)))
    }
}

/// Parses a key such as `@3`.
#[inline]
fn parse_rank(key: Str<'_>) -> Option<u32> {
    let digits = core::str::from_utf8(key.raw().strip_prefix(b"@")?).ok()?;
    // Parsed as `u64`, so that devices do not link a second parser.
    digits.parse::<u64>().ok()?.try_into().ok()
}

/// The contents of a message from another implementation of the same Maelstrom workload.
#[derive(Clone, Debug)]
pub enum Foreign<'a> {
    /// A value of the set.
    Value(Scalar<'a>),
    /// The vectors of the counter: increments, then decrements.
    Vectors(Pairs<'a>, Pairs<'a>),
    /// No value.
    Nothing,
    /// A vector is missing or contains an invalid number.
    Unreadable,
}

impl<'a> Inbound<'a> {
    /// Decodes a message of type `kind`. O(fields), or O(length of the line) for a message from another implementation.
    #[must_use]
    pub fn decode(kind: Kind, message: &'a Message<'a>) -> Self {
        let incarnation = message.get(Key::Incarnation);
        if incarnation == Some(Token::Bool(true)) {
            return Self::Ours(Received::decode(OF_VIEW, None, message));
        }

        match incarnation.map(parse_incarnation_and_level) {
            Some(Some((incarnation, level))) if incarnation <= INCARNATION_MAX => {
                Self::Ours(Received::decode(incarnation, level, message))
            }
            Some(_) => Self::Unreadable,
            None => Self::Foreign(Foreign::decode(kind, message)),
        }
    }
}

impl<'a> Received<'a, Line<'a>> {
    fn decode(incarnation: u64, level: Option<LevelHeader>, message: &'a Message<'a>) -> Self {
        let (view, holders) = message.get(Key::Agree).map_or((None, Holders::Sender), parse_agree);
        let flag = |key| message.get(key) == Some(Token::Bool(true));

        // `echoed` and `relay` belong to the control fields, which are only valid together with an ordinal.
        let ord = message.get(Key::Ordinal).and_then(as_u32).filter(|ord| *ord > 0);
        let control_field = |key| if ord.is_some() { message.get(key) } else { None };
        let echoed = control_field(Key::Echoed).and_then(parse_echoed);

        let is_ranked = incarnation == OF_VIEW;
        Self {
            header: Header {
                ranked: is_ranked,
                reads_ranks: is_ranked || flag(Key::Ranks),
                reads_notes: flag(Key::Notes),
                has_notes: false,
                incarnation,
                level,
                control: ord.map(|ord| Control {
                    ord,
                    echoed: echoed.map(|(ack, _)| ack),
                    relay: None,
                    turn: message.get(Key::Turn).and_then(as_u32).unwrap_or(0),
                    flush_ms: message.get(Key::Flush).and_then(as_u32),
                    stable: flag(Key::Stable),
                    random: message.get(Key::Old).is_some(),
                }),
                echoed_incarnation: echoed.map_or(0, |(_, incarnation)| incarnation),
                sum: message.get(Key::Sum).and_then(parse_sum),
                view,
                holders,
                refuses: parse_refuses(message.get(Key::Refuses)),
                floor_us: message.get(Key::GcWatermark).and_then(as_u64).unwrap_or(0),
                full: flag(Key::Full),
                want: parse_want(message.get(Key::Want)),
                number: message.msg_id,
            },
            relay: control_field(Key::Relay).and_then(as_text).map(RowName::Text),
            lists: Line {
                incarnations: object_or_empty(message.get(Key::Lives)),
                digest: object_or_empty(message.get(Key::Digest)),
                is_ranked,
                message,
            },
        }
    }
}

impl<'a> Lists<'a> for Line<'a> {
    const IS_COMPACT: bool = false;
    const HAS_ESCAPES: bool = true;
    type Chunks = Chunks<'a>;
    type Rows = LineRows<'a>;

    fn incarnations(&self) -> impl Iterator<Item = (Str<'a>, u64)> {
        Pairs::new(self.incarnations).filter_map(|(name, incarnation)| Some((name, as_u64(incarnation)?)))
    }

    fn rows(&self) -> LineRows<'a> {
        LineRows { pairs: Pairs::new(self.digest), is_ranked: self.is_ranked }
    }

    fn data(&self) -> Option<Chunks<'a>> {
        self.message.chunks()
    }
}

impl<'a> Foreign<'a> {
    fn decode(kind: Kind, message: &Message<'a>) -> Self {
        if kind == Kind::Gossip {
            return message.get(Key::Value).and_then(Scalar::of).map_or(Self::Nothing, Self::Value);
        }

        let vector = |key| {
            let Token::Object(object) = message.get(key)? else { return None };
            let vector = Pairs::new(object);
            let is_valid = vector.clone().all(|(_, number)| as_u64(number).is_some());
            is_valid.then_some(vector)
        };
        match (vector(Key::PCounters), vector(Key::NCounters)) {
            (Some(p), Some(n)) => Self::Vectors(p, n),
            (None, _) | (_, None) => Self::Unreadable,
        }
    }

    /// The numbers of a vector.
    pub(crate) fn numbers(vector: Pairs<'a>) -> impl Iterator<Item = (Str<'a>, u64)> {
        vector.map(|(name, number)| (name, as_u64(number).unwrap_or(0)))
    }
}

fn object_or_empty(token: Option<Token<'_>>) -> &str {
    if let Some(Token::Object(object)) = token { object } else { "{}" }
}

fn as_text(token: Token<'_>) -> Option<Str<'_>> {
    if let Token::Text(text) = token { Some(text) } else { None }
}

fn as_u64(token: Token<'_>) -> Option<u64> {
    match token {
        Token::Int(int) => u64::try_from(int).ok(),
        Token::Big(big) => Some(big),
        Token::Number(_) | Token::Text(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => None,
    }
}

fn as_u32(token: Token<'_>) -> Option<u32> {
    as_u64(token).and_then(|int| u32::try_from(int).ok())
}

#[inline(always)]
fn parse_refuses(token: Option<Token<'_>>) -> Refuses {
    match token.and_then(as_u32) {
        None | Some(0) => Refuses::Nothing,
        Some(2) => Refuses::Row,
        Some(_) => Refuses::Something,
    }
}

#[inline(always)]
fn parse_want(token: Option<Token<'_>>) -> Want {
    match token {
        Some(Token::Int(1)) => Want::Reply,
        Some(Token::Int(2)) => Want::Gap,
        _ => Want::Nothing,
    }
}

/// Reads `inc`: an incarnation, or `[incarnation, level, wall]`, followed in a probe by its kind and id.
fn parse_incarnation_and_level(token: Token<'_>) -> Option<(u64, Option<LevelHeader>)> {
    let Token::Array(array) = token else { return Some((as_u64(token)?, None)) };

    let mut numbers = Items::new(array).map(as_u64);
    let incarnation = numbers.next()??;
    let level = numbers.next()??;
    let wall_ms = numbers.next()??;

    let probe = match numbers.next() {
        Some(kind) => {
            let kind = ProbeKind::of(kind?)?;
            let id = numbers.next()??.try_into().ok()?;
            Some(Probe { kind, id })
        }
        None => None,
    };

    let level = u8::try_from(level).ok().filter(|level| *level > 0)?;
    Some((incarnation, Some(LevelHeader { level, wall_ms, probe })))
}

/// Parses an acknowledgement and the incarnation that it belongs to.
fn parse_echoed(token: Token<'_>) -> Option<(Ack, u64)> {
    let Token::Array(array) = token else {
        return None;
    };

    let mut items = Items::new(array);
    let ord = items.next().and_then(as_u32)?;
    let incarnation = items.next().and_then(as_u64)?;
    let held_ms = items.next().and_then(as_u32)?;
    Some((Ack { ord, held_ms }, incarnation))
}

/// Reads 32 hexadecimal digits: 16 of the vector, then 16 of the state.
fn parse_sum(token: Token<'_>) -> Option<Sum> {
    let (vector, state) = as_text(token)?.raw().split_at_checked(16)?;
    let hex = |digits: &[u8]| {
        let digits = core::str::from_utf8(digits).ok().filter(|digits| digits.len() == 16)?;
        u64::from_str_radix(digits, 16).ok()
    };
    Some(Sum { vector: hex(vector)?, state: hex(state)? })
}

/// Parses `view[:members]`, where `view` is 16 hexadecimal digits.
fn parse_agree(token: Token<'_>) -> (Option<u64>, Holders<'_>) {
    let nothing = (None, Holders::Sender);
    let Some(text) = as_text(token).and_then(|text| core::str::from_utf8(text.raw()).ok()) else { return nothing };
    let Some((name, members)) = text.split_at_checked(16) else { return nothing };

    let holders = match members.strip_prefix(':') {
        Some("all") => Holders::All,
        Some(digits) => Holders::Listed(Digits::Text(digits)),
        None => Holders::Sender,
    };
    (u64::from_str_radix(name, 16).ok(), holders)
}
