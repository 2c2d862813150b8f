//! Output on stdout.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};

/// Prints to stdout. A reader that has closed its pipe, as `head` does, does not want the text, so that is no error.
///
/// # Errors
/// Writing to stdout failed.
pub(crate) fn print(text: &str) -> Result<(), String> {
    match write(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(|error| format!("standard output: {error}")),
    }
}

/// Prints a part of a backup. A backup is useless unless all of it arrives, so a closed pipe is an error too.
pub(super) fn print_backup(text: &str) -> Result<(), String> {
    write(text).map_err(|error| format!("the export is incomplete: standard output: {error}"))
}

fn write(text: &str) -> io::Result<()> {
    let mut text = Cow::Borrowed(text);
    // Stored data must not send control codes to a terminal.
    let is_harmful = |one: char| one.is_control() && !matches!(one, '\n' | '\t');
    if text.contains(is_harmful) && io::stdout().is_terminal() {
        let show = |one: char| if is_harmful(one) { one.escape_default().to_string() } else { one.to_string() };
        text = text.chars().map(show).collect::<String>().into();
    }
    io::stdout().write_all(text.as_bytes())
}
