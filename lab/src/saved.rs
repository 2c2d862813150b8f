//! Reads the text files that a person has saved or edited, in the same way as the service does.

use std::borrow::Cow;
use std::fs;
use std::path::Path;

/// Decodes UTF-8, or the encoding that a byte order mark names. The mark is dropped, and no byte is replaced.
pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, &'static str> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text),
        _ => Err("the file is neither UTF-8, nor UTF-16 with a byte order mark; save it as UTF-8"),
    }
}

/// Replaces each CRLF and each bare CR with LF.
pub(crate) fn unify_line_ends(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Reads and [decodes](decode) a file, and unifies its line ends. The error does not name the file.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|error| error.to_string())?;
    Ok(unify_line_ends(&decode(&bytes)?))
}
