//! The forms of a message between nodes, and how they name rows.
//!
//! [`Writer`](super::Writer) decides what fits into a message, and a form writes it: [`Json`] as one line, [`Compact`](super::Compact) in
//! few bytes.

use super::size::{self, Around, LevelBytes, Sizes};
use super::{AND, DATA, DIGEST, Header, Kind, LIVES, OLD, Str, TYPE, TYPE_END};
use crate::causality::{Arg, Entry, Tag};
use crate::output::Sink;
use crate::storage::Limits;
use crate::wire::encode::{Count, Out, length};

/// A row, as the writer of a message names it.
#[derive(Clone, Copy, Debug)]
pub struct Name<'a> {
    /// The id of its node.
    pub node: &'a str,
    /// Its epoch.
    pub epoch: u64,
    /// The rank of the node, and whether the epoch is the session that the view names. `None` if the node has to be named by its id.
    pub rank: Option<(u32, bool)>,
    /// Whether it is the row in which the sender makes its changes. A receiver that does not have the view can read entries of this row.
    pub is_own: bool,
}

impl<'a> Name<'a> {
    /// A row by the id of its node.
    #[must_use]
    pub const fn full(node: &'a str, epoch: u64) -> Self {
        Self { node, epoch, rank: None, is_own: false }
    }
}

/// A row, as a message that was read names it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RowName<'a> {
    /// Node and epoch as text: `n1` or `n1@7`.
    Text(Str<'a>),
    /// An epoch of the sender.
    Own(u64),
    /// The rank of the node in the view that the message names, and the epoch if it is not the session that the view names.
    Rank(u32, Option<u64>),
}

/// A list of numbers in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Sessions by node.
    Sessions,
    /// Frontiers by row.
    Digest,
}

/// How the parts of a message are written.
pub trait Form {
    /// Whether messages are lines, with fields for other implementations as well. Other forms name members by their ranks where they can.
    const IS_LINE: bool;
    /// How much room [`Writer`](super::Writer) leaves around the parts.
    const AROUND: Around;
    /// The additional bytes of a message at feature level 1.
    const LEVEL: LevelBytes;

    /// How long the parts can be for which a message must have room.
    fn sizes(limits: &Limits, relay: bool) -> Sizes;
    /// Begins a message. `head` is the text of a line up to the id of the receiver, which is `to`.
    fn open<W: Sink>(out: &mut Out<'_, W>, head: &[u8], to: &str, kind: Kind);
    /// Writes the header up to the lists, with the name of the sender's relay. What may be left out is written only if it ends before byte `until`
    /// of the message.
    fn header<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, relay: Option<RowName<'_>>, until: usize);
    /// Begins the digest.
    fn begin<W: Sink>(out: &mut Out<'_, W>);
    /// Says that the digest goes to a random peer.
    fn random<W: Sink>(out: &mut Out<'_, W>);
    /// Writes a row of a digest with its frontier.
    fn row<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, frontier: u64, is_first: bool);
    /// Writes a node with its session.
    fn session<W: Sink>(out: &mut Out<'_, W>, node: &str, session: u64, is_first: bool);
    /// Ends a list. `ranked` is that of the header.
    fn end<W: Sink>(out: &mut Out<'_, W>, part: Part, is_empty: bool, ranked: bool);
    /// Begins a chunk: the dots of a row after `from`.
    fn chunk<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, from: u64, is_first: bool);
    /// Writes how many dots were superseded.
    fn skip<W: Sink>(out: &mut Out<'_, W>, dots: u64);
    /// Writes an entry.
    fn entry<W: Sink>(out: &mut Out<'_, W>, entry: &Entry<'_>);
    /// How many bytes an entry takes, without the room around it.
    fn entry_len(entry: &Entry<'_>) -> usize;
    /// Ends a chunk.
    fn end_chunk<W: Sink>(out: &mut Out<'_, W>);
    /// Writes the rest of the header, and ends the message.
    fn close<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, has_data: bool);
}

/// One line of JSON.
#[derive(Clone, Copy, Debug)]
pub struct Json;

impl Form for Json {
    const IS_LINE: bool = true;
    const AROUND: Around = size::AROUND_JSON;
    const LEVEL: LevelBytes = size::LEVEL_JSON;

    fn sizes(limits: &Limits, relay: bool) -> Sizes {
        Sizes::json(limits, relay)
    }

    fn open<W: Sink>(out: &mut Out<'_, W>, head: &[u8], to: &str, kind: Kind) {
        out.raw(head);
        out.escaped(to);
        out.str(TYPE);
        out.str(kind.name());
        out.str(TYPE_END);
    }

    fn header<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, relay: Option<RowName<'_>>, until: usize) {
        header.encode(out, relay, until);
    }

    fn begin<W: Sink>(out: &mut Out<'_, W>) {
        out.str(DIGEST);
    }

    fn random<W: Sink>(out: &mut Out<'_, W>) {
        out.str(OLD);
    }

    fn row<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, frontier: u64, is_first: bool) {
        if !is_first {
            out.str(AND);
        }
        out.row(name.node, name.epoch);
        out.raw(b": ");
        out.unsigned(frontier);
    }

    /// The list is left out when it is empty.
    fn session<W: Sink>(out: &mut Out<'_, W>, node: &str, session: u64, is_first: bool) {
        out.str(if is_first { LIVES } else { AND });
        out.quoted(node);
        out.raw(b": ");
        out.unsigned(session);
    }

    fn end<W: Sink>(out: &mut Out<'_, W>, part: Part, is_empty: bool, _: bool) {
        if !(is_empty && part == Part::Sessions) {
            out.raw(b"}");
        }
    }

    #[inline]
    fn chunk<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, from: u64, is_first: bool) {
        out.str(if is_first { DATA_FIRST } else { ", [" });
        out.row(name.node, name.epoch);
        out.str(AND);
        out.unsigned(from);
    }

    fn skip<W: Sink>(out: &mut Out<'_, W>, dots: u64) {
        out.raw(b", [");
        out.unsigned(dots);
        out.raw(b"]");
    }

    #[inline]
    fn entry<W: Sink>(out: &mut Out<'_, W>, entry: &Entry<'_>) {
        out.str(AND);
        out.entry(entry);
    }

    /// The encoder itself counts, except for an integer of the set, the most common entry: its digits and a sign are computed.
    #[inline]
    fn entry_len(entry: &Entry<'_>) -> usize {
        match entry.args() {
            [Arg::Int(int)] if entry.tag == Tag::BARE => int.unsigned_abs().checked_ilog10().unwrap_or(0) as usize + 2,
            _ => length(|out: &mut Out<'_, Count>| out.entry(entry)),
        }
    }

    fn end_chunk<W: Sink>(out: &mut Out<'_, W>) {
        out.raw(b"]");
    }

    fn close<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, has_data: bool) {
        if has_data {
            out.raw(b"]");
        }
        header.encode_end(out);
    }
}

/// The text that begins the list of entries and its first chunk.
const DATA_FIRST: &str = ", \"data\": [[";
const _: () = assert!(DATA_FIRST.len() == DATA.len() + 1);
