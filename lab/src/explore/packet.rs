//! A message, and the fields that the search inspects.

use rumormill_core::causality::Sum;
use rumormill_core::wire::gossip::{Compact, Inbound, Name, RowName};
use rumormill_core::wire::{Kind, Message};

use super::hash;

/// Every number that clients write is above this one, and no other number in a message is.
pub(super) const NUMBER: u64 = 7_000_000;

pub(super) struct Packet {
    pub(super) from: u8,
    pub(super) to: u8,
    pub(super) line: Box<[u8]>,
    pub(super) hash: u128,
    /// The numbers above [`NUMBER`] in its entries.
    pub(super) numbers: Vec<u64>,
    /// The sender's incarnation, the message's number in that incarnation, and the digest that it reports.
    pub(super) incarnation: u64,
    pub(super) number: u64,
    pub(super) sum: Sum,
}

impl Packet {
    /// Parses a line that a node sent. No string in it contains a quote.
    pub(super) fn new(from: usize, to: usize, line: &[u8], hash: u128) -> Self {
        let mut packet = Self {
            from: from as u8,
            to: to as u8,
            line: line.into(),
            hash,
            numbers: Vec::new(),
            incarnation: 0,
            number: 0,
            sum: Sum::default(),
        };

        // Treat any text between two quotes as a key. Other strings never equal the keys of interest.
        let mut rest = line;
        while let Some(at) = memchr::memchr(b'"', rest) {
            let part = &rest[..at];
            let after = &rest[at + 1..];
            rest = after;
            match part {
                b"inc" => packet.incarnation = digits(after, 10) as u64,
                b"msg_id" => packet.number = digits(after, 10) as u64,
                b"sum" => {
                    let sum = digits(after, 16);
                    packet.sum = Sum { vector: (sum >> 64) as u64, state: sum as u64 };
                }
                b"data" => packet.numbers = numbers(after),
                _ => {}
            }
        }
        packet
    }

    /// The message in the compact form, with full names.
    pub(super) fn compact(&self) -> Option<Vec<u8>> {
        let mut message = Message::new();
        message.decode(&self.line).ok()?;
        let Inbound::Ours(received) = Inbound::decode(Kind::Gossip, &message) else { return None };
        Some(rumormill_sim::rewrite::<Compact, _>(Kind::Gossip, &received, ["", ""], |name| match name {
            RowName::Text(text) => (text.chars().collect(), Name::full("", 0)),
            RowName::Own(_) | RowName::Rank(..) => unreachable!("JSON has only full names"),
        }))
    }

    /// Extends the hash of earlier inputs by this message.
    pub(super) fn after(&self, history: u128) -> u128 {
        hash::word(hash::word(history, self.hash as u64), (self.hash >> 64) as u64)
    }
}

/// The first number in a text.
fn digits(text: &[u8], radix: u32) -> u128 {
    let digit = |byte: &u8| char::from(*byte).to_digit(radix);
    let digits = text.iter().map(digit).skip_while(Option::is_none).map_while(|digit| digit);
    digits.fold(0, |number, digit| number.wrapping_mul(radix.into()) + u128::from(digit))
}

/// The numbers above [`NUMBER`] in the first list of a text.
fn numbers(text: &[u8]) -> Vec<u64> {
    let words = text[..end_of_list(text)].split(|byte| !byte.is_ascii_digit());
    let numbers = words.filter(|word| !word.is_empty()).map(|word| digits(word, 10) as u64);
    numbers.filter(|number| *number > NUMBER).collect()
}

/// The position of the bracket that closes the first list, or the length of the text.
fn end_of_list(text: &[u8]) -> usize {
    // Entries are nested lists, and no string in them contains a bracket.
    let mut depth = 0_usize;
    for (at, byte) in text.iter().enumerate() {
        match byte {
            b'[' => depth += 1,
            b']' if depth <= 1 => return at,
            b']' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_fields_match_the_message() {
        let sum = "9aae8ebd4423987d03019af5dcb3166a";
        let entries = r#"[["n0@10", 0, 7000001, ["w", "k", 7000002, 1700000000000000], [3]], ["n1", 4, ["p", 12]]]"#;
        let line = format!(
            r#"{{"src": "n0", "dest": "n1", "body": {{"type": "gossip", "inc": 10, "sum": "{sum}", "data": {entries}, "full": true, "want": 1, "msg_id": 7000009}}}}"#
        );
        let packet = Packet::new(0, 1, line.as_bytes(), 3);
        assert_eq!((packet.incarnation, packet.number), (10, 7_000_009));
        assert_eq!(packet.sum, Sum { vector: 0x9aae_8ebd_4423_987d, state: 0x0301_9af5_dcb3_166a });
        assert_eq!(packet.numbers, [7_000_001, 7_000_002, 1_700_000_000_000_000]);
        assert!(Packet::new(0, 1, br#"{"inc": 1, "msg_id": 2}"#, 3).numbers.is_empty());
    }
}
