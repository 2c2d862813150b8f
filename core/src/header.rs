//! The header of a message between nodes. `wire` encodes and decodes it; `gossip` produces and consumes it.
//!
//! This module contains only plain values. Fields are named as on the wire unless their comment gives another name.
//! docs/internals/wire.md specifies them.

use crate::causality::Sum;
use crate::id::NodeIndex;

/// All fields of a message except its lists. A field that is `None`, 0 or false is omitted on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Header<'a> {
    /// Whether the message identifies members by their ranks in the view `view`. Incarnations are then implied by the
    /// view and omitted. A JSON line then has `"inc": true`.
    pub ranked: bool,
    /// `ranks`: the sender reads JSON lines that name rows by rank. A ranked line implies that.
    pub reads_ranks: bool,
    /// `notes`: the sender has the plain map, and reads the remaining times of entries.
    pub reads_notes: bool,
    /// Whether a compact message of the plain map may have such notes. Only its recipient is known to read them.
    pub has_notes: bool,
    /// `inc`: the sender's incarnation.
    pub incarnation: u64,
    /// Present in the messages of the keyspace.
    pub level: Option<LevelHeader>,
    /// The delivery control fields of strategy `relay`.
    pub control: Option<Control>,
    /// The receiver's incarnation that sent the message acknowledged in `control`.
    pub echoed_incarnation: u64,
    /// `sum`: the hashes of the sender's version vector and state.
    pub sum: Option<Sum>,
    /// The first part of `agree`: the hash of the sender's view.
    pub view: Option<u64>,
    /// The second part of `agree`: the members that the sender knows to have its state and view.
    pub holders: Holders<'a>,
    /// What the sender currently refuses to store.
    pub refuses: Refuses,
    /// `floor`: the GC watermark, which is the latest timestamp among the sender's purged tombstones, in microseconds;
    /// 0 for none.
    pub floor_us: u64,
    /// `full`: the digest and entries are everything the sender has for the receiver.
    pub full: bool,
    /// `want`: what the sender requests.
    pub want: Want,
    /// `msg_id`: the sequence number of the message among all that the sender has sent.
    pub number: Option<i64>,
}

impl Header<'_> {
    /// The fields of the keyspace, if the sender uses that protocol.
    pub(crate) fn keyspace(&self) -> Option<LevelHeader> {
        self.level.filter(|header| header.level == KEYSPACE_LEVEL)
    }
}

/// The number that identifies the keyspace on the wire.
pub(crate) const KEYSPACE_LEVEL: u8 = 2;

/// The header fields that the keyspace adds. The plain map rejects a message that has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelHeader {
    /// Identifies the protocol. A level other than that of the keyspace is rejected.
    pub level: u8,
    /// The sender's wall clock in milliseconds since 1970; 0 if it has none.
    pub wall_ms: u64,
    /// Present if the message is a probe.
    pub probe: Option<Probe>,
}

/// A message of the check-in, a resync pass or an inquiry. Gossip strategies never see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// What the digest and the chunks of the message mean.
    pub kind: ProbeKind,
    /// Matches a response to its request.
    pub id: u32,
}

/// The kinds of probes. The discriminants are the codes on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// Asks whether the receiver has applied all dots in the digest.
    CheckIn = 2,
    /// Positive response to a check-in. The digest is the responder's version vector.
    Confirm = 3,
    /// Negative response to a check-in: the responder has not applied all dots in the request's digest.
    Behind = 4,
    /// The chunks list dots under which the sender stores values.
    Holdings = 5,
    /// Response to `Holdings`: the chunks list the dots that the responder has seen but does not store.
    Dead = 6,
    /// Like `Dead`, from a responder that may have missed deletions itself.
    DeadSoFar = 7,
    /// The chunks list holes of the sender. The compact form reserves the codes whose lowest three bits are 0.
    Holes = 9,
    /// Response to `Holes`: the chunks have the entries that are visible to the responder, and skip the dead dots.
    Fates = 10,
}

impl ProbeKind {
    /// The kind with this code.
    #[must_use]
    pub(crate) const fn of(code: u64) -> Option<Self> {
        Some(match code {
            2 => Self::CheckIn,
            3 => Self::Confirm,
            4 => Self::Behind,
            5 => Self::Holdings,
            6 => Self::Dead,
            7 => Self::DeadSoFar,
            9 => Self::Holes,
            10 => Self::Fates,
            _ => return None,
        })
    }
}

/// The delivery control fields, used only by strategy `relay`. They describe messages rather than state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Control {
    /// The ordinal: the number of this message among those from this sender to this receiver, starting at 1.
    pub ord: u32,
    /// Acknowledges the newest message that the sender has received from the receiver's current incarnation.
    pub echoed: Option<Ack>,
    /// The sender's relay, as an index. On the wire it is a name, which is passed separately from the header.
    pub relay: Option<NodeIndex>,
    /// The number of times the relay role has rotated.
    pub turn: u32,
    /// `flush`: milliseconds until the sender's next flush. Present only in the messages of a flush.
    pub flush_ms: Option<u32>,
    /// The sender knows that all members have its state.
    pub stable: bool,
    /// `old`: the digest is sent to a randomly chosen peer. On the wire the field is an empty list.
    pub random: bool,
}

/// An acknowledgement (echo): the highest ordinal received, and how long ago it arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The acknowledged ordinal.
    pub(crate) ord: u32,
    /// Milliseconds between receiving that message and sending this acknowledgement.
    pub(crate) held_ms: u32,
}

/// What the sender currently refuses to store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Refuses {
    /// The sender accepts all entries.
    #[default]
    Nothing,
    /// The sender recently refused an entry, because a table is full or a timestamp is too far ahead of its clock.
    Something,
    /// The sender has no space for the row of the receiver's current epoch.
    Row,
}

/// What a message requests from its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// No response is required.
    #[default]
    Nothing,
    /// Any reply.
    Reply,
    /// The entries that the sender is missing.
    Gap,
}

/// The members known to have a state.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Holders<'a> {
    /// Only the sender itself.
    #[default]
    Sender,
    /// The members whose bits are set.
    Listed(Digits<'a>),
    /// Every member.
    All,
}

/// A set of members as hexadecimal digits. Each digit covers four members, lowest bit first.
#[derive(Clone, Copy, Debug)]
pub enum Digits<'a> {
    /// Digits parsed from a JSON line.
    Text(&'a str),
    /// Digits parsed from a compact message, two per byte.
    Packed(&'a [u8]),
    /// Digits to be encoded.
    Bits {
        /// The set as bits: the first member is the lowest bit of the first word.
        words: &'a [u64],
        /// The number of digits.
        count: usize,
    },
}

impl<'a> Digits<'a> {
    /// Iterates over the digit values. An invalid character counts as 0.
    pub fn iter(&self) -> impl Iterator<Item = u8> + use<'a> {
        // One iterator type serves all variants: the sources of the other two are empty.
        let (mut text, packed, words, count) = match *self {
            Self::Text(text) => (first_bytes(text), &[][..], &[][..], 0),
            Self::Packed(packed) => (first_bytes(""), packed, &[][..], 2 * packed.len()),
            Self::Bits { words, count } => (first_bytes(""), &[][..], words, count),
        };

        let mut bits = (0..count).map(move |at| match packed.get(at / 2) {
            Some(byte) => byte >> (4 * (at % 2)) & 15,
            None => words.get(at / 16).map_or(0, |word| (word >> (4 * (at % 16)) & 15) as u8),
        });
        core::iter::from_fn(move || {
            text.next().map(|digit| char::from(digit).to_digit(16).unwrap_or(0) as u8).or_else(|| bits.next())
        })
    }

    /// The number of digits.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        match self {
            Self::Text(text) => first_bytes(text).count(),
            Self::Packed(packed) => 2 * packed.len(),
            Self::Bits { count, .. } => *count,
        }
    }
}

/// The first byte of each character. Decoding or counting characters would take 500 bytes more of a device's flash.
fn first_bytes(text: &str) -> impl Iterator<Item = u8> {
    text.bytes().filter(|byte| byte & 0xc0 != 0x80)
}

impl PartialEq for Digits<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}
