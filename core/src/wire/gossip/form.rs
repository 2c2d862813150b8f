//! The encodings of a gossip message, and how they identify rows.
//!
//! [`Writer`](super::Writer) decides what fits in a message, and a [`Form`] encodes it: [`Json`] as one line, or
//! [`Compact`](super::Compact) in binary.

use super::size::{self, Framing, LevelBytes, Sizes};
use super::{AND, DATA, DIGEST, Header, Kind, LIVES, OLD, Str, TYPE, TYPE_END};
use crate::causality::{Arg, Entry, Tag};
use crate::output::Sink;
use crate::storage::Limits;
use crate::wire::encode::{Count, Out, length};

/// A row's name, for encoding.
#[derive(Clone, Copy, Debug)]
pub struct Name<'a> {
    /// The node's id.
    pub node: &'a str,
    /// The node's epoch.
    pub epoch: u64,
    /// The short form of the name: the node's rank among the members, and whether `epoch` equals the incarnation that
    /// the view lists for the node. `None` if the node must be identified by id.
    pub rank: Option<(u32, bool)>,
    /// Whether this is the sender's current row. A receiver can decode this row's entries even without the sender's
    /// view.
    pub is_own: bool,
}

impl<'a> Name<'a> {
    /// Names a row by its node's id.
    #[must_use]
    pub const fn full(node: &'a str, epoch: u64) -> Self {
        Self { node, epoch, rank: None, is_own: false }
    }

    /// A line has ranks only for the current rows of other members. The sender's own changes stay readable without the
    /// view.
    fn rank_in_line(&self) -> Option<u32> {
        self.rank.filter(|(_, is_current)| *is_current && !self.is_own).map(|(rank, _)| rank)
    }
}

/// A row's name, as decoded from a message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RowName<'a> {
    /// Node and epoch as text: `n1` or `n1@7`.
    Text(Str<'a>),
    /// An epoch of the sender.
    Own(u64),
    /// The node's rank in the message's view, and the epoch if it differs from the node's incarnation in that view.
    Rank(u32, Option<u64>),
}

/// A list of numbers in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Incarnations by node.
    Incarnations,
    /// Frontiers by row.
    Digest,
}

/// An encoding of the parts of a message.
pub trait Form {
    /// Whether messages are JSON lines, which also carry fields for other implementations.
    const IS_LINE: bool;
    /// The framing overhead that [`Writer`](super::Writer) reserves for each part.
    const FRAMING: Framing;
    /// The additional bytes of a message with the keyspace.
    const LEVEL: LevelBytes;

    /// The maximum sizes of the mandatory parts.
    fn sizes(limits: &Limits, relay: bool) -> Sizes;
    /// Starts a message to `to`. `head` is the text of a line up to the receiver's id.
    fn open<W: Sink>(out: &mut Out<'_, W>, head: &[u8], to: &str, kind: Kind);
    /// Writes the header up to the lists, with the name of the sender's relay. Optional fields are written only if they
    /// end before byte `until` of the message.
    fn header<W: Sink>(out: &mut Out<'_, W>, header: &Header<'_>, relay: Option<RowName<'_>>, until: usize);
    /// Starts the digest.
    fn begin<W: Sink>(out: &mut Out<'_, W>);
    /// Marks the digest as sent to a random peer.
    fn random<W: Sink>(out: &mut Out<'_, W>);
    /// Writes a row of a digest with its frontier.
    fn row<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, frontier: u64, is_first: bool);
    /// Writes a node with its incarnation.
    fn incarnation<W: Sink>(out: &mut Out<'_, W>, node: &str, incarnation: u64, is_first: bool);
    /// Ends a list. `ranked` is the value of [`Header::ranked`] for this message.
    fn end<W: Sink>(out: &mut Out<'_, W>, part: Part, is_empty: bool, ranked: bool);
    /// Starts a chunk: the dots of a row after `from`.
    fn chunk<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, from: u64, is_first: bool);
    /// Writes a count of superseded dots.
    fn skip<W: Sink>(out: &mut Out<'_, W>, dots: u64);
    /// Writes an entry.
    fn entry<W: Sink>(out: &mut Out<'_, W>, entry: &Entry<'_>);
    /// The encoded size of an entry in bytes, without framing.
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
    const FRAMING: Framing = size::FRAMING_JSON;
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
        if let Some(rank) = name.rank_in_line() {
            out.raw(b"\"@");
            out.unsigned(rank.into());
            out.raw(b"\"");
        } else {
            out.row(name.node, name.epoch);
        }
        out.raw(b": ");
        out.unsigned(frontier);
    }

    /// The list is opened by its first item, so an empty list is omitted.
    fn incarnation<W: Sink>(out: &mut Out<'_, W>, node: &str, incarnation: u64, is_first: bool) {
        out.str(if is_first { LIVES } else { AND });
        out.quoted(node);
        out.raw(b": ");
        out.unsigned(incarnation);
    }

    fn end<W: Sink>(out: &mut Out<'_, W>, part: Part, is_empty: bool, _: bool) {
        if !(is_empty && part == Part::Incarnations) {
            out.raw(b"}");
        }
    }

    #[inline]
    fn chunk<W: Sink>(out: &mut Out<'_, W>, name: Name<'_>, from: u64, is_first: bool) {
        out.str(if is_first { DATA_FIRST } else { ", [" });
        match name.rank_in_line() {
            Some(rank) => out.unsigned(rank.into()),
            None => out.row(name.node, name.epoch),
        }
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

    /// Measures an entry by encoding it. The common case, an integer of the set, is computed as its digits plus a sign.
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

/// The literal that opens the entry list and its first chunk.
const DATA_FIRST: &str = ", \"data\": [[";
const _: () = assert!(DATA_FIRST.len() == DATA.len() + 1);
