//! The simulator's framing for compact messages, which do not name their sender: a byte that starts no JSON line, the
//! sender's length-prefixed id, the message, and a full stop.

const FIRST: u8 = 1;
const LAST: u8 = b'.';

/// The framing that adds a sender to a compact message.
#[derive(Clone, Copy, Debug)]
pub struct Frame;

impl Frame {
    /// Returns the framing overhead in bytes.
    #[must_use]
    pub const fn len(from: &str) -> usize {
        3 + from.len()
    }

    /// Appends a framed message from node `from`.
    pub fn put(from: &str, message: &[u8], to: &mut Vec<u8>) {
        to.extend([FIRST, from.len() as u8]);
        to.extend(from.as_bytes());
        to.extend(message);
        to.push(LAST);
    }

    /// Returns the sender and message, or `None` if the bytes are not a frame.
    #[must_use]
    pub fn open(bytes: &[u8]) -> Option<(&str, &[u8])> {
        let [FIRST, len, rest @ .., LAST] = bytes else { return None };
        let (from, message) = rest.split_at_checked(usize::from(*len))?;
        Some((std::str::from_utf8(from).ok()?, message))
    }
}
