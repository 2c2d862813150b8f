//! The header of a message between nodes, as values: `wire` reads and writes it, `gossip` says and learns it.
//!
//! This module knows no bytes and no state. Fields have the names that they have on the wire; docs/wire.md specifies them.

use crate::causality::Sum;
use crate::id::NodeIndex;

/// All that a message says besides its lists. A field that is `None`, 0 or false is not written.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Header<'a> {
    /// Whether the message names members by their ranks in the view `view`. Then its sessions are those that the view names, and are not
    /// written. A line never does.
    pub ranked: bool,
    /// `inc`: the sender's session.
    pub session: u64,
    /// Present in messages of feature level 1 or higher.
    pub level: Option<LevelHeader>,
    /// What strategy `relay` says.
    pub control: Option<Control>,
    /// The session in which the receiver sent the message that `control` acknowledges.
    pub echoed_session: u64,
    /// `sum`: the sender's digest in short form.
    pub sum: Option<Sum>,
    /// The first part of `agree`: the name of the sender's view.
    pub view: Option<u64>,
    /// The second part of `agree`: the members that the sender knows to hold its state in its view.
    pub holders: Holders<'a>,
    /// What the sender has to refuse.
    pub refuses: Refuses,
    /// `floor`: the GC watermark, which is the largest stamp among the tombstones that the sender has forgotten, in microseconds; 0 for none.
    pub floor_us: u64,
    /// `cut`: how far the sender is with what all members have to hold before tombstones are forgotten.
    pub gc_round: Option<GcRound<'a>>,
    /// `full`: digest and entries are all that the sender has for the receiver.
    pub full: bool,
    /// `want`: what the message asks for.
    pub want: Want,
    /// `msg_id`: the number of the message among all that the sender has written.
    pub number: Option<i64>,
}

/// The header fields that feature level 1 adds. Nodes of earlier versions reject a message that has them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LevelHeader {
    /// The sender's feature level, at least 1.
    pub level: u8,
    /// The sender's wall clock in milliseconds since 1970; 0 if it has none.
    pub wall_ms: u64,
    /// Present if the message is a probe.
    pub probe: Option<Probe>,
}

/// A message of the check-in or of a resync pass. It carries no entries, and gossip strategies never see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// What the digest and the chunks of the message mean.
    pub kind: ProbeKind,
    /// Matches a response to its request.
    pub id: u32,
}

/// The kinds of [`Probe`]. The discriminants are the codes on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// Tells a node at level 0 that the cluster has switched.
    Hello = 1,
    /// Asks whether the receiver has applied all dots in the digest.
    CheckIn = 2,
    /// Positive response to a check-in. The digest is the responder's version vector.
    Confirm = 3,
    /// Negative response to a check-in.
    Behind = 4,
    /// The chunks list dots under which the sender stores values.
    Holdings = 5,
    /// Response to `Holdings`: the chunks list those dots that the responder has seen and does not store.
    Dead = 6,
    /// Like `Dead`, from a responder that may have missed deletions itself.
    DeadSoFar = 7,
}

impl ProbeKind {
    /// The kind with this code.
    #[must_use]
    pub const fn of(code: u64) -> Option<Self> {
        Some(match code {
            1 => Self::Hello,
            2 => Self::CheckIn,
            3 => Self::Confirm,
            4 => Self::Behind,
            5 => Self::Holdings,
            6 => Self::Dead,
            7 => Self::DeadSoFar,
            _ => return None,
        })
    }
}

/// The part of a header that only strategy `relay` writes and reads. It is about messages, not about state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Control {
    /// The ordinal: the number of this message among those from its sender to its receiver, counted from 1.
    pub ord: u32,
    /// The newest message that the sender has from the receiver's present session.
    pub echoed: Option<Ack>,
    /// The sender's relay. The header has its number; on the wire it has a name, which stands beside the header.
    pub relay: Option<NodeIndex>,
    /// How often the first rank was handed on to the next node.
    pub turn: u32,
    /// `flush`: milliseconds until the sender's next flush. Only a message of a flush has it.
    pub flush_ms: Option<u32>,
    /// The sender knows that all members hold its state.
    pub stable: bool,
    /// `old`: the digest goes to a peer that was chosen at random. The field is an empty list; nodes of version 0.1.0 also write the
    /// sender's vector of some time ago into it.
    pub random: bool,
}

/// An acknowledgement: the highest ordinal that was received, and how long ago that was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The ordinal.
    pub ord: u32,
    /// Milliseconds from the receipt of that message to the message that carries this acknowledgement.
    pub held_ms: u32,
}

/// What the sender has to refuse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Refuses {
    /// It refuses nothing.
    #[default]
    Nothing,
    /// It refused an entry lately: a table is full, or a stamp is too far ahead of its clock.
    Something,
    /// It has no room for a row of the receiver's present epoch.
    Row,
}

/// What a message asks of its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// Nothing.
    #[default]
    Nothing,
    /// An answer, whatever it holds.
    Reply,
    /// The entries that the sender lacks.
    Gap,
}

/// A round of the garbage collection of tombstones.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GcRound<'a> {
    /// The number of the round that the sender is in.
    pub round: u32,
    /// The epoch in which it makes its changes.
    pub epoch: u64,
    /// The members that it has reached in this round.
    pub reached: Holders<'a>,
}

/// Members that are known to hold a state.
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

/// A set of members as hexadecimal digits. A digit stands for four members, its lowest bit for the first of them.
#[derive(Clone, Copy, Debug)]
pub enum Digits<'a> {
    /// The digits of a line that was read.
    Text(&'a str),
    /// The digits of a compact message that was read, two in each byte.
    Packed(&'a [u8]),
    /// Digits that are to be written.
    Bits {
        /// The set as bits: the first member is the lowest bit of the first word.
        words: &'a [u64],
        /// The number of digits.
        count: usize,
    },
}

impl<'a> Digits<'a> {
    /// The digits. A character that is no hexadecimal digit counts as 0.
    pub fn iter(&self) -> impl Iterator<Item = u8> + use<'a> {
        let (mut text, packed, words, count) = match *self {
            Self::Text(text) => (text.chars(), &[][..], &[][..], 0),
            Self::Packed(packed) => ("".chars(), packed, &[][..], 2 * packed.len()),
            Self::Bits { words, count } => ("".chars(), &[][..], words, count),
        };
        let mut bits = (0..count).map(move |at| match packed.get(at / 2) {
            Some(byte) => byte >> (4 * (at % 2)) & 15,
            None => words.get(at / 16).map_or(0, |word| (word >> (4 * (at % 16)) & 15) as u8),
        });
        core::iter::from_fn(move || {
            text.next().map(|digit| digit.to_digit(16).unwrap_or(0) as u8).or_else(|| bits.next())
        })
    }

    /// How many digits there are.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Text(text) => text.chars().count(),
            Self::Packed(packed) => 2 * packed.len(),
            Self::Bits { count, .. } => *count,
        }
    }
}

impl PartialEq for Digits<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}
