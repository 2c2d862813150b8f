//! The prefix of gossip in a cluster with voters. It states which term's data the message carries.
//!
//! A stamp is `@` and the four numbers of [`Stamp`] in the order of their declaration, each in eight little-endian
//! bytes.

use serde::{Deserialize, Serialize};

const MARKER: u8 = b'@';
const NUMBERS: usize = 4;

/// Names a line: the members that exchange the data of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineId {
    /// See [`Voters::family`](super::ballot::Voters::family). Terms compare only within a family.
    pub family: u64,
    pub term: u64,
}

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub line: LineId,
    /// The sender has no command of the line's primary with a higher sequence number.
    pub commands: u64,
    /// The sender's incarnation.
    pub incarnation: u64,
}

impl Stamp {
    pub fn prepend_to(self, message: &mut Vec<u8>) {
        let numbers: [u64; NUMBERS] = [self.line.family, self.line.term, self.commands, self.incarnation];
        let bytes = numbers.map(u64::to_le_bytes);
        let bytes = bytes.as_flattened();

        // Ordinary growth would double the buffer of a huge message.
        message.reserve_exact(1 + bytes.len());
        message.splice(..0, [MARKER].iter().chain(bytes).copied());
    }

    /// Separates a message into its stamp, if it has one, and the rest.
    pub fn split(message: &[u8]) -> (Option<Self>, &[u8]) {
        let Some(([MARKER, bytes @ ..], rest)) = message.split_first_chunk::<{ 1 + 8 * NUMBERS }>() else {
            return (None, message);
        };

        let (numbers, _) = bytes.as_chunks();
        let [family, term, commands, incarnation] = [0, 1, 2, 3].map(|at| u64::from_le_bytes(numbers[at]));
        (Some(Self { line: LineId { family, term }, commands, incarnation }), rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_read_back_and_a_truncated_one_is_none() {
        let stamp = Stamp { line: LineId { family: u64::MAX, term: 2 }, commands: 3, incarnation: 4 };
        let mut message = b"{}".to_vec();
        assert_eq!(Stamp::split(&message), (None, &b"{}"[..]));

        stamp.prepend_to(&mut message);

        assert_eq!(Stamp::split(&message), (Some(stamp), &b"{}"[..]));
        for len in 0..message.len() - 2 {
            assert_eq!(Stamp::split(&message[..len]), (None, &message[..len]));
        }
    }
}
