//! Text that passes between people and the node: saved files, and words of suggested commands.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

/// Why [`decode`] refuses a file.
pub const NOT_TEXT: &str = "the file is neither UTF-8, nor UTF-16 with a byte order mark; save it as UTF-8";

/// Decodes a file that a person has saved: UTF-8, or the encoding that a byte order mark names. The mark is dropped,
/// and line ends are kept.
///
/// # Errors
/// The bytes are invalid in that encoding. None is ever replaced, because different secrets would become equal.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed { Err(NOT_TEXT) } else { Ok(text) }
}

/// Reads a file, and [decodes](decode) it.
///
/// # Errors
/// The file cannot be read, or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    decode(&bytes).map(Cow::into_owned).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Quotes a word of a command that the user may paste into a shell.
#[must_use]
pub fn shell_word(word: &str) -> String {
    // Only a NUL cannot be quoted, and no path or argument has one.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_dropped() {
        let text = "é€\u{1f600}\r\n";
        let marked = format!("\u{feff}{text}");
        let utf_16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<_>>();

        for bytes in [text.into(), marked.clone().into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_refused_and_not_replaced() {
        let latin_1 = b"caf\xe9";
        let lone_surrogate = b"\xff\xfe\x00\xd8";
        let half_a_unit = b"\xff\xfea";

        for bytes in [&latin_1[..], lone_surrogate, half_a_unit] {
            assert_eq!(decode(bytes), Err(NOT_TEXT), "{bytes:?}");
        }
    }
}
