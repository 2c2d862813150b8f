//! The gossip message, as specified in `docs/internals/wire.md`: decoding, encoding and size bounds.
//!
//! This module defines all literals and sizes of the message. It is independent of members, rows and peer state: row
//! names are plain strings here, and the caller chooses the contents of each list.

mod compact;
mod form;
mod note;
mod read;
pub mod size;
#[cfg(test)]
mod tests;
mod writer;

use super::encode::Out;
use super::json::Str;
use super::names::Kind;
use crate::id::Value;
use crate::output::Sink;

pub(crate) use crate::header::{Ack, Control, Digits, LevelHeader, Probe, Refuses, Want};
pub use crate::header::{Header, Holders, ProbeKind};
pub use compact::Compact;
pub use form::{Form, Json, Name, RowName};
pub use note::Note;
pub(crate) use read::{Foreign, Search};
pub use read::{Inbound, Lists, ReadChunks, Received};
pub(crate) use writer::Data;
pub use writer::{SizeLimit, Writer};

/// Placeholder for an incarnation that the message omits because the view determines it.
const OF_VIEW: u64 = u64::MAX;

const TYPE: &str = "\", \"body\": {\"type\": \"";
const TYPE_END: &str = "\"";
const VALUE: &str = ", \"value\": ";
const INC: &str = ", \"inc\": ";
const ORD: &str = ", \"ord\": ";
const ECHOED: &str = ", \"echoed\": [";
const RELAY: &str = ", \"relay\": \"";
const TURN: &str = ", \"turn\": ";
const FLUSH: &str = ", \"flush\": ";
const STABLE: &str = ", \"stable\": true";
const SUM: &str = ", \"sum\": \"";
const AGREE: &str = ", \"agree\": \"";
const ALL: &str = ":all";
const REFUSES: &str = ", \"refuses\": ";
const FLOOR: &str = ", \"floor\": ";
const RANKS: &str = ", \"ranks\": true";
const NOTES: &str = ", \"notes\": true";
const LIVES: &str = ", \"lives\": {";
const DIGEST: &str = ", \"digest\": {";
const OLD: &str = ", \"old\": {}";
const DATA: &str = ", \"data\": [";
const FULL: &str = ", \"full\": true";
const WANT: &str = ", \"want\": ";
const MSG_ID: &str = ", \"msg_id\": ";
const END: &str = "}}\n";
/// The separator between two items.
const AND: &str = ", ";

/// Writes a line with one value of the set and no header, as other implementations send it. `head` is the text of a
/// line up to the receiver's id, and `number` is the message id.
pub(crate) fn write_bare_value<W: Sink>(out: &mut Out<'_, W>, head: &[u8], to: &str, value: Value<'_>, number: u64) {
    Json::open(out, head, to, Kind::Gossip);
    out.str(VALUE);
    out.value(value);
    out.str(MSG_ID);
    out.unsigned(number);
    out.str(END);
}

impl Header<'_> {
    /// Fills in the sender's and receiver's incarnations, which a message omits when the view determines them.
    pub fn name_incarnations(&mut self, sender: u64, receiver: u64) {
        self.incarnation = sender;
        if self.echoed_incarnation == OF_VIEW {
            self.echoed_incarnation = receiver;
        }
    }

    /// Writes the fields before the lists, including the name of the sender's `relay`. An explicit member set is
    /// written only if it ends before byte `until` of the message. The set of all members is a single word and always
    /// fits.
    pub(crate) fn encode<W: Sink>(&self, out: &mut Out<'_, W>, relay: Option<RowName<'_>>, until: usize) {
        out.str(INC);
        match &self.level {
            None if self.ranked => out.str("true"),
            None => out.unsigned(self.incarnation),
            Some(level) => self.encode_level(out, level),
        }
        if let Some(control) = &self.control {
            self.encode_control(out, control, relay);
        }

        if let Some(sum) = self.sum {
            out.str(SUM);
            out.hex(sum.vector);
            out.hex(sum.state);
            out.raw(b"\"");
        }

        if let Some(view) = self.view {
            out.str(AGREE);
            out.hex(view);
            match &self.holders {
                Holders::All => out.str(ALL),
                Holders::Listed(digits) if digits.count() < until.saturating_sub(out.written()) => {
                    out.raw(b":");
                    digits.iter().for_each(|digit| out.hex_digit(digit));
                }
                Holders::Listed(_) | Holders::Sender => {}
            }
            out.raw(b"\"");
        }

        let refuses = match self.refuses {
            Refuses::Nothing => 0,
            Refuses::Something => 1,
            Refuses::Row => 2,
        };
        if refuses > 0 {
            out.str(REFUSES);
            out.unsigned(refuses);
        }

        self.encode_floor(out, until);
        if self.reads_ranks && !self.ranked && out.written() + RANKS.len() <= until {
            out.str(RANKS);
        }
        if self.reads_notes && out.written() + NOTES.len() <= until {
            out.str(NOTES);
        }
    }

    /// Writes `inc` as an array, which the plain map rejects.
    fn encode_level<W: Sink>(&self, out: &mut Out<'_, W>, level: &LevelHeader) {
        out.raw(b"[");
        out.unsigned(self.incarnation);
        let probe = level.probe.into_iter().flat_map(|probe| [probe.kind as u64, probe.id.into()]);
        for number in [level.level.into(), level.wall_ms].into_iter().chain(probe) {
            out.str(AND);
            out.unsigned(number);
        }
        out.raw(b"]");
    }

    /// Writes the GC watermark. The plain map omits it unless it ends before byte `until` of the message.
    fn encode_floor<W: Sink>(&self, out: &mut Out<'_, W>, until: usize) {
        if self.floor_us > 0 && (self.level.is_some() || out.written() + size::FLOOR_FIELD <= until) {
            out.str(FLOOR);
            out.unsigned(self.floor_us);
        }
    }

    /// Writes the delivery control fields of strategy `relay`.
    fn encode_control<W: Sink>(&self, out: &mut Out<'_, W>, control: &Control, relay: Option<RowName<'_>>) {
        out.str(ORD);
        out.unsigned(control.ord.into());
        if let Some(echoed) = control.echoed {
            out.str(ECHOED);
            out.unsigned(echoed.ord.into());
            out.str(AND);
            out.unsigned(self.echoed_incarnation);
            out.str(AND);
            out.unsigned(echoed.held_ms.into());
            out.raw(b"]");
        }

        if let Some(RowName::Text(relay)) = relay {
            out.str(RELAY);
            out.text(relay);
            out.raw(b"\"");
        }
        if control.turn > 0 {
            out.str(TURN);
            out.unsigned(control.turn.into());
        }
        if let Some(flush_ms) = control.flush_ms {
            out.str(FLUSH);
            out.unsigned(flush_ms.into());
        }
        if control.stable {
            out.str(STABLE);
        }
    }

    /// Writes the fields after the lists, and terminates the line.
    pub(crate) fn encode_end<W: Sink>(&self, out: &mut Out<'_, W>) {
        if self.full {
            out.str(FULL);
        }

        let want = match self.want {
            Want::Nothing => 0,
            Want::Reply => 1,
            Want::Gap => 2,
        };
        if want > 0 {
            out.str(WANT);
            out.unsigned(want);
        }

        if let Some(number) = self.number {
            out.str(MSG_ID);
            out.int(number);
        }
        out.str(END);
    }
}
